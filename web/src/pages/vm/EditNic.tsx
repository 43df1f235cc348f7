import { useState } from "react";
import { FormDialog } from "../../actions/FormDialog.tsx";
import {
  commandOf,
  type Draft,
  draftOf,
  fieldErrorsOf,
  isFixed,
  onOtherNetwork,
  set,
  setCall,
} from "../../actions/network/nic.ts";
import { type Fields, useDraft } from "../../actions/useDraft.ts";
import { client } from "../../api/client.ts";
import { NetworkService, type Nic } from "../../api/gen/pool/v1/network_pb.ts";
import type { Vm } from "../../api/model.ts";
import { useQuery } from "../../api/useQuery.ts";
import { useUser } from "../../live/session.ts";
import { Check, Select, TextField } from "../../ui/Form.tsx";
import { words } from "../../ui/format.ts";

export const LABELS: Record<keyof Draft, string> = {
  net: "Network",
  mac: "MAC address",
  ip: "Addressing",
  also: "Further addresses",
  alias: "DNS aliases",
  forward: "Port forwards",
  rate: "Rate limit",
  vlans: "Tagged VLANs",
  allow: "Guard exemptions",
  guard: "Anti-spoofing guard",
};

const MODES = [
  { value: "auto", label: "Automatic" },
  { value: "fixed", label: "Fixed" },
];
const MANUAL = { value: "manual", label: "Manual, in the container" };

export interface DialogProperties {
  vm: Vm;
  onChange: () => void;
  onClose: () => void;
}

export function EditNic({ vm, nic, onChange, onClose }: DialogProperties & { nic: Nic }) {
  const [base, setBase] = useState(nic);
  const { draft, changes, isReady, field } = useDraft(draftOf(base), fieldErrorsOf);
  const networks = useQuery(signal => client(NetworkService).list({}, { signal }), []);
  const names = networks.value?.networks.map(each => each.name) ?? [];
  return (
    <FormDialog
      title={`Edit the NIC of ${vm.name} on ${nic.network}`}
      verb="Save"
      isReady={isReady}
      command={isReady ? commandOf(vm.name, nic.mac, changes) : []}
      call={setCall(vm.name, nic.mac, changes)}
      submit={meta => set(vm.name, nic.mac, changes, meta).finally(onChange)}
      onClose={onClose}
    >
      <div className="sizes">
        <Select
          label={LABELS.net}
          options={[...new Set([nic.network, ...names])].map(value => ({ value, label: value }))}
          value={draft.net}
          onChange={net => {
            setBase(net === nic.network ? nic : onOtherNetwork(nic));
            field("net").onChange(net);
          }}
        />
        <TextField label={LABELS.mac} {...field("mac")} />
      </div>
      {(changes.net || changes.mac) && (
        <p className="strip w">
          The NIC is replaced.
          {changes.net && " Its IP addresses, aliases, forwards, VLANs and guard exemptions are reset."}
        </p>
      )}
      <Options vm={vm} nic={base} draft={draft} field={field} />
    </FormDialog>
  );
}

function Options({ vm, nic, draft, field }: { vm: Vm; nic: Nic; draft: Draft; field: Fields<Draft> }) {
  const isAdmin = useUser()?.role === "admin";
  const labelled = (key: keyof Draft) => ({ label: LABELS[key], ...field(key) });
  const allowed = words(draft.allow);
  const toggle = (name: string, isOn: boolean) =>
    field("allow").onChange((isOn ? [...allowed, name] : allowed.filter(each => each !== name)).join(" "));
  return (
    <>
      <p>Separate values with spaces.</p>
      <div className="sizes">
        <Select
          label={LABELS.ip}
          options={vm.container ? [...MODES, MANUAL] : MODES}
          value={isFixed(draft.ip) ? "fixed" : draft.ip}
          onChange={mode => field("ip").onChange(mode === "fixed" ? nic.ip.replace(/\/.*/, "") : mode)}
        />
        {isFixed(draft.ip) && <TextField label="Fixed address" {...field("ip")} />}
      </div>
      <TextField hint="Addresses or subnets that the guest may also use." {...labelled("also")} />
      <TextField hint="Such as tcp/443:8443, on a private or NAT network." {...labelled("forward")} />
      <div className="sizes">
        <TextField {...labelled("alias")} />
        <TextField placeholder="none" hint="In each direction." {...labelled("rate")} />
      </div>
      <fieldset disabled={!isAdmin}>
        {!isAdmin && <legend>These options require the admin role</legend>}
        <TextField hint="Such as 10 20-29, on a bridge network." {...labelled("vlans")} />
        <Check
          label={LABELS.guard}
          value={draft.guard === "on"}
          onChange={isOn => field("guard").onChange(isOn ? "on" : "off")}
        />
        <div className="sizes">
          {["dhcp-server", "router", "any-mac"].map(name => (
            <Check
              key={name}
              label={`Allow ${name}`}
              value={allowed.includes(name)}
              onChange={isOn => toggle(name, isOn)}
            />
          ))}
        </div>
      </fieldset>
    </>
  );
}
