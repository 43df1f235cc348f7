import { useEffect, useState } from "react";
import { Link, useParams } from "react-router";
import { ActionButton } from "../actions/ActionButton.tsx";
import { FaultText } from "../actions/FaultText.tsx";
import { PromptButton } from "../actions/PromptButton.tsx";
import { createVm, inUse, remove, resize, scrub } from "../actions/volume/volume.ts";
import { client } from "../api/client.ts";
import { type VolumeIo, VolumeService } from "../api/gen/pool/v1/pool_pb.ts";
import type { Replica, Volume as VolumeRow } from "../api/model.ts";
import { useQuery } from "../api/useQuery.ts";
import { hostPath, replicaState, replicaTone, volumeTone } from "../display.ts";
import { useIsReady, useTitle, useVolume } from "../live/index.ts";
import { bytes, count, duration, exactBytes, exactRate, moment, percent, rate } from "../ui/format.ts";
import { Loading } from "../ui/Notice.tsx";
import { Bar, Glyph, State } from "../ui/State.tsx";
import { Text } from "../ui/Text.tsx";
import { Facts } from "./parts/Facts.tsx";
import { ObjectLink } from "./parts/Link.tsx";
import { EditMetadata, Metadata } from "./parts/Metadata.tsx";
import { NotFound } from "./parts/NotFound.tsx";
import { SnapshotList } from "./parts/SnapshotList.tsx";
import { Export } from "./volume/Export.tsx";
import { Nbd } from "./volume/Nbd.tsx";
import { Recovery } from "./volume/Recovery.tsx";
import { Settings } from "./volume/Settings.tsx";
import { User, userOf } from "./volume/User.tsx";

export default function Volume() {
  const { name = "" } = useParams();
  const volume = useVolume(name);
  const isReady = useIsReady();
  useTitle(name);
  if (!isReady) return <Loading />;
  if (!volume) return <NotFound object={`volume ${name}`} noun="volume" list="/volumes" />;
  return (
    <>
      <div className="head">
        <div>
          <h1>
            <Text>{volume.name}</Text>
          </h1>
          <p role="status">
            <Glyph tone={volumeTone(volume)} /> {sentence(volume)}
          </p>
        </div>
        <div className="acts">
          <EditMetadata kind="volume" object={volume} />
          {!createVm.disabledReason(volume) && <PromptButton prompt={createVm} target={volume} />}
          <PromptButton prompt={resize} target={volume} />
          <Settings volume={volume} />
          <Export
            disk={{ volume: volume.name, snapshot: "", sizeBytes: volume.sizeBytes }}
            why={
              inUse(volume, "export a snapshot instead") ||
              (volume.health === "unavailable" ? "No complete replica is reachable" : "")
            }
          />
          <ActionButton action={scrub} target={volume} />
          <ActionButton action={remove} target={volume} />
        </div>
        <Metadata kind="volume" object={volume} />
      </div>
      {(volume.health !== "healthy" || volume.replicas.some(replica => replica.obstacle)) && (
        <Explanation volume={volume} />
      )}
      {volume.health === "unavailable" && (
        <section>
          <h2>Recovery</h2>
          <Recovery volume={volume.name} key={volume.name} />
        </section>
      )}
      <div className="two">
        <div>
          <section>
            <h2>Replicas</h2>
            <ul className="list">
              {volume.replicas.map(replica => (
                <li key={`${replica.host} ${replica.disk}`}>
                  <ReplicaRow replica={replica} />
                </li>
              ))}
            </ul>
          </section>
          <section>
            <h2>Snapshots</h2>
            <SnapshotList volume={volume.name} />
          </section>
        </div>
        <div>
          <section>
            <h2>Summary</h2>
            <Summary volume={volume} />
          </section>
          <section>
            <h2>NBD</h2>
            <Nbd volume={volume} />
          </section>
        </div>
      </div>
    </>
  );
}

function sentence(volume: VolumeRow): string {
  const inSync = volume.replicas.filter(replica => replica.state === "in-sync").length;
  const have = `${inSync} of ${count(volume.replicasWanted, "replica")}`;
  const below = volume.belowDefault ? " This is fewer than the pool's default." : "";
  if (volume.health === "healthy") return `Healthy: ${count(inSync, "replica")} in sync.${below}`;
  if (volume.health === "damaged")
    return `Damaged: ${have} in sync, but some blocks are damaged on every replica.`;
  if (volume.replicas.some(replica => replica.obstacle)) return `Resync stalled: ${have} in sync.`;
  if (volume.health === "syncing") return `Resyncing: ${have} in sync.`;
  if (volume.health === "degraded") return `Degraded: ${have} in sync. The volume is still usable.`;
  return "Unavailable: no complete replica is reachable.";
}

/** Explains why a volume is unhealthy, what the pool does next, and what the operator can do. */
function Explanation({ volume }: { volume: VolumeRow }) {
  const states = volume.replicas.map(replica => `${replica.host} ${replica.state}`);
  const answer = useQuery(
    signal => client(VolumeService).explain({ ref: volume.name }, { signal }),
    [volume.id, volume.health, volume.pending, states],
  );
  const why = answer.value;
  if (!why) return answer.fault ? <FaultText fault={answer.fault} /> : <Loading rows={3} />;
  return (
    <section className="need" aria-label="Cause">
      <article>
        <Glyph tone={volumeTone(volume)} />
        <div>
          {why.reasons.map(reason => (
            <h3 key={reason}>
              <Text>{reason}</Text>
            </h3>
          ))}
          <dl>
            {why.next && (
              <div>
                <dt>Next step</dt>
                <dd>
                  <Text>{why.next}</Text>
                  {why.nextMs > 0n && <span className="soft"> ({moment(why.nextMs)})</span>}
                </dd>
              </div>
            )}
            <div>
              <dt>Action</dt>
              <dd>
                {why.remedies.length === 0
                  ? "No action is required."
                  : why.remedies.map(remedy => (
                      <div key={remedy}>
                        <Text>{remedy}</Text>
                      </div>
                    ))}
              </dd>
            </div>
          </dl>
        </div>
      </article>
    </section>
  );
}

function ReplicaRow({ replica }: { replica: Replica }) {
  const { sync } = replica;
  return (
    <>
      <div className="row">
        <span>
          <State tone={replicaTone(replica.state)}>{replicaState(replica.state)}</State> on{" "}
          <Link to={hostPath(replica.host)}>
            <Text>{replica.disk || replica.host}</Text>
          </Link>
        </span>
        <span className="soft">
          {sync
            ? `${sync.permille === undefined ? bytes(sync.copiedBytes) : percent(sync.permille)}, ${rate(sync.bytesPerS)}${sync.remainingMs === undefined ? "" : `, ${duration(sync.remainingMs)} left`}`
            : replica.state === "gone" && replica.sinceMs > 0n
              ? `since ${moment(replica.sinceMs)}`
              : replica.usedBytes !== undefined && bytes(replica.usedBytes)}
        </span>
      </div>
      {sync?.permille !== undefined && <Bar permille={sync.permille} moves label="Copied" />}
      {replica.obstacle && (
        <span className="small soft">
          Waiting: <Text>{replica.obstacle}</Text>
        </span>
      )}
    </>
  );
}

/** Polling interval of a volume's I/O counters. */
const READ_MS = 5000;

/** Shows the current I/O rates, computed from two counter samples. */
function Traffic({ volume }: { volume: string }) {
  const [seen, setSeen] = useState<{ io: VolumeIo; atMs: number }[]>([]);
  useEffect(() => {
    const stop = new AbortController();
    const read = () =>
      client(VolumeService)
        .show({ ref: volume }, { signal: stop.signal })
        .then(
          ({ io }) => setSeen(before => (io ? [...before.slice(-1), { io, atMs: Date.now() }] : [])),
          // Ignore errors: the next poll follows soon.
          () => undefined,
        );
    setSeen([]);
    void read();
    const timer = setInterval(read, READ_MS);
    return () => {
      clearInterval(timer);
      stop.abort();
    };
  }, [volume]);
  const [before, now] = seen;
  if (!before || !now) return "…";
  const since = (sum: (io: VolumeIo) => bigint) =>
    // The counters reset when the volume's owner changes.
    Math.max(0, (1000 * Number(sum(now.io) - sum(before.io))) / Math.max(1, now.atMs - before.atMs));
  return `reads ${rate(since(io => io.readBytes))}, writes ${rate(since(io => io.writtenBytes))}`;
}

function Summary({ volume }: { volume: VolumeRow }) {
  const { scrub: running, lastScrub: last } = volume;
  const limits = [
    volume.operationsPerSMax > 0n && `${volume.operationsPerSMax} IOPS`,
    volume.bytesPerSMax > 0n && exactRate(volume.bytesPerSMax),
  ].filter(Boolean);
  return (
    <Facts
      facts={[
        ["Size", exactBytes(volume.sizeBytes)],
        ["Used", volume.usedBytes !== undefined && `${bytes(volume.usedBytes)} per replica`],
        ["I/O", volume.owner && <Traffic key="traffic" volume={volume.name} />],
        ["In use by", userOf(volume) ? <User key="user" volume={volume} /> : "none"],
        [
          "Cloned from",
          volume.origin && <ObjectLink object={`snapshot ${volume.origin}`} text={volume.origin} />,
        ],
        ["Damage", volume.damage && <Text key="damage">{volume.damage.summary}</Text>],
        ["Limits", limits.join(", ")],
        ["Scrub", running && `${percent(running.permille)} read`],
        [
          "Last scrub",
          last &&
            `${moment(last.endedMs)}: ${last.damaged === 0n ? "no damage" : `${count(Number(last.damaged), "block")} damaged, ${last.repaired} repaired`}`,
        ],
        ["Created", volume.createdMs > 0n && moment(volume.createdMs)],
        ["ID", `vol-${volume.id}`],
      ]}
    />
  );
}
