import { useState } from "react";
import { ActionButton, Button } from "../../actions/ActionButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { FormDialog } from "../../actions/FormDialog.tsx";
import {
  change,
  changeCommandOf,
  commandOf,
  create,
  delayError,
  draftOf,
  EMPTY,
  isAboutHosts,
  isInOrder,
  type NewGroup,
  RULES,
  remove,
  start,
  stop,
} from "../../actions/placement/group.ts";
import { client } from "../../api/client.ts";
import { type Group, GroupService } from "../../api/gen/pool/v1/pool_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { useLive } from "../../live/index.ts";
import { Check, Select, TextField } from "../../ui/Form.tsx";
import { list } from "../../ui/format.ts";
import { NamePicker } from "../../ui/NamePicker.tsx";
import { Loading } from "../../ui/Notice.tsx";
import { Text } from "../../ui/Text.tsx";

const vmsOf = (group: Group): string => (isInOrder(group) ? group.vms.join(", then ") : list(group.vms));

/** Lists affinity, anti-affinity and start order groups. */
export function Groups() {
  const newest = useLive(pool => pool.events.find(event => event.kind === "group.changed")?.revision);
  const answer = useQuery(signal => client(GroupService).list({}, { signal }), [newest]);
  /** The group that the dialog edits, or "new". */
  const [edited, setEdited] = useState<Group | "new">();
  const groups = answer.value?.groups;
  if (!groups) return answer.fault ? <FaultText fault={answer.fault} /> : <Loading rows={2} />;
  return (
    <>
      {groups.length === 0 && (
        <p className="soft">No groups. Groups define affinity, anti-affinity and start order for VMs.</p>
      )}
      <ul className="list">
        {groups.map(group => (
          <li key={String(group.id)} className="row" style={{ flexWrap: "wrap" }}>
            <span>
              <Text>{group.name}</Text>{" "}
              <span className="soft">
                {RULES[group.rule] ?? group.rule}
                {group.strength === "should" && ", preferred"}: <Text>{vmsOf(group) || "no VMs"}</Text>
                {group.hosts.length > 0 && (
                  <>
                    {" "}
                    (<Text>{list(group.hosts)}</Text>)
                  </>
                )}
              </span>
            </span>
            <span className="acts">
              {isInOrder(group) && <ActionButton action={start} target={group} />}
              {isInOrder(group) && <ActionButton action={stop} target={group} />}
              <Button name="Edit" call="GroupService/Set" needs="operator" onClick={() => setEdited(group)} />
              <ActionButton action={remove} target={group} />
            </span>
          </li>
        ))}
      </ul>
      <div className="acts" style={{ marginTop: 12 }}>
        <Button
          name="Create group"
          call="GroupService/Create"
          needs="operator"
          onClick={() => setEdited("new")}
        />
      </div>
      {edited && <Edit group={edited === "new" ? undefined : edited} onClose={() => setEdited(undefined)} />}
    </>
  );
}

/** Edits a group, or creates a group if `group` is undefined. */
function Edit({ group, onClose }: { group: Group | undefined; onClose: () => void }) {
  const [draft, setDraft] = useState<NewGroup>(() => (group ? draftOf(group) : EMPTY));
  const vms = useLive(pool => pool.vms).map(vm => vm.name);
  const hosts = useLive(pool => pool.hosts).flatMap(host => (host.witness ? [] : host.name));
  const hasMembers =
    (!group?.vms.length || draft.vms !== "") && (!isAboutHosts(draft.rule) || draft.hosts !== "");
  const isOrdered = draft.rule === "in-order";
  const fieldError = isOrdered ? delayError(draft) : "";
  const command = group ? changeCommandOf(group, draft) : commandOf(draft);
  const field = (key: keyof NewGroup) => ({
    value: draft[key],
    onChange: (value: string) => setDraft(now => ({ ...now, [key]: value })),
  });
  return (
    <FormDialog
      title={group ? `Edit ${group.name}` : "Create group"}
      verb={group ? "Save" : "Create"}
      isReady={hasMembers && !fieldError && command.length > 0}
      command={command}
      submit={meta => (group ? change(group, draft, meta) : create(draft, meta))}
      onClose={onClose}
    >
      {group && !isOrdered && (
        <p>Running VMs stay on their hosts until you choose “Rebalance” on the Pool page.</p>
      )}
      <TextField label="Name" required autoFocus {...field("name")} />
      <Select
        label="Rule"
        options={Object.entries(RULES).map(([value, label]) => ({ value, label }))}
        {...field("rule")}
      />
      {!isOrdered && (
        <Check
          label="Preferred only: may be violated if no other host fits"
          value={draft.strength === "should"}
          onChange={value => setDraft(now => ({ ...now, strength: value ? "should" : "must" }))}
        />
      )}
      {isOrdered && <p>The VMs start in the order in which you select them, and stop in reverse order.</p>}
      <NamePicker label="VMs" names={vms} {...field("vms")} />
      {isOrdered && (
        <TextField
          label="Start delay"
          hint="Seconds to wait after a VM that has no guest agent. With an agent, the next VM starts when the agent responds."
          inputMode="numeric"
          why={fieldError}
          {...field("delay")}
        />
      )}
      {isAboutHosts(draft.rule) && <NamePicker label="Hosts" names={hosts} {...field("hosts")} />}
    </FormDialog>
  );
}
