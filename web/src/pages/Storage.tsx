import { Link } from "react-router";
import { FaultText } from "../actions/FaultText.tsx";
import { add } from "../actions/host/disk.ts";
import { PromptButton } from "../actions/PromptButton.tsx";
import type { Disk, Volume } from "../api/model.ts";
import { diskTone, volumeTone } from "../display.ts";
import { useLive, useTitle, useVolumes } from "../live/index.ts";
import { bytes, count, percent } from "../ui/format.ts";
import { Loading } from "../ui/Notice.tsx";
import type { Field } from "../ui/Records.tsx";
import { Note, Records } from "../ui/Records.tsx";
import { State } from "../ui/State.tsx";
import { Text } from "../ui/Text.tsx";
import { DiskActions, useDisks } from "./host/Disks.tsx";
import { ObjectLink } from "./parts/Link.tsx";
import { sumOf, Totals, Usage } from "./parts/Totals.tsx";

const LARGEST_SHOWN = 8;

const DISKS: readonly Field<Disk>[] = [
  { head: "Host", cell: disk => <ObjectLink object={`host ${disk.host}`} /> },
  { head: "Path", cell: disk => <Text>{disk.path || "Data directory"}</Text> },
  {
    head: "State",
    cell: disk => (
      <>
        <State tone={diskTone(disk)}>{disk.state}</State>
        <Note text={disk.problem || (disk.volatile ? "In memory: loses its data at reboot" : "")} />
      </>
    ),
  },
  { head: "Used", cell: disk => <Usage used={disk.usedBytes} total={disk.capacityBytes} />, width: "28%" },
  { head: "Replicas", cell: disk => disk.replicas, isShort: true },
];

export default function Storage() {
  useTitle("Storage");
  const hosts = useLive(pool => pool.hosts);
  const volumes = useVolumes();
  const { value, fault } = useDisks("");
  if (!value || !volumes) return fault ? <FaultText fault={fault} /> : <Loading />;
  const disks = hosts.flatMap(host => value.disks.filter(disk => disk.host === host.name));
  // A host's first row has the button that adds a disk to it.
  const actions = (disk: Disk) => {
    const host = hosts.find(each => each.name === disk.host && !each.witness);
    const isFirst = disk === disks.find(each => each.host === disk.host);
    return (
      <>
        {host && isFirst && <PromptButton prompt={add} target={host} />}
        <DiskActions disk={disk} />
      </>
    );
  };
  return (
    <>
      <div className="head">
        <h1>Storage</h1>
      </div>
      <FaultText fault={fault} />
      <Capacity disks={disks.filter(disk => disk.state === "up")} volumes={volumes} />
      <section>
        <h2>Disks</h2>
        <Records
          label="Disks"
          rows={disks}
          id={disk => disk.id}
          fields={DISKS}
          actions={actions}
          empty="No disks."
        />
      </section>
      {volumes.length > 0 && (
        <div className="two">
          <Largest volumes={volumes} />
          <Health volumes={volumes} />
        </div>
      )}
    </>
  );
}

function Capacity({ disks, volumes }: { disks: readonly Disk[]; volumes: readonly Volume[] }) {
  const capacity = sumOf(disks, disk => disk.capacityBytes);
  const used = sumOf(disks, disk => disk.usedBytes);
  const pool = useLive(snapshot => snapshot.pool);
  const replicated = sumOf(volumes, volume => Number(volume.sizeBytes) * volume.replicasWanted);
  return (
    <Totals
      totals={[
        ["Raw capacity", bytes(capacity), `${count(disks.length, "disk")} in service`],
        [
          "Used",
          bytes(used),
          `${percent((1000 * used) / Math.max(1, capacity))}, including other files on the disks`,
        ],
        ["Free", bytes(Math.max(0, capacity - used)), "before replication"],
        [
          "Usable capacity",
          bytes(pool?.usableBytes ?? 0n),
          `${bytes(pool?.usableFreeBytes ?? 0n)} free, after replication and reserves`,
        ],
        [
          "Provisioned",
          bytes(sumOf(volumes, volume => volume.sizeBytes)),
          `${count(volumes.length, "volume")}, ${bytes(replicated)} with all replicas`,
        ],
      ]}
    />
  );
}

function Largest({ volumes }: { volumes: readonly Volume[] }) {
  const sorted = volumes.toSorted((one, other) =>
    Number((other.usedBytes ?? 0n) - (one.usedBytes ?? 0n) || other.sizeBytes - one.sizeBytes),
  );
  return (
    <section>
      <h2>Largest volumes</h2>
      <ul className="list">
        {sorted.slice(0, LARGEST_SHOWN).map(({ name, usedBytes, sizeBytes }) => (
          <li key={name} className="row">
            <ObjectLink object={`volume ${name}`} />
            <span className="soft">
              {usedBytes !== undefined && `${bytes(usedBytes)} used of `}
              {bytes(sizeBytes)}
            </span>
          </li>
        ))}
      </ul>
    </section>
  );
}

function Health({ volumes }: { volumes: readonly Volume[] }) {
  const tones = new Map(volumes.map(volume => [volume.health, volumeTone(volume)]));
  return (
    <section>
      <h2>Volume health</h2>
      <ul className="list">
        {[...tones].sort().map(([health, tone]) => (
          <li key={health} className="row">
            <State tone={tone}>{health}</State>
            <Link to={`/volumes?health=${health}`}>
              {count(volumes.filter(volume => volume.health === health).length, "volume")}
            </Link>
          </li>
        ))}
      </ul>
    </section>
  );
}
