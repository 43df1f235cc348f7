import type { Page } from "playwright-core";
import { expect } from "vitest";
import { accessibilityViolations } from "./browser.ts";
import { poolctl } from "./operator.ts";
import { goTo } from "./pool.ts";

const POLL = { timeout: 50_000, interval: 200 };

/** Creates a VM from the CD of `tests/src/guest/grub.rs`, and uses its screen before and after a migration. */
export async function installsFromIso(page: Page): Promise<void> {
  const press = (name: string) => page.getByRole("button", { name, exact: true }).click();
  const shows = (text: string) => expect.poll(() => poolctl("console", "log", "desk"), POLL).toContain(text);
  await goTo(page, "/vms/new?iso");
  for (const [label, value] of Object.entries({ Name: "desk", vCPUs: "1", Memory: "64 MiB", Disk: "16 MiB" }))
    await page.getByLabel(label, { exact: true }).fill(value);
  await press("Import ISO");
  await page.getByLabel("File", { exact: true }).setInputFiles(process.env.POOL_ISO ?? "");
  await page.getByLabel("Image name").fill("grub");
  await press("Import");
  await page.getByRole("dialog").waitFor({ state: "detached" });
  await press("Create");

  const screen = page.getByRole("application", { name: "Screen of desk" });
  const isBlue = () =>
    screen.evaluate((canvas: HTMLCanvasElement) => {
      const [red = 0, , blue = 0] = canvas.getContext("2d")?.getImageData(400, 300, 1, 1).data ?? [];
      return blue > red + 100;
    });
  await expect.poll(isBlue, POLL).toBe(true);
  await shows("Type a line.");
  await press("Send text");
  await page.getByLabel("Text", { exact: true }).fill("Zes!\n");
  await page.getByLabel("Keyboard layout").selectOption("de");
  await press("Send");
  // GRUB has the US layout, whose Y is the German Z.
  await shows("You typed <Yes!>");
  expect(await accessibilityViolations(page)).toEqual([]);

  const before = await screen.elementHandle();
  poolctl("vm", "migrate", "desk");
  await before?.waitForElementState("hidden");
  await expect.poll(isBlue, POLL).toBe(true);
  await page.keyboard.press("Enter");
  await shows("You typed <>");
  expect(poolctl("event", "audit").match(/vm\.screen/g)).toHaveLength(1);
  poolctl("vm", "stop", "desk", "--force");
  await page.getByRole("button", { name: "Start and watch the boot" }).waitFor();
  poolctl("vm", "delete", "desk", "--disks");
}
