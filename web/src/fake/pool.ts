import { Code, type ConnectRouter } from "@connectrpc/connect";
import { POOL_RULES } from "../api/gen/limits.ts";
import { PoolService } from "../api/gen/pool/v1/pool_pb.ts";
import { span } from "../ui/format.ts";
import { migrate } from "./migration.ts";
import { verdicts } from "./placement.ts";
import { refuse } from "./refuse.ts";
import type { Scene } from "./sample.ts";
import type { World } from "./world.ts";

/** Delay between the certificate renewals of hosts during a CA rotation. */
const RENEW_MS = 200;

export function servePool(router: ConnectRouter, world: World, scene: Scene): void {
  const renew = (host: string) =>
    world.setPool({ caPending: world.pool.caPending.filter(each => each !== host) });

  /** The rebalance plan: one VM migrates to the least loaded host. */
  const moves = () => {
    const vm = world.vm("wiki");
    const best = vm && verdicts(world, vm.memoryBytes, vm.host).find(each => each.rank === 1);
    if (!vm?.host || !best) return [];
    const reason = `host ${best.host} has more memory free than host ${vm.host}`;
    return [{ vm: vm.name, source: vm.host, target: best.host, reason }];
  };

  router.service(PoolService, {
    balancePlan: () => ({ moves: moves() }),
    balanceRun: () => {
      const task = world.addTask("pool.balance", `pool ${world.pool.name}`);
      for (const { vm, target } of moves()) {
        const row = world.vm(vm);
        if (row) migrate(world, row, target);
      }
      world.endTask(task);
      return task;
    },
    rotateCa: () => {
      const hosts = [...world.hosts.all.values()].map(host => host.name);
      for (const [at, host] of hosts.entries()) setTimeout(() => renew(host), RENEW_MS * (at + 1));
      return world.setPool({ caRotating: true, caPending: hosts, caFingerprint: "c2087d41b6aa" });
    },
    finishCa: () => {
      const host = world.pool.caPending[0];
      if (host) {
        const message = `host ${host} still uses a certificate of the old authority`;
        refuse("OLD_CERTIFICATE", `host ${host}`, message);
      }
      return world.setPool({ caRotating: false });
    },
    haResume: () => world.setPool({ haBraked: false }),
    haArm: ({ mode }) => world.setPool({ haDisarmed: mode === "disarmed" }),
    haPlan: ({ fail }) => {
      if (2 * fail >= world.hosts.all.size) return { losesQuorum: true };
      const names = [...world.vms.all.values()].slice(0, 9).map(vm => vm.name);
      return scene === "healthy" || scene === "empty"
        ? { vms: 12, worst: ["h1"] }
        : {
            vms: 15,
            worst: ["h5"],
            unplaced: names,
            reasons: names.map(() => "no other host has enough memory free"),
          };
    },
    set: change => {
      const { pool } = world;
      const keepMs = change.unclaimedKeepMs ?? pool.unclaimedKeepMs;
      const { min, max } = POOL_RULES.unclaimed_keep_ms;
      if (keepMs !== 0n && (keepMs < min || keepMs > max)) {
        const range = `${span(min)} to ${span(max)}`;
        const message = `unclaimed-keep ${span(keepMs)} is out of range (${range})`;
        refuse("OUT_OF_RANGE", "", message, `choose a value from ${range}`, Code.InvalidArgument);
      }
      const name = change.name || pool.name;
      world.say("pool.changed", `pool ${name}`, "changed by ann");
      return world.setPool({
        name,
        replicasDefault: change.replicasDefault || pool.replicasDefault,
        cpuOvercommit: change.cpuOvercommit || pool.cpuOvercommit,
        cpuProfile: change.cpuProfile || pool.cpuProfile,
        scrubIntervalMs: change.scrubIntervalMs ?? pool.scrubIntervalMs,
        scrubBytesPerS: change.scrubBytesPerS || pool.scrubBytesPerS,
        resyncBytesPerS: change.resyncBytesPerS ?? pool.resyncBytesPerS,
        recoveryTimeMs: change.recoveryTimeMs ?? pool.recoveryTimeMs,
        diskBalance: change.diskBalance ?? pool.diskBalance,
        unclaimedKeepMs: keepMs,
        nbdListen: change.nbdListen || pool.nbdListen,
        balanceIntervalMs: change.balanceIntervalMs ?? pool.balanceIntervalMs,
        balanceThresholdPercent: change.balanceThresholdPercent ?? pool.balanceThresholdPercent,
      });
    },
    async *backup() {
      // Stream the backup in chunks, as a real host does.
      for (const part of ["state of ", world.pool.name]) yield { data: new TextEncoder().encode(part) };
    },
  });
}
