import { mkdirSync } from "node:fs";
import { dirname, join } from "node:path";
import type { Page } from "playwright-core";
import { expect } from "vitest";
import { Newcomer } from "./newcomer.ts";
import { goTo } from "./pool.ts";

/** Adds a target, backs up the VM `dns`, and restores it. */
export async function restoresABackup(page: Page): Promise<void> {
  // The directory of the configuration file is removed with the pool.
  const folder = join(dirname(process.env.POOL_CONFIG ?? ""), "nas");
  mkdirSync(folder);
  await goTo(page, "/");
  await page.getByRole("link", { name: "Backups", exact: true }).click();
  await page.getByRole("button", { name: "Add target" }).click();
  const dialog = page.getByRole("dialog");
  await dialog.getByLabel("Name").fill("nas");
  await dialog.getByLabel("Folder").fill(folder);
  const download = page.waitForEvent("download");
  await dialog.getByRole("button", { name: "Download key" }).click();
  const add = dialog.getByRole("button", { name: "Add" });
  expect(await add.isDisabled()).toBe(true);
  const keyFile = dialog.getByLabel("Key file");
  await keyFile.setInputFiles({ name: "old.key", mimeType: "text/plain", buffer: Buffer.alloc(64, "a") });
  await dialog.getByText("This file has another key").waitFor();
  expect(await add.isDisabled()).toBe(true);
  await keyFile.setInputFiles(await (await download).path());
  await add.click();
  await page.getByText("reachable from 3 of 3 hosts").waitFor();

  await goTo(page, "/vms/dns/backups");
  await page.getByRole("button", { name: "Back up now" }).click();
  await page.getByText(/kept: .*manual/).waitFor();

  await page.getByRole("link", { name: /^VMs/ }).click();
  const newcomer = new Newcomer(page);
  await newcomer.restore("dns");
  expect(newcomer.clicks).toBe(3);
  await dialog.getByRole("link", { name: "Open VM" }).click();
  await page.getByRole("heading", { name: "dns-restored", exact: true }).waitFor();
}
