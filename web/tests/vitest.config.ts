import { defineConfig } from "vitest/config";

/** Real hosts change under the tests that use them, one after the other. With a pool in memory each page has its own. */
const hasHosts = Boolean(process.env.POOL_ADDRESS ?? process.env.POOL_CONTROL);

/** Journeys in Chromium: a few pages at once, since most of their time is waiting. */
export default defineConfig({
  test: {
    root: import.meta.dirname,
    include: ["*.spec.ts"],
    globalSetup: hasHosts ? [] : ["./serve.ts"],
    // One process for all files: a new one would load the browser's driver again.
    fileParallelism: false,
    isolate: false,
    sequence: { concurrent: !hasHosts },
    // What comes after a failure would wait in vain for what it was to leave.
    bail: hasHosts ? 1 : 0,
    maxConcurrency: 4,
    testTimeout: 60_000,
    hookTimeout: 60_000,
  },
});
