import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { expect, test } from "vitest";
import { fetchIso } from "../../src/actions/template/image.ts";
import { modelOf, setDiskModel } from "../../src/actions/vm/devices.ts";
import { FIRST, install } from "../../src/actions/vm/install.ts";
import { ejectCd, insertCd, startWithScreen } from "../../src/actions/vm/pc.ts";
import * as Settings from "../../src/actions/vm/settings.ts";
import * as Vm from "../../src/actions/vm/vm.ts";
import { answer, counted, finished, meta, other, press, until, vm, vmIn } from "../operator.ts";
import { ignore, NO_SIGNAL } from "./files.ts";
import { SERVER } from "./storage.ts";

export function q35(): void {
  test("a VM is installed from a downloaded ISO, and its CD and hardware are changed", async context => {
    const server = createServer((_, response) => response.end(readFileSync(process.env.POOL_ISO ?? "")));
    context.onTestFinished(() => void server.close());
    await once(server.listen(SERVER), "listening");
    const url = `http://${SERVER.host}:${SERVER.port}/grub.iso`;
    await counted(fetchIso)({ name: "grub", url, checksum: "" }, meta(), ignore, NO_SIGNAL);
    const sizes = { vcpus: "1", memory: "64 MiB", disk: "16 MiB" };
    await finished(await counted(install)({ ...FIRST, ...sizes, name: "desk", iso: "grub" }, meta()));
    const desk = vm("desk");
    await press(ejectCd, async () => ({ vm: await vmIn("desk", "running"), image: "grub" }));
    await until(() => desk()?.pc?.cdroms[0] === "");
    await answer(insertCd, desk, "grub");
    await until(() => desk()?.pc?.cdroms[0] === "grub");
    await Settings.set("desk", { boot: "cdrom,disk", diskModel: "sata" }, meta());
    await press(Vm.forceOff, desk);
    await press(startWithScreen, desk);
    expect((await vmIn("desk", "running")).pc).toMatchObject({ boot: ["cdrom", "disk"], diskModel: "sata" });
    await press(Vm.forceOff, desk);
    const [part = ""] = (await vmIn("desk", "stopped")).disks;
    await answer(setDiskModel, async () => ({ vm: await until(desk), part }), "virtio");
    await until(() => modelOf(desk()?.pc, part) === "virtio");
    await press(other(Vm.remove), desk);
    await until(() => !desk());
  });
}
