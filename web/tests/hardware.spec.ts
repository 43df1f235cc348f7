import type { Browser } from "playwright-core";
import { afterAll, beforeAll, type TestContext, test } from "vitest";
import { launch, visit } from "./browser.ts";

let browser: Browser;
beforeAll(async () => {
  browser = await launch();
});
afterAll(() => browser.close());

async function at(context: TestContext, path: string) {
  const { page, expect } = await visit(browser, context, `${path}?pool=imports`);
  const dialog = page.getByRole("dialog");
  const button = (name: string) => page.getByRole("button", { name, exact: true }).first();
  const field = (label: string) => dialog.getByLabel(label, { exact: true });
  const sees = (text: string) => page.getByText(text).waitFor();
  const submit = async () => {
    await dialog.locator("[type=submit]").click();
    await dialog.waitFor({ state: "detached" });
  };
  return { page, expect, button, field, sees, submit };
}

test("a NIC keeps its MAC address on another network, and a disk gets a size and model", async context => {
  const { page, button, field, sees, submit } = await at(context, "/vms/wiki/settings");
  await button("Edit").click();
  const mac = await field("MAC address").inputValue();
  const [network] = await field("Network").selectOption({ index: 1 });
  await page.getByText(`poolctl vm set wiki --nic ${mac},net=${network}`, { exact: true }).waitFor();
  await submit();
  await sees(`${network} ${mac}`);
  await button("Add NIC").click();
  await field("MAC address").fill("02:00");
  await sees("Enter a MAC address");
  await field("MAC address").fill("02:00:00:12:34:56");
  await submit();
  await sees("02:00:00:12:34:56");
  await button("Resize").click();
  await field("New size").fill("90 GiB");
  await submit();
  await sees("90 GiB, sata");
  await button("Set model").click();
  await field("Model").selectOption("pvscsi");
  await submit();
  await sees("90 GiB, pvscsi");
});

test("a VM gets a described snapshot, a tag, and a window for its screen", async context => {
  const { page, expect, button, field, sees, submit } = await at(context, "/vms/wiki/snapshots");
  await button("Take snapshot").click();
  await field("Description").fill("Known good");
  await submit();
  await sees("Known good");
  await button("Edit details").click();
  await field("Labels").fill("legacy");
  await sees("--label legacy=");
  await submit();
  await page.getByRole("link", { name: "Screen" }).click();
  const [popup] = await Promise.all([page.waitForEvent("popup"), button("Open in new window").click()]);
  await popup.locator(".console-window .display").waitFor();
  expect(await popup.getByRole("navigation").count()).toBe(0);
  await page.getByRole("link", { name: "legacy", exact: true }).click();
  await sees("1 VM found");
});

test("a VM that is being imported shows its progress, and its disks cannot be used", async context => {
  const { page, expect, button, sees } = await at(context, "/vms/kiosk");
  await sees("poolctl vm import --cutover kiosk");
  expect(await page.getByRole("img", { name: "Done: 42 %" }).count()).toBe(1);
  expect(await page.locator(".head button").allInnerTexts()).toEqual(["Edit details", "Delete"]);
  await page.locator(".tabs").getByText("Settings").click();
  for (const name of ["Resize", "Set model", "Remove", "Add disk"])
    expect(await button(name).getAttribute("title")).toContain("cutover");
  expect(await button("Edit").isEnabled()).toBe(true);
  await page.locator(".tabs").getByText("Backups").click();
  expect(await page.getByRole("button", { name: "Back up" }).first().getAttribute("title")).toContain(
    "cutover",
  );
});

test("an ISO is named after its file, unless a name was typed", async context => {
  const { expect, button, field } = await at(context, "/images");
  const choose = (name: string) =>
    field("File").setInputFiles({ name, mimeType: "", buffer: Buffer.from("x") });
  await button("Import ISO").click();
  await choose("Win11_24H2.iso");
  expect(await field("Image name").inputValue()).toBe("win11-24h2");
  expect(await button("Import").isEnabled()).toBe(true);
  await field("Image name").fill("mine");
  await choose("other.iso");
  expect(await field("Image name").inputValue()).toBe("mine");
});
