import { client } from "../api/client.ts";
import { type Pool, PoolService } from "../api/gen/pool/v1/pool_pb.ts";
import { parseRate, parseSpan, rate, span } from "../ui/format.ts";
import type { Begun, Meta } from "./action.ts";
import { isWhole, mib } from "./settings.ts";

/** Settings of the pool as a form holds them. */
export interface Draft {
  name: string;
  /** Of a new volume. */
  replicas: string;
  /** vCPUs for each logical CPU. */
  overcommit: string;
  cpuProfile: string;
  /** A time, or `never`. */
  scrubInterval: string;
  scrubRate: string;
  /** Data that no volume claims is deleted after this time, or `never`. */
  unclaimedKeep: string;
  /** Where operators may serve NBD: `any`, `none`, or a folder, a port range or both. */
  nbdListen: string;
}

const NEVER = "never";
const REPLICAS_MAX = 5;
const OVERCOMMIT_MAX = 64;

const timeText = (ms: number | bigint): string => (Number(ms) === 0 ? NEVER : span(ms));
const timeOf = (text: string): number | undefined => (text.trim() === NEVER ? 0 : parseSpan(text));

export const draftOf = (pool: Pool): Draft => ({
  name: pool.name,
  replicas: String(pool.replicasDefault),
  overcommit: String(pool.cpuOvercommit),
  cpuProfile: pool.cpuProfile,
  scrubInterval: timeText(pool.scrubIntervalMs),
  scrubRate: rate(pool.scrubBytesPerS),
  unclaimedKeep: timeText(pool.unclaimedKeepMs),
  nbdListen: pool.nbdListen,
});

/** What is wrong with a change. The pool knows the limits of times and rates. */
export function mistakesOf(changes: Partial<Draft>): Partial<Draft> {
  const { name, replicas, overcommit, scrubInterval, scrubRate, unclaimedKeep } = changes;
  const mistakes: Partial<Draft> = {};
  const time = "A time such as 7d or 12h, or “never”";
  if (name === "") mistakes.name = "A pool needs a name";
  if (replicas !== undefined && !isWhole(replicas, 1, REPLICAS_MAX))
    mistakes.replicas = `A whole number from 1 to ${REPLICAS_MAX}`;
  if (overcommit !== undefined && !isWhole(overcommit, 1, OVERCOMMIT_MAX))
    mistakes.overcommit = `A whole number from 1 to ${OVERCOMMIT_MAX}`;
  if (scrubInterval !== undefined && timeOf(scrubInterval) === undefined) mistakes.scrubInterval = time;
  if (scrubRate !== undefined && !parseRate(scrubRate)) mistakes.scrubRate = "A rate such as 64 MiB/s";
  if (unclaimedKeep !== undefined && timeOf(unclaimedKeep) === undefined) mistakes.unclaimedKeep = time;
  if (changes.nbdListen?.trim() === "")
    mistakes.nbdListen = "“any”, “none”, or a folder, a port range or both";
  return mistakes;
}

export async function set(changes: Partial<Draft>, meta: Meta): Promise<Begun> {
  const { name, replicas, overcommit, cpuProfile, scrubInterval, scrubRate, unclaimedKeep } = changes;
  await client(PoolService).set({
    meta,
    ...(name !== undefined && { name }),
    ...(changes.nbdListen !== undefined && { nbdListen: changes.nbdListen.trim() }),
    ...(replicas !== undefined && { replicasDefault: Number(replicas) }),
    ...(overcommit !== undefined && { cpuOvercommit: Number(overcommit) }),
    ...(cpuProfile !== undefined && { cpuProfile }),
    ...(scrubInterval !== undefined && { scrubIntervalMs: BigInt(timeOf(scrubInterval) ?? 0) }),
    ...(scrubRate !== undefined && { scrubBytesPerS: parseRate(scrubRate) ?? 0n }),
    ...(unclaimedKeep !== undefined && { unclaimedKeepMs: BigInt(timeOf(unclaimedKeep) ?? 0) }),
  });
  return {};
}

const KEYS: Record<keyof Draft, string> = {
  name: "name",
  replicas: "replicas-default",
  overcommit: "cpu-overcommit",
  cpuProfile: "cpu-profile",
  scrubInterval: "scrub-interval",
  scrubRate: "scrub-rate",
  unclaimedKeep: "unclaimed-keep",
  nbdListen: "nbd-listen",
};

export function commandOf(changes: Partial<Draft>): string[] {
  const keys = Object.keys(changes) as (keyof Draft)[];
  return ["pool", "set", ...keys.map(key => `${KEYS[key]}=${word(key, changes[key] ?? "")}`)];
}

function word(key: keyof Draft, value: string): string {
  if (key === "scrubRate") return mib(parseRate(value) ?? 0n);
  if (key === "scrubInterval" || key === "unclaimedKeep") return timeText(timeOf(value) ?? 0);
  return value;
}
