import { readdirSync, readFileSync } from "node:fs";
import { gzipSync } from "node:zlib";
import { expect, test } from "vitest";

const ASSETS = new URL("../dist/assets/", import.meta.url);
const FILES = readdirSync(ASSETS);

/** Finds the bundle of a page. The build adds a hash to its name. */
function codeOf(page: string): string {
  const file = FILES.find(each => each.startsWith(`${page}-`) && each.endsWith(".js"));
  if (!file) throw new Error(`web/dist has no code of ${page}`);
  return file;
}

/** A file and its static imports, recursively. */
function withImports(file: string, known: Set<string> = new Set()): Set<string> {
  if (known.has(file)) return known;
  known.add(file);
  const code = readFileSync(new URL(file, ASSETS), "utf8");
  for (const [, imported] of code.matchAll(/(?:from|import)\s*["'`]\.\/([^"'`]+\.js)["'`]/g)) {
    if (imported) withImports(imported, known);
  }
  return known;
}

/** Total size after gzip compression. */
const kilobytes = (files: Iterable<string>): number =>
  [...files].reduce((sum, file) => sum + gzipSync(readFileSync(new URL(file, ASSETS))).length, 0) / 1000;

test("each page stays within its size budget", () => {
  const first = withImports(codeOf("index"));
  const styles = FILES.filter(file => file.startsWith("index-") && file.endsWith(".css"));
  expect(first.size).toBeGreaterThan(2);
  expect(kilobytes([...first, ...styles])).toBeLessThan(230);
  const more = (page: string) => [...withImports(codeOf(page))].filter(file => !first.has(file));
  expect(kilobytes(more("Console"))).toBeLessThan(90);
  expect(kilobytes(more("Screen"))).toBeLessThan(75);
  expect(kilobytes(more("History"))).toBeLessThan(25);
});
