import { create } from "@bufbuild/protobuf";
import {
  BlackoutPartsSchema,
  type Migration,
  type MigrationRecord,
  MigrationRecordSchema,
  RoundRecordSchema,
  type Vm,
} from "../api/gen/pool/v1/pool_pb.ts";
import type { World } from "./world.ts";

const GIB = 1024 ** 3;
const PAGE = 4096;
const LINK = 1.1 * GIB;
/** Most bytes that may remain at the pause: 30 ms of transfer. */
const LEFT_MAX = LINK * 0.03;
const STEP_S = 0.25;
/** Size of the guest's working set, which is dirtied continuously. */
const HOT = 2.9 * GIB;

const PARTS = {
  pause: 0.6,
  drain: 1.9,
  lastPages: 14.2,
  state: 3.1,
  proof: 6.8,
  commit: 8.4,
  activate: 5.2,
  resume: 0.9,
};

/** Simulates a pre-copy migration. Each round sends the memory that was dirtied during the previous round. */
export function migrate(world: World, vm: Vm, target: string, policy = "default"): Migration {
  const task = world.addTask("vm.migrate", `vm ${vm.name}`);
  const memory = Number(vm.memoryBytes);
  const writes = ((world.load.get(vm.id) ?? 5) / 62) * 0.19 * GIB * (vm.name === "search" ? 8 : 1);
  let migration = world.addMigration({
    vm: vm.name,
    source: vm.host,
    target,
    outcome: "running",
    phase: "copying",
    policy,
    memoryBytes: vm.memoryBytes,
    task: task.id,
    startedMs: BigInt(Date.now()),
  });
  world.vms.put({ ...vm, state: "migrating" });
  const say = (message: string) => world.say("migration.phase", `migration mig-${migration.id}`, message);
  for (const message of [
    `migrating vm ${vm.name} from host ${vm.host} to host ${target}`,
    "prepared",
    "copying",
  ])
    say(message);
  const record: MigrationRecord = create(MigrationRecordSchema, { connections: 4, blackoutExpectedMs: 38 });
  const state = {
    left: memory,
    first: memory,
    dirty: 0,
    slow: 0,
    best: Number.POSITIVE_INFINITY,
    sent: 0,
    begun: Date.now(),
    round: Date.now(),
  };

  const publish = (more: Partial<Migration>) => {
    migration = { ...migration, ...more, record: { ...record, perRound: [...record.perRound] } };
    world.migrations.put(migration);
  };
  const end = (outcome: string) => {
    clearInterval(timer);
    const now = world.vms.all.get(vm.id) ?? vm;
    const isDone = outcome === "done";
    world.vms.put({
      ...now,
      state: "running",
      host: isDone ? target : migration.source,
      sinceMs: BigInt(Date.now()),
    });
    world.count();
    if (isDone) {
      Object.assign(record, {
        blackoutMs: 41.1,
        blackoutParts: create(BlackoutPartsSchema, PARTS),
        memoryProved: true,
        totalMs: Date.now() - state.begun,
      });
      record.bytesSent = BigInt(Math.round(state.sent));
      record.pagesRemaining = 0n;
      world.say("vm.placed", `vm ${vm.name}`, `placed on host ${target}`);
    }
    say(outcome);
    delete record.etaMs;
    publish({ outcome, phase: isDone ? "done" : "aborted", endedMs: BigInt(Date.now()) });
    world.endTask(task);
  };
  const timer = setInterval(() => {
    if (world.migrations.all.get(migration.id)?.outcome === "cancelled") return end("cancelled");
    const changes = writes * (1 - state.slow);
    const sent = Math.min(state.left, LINK * STEP_S);
    state.left -= sent;
    state.sent += sent;
    state.dirty = Math.min(HOT, state.dirty + changes * STEP_S);
    if (state.left <= 0) {
      record.rounds += 1;
      const round = {
        round: record.rounds,
        bytes: BigInt(Math.round(state.first)),
        ms: Date.now() - state.round,
        dirtyPagesAfter: BigInt(Math.round(state.dirty / PAGE)),
      };
      record.perRound.push(create(RoundRecordSchema, round));
      if (state.dirty <= LEFT_MAX || record.rounds > 12) return end("done");
      if (record.rounds > 1 && state.dirty > state.best * 0.6) state.slow = Math.min(0.8, state.slow + 0.2);
      state.best = Math.min(state.best, state.dirty);
      state.left = state.dirty;
      state.first = state.dirty;
      state.dirty = 0;
      state.round = Date.now();
    }
    record.bytesPerS = BigInt(Math.round(LINK));
    record.dirtyBytesPerS = BigInt(Math.round(changes));
    record.bytesSent = BigInt(Math.round(state.sent));
    record.pagesRemaining = BigInt(Math.round((state.left + state.dirty) / PAGE));
    record.throttlePercent = Math.round(state.slow * 100);
    record.etaMs = ((state.left + state.dirty) / Math.max(LINK - changes, LINK * 0.1)) * 1000;
    publish({});
  }, STEP_S * 1000);
  return migration;
}
