import { readFileSync } from "node:fs";
import type { Browser } from "playwright-core";
import { afterAll, beforeAll, type TestContext, test } from "vitest";
import { catchFile, launch, visit } from "./browser.ts";

/** Journeys for host, volume and pool administration. */

let browser: Browser;
beforeAll(async () => {
  browser = await launch();
});
afterAll(() => browser.close());

const at = (context: TestContext, path: string) => visit(browser, context, path);

test("a host gets a label, another key, and a disk that is replaced and taken out again", async context => {
  const { page, errors, expect } = await at(context, "/hosts/h1?pool=healthy");
  const dialog = page.getByRole("dialog");
  await page.getByRole("button", { name: "Set label" }).click();
  await dialog.getByLabel("Label").fill("Zone=b");
  await dialog.getByRole("button", { name: "Set label" }).click();
  await dialog.getByRole("alert").getByText("does not set the zone").waitFor();
  await dialog.getByLabel("Label").fill("rack=7");
  await dialog.getByText("poolctl host label h1 rack=7").waitFor();
  await dialog.getByRole("button", { name: "Set label" }).click();
  const labels = page.getByRole("list", { name: "Labels" }).getByRole("listitem");
  const label = labels.filter({ hasText: "rack=7" });
  await label.getByRole("button", { name: "Remove" }).click();
  await label.waitFor({ state: "detached" });

  const rekey = page.getByRole("button", { name: "Replace host key" });
  expect(await rekey.getAttribute("title")).toBe("poolctl host rekey h1");
  await rekey.click();
  await dialog.getByText("poold rekey --data /var/lib/poold pool-rekey-7d02").waitFor();
  await dialog.getByRole("button", { name: "Close" }).click();

  await page.getByRole("button", { name: "Add disk" }).click();
  await dialog.getByLabel("Mount point").fill("/mnt/worn");
  await dialog.getByRole("button", { name: "Add disk" }).click();
  const disks = page.getByRole("list", { name: "Disks" }).getByRole("listitem");
  const disk = disks.filter({ hasText: "/mnt/worn" });
  await disk.getByText("Input/output error").waitFor();
  await disk.getByRole("button", { name: "Replace" }).click();
  await dialog.getByText("Mount a new, empty disk at /mnt/worn on h1 first").waitFor();
  await dialog.getByRole("button", { name: "Replace" }).click();
  await disk.getByText("up", { exact: true }).waitFor();
  await disk.getByRole("button", { name: "Remove" }).click();
  await dialog.getByText("poolctl disk remove h1:/mnt/worn").waitFor({ state: "attached" });
  await dialog.getByRole("button", { name: "Remove" }).click();
  await disk.waitFor({ state: "detached" });
  expect(errors).toEqual([]);
});

test("a disk without which replicas lack a place is emptied only if that is accepted", async context => {
  const { page, errors, expect } = await at(context, "/hosts/h2?pool=usual");
  const dialog = page.getByRole("dialog");
  const disk = page.getByRole("list", { name: "Disks" }).getByRole("listitem");
  await disk.getByRole("button", { name: "Remove" }).click();
  await dialog.getByText("it holds the data directory of h2").waitFor();
  await dialog.getByRole("button", { name: "Remove" }).click();
  await disk.getByText("unused").waitFor();

  await page.getByLabel("Find a VM, host or volume").fill("h1");
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "h1", exact: true }).waitFor();
  await disk.getByRole("button", { name: "Remove" }).click();
  await dialog.getByRole("button", { name: "Remove" }).click();
  await dialog.getByRole("alert").getByText("needs 3 replicas").waitFor();
  await dialog.getByLabel("Continue even though volumes will have fewer replicas than configured").check();
  await dialog
    .getByRole("group")
    .getByText("poolctl disk remove h1 --fewer-copies", { exact: true })
    .waitFor({ state: "attached" });
  await dialog.getByRole("button", { name: "Try again" }).click();
  await disk.getByText("unused").waitFor();
  await disk.getByRole("button", { name: "Use disk" }).click();
  await disk.getByText("up", { exact: true }).waitFor();
  expect(errors).toEqual([]);
});

test("a rebalance lists its migrations with reasons, and the task table shows them", async context => {
  const { page, errors, expect } = await at(context, "/?pool=healthy");
  const dialog = page.getByRole("dialog");
  await page.getByRole("button", { name: "Rebalance" }).click();
  const moves = dialog.getByRole("list", { name: "Planned migrations" });
  await moves.getByText(/^wiki from h\d to h\d: host h\d has more memory free/).waitFor();
  await dialog.getByRole("button", { name: "Rebalance" }).click();
  await page.getByText(/Migrate wiki to h\d/).waitFor();
  await page.getByRole("link", { name: "Activity", exact: true }).click();
  await page.getByRole("button", { name: "Tasks" }).click();
  const tasks = page.getByRole("table", { name: "Tasks" });
  await tasks
    .getByRole("row")
    .filter({ hasText: "Migrate VM" })
    .getByRole("link", { name: "wiki" })
    .waitFor();
  expect(await tasks.getByRole("columnheader").allInnerTexts()).toEqual([
    "Task",
    "Object",
    "User",
    "Start",
    "Duration",
    "Result",
  ]);
  await page.getByLabel("Result", { exact: true }).selectOption("failed");
  await tasks.getByText("Migrate VM").waitFor({ state: "detached" });
  await tasks.getByText("no host has enough free memory").waitFor();
  expect(errors).toEqual([]);
});

test("an admin changes settings of the pool, and downloads a backup of its state", async context => {
  const { page, errors, expect } = await at(context, "/settings?pool=healthy");
  const dialog = page.getByRole("dialog");
  await page.getByRole("list", { name: "Host versions" }).getByText("0.9.0").first().waitFor();
  await page.getByText("Details", { exact: true }).click();
  await page.getByText("The pool is at feature level 8.").waitFor();
  await page.getByText("supports level 8").first().waitFor();
  await page.getByRole("button", { name: "Edit settings" }).click();
  await dialog.getByLabel("Scrub interval").fill("36 hours");
  const keep = dialog.getByLabel("Lost-found retention");
  await keep.fill("2h");
  await dialog.getByText("poolctl pool set scrub-interval=36h unclaimed-keep=2h").waitFor();
  await dialog.getByRole("button", { name: "Save" }).click();
  await dialog.getByRole("alert").getByText("is out of range").waitFor();
  await keep.fill("never");
  await dialog.getByRole("button", { name: "Try again" }).click();
  await page.getByText("every 36 h").waitFor();

  await page.getByRole("button", { name: "Download backup" }).click();
  await dialog.getByText("poolctl pool backup lab.backup").waitFor({ state: "attached" });
  const begun = page.waitForEvent("download");
  await dialog.getByRole("button", { name: "Download backup" }).click();
  const download = await begun;
  expect(download.suggestedFilename()).toBe("lab.backup");
  expect(readFileSync(await download.path(), "utf8")).toBe("state of lab");
  expect(errors).toEqual([]);
});

test("a volume gets a limit and another name, and is served over NBD", async context => {
  const { page, errors, expect } = await at(context, "/volumes?pool=healthy");
  const dialog = page.getByRole("dialog");
  await page.getByRole("button", { name: "Create volume" }).click();
  await dialog.getByLabel("Name").fill("scratch");
  await dialog.getByRole("button", { name: "Create" }).click();
  await page.waitForURL(/\/volumes\/scratch$/);
  await page.getByRole("button", { name: "Edit settings" }).click();
  const most = dialog.getByLabel("Bandwidth limit");
  await most.fill("100Mb/s");
  await dialog.getByText("Enter a rate, such as 100 MiB/s").waitFor();
  await most.fill("100 MiB/s");
  await dialog.getByLabel("Name").fill("backups");
  await dialog.getByText("poolctl volume set scratch --name backups --bandwidth 100MiB").waitFor();
  await dialog.getByRole("button", { name: "Save" }).click();
  await page.waitForURL(/\/volumes\/backups$/);
  await page.getByText("100 MiB/s", { exact: true }).waitFor();

  await page.getByRole("button", { name: "Serve over NBD" }).click();
  await dialog.getByText("any client that can connect can read and write").waitFor();
  await dialog.getByText("poolctl volume nbd backups --listen unix:/run/backups.sock --host h1").waitFor();
  await dialog.getByRole("button", { name: "Serve" }).click();
  await page.getByText("nbd+unix:///backups?socket=/run/backups.sock").waitFor();
  await page.getByRole("button", { name: "Stop NBD server" }).click();
  await dialog.getByRole("button", { name: "Stop NBD server" }).click();
  await page.getByRole("button", { name: "Serve over NBD" }).waitFor();
  expect(errors).toEqual([]);
});

test("a volume snapshot is exported as a disk image", async context => {
  const { page, errors, expect } = await at(context, "/volumes/wiki-0?pool=healthy");
  const dialog = page.getByRole("dialog");
  const file = await catchFile(page);
  const present = page.getByRole("button", { name: "Export" }).first();
  expect(await present.getAttribute("title")).toContain("export a snapshot instead");
  const snapshot = page.getByRole("listitem").filter({ hasText: "before-upgrade" });
  await snapshot.getByRole("button", { name: "Export" }).click();
  const command = "poolctl volume export wiki-0 --snapshot before-upgrade wiki-0-before-upgrade";
  await dialog.getByRole("radio", { name: /Raw/ }).check();
  await dialog.getByText(`${command}.raw`).waitFor();
  await dialog.getByRole("radio", { name: /QEMU/ }).check();
  await dialog.getByText(`${command}.qcow2`).waitFor();
  await dialog.getByRole("button", { name: "Save file" }).click();
  await dialog.waitFor({ state: "detached" });
  expect(await file.evaluate(bytes => String.fromCharCode(...bytes.slice(0, 3)))).toBe("QFI");
  expect(errors).toEqual([]);
});

test("an unavailable volume recovers from another replica, and lost-found data is restored", async context => {
  const { page, errors, expect } = await at(context, "/volumes/ledger?pool=lost");
  const dialog = page.getByRole("dialog");
  await page.getByRole("button", { name: "Compare replicas" }).click();
  const copies = page.getByRole("list", { name: "Remaining replicas" }).getByRole("listitem");
  await copies.filter({ hasText: "h1" }).getByText("at least 3 MiB").waitFor();
  const away = copies.filter({ hasText: "h4" }).getByRole("button", { name: "Use this replica" });
  expect(await away.getAttribute("title")).toBe("h4 is not responding");
  await copies.filter({ hasText: "h2" }).getByRole("button", { name: "Use this replica" }).click();
  await dialog.getByText("If possible, start h4 first").waitFor();
  await dialog
    .getByText("poolctl volume recover ledger --from h2 --give-up h4")
    .waitFor({ state: "attached" });
  await dialog.getByRole("textbox").fill("ledger");
  await dialog.getByRole("button", { name: "Use this replica" }).click();
  await page.getByText("Healthy:").waitFor();

  await page.getByRole("link", { name: /^Volumes/ }).click();
  const unclaimed = page.getByRole("list", { name: "Lost-found" });
  await unclaimed.getByRole("button", { name: "Restore" }).click();
  await dialog.getByRole("button", { name: "Restore" }).click();
  await dialog.getByRole("alert").getByText("is missing").waitFor();
  await dialog.getByLabel("Continue anyway: missing data").check();
  await dialog.getByText("poolctl volume lost-found restore vol-80 h2 precious --give-up h2").waitFor();
  await dialog.getByRole("button", { name: "Restore" }).click();
  await page.waitForURL(/\/volumes\/precious$/);
  expect(errors).toEqual([]);
});

test("activity is searched, and the page of a VM leads to its own", async context => {
  const { page, errors, expect } = await at(context, "/activity?pool=usual");
  const events = page.getByRole("main").getByRole("listitem");
  await page.getByText("stopped renewing its lease").waitFor();
  await page.getByText("Migration of shop-db").waitFor();
  expect(await page.getByText("prepared").count()).toBe(0);
  await page.getByLabel("Show raw events").check();
  await page.getByText("prepared").waitFor();
  await page.getByLabel("Show raw events").uncheck();
  await page.getByLabel("Type").selectOption("host");
  await expect.poll(() => events.count(), { timeout: 15_000 }).toBe(1);
  await page.getByText("poolctl event list --event host").waitFor({ state: "attached" });
  await page.getByLabel("Type").selectOption("");
  await page.getByLabel("Search activity").fill("video h5");
  await expect.poll(() => events.count(), { timeout: 15_000 }).toBe(1);
  await page.getByRole("link", { name: "video", exact: true }).click();
  await page.getByRole("link", { name: "View all events" }).click();
  await page.getByText("placed on host h5").waitFor();
  await page.getByText("poolctl event list --object 'vm video'").waitFor({ state: "attached" });
  await page.getByRole("button", { name: "Show all" }).click();
  await page.getByText("stopped renewing its lease").waitFor();
  expect(errors).toEqual([]);
});
