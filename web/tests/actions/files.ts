import { execFileSync } from "node:child_process";
import { copyFileSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { vi } from "vitest";
import { DIRECTORY, PROBE } from "../operator.ts";

/** Command line of a lightly loaded test guest with an agent. */
export const GUEST = "wss=1M rate=4M light=1 agent=1";

export const NO_SIGNAL = new AbortController().signal;
export const ignore = (): void => undefined;

/** A disk that boots the test guest. */
export function bootableDisk(): Buffer<ArrayBuffer> {
  const [root, image] = [join(DIRECTORY, "root"), join(DIRECTORY, "disk.raw")];
  mkdirSync(join(root, "boot/extlinux"), { recursive: true });
  copyFileSync(PROBE, join(root, "boot/vmlinuz"));
  const menu = `default guest\nlabel guest\n  kernel /boot/vmlinuz\n  append ${GUEST}\n`;
  writeFileSync(join(root, "boot/extlinux/extlinux.conf"), menu);
  execFileSync("mkfs.ext4", ["-q", "-F", "-O", "^has_journal", "-d", root, image, "4M"]);
  return readFileSync(image);
}

/** Runs a function that saves a file, by download or file picker, and returns the file's content. */
export async function savedBy(save: () => Promise<unknown>): Promise<Buffer> {
  let file = Buffer.alloc(0);
  const write = ({ position, data }: { position: number; data: Uint8Array }) => {
    file = Buffer.concat([file], Math.max(file.length, position + data.length));
    file.set(data, position);
  };
  const createWritable = () => ({ write, close: ignore, abort: async () => undefined });
  vi.stubGlobal("showSaveFilePicker", () => ({ createWritable }));
  const link = { href: "", click: ignore };
  vi.stubGlobal("document", { createElement: () => link });
  await save();
  return link.href ? Buffer.from(await (await fetch(link.href)).arrayBuffer()) : file;
}
