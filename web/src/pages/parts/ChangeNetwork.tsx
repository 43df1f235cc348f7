import { FaultText } from "../../actions/ActionButton.tsx";
import { ALL_OPEN, draftOf, mistakesOf, set, setCommandOf } from "../../actions/network.ts";
import { useDraft } from "../../actions/useDraft.ts";
import { useRun } from "../../actions/useRun.ts";
import type { Network } from "../../api/gen/pool/v1/network_pb.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { Select, TextField } from "../../ui/Form.tsx";
import { quoted } from "../../ui/shell.ts";
import { Text } from "../../ui/Text.tsx";

const KINDS = [
  { value: "bridge", label: "A bridge that every host has" },
  { value: "vlan", label: "A VLAN on an interface that every host has" },
];
const NAT = { value: "nat", label: "NAT behind each host" };

const IPV6 = [
  { value: "lan", label: "What the router of the LAN announces" },
  { value: "off", label: "None" },
];

export const OPEN_HINT =
  "Guests can't reach the pool's hosts or link-local and metadata addresses, except for these addresses and ranges. Separate them with spaces.";

export function ChangeNetwork({ network, onClose }: { network: Network; onClose: () => void }) {
  const { changes, isReady, field } = useDraft(draftOf(network), mistakesOf);
  const run = useRun();
  const canSave = isReady && !run.isBusy;
  const kind = field("kind");
  return (
    <Dialog title={<Text>{`Change ${network.name}`}</Text>} onClose={onClose}>
      <form
        onSubmit={async event => {
          event.preventDefault();
          if (canSave && (await run.run(meta => set(network, changes, meta)))) onClose();
        }}
      >
        <div className="body">
          <p>
            VMs that run learn of another gateway and other name servers at their next boot. The pool refuses
            what would disconnect them.
          </p>
          <TextField label="Name" autoFocus {...field("name")} />
          <Select label="Connected by" options={network.kind === "nat" ? [...KINDS, NAT] : KINDS} {...kind} />
          {kind.value === "bridge" && <TextField label="Bridge" {...field("bridge")} />}
          {kind.value === "vlan" && (
            <div className="sizes">
              <TextField label="Interface" {...field("uplink")} />
              <TextField label="VLAN" inputMode="numeric" {...field("vlan")} />
            </div>
          )}
          <TextField
            label="Addresses"
            hint="Such as 10.20.0.0/24. Empty: the network has its own DHCP server."
            {...field("subnet")}
          />
          <TextField label="Gateway" {...field("gateway")} />
          <TextField label="Name servers" hint="Several with blanks between them." {...field("dns")} />
          <TextField
            label="Range for VMs"
            hint="Such as 10.20.0.100-10.20.0.199. Empty: all addresses."
            {...field("range")}
          />
          <TextField
            label="Addresses that no VM gets"
            hint="Several with blanks between them."
            {...field("excluded")}
          />
          {kind.value === "nat" && (
            <TextField
              label="Open to guests"
              hint={
                network.isolated
                  ? OPEN_HINT
                  : `With “${ALL_OPEN}” guests reach all hosts. Otherwise: ${OPEN_HINT}`
              }
              {...field("open")}
            />
          )}
          <Select label="IPv6 for guests" options={IPV6} {...field("ipv6")} />
          {isReady && <Command line={quoted(["poolctl", ...setCommandOf(network, changes)])} />}
          <FaultText fault={run.fault} />
        </div>
        <div className="acts">
          <button type="button" className="btn" onClick={onClose}>
            Cancel
          </button>
          <button type="submit" className="btn main" aria-disabled={!canSave || undefined}>
            {run.fault ? "Try again" : "Save"}
          </button>
        </div>
      </form>
    </Dialog>
  );
}
