import { client } from "../../api/client.ts";
import { faultOf } from "../../api/errors.ts";
import { AlertService } from "../../api/gen/pool/v1/alert_pb.ts";
import { BackupPlanService, BackupTargetService } from "../../api/gen/pool/v1/backup_pb.ts";
import { FirewallService } from "../../api/gen/pool/v1/firewall_pb.ts";
import { NetworkService } from "../../api/gen/pool/v1/network_pb.ts";
import type { HostReport, Vm } from "../../api/gen/pool/v1/pool_pb.ts";
import {
  ClusterService,
  DiskService,
  EventService,
  GroupService,
  HostService,
  ImageService,
  MigrationService,
  PoolService,
  SupportService,
  TaskService,
  UserService,
  VmService,
  VolumeService,
} from "../../api/gen/pool/v1/pool_pb.ts";
import { save } from "../../ui/save.ts";
import type { Action } from "../action.ts";

const FILE = "pool.json";
const EVENTS_MAX = 1000;

async function reports(): Promise<Record<string, HostReport>> {
  const byHost: Record<string, HostReport> = {};
  for await (const report of client(SupportService).reports({})) byHost[report.host] = report;
  return byHost;
}

/** Removes a container's commands, environment, digests and quoted output, which often reveal passwords. */
export function withoutPasswords(vm: Vm): Vm {
  const container = vm.spec?.container;
  if (container) container.process = undefined;
  if (container?.image) container.image.defaults = undefined;
  for (const file of container?.files ?? []) file.sha256 = "";
  for (const mount of container?.mounts ?? []) mount.folderDigest = "";
  if (vm.container) vm.container.problem = "";
  return vm;
}

const PARTS: Readonly<Record<string, () => Promise<unknown>>> = {
  pool: async () => [await client(PoolService).show({})],
  hosts: async () => (await client(HostService).list({})).hosts,
  vms: async () => (await client(VmService).list({})).vms.map(withoutPasswords),
  volumes: async () => (await client(VolumeService).list({})).volumes,
  images: async () => (await client(ImageService).list({})).images,
  groups: async () => (await client(GroupService).list({})).groups,
  clusters: async () => (await client(ClusterService).list({})).clusters,
  disks: async () => (await client(DiskService).list({})).disks,
  users: async () => (await client(UserService).list({})).users,
  tasks: async () => (await client(TaskService).list({})).tasks,
  migrations: async () => (await client(MigrationService).list({})).migrations,
  audit: async () =>
    (await client(EventService).audit({})).records.map(record => ({ ...record, detail: "" })),
  networks: async () => (await client(NetworkService).list({})).networks,
  firewalls: async () => (await client(FirewallService).list({})).firewalls,
  backup_targets: async () => (await client(BackupTargetService).list({})).targets,
  backup_plans: async () => (await client(BackupPlanService).list({})).plans,
  alerts: async () => (await client(AlertService).list({})).alerts,
  events: async () => (await client(EventService).list({ limit: EVENTS_MAX })).events,
  reports,
};

/** Omits the protobuf runtime's own fields, and writes 64-bit numbers as strings. */
const jsonValue = (key: string, value: unknown): unknown =>
  key.startsWith("$") ? undefined : typeof value === "bigint" ? String(value) : value;

/** Saves the same parts as `poolctl support bundle`. A failed call is recorded in its part, since the pool may be degraded. */
export const supportBundle: Action<undefined> = {
  name: "Download support bundle",
  call: "SupportService/Reports",
  role: "admin",
  disabledReason: () => "",
  run: async () => {
    const bundle: Record<string, unknown> = {};
    for (const [name, read] of Object.entries(PARTS))
      bundle[name] = await read().catch(error => ({ error: faultOf(error).message }));
    save(new Blob([JSON.stringify(bundle, jsonValue, 2)]), FILE);
    return {};
  },
  command: () => ["support", "bundle", FILE],
};
