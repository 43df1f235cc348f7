import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { HA_PRIORITY_DEFAULT } from "../api/gen/limits.ts";
import { TaskProgressSchema } from "../api/gen/pool/v1/common_pb.ts";
import { PcSpecSchema } from "../api/gen/pool/v1/pc_pb.ts";
import type { HostSchema } from "../api/gen/pool/v1/pool_pb.ts";
import { VmImportSchema } from "../api/gen/pool/v1/warm_import_pb.ts";
import { HOSTILE, HOSTILE_OUTPUT, SAMPLE } from "./names.ts";
import { GIB, type World } from "./world.ts";

const MINUTE = 60_000;

/** The scenes that the URL's `?pool=` can select. */
export type Scene =
  | "usual"
  | "healthy"
  | "large"
  | "empty"
  | "hostile"
  | "held"
  | "lost"
  | "no-quorum"
  | "silent"
  | "login"
  | "private"
  | "drained"
  | "imports"
  | "limited"
  | "viewer";

function host(world: World, name: string, more: MessageInitShape<typeof HostSchema> = {}): void {
  world.addHost({
    name,
    state: "up",
    role: name === "h5" ? "learner" : "voter",
    address: `192.0.2.${name.slice(1)}:7443`,
    vmMemoryBytes: 256n * GIB,
    duty: "active",
    cpus: 32,
    cpuPermille: 240 + Number(name.slice(1)) * 50,
    memoryUsedBytes: 180n * GIB,
    storeUsedBytes: 2400n * GIB,
    storeCapacityBytes: 4000n * GIB,
    cluster: "default",
    version: "0.9.0",
    featureLevel: 8,
    certificateEndsMs: BigInt(Date.now() + 60 * 24 * 60 * MINUTE),
    labels: { zone: "abc"[Number(name.slice(1)) % 3] ?? "a" },
    ...more,
  });
}

function vm(
  world: World,
  name: string,
  host: string,
  gib: number,
  load: number,
  replicas: readonly string[],
): void {
  const disk = `${name}-0`;
  const number = world.vms.all.size;
  const made = world.addVm(
    {
      name,
      state: "running",
      host,
      epoch: 3n,
      labels: { env: number % 4 === 3 ? "test" : "prod", ...(name.includes("db") && { tier: "db" }) },
      vcpus: Math.max(1, Math.round(gib / 8)),
      memoryBytes: size(gib),
      disks: [disk],
      ha: "restart",
      haPriority: HA_PRIORITY_DEFAULT,
      nics: [
        {
          network: "lan",
          mac: `0a:00:00:00:${hex(number >> 8)}:${hex(number & 255)}`,
          ip: `10.20.${number >> 8}.${number & 255}`,
        },
      ],
      cluster: "default",
      createdMs: BigInt(Date.now() - 40 * 24 * 60 * MINUTE),
      sinceMs: BigInt(Date.now() - 90 * MINUTE),
    },
    load,
  );
  const isShort = replicas.includes("h4") && world.host("h4")?.state === "lost";
  world.addVolume({
    name: disk,
    sizeBytes: size(gib * 4),
    owner: `vm ${made.name}`,
    health: isShort ? "degraded" : "healthy",
    replicasWanted: 3,
    replicas: replicas.map(each => ({
      host: each,
      disk: each,
      state: each === "h4" && isShort ? "gone" : "in-sync",
      usedBytes: size(gib),
      sinceMs: each === "h4" && isShort ? BigInt(Date.now() - 9 * MINUTE) : 0n,
    })),
    usedBytes: size(gib),
    snapshots: name === "wiki" ? ["before-upgrade"] : [],
    createdMs: made.createdMs,
    lastScrub: { endedMs: BigInt(Date.now() - 30 * MINUTE), checked: 100n, permille: 1000 },
  });
}

/** Adds a volume whose only complete replica is on the host that is down. */
function loseVolume(world: World): void {
  const problem = "host h4 is lost";
  world.addVolume({
    name: "ledger",
    sizeBytes: 200n * GIB,
    health: "unavailable",
    problem,
    replicasWanted: 3,
    replicas: ["h1", "h2", "h4"].map(each => ({
      host: each,
      disk: each,
      state: each === "h4" ? "gone" : "syncing",
    })),
  });
  world.alert({
    alert: "volume-down",
    severity: "critical",
    object: "volume ledger",
    message: `volume ledger can't be opened: ${problem}`,
    remedy: "`poolctl volume health` names the missing hosts and disks",
    sinceMs: BigInt(Date.now() - 9 * MINUTE),
  });
}

/** Makes `wiki` a q35 VM, and `kiosk` a VM that is being imported. */
function addImports(world: World): void {
  const pc = create(PcSpecSchema, {
    os: "linux",
    machineType: "pc-q35-7.2",
    diskModel: "sata",
    cpuModel: "host",
    serialNumber: "uuid",
  });
  const warmImport = create(VmImportSchema, {
    source: "/etc/pve/qemu-server/104.conf",
    lastPassMs: BigInt(Date.now() - 20 * MINUTE),
  });
  const [wiki, kiosk] = [world.vm("wiki"), world.vm("kiosk")];
  if (wiki) world.vms.put({ ...wiki, pc });
  if (kiosk) world.vms.put({ ...kiosk, pc, state: "importing", warmImport });
  const progress = create(TaskProgressSchema, { permille: 420 });
  for (const disk of ["kiosk-0", "other"])
    world.tasks.put({ ...world.addTask("volume.import", `volume ${disk}`), progress });
}

function drain(world: World, name: string): void {
  for (const vm of world.vms.all.values()) if (vm.host === name) world.vms.put({ ...vm, host: "h5" });
  const row = world.host(name);
  if (row) world.hosts.put({ ...row, state: "maintenance", duty: "maintenance" });
  world.count();
}

/** Converts GiB to bytes, rounded to whole MiB. */
const size = (gib: number): bigint => BigInt(Math.round(gib * 1024)) * 1024n ** 2n;
const hex = (number: number): string => number.toString(16).padStart(2, "0");

/** Populates the pool for a scene. */
export function fill(world: World, scene: Scene): void {
  if (scene === "empty") {
    host(world, "h1", { vmMemoryBytes: 16n * GIB, cpus: 4 });
    world.say("pool.created", "pool lab", "the pool was founded", 5 * MINUTE);
    return;
  }
  const isLost = scene !== "healthy" && scene !== "imports";
  for (const name of Object.keys(SAMPLE)) {
    host(
      world,
      name,
      name === "h4" && isLost ? { state: "lost", sinceMs: BigInt(Date.now() - 9 * MINUTE) } : {},
    );
  }
  const homes = ["h1", "h2", "h3", "h5", "h4"];
  let turn = 0;
  const place = (name: string, home: string, gib: number, load: number) => {
    turn += 1;
    const others = homes.filter(each => each !== home);
    const replicas = [home, others[turn % 4] ?? "h1", others[(turn + 1) % 4] ?? "h2"];
    vm(world, name, home, gib, load, replicas);
  };
  for (const [home, vms] of Object.entries(SAMPLE))
    for (const [name, gib, load] of vms) place(name, home, gib, load);
  if (scene === "large") {
    for (let number = 1; number <= 1952; number += 1)
      place(`desk-${number}`, homes[number % 4] ?? "h1", 0.05, number % 60);
    for (const each of world.hosts.all.values()) world.hosts.put({ ...each, vmMemoryBytes: 512n * GIB });
  }
  if (scene === "hostile") {
    world.console = HOSTILE_OUTPUT;
    for (const name of HOSTILE) {
      place(name, "h5", 1, 5);
      world.say("vm.created", `vm ${name}`, `created by ${name}`);
    }
  }
  const stopped = world.vm("kiosk");
  if (stopped) world.vms.put({ ...stopped, state: "stopped", host: "", ownDisks: stopped.disks });
  world.count();
  const events: [number, string, string, string][] = [
    [125, "vm.created", "vm wiki-2", "created by user-ops"],
    [40, "volume.scrubbed", "volume mail-0", "54272 blocks compared, 0 damaged, 0 repaired"],
  ];
  if (isLost) {
    events.push(
      [9, "host.lost", "host h4", "is down: it stopped renewing its lease"],
      [8.7, "vm.placed", "vm video", "placed on host h5"],
      [8.6, "vm.placed", "vm jobs", "placed on host h5"],
    );
    world.alert({
      alert: "host-lost",
      severity: "critical",
      object: "host h4",
      message: "h4 does not answer; its VMs were started again on other hosts",
      remedy: "Check power and network of h4. If it is lost for good, remove it.",
      sinceMs: BigInt(Date.now() - 9 * MINUTE),
    });
  }
  for (const [minutes, kind, object, message] of events.toSorted((one, other) => other[0] - one[0]))
    world.say(kind, object, message, minutes * MINUTE);
  if (scene === "imports") addImports(world);
  if (scene === "drained") drain(world, "h3");
  if (scene === "held") world.setPool({ haBraked: true });
  if (scene === "lost") loseVolume(world);
  if (scene === "no-quorum") world.missing = ["h3", "h4", "h5"];
  if (scene === "silent") setTimeout(() => (world.isSilent = true), 1000);
}
