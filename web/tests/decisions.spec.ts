import { randomBytes } from "node:crypto";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { Page } from "playwright-core";
import { afterEach, beforeAll, describe, expect, test } from "vitest";
import { launch, open } from "./browser.ts";
import {
  CONTROL,
  closePool,
  DIRECTORY,
  host,
  machine,
  now,
  openPool,
  poolctl,
  startProxy,
  until,
  vm,
  volume,
} from "./operator.ts";

let page: Page;

const run = (line: string) => poolctl(...line.split(" "));
const goTo = (path: string) => page.goto(new URL(path, page.url()).href);
const dialog = () => page.getByRole("dialog");
const button = (name: string) => page.getByRole("button", { name, exact: true }).first();
const field = (label: string) => page.getByLabel(label, { exact: true });
const sees = (text: string) => page.getByText(text).first().waitFor();
const follow = (name: string) => page.getByRole("link", { name }).first().click();
const press = () => dialog().locator("[type=submit]:not([aria-disabled])").click();
async function submit(): Promise<void> {
  await press();
  await dialog().waitFor({ state: "detached" });
}

/** The test guest on an emulated CPU. It never releases a device. */
const GUEST =
  "--machine q35 --firmware bios --vcpus 1 --memory 32MiB --kernel probe --cmdline wss=260K,rate=260K";

// The tests share one pool of three hosts, and each starts from the state that the previous one left.
describe.runIf(CONTROL)("the pages show what real hosts have decided", () => {
  beforeAll(async () => {
    await openPool();
    const [browser, { started, address }] = await Promise.all([launch(), startProxy()]);
    ({ page } = await open(browser));
    await page.goto(address);
    await page.getByRole("heading", { level: 1 }).waitFor();
    return async () => {
      closePool();
      started.kill();
      await browser.close();
    };
  });

  afterEach(async ({ task }) => {
    if (task.result?.state === "fail") process.stderr.write(await page.locator("body").innerText());
  });

  test("a NIC that moves to another network is pending until it is unplugged", async () => {
    run("net create front --nat 10.78.0.0/24");
    run("net create back --nat 10.79.0.0/24");
    run(`vm create store ${GUEST} --disk 1MiB --net front`);
    run("vm start store --host h1");
    await goTo("/vms/store/settings");
    await button("Edit").click();
    await field("Network").selectOption("back");
    await submit();
    await sees("Pending until the guest accepts the change or reboots: NICs.");
    const nics = page.getByRole("list", { name: "NICs" }).getByRole("listitem");
    expect(await nics.allInnerTexts()).toEqual([
      expect.stringMatching(/back.*hot-plug pending/s),
      expect.stringMatching(/front.*removed, but still in use by the guest/s),
    ]);
    await button("Force unplug").click();
    await submit();
    await expect.poll(() => nics.count(), { timeout: 30_000 }).toBe(1);
    await until(() => vm("store")()?.nics[0]?.network === "back");
  });

  test("a paused VM migrates, and the migration has one duration", async () => {
    await goTo("/vms/store");
    await button("Pause").click();
    await sees("Paused on");
    await button("Migrate").click();
    await submit();
    await sees("store migrated to");
    const total = (await page.getByText(/ total$/).innerText()).replace(" total", "");
    expect(await page.getByText("running here").count()).toBe(0);
    await follow("Activity");
    await button("Migrations").click();
    // The list can learn of the end later than the migration's page.
    const ended = page.getByRole("row", { name: /^mig-.*done/ });
    expect(await ended.locator("[data-head=Duration]").innerText()).toBe(total);
  });

  test("an export warns that the kernel image is left out", async () => {
    run("vm stop store --force");
    await goTo("/vms/store");
    await button("Export").click();
    await sees("kernel image probe, which the appliance lacks");
    await button("Cancel").click();
  });

  test("a restore that replaces a VM keeps its NIC after the network was renamed", async () => {
    run("net forward add back tcp/8080 --to store");
    const shelf = join(DIRECTORY, "shelf");
    mkdirSync(shelf);
    run(`backup target add shelf --folder ${shelf} --key-out ${shelf}.key`);
    run("backup run store");
    run("net set back --name backend");
    const before = await until(() => vm("store")()?.nics[0]?.network === "backend" && vm("store")());
    await goTo("/vms/store/backups");
    await button("Restore").click();
    await dialog().getByLabel("Replace store").check();
    await sees("will be stopped, and kept as store-old.");
    await press();
    await sees("The VM is ready to start.");
    const after = await until(() => vm("store")()?.id !== before.id && vm("store")());
    expect(after.nics).toMatchObject([{ network: "backend", ip: before.nics[0]?.ip }]);
    expect(run("net forward list backend")).toMatch(/^tcp\/8080 .* store$/m);
  });

  test("a firmware volume is not offered as a disk", async () => {
    run("vm create desk --machine q35 --firmware uefi --vcpus 1 --memory 256MiB --disk 1MiB");
    run("vm delete desk");
    await until(() => volume("desk-firmware")() && !vm("desk")());
    await goTo("/vms/store/settings");
    await button("Add disk").click();
    const offered = dialog().getByRole("combobox").first();
    await offered.selectOption("desk-disk0");
    expect(await offered.innerText()).not.toContain("desk-firmware");
  });

  test("a bulk deletion lists the disks, and deletes them on request", async () => {
    const disks = now().vms.flatMap(each => each.disks);
    await goTo("/vms");
    for (const name of [/store$/, /store-old$/]) await page.getByRole("checkbox", { name }).check();
    await button("Delete").click();
    for (const disk of disks) await sees(`Volume ${disk} is kept without a VM.`);
    await dialog().getByLabel("Also delete the disks").check();
    for (const disk of disks) await sees(`Volume ${disk} is deleted`);
    await dialog().getByLabel("to confirm").fill("delete 2 VMs");
    await submit();
    await until(() => now().vms.length === 0 && disks.every(disk => !volume(disk)()));
  });

  test("a taken name is refused before the upload, which Escape does not discard", async () => {
    const content = randomBytes(24 << 20);
    await goTo("/volumes");
    await button("Import image").click();
    await field("File").setInputFiles({ name: "fresh.raw", mimeType: "", buffer: content });
    await field("Volume name").fill("desk-disk0");
    await sees("The pool already has a volume with this name");
    await field("Volume name").fill("fresh");
    const [sending, gate] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
    await page.route("**/upload/**", async route => {
      sending.resolve();
      await gate.promise;
      await route.continue();
    });
    await press();
    await sending.promise;
    for (let times = 0; times < 3; times++) await page.keyboard.press("Escape");
    expect(await dialog().isVisible()).toBe(true);
    gate.resolve();
    await page.getByRole("heading", { name: "fresh", level: 1 }).waitFor();
    const copy = join(DIRECTORY, "fresh.raw");
    run(`volume export fresh ${copy}`);
    expect(readFileSync(copy).equals(content)).toBe(true);
  });

  test("a disk that is being removed is shown as leaving, and can be used again", async () => {
    const point = join(DIRECTORY, "nvme");
    await machine("mount", point);
    run(`disk add h1 ${point} --allow-volatile`);
    run(`volume import large ${join(DIRECTORY, "fresh.raw")}`);
    await until(() => volume("large")()?.replicas.some(replica => replica.disk === `h1:${point}`));
    run("pool set resync-rate=1MiB");
    await goTo("/hosts/h1");
    const row = page.getByRole("list", { name: "Disks" }).getByRole("listitem").filter({ hasText: point });
    await row.getByRole("button", { name: "Remove" }).click();
    await submit();
    await row.getByText(/leaving, \d+ replica/).waitFor();
    await row.getByRole("button", { name: "Use disk" }).click();
    await row.getByText(/up, \d+ replica/).waitFor();
  });

  test("an import of a VM with a firewall waits for the choice of a rule set", async () => {
    const folder = join(DIRECTORY, "guarded");
    mkdirSync(folder);
    const files = {
      "7.conf": "name: guarded\nmemory: 128\nscsi0: local:7/a.raw\n",
      "7.fw": "[OPTIONS]\nenable: 1\n",
      "a.raw": randomBytes(1 << 20),
    };
    for (const [name, content] of Object.entries(files)) writeFileSync(join(folder, name), content);
    run("firewall create admins --in tcp/22");
    await goTo("/vms");
    await button("Import VMs").click();
    await field("File").setInputFiles(Object.keys(files).map(name => join(folder, name)));
    const choice = page.getByLabel("Rule set in place of");
    await choice.waitFor();
    expect(await dialog().locator("[type=submit]").isDisabled()).toBe(true);
    await choice.selectOption("admins");
    await press();
    await until(() => vm("guarded")());
    expect(JSON.parse(run("vm show guarded -o json")).spec.firewall).toEqual(["admins"]);
  });

  test("the pages of a drained host and of one that is down promise nothing", async () => {
    await machine("kill", "h3");
    await until(() => host("h3")()?.state === "lost");
    await goTo("/hosts/h3/drain");
    await sees("h3 is not up");
    await sees("degraded");
    expect(await page.locator("main").innerText()).not.toMatch(/will migrate|replica/);

    run("host drain h2");
    await goTo("/hosts/h2/drain");
    await sees("Do not power off the host yet.");
    await follow("Open h2");
    await sees("would lose its quorum");
    await follow("View drain result");
    await button("Exit maintenance").click();
    await submit();
    await page.getByRole("heading", { name: "h2", exact: true }).waitFor();
  });
});
