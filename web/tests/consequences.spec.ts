import type { Browser } from "playwright-core";
import { afterAll, beforeAll, type TestContext, test } from "vitest";
import { accessibilityViolations, launch, visit } from "./browser.ts";

/** How the pages show the pool's answers. `actions/consequences.ts` and `decisions.spec.ts` use real hosts. */

let browser: Browser;
beforeAll(async () => {
  browser = await launch();
});
afterAll(() => browser.close());

async function at(context: TestContext, path: string) {
  const { page, expect } = await visit(browser, context, path);
  const dialog = page.getByRole("dialog");
  const button = (name: string) => page.getByRole("button", { name, exact: true }).first();
  const field = (label: string) => page.getByLabel(label, { exact: true });
  const sees = (text: string) => page.getByText(text).first().waitFor();
  const follow = (name: string) => page.getByRole("link", { name }).first().click();
  const submit = async () => {
    await dialog.locator("[type=submit]").click();
    await dialog.waitFor({ state: "detached" });
  };
  return { page, expect, dialog, button, field, sees, follow, submit };
}

test("a refusal comes before the name is typed, and the alternative lifts it", async context => {
  const { page, expect, dialog, button, field, sees, submit } = await at(context, "/volumes?pool=healthy");
  await button("Create volume").click();
  await field("Name").fill("spare");
  await field("Size").fill("10.4 GiB");
  await submit();
  await button("Resize").click();
  expect(await field("New size").inputValue()).toBe("10.4 GiB");
  await field("New size").fill("10.2 GiB");
  await sees("The volume is 10.4 GiB and cannot shrink");
  await button("Cancel").click();
  await button("Take snapshot").click();
  await submit();
  await button("Revert").waitFor();
  await button("Delete").click();
  await sees("Delete its snapshots first, on the volume's page.");
  expect(await dialog.getByLabel("to confirm").count()).toBe(0);
  expect(await dialog.locator("[type=submit]").isDisabled()).toBe(true);
  expect(await accessibilityViolations(page)).toEqual([]);
  await field("Also delete the snapshots").check();
  await dialog.getByLabel("to confirm").fill("spare");
  await dialog.getByRole("button", { name: "Delete", disabled: false }).waitFor();
});

test("a quick Enter stops at a warning, and a new template leads to its list", async context => {
  const { page, expect, dialog, button, field, sees, submit } = await at(context, "/vms/kiosk?pool=healthy");
  await button("Create template").click();
  await field("Template name").pressSequentially("debian-12\n");
  await sees("Template debian-12 gets version 2.");
  expect(await dialog.count()).toBe(1);
  await field("Template name").fill("fresh");
  await submit();
  await page.getByRole("heading", { name: "Templates", level: 1 }).waitFor();
});

test("a bulk deletion lists the disks, and offers to delete them", async context => {
  const { page, expect, dialog, button } = await at(context, "/vms?pool=healthy&find=ki");
  for (const name of ["kiosk", "wiki-2"]) await page.getByRole("checkbox", { name }).check();
  await button("Delete").click();
  const lines = () =>
    dialog.getByRole("list", { name: "Consequences" }).getByRole("listitem").allInnerTexts();
  await expect.poll(lines).toEqual([expect.stringContaining("Volume kiosk-0 is kept.")]);
  await dialog.getByLabel("Also delete the disks").check();
  await expect.poll(lines).toEqual([expect.stringContaining("Volume kiosk-0 is deleted.")]);
  expect(await accessibilityViolations(page)).toEqual([]);
});

test("a host without dry runs allows the action", async context => {
  const { button, sees, submit } = await at(context, "/vms/wiki?pool=imports");
  await button("Force off").click();
  await sees("The consequences can't be listed. The host runs an older release.");
  await submit();
  await sees("Stopped.");
});

test("a NIC move waits for the guest, and vCPUs for the next boot", async context => {
  const { page, expect, button, field, sees, submit } = await at(context, "/vms/wiki/settings?pool=imports");
  await field("vCPUs").fill("7");
  await button("Save").click();
  await sees("Pending until the next boot: vCPUs.");
  await button("Edit").click();
  await field("Network").selectOption({ index: 1 });
  await submit();
  await sees("Pending until the guest accepts the change or reboots: NICs.");
  const nics = page.getByRole("list", { name: "NICs" }).getByRole("listitem");
  expect(await nics.allInnerTexts()).toEqual([
    expect.stringContaining("hot-plug pending"),
    expect.stringContaining("removed, but still in use by the guest"),
  ]);
  await button("Force unplug").click();
  await submit();
  await expect.poll(() => nics.count()).toBe(1);
});

test("the drain page of a host that is down promises nothing", async context => {
  const { page, expect, sees } = await at(context, "/hosts/h4/drain");
  await sees("h4 is not up");
  await sees("volumes are degraded");
  expect(await page.locator("main").innerText()).not.toMatch(/will migrate|replica/);
});

test("a drained host's page repeats the warning, and exiting maintenance leads there", async context => {
  const { page, button, sees, follow, submit } = await at(context, "/hosts/h3/drain?pool=drained");
  await follow("Open h3");
  await sees("Host h4 is down, so the pool would lose its quorum.");
  await sees("Do not power off the host yet.");
  await follow("View drain result");
  await sees("h3 has no VMs");
  await button("Exit maintenance").click();
  await submit();
  await page.getByRole("heading", { name: "h3", exact: true }).waitFor();
});

test("a taken name is refused before the upload, which Escape does not discard", async context => {
  const { page, expect, dialog, button, field, sees } = await at(context, "/volumes?pool=healthy");
  const taken = await page.locator("tbody a").first().innerText();
  await button("Import image").click();
  await field("File").setInputFiles({ name: "fresh.raw", mimeType: "", buffer: Buffer.alloc(1 << 20) });
  await field("Volume name").fill(taken);
  await sees("The pool already has a volume with this name");
  expect(await dialog.locator("[type=submit]").isDisabled()).toBe(true);
  await field("Volume name").fill("fresh");
  // The in-memory upload advances by timers, so it lasts as long as the clock stands.
  await page.clock.pauseAt(Date.now() + 1000);
  await page.keyboard.press("Enter");
  await sees("Import…");
  for (let times = 0; times < 3; times++) await page.keyboard.press("Escape");
  expect(await dialog.isVisible()).toBe(true);
  await page.clock.resume();
  await page.getByRole("heading", { name: "fresh", level: 1 }).waitFor();
});

test("a restore leaves a missing network to the pool", async context => {
  const { expect, dialog, button, field } = await at(context, "/vms/wiki/backups?pool=healthy");
  await button("Restore").click();
  expect(await field("Network for back").inputValue()).toBe("back");
  expect(await dialog.innerText()).not.toContain("--net");
  await field("Network for back").selectOption("");
  expect(await dialog.innerText()).toContain("--net back=");
});

test("the plan form sends only what was changed", async context => {
  const { page, expect, dialog, field } = await at(context, "/backups?pool=healthy");
  await page.getByRole("list", { name: "Plans" }).getByRole("button", { name: "Edit" }).click();
  expect(await dialog.locator("[type=submit]").isDisabled()).toBe(true);
  await field("Time").fill("03:30");
  await dialog.getByText("poolctl backup plan set nightly --at 03:30", { exact: true }).waitFor();
});

test("an ended migration has one duration, and does not say where the VM runs", async context => {
  const { page, expect, button, sees, follow, submit } = await at(context, "/vms/wiki?pool=healthy");
  await button("Migrate").click();
  await submit();
  await sees("wiki migrated to");
  const total = (await page.getByText(/ total$/).innerText()).replace(" total", "");
  expect(await page.getByText("running here").count()).toBe(0);
  await follow("Activity");
  await button("Migrations").click();
  // The list can learn of the end later than the migration's page.
  const ended = page.getByRole("row", { name: /^mig-.*done/ }).first();
  await expect.poll(() => ended.locator("[data-head=Duration]").innerText(), { timeout: 30_000 }).toBe(total);
  await button("Audit log").click();
  await page.getByLabel("Search activity").fill("nothing like this");
  await sees("No matching audit records.");
});

test("a paused VM can migrate, and a kernel is no ISO image", async context => {
  const { expect, button, field, sees, follow } = await at(context, "/vms/wiki?pool=healthy");
  await button("Pause").click();
  await sees("Paused on");
  expect(await button("Migrate").isEnabled()).toBe(true);
  await follow("ISOs");
  await sees("vmlinux-6.12");
  await follow("install a VM");
  await field("ISO image").selectOption("rescue");
  expect(await field("ISO image").innerText()).not.toContain("vmlinux");
});

test("a silence for a missing object has a warning", async context => {
  const { button, field, sees, submit } = await at(context, "/alerts?pool=healthy");
  await button("Create silence").click();
  await field("Object").fill("vm blgo");
  await submit();
  await sees("There is no vm blgo.");
});

test("the password dialog says how to reset a lost second factor", async context => {
  const { page, field, sees } = await at(context, "/settings/users?pool=healthy");
  await page.getByRole("row", { name: /^ops/ }).getByRole("button", { name: "Change password" }).click();
  await sees("To reset a lost second factor, remove the password");
  await field("Remove the password").check();
  await sees("The second factor is removed with the password.");
});
