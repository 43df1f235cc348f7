import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { backup } from "../../src/actions/admin/backup.ts";
import * as Pool from "../../src/actions/admin/pool.ts";
import * as Settings from "../../src/actions/admin/poolSettings.ts";
import * as Disk from "../../src/actions/host/disk.ts";
import * as Host from "../../src/actions/host/host.ts";
import * as Label from "../../src/actions/host/label.ts";
import { importFile } from "../../src/actions/template/image.ts";
import * as Vm from "../../src/actions/vm/vm.ts";
import * as Recovery from "../../src/actions/volume/recovery.ts";
import * as Volume from "../../src/actions/volume/volume.ts";
import { client } from "../../src/api/client.ts";
import { DiskService, HostService } from "../../src/api/gen/pool/v1/pool_pb.ts";
import { RecoveryService } from "../../src/api/gen/pool/v1/recovery_pb.ts";
import { isOffForMaintenance, isUp } from "../../src/display.ts";
import { IS_LONG } from "../browser.ts";
import {
  answer,
  counted,
  DIRECTORY,
  host,
  machine,
  meta,
  now,
  openPool,
  other,
  pool,
  poolctl,
  press,
  refusal,
  until,
  vm,
  vmIn,
  volume,
} from "../operator.ts";
import { GUEST, ignore, NO_SIGNAL, savedBy } from "./files.ts";

async function addHost(name: string): Promise<void> {
  await machine("join", (await counted(Host.createJoinToken)(meta())).token);
  await until(() => host(name)()?.state === "up");
}

const disk = (name: string) => async () => {
  const found = (await client(DiskService).list({})).disks.find(each => each.name === name);
  return found && { disk: found, missing: [] };
};

/** The actions that a host's page offers. */
const offered = (name: string) => Host.actionsFor(host(name)() ?? expect.unreachable());

/** Begins with two hosts, and leaves three. */
export function hosts(): void {
  test("a host joins, and volumes get the replicas that it makes possible", async () => {
    await counted(Volume.createEmpty)("early", 1n << 20n, meta());
    await addHost("h3");
    const below = () => now().volumes.filter(each => each.belowDefault);
    await counted(Settings.set)({ replicas: "1", nbdListen: DIRECTORY, scrubInterval: "30d" }, meta());
    await until(() => pool()?.nbdListen.includes(DIRECTORY));
    await Volume.createEmpty("single", 1n << 20n, meta());
    await Settings.set({ replicas: "3" }, meta());
    await until(() => volume("single")()?.belowDefault);
    await press(Volume.raiseReplicas, below);
    await until(() => volume("single")()?.replicasWanted === 3 && below().length === 0);
  });

  test("tokens for hosts are made and revoked", async () => {
    const tokens = async () => (await client(HostService).listJoinTokens({})).tokens;
    const made = await counted(Host.rekey)("h2", meta());
    expect(made.token).not.toBe("");
    await press(Host.revokeToken, async () => (await tokens()).find(each => each.id === made.id));
    expect((await tokens()).filter(each => each.id === made.id && each.state !== "revoked")).toEqual([]);
  });

  test("labels are set and removed", async () => {
    await answer(Label.set, host("h2"), "rack=4");
    const labelled = await until(() => host("h2")()?.labels.rack === "4" && host("h2")());
    await press(Label.remove, () => ({ host: labelled, key: "rack" }));
    await until(() => host("h2")()?.labels.rack === undefined);
  });

  test("a cordoned host can be uncordoned, drained, and taken out of maintenance", async () => {
    await press(Host.cordon, host("h2"));
    await until(() => offered("h2").includes(Host.uncordon));
    await press(Host.uncordon, host("h2"));
    await press(Host.cordon, host("h2"));
    await until(() => host("h2")()?.duty === "cordoned");
    await press(counted(Host.drain)(false), host("h2"));
    await until(() => offered("h2").includes(Host.restore));
    await press(Host.restore, host("h2"));
    await until(() => host("h2")()?.state === "up");
  });

  test("HA is disarmed and armed", async () => {
    await press(Pool.disarm, pool);
    await press(Pool.arm, pool);
    await until(() => !pool()?.haDisarmed);
  });

  test("a disk is added and removed", async () => {
    const point = join(DIRECTORY, "ssd");
    const added = disk(`h1:${point}`);
    await machine("mount", point);
    // Test disks are in memory.
    expect(await refusal(answer(Disk.add, host("h1"), point))).toBe(Disk.add.alternative?.reason);
    await answer(other(Disk.add), host("h1"), point);
    await press(Disk.remove, added);
    await until(async () => !(await added()));
  });

  test.runIf(IS_LONG)("a disk that has failed is replaced", async () => {
    const point = join(DIRECTORY, "hdd");
    const added = disk(`h1:${point}`);
    await machine("mount", point);
    await answer(other(Disk.add), host("h1"), point);
    await machine("unmount", point);
    await until(async () => (await added())?.disk.state === "failed");
    await machine("mount", point);
    expect(await refusal(press(Disk.replace, added))).toBe(Disk.replace.alternative?.reason);
    await press(other(Disk.replace), added);
    await until(async () => (await added())?.disk.state === "up");
    await press(Disk.remove, added);
    await until(async () => !(await added()));
  });

  test("the last disk of a host is emptied, and used again", async () => {
    const first = async () => {
      const found = (await client(DiskService).list({ host: "h3" })).disks[0];
      return found && { disk: found, missing: [] };
    };
    expect(await refusal(press(Disk.remove, first))).toBe(Disk.remove.alternative?.reason);
    await press(other(Disk.remove), first);
    await press(Disk.reuse, first);
    await until(async () => (await first())?.disk.state === "up");
  });
}

function startGuest(name: string, at: string): void {
  poolctl(
    "vm",
    "create",
    name,
    "--vcpus",
    "1",
    "--memory",
    "64MiB",
    "--kernel",
    "probe",
    "--cmdline",
    GUEST,
    "--ha",
    "none",
  );
  poolctl("vm", "start", name, "--host", at);
}

const importVolume = (name: string) =>
  importFile(
    { kind: "volume", name, user: "" },
    new File([Buffer.alloc(1 << 20, 7)], name),
    "admin",
    meta(),
    ignore,
    NO_SIGNAL,
  );

/** Begins with three hosts, and leaves one. */
export function failures(): void {
  test("a VM without automatic restart starts elsewhere once its host is confirmed dead", async () => {
    startGuest("manual", "h3");
    await machine("kill", "h3");
    await until(() => Vm.actionsFor(vm("manual")() ?? expect.unreachable()).includes(Vm.startElsewhere));
    expect(offered("h3")).toContain(Host.confirmDead);
    await press(Vm.startElsewhere, vm("manual"));
    expect((await vmIn("manual", "running")).host).not.toBe("h3");
    await press(Vm.forceOff, vm("manual"));
    await machine("start", "h3");
    await until(() => host("h3")()?.state === "up");
  });

  test.runIf(IS_LONG)(
    "recovery is resumed after most hosts have vanished at once",
    { timeout: 240_000 },
    async () => {
      const more = ["h4", "h5", "h6", "h7"];
      // These hosts replay a log that begins with the former certificate authority.
      for (const name of more) await addHost(name);
      await until(() => now().hosts.filter(each => each.role === "voter").length === 4);
      const names = (role: string) =>
        now()
          .hosts.filter(each => each.role === role && each.name !== "h1")
          .map(each => each.name);
      const victims = [...names("learner"), ...names("voter").slice(-2)];
      await machine("kill", ...victims);
      // The leases expire one by one, and each host that is declared down would set the hold again.
      await until(() => victims.every(name => host(name)()?.state === "lost"));
      await press(Pool.resumeRecovery, pool);
      await until(() => !pool()?.haBraked);
      for (const name of victims) await machine("start", name);
      await until(() => now().hosts.every(isUp));
      for (const name of more) await press(Host.retire, host(name));
      await openPool();
    },
  );

  test.runIf(IS_LONG)(
    "a volume whose only complete replica is lost recovers from an older replica",
    async () => {
      for (const name of ["early", "single", "system"]) await press(Volume.remove, volume(name));
      await importVolume("old");
      await until(() => volume("old")()?.health === "healthy");
      startGuest("second", "h3");
      await machine("kill", "h3");
      await press(Host.confirmDead, host("h3"));
      await until(() => Vm.actionsFor(vm("second")() ?? expect.unreachable()).includes(Vm.start));
      await answer(Volume.takeSnapshot, () => "old", "later");
      await machine("kill", "h1", "h2");
      for (const name of ["h1", "h2"]) await machine("empty-store", name);
      await machine("start", "h3");
      await openPool();
      await until(() => volume("old")()?.health === "unavailable");
      await press(Recovery.recover, async () => {
        const { copies, away } = await client(RecoveryService).plan({ ref: "old" });
        const copy = copies.find(each => each.host === "h3");
        return copy && { volume: "old", copy, away };
      });
      await until(() => volume("old")()?.health === "healthy");
    },
  );

  test("a host that is off for maintenance is shown so, and can be removed", async () => {
    expect(await refusal(press(Host.retire, host("h3")))).toBe(Host.retire.alternative?.reason);
    await press(Host.drain(true), host("h3"));
    await machine("kill", "h3");
    await until(() => isOffForMaintenance(host("h3")() ?? expect.unreachable()));
    await press(Host.forget, host("h3"));
    await press(other(Host.retire), host("h2"));
    await until(() => now().hosts.length === 1);
  });

  test.runIf(IS_LONG)("data that is newer than a backup is restored or deleted", async () => {
    const file = join(DIRECTORY, "web.backup");
    writeFileSync(file, await savedBy(() => press(backup, pool)));
    const ids = new Map<string, bigint>();
    for (const name of ["precious", "partial", "rubbish"]) {
      await importVolume(name);
      ids.set(name, (await until(volume(name))).id);
    }
    await machine("kill", "h1");
    await machine("recover", "h1", file);
    await machine("start", "h1");
    await openPool();
    const found = (name: string) => async () =>
      (await client(RecoveryService).list({})).items.find(each => each.id === ids.get(name));
    await answer(Recovery.restore, found("precious"), "back");
    await answer(other(Recovery.restore), found("partial"), "back-too");
    await press(Recovery.remove, found("rubbish"));
    await until(async () => volume("back")() && volume("back-too")() && !(await found("rubbish")()));
  });
}
