import { expect, test } from "vitest";
import { axisTop, type Point, rowTimes, timeTicks, valueAt } from "./series.ts";

const points: Point[] = [100, 105, 110, 200, 205].map(time => [time, time * 2]);

test("a time without a sample has no value", () => {
  expect([0, 104, 150, 210].map(time => valueAt(points, time, 15))).toEqual([undefined, 210, undefined, 410]);
});

test("a table has rows only for times that have a sample", () => {
  expect(rowTimes(points, 13)).toEqual([100, 105, 110, 200, 205]);
  expect(rowTimes(points, 3)).toEqual([100, 110, 205]);
  expect([rowTimes(points.slice(0, 1), 3), rowTimes([], 3)]).toEqual([[100], []]);
});

test("axes have round ticks", () => {
  const end = new Date(2026, 2, 31, 14, 7).getTime();
  expect(timeTicks(end - 3_600_000, end).map(tick => tick.getMinutes())).toEqual([10, 20, 30, 40, 50, 0]);
  expect(timeTicks(end - 7 * 86_400_000, end).map(tick => tick.getHours())).toEqual(Array(7).fill(0));
  expect([0, 4096, 4097].map(axisTop)).toEqual([2048, 4096, 8192]);
});
