import type { Browser } from "playwright-core";
import { afterAll, beforeAll, test } from "vitest";
import { accessibilityViolations, IS_LONG, launch, visit } from "./browser.ts";

let browser: Browser;
beforeAll(async () => {
  browser = await launch();
});
afterAll(() => browser.close());

test("VMs are found by selector and address, labelled together, and protected", async context => {
  const { page, errors, expect } = await visit(browser, context, "/vms?pool=healthy&find=erp+tier%3Ddb");
  const dialog = page.getByRole("dialog");
  await page.getByLabel("Select all VMs").check();
  await page.getByRole("searchbox").fill("kiosk");
  await page.getByLabel("Select kiosk").check();
  await page.getByRole("button", { name: "Label", exact: true }).click();
  await dialog.getByLabel("Labels").fill("team=shop env-");
  await page.keyboard.press("Enter");
  await page.getByText("Label: 2 of 2 done").waitFor();
  await page.getByRole("searchbox").fill("team in (shop, web),!env");
  await page.getByText("2 VMs found").waitFor();

  const address = await page
    .getByRole("row", { name: "kiosk" })
    .getByText(/^10\.20\./)
    .innerText();
  await page.getByLabel("Find a VM").fill(address);
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: "Edit details" }).click();
  await dialog.getByLabel("Description").fill("<b>Lobby</b>");
  await dialog.getByLabel("Protect").check();
  await dialog.getByRole("button", { name: "Save" }).click();
  await page.locator(".description").getByText("<b>Lobby</b>").waitFor();
  expect(await page.getByRole("button", { name: "Delete" }).getAttribute("title")).toContain(
    "kiosk is protected",
  );
  expect(errors).toEqual([]);
});

test.runIf(IS_LONG)(
  "the form of a new VM saves keys, and keeps the password out of its command",
  async context => {
    const { page, errors, expect } = await visit(browser, context, "/vms/new?pool=healthy");
    const dialog = page.getByRole("dialog");
    await page.getByRole("button", { name: "Delete" }).click();
    await dialog.getByRole("button", { name: "Delete" }).click();
    await page.getByLabel("SSH keys", { exact: true }).fill(`ssh-ed25519 ${"A".repeat(68)} Ann@desk`);
    await page.getByRole("button", { name: "Save key" }).click();
    await dialog.getByRole("button", { name: "Save key" }).click();
    await page.getByRole("checkbox", { name: "ann-desk", checked: true }).waitFor();
    await page.getByLabel("Password").fill("correct horse");
    for (const name of ["Add disk", "Add NIC"]) await page.getByRole("button", { name }).click();
    for (const fold of await page.locator("summary").all()) await fold.click();
    await page.getByLabel("Start on host").selectOption("h2");
    await page
      .getByText("--disk 20GiB --net lan --net lan --saved-key ann-desk --password-file - --host h2")
      .waitFor();
    expect(await accessibilityViolations(page)).toEqual([]);
    expect(errors).toEqual([]);
  },
);

test.runIf(IS_LONG)(
  "a running VM shows a week of metrics and a console window, and leads to its clone",
  async context => {
    const { page, errors, expect } = await visit(browser, context, "/vms/wiki?pool=healthy");
    await page.getByRole("button", { name: "Week" }).click();
    await page
      .locator(".axis-x")
      .first()
      .getByText(/^\d+ \w+$/)
      .nth(5)
      .waitFor();
    await page.getByRole("link", { name: "Console" }).click();
    const opening = page.waitForEvent("popup");
    await page.getByRole("button", { name: "Open in new window" }).click();
    const popup = await opening;
    await popup.getByRole("button", { name: "Full screen" }).click();
    await popup.locator(":fullscreen .xterm").waitFor();
    expect(await popup.getByRole("navigation").count()).toBe(0);
    await popup.close();
    await page.getByRole("button", { name: "Clone" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Clone" }).click();
    await page.getByRole("heading", { name: "wiki-copy" }).waitFor();
    expect(errors).toEqual([]);
  },
);
