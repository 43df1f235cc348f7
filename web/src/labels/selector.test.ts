import { expect, test } from "vitest";
import { parseQuery } from "./query.ts";
import { pairsError, parsePairs, parseSelector } from "./selector.ts";

const LABELS = parsePairs("env=prod, example.com/tier=web mark=");

test("each operator matches as in the daemon, also in a search", () => {
  const matching = [
    "",
    "env = prod",
    "env==prod,mark",
    "mark=",
    "! x",
    "x!=1",
    "env in (a, prod),x notin(a,b)",
  ];
  const other = ["env=Prod", "env!=prod", "env=prod,x", "!mark", "x=", "example.com/tier notin (web,db)"];
  for (const text of [...matching, ...other, "constructor"]) {
    expect(parseSelector(text)?.(LABELS), text).toBe(matching.includes(text));
    expect(parseQuery(text).matches("", LABELS), text).toBe(matching.includes(text));
  }
});

test("mistyped selectors and labels are refused", () => {
  const many = Array(33).fill("a").join();
  for (const text of [
    " ",
    ",",
    "a=1,",
    "=1",
    "!",
    "!a=1",
    "a=b c",
    "a in ( )",
    "a in (b",
    "a is (b)",
    "ä=1",
    many,
  ])
    expect(parseSelector(text), text).toBeUndefined();
  for (const text of [
    "a a=1",
    "a!=1",
    "a=1,a=2",
    "a/b/c=1",
    "a=-",
    "a=b=c",
    "__proto__=1",
    `a=${"b".repeat(64)}`,
  ])
    expect(pairsError(text), text).not.toBe("");
});

test("a search combines words with selectors, and an invalid selector matches no label", () => {
  const finds = (text: string) => parseQuery(text).matches("Shop 10.20.0.7", LABELS);
  expect(["shop env=prod", "env in (a, prod) 10.20. !x", "tier"].filter(text => !finds(text))).toEqual([]);
  expect(["mail env=prod", "shop env=pro", "env in (prod"].filter(finds)).toEqual([]);
  expect(parseQuery("env in (prod").error).toContain("KEY in (A,B)");
});
