import { Link } from "react-router";
import type { Values } from "../../actions/useDraft.ts";
import { type Devices, macErrorOf } from "../../actions/vm/create.ts";
import { NEW_DISK } from "../../actions/vm/devices.ts";
import { Select, TextField } from "../../ui/Form.tsx";
import { DiskFields } from "../vm/AddDisk.tsx";

/** A NIC on the first network, if there is any. */
export const defaultNics = (networks: readonly string[]): Devices["nics"] =>
  networks.slice(0, 1).map(network => ({ network, mac: "" }));

/** The pool attaches existing volumes before new ones. */
const inDeviceOrder = (disks: Devices["disks"]) =>
  disks.toSorted((one, other) => Number(!one.volume) - Number(!other.volume));

/** The further disks and the NICs of a new VM. */
export function DeviceFields({
  draft: { disks, nics },
  change,
  networks,
}: Values<Devices> & { networks: readonly string[] }) {
  return (
    <>
      {disks.map((disk, at) => (
        // biome-ignore lint/suspicious/noArrayIndexKey: a device is identified by its position
        <div key={at} className="device">
          <DiskFields
            label={`Disk ${at + 2}`}
            disk={disk}
            onChange={next => change({ disks: inDeviceOrder(disks.with(at, next)) })}
          />
          <button type="button" className="btn" onClick={() => change({ disks: disks.toSpliced(at, 1) })}>
            Remove<span className="unseen"> disk {at + 2}</span>
          </button>
        </div>
      ))}
      {nics.map((nic, at) => (
        // biome-ignore lint/suspicious/noArrayIndexKey: a device is identified by its position
        <div key={at} className="device">
          <Select
            label={at === 0 ? "Network" : `Network ${at + 1}`}
            options={networks.map(value => ({ value, label: value }))}
            value={nic.network}
            onChange={network => change({ nics: nics.with(at, { ...nic, network }) })}
          />
          <TextField
            label="MAC address"
            placeholder="automatic"
            why={macErrorOf(nic.mac)}
            value={nic.mac}
            onChange={mac => change({ nics: nics.with(at, { ...nic, mac: mac.trim() }) })}
          />
          <button type="button" className="btn" onClick={() => change({ nics: nics.toSpliced(at, 1) })}>
            Remove<span className="unseen"> NIC {at + 1}</span>
          </button>
        </div>
      ))}
      <div className="acts">
        <button type="button" className="btn" onClick={() => change({ disks: [...disks, NEW_DISK] })}>
          Add disk
        </button>
        {networks.length > 0 && (
          <button
            type="button"
            className="btn"
            onClick={() => change({ nics: [...nics, ...defaultNics(networks)] })}
          >
            Add NIC
          </button>
        )}
      </div>
      {networks.length === 0 && (
        <p>
          The pool has no network, so the VM will not be reachable.{" "}
          <Link to="/networks">Create a network</Link>
        </p>
      )}
    </>
  );
}
