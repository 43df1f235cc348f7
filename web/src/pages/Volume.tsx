import { useEffect, useState } from "react";
import { Link, useParams } from "react-router";
import { ActionButton, FaultText } from "../actions/ActionButton.tsx";
import { AskButton } from "../actions/AskButton.tsx";
import { createVm, grow, inUse, remove, scrub } from "../actions/volume.ts";
import { client } from "../api/client.ts";
import {
  type Replica,
  type VolumeIo,
  type Volume as VolumeRow,
  VolumeService,
} from "../api/gen/pool/v1/pool_pb.ts";
import { useAnswer } from "../api/useAnswer.ts";
import { useIsReady, useTitle, useVolume } from "../live/index.ts";
import { bytes, count, duration, moment, percent, rate } from "../ui/format.ts";
import { Loading } from "../ui/Notice.tsx";
import { Bar, Glyph, State } from "../ui/State.tsx";
import { Text } from "../ui/Text.tsx";
import { hostPath, replicaTone, volumeTone } from "../words.ts";
import { Facts } from "./parts/Facts.tsx";
import { Gone } from "./parts/Gone.tsx";
import { ObjectLink } from "./parts/Link.tsx";
import { SnapshotList } from "./parts/SnapshotList.tsx";
import { Copies } from "./volume/Copies.tsx";
import { Export } from "./volume/Export.tsx";
import { Nbd } from "./volume/Nbd.tsx";
import { Settings } from "./volume/Settings.tsx";
import { User, userOf } from "./volume/User.tsx";

export default function Volume() {
  const { name = "" } = useParams();
  const volume = useVolume(name);
  const isReady = useIsReady();
  useTitle(name);
  if (!isReady) return <Loading />;
  if (!volume) return <Gone object={`volume ${name}`} noun="volume" list="/volumes" />;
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
          {!createVm.refuses(volume) && <AskButton question={createVm} target={volume} />}
          <AskButton question={grow} target={volume} />
          <Settings volume={volume} />
          <Export
            disk={{ volume: volume.name, snapshot: "", sizeBytes: volume.sizeBytes }}
            why={
              inUse(volume, "export a snapshot of it") ||
              (volume.health === "unavailable" ? "No complete replica answers" : "")
            }
          />
          <ActionButton action={scrub} target={volume} />
          <ActionButton action={remove} target={volume} />
        </div>
      </div>
      {(volume.health !== "healthy" || volume.replicas.some(replica => replica.obstacle)) && (
        <Why volume={volume} />
      )}
      {volume.health === "unavailable" && (
        <section>
          <h2>Copies that are left</h2>
          <Copies volume={volume.name} key={volume.name} />
        </section>
      )}
      <div className="two">
        <div>
          <section>
            <h2>Replicas</h2>
            <ul className="list">
              {volume.replicas.map(replica => (
                <li key={`${replica.host} ${replica.disk}`}>
                  <One replica={replica} />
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
            <h2>Now</h2>
            <Present volume={volume} />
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
  const below = volume.belowDefault ? " That is fewer than the pool's default." : "";
  if (volume.health === "healthy") return `It is healthy: ${count(inSync, "replica")} in sync.${below}`;
  if (volume.health === "damaged")
    return `It has ${have} in sync, but some blocks are damaged on all of them.`;
  if (volume.replicas.some(replica => replica.obstacle)) return `A resync is stuck; ${have} are in sync.`;
  if (volume.health === "syncing") return `A replica is being brought up to date; ${have} are in sync.`;
  if (volume.health === "degraded") return `It works, with ${have} in sync.`;
  return "It can't be used: no complete replica answers.";
}

/** Why it is degraded, what the pool does by itself and when, and what is left to the user. */
function Why({ volume }: { volume: VolumeRow }) {
  const states = volume.replicas.map(replica => `${replica.host} ${replica.state}`);
  const answer = useAnswer(
    signal => client(VolumeService).explain({ ref: volume.name }, { signal }),
    [volume.id, volume.health, volume.pending, states],
  );
  const why = answer.value;
  if (!why) return answer.fault ? <FaultText fault={answer.fault} /> : <Loading rows={3} />;
  return (
    <section className="need" aria-label="Why">
      <article>
        <Glyph tone={volumeTone(volume)} />
        <div>
          {why.reasons.map(reason => (
            <h3 key={reason}>
              <Text>{reason}</Text>
            </h3>
          ))}
          <dl>
            <div>
              <dt>The pool</dt>
              <dd>
                {why.next ? <Text>{why.next}</Text> : "It does nothing by itself."}
                {why.nextMs > 0n && <span className="soft"> ({moment(why.nextMs)})</span>}
              </dd>
            </div>
            <div>
              <dt>To do</dt>
              <dd>
                {why.remedies.length === 0
                  ? "Nothing waits for you."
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

function One({ replica }: { replica: Replica }) {
  const { sync } = replica;
  return (
    <>
      <div className="row">
        <span>
          <State tone={replicaTone(replica.state)}>{replica.state}</State>{" "}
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
          Waits: <Text>{replica.obstacle}</Text>
        </span>
      )}
    </>
  );
}

/** Between two readings of what the owner of a volume did. */
const READ_MS = 5000;

/** What is read and written now, from two readings. */
function Traffic({ volume }: { volume: string }) {
  const [seen, setSeen] = useState<{ io: VolumeIo; atMs: number }[]>([]);
  useEffect(() => {
    const stop = new AbortController();
    const read = () =>
      client(VolumeService)
        .show({ ref: volume }, { signal: stop.signal })
        .then(
          ({ io }) => setSeen(before => (io ? [...before.slice(-1), { io, atMs: Date.now() }] : [])),
          // The next reading comes soon.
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
    // Another owner counts anew.
    Math.max(0, (1000 * Number(sum(now.io) - sum(before.io))) / Math.max(1, now.atMs - before.atMs));
  return `reads ${rate(since(io => io.readBytes))}, writes ${rate(since(io => io.writtenBytes))}`;
}

function Present({ volume }: { volume: VolumeRow }) {
  const { scrub: running, lastScrub: last } = volume;
  const limits = [
    volume.operationsPerSMax > 0n && `${volume.operationsPerSMax} operations/s`,
    volume.bytesPerSMax > 0n && rate(volume.bytesPerSMax),
  ].filter(Boolean);
  return (
    <Facts
      facts={[
        ["Size", bytes(volume.sizeBytes)],
        ["Used", volume.usedBytes !== undefined && `${bytes(volume.usedBytes)} in each replica`],
        ["I/O", volume.owner && <Traffic key="traffic" volume={volume.name} />],
        ["In use by", userOf(volume) ? <User key="user" volume={volume} /> : "nobody"],
        [
          "Made from",
          volume.origin && <ObjectLink object={`snapshot ${volume.origin}`} text={volume.origin} />,
        ],
        ["Damage", volume.damage && <Text key="damage">{volume.damage.summary}</Text>],
        ["Limits", limits.join(", ")],
        ["Scrub", running && `${percent(running.permille)} read`],
        [
          "Last scrub",
          last &&
            `${moment(last.endedMs)}: ${last.damaged === 0n ? "no damage" : `${last.damaged} blocks damaged, ${last.repaired} repaired`}`,
        ],
        ["Created", volume.createdMs > 0n && moment(volume.createdMs)],
        ["ID", `vol-${volume.id}`],
      ]}
    />
  );
}
