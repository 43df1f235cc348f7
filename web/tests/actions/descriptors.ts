import { execFileSync } from "node:child_process";
import { readFileSync, rmSync } from "node:fs";
import { join, resolve } from "node:path";
import { gzipSync } from "node:zlib";
import { expect, test } from "vitest";
import { importAppliance, open } from "../../src/actions/vm/appliance.ts";
import { pack } from "../../src/ova/pack.ts";
import { DIRECTORY, poolctl, until, vmIn } from "../operator.ts";
import { ignore, NO_SIGNAL } from "./files.ts";

const VMWARE = "web.vmx vars.raw root.vmdk root-s001.vmdk data.vmdk";

const content = (name: string) => readFileSync(join(DIRECTORY, "vm", name));
const chosen = (names: string): File[] => names.split(" ").map(name => new File([content(name)], name));

async function importAs(name: string, files: File[]): Promise<void> {
  const found = await open(pack(files));
  expect(found.summary.vms).toMatchObject([{ name: "web", disks: 2 }]);
  await importAppliance(found, { name, networks: new Map() }, "admin", ignore, NO_SIGNAL);
}

function exported(volume: string): Buffer {
  rmSync(join(DIRECTORY, "vm/copy.raw"), { force: true });
  poolctl("volume", "export", volume, join(DIRECTORY, "vm/copy.raw"));
  return content("copy.raw");
}

export function descriptors(): void {
  test("the files of Proxmox, VMware and libvirt give the same VM", async () => {
    execFileSync("sh", [resolve("../tests/imports/make-sources.sh")], { cwd: DIRECTORY });
    execFileSync("zstd", ["--quiet", "vm/a.vma"], { cwd: DIRECTORY });
    for (const [name, files] of Object.entries({
      conf: "100.conf root.qcow2 data.raw vars.raw",
      vma: "a.vma",
      gzip: "a.vma.gz",
      zstd: "a.vma.zst",
      libvirt: "web.xml root.qcow2 data.raw vars.raw",
      vmware: `${VMWARE} data-flat.vmdk`,
    })) {
      await importAs(name, chosen(files));
      expect((await vmIn(name, "stopped")).pc?.uuid).toBe("564d1a2b-3c4d-5e6f-7081-92a3b4c5d6e7");
      expect(exported(`${name}-disk`).equals(content("root.raw")), name).toBe(true);
      expect(exported(`${name}-disk2`).equals(content("data.raw")), name).toBe(true);
      poolctl("vm", "delete", name, "--disks");
    }
  });

  test("an incomplete choice or a damaged backup is refused with the cause, and leaves no volume", async () => {
    const refusals: [File[], RegExp][] = [
      [chosen("web.xml root.qcow2 vars.raw"), /disk vda: .*data\.raw.*not among the chosen files/],
      [chosen(VMWARE), /data-flat\.vmdk.*not among the chosen files/],
      [chosen("web.xml web.vmx"), /one descriptor/],
      [[new File([content("a.vma").subarray(0, -4096)], "end.vma")], /not whole/],
      [[new File([content("a.vma.gz").subarray(0, 100)], "head.vma.gz")], /not whole/],
      [[new File([gzipSync("text")], "text.gz")], /compressed by gzip/],
    ];
    for (const [files, cause] of refusals) await expect(importAs("refused", files)).rejects.toThrow(cause);
    await until(async () => !poolctl("volume", "list").includes("refused"));
  });
}
