import { expect, test } from "vitest";
import { type Point, rowTimes, valueAt } from "./series.ts";

const points: Point[] = [100, 105, 110, 200, 205].map(time => [time, time * 2]);

test("a time without a sample has no value", () => {
  expect([0, 104, 150, 210].map(time => valueAt(points, time, 15))).toEqual([undefined, 210, undefined, 410]);
});

test("a table has rows only for times that have a sample", () => {
  expect(rowTimes(points, 13)).toEqual([100, 105, 110, 200, 205]);
  expect(rowTimes(points, 3)).toEqual([100, 110, 205]);
  expect([rowTimes(points.slice(0, 1), 3), rowTimes([], 3)]).toEqual([[100], []]);
});
