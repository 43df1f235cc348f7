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
