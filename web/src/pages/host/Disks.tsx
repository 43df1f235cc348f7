import { ActionButton } from "../../actions/ActionButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { actionsFor, add } from "../../actions/host/disk.ts";
import { PromptButton } from "../../actions/PromptButton.tsx";
import { client } from "../../api/client.ts";
import { DiskService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Disk, Host } from "../../api/model.ts";
import { usePolledQuery } from "../../api/useQuery.ts";
import { diskTone } from "../../display.ts";
import { useLive } from "../../live/index.ts";
import { bytes, count } from "../../ui/format.ts";
import { Glyph, State } from "../../ui/State.tsx";
import { Text } from "../../ui/Text.tsx";

/** Loads the disks of one host, or of all if `host` is empty. Some changes have no event, such as a removal's progress. */
export function useDisks(host: string) {
  const changes = useLive(({ events, hosts, tasks, volumes }) =>
    [
      events.find(event => event.kind === "disk.changed")?.revision,
      hosts.map(each => [each.state, each.storeUsedBytes, each.volatileDisks]),
      tasks.flatMap(task => (task.kind === "disk.remove" ? [task.id, task.state, task.phase] : [])),
      volumes.reduce((sum, volume) => sum + volume.replicas.length, 0),
    ].join(),
  );
  return usePolledQuery(signal => client(DiskService).list({ host }, { signal }), [host, changes]);
}

/** Lists a host's disks with their actions. */
export function Disks({ host }: { host: Host }) {
  const answer = useDisks(host.name);
  return (
    <>
      <FaultText fault={answer.fault} />
      <ul className="list" aria-label="Disks">
        {answer.value?.disks.map(disk => (
          <li key={String(disk.id)}>
            <DiskRow disk={disk} />
          </li>
        ))}
      </ul>
      {!host.witness && (
        <div className="acts" style={{ marginTop: 12 }}>
          <PromptButton prompt={add} target={host} />
        </div>
      )}
    </>
  );
}

export function DiskActions({ disk }: { disk: Disk }) {
  const volumes = useLive(pool => pool.volumes);
  const isHere = (replica: { disk: string }) => replica.disk === disk.name;
  const missing = volumes.filter(each => each.health === "unavailable" && each.replicas.some(isHere));
  const stored = { disk, missing: missing.map(volume => volume.name) };
  return actionsFor(stored).map(action => <ActionButton key={action.name} action={action} target={stored} />);
}

function DiskRow({ disk }: { disk: Disk }) {
  return (
    <>
      <div className="row">
        <Text>{disk.path || "Data directory"}</Text>
        <span className="soft">
          {bytes(disk.usedBytes)} of {bytes(disk.capacityBytes)}
        </span>
      </div>
      {disk.problem && <Text>{disk.problem}</Text>}
      {disk.volatile && (
        <p>
          <Glyph tone="warn" /> This disk is in memory and loses its data at reboot.
        </p>
      )}
      <div className="row" style={{ marginTop: 4 }}>
        <span className="soft">
          <State tone={diskTone(disk)}>{disk.state}</State>, {count(disk.replicas, "replica")}
        </span>
        <span className="acts">
          <DiskActions disk={disk} />
        </span>
      </div>
    </>
  );
}
