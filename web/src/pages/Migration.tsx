import { useEffect, useRef, useState } from "react";
import { Link, useParams } from "react-router";
import { ActionButton, Button } from "../actions/ActionButton.tsx";
import { FaultText } from "../actions/FaultText.tsx";
import { MigrateDialog } from "../actions/migration/MigrateDialog.tsx";
import { cancel, migrate } from "../actions/migration/migration.ts";
import { client } from "../api/client.ts";
import { type Fault, faultOf, sentence as inFull } from "../api/errors.ts";
import { MigrationService } from "../api/gen/pool/v1/pool_pb.ts";
import type { Migration as MigrationRow } from "../api/model.ts";
import { canMigrate, vmPath } from "../display.ts";
import { now, useHost, useTitle, useVm } from "../live/index.ts";
import { copiedPermille } from "../migration/progress.ts";
import { Track } from "../migration/track.ts";
import { Command } from "../ui/Command.tsx";
import { bytes, duration, rate } from "../ui/format.ts";
import { Loading } from "../ui/Notice.tsx";
import { quoted } from "../ui/shell.ts";
import { Text } from "../ui/Text.tsx";
import { Downtime, Rates, Remaining, Rounds } from "./migration/Parts.tsx";
import "../styles/migration.css";

const RETRY_MS = 1000;

interface Observed {
  migration: MigrationRow;
  track: Track;
}

/** Watches a migration until it ends, reconnecting if the stream breaks. */
function useMigration(id: bigint | undefined): { seen: Observed | undefined; fault: Fault | undefined } {
  const [seen, setSeen] = useState<Observed>();
  const [fault, setFault] = useState<Fault>();
  const track = useRef(new Track());
  useEffect(() => {
    track.current = new Track();
    setSeen(undefined);
    setFault(undefined);
    if (id === undefined) return;
    const stop = new AbortController();
    const take = (migration: MigrationRow) => {
      track.current.add(migration, copiedPermille(migration), Date.now() + now().clockAheadMs);
      setSeen({ migration, track: track.current });
      setFault(undefined);
    };
    const watch = async () => {
      while (!stop.signal.aborted) {
        try {
          let last: MigrationRow | undefined;
          for await (const migration of client(MigrationService).watch({ id }, { signal: stop.signal })) {
            last = migration;
            take(migration);
          }
          if (last && last.outcome !== "running") return;
        } catch (error) {
          if (stop.signal.aborted) return;
          const found = faultOf(error);
          setFault(found);
          if (found.isFinal) return;
        }
        await new Promise(resolve => setTimeout(resolve, RETRY_MS));
      }
    };
    void watch();
    return () => stop.abort();
  }, [id]);
  return { seen, fault };
}

export default function Migration() {
  const { id = "" } = useParams();
  const { seen, fault } = useMigration(/^\d{1,19}$/.test(id) ? BigInt(id) : undefined);
  useTitle(seen ? `Migrate ${seen.migration.vm} to ${seen.migration.target}` : "Migration");
  if (!seen) return fault ? <FaultText fault={fault} /> : <Loading />;
  const { migration, track } = seen;
  const { record } = migration;
  return (
    <>
      <Head migration={migration} />
      <FaultText fault={fault} />
      {!failedAfterCommit(migration) && <Lane migration={migration} permille={track.permille} />}
      {migration.outcome === "done" && record && <Downtime record={record} />}
      {record && migration.phase !== "queued" && (
        <div className="two">
          {(migration.outcome === "running" || track.points.length > 0) && (
            <section>
              <h2>Remaining memory</h2>
              <Remaining migration={migration} points={track.points} />
            </section>
          )}
          <section>
            {migration.outcome === "running" && <Rates record={record} />}
            <Rounds record={record} isRunning={migration.outcome === "running"} />
          </section>
        </div>
      )}
      <section>
        <h2>Equivalent command</h2>
        <Command line={quoted(["poolctl", ...migrate.command(migration)])} />
      </section>
    </>
  );
}

function Head({ migration }: { migration: MigrationRow }) {
  const [target, setTarget] = useState<string>();
  const { vm, source, outcome } = migration;
  const current = useVm(vm);
  const back = outcome === "done" ? source : migration.target;
  const why = !current
    ? `${vm} was deleted or renamed`
    : !canMigrate(current)
      ? `${vm} is ${current.state}`
      : current.host === back
        ? `${vm} is already on ${back}`
        : "";
  const goal = migration.target || "another host";
  const title =
    outcome === "done"
      ? `${vm} migrated to ${goal}`
      : outcome === "running"
        ? migration.phase === "queued"
          ? `Migration of ${vm} to ${goal} is queued`
          : `Migrating ${vm} to ${goal}`
        : failedAfterCommit(migration)
          ? `Migration of ${vm} to ${goal} failed`
          : `${vm} stayed on ${source}`;
  return (
    <div className="head">
      <div>
        <h1>
          <Text>{title}</Text>
        </h1>
        <p role="status">
          <Text>{sentence(migration)}</Text>
        </p>
      </div>
      <div className="acts">
        {outcome === "running" ? (
          <ActionButton action={{ ...cancel, name: "Cancel migration" }} target={migration} />
        ) : (
          <>
            <Button
              name={outcome === "done" ? "Migrate back" : "Try again"}
              call="MigrationService/Start"
              needs="operator"
              why={why}
              onClick={() => setTarget(back)}
            />
            <Link className="btn main" to={vmPath(vm)}>
              Open <Text>{vm}</Text>
            </Link>
          </>
        )}
      </div>
      {target !== undefined && <MigrateDialog vm={vm} target={target} onClose={() => setTarget(undefined)} />}
    </div>
  );
}

/** Summarizes the state of a migration in one or two sentences. */
function sentence(migration: MigrationRow): string {
  const { record, source, outcome } = migration;
  if (outcome === "done") {
    const verified = record?.memoryProvedFully
      ? " Memory verified: all pages match on both hosts."
      : " Memory sample verified: about 1,024 pages were compared and match on both hosts.";
    const memory = record?.memoryProved ? verified : "";
    return `Downtime ${duration(record?.blackoutMs ?? 0)}.${memory}`;
  }
  if (outcome === "cancelled") return "The migration was cancelled. The VM kept running.";
  if (outcome === "failed")
    return `${inFull(migration.error || "the migration failed")} ${afterFailure(migration)}`;
  if (migration.phase === "queued") {
    return migration.waitsFor ? `Waiting: ${migration.waitsFor}` : "Waiting for another migration to finish.";
  }
  if (isPostCopy(migration)) {
    return `Post-copy: the VM is running on ${migration.target} while its remaining memory is transferred.`;
  }
  if (record && record.throttlePercent > 0) {
    return `The guest dirties memory faster than the network can send it, so its vCPUs are throttled by ${record.throttlePercent} % until the migration ends.`;
  }
  const eta = record?.etaMs !== undefined ? `: about ${duration(record.etaMs)}` : "";
  const pause = record?.blackoutExpectedMs
    ? `, then about ${duration(record.blackoutExpectedMs)} of downtime`
    : "";
  return `Pre-copy: the VM is running on ${source} while its memory is copied${eta}${pause}.`;
}

/** Whether the migration failed after the commit, when the VM had already left the source. */
const failedAfterCommit = ({ outcome, phase }: MigrationRow): boolean =>
  outcome === "failed" && phase === "committed";

function afterFailure(migration: MigrationRow): string {
  if (failedAfterCommit(migration))
    return "The VM had already left the source host. If its memory is lost, it reboots: see the VM's page.";
  return migration.phase === "reclaimed"
    ? "The VM was paused for a while. No data was lost."
    : "The VM kept running. No data was lost.";
}

/** Whether the migration is in post-copy. */
const isPostCopy = ({ phase, record }: MigrationRow): boolean =>
  phase === "committed" || (record?.pages?.faulted ?? 0n) > 0n;

/** Draws source and target. The host that runs the VM is solid, and the target fills as memory arrives. */
function Lane({ migration, permille }: { migration: MigrationRow; permille: number }) {
  const { outcome, record } = migration;
  const isDone = outcome === "done";
  const isRunning = outcome === "running";
  const runsThere = isDone || (isRunning && isPostCopy(migration));
  const got = Math.floor(permille / 10);
  return (
    <div className="lane">
      <Endpoint
        host={migration.source}
        part={!isRunning ? "source" : runsThere ? "sending remaining pages" : "running here"}
        kind={runsThere ? "gone" : "here"}
        text={runsThere ? "migrated" : migration.vm}
      />
      <div className={isRunning ? "pipe on" : "pipe"}>
        <span>
          {isDone
            ? `${bytes(record?.bytesSent ?? 0n)} sent`
            : isRunning
              ? rate(record?.bytesPerS ?? 0n)
              : "aborted"}
        </span>
        <svg viewBox="0 0 200 20" preserveAspectRatio="none" aria-hidden="true">
          <path
            className="flow"
            d="M0 10h200"
            strokeWidth="3"
            strokeDasharray="14 10"
            vectorEffect="non-scaling-stroke"
          />
        </svg>
        <svg className="tip" viewBox="0 0 12 20" aria-hidden="true">
          <path d="m2 3 7 7-7 7" fill="none" strokeWidth="3" />
        </svg>
        <span className="small soft">
          {isDone
            ? `${duration(record?.totalMs ?? 0)} total`
            : isRunning && record?.connections
              ? connections(record.connections)
              : ""}
        </span>
      </div>
      <Endpoint
        host={migration.target}
        part={isDone ? "target" : runsThere ? "running here" : isRunning ? "receiving" : "discarded"}
        kind={runsThere ? "here" : isRunning ? "fill" : "gone"}
        text={runsThere ? migration.vm : isRunning ? `${migration.vm}, ${got} %` : "memory released"}
        got={got}
      />
    </div>
  );
}

const connections = (number: number): string =>
  number === 1 ? "1 connection, encrypted" : `${number} connections, encrypted`;

interface EndpointProperties {
  host: string;
  part: string;
  kind: "here" | "fill" | "gone";
  text: string;
  got?: number;
}

function Endpoint({ host, part, kind, text, got = 0 }: EndpointProperties) {
  const row = useHost(host);
  const free = row ? Number(row.vmMemoryBytes) - Number(row.vmMemoryReservedBytes) : 0;
  const isLost = row?.state === "lost";
  return (
    <div className="end">
      <div className="row">
        <b>
          <Text>{host || "Not selected yet"}</Text>
        </b>
        <span className={isLost ? "bad" : "soft"}>{isLost ? "not responding" : part}</span>
      </div>
      <div className={`chip ${kind}`} style={{ "--got": `${got}%` }}>
        <span>
          <Text>{text}</Text>
        </span>
      </div>
      <div className="small soft">{row && !isLost && `${bytes(Math.max(0, free))} of memory free`}</div>
    </div>
  );
}
