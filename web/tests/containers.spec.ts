import type { Browser, Locator, Page } from "playwright-core";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { accessibilityViolations, CALLS, launch, overflows } from "./browser.ts";
import { CONTAINER_CALLS } from "./coverage.ts";
import { poolctl } from "./operator.ts";
import { goTo, openPool } from "./pool.ts";

/** BusyBox from `docker save`, and as a root archive. `xtask/src/web/journeys.rs` sets the environment. */
const { POOL_IMAGE = "", POOL_ROOT = "" } = process.env;
/** Covers the boot of an emulated guest on a busy machine. */
const POLL = { timeout: 180_000, interval: 200 };

let browser: Browser;
let page: Page;

const dialog = () => page.getByRole("dialog");
const press = (name: string, within: Page | Locator = page) =>
  within.getByRole("button", { name, exact: true }).click();
const tab = (name: string) => page.getByRole("link", { name, exact: true }).click();
const field = (label: string) => page.getByLabel(label, { exact: true });
const shows = (text: string) =>
  expect.poll(() => page.locator(".xterm-accessibility-tree").innerText(), POLL).toContain(text);

async function fill(values: Record<string, string>): Promise<void> {
  for (const [label, value] of Object.entries(values)) await field(label).fill(value);
}

async function checkLayout(): Promise<void> {
  expect([await accessibilityViolations(page), await overflows(page)]).toEqual([[], 0]);
}

async function submit(name: string): Promise<void> {
  await checkLayout();
  await press(name, dialog());
  await dialog().waitFor({ state: "detached" });
}

describe.runIf(POOL_IMAGE)("a container on real hosts", { timeout: 2 * POLL.timeout }, () => {
  beforeAll(async () => {
    browser = await launch();
    ({ page } = await openPool(browser));
    page.setDefaultTimeout(POLL.timeout);
  });
  afterAll(() => browser?.close());

  test("is created from an uploaded archive, and shows its log", async () => {
    await goTo(page, "/vms");
    await press("Create container");
    await page.getByText("Image archive").click();
    await field("File").setInputFiles(POOL_IMAGE);
    await press("Create secret");
    await fill({ "Secret name": "key", Content: "sesame" });
    await submit("Save");
    await press("Add volume");
    await page.getByText("Advanced").click();
    await field("Machine").selectOption("q35");
    await fill({
      Name: "box",
      "Memory limit": "192 MiB",
      Command: "sh -c 'trap exit TERM; echo $WORD-$(cat /run/secrets/key); sleep 9999 & wait'",
      Environment: "WORD=<b>first",
      "Volume 1": "data",
      "Mount path": "/data",
      Size: "64 MiB",
      "Health check": "true",
    });
    await checkLayout();
    await press("Create");
    await shows("<b>first-sesame");
    await checkLayout();
  });

  test("keeps its shell over a migration", async () => {
    await tab("Shell");
    await shows("#");
    await page.keyboard.type("kept=$((6*7)); echo before-$kept\n");
    await shows("before-42");
    poolctl("vm", "migrate", "box");
    await page.keyboard.type("echo after-$kept; exit 5\n");
    await shows("after-42");
    await page.getByText("The shell exited with code 5.").waitFor();
    await checkLayout();
    await goTo(page, "/vms");
    await page.getByRole("row", { name: /box container running healthy/ }).waitFor();
    await checkLayout();
  });

  test("is updated, and the update is undone", async () => {
    await goTo(page, "/vms/box");
    await press("Update");
    await dialog().getByText("Registry").click();
    // The pool has this tag, so no registry is asked.
    await page.getByLabel("Check for a newer image").uncheck();
    await fill({ Environment: "WORD=second" });
    await submit("Update and restart");
    await tab("Logs");
    await shows("second-sesame");
    await tab("Overview");
    await page.getByText("data:/data").waitFor();
    await checkLayout();
    await press("Undo update");
    await submit("Undo update");
    await tab("Logs");
    await shows("first-sesame");
  });

  test("starts again when an update that broke it is undone", async () => {
    expect(() => poolctl("container", "update", "box", "--entrypoint", "/missing")).toThrow("--undo");
    await expect.poll(() => JSON.parse(poolctl("vm", "show", "box", "-o", "json")).host, POLL).toBeFalsy();
    await goTo(page, "/vms/box");
    await press("Undo update");
    await submit("Undo update");
    await expect.poll(() => poolctl("container", "exec", "box", "--", "echo", "up"), POLL).toBe("up\n");
    poolctl("container", "rm", "--force", "box");
  });

  test("has its root archives, registries and secrets managed", async () => {
    await goTo(page, "/templates");
    await press("Import container image");
    await page.getByText("Root archive").click();
    await field("File").setInputFiles(POOL_ROOT);
    await fill({ "Template name": "tiny" });
    await submit("Import");
    await page.getByRole("heading", { name: "tiny" }).waitFor();
    await checkLayout();
    await goTo(page, "/settings/containers");
    await press("Add registry");
    await fill({ Host: "registry.invalid", User: "ann", "Password or token": "sesame" });
    await submit("Add");
    await press("Share");
    await fill({ "Shared with limited roles": "team=shop" });
    await submit("Save");
    await page.getByRole("cell", { name: "team=shop" }).waitFor();
    for (const name of ["Registries", "Secrets"]) {
      await press("Delete", page.getByRole("table", { name }));
      await submit("Delete");
      await page.getByText(`No ${name}.`).waitFor();
    }
    expect(CONTAINER_CALLS.filter(call => !CALLS.has(call))).toEqual([]);
  });
});
