import { FormDialog } from "../../actions/FormDialog.tsx";
import { ALL_OPEN, draftOf, fieldErrorsOf, set, setCommandOf } from "../../actions/network/network.ts";
import { useDraft } from "../../actions/useDraft.ts";
import type { Network } from "../../api/model.ts";
import { Select, TextField } from "../../ui/Form.tsx";

const KINDS = [
  { value: "bridge", label: "Bridge" },
  { value: "vlan", label: "VLAN" },
];
const NAT = { value: "nat", label: "NAT on each host" };

const IPV6 = [
  { value: "lan", label: "Router advertisements from the LAN" },
  { value: "off", label: "Off" },
];

export const OPEN_HINT =
  "Guests cannot reach the pool's hosts, link-local addresses or metadata addresses, except those listed here. Separate addresses and ranges with spaces.";

export function EditNetwork({ network, onClose }: { network: Network; onClose: () => void }) {
  const { changes, isReady, field } = useDraft(draftOf(network), fieldErrorsOf);
  const kind = field("kind");
  return (
    <FormDialog
      title={`Edit ${network.name}`}
      verb="Save"
      isReady={isReady}
      command={isReady ? setCommandOf(network, changes) : []}
      submit={meta => set(network, changes, meta)}
      onClose={onClose}
    >
      <p>
        Running VMs get a changed gateway and DNS servers at their next boot. Changes that would disconnect
        them are rejected.
      </p>
      <TextField label="Name" autoFocus {...field("name")} />
      <Select label="Type" options={network.kind === "nat" ? [...KINDS, NAT] : KINDS} {...kind} />
      {kind.value === "bridge" && <TextField label="Bridge" {...field("bridge")} />}
      {kind.value === "vlan" && (
        <div className="sizes">
          <TextField label="Uplink" {...field("uplink")} />
          <TextField label="VLAN" inputMode="numeric" {...field("vlan")} />
        </div>
      )}
      <TextField
        label="Subnet"
        hint="For example, 10.20.0.0/24. Leave empty if the network has its own DHCP server."
        {...field("subnet")}
      />
      <TextField label="Gateway" {...field("gateway")} />
      <TextField label="DNS servers" hint="Separate with spaces." {...field("dns")} />
      <TextField
        label="Address range"
        hint="For example, 10.20.0.100-10.20.0.199. Leave empty to use the whole subnet."
        {...field("range")}
      />
      <TextField label="Excluded addresses" hint="Separate with spaces." {...field("excluded")} />
      {kind.value === "nat" && (
        <TextField
          label="Allowed destinations"
          hint={
            network.isolated
              ? OPEN_HINT
              : `With “${ALL_OPEN}”, guests can reach all hosts. Otherwise: ${OPEN_HINT}`
          }
          {...field("open")}
        />
      )}
      <Select label="IPv6 for guests" options={IPV6} {...field("ipv6")} />
    </FormDialog>
  );
}
