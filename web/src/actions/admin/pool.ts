import { client } from "../../api/client.ts";
import { type Pool, PoolService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Action } from "../action.ts";

/** Releases the pool's automatic recovery hold. */
export const resumeRecovery: Action<Pool> = {
  name: "Resume HA",
  call: "PoolService/HaResume",
  role: "operator",
  disabledReason: pool => (pool.haBraked ? "" : "HA recovery is not on hold"),
  confirm: () => ({
    title: "Resume HA recovery?",
    effects: [
      "VMs of hosts that are down are restarted on the remaining hosts.",
      "Check those hosts first: they became unreachable at the same time, which suggests a network failure.",
    ],
  }),
  run: async (_, meta) => {
    await client(PoolService).haResume({ meta });
    return {};
  },
  command: () => ["ha", "resume"],
};

export const arm: Action<Pool> = {
  name: "Arm HA",
  call: "PoolService/HaArm",
  role: "operator",
  disabledReason: pool => (pool.haDisarmed ? "" : "HA is already armed"),
  run: async (_, meta) => {
    await client(PoolService).haArm({ meta, mode: "armed" });
    return {};
  },
  command: () => ["ha", "arm"],
};

export const disarm: Action<Pool> = {
  name: "Disarm HA",
  call: "PoolService/HaArm",
  role: "operator",
  disabledReason: pool => (pool.haDisarmed ? "HA is already disarmed" : ""),
  confirm: () => ({
    title: "Disarm HA?",
    effects: [
      "VMs keep running without a quorum. If a host fails, its VMs stay down until it returns, or until HA is armed and the host is confirmed dead.",
      "Use this during maintenance of the network or of several hosts at once.",
    ],
  }),
  run: async (_, meta) => {
    await client(PoolService).haArm({ meta, mode: "disarmed" });
    return {};
  },
  command: () => ["ha", "disarm"],
};

export const balance: Action<Pool> = {
  name: "Rebalance",
  call: "PoolService/BalanceRun",
  role: "operator",
  disabledReason: () => "",
  confirm: () => ({
    title: "Rebalance VMs across hosts?",
    effects: ["VMs are live-migrated one at a time until all group rules are met and the load is even."],
  }),
  run: async (_, meta) => ({ task: (await client(PoolService).balanceRun({ meta })).id }),
  command: () => ["balance", "run"],
};
