import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { type Cluster, ClusterService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Action, ActionResult, Meta, Prompt } from "../action.ts";
import { calling } from "../action.ts";

export const CPU_PROFILES = [
  { value: "host-common", label: "host-common (features common to all hosts)" },
  { value: "x86-64-v2", label: "x86-64-v2" },
  { value: "x86-64-v2-aes", label: "x86-64-v2 with AES" },
  { value: "x86-64-v3", label: "x86-64-v3" },
  { value: "host", label: "host (all features of the VM's host)" },
];

export interface NewCluster {
  name: string;
  cpuProfile: string;
}

export async function create(cluster: NewCluster, meta: Meta): Promise<ActionResult> {
  await client(ClusterService).create({ meta, ...cluster });
  return {};
}

export const commandOf = ({ name, cpuProfile }: NewCluster): string[] => [
  ...["cluster", "create", name || "NAME"],
  ...["--cpu-profile", cpuProfile],
];

type Member = { case: "host"; value: string } | { case: "vm"; value: string };

const add = async (cluster: Cluster, member: Member, meta: Meta): Promise<ActionResult> => {
  await client(ClusterService).add({ meta, cluster: cluster.name, member });
  return {};
};

export const addHost: Prompt<Cluster> = {
  name: "Add host",
  call: "ClusterService/Add",
  role: "operator",
  disabledReason: () => "",
  title: cluster => `Add a host to ${cluster.name}`,
  label: "Host",
  effect: "The host is removed from its current cluster.",
  first: () => "",
  nothing: "All other hosts have VMs: drain one first",
  run: (cluster, value, meta) => add(cluster, { case: "host", value }, meta),
  command: (cluster, host) => ["cluster", "add", cluster.name, "--host", host],
};

export const addVm: Prompt<Cluster> = {
  name: "Add VM",
  call: "ClusterService/Add",
  role: "operator",
  disabledReason: () => "",
  title: cluster => `Add a VM to ${cluster.name}`,
  label: "VM",
  effect: "From its next start, the VM runs on the hosts of this cluster.",
  first: () => "",
  nothing: "No stopped VM is available",
  run: (cluster, value, meta) => add(cluster, { case: "vm", value }, meta),
  command: (cluster, vm) => ["cluster", "add", cluster.name, "--vm", vm],
};

export const remove: Action<Cluster> = {
  name: "Delete",
  call: "ClusterService/Delete",
  role: "admin",
  isDestructive: true,
  disabledReason: () => "",
  confirm: cluster => ({
    title: `Delete cluster ${cluster.name}?`,
    effects: [],
    typed: cluster.name,
  }),
  ...calling(cluster => callOf(ClusterService.method.delete, { cluster: cluster.name })),
  command: cluster => ["cluster", "delete", cluster.name],
};
