import { create } from "@bufbuild/protobuf";
import type { ConnectRouter } from "@connectrpc/connect";
import { BackupPlanService, BackupService, BackupTargetService } from "../api/gen/pool/v1/backup_pb.ts";
import { VmBackupSchema } from "../api/gen/pool/v1/pool_pb.ts";
import { GIB, type World } from "./world.ts";

const DAY_MS = 86_400_000n;
const LAST_MS = BigInt(new Date().setHours(-22, 0, 0, 0));
const KEPT = [["daily", "weekly"], ["daily"], ["pinned", "monthly"]];

const TARGET = {
  name: "nas",
  storage: "folder",
  location: "/mnt/backup",
  repositories: 5,
  hasPoolBackup: true,
  storedBytes: 164n * GIB,
  hosts: [{ host: "h1" }, { host: "h2" }, { host: "h3", problem: "/mnt/backup has no target.json" }],
};
const PLAN = {
  name: "nightly",
  selected: 3,
  nextMs: LAST_MS + 2n * DAY_MS,
  spec: {
    target: "nas",
    all: true,
    at: "02:00",
    timezone: "UTC",
    keep: { daily: 14, weekly: 8, monthly: 12 },
  },
};
const REPOSITORIES = [
  { name: "erp-db" },
  { name: "wiki", problem: "the last backup failed: the target is full" },
  { name: "kiosk", damage: "1 backup is damaged" },
  { name: "old-shop", orphaned: true },
  { name: "lab", content: "pool", path: "pool", storedBytes: 2n << 20n },
].map((row, at) => ({
  target: "nas",
  path: `vms/5f3a1c99-vm-${at + 1}`,
  content: "vm",
  backups: KEPT.length,
  storedBytes: 41n * GIB,
  lastMs: LAST_MS,
  verifiedMs: LAST_MS,
  ...row,
}));
const BACKUPS = REPOSITORIES.flatMap(({ name, target, content, path, damage }) =>
  KEPT.map((kept, at) => ({
    id: `${at + 3}f9c41d07be2a865`,
    repository: path,
    name,
    target,
    content,
    kept,
    plan: PLAN.name,
    createdMs: LAST_MS - BigInt(at) * DAY_MS,
    pinned: kept.includes("pinned"),
    addedBytes: GIB / BigInt(at + 2),
    disks: [{ folder: "disk-0", volume: `${name}-0`, sizeBytes: 64n * GIB }],
    ...(at === 1 ? { notFrozen: "no guest agent responded", damaged: Boolean(damage) } : { frozen: true }),
  })),
);

/** Serves backups for viewing. Changes are tested against real hosts. */
export function serveBackups(router: ConnectRouter, world: World): void {
  const sample = <Row>(rows: Row[]): Row[] => (world.vm("wiki") ? rows : []);
  for (const { name, target, lastMs, problem, damage } of REPOSITORIES) {
    const vm = world.vm(name);
    if (vm) vm.backup = create(VmBackupSchema, { target, lastMs, problem: problem ?? damage ?? "" });
  }
  router.service(BackupTargetService, { list: () => ({ targets: sample([TARGET]) }) });
  router.service(BackupPlanService, { list: () => ({ plans: sample([PLAN]) }) });
  router.service(BackupService, {
    listRepositories: () => ({ repositories: sample(REPOSITORIES) }),
    list: ({ source }) => ({ backups: BACKUPS.filter(backup => backup.repository === source) }),
    show: () => ({ networks: ["lan", "back"] }),
    async *files({ path }) {
      if (path) yield { file: { path: "etc", fileType: "directory" } };
      if (path) yield { file: { path: "notes.txt", fileType: "file", sizeBytes: 2048n } };
      yield { end: true };
    },
  });
}
