import { ActionButton } from "../../actions/ActionButton.tsx";
import { AskButton } from "../../actions/AskButton.tsx";
import { addDisk, addNic, isPlugged, pull, removeDisk, removeNic } from "../../actions/devices.ts";
import { whyNotFree } from "../../actions/volume.ts";
import { client } from "../../api/client.ts";
import { NetworkService } from "../../api/gen/pool/v1/network_pb.ts";
import type { Vm } from "../../api/gen/pool/v1/pool_pb.ts";
import { useAnswer } from "../../api/useAnswer.ts";
import { useLive } from "../../live/index.ts";
import { Text } from "../../ui/Text.tsx";

/** Disks and network interfaces as they are wanted, and what the running guest still has or has not got yet. */
export function Devices({ vm }: { vm: Vm }) {
  const volumes = useLive(pool => pool.volumes);
  const networks = useAnswer(signal => client(NetworkService).list({}, { signal }), []);
  const disks = vm.spec?.disks ?? vm.disks;
  const nics = vm.spec?.nics ?? vm.nics;
  const free = volumes.filter(volume => !whyNotFree(volume)).map(volume => volume.name);
  const oldDisks = vm.disks.filter(disk => !disks.includes(disk));
  const oldNics = vm.nics.filter(nic => !nics.some(each => each.mac === nic.mac));
  const later = isPlugged(vm) ? "the guest does not have it yet" : "from the next boot on";
  const still = isPlugged(vm) ? "removed; the guest still uses it" : "removed from the next boot on";
  return (
    <>
      <section>
        <h2>Disks</h2>
        <ul className="list" aria-label="Disks">
          {disks.map(disk => (
            <li key={disk} className="row">
              <span>
                <Text>{disk}</Text>
                {!vm.disks.includes(disk) && <span className="soft"> {later}</span>}
              </span>
              <ActionButton action={removeDisk} target={{ vm, part: disk }} />
            </li>
          ))}
          {oldDisks.map(disk => (
            <li key={disk}>
              <Text>{disk}</Text> <span className="soft">{still}</span>
            </li>
          ))}
        </ul>
        <div className="acts" style={{ marginTop: 12 }}>
          <AskButton question={addDisk} target={vm} options={free} />
        </div>
      </section>
      <section>
        <h2>Network interfaces</h2>
        <ul className="list" aria-label="Network interfaces">
          {nics.map(nic => (
            <li key={nic.mac} className="row">
              <span>
                <Text>{nic.network}</Text> <span className="soft">{nic.mac}</span>
                {!vm.nics.some(each => each.mac === nic.mac) && <span className="soft"> {later}</span>}
              </span>
              <ActionButton action={removeNic} target={{ vm, part: nic }} />
            </li>
          ))}
          {oldNics.map(nic => (
            <li key={nic.mac}>
              <Text>{nic.network}</Text>{" "}
              <span className="soft">
                {nic.mac} {still}
              </span>
            </li>
          ))}
        </ul>
        <div className="acts" style={{ marginTop: 12 }}>
          <AskButton
            question={addNic}
            target={vm}
            options={networks.value?.networks.map(network => network.name) ?? []}
          />
        </div>
      </section>
      {isPlugged(vm) && oldDisks.length + oldNics.length > 0 && !pull.refuses(vm) && (
        <section>
          <p className="soft" style={{ marginBottom: 12 }}>
            Have the guest stop using what was removed, or reboot it.
          </p>
          <ActionButton action={pull} target={vm} />
        </section>
      )}
    </>
  );
}
