import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  BALANCE_THRESHOLD_PERCENT,
  CPU_OVERCOMMIT,
  REPLICAS_DEFAULT,
  SCRUB_BYTES_PER_S,
  SCRUB_INTERVAL_MS,
  UNCLAIMED_KEEP_MS,
} from "../api/gen/limits.ts";
import { type Alert, AlertSchema } from "../api/gen/pool/v1/alert_pb.ts";
import { type Event, EventSchema, type Task, TaskSchema } from "../api/gen/pool/v1/common_pb.ts";
import { type LiveUpdate, LiveUpdateSchema } from "../api/gen/pool/v1/live_pb.ts";
import {
  type Host,
  HostSchema,
  type Migration,
  MigrationSchema,
  type Pool,
  PoolSchema,
  type Vm,
  VmSchema,
  type Volume,
  VolumeSchema,
} from "../api/gen/pool/v1/pool_pb.ts";
import { typed } from "../api/model.ts";
import { isUp } from "../display.ts";

export const GIB = 1024n ** 3n;

interface Row {
  id: bigint;
}

/** The objects of one type, with the changes since the last stream message. */
class Kind<Message extends Row> {
  readonly all = new Map<bigint, Message>();
  readonly changed = new Set<bigint>();
  readonly removed = new Set<bigint>();

  put(row: Message): Message {
    this.all.set(row.id, row);
    this.changed.add(row.id);
    this.removed.delete(row.id);
    return row;
  }

  drop(id: bigint): void {
    if (!this.all.delete(id)) return;
    this.changed.delete(id);
    this.removed.add(id);
  }

  rows(ids: Iterable<bigint>): Message[] {
    return [...ids].flatMap(id => this.all.get(id) ?? []);
  }

  settle(): void {
    this.changed.clear();
    this.removed.clear();
  }
}

/** Rows are updated at most twice per second, as on a real host. */
const ROUND_MS = 500;
const FIGURES_MS = 5000;
const BEAT_MS = 2000;
const DAY_MS = 86_400_000;

/** An in-memory pool with enough behaviour for the console's pages. It advances in real time. */
export class World {
  pool: Pool = create(PoolSchema, {
    id: "p-1",
    name: "lab",
    leader: "h1",
    voters: ["h1", "h2", "h3"],
    replicasDefault: REPLICAS_DEFAULT,
    usableBytes: 4500n * GIB,
    usableFreeBytes: 2700n * GIB,
    balanceThresholdPercent: BALANCE_THRESHOLD_PERCENT,
    cpuOvercommit: CPU_OVERCOMMIT,
    featureLevel: 8,
    cpuProfile: "host-common",
    caFingerprint: "5f3a1c99047e",
    caEndsMs: BigInt(Date.now() + 3000 * DAY_MS),
    scrubIntervalMs: BigInt(SCRUB_INTERVAL_MS),
    scrubBytesPerS: BigInt(SCRUB_BYTES_PER_S),
    unclaimedKeepMs: BigInt(UNCLAIMED_KEEP_MS),
    nbdListen: "any",
  });
  readonly hosts = new Kind<Host>();
  readonly vms = new Kind<Vm>();
  readonly volumes = new Kind<Volume>();
  readonly tasks = new Kind<Task>();
  readonly migrations = new Kind<Migration>();
  alerts: Alert[] = [];
  readonly events: Event[] = [];
  readonly load = new Map<bigint, number>();
  /** Unreachable hosts, if the pool has no quorum. */
  missing: string[] = [];
  /** Serial console output of every guest. */
  console = "Debian GNU/Linux 12 shop-db ttyS0\r\n\r\nshop-db login: ";
  /** Simulates a host that has stopped responding. */
  isSilent = false;
  revision = 1000n;
  #id = 100n;
  #newEvents: Event[] = [];
  #alertsChanged = false;
  #poolChanged = false;
  #lastFigures = 0;
  readonly #watchers = new Set<(update: LiveUpdate) => void>();

  constructor() {
    setInterval(() => this.#round(), ROUND_MS);
    setInterval(() => this.#send(this.#head()), BEAT_MS);
  }

  id(): bigint {
    this.#id += 1n;
    return this.#id;
  }

  setPool(more: Partial<Pool>): Pool {
    this.pool = { ...this.pool, ...more };
    this.#poolChanged = true;
    return this.pool;
  }
  addHost(row: MessageInitShape<typeof HostSchema>): Host {
    return this.hosts.put(create(HostSchema, { id: this.id(), ...row }));
  }
  addVm(row: MessageInitShape<typeof VmSchema>, load = 0): Vm {
    const vm = this.vms.put(create(VmSchema, { id: this.id(), ...row }));
    this.load.set(vm.id, load);
    return vm;
  }
  addVolume(row: MessageInitShape<typeof VolumeSchema>): Volume {
    return this.volumes.put(create(VolumeSchema, { id: this.id(), ...row }));
  }
  addMigration(row: MessageInitShape<typeof MigrationSchema>): Migration {
    return this.migrations.put(create(MigrationSchema, { id: this.id(), ...row }));
  }
  addTask(kind: string, object: string): Task {
    const init = {
      id: this.id(),
      kind,
      state: "running",
      objects: [object],
      createdMs: BigInt(Date.now()),
      principal: "ann",
    };
    return this.tasks.put(create(TaskSchema, init));
  }
  endTask(task: Task, error = ""): void {
    this.tasks.put({ ...task, state: error ? "failed" : "done", error, endedMs: BigInt(Date.now()) });
  }
  say(kind: string, object: string, message: string, agoMs = 0): void {
    this.revision += 1n;
    const event = create(EventSchema, {
      revision: this.revision,
      timeMs: BigInt(Date.now() - agoMs),
      kind,
      object,
      message,
    });
    this.events.push(event);
    this.#newEvents.push(event);
  }
  alert(row: MessageInitShape<typeof AlertSchema>): void {
    this.alerts.push(create(AlertSchema, { state: "raised", ...row }));
    this.#alertsChanged = true;
  }
  vm(name: string): Vm | undefined {
    return [...this.vms.all.values()].find(vm => vm.name === name || `vm-${vm.id}` === name);
  }
  volume(name: string): Volume | undefined {
    return [...this.volumes.all.values()].find(volume => volume.name === name);
  }
  host(name: string): Host | undefined {
    return [...this.hosts.all.values()].find(host => host.name === name);
  }
  free(host: Host): bigint {
    return host.vmMemoryBytes - host.vmMemoryReservedBytes;
  }
  /** Recomputes each host's VM list and reserved memory. */
  count(): void {
    for (const host of this.hosts.all.values()) {
      const vms = [...this.vms.all.values()].filter(vm => vm.host === host.name);
      const reserved = vms.reduce((sum, vm) => sum + vm.memoryBytes, 0n);
      const vcpusReserved = vms.reduce((sum, vm) => sum + vm.vcpus, 0);
      if (reserved !== host.vmMemoryReservedBytes)
        this.hosts.put({ ...host, vmMemoryReservedBytes: reserved, vcpusReserved });
    }
  }

  /** Sets the fields that a real host derives from others, in the same way. */
  #derive(): void {
    for (const host of this.hosts.all.values()) {
      const state = isUp(typed(host)) ? (host.duty === "active" ? "up" : host.duty) : host.state;
      if (state !== host.state) this.hosts.put({ ...host, state });
    }
    const users = new Map(
      [...this.vms.all.values()].flatMap(vm => vm.disks.map(disk => [disk, vm] as const)),
    );
    for (const volume of this.volumes.all.values()) {
      const vm = users.get(volume.name);
      const attachedTo = vm ? `vm ${vm.name}` : "";
      const vmState = vm?.state ?? "";
      const owner = vm?.host ? attachedTo : volume.nbd ? `nbd ${volume.nbd.host}` : "";
      if (owner !== volume.owner || attachedTo !== volume.attachedTo || vmState !== volume.vmState)
        this.volumes.put({ ...volume, owner, attachedTo, vmState });
    }
  }

  async *watch(signal: AbortSignal): AsyncGenerator<LiveUpdate> {
    const waiting: LiveUpdate[] = this.isSilent ? [] : [this.#everything()];
    let wake = () => {};
    const take = (update: LiveUpdate) => {
      waiting.push(update);
      wake();
    };
    this.#watchers.add(take);
    signal.addEventListener("abort", () => wake());
    try {
      while (!signal.aborted) {
        const next = waiting.shift();
        if (next) yield next;
        else await new Promise<void>(resolve => (wake = resolve));
      }
    } finally {
      this.#watchers.delete(take);
    }
  }

  #head(): LiveUpdate {
    return create(LiveUpdateSchema, {
      host: "h1",
      timeMs: BigInt(Date.now()),
      revision: this.revision,
      stateAgeMs: this.missing.length > 0 ? 42_000n : 0n,
      missingHosts: this.missing,
      pass: "fake-pass",
    });
  }

  #figures(): LiveUpdate["figures"] {
    const running = [...this.vms.all.values()].filter(vm => vm.host);
    const rows = running.map(vm => {
      const busy = Math.max(0, (this.load.get(vm.id) ?? 5) * (8 + 4 * Math.random()));
      return {
        vmId: vm.id,
        figures: {
          cpuPermille: Math.min(1000, Math.round(busy)),
          memoryBytes: (vm.memoryBytes * 7n) / 10n,
          diskWrittenBytesPerS: BigInt(Math.round(busy * 20_000)),
          receivedBytesPerS: BigInt(Math.round(busy * 9_000)),
        },
      };
    });
    return create(LiveUpdateSchema, { figures: rows }).figures;
  }

  #everything(): LiveUpdate {
    this.#derive();
    return {
      ...this.#head(),
      reset: true,
      pool: this.pool,
      hosts: [...this.hosts.all.values()],
      vms: [...this.vms.all.values()],
      volumes: [...this.volumes.all.values()],
      tasks: [...this.tasks.all.values()],
      migrations: [...this.migrations.all.values()],
      alerts: create(LiveUpdateSchema, { alerts: { alerts: this.alerts } }).alerts,
      events: this.events.slice(-50),
      figures: this.#figures(),
    };
  }

  #round(): void {
    this.#derive();
    const update = {
      ...this.#head(),
      hosts: this.hosts.rows(this.hosts.changed),
      vms: this.vms.rows(this.vms.changed),
      removedVms: [...this.vms.removed],
      volumes: this.volumes.rows(this.volumes.changed),
      removedVolumes: [...this.volumes.removed],
      tasks: this.tasks.rows(this.tasks.changed),
      migrations: this.migrations.rows(this.migrations.changed),
      events: this.#newEvents,
    };
    if (this.#alertsChanged)
      update.alerts = create(LiveUpdateSchema, { alerts: { alerts: this.alerts } }).alerts;
    if (this.#poolChanged) update.pool = this.pool;
    this.#poolChanged = false;
    if (Date.now() - this.#lastFigures > FIGURES_MS) {
      this.#lastFigures = Date.now();
      update.figures = this.#figures();
    }
    for (const kind of [this.hosts, this.vms, this.volumes, this.tasks, this.migrations]) kind.settle();
    this.#newEvents = [];
    this.#alertsChanged = false;
    this.#send(update);
  }

  #send(update: LiveUpdate): void {
    if (this.isSilent) return;
    for (const watcher of this.#watchers) watcher(update);
  }
}
