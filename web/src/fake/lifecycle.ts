import { create, isFieldSet } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import { HA_PRIORITY_DEFAULT, MEMORY_GROWTH_MAX, VM_REVERT_KEEP_MS, VM_RULES } from "../api/gen/limits.ts";
import type { Nic } from "../api/gen/pool/v1/network_pb.ts";
import {
  type Vm,
  VmGuestSchema,
  type VmService,
  type VmSnapshot,
  VmSnapshotSchema,
  VmSpecSchema,
} from "../api/gen/pool/v1/pool_pb.ts";
import { changeNic } from "./networks.ts";
import { BOOT_MS, boot, verdicts } from "./placement.ts";
import { missing, refuse } from "./refuse.ts";
import type { World } from "./world.ts";

const AT_NEXT_BOOT = VmSpecSchema.fields.filter(field =>
  Object.entries(VM_RULES).some(([key, rule]) => key === field.name && rule.effect === "NextBoot"),
);

/** Serves the VM lifecycle calls: settings, snapshots, clones, suspend and resume. */
export function serveLifecycle(world: World): Partial<ServiceImpl<typeof VmService>> {
  const found = (name: string): Vm => world.vm(name) ?? missing("vm", name);
  /** Configured disks by VM ID, where they differ from those that the guest has. */
  const wanted = new Map<bigint, string[]>();
  /** Configured NICs by VM ID. The guest releases a NIC that moves to another network only when forced. */
  const wantedNics = new Map<bigint, Nic[]>();
  /** IDs of VMs that were created without a `spec`, as by an old client. */
  const old = new Set<bigint>();
  const snapshots: VmSnapshot[] = [];
  const keep = (
    vm: Vm,
    name: string,
    more: { memory?: boolean; description?: string; deleteMs?: bigint } = {},
  ): void => {
    const disks = vm.disks.map(disk => `${disk}@${name}`);
    const state = { id: world.id(), createdMs: BigInt(Date.now()), state: "ready", frozen: vm.host !== "" };
    snapshots.push(create(VmSnapshotSchema, { ...state, ...more, vm: vm.name, name, disks }));
  };
  const one = (reference: string): VmSnapshot =>
    snapshots.find(each => `${each.vm}@${each.name}` === reference) ?? missing("snapshot", reference);
  const wiki = world.vm("wiki");
  if (wiki) keep(wiki, "before-upgrade");

  return {
    show: ({ ref }) => {
      const vm = found(ref);
      const { vcpus, memoryBytes, ha, haPriority, nics } = vm;
      const spec = create(VmSpecSchema, {
        vcpus,
        memoryBytes,
        memoryMaxBytes: BigInt(MEMORY_GROWTH_MAX) * memoryBytes,
        bus: old.has(vm.id) ? "mmio" : "pci",
        ha,
        haPriority,
        disks: wanted.get(vm.id) ?? vm.disks,
        nics: wantedNics.get(vm.id) ?? nics,
        pc: vm.pc,
        firewall: { names: vm.ruleSets },
        container: vm.container && { secrets: ["key:tls.key"] },
        hostname: "",
        stopTimeoutS: 0,
        freeze: true,
        seed: { user: "debian", sshKeys: ["ssh-ed25519 AAAA ann"] },
      });
      if (!vm.host) return { ...vm, spec };
      // Guest agent data is untrusted.
      const says = { agent: "connected", agentVersion: "8.2.2", system: "Debian GNU/Linux 12 (bookworm)" };
      return { ...vm, spec, guest: create(VmGuestSchema, { ...says, hostName: vm.name }) };
    },
    create: ({ name, vcpus, memoryBytes, nets, macs, disks, spec }) => {
      if (world.vm(name))
        refuse("VM_EXISTS", `vm ${name}`, `there is a vm ${name} already`, "choose another name");
      const others = [...world.vms.all.values()].flatMap(vm => vm.nics.map(nic => nic.mac));
      const own = (mac = "") => (others.includes(mac) ? "" : mac);
      const nics = nets.map((network, at) => ({ network, mac: own(macs[at]) || `0a:00:00:00:98:0${at}` }));
      const settings = { vcpus, memoryBytes, ha: "restart", haPriority: HA_PRIORITY_DEFAULT, nics, disks };
      const vm = world.addVm({ ...settings, name, state: "stopped" });
      if (!spec) old.add(vm.id);
      return vm;
    },
    set: ({ vm, name, spec, removeDisks, newDiskBytes, force, changeNics }) => {
      const row = found(vm);
      const before = wanted.get(row.id) ?? row.disks;
      const added = newDiskBytes.map(
        sizeBytes =>
          world.addVolume({ name: `${vm}-${world.id()}`, sizeBytes, health: "healthy", owner: `vm ${vm}` })
            .name,
      );
      const disks = [...before, ...(spec?.disks ?? []), ...added].filter(disk => !removeDisks.includes(disk));
      // Added disks are hot-plugged immediately. The guest releases removed disks only when forced.
      const used = row.host && !force ? row.disks.filter(disk => !disks.includes(disk)) : [];
      wanted.set(row.id, disks);
      const pending = AT_NEXT_BOOT.filter(
        field => (spec && isFieldSet(spec, field)) || row.pending.includes(field.name),
      ).map(field => field.name);
      const nics = [
        ...(wantedNics.get(row.id) ?? row.nics).map(nic => changeNics.reduce(changeNic, nic)),
        ...(spec?.nics ?? []).map(nic => ({ ...nic, mac: nic.mac || `0a:00:00:00:96:0${row.nics.length}` })),
      ];
      wantedNics.set(row.id, nics);
      const held = (nic: Nic) =>
        row.host && !force
          ? row.nics.find(each => each.mac === nic.mac && each.network !== nic.network)
          : undefined;
      const pendingOnGuest = [...(used.length > 0 ? ["disks"] : []), ...(nics.some(held) ? ["nics"] : [])];
      world.say("vm.changed", `vm ${row.name}`, "changed by ann");
      return world.vms.put({
        ...row,
        name: name || row.name,
        disks: [...disks, ...used],
        nics: nics.map(nic => held(nic) ?? nic),
        pc: row.pc && {
          ...row.pc,
          ...spec?.pc,
          boot: spec?.pc?.boot.length ? spec.pc.boot : row.pc.boot,
          diskModels: { ...row.pc.diskModels, ...spec?.pc?.diskModels },
        },
        ruleSets: spec?.firewall?.names ?? row.ruleSets,
        memoryBytes: spec?.memoryBytes ?? row.memoryBytes,
        haPriority: spec?.haPriority ?? row.haPriority,
        pending: row.host ? [...pending, ...pendingOnGuest] : [],
        pendingOnGuest,
      });
    },
    // Only a host writes real descriptors, and the tests with real hosts check them.
    describeAppliance: ({ vm: source, keepMacs }) => {
      const [name = "", snapshot = ""] = source.split("@");
      const disks = found(name).disks.map((volume, at) => {
        const { sizeBytes } = world.volume(volume) ?? missing("volume", volume);
        return { file: `${name}-disk${at + 1}.vmdk`, volume, snapshot, sizeBytes };
      });
      return {
        ovf: "<Envelope/>",
        disks,
        warnings: keepMacs ? [] : ["warning: the appliance has no MAC addresses"],
      };
    },
    changeGuest: ({ vm }) => found(vm),
    cloneVm: ({ vm, name }) => {
      const origin = vm.includes("@") ? one(vm).vm : vm;
      const { vcpus, memoryBytes, ha, haPriority } = found(origin);
      world.addVm({ name, state: "stopped", vcpus, memoryBytes, ha, haPriority });
      const task = world.addTask("vm.clone", `vm ${name}`);
      world.endTask(task);
      return task;
    },
    snapshot: ({ vm, name, memory, description }) => {
      keep(found(vm), name, { memory, description });
      const task = world.addTask("vm.snapshot", `vm ${vm}`);
      setTimeout(() => world.endTask(task), 500);
      return task;
    },
    listSnapshots: ({ vm }) => ({ snapshots: snapshots.filter(each => !vm || each.vm === vm) }),
    deleteSnapshot: ({ snapshot }) => {
      const row = one(snapshot);
      snapshots.splice(snapshots.indexOf(row), 1);
      return row;
    },
    revert: ({ snapshot }) => {
      const to = one(snapshot);
      const vm = found(to.vm);
      if (vm.host) refuse("VM_NOT_STOPPED", `vm ${vm.name}`, `vm ${vm.name} is not stopped`, "stop it first");
      keep(vm, `before-revert-${world.revision}`, { deleteMs: BigInt(Date.now() + VM_REVERT_KEEP_MS) });
      const task = world.addTask("vm.revert", `vm ${vm.name}`);
      if (to.memory) world.vms.put({ ...vm, state: "suspended" });
      setTimeout(() => world.endTask(task), 500);
      return task;
    },
    suspend: ({ vm }) => {
      const task = world.addTask("vm.suspend", `vm ${found(vm).name}`);
      setTimeout(() => {
        world.vms.put({ ...found(vm), state: "suspended", host: "" });
        world.count();
        world.endTask(task);
      }, BOOT_MS);
      return task;
    },
    wake: ({ vm, host }) => {
      const row = found(vm);
      const best = verdicts(world, row.memoryBytes, "").find(each =>
        host ? each.host === host : each.rank === 1,
      );
      if (!best?.fits)
        return refuse("NOT_ENOUGH_MEMORY", `vm ${vm}`, `no host has room for vm ${vm}`, "stop other VMs");
      const task = world.addTask("vm.start", `vm ${vm}`);
      boot(world, row, best.host);
      setTimeout(() => world.endTask(task), BOOT_MS);
      return task;
    },
  };
}
