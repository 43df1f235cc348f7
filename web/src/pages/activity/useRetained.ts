import { useMemo } from "react";
import type { Fault } from "../../api/errors.ts";
import { useQuery } from "../../api/useQuery.ts";
import { useClock } from "../../live/useClock.ts";

/** Shorter than the 10 minutes for which the stream keeps ended rows, so that no row is missing or stale in between. */
const RELOAD_MS = 4 * 60_000;

/** Merges the live rows with the older rows that the pool retains, newest first. */
export function useRetained<Row extends { id: bigint }>(
  live: readonly Row[],
  load: (signal: AbortSignal) => Promise<readonly Row[]>,
): { rows: Row[] | undefined; fault: Fault | undefined } {
  const { value, fault } = useQuery(load, [useClock(RELOAD_MS)]);
  const rows = useMemo(() => {
    const byId = new Map([...(value ?? []), ...live].map(row => [row.id, row]));
    return [...byId.values()].sort((one, other) => Number(other.id - one.id));
  }, [value, live]);
  return { rows: value || fault ? rows : undefined, fault };
}
