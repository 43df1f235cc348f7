import { client } from "../../api/client.ts";
import { POOL_RULES } from "../../api/gen/limits.ts";
import { type Pool, PoolService } from "../../api/gen/pool/v1/pool_pb.ts";
import { exactRate, parseRate, parseSpan, span } from "../../ui/format.ts";
import type { ActionResult, Meta } from "../action.ts";
import { enterWhole, isWhole } from "../range.ts";
import { mib } from "../vm/settings.ts";

/** Form values of the pool settings. */
export interface Draft {
  name: string;
  /** Default replica count of new volumes. */
  replicas: string;
  /** vCPUs per logical CPU. */
  overcommit: string;
  cpuProfile: string;
  /** A duration, or `never`. */
  scrubInterval: string;
  scrubRate: string;
  /** A rate, or `unlimited`. */
  resyncRate: string;
  recoveryTime: string;
  /** `on` or `off`. */
  diskBalance: string;
  /** Retention of lost-found data: a duration, or `never`. */
  unclaimedKeep: string;
  /** Where operators may serve NBD: `any`, `none`, or a directory, a port range or both. */
  nbdListen: string;
  /** Interval of automatic balancing: a duration, or `never`. */
  balanceInterval: string;
  /** In percentage points. */
  balanceThreshold: string;
}

const NEVER = "never";
const UNLIMITED = "unlimited";

const timeText = (ms: number | bigint): string => (Number(ms) === 0 ? NEVER : span(ms));
const timeOf = (text: string): number | undefined => (text.trim() === NEVER ? 0 : parseSpan(text));
const limitOf = (text: string): bigint | undefined =>
  text.trim() === UNLIMITED ? 0n : parseRate(text) || undefined;

export const draftOf = (pool: Pool): Draft => ({
  name: pool.name,
  replicas: String(pool.replicasDefault),
  overcommit: String(pool.cpuOvercommit),
  cpuProfile: pool.cpuProfile,
  scrubInterval: timeText(pool.scrubIntervalMs),
  scrubRate: exactRate(pool.scrubBytesPerS),
  resyncRate: pool.resyncBytesPerS ? exactRate(pool.resyncBytesPerS) : UNLIMITED,
  diskBalance: pool.diskBalance ? "on" : "off",
  unclaimedKeep: timeText(pool.unclaimedKeepMs),
  nbdListen: pool.nbdListen,
  recoveryTime: span(pool.recoveryTimeMs),
  balanceInterval: timeText(pool.balanceIntervalMs),
  balanceThreshold: String(pool.balanceThresholdPercent),
});

/** Returns validation errors by field. The server checks the ranges of durations and rates. */
export function fieldErrorsOf(changes: Partial<Draft>): Partial<Draft> {
  const { name, replicas, overcommit, scrubInterval, scrubRate, unclaimedKeep } = changes;
  const fieldErrors: Partial<Draft> = {};
  const time = "Enter a duration, such as 7d or 12h, or “never”";
  if (name === "") fieldErrors.name = "Enter a name";
  if (replicas !== undefined && !isWhole(replicas, POOL_RULES.replicas_default))
    fieldErrors.replicas = enterWhole(POOL_RULES.replicas_default);
  if (overcommit !== undefined && !isWhole(overcommit, POOL_RULES.cpu_overcommit))
    fieldErrors.overcommit = enterWhole(POOL_RULES.cpu_overcommit);
  if (scrubInterval !== undefined && timeOf(scrubInterval) === undefined) fieldErrors.scrubInterval = time;
  if (scrubRate !== undefined && !parseRate(scrubRate))
    fieldErrors.scrubRate = "Enter a rate, such as 64 MiB/s";
  if (unclaimedKeep !== undefined && timeOf(unclaimedKeep) === undefined) fieldErrors.unclaimedKeep = time;
  if (changes.resyncRate !== undefined && limitOf(changes.resyncRate) === undefined)
    fieldErrors.resyncRate = "Enter a rate, such as 200 MiB/s, or “unlimited”";
  if (changes.recoveryTime !== undefined && !parseSpan(changes.recoveryTime))
    fieldErrors.recoveryTime = "Enter a duration from 5s to 5m";
  if (changes.nbdListen?.trim() === "")
    fieldErrors.nbdListen = "Enter “any”, “none”, or a directory, a port range or both";
  const { balanceInterval, balanceThreshold } = changes;
  if (balanceInterval !== undefined && timeOf(balanceInterval) === undefined)
    fieldErrors.balanceInterval = time;
  if (balanceThreshold !== undefined && !isWhole(balanceThreshold, POOL_RULES.balance_threshold_percent))
    fieldErrors.balanceThreshold = enterWhole(POOL_RULES.balance_threshold_percent);
  return fieldErrors;
}

export async function set(changes: Partial<Draft>, meta: Meta): Promise<ActionResult> {
  const { name, replicas, overcommit, cpuProfile, scrubInterval, scrubRate, unclaimedKeep } = changes;
  const { balanceInterval, balanceThreshold } = changes;
  await client(PoolService).set({
    meta,
    ...(name !== undefined && { name }),
    ...(changes.nbdListen !== undefined && { nbdListen: changes.nbdListen.trim() }),
    ...(replicas !== undefined && { replicasDefault: Number(replicas) }),
    ...(overcommit !== undefined && { cpuOvercommit: Number(overcommit) }),
    ...(cpuProfile !== undefined && { cpuProfile }),
    ...(scrubInterval !== undefined && { scrubIntervalMs: BigInt(timeOf(scrubInterval) ?? 0) }),
    ...(scrubRate !== undefined && { scrubBytesPerS: parseRate(scrubRate) ?? 0n }),
    ...(changes.recoveryTime !== undefined && { recoveryTimeMs: BigInt(timeOf(changes.recoveryTime) ?? 0) }),
    ...(changes.resyncRate !== undefined && { resyncBytesPerS: limitOf(changes.resyncRate) ?? 0n }),
    ...(changes.diskBalance !== undefined && { diskBalance: changes.diskBalance === "on" }),
    ...(unclaimedKeep !== undefined && { unclaimedKeepMs: BigInt(timeOf(unclaimedKeep) ?? 0) }),
    ...(balanceInterval !== undefined && { balanceIntervalMs: BigInt(timeOf(balanceInterval) ?? 0) }),
    ...(balanceThreshold !== undefined && { balanceThresholdPercent: Number(balanceThreshold) }),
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
  resyncRate: "resync-rate",
  recoveryTime: "recovery-time",
  diskBalance: "disk-balance",
  unclaimedKeep: "unclaimed-keep",
  nbdListen: "nbd-listen",
  balanceInterval: "balance-interval",
  balanceThreshold: "balance-threshold",
};

export function commandOf(changes: Partial<Draft>): string[] {
  const keys = Object.keys(changes) as (keyof Draft)[];
  return ["pool", "set", ...keys.map(key => `${KEYS[key]}=${word(key, changes[key] ?? "")}`)];
}

function word(key: keyof Draft, value: string): string {
  if (key === "resyncRate" && limitOf(value) === 0n) return UNLIMITED;
  if (key === "scrubRate" || key === "resyncRate") return mib(parseRate(value) ?? 0n);
  if (["scrubInterval", "unclaimedKeep", "balanceInterval", "recoveryTime"].includes(key))
    return timeText(timeOf(value) ?? 0);
  return value;
}
