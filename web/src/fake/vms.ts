import type { ConnectRouter } from "@connectrpc/connect";
import { HA_PRIORITY_DEFAULT } from "../api/gen/limits.ts";
import { ConsoleService, MigrationService, type Vm, VmService } from "../api/gen/pool/v1/pool_pb.ts";
import { TemplateService } from "../api/gen/pool/v1/template_pb.ts";
import { serveLifecycle } from "./lifecycle.ts";
import { serveMetadata } from "./metadata.ts";
import { migrate } from "./migration.ts";
import { BOOT_MS, boot, verdicts } from "./placement.ts";
import { missing, refuse } from "./refuse.ts";
import { GIB, type World } from "./world.ts";

const TEMPLATE = {
  id: 7n,
  name: "debian-12",
  update: "weekly",
  labels: { os: "debian" },
  description: "",
  protected: false,
  versions: [
    {
      number: 1,
      createdMs: 1_764_000_000_000n,
      user: "debian",
      spec: { vcpus: 2, memoryBytes: 2n * GIB },
      diskBytes: [3n * GIB],
      hosts: ["h1", "h2", "h3"],
      system: "debian-12",
    },
  ],
};

const wait = (ms: number): Promise<void> => new Promise(resolve => setTimeout(resolve, ms));

export function serveVms(router: ConnectRouter, world: World): void {
  const found = (name: string): Vm => world.vm(name) ?? missing("vm", name);
  const change = (name: string, state: string): Vm => {
    const vm = found(name);
    world.vms.put({ ...vm, state, host: state === "stopped" ? "" : vm.host });
    world.count();
    return vm;
  };
  router.service(VmService, {
    ...serveLifecycle(world),
    explain: ({ ref }) => {
      const vm = found(ref);
      const reasons = vm.host
        ? [`it was placed on ${vm.host}, which had the most memory free`]
        : ["an operator has stopped it"];
      return {
        vm: vm.name,
        state: vm.state,
        host: vm.host,
        reasons,
        hosts: verdicts(world, vm.memoryBytes, vm.host),
      };
    },
    start: ({ vm, host }) => {
      const row = found(vm);
      if (row.host) refuse("VM_ALREADY_PLACED", `vm ${vm}`, `vm ${vm} runs on host ${row.host}`);
      const target = verdicts(world, row.memoryBytes, "").find(each =>
        host ? each.host === host : each.rank === 1,
      );
      if (!target)
        return refuse(
          "NOT_ENOUGH_MEMORY",
          `vm ${vm}`,
          `no host has room for vm ${vm}`,
          "stop other VMs, or add a host",
        );
      const task = world.addTask("vm.start", `vm ${vm}`);
      boot(world, row, target.host);
      setTimeout(() => world.endTask(task), BOOT_MS);
      return task;
    },
    stop: ({ vm, force }) => {
      if (found(vm).state === "stopped") refuse("VM_IS_STOPPED", `vm ${vm}`, `vm ${vm} is stopped`);
      const task = world.addTask("vm.stop", `vm ${vm}`);
      change(vm, "stopping");
      const end = () => {
        change(vm, "stopped");
        world.say("vm.stopped", `vm ${vm}`, "stopped");
        world.endTask(task);
      };
      setTimeout(end, force ? 200 : BOOT_MS);
      return task;
    },
    reboot: ({ vm }) => {
      const row = found(vm);
      const task = world.addTask("vm.reboot", `vm ${vm}`);
      boot(world, row, row.host);
      setTimeout(() => world.endTask(task), BOOT_MS);
      return task;
    },
    pause: ({ vm }) => change(vm, "paused"),
    resume: ({ vm }) => change(vm, "running"),
    delete: ({ vm }) => {
      const row = found(vm);
      world.vms.drop(row.id);
      world.say("vm.deleted", `vm ${row.name}`, "deleted by ann");
      return row;
    },
    planCreate: ({ name, spec }) => {
      const memory = spec?.memoryBytes ?? 2n * GIB;
      const hosts = verdicts(world, memory, "").toSorted(
        (one, other) => (one.rank || 99) - (other.rank || 99),
      );
      const host = hosts.find(each => each.fits)?.host ?? "";
      const blockers = [];
      if (world.vm(name)) {
        blockers.push({
          message: `There is a VM ${name} already.`,
          detail: { reason: "VM_EXISTS", object: `vm ${name}` },
        });
      }
      if (!host)
        blockers.push({
          message: "No host has so much memory free.",
          detail: { reason: "NOT_ENOUGH_MEMORY" },
        });
      return { host, hosts, blockers };
    },
  });

  router.service(MigrationService, {
    list: () => ({ migrations: [...world.migrations.all.values()] }),
    plan: ({ vm, target }) => {
      const row = found(vm);
      const why = verdicts(world, row.memoryBytes, row.host).find(each => each.host === target);
      return {
        vm,
        source: row.host,
        target,
        blockers: why?.fits ? [] : (why?.reasons ?? ["there is no such host"]),
        memoryBytes: row.memoryBytes,
        predictedMs: Number(row.memoryBytes) / 1.1e6,
        predictedBlackoutMs: 38,
      };
    },
    start: ({ vm, target, policy }) => {
      const row = found(vm);
      if (row.state !== "running") refuse("VM_NOT_RUNNING", `vm ${vm}`, `vm ${vm} is ${row.state}`);
      const best = verdicts(world, row.memoryBytes, row.host).find(each =>
        target ? each.host === target : each.rank === 1,
      );
      if (!best?.fits)
        return refuse(
          "NOT_ENOUGH_MEMORY",
          `host ${target}`,
          `host ${target} can't take vm ${vm}`,
          "choose another host",
        );
      return migrate(world, row, best.host, policy);
    },
    async *watch({ id }, { signal }) {
      while (!signal.aborted) {
        const migration = world.migrations.all.get(id) ?? missing("migration", String(id));
        yield migration;
        if (migration.outcome !== "running") return;
        await wait(250);
      }
    },
    cancel: ({ id }) => {
      const migration = world.migrations.all.get(id) ?? missing("migration", String(id));
      return world.migrations.put({ ...migration, outcome: "cancelled" });
    },
  });

  const templates = [TEMPLATE];
  serveMetadata(router, world, templates);
  router.service(TemplateService, {
    list: () => ({ templates }),
    async *update() {
      await wait(100);
      yield { unchanged: true };
    },
    set: ({ template, update }) => {
      const row = templates.find(each => each.name === template) ?? missing("template", template);
      row.update = update;
      return row;
    },
    create: ({ vm, template }) => {
      const name = template?.name ?? "";
      const versions = TEMPLATE.versions.map(version => ({ ...version, system: "" }));
      templates.push({ ...TEMPLATE, id: world.id(), name, update: "never", versions });
      world.say("template.changed", `template ${name}`, `made of vm ${found(vm).name}`);
      const task = world.addTask("template.create", `template ${name}`);
      world.endTask(task);
      return task;
    },
    async *fetch({ system }) {
      const imageBytes = 350n * 1024n ** 2n;
      for (let part = 0n; part <= 20n; part += 1n) {
        yield { fetchedBytes: (imageBytes * part) / 20n, imageBytes };
        await wait(100);
      }
      const task = world.addTask("template.copy", `template ${system}`);
      setTimeout(() => world.endTask(task), 1000);
      yield { task };
    },
    createVm: ({ name, spec, noStart }) => {
      if (world.vm(name))
        refuse("VM_EXISTS", `vm ${name}`, `there is a vm ${name} already`, "choose another name");
      const task = world.addTask("vm.create", `vm ${name}`);
      const memoryBytes = spec?.memoryBytes ?? 2n * GIB;
      const nics = [{ network: "lan", mac: "0a:00:00:00:99:01", ip: "10.20.0.15" }];
      const disks = [`${name}-0`];
      world.addVolume({
        name: `${name}-0`,
        sizeBytes: 3n * GIB,
        owner: `vm ${name}`,
        health: "healthy",
        replicasWanted: 3,
      });
      const vm = world.addVm({
        name,
        state: "stopped",
        vcpus: spec?.vcpus ?? 2,
        memoryBytes,
        ha: "restart",
        haPriority: HA_PRIORITY_DEFAULT,
        nics,
        disks,
      });
      world.say("vm.created", `vm ${name}`, "created by ann");
      const host = verdicts(world, memoryBytes, "").find(each => each.rank === 1)?.host;
      if (!noStart && host) boot(world, vm, host);
      setTimeout(() => world.endTask(task), BOOT_MS);
      return task;
    },
  });

  const typed: string[] = [world.console];
  const readers = new Set<() => void>();
  const log = () => new TextEncoder().encode(typed.join(""));
  router.service(ConsoleService, {
    log: ({ ref }) => ({ data: log(), offset: found(ref) && 0n }),
    previous: () => ({ data: new TextEncoder().encode("reboot: Restarting system\r\n"), offset: 0n }),
    async *follow(_, { signal }) {
      let end = log().length;
      yield { data: new Uint8Array(), offset: BigInt(end) };
      while (!signal.aborted) {
        await new Promise<void>(resolve => {
          readers.add(resolve);
          signal.addEventListener("abort", () => resolve());
        });
        readers.clear();
        const data = log().slice(end);
        if (data.length > 0) yield { data, offset: BigInt(end) };
        end += data.length;
      }
    },
    type: ({ data, offset }) => {
      // Echo the input as a Linux terminal does.
      typed.push(new TextDecoder().decode(data).replaceAll("\u001b", "^[").replaceAll("\r", "\r\n$ "));
      for (const reader of readers) reader();
      return { nextOffset: offset + BigInt(data.length) };
    },
  });
}
