import { useState } from "react";
import { ActionButton } from "../actions/ActionButton.tsx";
import { andThen } from "../actions/action.ts";
import { DialogButton } from "../actions/DialogButton.tsx";
import { FaultText } from "../actions/FaultText.tsx";
import { FormDialog } from "../actions/FormDialog.tsx";
import {
  commandOf,
  create,
  draftOf,
  explainCommandOf,
  fieldErrorsOf,
  remove,
  set,
  setCall,
} from "../actions/network/firewall.ts";
import { useDraft, useValues } from "../actions/useDraft.ts";
import { client } from "../api/client.ts";
import {
  type FirewallExplanation,
  FirewallService,
  type Firewall as RuleSet,
} from "../api/gen/pool/v1/firewall_pb.ts";
import { usePolledQuery } from "../api/useQuery.ts";
import { whyForeign } from "../display.ts";
import { useLive, useTitle } from "../live/index.ts";
import { TextField } from "../ui/Form.tsx";
import { count, list } from "../ui/format.ts";
import { Loading } from "../ui/Notice.tsx";
import { type Field, Note, Records } from "../ui/Records.tsx";
import { Glyph, State } from "../ui/State.tsx";
import { Lines, Text } from "../ui/Text.tsx";

const FIELDS: readonly Field<RuleSet>[] = [
  {
    head: "Rule set",
    cell: ({ name, owner, warnings }) => (
      <>
        <Text>{name}</Text>
        <Note text={owner && `limited to ${owner}`} />
        {warnings.map(warning => (
          <div key={warning} className="small">
            <Glyph tone="warn" /> <Text>{warning}</Text>
          </div>
        ))}
      </>
    ),
  },
  { head: "Inbound", cell: each => <Lines lines={each.inbound} empty="no rules" /> },
  { head: "Outbound", cell: each => <Lines lines={each.outbound} empty="no rules" /> },
  {
    head: "VMs",
    cell: ({ vms, hiddenVms, selector }) => (
      <>
        <Text>
          {[list(vms), hiddenVms > 0 && `${count(hiddenVms, "VM")} that you cannot see`]
            .filter(Boolean)
            .join(", and ") || "none"}
        </Text>
        <Note text={selector && `selector ${selector}`} />
      </>
    ),
  },
];

export default function Firewall() {
  useTitle("Firewall");
  const { value, fault, again } = usePolledQuery(signal => client(FirewallService).list({}, { signal }), []);
  const [isExplaining, setExplaining] = useState(false);
  return (
    <>
      <div className="head">
        <div>
          <h1>Firewall</h1>
          <p className="soft">
            A VM without a rule set is open. Otherwise, only what its rules allow comes in.
          </p>
        </div>
        <div className="acts">
          <button type="button" className="btn" onClick={() => setExplaining(true)}>
            Explain a connection
          </button>
          <DialogButton name="Create rule set" call="FirewallService/Create" needs="operator">
            {close => <RuleSetDialog onChange={again} onClose={close} />}
          </DialogButton>
        </div>
      </div>
      <FaultText fault={fault} />
      {!value && !fault && <Loading />}
      {value && (
        <Records
          label="Rule sets"
          rows={value.firewalls}
          id={each => each.name}
          fields={FIELDS}
          actions={each => (
            <>
              <DialogButton name="Edit" call="FirewallService/Set" needs="operator" why={whyForeign(each)}>
                {close => <RuleSetDialog current={each} onChange={again} onClose={close} />}
              </DialogButton>
              <ActionButton action={andThen(remove, again)} target={each} />
            </>
          )}
          empty="No rule sets."
        />
      )}
      {isExplaining && <Explain onClose={() => setExplaining(false)} />}
    </>
  );
}

interface DialogProperties {
  /** Absent for a new rule set. */
  current?: RuleSet;
  onChange: () => void;
  onClose: () => void;
}

function RuleSetDialog({ current, onChange, onClose }: DialogProperties) {
  const [before] = useState(current);
  const { draft, changes, isReady, field } = useDraft(draftOf(before), fieldErrorsOf);
  return (
    <FormDialog
      title={before ? `Edit ${before.name}` : "Create rule set"}
      verb={before ? "Save" : "Create"}
      isReady={isReady && Boolean(draft.name)}
      command={isReady ? commandOf(before ? "set" : "create", draft.name, changes) : []}
      call={before && setCall(before, changes, current ?? before)}
      submit={meta => (before ? set(before, changes, meta) : create(draft, meta)).finally(onChange)}
      onClose={onClose}
    >
      {before ? (
        <p>Connections that are no longer allowed end at once.</p>
      ) : (
        <TextField label="Name" required {...field("name")} />
      )}
      <TextField
        label="Inbound rules"
        lines
        hint="One per line, such as icmp, tcp/443 or tcp/22,from=PEER. A peer is a subnet, a rule set or a label selector."
        {...field("inbound")}
      />
      <TextField
        label="Outbound rules"
        lines
        hint="Such as udp/53,to=PEER. A VM without outbound rules may send everything."
        {...field("outbound")}
      />
      <TextField
        label="Selector"
        hint="VMs with these labels, such as tier=web, get the rule set. Attach it to others on their Network tab."
        {...field("selector")}
      />
    </FormDialog>
  );
}

function Explain({ onClose }: { onClose: () => void }) {
  const [draft, change] = useValues({ from: "", to: "", service: "tcp/443" });
  const [last, setLast] = useState<{ question: typeof draft; answer: FirewallExplanation }>();
  const answer = last?.question === draft && last.answer;
  const suggestions = useLive(pool => pool.vms).map(vm => ({ value: vm.name, label: "" }));
  const field = (key: keyof typeof draft) => ({
    value: draft[key],
    onChange: (value: string) => change({ [key]: value.trim() }),
  });
  return (
    <FormDialog
      title="Explain a connection"
      verb="Explain"
      isReady={Object.values(draft).every(Boolean)}
      command={explainCommandOf(draft)}
      submit={async () => {
        setLast(undefined);
        setLast({ question: draft, answer: await client(FirewallService).explain(draft) });
        return {};
      }}
      onDone={() => undefined}
      onClose={onClose}
    >
      <div className="sizes">
        <TextField label="From" placeholder="VM or address" suggestions={suggestions} {...field("from")} />
        <TextField label="To" placeholder="VM or address" suggestions={suggestions} {...field("to")} />
        <TextField label="Service" {...field("service")} />
      </div>
      <div role="status">
        {answer && (
          <>
            <State tone={answer.allowed ? "ok" : "bad"}>{answer.allowed ? "Allowed" : "Refused"}</State>
            <Lines lines={answer.reasons} />
          </>
        )}
      </div>
    </FormDialog>
  );
}
