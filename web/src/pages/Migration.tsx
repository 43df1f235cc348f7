import { useEffect, useRef, useState } from "react";
import { Link, useParams } from "react-router";
import { ActionButton, Button, FaultText } from "../actions/ActionButton.tsx";
import { MoveDialog } from "../actions/MoveDialog.tsx";
import { cancel, migrate } from "../actions/migration.ts";
import { client } from "../api/client.ts";
import { type Fault, faultOf, sentence as inFull } from "../api/errors.ts";
import { MigrationService, type Migration as Move } from "../api/gen/pool/v1/pool_pb.ts";
import { now, useHost, useTitle } from "../live/index.ts";
import { copiedPermille } from "../migration/progress.ts";
import { Track } from "../migration/track.ts";
import { Command } from "../ui/Command.tsx";
import { bytes, duration, rate } from "../ui/format.ts";
import { Loading } from "../ui/Notice.tsx";
import { quoted } from "../ui/shell.ts";
import { Text } from "../ui/Text.tsx";
import { vmPath } from "../words.ts";
import { Downtime, Rates, Remaining, Rounds } from "./migration/Parts.tsx";
import "../styles/migration.css";

const RETRY_MS = 1000;

interface Seen {
  migration: Move;
  track: Track;
}

/** Follows a migration until it has ended, over breaks of the stream. */
function useMigration(id: bigint | undefined): { seen: Seen | undefined; fault: Fault | undefined } {
  const [seen, setSeen] = useState<Seen>();
  const [fault, setFault] = useState<Fault>();
  const track = useRef(new Track());
  useEffect(() => {
    track.current = new Track();
    setSeen(undefined);
    setFault(undefined);
    if (id === undefined) return;
    const stop = new AbortController();
    const take = (migration: Move) => {
      track.current.add(migration, copiedPermille(migration), Date.now() + now().clockAheadMs);
      setSeen({ migration, track: track.current });
      setFault(undefined);
    };
    const watch = async () => {
      while (!stop.signal.aborted) {
        try {
          let last: Move | undefined;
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
  useTitle(seen ? `${seen.migration.vm} moves to ${seen.migration.target}` : "Migration");
  if (!seen) return fault ? <FaultText fault={fault} /> : <Loading />;
  const { migration, track } = seen;
  const { record } = migration;
  return (
    <>
      <Head migration={migration} />
      <FaultText fault={fault} />
      {!isAstray(migration) && <Lane migration={migration} permille={track.permille} />}
      {migration.outcome === "done" && record && <Downtime record={record} />}
      {record && migration.phase !== "queued" && (
        <div className="two">
          {(migration.outcome === "running" || track.points.length > 0) && (
            <section>
              <h2>Memory left to send</h2>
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
        <h2>The same on the command line</h2>
        <Command line={quoted(["poolctl", ...migrate.command(migration)])} />
      </section>
    </>
  );
}

function Head({ migration }: { migration: Move }) {
  const [target, setTarget] = useState<string>();
  const { vm, source, outcome } = migration;
  const goal = migration.target || "another host";
  const title =
    outcome === "done"
      ? `${vm} runs on ${goal}`
      : outcome === "running"
        ? migration.phase === "queued"
          ? `${vm} will move to ${goal}`
          : `${vm} is moving to ${goal}`
        : isAstray(migration)
          ? `${vm} did not arrive on ${goal}`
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
          <ActionButton action={{ ...cancel, name: `Cancel: stay on ${source}` }} target={migration} />
        ) : (
          <>
            <Button
              name={outcome === "done" ? "Move back" : "Try again"}
              call="MigrationService/Start"
              needs="operator"
              onClick={() => setTarget(outcome === "done" ? source : migration.target)}
            />
            <Link className="btn main" to={vmPath(vm)}>
              Open <Text>{vm}</Text>
            </Link>
          </>
        )}
      </div>
      {target !== undefined && <MoveDialog vm={vm} target={target} onClose={() => setTarget(undefined)} />}
    </div>
  );
}

/** What a tired administrator has to know, in one or two sentences. */
function sentence(migration: Move): string {
  const { record, source, outcome } = migration;
  if (outcome === "done") {
    const verified = record?.memoryProvedFully
      ? " Memory verified: all of it is the same on both hosts."
      : " Memory sample verified: about 1,024 pages were compared, and are the same on both hosts.";
    const memory = record?.memoryProved ? verified : "";
    return `Downtime ${duration(record?.blackoutMs ?? 0)}.${memory}`;
  }
  if (outcome === "cancelled") return "The move was cancelled. The VM ran on all the time.";
  if (outcome === "failed")
    return `${inFull(migration.error || "the move failed")} ${afterFailure(migration)}`;
  if (migration.phase === "queued") {
    return migration.waitsFor
      ? `It waits: ${migration.waitsFor}`
      : "It begins as soon as another move has ended.";
  }
  if (followsLater(migration)) {
    return `It runs on ${migration.target} already, and the rest of its memory follows.`;
  }
  if (record && record.throttlePercent > 0) {
    return `The guest changes its memory faster than the network sends it, so its vCPUs are slowed by ${record.throttlePercent} % until it has moved.`;
  }
  const eta = record?.etaMs !== undefined ? `: about ${duration(record.etaMs)}` : "";
  const pause = record?.blackoutExpectedMs
    ? `, then about ${duration(record.blackoutExpectedMs)} of downtime`
    : "";
  return `It runs on ${source} until its memory is there${eta}${pause}.`;
}

/** It had left its source for good when the move failed. */
const isAstray = ({ outcome, phase }: Move): boolean => outcome === "failed" && phase === "committed";

function afterFailure(migration: Move): string {
  if (isAstray(migration))
    return "It had left its host already. If its memory is lost, it boots again: see its own page.";
  return migration.phase === "reclaimed"
    ? "It stood still for a while, and nothing is lost."
    : "The VM ran on all the time, and nothing is lost.";
}

/** The VM runs at its target before all of its memory is there (post-copy). */
const followsLater = ({ phase, record }: Move): boolean =>
  phase === "committed" || (record?.pages?.faulted ?? 0n) > 0n;

/** Where it runs is solid; what is on its way fills up. */
function Lane({ migration, permille }: { migration: Move; permille: number }) {
  const { outcome, record } = migration;
  const isDone = outcome === "done";
  const isRunning = outcome === "running";
  const runsThere = isDone || (isRunning && followsLater(migration));
  const got = Math.floor(permille / 10);
  return (
    <div className="lane">
      <End
        host={migration.source}
        part={isDone ? "source" : runsThere ? "sends the rest" : "runs here"}
        kind={runsThere ? "gone" : "here"}
        text={runsThere ? "moved away" : migration.vm}
      />
      <div className={isRunning ? "pipe on" : "pipe"}>
        <span>
          {isDone
            ? `${bytes(record?.bytesSent ?? 0n)} sent`
            : isRunning
              ? rate(record?.bytesPerS ?? 0n)
              : "broken off"}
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
            ? `${duration(record?.totalMs ?? 0)} in all`
            : isRunning && record?.connections
              ? connections(record.connections)
              : ""}
        </span>
      </div>
      <End
        host={migration.target}
        part={runsThere ? "runs here" : isRunning ? "receives" : "has discarded it"}
        kind={runsThere ? "here" : isRunning ? "fill" : "gone"}
        text={runsThere ? migration.vm : isRunning ? `${migration.vm}, ${got} %` : "nothing left of it"}
        got={got}
      />
    </div>
  );
}

const connections = (number: number): string =>
  number === 1 ? "1 connection, encrypted" : `${number} connections, encrypted`;

interface EndProperties {
  host: string;
  part: string;
  kind: "here" | "fill" | "gone";
  text: string;
  got?: number;
}

function End({ host, part, kind, text, got = 0 }: EndProperties) {
  const row = useHost(host);
  const free = row ? Number(row.vmMemoryBytes) - Number(row.vmMemoryReservedBytes) : 0;
  const isLost = row?.state === "lost";
  return (
    <div className="end">
      <div className="row">
        <b>
          <Text>{host || "Not chosen yet"}</Text>
        </b>
        <span className={isLost ? "bad" : "soft"}>{isLost ? "does not answer" : part}</span>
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
