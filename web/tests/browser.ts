import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { type Browser, type BrowserContextOptions, chromium, type Page } from "playwright-core";
import { inject, type TestContext } from "vitest";

/** Debian's headless Chromium, without background networking. The full browser builds a window for each page. */
const PROGRAM = process.env.CHROMIUM ?? "/usr/bin/chromium-headless-shell";
const ARGUMENTS = [
  "--disable-gpu",
  "--disable-quic",
  "--no-first-run",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
];

/** True in the long check, which also runs redundant tests. */
export const IS_LONG = Boolean(process.env.LONG);

/** A generous timeout, because several pages share the CPUs. */
const TIMEOUT_MS = 30_000;

const AXE = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

export const launch = (): Promise<Browser> => chromium.launch({ executablePath: PROGRAM, args: ARGUMENTS });

/** The calls that pages have sent to a host, such as `VmService/Stop`. */
export const CALLS = new Set<string>();

export interface Opened {
  page: Page;
  /** Page errors and console errors. Tests expect none. */
  errors: string[];
}

export async function open(browser: Browser, options: BrowserContextOptions = {}): Promise<Opened> {
  const context = await browser.newContext({ viewport: { width: 1280, height: 900 }, ...options });
  const page = await context.newPage();
  page.setDefaultTimeout(TIMEOUT_MS);
  context.on("request", request => CALLS.add(request.url().split("/pool.v1.")[1] ?? ""));
  const errors: string[] = [];
  page.on("pageerror", error => errors.push(String(error)));
  page.on("console", message => message.type() === "error" && errors.push(message.text()));
  return { page, errors };
}

/** Opens a page with the in-memory pool for a concurrent test, and closes it when the test ends. */
export async function visit(browser: Browser, context: TestContext, path: string) {
  const opened = await open(browser);
  context.onTestFinished(() => opened.page.context().close());
  await opened.page.goto(inject("fake") + path);
  // Once the page has loaded, the tab remembers its scene.
  await opened.page.getByRole("heading", { level: 1 }).waitFor();
  return { ...opened, expect: context.expect };
}

/** Replaces the browser's file picker, which tests cannot reach, and captures the file. Unwritten ranges are holes. */
export const catchFile = (page: Page) =>
  page.evaluateHandle(() => {
    const saved: number[] = [];
    const write = async ({ position, data }: { position: number; data: Uint8Array }) => {
      for (const [at, byte] of data.entries()) saved[position + at] = byte;
    };
    const nothing = async () => undefined;
    const createWritable = async () => ({ write, close: nothing, abort: nothing });
    Object.assign(window, { showSaveFilePicker: async () => ({ createWritable }) });
    return saved;
  });

interface Violation {
  id: string;
  nodes: { target: string[]; failureSummary?: string }[];
}

const ALL_RULES = { type: "tag", values: ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa"] };
/** The only axe rules whose result depends on the colour scheme. */
export const RULES_FOR_COLOURS = { type: "rule", values: ["color-contrast", "link-in-text-block"] };

/** Returns axe's WCAG A and AA violations, one line per rule. */
export async function accessibilityViolations(page: Page, runOnly: object = ALL_RULES): Promise<string[]> {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(AXE);
  // Request details only for violations, which is much faster.
  const options = { runOnly, resultTypes: ["violations"] };
  const violations = await page.evaluate(async options => {
    const { axe } = window as unknown as {
      axe: { run: (root: Document, options: object) => Promise<{ violations: Violation[] }> };
    };
    return (await axe.run(document, options)).violations;
  }, options);
  return violations.map(({ id, nodes }) => {
    const first = nodes[0];
    return `${id}: ${nodes.length} times, first ${first?.target.join(" ")}: ${first?.failureSummary}`;
  });
}

/** Pixels by which the page is wider than the viewport. */
export const overflows = (page: Page): Promise<number> =>
  page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth);
