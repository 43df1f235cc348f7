import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import * as Export from "../../src/actions/vm/export.ts";
import { client } from "../../src/api/client.ts";
import { VmService } from "../../src/api/gen/pool/v1/pool_pb.ts";
import type { VmSnapshot } from "../../src/api/model.ts";
import { counted, DIRECTORY, poolctl, vmIn } from "../operator.ts";
import { ignore, NO_SIGNAL, savedBy } from "./files.ts";

const run = (line: string): string => poolctl(...line.split(" "));

const descriptorIn = (archive: Buffer): string =>
  execFileSync("tar", ["-xOf", "-", "win.ovf"], { input: archive, encoding: "utf8" });

export function appliances(): void {
  test("the console and poolctl export a UEFI Windows VM with the same descriptor", async () => {
    run("net create office --nat 10.84.0.0/24");
    run("vm create win --os windows --vcpus 2 --memory 256MiB --disk-size 16MiB --net office");
    run("vm snapshot win monday");
    const vm = await vmIn("win", "stopped");
    const { snapshots } = await client(VmService).listSnapshots({ vm: "win" });
    expect(snapshots).toHaveLength(1);
    for (const exported of [
      { vm, snapshot: undefined, keepMacs: false },
      { vm, snapshot: snapshots[0] as VmSnapshot, keepMacs: true },
    ]) {
      const file = join(DIRECTORY, `win-${exported.keepMacs}.ova`);
      poolctl(...Export.commandOf(exported).map(word => (word === Export.fileOf(exported) ? file : word)));
      const descriptor = descriptorIn(await savedBy(() => Export.save(exported, ignore, NO_SIGNAL)));
      expect(descriptor).toBe(descriptorIn(readFileSync(file)));
      expect(descriptor).toMatch(/windows9_64Guest.*sata\.ahci.*E1000E.*"firmware" vmw:value="efi"/s);
      for (const identity of [vm.nics[0]?.mac, vm.pc?.uuid])
        expect(descriptor.includes(identity ?? "")).toBe(exported.keepMacs);
      const { disks, warnings } = await counted(Export.describe)(exported, NO_SIGNAL);
      expect(disks.map(disk => disk.snapshot !== "")).toEqual([exported.snapshot !== undefined]);
      expect(warnings.join()).toContain("BitLocker");
    }
  });

  test("a description follows its target, and bad requests are refused with the cause", async () => {
    const describe = (vm: string, target = "") => client(VmService).describeAppliance({ vm, target });
    expect((await describe("win", "virtualbox")).ovf).toContain(">AHCI<");
    await expect(describe("win", "xen")).rejects.toThrow("`vmware` or `virtualbox`");
    await expect(describe("win@friday")).rejects.toThrow("no snapshot `friday`");
    await expect(describe("x".repeat(1 << 20))).rejects.toThrow(/^\[not_found\].{1,300}$/);
    run("vm delete win --disks");
    run("net delete office");
  });
}
