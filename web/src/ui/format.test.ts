import { expect, test } from "vitest";
import { base32 } from "./base32.ts";
import {
  bytes,
  count,
  duration,
  exactBytes,
  list,
  parseBytes,
  parseRate,
  parseSpan,
  span,
} from "./format.ts";
import { plain } from "./plain.ts";
import { quoted } from "./shell.ts";

const GIB = 1024 ** 3;

test("sizes have the figures that say something", () => {
  expect([0, 512, 1023, 1.1 * GIB, 20 * GIB, 195 * 1024 ** 2, 1023.7 * GIB].map(bytes)).toEqual([
    "0 B",
    "512 B",
    "1023 B",
    "1.1 GiB",
    "20 GiB",
    "195 MiB",
    "1 TiB",
  ]);
  expect(bytes(2n ** 31n)).toBe("2 GiB");
});

test("durations change their unit where people do", () => {
  expect([0.6, 38, 999.9, 8200, 60_000, 540_000, 7_200_000, 3 * 86_400_000].map(duration)).toEqual([
    "0.6 ms",
    "38 ms",
    "1 s",
    "8.2 s",
    "60 s",
    "9 min",
    "2 h",
    "3 days",
  ]);
});

test("sizes are read as people write them, in whole MiB", () => {
  expect(["4", "4 GiB", "512M", "1.5g", "0.5 MiB"].map(parseBytes)).toEqual([
    BigInt(4 * GIB),
    BigInt(4 * GIB),
    512n << 20n,
    1536n << 20n,
    1n << 20n,
  ]);
  expect(["", "much", "-1", "0", "1 KiB", "9999999999T"].map(parseBytes)).toEqual(Array(6).fill(undefined));
  expect(["1,024 GiB", "1,024 MiB", "1,5 GiB"].map(parseBytes)).toEqual([undefined, undefined, 1536n << 20n]);
});

test("rates need a unit, and bits are none", () => {
  expect(["100 MiB/s", "100M", "1.5 GB/s"].map(parseRate)).toEqual([100n << 20n, 100n << 20n, 1536n << 20n]);
  expect(["100", "100Mb/s", "1Gbit", ""].map(parseRate)).toEqual(Array(4).fill(undefined));
});

test("times are typed and shown without rounding", () => {
  const again = (text: string) => span(parseSpan(text) ?? 0);
  for (const text of ["7d", "36h", "90m", "1s"]) expect(again(text)).toBe(text);
  expect(["2 weeks", "48 hours", "90 min"].map(again)).toEqual(["14d", "2d", "90m"]);
  expect(["7", "1 month", "5M", "-1d", ""].map(parseSpan)).toEqual(Array(5).fill(undefined));
});

test("lists end with and", () => {
  expect(list([])).toBe("");
  expect(list(["h1"])).toBe("h1");
  expect(list(["h1", "h2", "h3"])).toBe("h1, h2 and h3");
  expect(list(["a", "b", "c", "d", "e"], 3)).toBe("a, b, c and 2 more");
  // A single remaining name is shown instead of "1 more".
  expect(list(["a", "b", "c", "d"], 3)).toBe("a, b, c and d");
  expect([count(1, "VM"), count(1204, "VM")]).toEqual(["1 VM", "1,204 VMs"]);
});

test("hostile text stays on its line, in its order and short", () => {
  expect(plain("\u001b[31mred\u0007")).toBe("\\x1b[31mred\\x07");
  expect(plain("a\u202egnp.exe")).toBe("a\\u202egnp.exe");
  expect(plain("שלום")).toBe("שלום");
  expect(plain("x".repeat(5000))).toBe(`${"x".repeat(200)}…`);
  // A surrogate pair is not split.
  expect(plain("😀".repeat(300))).toBe(`${"😀".repeat(200)}…`);
  expect(plain("😀".repeat(150))).toBe("😀".repeat(150));
});

test("a command can be pasted into a shell", () => {
  expect(quoted(["poolctl", "vm", "start", "web-1"])).toBe("poolctl vm start web-1");
  expect(quoted(["echo", "it's $HOME; rm -rf ~", ""])).toBe(`echo 'it'\\''s $HOME; rm -rf ~' ''`);
});

test("secrets are encoded as apps read them", () => {
  const encode = (text: string) => base32(new TextEncoder().encode(text));
  // RFC 4648, without padding.
  expect(["f", "fo", "foo", "foob", "fooba", "foobar"].map(encode)).toEqual([
    "MY",
    "MZXQ",
    "MZXW6",
    "MZXW6YQ",
    "MZXW6YTB",
    "MZXW6YTBOI",
  ]);
});

test.each(["10.5 GiB", "10.4 GiB", "1025 MiB", "64 MiB", "1.5 TiB", "11 GiB"])(
  "the setting %s is shown as entered",
  text => {
    expect(exactBytes(parseBytes(text) ?? 0n)).toBe(text);
  },
);
