import { ActionButton, FaultText } from "../../actions/ActionButton.tsx";
import { AskButton } from "../../actions/AskButton.tsx";
import { actionsFor, add } from "../../actions/disk.ts";
import { client } from "../../api/client.ts";
import { type Disk, DiskService, type Host } from "../../api/gen/pool/v1/pool_pb.ts";
import { useAnswer } from "../../api/useAnswer.ts";
import { useLive } from "../../live/index.ts";
import { bytes, count } from "../../ui/format.ts";
import { Glyph, State } from "../../ui/State.tsx";
import { Text } from "../../ui/Text.tsx";
import { diskTone } from "../../words.ts";

/** Where a host keeps its replicas. */
export function Disks({ host }: { host: Host }) {
  const newest = useLive(pool => pool.events.find(event => event.kind === "disk.changed")?.revision);
  const answer = useAnswer(
    signal => client(DiskService).list({ host: host.name }, { signal }),
    [host.name, host.storeUsedBytes, host.state, host.volatileDisks, newest],
  );
  return (
    <>
      <FaultText fault={answer.fault} />
      <ul className="list" aria-label="Disks">
        {answer.value?.disks.map(disk => (
          <li key={String(disk.id)}>
            <One disk={disk} />
          </li>
        ))}
      </ul>
      {!host.witness && (
        <div className="acts" style={{ marginTop: 12 }}>
          <AskButton question={add} target={host} />
        </div>
      )}
    </>
  );
}

function One({ disk }: { disk: Disk }) {
  const volumes = useLive(pool => pool.volumes);
  const isHere = (replica: { disk: string }) => replica.disk === disk.name;
  const missing = volumes.filter(each => each.health === "unavailable" && each.replicas.some(isHere));
  const stored = { disk, missing: missing.map(volume => volume.name) };
  return (
    <>
      <div className="row">
        <span>
          <State tone={diskTone(disk)}>{disk.state}</State> <Text>{disk.path || "data folder"}</Text>
        </span>
        <span className="soft">
          {bytes(disk.usedBytes)} of {bytes(disk.capacityBytes)}
        </span>
      </div>
      {disk.problem && <Text>{disk.problem}</Text>}
      {disk.volatile && (
        <p>
          <Glyph tone="warn" /> It is in memory, and loses its data at a reboot.
        </p>
      )}
      <div className="row" style={{ marginTop: 4 }}>
        <span className="soft">{count(disk.replicas, "replica")}</span>
        <span className="acts">
          {actionsFor(stored).map(action => (
            <ActionButton key={action.name} action={action} target={stored} />
          ))}
        </span>
      </div>
    </>
  );
}
