import { execFileSync } from "node:child_process";
import { expect, test } from "vitest";
import { CLUSTER_BYTES, Qcow2 } from "./qcow2.ts";
import { type Bytes, END, header, padded } from "./tar.ts";
import { GRAIN_BYTES, VmdkStream } from "./vmdk.ts";

const encoded = (text: string): Bytes => new Uint8Array(new TextEncoder().encode(text));

test("an archive has the files that were put into it", () => {
  const files = ["web.ovf", "web-disk1.vmdk"].map(name => ({ name, content: encoded(`content of ${name}`) }));
  const parts = files.flatMap(({ name, content }) => [
    header(name, content.length),
    content,
    new Uint8Array(padded(content.length) - content.length),
  ]);
  const input = Buffer.concat([...parts, END]);
  const tar = (...words: string[]) => execFileSync("tar", words, { input, encoding: "utf8" });
  expect(tar("-tf", "-")).toBe("web.ovf\nweb-disk1.vmdk\n");
  expect(tar("-xOf", "-", "web-disk1.vmdk")).toBe("content of web-disk1.vmdk");
});

test("lengths that eight digits have no room for are numbers of their own", () => {
  expect([...header("a", 2 ** 33).subarray(124, 136)]).toEqual([0x80, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0]);
});

/** Reads a grain as the `images` crate does: through the footer, the grain directory and a grain table. */
async function grainOf(image: Bytes, number: number): Promise<Bytes | undefined> {
  const view = new DataView(image.buffer);
  const footer = image.length - 2 * 512;
  expect(new TextDecoder().decode(image.subarray(footer, footer + 4))).toBe("KDMV");
  const directory = Number(view.getBigUint64(footer + 56, true)) * 512;
  const table = view.getUint32(directory + 4 * Math.floor(number / 512), true) * 512;
  const place = table && view.getUint32(table + 4 * (number % 512), true) * 512;
  if (!place) return undefined;
  expect(Number(view.getBigUint64(place, true))).toBe(number * 128);
  const packed = image.slice(place + 12, place + 12 + view.getUint32(place + 8, true));
  const stream = new Blob([packed]).stream().pipeThrough(new DecompressionStream("deflate"));
  return new Uint8Array(await new Response(stream).arrayBuffer());
}

test("a disk can be read back from its image, and zeros take no space", async () => {
  const parts: Bytes[] = [];
  const size = 100 * 2 ** 20;
  const disk = new VmdkStream(size, async bytes => {
    parts.push(bytes);
  });
  await disk.begin();
  await disk.add(4096, encoded("first"));
  // This write crosses a grain boundary in another grain table.
  const far = 700 * GRAIN_BYTES - 3;
  await disk.add(far, encoded("second"));
  await disk.finish();
  const image: Bytes = new Uint8Array(await new Blob(parts).arrayBuffer());
  expect(image.length).toBeLessThan(2 ** 18);
  const text = async (number: number, from: number, to: number) =>
    new TextDecoder().decode((await grainOf(image, number))?.subarray(from, to));
  expect(await text(0, 4096, 4101)).toBe("first");
  expect(await text(699, GRAIN_BYTES - 3, GRAIN_BYTES)).toBe("sec");
  expect(await text(700, 0, 3)).toBe("ond");
  expect(await grainOf(image, 1)).toBeUndefined();
  expect(await grainOf(image, 1599)).toBeUndefined();
  await expect(disk.add(0, encoded("late"))).rejects.toThrow("wrong place");
});

test("a disk is found again in a qcow2 image, and zeros take no place", async () => {
  const image: Bytes = new Uint8Array(16 * CLUSTER_BYTES);
  let end = 0;
  const size = 2 ** 30;
  const disk = new Qcow2(size, async (position, bytes) => {
    image.set(bytes, position);
    end = Math.max(end, position + bytes.length);
  });
  await disk.add(4096, encoded("first"));
  // This write crosses a cluster boundary in another L2 table.
  const far = 9000 * CLUSTER_BYTES - 3;
  await disk.add(far, encoded("second"));
  await disk.add(9500 * CLUSTER_BYTES, new Uint8Array(CLUSTER_BYTES));
  await disk.finish();
  // The header, three data clusters, two L2 tables, the L1 table, a refcount block and the refcount table.
  expect(end).toBe(9 * CLUSTER_BYTES);
  const view = new DataView(image.buffer);
  const number = (at: number) => Number(view.getBigUint64(at));
  expect([view.getUint32(0), view.getUint32(4), number(24)]).toEqual([0x514649fb, 3, size]);
  // Mask out the flag bits of a table entry.
  const place = (at: number) => Number(view.getBigUint64(at) & 0x00ff_ffff_ffff_fe00n);
  const text = (offset: number, length: number) => {
    const cluster = Math.floor(offset / CLUSTER_BYTES);
    const table = place(number(40) + 8 * Math.floor(cluster / 8192));
    const start = table && place(table + 8 * (cluster % 8192));
    const from = start + (offset % CLUSTER_BYTES);
    return start ? new TextDecoder().decode(image.subarray(from, from + length)) : "";
  };
  expect([text(4096, 5), text(far, 3), text(far + 3, 3)]).toEqual(["first", "sec", "ond"]);
  expect([text(CLUSTER_BYTES, 1), text(9500 * CLUSTER_BYTES, 1)]).toEqual(["", ""]);
  const counts = number(number(48));
  expect([8, 9].map(cluster => view.getUint16(counts + 2 * cluster))).toEqual([1, 0]);
  await expect(disk.add(0, encoded("late"))).rejects.toThrow("wrong place");
});
