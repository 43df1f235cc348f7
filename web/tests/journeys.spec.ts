import type { Browser } from "playwright-core";
import { afterAll, beforeAll, inject, type TestContext, test } from "vitest";
import { HOSTILE } from "../src/fake/names.ts";
import { catchFile, IS_LONG, launch, visit } from "./browser.ts";
import { Newcomer } from "./newcomer.ts";

let browser: Browser;
beforeAll(async () => {
  browser = await launch();
});
afterAll(() => browser.close());

const at = (context: TestContext, path: string) => visit(browser, context, path);

test("a new user completes three tasks in at most 15 clicks", async context => {
  const { page, errors, expect } = await at(context, "/?pool=usual");
  const newcomer = new Newcomer(page);
  await newcomer.create("hello");
  await newcomer.migrate("hello");
  expect(await newcomer.whyDegraded()).toContain("h4 is lost");
  expect(newcomer.clicks).toBeLessThanOrEqual(15);
  expect(errors).toEqual([]);
});

test("a newcomer creates a VM and learns how to log in", async context => {
  const { page, errors, expect } = await at(context, "/?pool=healthy");
  await page.getByRole("link", { name: "Create VM" }).first().click();
  await page.getByLabel("Name").fill("erp-db");
  await page.getByText("There is a VM erp-db already").first().waitFor();
  await page.getByLabel("Name").fill("hello");
  await page.getByLabel("SSH keys").fill(`ssh-ed25519 ${"A".repeat(68)} ann@laptop`);
  await page.getByRole("button", { name: "Create", exact: true }).click();
  await page.getByText("ssh debian@10.20.0.15").waitFor();
  expect(new URL(page.url()).pathname).toBe("/vms/hello");
  expect(errors).toEqual([]);
});

test.runIf(IS_LONG)(
  "a VM is migrated with its button, and the page follows the migration to the end",
  async context => {
    const { page } = await at(context, "/vms/dns-1?pool=healthy");
    await page.getByRole("button", { name: "Migrate" }).click();
    const dialog = page.getByRole("dialog");
    await dialog.getByText("poolctl vm migrate dns-1").waitFor({ state: "attached" });
    await dialog.getByRole("radio", { name: /h2/ }).check();
    await dialog.getByRole("button", { name: "Migrate" }).click();
    await page.getByRole("heading", { name: "Migrating dns-1 to h2" }).waitFor();
    await page.getByRole("heading", { name: "dns-1 migrated to h2" }).waitFor();
    await page.getByText("Memory sample verified").waitFor();
  },
);

test("a VM is migrated by dragging, and hosts show whether it fits", async context => {
  const { page } = await at(context, "/?pool=healthy");
  const vm = page.getByRole("button", { name: /^wiki, / });
  const target = page.getByRole("toolbar", { name: "VMs on h4" });
  const from = await vm.boundingBox();
  const to = await target.boundingBox();
  if (!from || !to) throw new Error("the hosts are out of sight");
  await page.mouse.move(from.x + from.width / 2, from.y + 15);
  await page.mouse.down();
  await page.mouse.move(to.x + 100, to.y + 15, { steps: 5 });
  await target.getByText("Fits").waitFor();
  await page.mouse.move(to.x + 110, to.y + 15);
  await page.mouse.up();
  const dialog = page.getByRole("dialog");
  await dialog.getByRole("radio", { name: /h4/, checked: true }).waitFor();
  await dialog.getByText("Advanced").click();
  await dialog.getByLabel("Migration policy").selectOption("post-copy");
  await dialog.getByText("the VM reboots").waitFor();
  const command = "poolctl vm migrate wiki --to h4 --policy post-copy";
  await dialog.getByText(command).waitFor({ state: "attached" });
  await dialog.getByRole("button", { name: "Migrate" }).click();
  await page.getByRole("heading", { name: "Migrating wiki to h4" }).waitFor();
  await page.getByText(command).waitFor();
});

test("an uploaded image becomes a volume, and a downloaded image becomes a template", async context => {
  const { page, errors, expect } = await at(context, "/volumes?pool=healthy");
  await page.getByRole("button", { name: "Import image" }).click();
  const dialog = page.getByRole("dialog");
  const image = { name: "disk.raw", mimeType: "application/octet-stream", buffer: Buffer.alloc(1 << 20) };
  await dialog.getByLabel("File").setInputFiles(image);
  await dialog.getByLabel("Volume name").fill("archive-2");
  await dialog.getByRole("button", { name: "Import" }).click();
  await dialog.getByText("Sent").waitFor();
  await page.waitForURL(/\/volumes\/archive-2$/);
  await page.getByRole("button", { name: "Create VM from volume" }).click();
  await dialog.getByLabel("VM name").fill("shelf");
  await dialog.getByRole("button", { name: "Create VM from volume" }).click();
  await page.waitForURL(/\/vms\/shelf$/);
  await page.getByRole("link", { name: "archive-2" }).waitFor();
  const parts = page.getByRole("navigation", { name: "Sections of shelf" });
  await parts.getByRole("link", { name: "Settings" }).click();
  // The VM supports hot-plug.
  expect(await page.getByLabel("Hot-plug").inputValue()).toBe("pci");

  await page.getByRole("link", { name: "Templates" }).click();
  await page.getByRole("button", { name: "Import image" }).click();
  await dialog.getByRole("radio", { name: /^Download/ }).check();
  await dialog.getByLabel("Image URL").fill("https://images.example.org/disk.qcow2");
  await dialog.getByLabel("Template name").fill("golden");
  await dialog.getByRole("button", { name: "Import" }).click();
  await dialog.getByText("Downloaded").waitFor();
  await dialog.waitFor({ state: "detached" });
  expect(errors).toEqual([]);
});

test("a volume is resized, cloned from a snapshot, and attached to a VM", async context => {
  const { page, errors, expect } = await at(context, "/volumes/wiki-0?pool=healthy");
  const dialog = page.getByRole("dialog");
  await page.getByRole("button", { name: "Resize" }).click();
  await dialog.getByLabel("New size").fill("1 GiB");
  await dialog.getByText("cannot shrink").waitFor();
  await dialog.getByLabel("New size").fill("40 GiB");
  await dialog.getByRole("button", { name: "Resize" }).click();
  await page.getByText("40 GiB", { exact: true }).waitFor();

  await page.getByRole("button", { name: "Clone" }).click();
  await dialog.getByLabel("New volume name").fill("wiki-before");
  const copyAll = dialog.getByLabel("Full clone");
  await copyAll.check();
  await dialog.getByText("poolctl volume clone wiki-0@before-upgrade wiki-before --full").waitFor();
  await copyAll.uncheck();
  await dialog.getByRole("button", { name: "Clone" }).click();
  await page.getByRole("list", { name: "Clones" }).getByRole("link", { name: "wiki-before" }).waitFor();

  await page.getByRole("link", { name: /^VMs/ }).click();
  await page.getByRole("searchbox", { name: "Search VMs" }).fill("kiosk");
  await page.getByRole("link", { name: "kiosk", exact: true }).click();
  await page
    .getByRole("navigation", { name: "Sections of kiosk" })
    .getByRole("link", { name: "Settings" })
    .click();
  await page.getByLabel("HA priority").waitFor();
  await page.getByRole("button", { name: "Add disk" }).click();
  await dialog.getByLabel("Volume").selectOption("wiki-before");
  await dialog.getByRole("button", { name: "Add disk" }).click();
  const disk = page.getByRole("listitem").filter({ hasText: "wiki-before" });
  await disk.getByRole("button", { name: "Remove" }).click();
  await dialog.getByRole("button", { name: "Remove" }).click();
  await disk.waitFor({ state: "detached" });
  expect(errors).toEqual([]);
});

test("a VM is suspended, and continues on a host or boots instead", async context => {
  const { page, errors, expect } = await at(context, "/vms/wiki?pool=healthy");
  const dialog = page.getByRole("dialog");
  const suspend = async () => {
    await page.getByRole("button", { name: "Suspend" }).click();
    await dialog.getByText("poolctl vm suspend wiki").waitFor({ state: "attached" });
    await dialog.getByRole("button", { name: "Suspend" }).click();
    await page.getByText(/^\s*Suspended:/).waitFor();
  };
  await suspend();
  await page.getByRole("button", { name: "Resume on host" }).click();
  await dialog.getByLabel("Host").selectOption("h4");
  await dialog.getByText("poolctl vm resume wiki --to h4").waitFor();
  await dialog.getByRole("button", { name: "Resume on host" }).click();
  await page.getByText("Running on h4").waitFor();
  await suspend();
  await page.getByRole("button", { name: "Discard memory and boot" }).click();
  await dialog.getByText("The saved memory is discarded").waitFor();
  await dialog.getByRole("button", { name: "Discard memory and boot" }).click();
  await page.getByText("Running on").waitFor();
  expect(errors).toEqual([]);
});

test("a VM is reverted to a snapshot with memory, and its previous state is kept", async context => {
  const { page, errors, expect } = await at(context, "/vms/wiki/snapshots?pool=healthy");
  const dialog = page.getByRole("dialog");
  const row = (name: string) => page.getByRole("listitem").filter({ hasText: name });
  await page.getByRole("button", { name: "Take snapshot" }).click();
  await dialog.getByLabel("Name").fill("monday");
  await dialog.getByLabel("Include memory").check();
  await dialog.getByText("poolctl vm snapshot wiki monday --memory").waitFor();
  await dialog.getByRole("button", { name: "Take snapshot" }).click();
  await row("monday").getByText("Disks and memory").waitFor();
  const revert = row("monday").getByRole("button", { name: "Revert" });
  await revert.click();
  await dialog.getByText("The VM is forced off first").waitFor();
  await dialog.getByLabel("Start the VM afterwards").uncheck();
  await dialog.getByRole("button", { name: "Revert" }).click();
  await page.getByText(/^\s*Suspended:/).waitFor();
  await row("before-revert").getByText("expires").waitFor();

  await row("before-upgrade").getByRole("button", { name: "Delete" }).click();
  await dialog.getByRole("textbox").fill("wiki@before-upgrade");
  await dialog.getByRole("button", { name: "Delete" }).click();
  await row("before-upgrade").waitFor({ state: "detached" });
  expect(errors).toEqual([]);
});

test("a disk is hot-plugged, and force-unplugged while the guest still uses it", async context => {
  const { page, errors, expect } = await at(context, "/volumes?pool=healthy");
  const dialog = page.getByRole("dialog");
  await page.getByRole("button", { name: "Create volume" }).click();
  await dialog.getByLabel("Name").fill("more");
  await dialog.getByRole("button", { name: "Create" }).click();
  await page.waitForURL(/\/volumes\/more$/);
  await page.getByRole("link", { name: /^VMs/ }).click();
  await page.getByRole("searchbox", { name: "Search VMs" }).fill("wiki");
  await page.getByRole("link", { name: "wiki", exact: true }).click();
  const parts = page.getByRole("navigation", { name: "Sections of wiki" });
  await page.getByText("Debian GNU/Linux 12").waitFor();
  await page.getByRole("button", { name: "Set guest credentials" }).click();
  await dialog.getByLabel("SSH keys").fill("-----BEGIN OPENSSH PRIVATE KEY-----");
  await dialog.getByText("This is a private key").waitFor();
  await dialog.getByRole("radio", { name: /Password/ }).check();
  await dialog.getByLabel("New password").fill("correct horse");
  await dialog.getByText("poolctl vm password wiki debian").waitFor();
  await dialog.getByRole("button", { name: "Save" }).click();
  await dialog.waitFor({ state: "detached" });
  await parts.getByRole("link", { name: "Settings" }).click();
  await page.getByLabel("Maximum memory").waitFor();
  await page.getByRole("button", { name: "Add disk" }).click();
  await dialog.getByLabel("Volume").selectOption("more");
  await dialog.getByRole("button", { name: "Add disk" }).click();
  const disk = page.getByRole("list", { name: "Disks" }).getByRole("listitem").filter({ hasText: "more" });
  await disk.getByRole("button", { name: "Remove" }).click();
  await dialog.getByRole("button", { name: "Remove" }).click();
  await disk.getByText("still in use by the guest").waitFor();
  await page.getByRole("button", { name: "Force unplug" }).click();
  await dialog.getByText("poolctl vm set wiki --force").waitFor({ state: "attached" });
  await dialog.getByRole("button", { name: "Force unplug" }).click();
  await disk.waitFor({ state: "detached" });
  expect(errors).toEqual([]);
});

test("the VMs of a group stop and start in order", async context => {
  const { page, errors, expect } = await at(context, "/settings/placement?pool=healthy");
  const dialog = page.getByRole("dialog");
  const group = page.getByRole("listitem").filter({ hasText: "lab-1, then lab-2" });
  await group.getByRole("button", { name: "Stop" }).click();
  await dialog.getByText("lab-2 and lab-1").waitFor();
  await dialog.getByRole("button", { name: "Stop" }).click();
  await page.getByRole("link", { name: /^VMs/ }).click();
  await page.getByRole("searchbox", { name: "Search VMs" }).fill("lab-");
  const off = page.locator("tbody tr").filter({ hasText: "stopped" });
  await expect.poll(() => off.count(), { timeout: 15_000 }).toBe(2);
  await page.getByRole("link", { name: "Settings" }).click();
  await page.getByRole("link", { name: "Placement" }).click();
  await group.getByRole("button", { name: "Start" }).click();
  await dialog.getByText("poolctl group start lab").waitFor({ state: "attached" });
  await dialog.getByRole("button", { name: "Start" }).click();
  await dialog.waitFor({ state: "detached" });
  expect(errors).toEqual([]);
});

test("a VM is exported as an appliance and imported again", async context => {
  const { page, errors, expect } = await at(context, "/vms/kiosk?pool=healthy");
  const dialog = page.getByRole("dialog");
  const file = await catchFile(page);
  await page.getByRole("button", { name: "Export" }).click();
  const warning = dialog.getByText("Warning: the appliance has no MAC addresses");
  await warning.waitFor();
  await dialog.getByLabel("Keep MAC addresses").check();
  await warning.waitFor({ state: "detached" });
  await dialog.getByRole("button", { name: "Save file" }).click();
  await dialog.waitFor({ state: "detached" });
  // Unwritten ranges read as zeros, as in a file.
  const saved = await file.evaluate(bytes => Array.from(bytes, byte => byte ?? 0));
  expect(Buffer.from(saved).toString("latin1")).toMatch(/^kiosk\.ovf.*kiosk-disk1\.vmdk/s);

  await page.getByRole("link", { name: /^VMs/ }).click();
  await page.getByRole("button", { name: "Import VMs" }).click();
  const appliance = { name: "kiosk.ova", mimeType: "application/x-tar", buffer: Buffer.from(saved) };
  await dialog.getByLabel("File").setInputFiles(appliance);
  // The in-memory pool does not parse the file. The tests with real hosts cover its content and name conflicts.
  await dialog.getByLabel("VM name").fill("kiosk-2");
  await dialog.getByText("poolctl vm import kiosk.ova --name kiosk-2 --net kiosk=lan").waitFor();
  await dialog.getByRole("button", { name: "Import" }).click();
  await page.waitForURL(/\/vms\/kiosk-2$/);
  expect(errors).toEqual([]);
});

test("names in an appliance are shown as text, and other files are rejected with a reason", async context => {
  const { page, errors, expect } = await at(context, "/vms?pool=healthy");
  await page.getByRole("button", { name: "Import VMs" }).click();
  const dialog = page.getByRole("dialog");
  const choose = (name: string) => {
    const file = { name, mimeType: "application/x-tar", buffer: Buffer.alloc(4096) };
    return dialog.getByLabel("File", { exact: true }).setInputFiles(file);
  };
  await choose("disk.raw");
  await dialog.getByRole("alert").getByText("It is not an appliance").waitFor();
  await choose(`${HOSTILE[0]}.ova`);
  await dialog.getByRole("listitem").getByText("<img src=x").waitFor();
  await dialog.getByLabel("Network for constructor").waitFor();
  expect(await page.locator("img").count()).toBe(0);
  expect(await page.title()).toMatch(/^VMs/);
  expect(errors).toEqual([]);
});

test("an admin adds a host, a group and a cluster, and revokes tokens", async context => {
  const { page, errors, expect } = await at(context, "/?pool=healthy");
  const dialog = page.getByRole("dialog");
  await page.getByRole("button", { name: "Add host" }).click();
  await dialog.getByText("poold join --data").waitFor();
  await dialog.getByRole("button", { name: "Close" }).click();

  await page.getByRole("link", { name: "Settings" }).click();
  await page.getByRole("link", { name: "Placement" }).click();
  await page.getByRole("button", { name: "Create group" }).click();
  await dialog.getByLabel("Name").fill("dns");
  for (const vm of ["dns-1", "dns-2"]) await dialog.getByLabel(vm).check();
  await dialog.getByText("poolctl group create dns --rule apart --vm dns-1 --vm dns-2").waitFor();
  await dialog.getByRole("button", { name: "Create" }).click();
  await page.getByRole("listitem").filter({ hasText: "dns-1 and dns-2" }).waitFor();

  await page.getByRole("button", { name: "Create cluster" }).click();
  await dialog.getByLabel("Name").fill("newer");
  await dialog.getByRole("button", { name: "Create cluster" }).click();
  const clusters = page.getByRole("list", { name: "Clusters" });
  const cluster = clusters.getByRole("listitem").filter({ hasText: "newer" });
  await cluster.getByRole("button", { name: "Add VM" }).click();
  await dialog.getByLabel("VM").selectOption("kiosk");
  await dialog.getByText("poolctl cluster add newer --vm kiosk").waitFor();
  await dialog.getByRole("button", { name: "Add VM" }).click();
  await cluster.getByText("1 VM").waitFor();

  const revoke = async (tokens: string, effect: string) => {
    await page.getByLabel(tokens).getByRole("button", { name: "Revoke" }).click();
    await dialog.getByText(effect).waitFor();
    await dialog.getByRole("button", { name: "Revoke" }).click();
  };
  await page.getByRole("link", { name: /^Hosts/ }).click();
  await page.getByLabel("Simultaneous failures").selectOption("3");
  await page.getByText("If 3 more voters failed").waitFor();
  await revoke("Join tokens", "can no longer be used to join");
  await page.getByText("No unused join tokens.").waitFor();
  await page.getByRole("link", { name: "Settings" }).click();
  await page.getByRole("link", { name: "Users and tokens" }).click();
  await revoke("Access tokens", "Programs that use this token");
  await page.getByText("A token lets a program act as a user").waitFor();
  expect(errors).toEqual([]);
});

test("a recovery hold is released from the Pool page", async context => {
  const { page } = await at(context, "/?pool=held");
  await page.getByText("HA recovery is on hold").waitFor();
  await page.getByRole("button", { name: "Resume HA" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Resume HA" }).click();
  await page.getByText("HA recovery is on hold").waitFor({ state: "detached" });
});

test("an irreversible action requires typing the full name", async context => {
  const { page, expect } = await at(context, "/vms/kiosk?pool=healthy");
  const start = page.getByRole("button", { name: "Start", exact: true });
  expect(await start.getAttribute("title")).toBe("poolctl vm start kiosk");
  await page.getByRole("button", { name: "Delete" }).click();
  const dialog = page.getByRole("dialog");
  const yes = dialog.getByRole("button", { name: "Delete" });
  await dialog.getByRole("textbox").fill("kios");
  expect(await yes.getAttribute("aria-disabled")).toBe("true");
  await dialog.getByRole("textbox").fill("kiosk");
  await yes.click();
  await page.waitForURL("**/vms");
  await page.getByRole("link", { name: "kiosk" }).waitFor({ state: "detached" });
});

test.runIf(IS_LONG)("a drain lists the VMs that cannot migrate, and migrates the others", async context => {
  const { page } = await at(context, "/hosts/h3?pool=healthy");
  await page.getByRole("button", { name: "Drain" }).click();
  await page.getByText("Only h3 has its network").waitFor();
  await page.getByRole("button", { name: "Migrate other VMs" }).click();
  await page.getByRole("heading", { name: "Draining h3" }).waitFor();
  await page.getByText("%").first().waitFor();
});

test("hostile names are shown as text and never executed", async context => {
  const { page, errors, expect } = await at(context, "/?pool=hostile");
  for (const path of ["/", "/vms", "/activity", "/hosts/h5", "/volumes", "/networks"]) {
    await page.goto(inject("fake") + path);
    await page.getByRole("heading", { level: 1 }).waitFor();
    expect(await page.title()).not.toContain("owned");
  }
  await page.goto(`${inject("fake")}/vms`);
  for (const name of HOSTILE) {
    // With "=", a word would be a label selector.
    await page.getByRole("searchbox").fill(name.slice(0, 30).replaceAll("=", " "));
    const link = page.locator("tbody a").first();
    await link.click();
    // The VM's page opens, whatever special characters its name has.
    await page.getByRole("navigation", { name: /Sections of/ }).waitFor();
    expect(await page.title()).not.toMatch(/^owned/);
    await page.goBack();
  }
  expect(await page.locator("img, iframe, main script").count()).toBe(0);
  expect(errors).toEqual([]);
});

test("hostile guest output is shown as text and never executed", async context => {
  const { page, errors, expect } = await at(context, "/vms/wiki/console?pool=hostile");
  let questions = 0;
  page.on("dialog", dialog => {
    questions += 1;
    void dialog.dismiss();
  });
  const terminal = page.locator(".xterm-accessibility-tree");
  await expect.poll(() => terminal.innerText(), { timeout: 15_000 }).toContain("<script>");
  // Clicking the guest's link must do nothing.
  const screen = await page.locator(".xterm-screen").boundingBox();
  if (!screen) throw new Error("the terminal is out of sight");
  await page.mouse.move(screen.x + 40, screen.y + 8);
  await page.mouse.move(screen.x + 60, screen.y + 8);
  await page.locator(".xterm-cursor-pointer").waitFor();
  await page.mouse.click(screen.x + 60, screen.y + 8);
  // Any terminal reply to queries in the log would appear before this input.
  await page.keyboard.type("typed");
  await expect.poll(() => terminal.innerText(), { timeout: 15_000 }).toContain("$ typed");
  expect(await page.title()).toMatch(/^wiki/);
  expect([questions, page.context().pages().length]).toEqual([0, 1]);
  expect(errors).toEqual([]);
});

test("the console switches between previous and current output", async context => {
  const { page, errors, expect } = await at(context, "/vms/wiki/console?pool=healthy");
  const terminal = page.locator(".xterm-accessibility-tree");
  const shows = (text: string) =>
    expect.poll(() => terminal.innerText(), { timeout: 15_000 }).toContain(text);
  await shows("login:");
  const past = page.getByRole("button", { name: "Previous output" });
  expect(await past.getAttribute("title")).toBe("poolctl console log wiki --previous");
  await past.click();
  await shows("Restarting system");
  await page.getByRole("button", { name: "Current output" }).click();
  await shows("login:");
  expect(errors).toEqual([]);
});

test("two thousand VMs are searched without making them all", async context => {
  const { page, expect } = await at(context, "/vms?pool=large");
  await page.getByText("desk-1", { exact: true }).waitFor();
  expect(await page.locator("tbody tr").count()).toBeLessThan(100);
  await page.getByRole("searchbox").fill("desk-1950");
  await page.getByText("1 VM found").waitFor();
  await page.getByRole("link", { name: "desk-1950" }).waitFor();
});

test("a disabled button names the required role", async context => {
  const { page, expect } = await at(context, "/vms/erp-db?pool=viewer");
  const stop = page.getByRole("button", { name: "Stop" });
  await page.getByText("guest").first().waitFor();
  expect(await stop.getAttribute("title")).toBe("Requires the operator role");
  await stop.click({ force: true });
  expect(await page.getByRole("dialog").count()).toBe(0);
  await page.getByRole("link", { name: "Activity", exact: true }).click();
  const audit = page.getByRole("button", { name: "Audit log" });
  expect(await audit.getAttribute("title")).toBe("Requires the admin role");
});

test("a login asks for the code when the user has one", async context => {
  const { page } = await at(context, "/?pool=login");
  await page.getByLabel("User").fill("ann");
  await page.getByLabel("Password").fill("wrong");
  await page.getByRole("button", { name: "Log in" }).click();
  await page.getByRole("alert").getByText("wrong").waitFor();
  await page.getByLabel("Password").fill("correct horse");
  await page.getByRole("button", { name: "Log in" }).click();
  await page.getByLabel("Code").fill("123456");
  await page.getByRole("button", { name: "Log in" }).click();
  await page.getByRole("heading", { name: /VMs running/ }).waitFor();
});

test("a link with another user's session does not replace the current session", async context => {
  const { page } = await at(context, "/?pool=viewer#pass=of-ann");
  await page.getByRole("heading", { name: "Continue as ann?" }).waitFor();
  await page.getByText("You are logged in as guest").waitFor();
  await page.getByRole("button", { name: "Continue as ann" }).waitFor();
  await page.getByRole("button", { name: "Stay logged in as guest" }).click();
  await page.getByRole("heading", { name: /VMs running/ }).waitFor();
});

test("a host that stops responding is named, with the age of the data", async context => {
  const { page } = await at(context, "/?pool=silent");
  await page.getByText("h1 is not responding").waitFor();
  await page.getByText("The data shown is from").waitFor();
});

test("the keyboard reaches everything in a bar of VMs", async context => {
  const { page } = await at(context, "/?pool=healthy");
  await page.getByRole("button", { name: /^erp-db, / }).focus();
  await page.keyboard.press("ArrowRight");
  await page.keyboard.press("Enter");
  await page.getByText("16 GiB on h1").waitFor();
  await page.keyboard.press("/");
  await page.keyboard.type("wareh");
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "warehouse", exact: true }).waitFor();
});
