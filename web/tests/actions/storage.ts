import { createHash } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { expect, test } from "vitest";
import * as Image from "../../src/actions/template/image.ts";
import * as Kernel from "../../src/actions/template/kernel.ts";
import * as Template from "../../src/actions/template/template.ts";
import { fetchSystem } from "../../src/actions/vm/create.ts";
import * as Nbd from "../../src/actions/volume/nbd.ts";
import * as Volume from "../../src/actions/volume/volume.ts";
import * as Export from "../../src/actions/volume/volumeExport.ts";
import * as Settings from "../../src/actions/volume/volumeSettings.ts";
import { client } from "../../src/api/client.ts";
import { ImageService, SnapshotService } from "../../src/api/gen/pool/v1/pool_pb.ts";
import { TemplateService } from "../../src/api/gen/pool/v1/template_pb.ts";
import {
  answer,
  counted,
  DIRECTORY,
  finished,
  meta,
  now,
  other,
  PROBE,
  press,
  until,
  volume,
} from "../operator.ts";
import { bootableDisk, ignore, NO_SIGNAL, savedBy } from "./files.ts";

/** The operator's address on the network of the hosts. */
export const SERVER = { host: "10.99.0.254", port: 8080 };

export const template = (name: string) => async () =>
  (await client(TemplateService).list({})).templates.find(each => each.name === name);

/** Leaves the bootable volume `system` and the template `golden` for later tests. */
export function storage(): void {
  test("a volume is imported, exported, changed, scrubbed and served", async () => {
    const content = bootableDisk();
    const made = { kind: "volume", name: "imported", user: "" } as const;
    await counted(Image.importFile)(
      made,
      new File([content], "disk.raw"),
      "admin",
      meta(),
      ignore,
      NO_SIGNAL,
    );
    const disk = { volume: "imported", snapshot: "", sizeBytes: BigInt(content.length) };
    expect(content.equals(await savedBy(() => counted(Export.save)(disk, "raw", ignore, NO_SIGNAL)))).toBe(
      true,
    );
    await counted(Settings.set)("imported", { name: "system", operations: "5000" }, meta());
    await answer(Volume.resize, volume("system"), "8 MiB");
    await until(() => volume("system")()?.sizeBytes === 8n << 20n);
    await press(Volume.scrub, volume("system"));
    const free = await until(() => !volume("system")()?.owner && volume("system")());
    expect(Nbd.disabledReason(free)).toBe("");
    await finished(
      await counted(Nbd.serve)(free, { host: "h1", listen: `unix:${join(DIRECTORY, "nbd.sock")}` }, meta()),
    );
    await press(Nbd.stop, volume("system"));
    await until(() => !volume("system")()?.nbd);
  });

  test("a snapshot of a volume is taken, cloned, reverted to and deleted", async () => {
    const snapshot = async () =>
      (await client(SnapshotService).list({ volume: "early" })).snapshots.find(each => each.name === "first");
    await answer(Volume.takeSnapshot, () => "early", "first");
    await answer(Volume.cloneSnapshot, snapshot, "thin");
    await answer(other(Volume.cloneSnapshot), snapshot, "full");
    await press(Volume.revert, snapshot);
    for (const name of ["thin", "full"]) await press(Volume.remove, volume(name));
    await press(Volume.removeSnapshot, snapshot);
    await until(async () => !(await snapshot()) && !now().volumeByName.has("thin"));
  });

  test("a template is fetched and updated", async ({ onTestFinished }) => {
    let image = bootableDisk();
    const sums = () => `${createHash("sha512").update(image).digest("hex")}  disk.raw\n`;
    const server = createServer((request, response) =>
      response.end(request.url === "/SUMS" ? sums() : image),
    );
    onTestFinished(() => void server.close());
    await once(server.listen(SERVER), "listening");
    const entry = Image.entryOf("golden", `http://${SERVER.host}:${SERVER.port}/disk.raw`, "SUMS");
    const made = { kind: "template", name: "golden", user: "ann" } as const;
    await finished(await counted(Image.importAddress)(made, entry, meta(), ignore, NO_SIGNAL));
    image = Buffer.concat([image, Buffer.alloc(4096, 1)]);
    await press(Template.update, template("golden"));
    await press(Template.updateWeekly, template("golden"));
    expect((await template("golden")())?.update).toBe("weekly");
    await press(Template.updateNever, template("golden"));
    expect(await template("golden")()).toMatchObject({ update: "never", versions: { length: 2 } });
    // The systems of the shipped catalogue are on the Internet, which no test uses.
    await expect(counted(fetchSystem)("unknown", meta(), ignore, NO_SIGNAL)).rejects.toThrow(
      "no system unknown",
    );
  });

  test("a kernel is uploaded and deleted", async () => {
    const image = async () =>
      (await client(ImageService).list({})).images.find(each => each.name === "spare");
    const file = new File([readFileSync(PROBE)], "vmlinux");
    await Image.importFile(
      { kind: "image", name: "spare", user: "" },
      file,
      "admin",
      meta(),
      ignore,
      NO_SIGNAL,
    );
    await press(Kernel.remove, image);
    expect(await image()).toBeUndefined();
  });
}
