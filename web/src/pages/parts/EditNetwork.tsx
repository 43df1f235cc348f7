import { FormDialog } from "../../actions/FormDialog.tsx";
import {
  ALL_OPEN,
  draftOf,
  fieldErrorsOf,
  hasLink,
  set,
  setCall,
  setCommandOf,
} from "../../actions/network/network.ts";
import { useDraft } from "../../actions/useDraft.ts";
import type { Network } from "../../api/model.ts";
import { Select, TextField } from "../../ui/Form.tsx";
import { PrivateFields } from "../networks/PrivateFields.tsx";
import { LinkFields, RangeFields } from "./NetworkFields.tsx";

const KINDS = [
  { value: "bridge", label: "Bridge" },
  { value: "vlan", label: "VLAN" },
];
const PRIVATE = { value: "private", label: "Private" };
const NAT = { value: "nat", label: "NAT on each host" };

export const IPV6 = [
  { value: "lan", label: "Router advertisements from the LAN" },
  { value: "off", label: "Off" },
];

export const OPEN_HINT =
  "Guests cannot reach the pool's hosts, link-local addresses or metadata addresses, except those listed here. Separate addresses and ranges with spaces.";

interface Properties {
  network: Network;
  networks: readonly Network[];
  onClose: () => void;
}

export function EditNetwork({ network, networks, onClose }: Properties) {
  const { changes, isReady, field } = useDraft(draftOf(network), fieldErrorsOf);
  const kind = field("kind");
  const isPrivate = kind.value === "private";
  return (
    <FormDialog
      title={`Edit ${network.name}`}
      verb="Save"
      isReady={isReady}
      command={isReady ? setCommandOf(network, changes) : []}
      call={setCall(network, changes)}
      submit={meta => set(network, changes, meta)}
      onClose={onClose}
    >
      <p>
        Running VMs get a changed gateway and DNS servers at their next boot. Changes that would disconnect
        them are rejected.{isPrivate && " Stop the VMs before you change the type, encryption or IPv6."}
      </p>
      <TextField label="Name" autoFocus {...field("name")} />
      {network.kind !== "private" && (
        <Select label="Type" options={network.kind === "nat" ? [...KINDS, NAT, PRIVATE] : KINDS} {...kind} />
      )}
      {isPrivate && <PrivateFields networks={networks} field={field} />}
      {hasLink(kind.value) && <LinkFields isVlan={kind.value === "vlan"} field={field} />}
      <TextField
        label="Subnet"
        hint={
          hasLink(kind.value) &&
          "For example, 10.20.0.0/24. Leave empty if the network has its own DHCP server."
        }
        {...field("subnet")}
      />
      <TextField label="Gateway" {...field("gateway")} />
      <TextField label="DNS servers" hint="Separate with spaces." {...field("dns")} />
      <RangeFields field={field} />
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
      {!isPrivate && <Select label="IPv6 for guests" options={IPV6} {...field("ipv6")} />}
    </FormDialog>
  );
}
