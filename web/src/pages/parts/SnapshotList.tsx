import { Link } from "react-router";
import { ActionButton } from "../../actions/ActionButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { PromptButton } from "../../actions/PromptButton.tsx";
import { cloneSnapshot, removeSnapshot, revert, takeSnapshot } from "../../actions/volume/volume.ts";
import { client } from "../../api/client.ts";
import { SnapshotService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Volume } from "../../api/model.ts";
import { useQuery } from "../../api/useQuery.ts";
import { volumePath } from "../../display.ts";
import { useLive, useVolume } from "../../live/index.ts";
import { moment } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";
import { Text } from "../../ui/Text.tsx";
import { Export } from "../volume/Export.tsx";

/** Lists a volume's snapshots, newest first, each with its clones. */
export function SnapshotList({ volume }: { volume: string }) {
  const names = useVolume(volume)?.snapshots.join("\n");
  const busy = useLive(
    pool => pool.tasks.filter(task => task.kind.startsWith("snapshot.") && task.state === "running").length,
  );
  const answer = useQuery(
    signal => client(SnapshotService).list({ volume }, { signal }),
    [volume, names, busy],
  );
  const volumes = useLive(pool => pool.volumes);
  const snapshots = answer.value?.snapshots.toReversed();
  return (
    <>
      {!snapshots && !answer.fault && <Loading rows={2} />}
      <FaultText fault={answer.fault} />
      {snapshots && snapshots.length > 0 && (
        <ul className="list">
          {snapshots.map(snapshot => (
            <li key={String(snapshot.id)} className="row" style={{ flexWrap: "wrap" }}>
              <span>
                <b>
                  <Text>{snapshot.name}</Text>
                </b>{" "}
                <span className="soft">
                  {snapshot.state === "ready" ? moment(snapshot.createdMs) : snapshot.state}
                </span>
              </span>
              <span className="acts">
                <PromptButton prompt={cloneSnapshot} target={snapshot} />
                <Export
                  disk={{ volume, snapshot: snapshot.name, sizeBytes: snapshot.sizeBytes }}
                  why={snapshot.state === "ready" ? "" : "The snapshot is not ready"}
                />
                <ActionButton action={revert} target={snapshot} />
                <ActionButton action={removeSnapshot} target={snapshot} />
              </span>
              <Clones volumes={volumes.filter(each => each.origin === `${volume}@${snapshot.name}`)} />
            </li>
          ))}
        </ul>
      )}
      {snapshots?.length === 0 && (
        <p className="soft">No snapshots. A snapshot is instant and uses no space until data changes.</p>
      )}
      <div className="acts" style={{ marginTop: 12 }}>
        <PromptButton prompt={takeSnapshot} target={volume} />
      </div>
    </>
  );
}

function Clones({ volumes }: { volumes: readonly Volume[] }) {
  if (volumes.length === 0) return null;
  return (
    <ul className="list" aria-label="Clones" style={{ flexBasis: "100%", paddingLeft: 24 }}>
      {volumes.map(volume => (
        <li key={String(volume.id)}>
          <Link to={volumePath(volume.name)}>
            <Text>{volume.name}</Text>
          </Link>
        </li>
      ))}
    </ul>
  );
}
