import { ActionButton } from "../../actions/ActionButton.tsx";
import { PromptButton } from "../../actions/PromptButton.tsx";
import { addNic, forceUnplug, hasHotPlug, removeDisk, removeNic } from "../../actions/vm/devices.ts";
import { client } from "../../api/client.ts";
import { NetworkService } from "../../api/gen/pool/v1/network_pb.ts";
import type { Vm } from "../../api/model.ts";
import { useQuery } from "../../api/useQuery.ts";
import { Text } from "../../ui/Text.tsx";
import { AddDisk } from "./AddDisk.tsx";

/** Lists a VM's configured disks and NICs, and marks pending additions and removals. */
export function Devices({ vm }: { vm: Vm }) {
  const networks = useQuery(signal => client(NetworkService).list({}, { signal }), []);
  const disks = vm.spec?.disks ?? vm.disks;
  const nics = vm.spec?.nics ?? vm.nics;
  const oldDisks = vm.disks.filter(disk => !disks.includes(disk));
  const oldNics = vm.nics.filter(nic => !nics.some(each => each.mac === nic.mac));
  const later = (disk?: string) => (hasHotPlug(vm, disk) ? "hot-plug pending" : "added at the next boot");
  const still = (disk?: string) =>
    hasHotPlug(vm, disk) ? "removed, but still in use by the guest" : "removed at the next boot";
  return (
    <>
      <section>
        <h2>Disks</h2>
        <ul className="list" aria-label="Disks">
          {disks.map(disk => (
            <li key={disk} className="row">
              <span>
                <Text>{disk}</Text>
                {!vm.disks.includes(disk) && <span className="soft"> {later(disk)}</span>}
              </span>
              <ActionButton action={removeDisk} target={{ vm, part: disk }} />
            </li>
          ))}
          {oldDisks.map(disk => (
            <li key={disk}>
              <Text>{disk}</Text> <span className="soft">{still(disk)}</span>
            </li>
          ))}
        </ul>
        <AddDisk vm={vm} />
      </section>
      <section>
        <h2>NICs</h2>
        <ul className="list" aria-label="NICs">
          {nics.map(nic => (
            <li key={nic.mac} className="row">
              <span>
                <Text>{nic.network}</Text> <span className="soft">{nic.mac}</span>
                {!vm.nics.some(each => each.mac === nic.mac) && <span className="soft"> {later()}</span>}
              </span>
              <ActionButton action={removeNic} target={{ vm, part: nic }} />
            </li>
          ))}
          {oldNics.map(nic => (
            <li key={nic.mac}>
              <Text>{nic.network}</Text>{" "}
              <span className="soft">
                {nic.mac} {still()}
              </span>
            </li>
          ))}
        </ul>
        <div className="acts" style={{ marginTop: 12 }}>
          <PromptButton
            prompt={addNic}
            target={vm}
            options={networks.value?.networks.map(network => network.name) ?? []}
          />
        </div>
      </section>
      {hasHotPlug(vm) && oldDisks.length + oldNics.length > 0 && !forceUnplug.disabledReason(vm) && (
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
