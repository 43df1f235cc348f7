/** Reads a time series without inventing values for times that have no sample. */

export type Point = readonly [timeMs: number, value: number];

/** The value of the nearest sample, if one is within `reachMs`. */
export function valueAt(points: readonly Point[], timeMs: number, reachMs: number): number | undefined {
  let nearest: Point | undefined;
  for (const point of points) {
    if (Math.abs(point[0] - timeMs) <= (nearest ? Math.abs(nearest[0] - timeMs) : reachMs)) nearest = point;
  }
  return nearest?.[1];
}

/** The times of at most `most` samples, evenly spread from the first to the last. */
export function rowTimes(points: readonly Point[], most: number): number[] {
  const rows = Math.min(most, points.length);
  const stride = (points.length - 1) / Math.max(1, rows - 1);
  return Array.from({ length: rows }, (_, row) => points[Math.round(row * stride)]?.[0] ?? 0);
}

const MINUTE_MS = 60_000;
/** Intervals between the ticks of a time axis. Each divides a day. */
const TICK_MINUTES = [10, 60, 240, 1440];
const TICKS_MAX = 7;

/** The ticks of a time axis of up to a week, at round local times. */
export function timeTicks(fromMs: number, toMs: number): Date[] {
  const step = TICK_MINUTES.find(each => each * MINUTE_MS * TICKS_MAX >= toMs - fromMs) ?? 1440;
  const ticks = new Map<number, Date>();
  for (let minutes = 0; ; minutes += step) {
    // Count in local time, because a day is not always 24 hours long.
    const time = new Date(fromMs).setHours(0, minutes, 0, 0);
    if (!(time <= toMs)) return [...ticks.values()];
    if (time >= fromMs) ticks.set(time, new Date(time));
  }
}

/** The top of an axis of bytes: a power of two, so that its half is round too. */
export const axisTop = (highest: number): number => 2 ** Math.ceil(Math.log2(Math.max(2048, highest)));
