import { createHash } from "node:crypto";
import type { Page } from "playwright-core";
import { expect } from "vitest";
import { END, header, padded } from "../src/ova/tar.ts";
import { VmdkStream } from "../src/ova/vmdk.ts";
import { WITH_DISK } from "./descriptor.ts";
import { goTo } from "./pool.ts";

async function vmdk(): Promise<Buffer> {
  const parts: Uint8Array[] = [];
  const disk = new VmdkStream(2 ** 20, async bytes => void parts.push(bytes));
  await disk.begin();
  await disk.add(0, new Uint8Array(4096).fill(7));
  await disk.finish();
  return Buffer.concat(parts);
}

export const archive = (files: Record<string, Buffer>): Buffer =>
  Buffer.concat([
    ...Object.entries(files).flatMap(([name, content]) => [
      header(name, content.length),
      content,
      new Uint8Array(padded(content.length) - content.length),
    ]),
    END,
  ]);

/** Tests the import dialog against real hosts with an incomplete, a damaged and a valid appliance. */
export async function importsAnAppliance(page: Page): Promise<void> {
  const [ovf, disk] = [Buffer.from(`\ufeff${WITH_DISK}`, "utf16le"), await vmdk()];
  const manifest = (content: Buffer) =>
    Buffer.from(`SHA256(a.vmdk)= ${createHash("sha256").update(content).digest("hex")}\n`);
  await goTo(page, "/vms");
  await page.getByRole("button", { name: "Import VMs" }).click();
  const dialog = page.getByRole("dialog");
  const choose = (name: string, files: Record<string, Buffer>) => {
    const file = { name, mimeType: "application/x-tar", buffer: archive(files) };
    return dialog.getByLabel("File", { exact: true }).setInputFiles(file);
  };
  const alert = (words: string) => dialog.getByRole("alert").getByText(words).waitFor();
  const submit = () => dialog.locator("button[type=submit]:not([aria-disabled])").click();

  await choose("incomplete.ova", { "a.ovf": ovf });
  await alert('"a.vmdk" is missing');

  await choose("damaged.ova", { "a.ovf": ovf, "a.vmdk": disk, "a.mf": manifest(ovf) });
  await dialog.getByText("power off the original VM").waitFor();
  await submit();
  await alert("differs from its checksum");

  await choose("whole.ova", { "a.ovf": ovf, "a.vmdk": disk, "a.mf": manifest(disk) });
  await dialog.getByText("vm import whole.ova").waitFor();
  await dialog.getByLabel("VM name").fill("web");
  await submit();
  await alert("already exists");
  await dialog.getByLabel("VM name").fill("legacy");
  await submit();
  await dialog.getByText("vm legacy can't boot").waitFor();
  await dialog.getByRole("button", { name: "Close" }).click();

  // The volume has its default name, so the failed attempts left no volume behind.
  await goTo(page, "/volumes/legacy-disk");
  await page.getByText("4 MiB").first().waitFor();
  await goTo(page, "/vms/legacy");
  await page
    .getByRole("navigation", { name: "Sections of legacy" })
    .getByRole("link", { name: "Settings" })
    .click();
  expect(await page.getByLabel("Hot-plug").inputValue()).toBe("pci");
}
