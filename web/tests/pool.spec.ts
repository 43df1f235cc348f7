import { execFileSync } from "node:child_process";
import type { Browser, Page } from "playwright-core";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { bytes } from "../src/ui/format.ts";
import { importsAnAppliance } from "./appliance.ts";
import { restoresABackup } from "./backup.ts";
import { accessibilityViolations, CALLS, launch } from "./browser.ts";
import { BROWSER_CALLS } from "./coverage.ts";
import { confirmsByPassword, logsInAtAProvider, servesALimitedUser } from "./logins.ts";
import { Newcomer } from "./newcomer.ts";
import { machine } from "./operator.ts";
import { ADDRESS, goTo, HOSTS, logIn, openHost, openPool, PROXY, poolctl, type Server } from "./pool.ts";
import { installsFromIso } from "./screen.ts";

let browser: Browser;
let page: Page;
let errors: string[];
/** The host that runs the VM `web` at the end, and that the test kills. */
let victim: Server;
/** A page with a password session on the victim host. */
let own: Page;
/** The guest's heartbeat count when its host was killed. */
let beatsBefore: number;

beforeAll(async () => {
  if (!ADDRESS) return;
  browser = await launch();
  ({ page, errors } = await openPool(browser));
});
afterAll(async () => {
  await browser?.close();
});

/** The terminal's current text. */
const terminal = () => page.locator(".xterm-accessibility-tree").innerText();
/** The test guest's heartbeat numbers on the terminal. */
const counted = async () => [...(await terminal()).matchAll(/beat=(\d+)/g)].map(match => Number(match[1]));
const beats = async () => Math.max(0, ...(await counted()));
const lastBeat = async () => (await counted()).at(-1) ?? Number.POSITIVE_INFINITY;

const RUNS = { name: /VMs? running on/ };
/** Matches the status line of a running VM, which names its host. */
const HOME = /Running on/;

/** Output that would change the page title if it were executed. It fits the serial port's 64-byte buffer. */
const OUTPUT = "<img src=x onerror=document.title='owned'>\u001b]0;owned\u0007";

describe.runIf(ADDRESS)("a pool of three hosts", () => {
  test("shows its VMs on their hosts", async () => {
    await page.getByRole("heading", { name: "3 VMs running on 3 hosts" }).waitFor();
    await page
      .getByRole("toolbar", { name: "VMs on h3" })
      .getByRole("button", { name: /^web, / })
      .waitFor();
    expect(await accessibilityViolations(page)).toEqual([]);
  });

  test("drains a host, and names the VM that cannot migrate", async () => {
    await goTo(page, "/hosts/h1");
    await page.getByRole("button", { name: "Drain" }).click();
    const staying = page.getByRole("heading", { name: "VMs that cannot migrate" }).locator("..");
    await staying.getByRole("link", { name: "pinned" }).waitFor();
    await page.getByRole("button", { name: "Migrate other VMs" }).click();
    await page.getByRole("heading", { name: "1 VM remains on h1" }).waitFor();
    await page.getByRole("listitem").filter({ hasText: "dns" }).getByText("downtime").waitFor();
    await page.getByRole("button", { name: "Uncordon" }).click();
    await page.getByText("Up and accepting VMs.").waitFor();
  });

  test("takes a drained host out of maintenance from the host page", async () => {
    await goTo(page, "/hosts/h2");
    await page.getByRole("button", { name: "Cordon" }).click();
    await page.getByRole("button", { name: "Uncordon" }).waitFor();
    await page.getByRole("button", { name: "Drain" }).click();
    await page.getByRole("heading", { name: "Drain h2?" }).waitFor();
    await page.getByRole("button", { name: "Drain" }).click();
    await page.getByText("You can power off the host now").waitFor();
    await goTo(page, "/hosts/h2");
    await page.getByRole("button", { name: "Exit maintenance" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Exit maintenance" }).click();
    await page.getByRole("button", { name: "Cordon" }).waitFor();
  });

  test("lets a new user create a VM from an image and migrate it", async () => {
    const newcomer = new Newcomer(page);
    await newcomer.create("hello");
    expect(newcomer.clicks).toBe(2);
    await newcomer.migrate("hello");
    expect(newcomer.clicks).toBeLessThanOrEqual(10);
  });

  test("shows guest output during a migration", async () => {
    await goTo(page, "/vms/web/console");
    await expect.poll(beats, { timeout: 30_000 }).toBeGreaterThan(0);
    const other = await page.context().newPage();
    await other.goto(new URL("/vms/web", ADDRESS).href);
    await new Newcomer(other).migrate("web");
    await other.close();
    const before = await beats();
    await expect.poll(beats, { timeout: 30_000 }).toBeGreaterThan(before);
  });

  test("shows hostile guest output as text", async () => {
    await goTo(page, "/vms/web/console");
    // The test guest echoes its input.
    await page.getByRole("button", { name: "Send text" }).click();
    const dialog = page.getByRole("dialog");
    await dialog.getByLabel("Text").fill(OUTPUT);
    await dialog.getByRole("button", { name: "Send", exact: true }).click();
    const repeated = async () =>
      [...(await terminal()).matchAll(/PROBE typed (.*)/g)].map(match => match[1]).join("");
    await expect.poll(repeated, { timeout: 30_000 }).toContain("<img src=x");
    expect(await page.title()).toMatch(/^web/);
    expect(await page.locator("main img, main iframe, main script").count()).toBe(0);
  });

  test("takes a snapshot of a running VM, and reverts to it in one dialog", async () => {
    await goTo(page, "/vms/hello/snapshots");
    await page.getByRole("button", { name: "Take snapshot" }).click();
    const dialog = page.getByRole("dialog");
    await dialog.getByLabel("Name").fill("before");
    await dialog.getByRole("button", { name: "Take snapshot" }).click();
    const row = page.getByRole("listitem").filter({ hasText: "before" });
    const clone = row.getByRole("button", { name: "Clone" });
    await clone.waitFor();
    await expect.poll(() => clone.getAttribute("aria-disabled"), { timeout: 30_000 }).toBe(null);
    const newcomer = new Newcomer(page);
    await newcomer.revert();
    expect(newcomer.clicks).toBe(2);
  });

  test("gives a VM a new disk in three clicks", async () => {
    await page.getByRole("link", { name: /^VMs/ }).click();
    const newcomer = new Newcomer(page);
    await newcomer.addDisk("hello", "3 MiB");
    expect(newcomer.clicks).toBe(3);
  });

  test("suspends and resumes a VM", async () => {
    await goTo(page, "/vms/web");
    await page.getByRole("button", { name: "Suspend" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Suspend" }).click();
    await page.getByText(/^\s*Suspended:/).waitFor();
    await page.getByRole("button", { name: "Resume", exact: true }).click();
    await page.getByText(HOME).first().waitFor();
  });

  test("imports a volume from an upload of several chunks", async () => {
    await goTo(page, "/volumes");
    await page.getByRole("button", { name: "Import image" }).click();
    const dialog = page.getByRole("dialog");
    const image = {
      name: "disk.raw",
      mimeType: "application/octet-stream",
      // Mostly zeros, which hosts do not have to write.
      buffer: Buffer.alloc(20 << 20).fill(7, 0, 1 << 20),
    };
    await dialog.getByLabel("File").setInputFiles(image);
    await dialog.getByLabel("Volume name").fill("imported");
    await dialog.getByRole("button", { name: "Import" }).click();
    await page.waitForURL(/\/volumes\/imported$/);
  });

  test("imports an appliance completely or not at all", () => importsAnAppliance(page));

  test("backs up a VM, and restores it in three clicks", () => restoresABackup(page));

  test("installs from an ISO, and keeps the screen during a migration", () => installsFromIso(page), 120_000);

  test("creates a user whose configuration file works with poolctl", async () => {
    await goTo(page, "/settings/users");
    await page.getByRole("button", { name: "Add user" }).click();
    const dialog = page.getByRole("dialog");
    await dialog.getByLabel("Name").fill("bob");
    await dialog.getByLabel("Save a key file").check();
    const begun = page.waitForEvent("download");
    await dialog.getByRole("button", { name: "Add" }).click();
    const config = await (await begun).path();
    // Run the same binary as the `poolctl web` process.
    const words = ["--config", config, "user", "whoami", "-o", "name"];
    expect(execFileSync(`/proc/${PROXY}/exe`, words, { encoding: "utf8" }).trim()).toBe("bob");
  });

  test("shows the same usable space as poolctl", async () => {
    await goTo(page, "/storage");
    const usable = JSON.parse(poolctl("pool", "show", "-o", "json")).usable_bytes;
    expect(usable).toBeGreaterThan(0);
    await expect
      .poll(() => page.getByText("Usable capacity").locator("..").innerText())
      .toContain(bytes(usable));
  });

  test("refuses with a reason and a remedy", async () => {
    await goTo(page, "/volumes");
    await page.getByRole("button", { name: "Create volume" }).click();
    const dialog = page.getByRole("dialog");
    await dialog.getByLabel("Name").fill("web-disk");
    await dialog.getByRole("button", { name: "Create" }).click();
    await dialog.getByRole("alert").getByText("web-disk already exists").waitFor();
  });

  test("stays within its policy for content", () => {
    expect(errors.filter(error => /policy/i.test(error))).toEqual([]);
  });

  test("marks its data as stale during an outage, and reconnects", async () => {
    await goTo(page, "/vms/web");
    const reboot = page.getByRole("button", { name: "Reboot" });
    await reboot.waitFor();
    const strip = page.getByText("is not responding.");
    process.kill(PROXY, "SIGSTOP");
    try {
      await strip.waitFor();
      expect(await reboot.getAttribute("title")).toBe("The host is not responding");
    } finally {
      process.kill(PROXY, "SIGCONT");
    }
    await strip.waitFor({ state: "detached" });
    expect(await reboot.getAttribute("title")).toBe("poolctl vm reboot web");
  });

  test("opens at a host for the right password alone", async () => {
    await goTo(page, "/vms/web");
    const sentence = await page.getByText(HOME).first().innerText();
    const found = HOSTS.find(host => sentence.includes(`on ${host.name}.`));
    if (!found) throw new Error(`no host is in “${sentence}”`);
    victim = found;
    own = await openHost(browser, victim.url);
    await logIn(own, "not the password");
    await own.getByRole("alert").waitFor();
    expect(await own.getByRole("heading", { name: "Log in" }).count()).toBe(1);
    await logIn(own);
    await own.getByRole("heading", RUNS).waitFor();
  });

  test("asks for the password before it grants lasting access", () => confirmsByPassword(own));

  test("shows a limited user only their VMs, and makes no call that is refused", () =>
    servesALimitedUser(browser, own));

  test("logs in and confirms by single sign-on", () => logsInAtAProvider(browser, own));

  test("logs out when the session is ended, and after a logout", async () => {
    const other = await openHost(browser, victim.url);
    await logIn(other);
    await other.getByRole("link", { name: "Settings" }).click();
    await other.getByRole("link", { name: "Your account" }).click();
    const others = other.getByRole("listitem").filter({ hasText: "last used", hasNotText: "this session" });
    await others.getByRole("button", { name: "End session" }).click();
    // The page logs out without a click, because its stream ends.
    await own.getByRole("heading", { name: "Log in" }).waitFor();
    await other.getByRole("button", { name: "Log out" }).click();
    await other.getByRole("heading", { name: "Log in" }).waitFor();
    await other.context().close();
  });

  test("fails over to another host when the serving host dies", async () => {
    await logIn(own);
    await own.getByRole("heading", RUNS).waitFor();
    await goTo(page, "/vms/web/console");
    await expect.poll(beats, { timeout: 30_000 }).toBeGreaterThan(0);
    beatsBefore = await beats();
    // A browser that does not trust the other hosts' certificates can't probe them.
    await own.route("**/alive", route => route.abort());
    await machine("kill", victim.name);
    const other = HOSTS.find(host => host !== victim);
    expect(await own.getByRole("link", { name: `Open ${other?.name}` }).getAttribute("href")).toContain(
      other?.url,
    );
    await own.unroute("**/alive");
    await own.waitForURL(url => url.origin !== new URL(victim.url).origin);
    await own.getByRole("button", { name: "Continue as admin" }).click();
    await own.getByRole("heading", RUNS).waitFor();
    await own.context().close();
  });

  test("keeps the serial console when the VM restarts on another host", async () => {
    const there = page.getByText(HOME).filter({ hasNotText: `on ${victim.name}.` });
    await there.first().waitFor();
    // The guest has rebooted, so its heartbeat count has restarted.
    await expect.poll(lastBeat, { timeout: 30_000 }).toBeLessThan(beatsBefore);
  });

  test("has made the calls that only a browser can make", () => {
    expect(BROWSER_CALLS.filter(call => !CALLS.has(call))).toEqual([]);
  });

  test("reports a host that is down", async () => {
    await goTo(page, "/");
    await page.getByRole("heading", { name: /2 of 3 hosts/ }).waitFor();
    await page.getByText(/Down since/).waitFor();
  });

  test("shows a host's own load, and warns that a second host may not stop", async () => {
    await goTo(page, `/hosts/${HOSTS.find(host => host !== victim)?.name}`);
    await page
      .getByRole("figure", { name: /Latency/ })
      .getByText(/^Raft log sync: \d/)
      .waitFor();
    await page.getByRole("figure", { name: /Raft lag/ }).waitFor();
    await page.getByRole("button", { name: "Drain" }).click();
    await page.getByText("The pool would lose its quorum").waitFor();
    await goTo(page, "/");
  });

  test("explains to a newcomer why a volume is degraded", async () => {
    const newcomer = new Newcomer(page);
    expect(await newcomer.whyDegraded()).toContain("the host is down");
    expect(newcomer.clicks).toBeLessThanOrEqual(5);
  });
});
