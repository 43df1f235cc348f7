import { ActionButton } from "../../actions/ActionButton.tsx";
import { andThen } from "../../actions/action.ts";
import { DialogButton } from "../../actions/DialogButton.tsx";
import { FormDialog } from "../../actions/FormDialog.tsx";
import {
  add,
  commandOf,
  type NewForward,
  outsideOf,
  portsErrorOf,
  remove,
} from "../../actions/network/forward.ts";
import { useValues } from "../../actions/useDraft.ts";
import type { Network } from "../../api/model.ts";
import { optionsOf, Select, TextField } from "../../ui/Form.tsx";
import { Records } from "../../ui/Records.tsx";
import { Text } from "../../ui/Text.tsx";
import { ObjectLink } from "../parts/Link.tsx";

const PROTOCOLS = ["tcp", "udp"].map(value => ({ value, label: value.toUpperCase() }));

interface Properties {
  network: Network;
  onChange: () => void;
}

export function Forwards({ network, onChange }: Properties) {
  const why =
    network.exit === "none"
      ? "The network has no exit"
      : network.vms.length === 0
        ? "The network has no VM"
        : "";
  return (
    <div style={{ marginTop: 12 }}>
      <Records
        label={`Forwards of ${network.name}`}
        rows={network.forwards}
        id={each => each.mac + each.ports}
        fields={[
          { head: "Forward", cell: each => <Text>{outsideOf(each)}</Text> },
          { head: "Address", cell: each => <Text>{each.address || "unknown"}</Text> },
          { head: "VM", cell: each => <ObjectLink object={`vm ${each.vm}`} /> },
          { head: "Guest port", cell: each => <Text>{each.ports.replace(/.*[:/]/, "")}</Text> },
        ]}
        actions={forward => (
          <ActionButton action={andThen(remove, onChange)} target={{ network: network.name, forward }} />
        )}
        empty="No port forwards."
      />
      <div className="tools" style={{ marginTop: 12 }}>
        <DialogButton name="Add forward" call={remove.call} needs="operator" why={why}>
          {close => <AddDialog network={network} onChange={onChange} onClose={close} />}
        </DialogButton>
      </div>
    </div>
  );
}

function AddDialog({ network, onChange, onClose }: Properties & { onClose: () => void }) {
  const [draft, change] = useValues({
    network: network.name,
    vm: "",
    protocol: "tcp",
    ports: "",
    guestPort: "",
  });
  const field = (key: keyof NewForward) => ({
    value: draft[key],
    onChange: (value: string) => change({ [key]: value.trim() }),
  });
  const error = portsErrorOf(draft);
  return (
    <FormDialog
      title={`Add a forward to ${network.name}`}
      verb="Add"
      isReady={Boolean(draft.vm) && !error}
      command={commandOf(draft)}
      submit={meta => add(draft, meta).finally(onChange)}
      onClose={onClose}
    >
      <div className="sizes">
        <Select label="Protocol" options={PROTOCOLS} {...field("protocol")} />
        <TextField label="Outside port or range" why={draft.ports && error} {...field("ports")} />
      </div>
      <div className="sizes">
        <Select label="VM" options={optionsOf(network.vms, "Select a VM")} {...field("vm")} />
        <TextField label="Guest port" placeholder="the same" {...field("guestPort")} />
      </div>
    </FormDialog>
  );
}
