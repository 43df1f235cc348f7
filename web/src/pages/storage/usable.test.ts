import { expect, test } from "vitest";
import { usableBytes } from "./usable.ts";

test("usable space is limited by the hosts that hold the other replicas", () => {
  expect(usableBytes([30, 30, 30, 30], 3)).toBe(40);
  expect(usableBytes([10, 900, 50], 3)).toBe(10);
  expect(usableBytes([10, 900, 50], 2)).toBe(60);
  expect(usableBytes([10, 900], 1)).toBe(910);
  expect(usableBytes([10, 900], 3)).toBe(0);
  expect(usableBytes([], 1)).toBe(0);
});
