import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { type Browser, type BrowserContextOptions, chromium, type Page } from "playwright-core";
import { inject, type TestContext } from "vitest";

/** Debian's browser. It speaks to nobody but the page under test. */
const PROGRAM = process.env.CHROMIUM ?? "/usr/bin/chromium";
const ARGUMENTS = [
  "--disable-gpu",
  "--disable-quic",
  "--no-first-run",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
];

/** Set by the long check, which repeats what other tests show, too. */
export const IS_LONG = Boolean(process.env.LONG);

/** Several pages share two processors. */
const PATIENCE_MS = 30_000;

const AXE = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

export const launch = (): Promise<Browser> => chromium.launch({ executablePath: PROGRAM, args: ARGUMENTS });

/** The calls that pages have sent to a host, such as `VmService/Stop`. */
export const CALLS = new Set<string>();

export interface Opened {
  page: Page;
  /** What the page has complained of: there must be nothing. */
  errors: string[];
}

export async function open(browser: Browser, options: BrowserContextOptions = {}): Promise<Opened> {
  const context = await browser.newContext({ viewport: { width: 1280, height: 900 }, ...options });
  const page = await context.newPage();
  page.setDefaultTimeout(PATIENCE_MS);
  context.on("request", request => CALLS.add(request.url().split("/pool.v1.")[1] ?? ""));
  const errors: string[] = [];
  page.on("pageerror", error => errors.push(String(error)));
  page.on("console", message => message.type() === "error" && errors.push(message.text()));
  return { page, errors };
}

/** Opens a page of the pool in memory for one of several tests that run at the same time, each with its own `expect`. It ends with its test. */
export async function visit(browser: Browser, context: TestContext, path: string) {
  const opened = await open(browser);
  context.onTestFinished(() => opened.page.context().close());
  await opened.page.goto(inject("fake") + path);
  // From then on the tab remembers which pool it shows.
  await opened.page.getByRole("heading", { level: 1 }).waitFor();
  return { ...opened, expect: context.expect };
}

/** Takes what the page saves as a file, in the place of the browser's own dialog, which no test can reach. What nobody writes is a hole. */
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
/** What another colour scheme can change: the rest of a page is the same in both. */
export const RULES_FOR_COLOURS = { type: "rule", values: ["color-contrast", "link-in-text-block"] };

/** What axe finds against WCAG A and AA, one line for each rule. */
export async function barriers(page: Page, runOnly: object = ALL_RULES): Promise<string[]> {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(AXE);
  // It describes in full only what is wrong, which takes a fraction of the time.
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

/** Whether the page is wider than the screen. */
export const overflows = (page: Page): Promise<number> =>
  page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth);
