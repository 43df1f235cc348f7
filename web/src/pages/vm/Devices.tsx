import { ActionButton } from "../../actions/ActionButton.tsx";
import { DialogButton } from "../../actions/DialogButton.tsx";
import { FormDialog } from "../../actions/FormDialog.tsx";
import { PromptButton } from "../../actions/PromptButton.tsx";
import { useValues } from "../../actions/useDraft.ts";
import { macErrorOf } from "../../actions/vm/create.ts";
import {
  addNic,
  forceUnplug,
  modelOf,
  removeDisk,
  removeNic,
  setDiskModel,
} from "../../actions/vm/devices.ts";
import { resize } from "../../actions/volume/volume.ts";
import { client } from "../../api/client.ts";
import { NetworkService } from "../../api/gen/pool/v1/network_pb.ts";
import type { Vm } from "../../api/model.ts";
import { useQuery } from "../../api/useQuery.ts";
import { whyImporting } from "../../display.ts";
import { useVolume } from "../../live/index.ts";
import { Select, TextField } from "../../ui/Form.tsx";
import { exactBytes } from "../../ui/format.ts";
import { Text } from "../../ui/Text.tsx";
import { AddDisk } from "./AddDisk.tsx";
import { EditNic } from "./EditNic.tsx";
import { DISK_MODELS } from "./PcFields.tsx";
import { isSameNic } from "./Pending.tsx";

/** The keys of devices in `Vm.pending`. */
type Kind = "disks" | "nics";

/** Lists a VM's configured disks and NICs, and marks pending additions and removals. */
export function Devices({ vm, onChange }: { vm: Vm; onChange: () => void }) {
  const networks = useQuery(signal => client(NetworkService).list({}, { signal }), []);
  const names = networks.value?.networks.map(network => network.name) ?? [];
  const disks = vm.spec?.disks ?? vm.disks;
  const nics = vm.spec?.nics ?? vm.nics;
  const oldDisks = vm.disks.filter(disk => !disks.includes(disk));
  const oldNics = vm.nics.filter(nic => !nics.some(each => isSameNic(each, nic)));
  const isOnGuest = (devices: Kind) => vm.pendingOnGuest.includes(devices);
  const later = (devices: Kind) => (isOnGuest(devices) ? "hot-plug pending" : "added at the next boot");
  const still = (devices: Kind) =>
    isOnGuest(devices) ? "removed, but still in use by the guest" : "removed at the next boot";
  const isHeld = (oldDisks.length > 0 && isOnGuest("disks")) || (oldNics.length > 0 && isOnGuest("nics"));
  return (
    <>
      <section>
        <h2>Disks</h2>
        <ul className="list" aria-label="Disks">
          {disks.map(disk => (
            <Disk key={disk} vm={vm} disk={disk} note={vm.disks.includes(disk) ? "" : later("disks")} />
          ))}
          {oldDisks.map(disk => (
            <li key={disk}>
              <Text>{disk}</Text> <span className="soft">{still("disks")}</span>
            </li>
          ))}
        </ul>
        <AddDisk vm={vm} />
      </section>
      <section>
        <h2>NICs</h2>
        <ul className="list" aria-label="NICs">
          {nics.map(nic => (
            <li key={nic.mac} className="entry">
              <span>
                <Text>{nic.network}</Text> <span className="soft">{nic.mac}</span>
                {!vm.nics.some(each => isSameNic(each, nic)) && (
                  <span className="soft"> {later("nics")}</span>
                )}
              </span>
              <div className="acts">
                <DialogButton name="Edit" call="VmService/Set" needs="operator">
                  {close => <EditNic vm={vm} nic={nic} onChange={onChange} onClose={close} />}
                </DialogButton>
                <ActionButton action={removeNic} target={{ vm, part: nic }} />
              </div>
            </li>
          ))}
          {oldNics.map(nic => (
            <li key={`old ${nic.mac}`}>
              <Text>{nic.network}</Text>{" "}
              <span className="soft">
                {nic.mac} {still("nics")}
              </span>
            </li>
          ))}
        </ul>
        <div className="acts" style={{ marginTop: 12 }}>
          <DialogButton
            name={addNic.name}
            call={addNic.call}
            needs={addNic.role}
            why={names.length > 0 ? "" : "The pool has no network: create one first"}
          >
            {close => <AddNic vm={vm} networks={names} onClose={close} />}
          </DialogButton>
        </div>
      </section>
      {isHeld && !forceUnplug.disabledReason(vm) && (
        <section>
          <p className="soft" style={{ marginBottom: 12 }}>
            Release the removed devices in the guest, or reboot the VM.
          </p>
          <ActionButton action={forceUnplug} target={vm} />
        </section>
      )}
    </>
  );
}

function Disk({ vm, disk, note }: { vm: Vm; disk: string; note: string }) {
  const volume = useVolume(disk);
  const model = modelOf(vm.spec?.pc, disk);
  const running = vm.disks.includes(disk) ? modelOf(vm.pc, disk) : "";
  const until = running && model && running !== model && `${running} until the next boot`;
  const target = { vm, part: disk };
  return (
    <li className="entry">
      <span>
        <Text>{disk}</Text>{" "}
        <span className="soft">
          {[volume && exactBytes(volume.sizeBytes), model, until, note].filter(Boolean).join(", ")}
        </span>
      </span>
      <div className="acts">
        {volume && (
          <PromptButton prompt={{ ...resize, disabledReason: () => whyImporting(vm) }} target={volume} />
        )}
        {model && !vm.container && (
          <PromptButton prompt={setDiskModel} target={target} options={Object.keys(DISK_MODELS)} />
        )}
        <ActionButton action={removeDisk} target={target} />
      </div>
    </li>
  );
}

function AddNic({ vm, networks, onClose }: { vm: Vm; networks: readonly string[]; onClose: () => void }) {
  const [part, change] = useValues({ network: networks[0] ?? "", mac: "" });
  const why = macErrorOf(part.mac);
  return (
    <FormDialog
      title={`Add a NIC to ${vm.name}`}
      verb={addNic.name}
      isReady={!why}
      command={why ? [] : addNic.command({ vm, part })}
      call={addNic.calls?.({ vm, part })[0]}
      submit={meta => addNic.run({ vm, part }, meta)}
      onClose={onClose}
    >
      <p>IP addresses are assigned automatically.</p>
      <div className="sizes">
        <Select
          label="Network"
          options={networks.map(value => ({ value, label: value }))}
          value={part.network}
          onChange={network => change({ network })}
        />
        <TextField
          label="MAC address"
          placeholder="automatic"
          why={why}
          value={part.mac}
          onChange={mac => change({ mac: mac.trim() })}
        />
      </div>
    </FormDialog>
  );
}
