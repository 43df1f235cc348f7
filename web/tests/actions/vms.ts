import { createHash } from "node:crypto";
import { expect, test } from "vitest";
import { balance } from "../../src/actions/admin/pool.ts";
import * as Migration from "../../src/actions/migration/migration.ts";
import { cancelTask } from "../../src/actions/monitoring/task.ts";
import * as Firewall from "../../src/actions/network/firewall.ts";
import * as Forward from "../../src/actions/network/forward.ts";
import * as Network from "../../src/actions/network/network.ts";
import * as Nic from "../../src/actions/network/nic.ts";
import { PRIVATE_DEFAULTS } from "../../src/actions/network/private.ts";
import * as Cluster from "../../src/actions/placement/cluster.ts";
import * as Group from "../../src/actions/placement/group.ts";
import * as Template from "../../src/actions/template/template.ts";
import { importAppliance, open } from "../../src/actions/vm/appliance.ts";
import * as Create from "../../src/actions/vm/create.ts";
import * as Devices from "../../src/actions/vm/devices.ts";
import * as Export from "../../src/actions/vm/export.ts";
import { addLogin } from "../../src/actions/vm/guest.ts";
import * as Settings from "../../src/actions/vm/settings.ts";
import * as Snapshot from "../../src/actions/vm/snapshot.ts";
import * as Vm from "../../src/actions/vm/vm.ts";
import * as Volume from "../../src/actions/volume/volume.ts";
import { client } from "../../src/api/client.ts";
import { FirewallService } from "../../src/api/gen/pool/v1/firewall_pb.ts";
import { NetworkService } from "../../src/api/gen/pool/v1/network_pb.ts";
import {
  ClusterService,
  GroupService,
  MigrationService,
  VmService,
} from "../../src/api/gen/pool/v1/pool_pb.ts";
import { pack } from "../../src/ova/pack.ts";
import { WITHOUT_DISK } from "../descriptor.ts";
import {
  answer,
  counted,
  finished,
  meta,
  now,
  other,
  pool,
  poolctl,
  press,
  until,
  vm,
  vmIn,
  volume,
} from "../operator.ts";
import { consequences } from "./consequences.ts";
import { daily } from "./daily.ts";
import { ignore, NO_SIGNAL, savedBy } from "./files.ts";
import { template } from "./storage.ts";

const network = async () => (await client(NetworkService).list({})).networks[0];
const group = async () => (await client(GroupService).list({})).groups[0];
const cluster = (name: string) => async () =>
  (await client(ClusterService).list({})).clusters.find(each => each.name === name);
const shown = (name: string) => () => client(VmService).show({ ref: name });

const kept = (name: string) => async () => {
  const { snapshots } = await client(VmService).listSnapshots({ vm: "web" });
  const [snapshot, owner] = [snapshots.find(each => each.name === name), vm("web")()];
  return snapshot && owner && { vm: owner, snapshot };
};

/** Needs the volumes and the template of `storage`, and leaves no VM. */
export function vms(): void {
  test("a network is created and changed", async () => {
    const blank = { ...PRIVATE_DEFAULTS, bridge: "", uplink: "", vlan: "", gateway: "", dns: "" };
    const addresses = { range: "10.77.0.10-10.77.0.99", excluded: "10.77.0.10", ipv6: "lan" };
    await counted(Network.create)(
      { ...blank, ...addresses, name: "lan", kind: "nat", subnet: "10.77.0.0/24", open: "10.99.0.254" },
      meta(),
    );
    expect(await network()).toMatchObject({ ...addresses, excluded: { length: 1 }, open: { length: 1 } });
    await counted(Network.set)(await until(network), { name: "inner", open: "" }, meta());
    expect(await network()).toMatchObject({ name: "inner", open: [], isolated: true });
  });

  test("a VM of an .ovf file with a manifest keeps its hardware address", async () => {
    const withManifest = (content: string) =>
      open(
        pack([
          new File([`SHA256(a.ovf)= ${createHash("sha256").update(content).digest("hex")}\n`], "a.mf"),
          new File([WITHOUT_DISK], "a.ovf"),
        ]),
      );
    const found = await withManifest(WITHOUT_DISK);
    const choices = { name: "", networks: new Map([["VM Network", "inner"]]) };
    const damaged = withManifest("other").then(it =>
      importAppliance(it, choices, "admin", ignore, NO_SIGNAL),
    );
    await expect(damaged).rejects.toThrow(/manifest|checksum/);
    expect((await importAppliance(found, choices, "admin", ignore, NO_SIGNAL)).problems).toEqual([]);
    expect((await until(vm("legacy"))).nics).toMatchObject([{ network: "inner", mac: "00:50:56:00:00:01" }]);
  });

  test("a VM gets NIC options, a forward and a rule set", async () => {
    await counted(Nic.set)("legacy", "inner", { ip: "10.77.0.200", rate: "1 MiB/s" }, meta());
    await counted(Forward.add)(
      { network: "inner", vm: "legacy", protocol: "tcp", ports: "8080", guestPort: "80" },
      meta(),
    );
    const options = { fixedIp: true, rateBytesPerS: 1n << 20n, forwards: ["tcp/8080:80"] };
    expect((await shown("legacy")()).spec?.nics).toMatchObject([{ options }]);
    const forward = await until(async () => (await network())?.forwards[0]);
    await press(Forward.remove, () => ({ network: "inner", forward }));
    expect((await network())?.forwards).toEqual([]);

    const ruleSet = () => client(FirewallService).show({ ref: "ssh" });
    await counted(Firewall.create)({ ...Firewall.draftOf(), name: "ssh", inbound: "tcp/22" }, meta());
    await counted(Firewall.set)(await ruleSet(), { outbound: "udp/53" }, meta());
    await counted(Firewall.attach)("legacy", "", "ssh", meta());
    expect(await ruleSet()).toMatchObject({ inbound: ["tcp/22"], outbound: ["udp/53"], vms: ["legacy"] });
    await Firewall.attach("legacy", "ssh", "", meta());
    await press(Firewall.remove, ruleSet);
    await press(Vm.remove, vm("legacy"));
  });

  daily();
  consequences();

  test("a VM is created from a template, changed, started, paused and rebooted", async () => {
    const wish = {
      ...Create.EMPTY,
      name: "web",
      template: "golden",
      vcpus: "1",
      memory: "64 MiB",
      isStopped: true,
    };
    await finished({ task: (await counted(Create.create)(wish, meta())).id });
    await counted(Settings.set)("web", { stopTimeout: "1", bus: "mmio" }, meta());
    await press(Vm.start, vm("web"));
    await press(Vm.pause, vm("web"));
    await press(Vm.resume, vm("web"));
    await press(Vm.reboot, vm("web"));
    await press(Vm.reset, vm("web"));
    const login = { kind: "password", user: "ann", text: "correct horse" } as const;
    const running = await vmIn("web", "running");
    // Refused until the guest's agent answers.
    await until(() => counted(addLogin)(running, login, meta()));
  });

  test("devices are added and removed", async () => {
    await press(Devices.addDisk, async () => ({
      vm: await until(vm("web")),
      part: { volume: "early", size: "" },
    }));
    await press(Devices.addNic, async () => ({
      vm: await until(vm("web")),
      part: { network: "inner", mac: "" },
    }));
    const web = await until(shown("web"));
    await press(Devices.removeDisk, () => ({ vm: web, part: "early" }));
    await press(Devices.removeNic, () => web.spec?.nics[0] && { vm: web, part: web.spec.nics[0] });
    await press(Devices.forceUnplug, vm("web"));
    expect((await shown("web")()).spec).toMatchObject({ disks: { length: 1 }, nics: [] });
    await press(Network.remove, network);
    expect(await network()).toBeUndefined();
  });

  test("a VM migrates unless the migration or its task is cancelled", async () => {
    const source = (await vmIn("web", "running")).host;
    const migration = () => now().migrations.find(each => each.outcome === "running");
    const cancels = [
      () => press(Migration.cancel, migration),
      () => press(cancelTask, () => now().tasks.find(each => each.id === migration()?.task)),
    ];
    for (const cancel of cancels) {
      poolctl("vm", "migrate", "web", "--bandwidth", "1MiB", "--async");
      await cancel();
      await until(() => !migration());
      expect((await vmIn("web", "running")).host).toBe(source);
    }
    expect((await client(MigrationService).plan({ vm: "web" })).blockers).toEqual([]);
    await press(Migration.migrate, () => ({ vm: "web", target: "", policy: "default" }));
    await until(() => vm("web")()?.host !== source && !migration());
    await press(balance, pool);
  });

  test("a VM is suspended, and resumed or booted", async () => {
    await press(Vm.suspend, vm("web"));
    await answer(Vm.resumeAt, vm("web"), "h2");
    expect((await vmIn("web", "running")).host).toBe("h2");
    await until(() => now().volumes.every(each => each.content !== "memory"));
    await press(Vm.suspend, vm("web"));
    await press(Vm.bootInstead, vm("web"));
    await vmIn("web", "running");
  });

  test("a snapshot of a VM is taken, cloned, reverted to and deleted", async () => {
    await finished(
      await counted(Snapshot.take)(
        await vmIn("web", "running"),
        { name: "before", description: "Clean" },
        meta(),
      ),
    );
    expect((await kept("before")())?.snapshot.description).toBe("Clean");
    await answer(Snapshot.clone, kept("before"), "thin");
    await answer(other(Snapshot.clone), kept("before"), "full");
    await press(Vm.stop, vm("web"));
    await vmIn("web", "stopped");
    await press(Snapshot.revert, kept("before"));
    await press(Snapshot.remove, kept("before"));
    await until(async () => !(await kept("before")()));
  });

  test("a group starts and stops its VMs", async () => {
    const draft = { ...Group.EMPTY, name: "shop", rule: "in-order", vms: "web", delay: "0" };
    await counted(Group.create)(draft, meta());
    await counted(Group.change)(await until(group), { ...draft, vms: "web thin" }, meta());
    await press(Group.start, group);
    for (const name of ["web", "thin"]) await vmIn(name, "running");
    await press(Group.stop, group);
    for (const name of ["web", "thin"]) await vmIn(name, "stopped");
    await press(Group.remove, group);
    expect(await group()).toBeUndefined();
  });

  test("a cluster gets a host and a VM, and is deleted", async () => {
    const first = (await client(ClusterService).list({})).clusters[0]?.name ?? "";
    await counted(Cluster.create)({ name: "new", cpuProfile: "host" }, meta());
    expect(await cluster("new")()).toMatchObject({ cpuProfile: "host" });
    for (const name of ["new", first]) {
      await answer(Cluster.addHost, cluster(name), "h3");
      await answer(Cluster.addVm, cluster(name), "full");
      expect(await cluster(name)()).toMatchObject({
        hosts: expect.arrayContaining(["h3"]),
        vms: expect.arrayContaining(["full"]),
      });
    }
    await press(Cluster.remove, cluster("new"));
    expect(await cluster("new")()).toBeUndefined();
  });

  test("VMs and templates are made from a VM, from a volume and from an exported appliance", async () => {
    await answer(Vm.clone, vm("web"), "twin");
    await answer(other(Vm.clone), vm("web"), "copy");
    await answer(Template.fromVm, vm("web"), "silver");
    await answer(Volume.createVm, volume("system"), "plain");
    const exported = { vm: await vmIn("web", "stopped"), snapshot: undefined };
    expect(Export.disabledReason(exported)).toBe("");
    const file = new File(
      [new Uint8Array(await savedBy(() => counted(Export.save)(exported, ignore, NO_SIGNAL)))],
      "web.ova",
    );
    const made = await counted(importAppliance)(
      await open(file),
      { name: "again", networks: new Map() },
      "admin",
      ignore,
      NO_SIGNAL,
    );
    expect(made).toEqual({ vms: ["again"], problems: [] });
  });

  test("VMs are deleted with and without their disks, and templates", async () => {
    const [own = ""] = (await vmIn("twin", "stopped")).ownDisks;
    expect(now().volumeByName.has(own)).toBe(true);
    await press(Vm.remove, vm("plain"));
    for (const name of ["twin", "copy", "thin", "full", "again", "web"])
      await press(other(Vm.remove), vm(name));
    await until(() => now().vms.length === 0 && !now().volumeByName.has(own));
    expect(now().volumeByName.has("system")).toBe(true);
    for (const name of ["golden", "silver"]) await press(Template.remove, template(name));
    expect(await template("golden")()).toBeUndefined();
  });
}
