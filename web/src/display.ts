import type { HostVerdict, Pool } from "./api/gen/pool/v1/pool_pb.ts";
import type {
  Alert,
  Disk,
  DiskState,
  Host,
  HostDuty,
  Migration,
  ReplicaState,
  Task,
  TaskState,
  Vm,
  VmState,
  Volume,
  VolumeHealth,
} from "./api/model.ts";
import { list } from "./ui/format.ts";
import type { Tone } from "./ui/State.tsx";

/** Maps object states to tones and display text, and objects to the paths of their pages. */

const VM: Record<VmState, Tone> = {
  running: "ok",
  starting: "move",
  stopping: "move",
  migrating: "move",
  recovering: "move",
  importing: "move",
  stopped: "off",
  paused: "pause",
  suspended: "pause",
  failed: "bad",
};
const VOLUME: Record<VolumeHealth, Tone> = {
  healthy: "ok",
  syncing: "move",
  degraded: "warn",
  damaged: "bad",
  unavailable: "bad",
};
const DISK: Partial<Record<DiskState, Tone>> = { up: "ok", unused: "off", failed: "bad", lost: "bad" };
const REPLICA: Record<ReplicaState, Tone> = { "in-sync": "ok", syncing: "move", gone: "bad" };
const TASK: Record<TaskState, Tone> = { running: "move", done: "ok", failed: "bad", cancelled: "off" };

/** Describes a container's health, or its process if that adds to the VM's state. Empty for other VMs. */
export function containerState({ container, state }: Vm): string {
  if (container?.process === "exited" && container.exitCode !== undefined)
    return `exited (${container.exitCode})`;
  if (!container || (state !== "running" && state !== "migrating")) return "";
  return container.process === "running" ? container.health : container.process;
}

export function vmTone(vm: Vm): Tone {
  if (vm.problem && vm.state !== "running") return "bad";
  return ["unhealthy", "restarting"].includes(containerState(vm)) ? "warn" : (VM[vm.state] ?? "warn");
}

export const volumeTone = (volume: Volume): Tone => VOLUME[volume.health] ?? "warn";
export const diskTone = (disk: Disk): Tone => DISK[disk.state] ?? "move";
export const replicaTone = (state: ReplicaState): Tone => REPLICA[state] ?? "warn";
export const taskTone = (task: Task): Tone => TASK[task.state] ?? "warn";
export const migrationTone = (migration: Migration): Tone => TASK[migration.outcome] ?? "warn";
export const alertTone = (alert: Alert): Tone => (alert.severity === "critical" ? "bad" : "warn");

/**
 * Whether a host is running. A cordoned or drained host reports its duty as its state, so do not compare the
 * state with `up`.
 */
export const isUp = (host: Host): boolean =>
  host.state !== "joining" && host.state !== "lost" && host.state !== "removed";

export const acceptsVms = (host: Host): boolean => host.state === "up" && !host.witness && !host.problem;

/** Whether a host was drained and then powered off, which is not a failure. */
export const isOffForMaintenance = (host: Host): boolean =>
  host.state === "lost" && host.duty === "maintenance";

/** Whether a VM without automatic restart is still placed on a host that is down, where it may still be running. */
export const isStranded = (vm: Vm): boolean => vm.state === "failed" && vm.host !== "";

/** Whether a VM has neither a running guest nor saved memory. */
export const isOff = (vm: Vm): boolean => ["stopped", "failed", "importing"].includes(vm.state);

export const whyImporting = (vm: Vm): string =>
  vm.state === "importing" ? `${vm.name} is being imported: finish the cutover first` : "";

export const whyForeign = ({ name, foreign }: { name: string; foreign: boolean }): string =>
  foreign ? `Your role is limited, and ${name} is not yours to change` : "";

/** Whether a VM has a guest that can be live-migrated. */
export const canMigrate = (vm: Vm): boolean => vm.state === "running" || vm.state === "paused";

export const replicaState = (state: ReplicaState): string => (state === "gone" ? "unavailable" : state);

/** The reasons of a placement verdict, for display after the host's name. */
export const reasonsOf = ({ host, reasons }: Pick<HostVerdict, "host" | "reasons">): string =>
  reasons
    .map(text => (text.startsWith(`host ${host} `) ? text.slice(`host ${host} `.length) : text))
    .join("; ");

export function hostTone(host: Host): Tone {
  if (host.state === "lost") return isOffForMaintenance(host) ? "off" : "bad";
  if (!isUp(host)) return "move";
  if (host.problem) return "warn";
  return host.duty === "draining" ? "move" : host.duty === "active" || !host.duty ? "ok" : "off";
}

const DUTIES: Partial<Record<HostDuty, string>> = {
  cordoned: "Cordoned: no new VMs are placed on this host.",
  draining: "Draining.",
  maintenance: "In maintenance.",
};

/** The state as the console shows it. The API calls a host that is down `lost`. */
export function hostState(host: Host): string {
  if (host.unmanaged) return "unmanaged";
  if (host.state !== "lost") return host.state;
  return isOffForMaintenance(host) ? "maintenance" : "down";
}

export function hostSentence(host: Host): string {
  if (host.unmanaged) return "Unmanaged: the daemon is not responding, but VMs still run.";
  if (isOffForMaintenance(host)) return "Powered off for maintenance.";
  if (host.state === "lost") return "Down: the host is not responding.";
  if (host.state === "joining") return "Joining the pool.";
  if (host.problem) return `Cannot run VMs: ${host.problem}`;
  if (host.witness) return "Witness: votes, but has no VMs or replicas.";
  return DUTIES[host.duty] ?? "Up and accepting VMs.";
}

/** Describes the pool's feature level and the hosts that a rolling upgrade is waiting for. */
export function upgradeSentence(pool: Pool, hosts: readonly Host[]): string {
  const present = `The pool is at feature level ${pool.featureLevel}.`;
  const newest = Math.max(0, ...hosts.map(host => host.featureLevel));
  const behind = hosts.filter(host => host.featureLevel < newest).map(host => host.name);
  if (newest <= pool.featureLevel || behind.length === 0) return present;
  return `${present} It rises to ${newest} automatically when these hosts are upgraded: ${list(behind)}.`;
}

export function vmSentence(vm: Vm): string {
  const at = vm.host ? ` on ${vm.host}` : "";
  const sentences: Record<VmState, string> = {
    running: `Running${at}.`,
    starting: `Starting${at}.`,
    stopping: `Shutting down${at}.`,
    stopped: vm.powerWasCut
      ? "Stopped. The VM was forced off because the shutdown timeout expired."
      : "Stopped.",
    paused: `Paused${at}.`,
    suspended: "Suspended: the VM's memory is saved in a volume.",
    migrating: `Running${at}. Live migration is in progress.`,
    importing: "Importing: the VM cannot start before the cutover.",
    recovering: "Restarting on another host after a host failure.",
    failed: isStranded(vm)
      ? `Host ${vm.host} is down, and this VM has no automatic restart.`
      : "Failed: the VM is not running.",
  };
  return sentences[vm.state] ?? `State: ${vm.state}.`;
}

/** A guest's first IP address: assigned by the pool, or else reported by the guest. */
export function addressOf(vm: Vm): string {
  for (const nic of vm.nics) {
    const address = nic.ip || nic.guestAddresses[0];
    if (address) return address;
  }
  return "";
}

/** All IP addresses of a guest. */
export const addressesOf = (vm: Vm): string[] =>
  vm.nics.flatMap(nic => (nic.ip ? [nic.ip] : nic.guestAddresses));

/** Display names of settings whose key is not self-explanatory. */
const SETTINGS: Record<string, string> = {
  vcpus: "vCPUs",
  nics: "NICs",
  ha: "automatic restart",
  ha_priority: "HA priority",
  cpu_profile: "CPU profile",
  cpu_level: "CPU level",
  hostname: "guest hostname",
  cdroms: "CD drives",
  boot: "boot order",
  os: "operating system",
  secure_boot: "Secure Boot",
  tpm: "TPM",
  uuid: "UUID",
  cpu_model: "CPU model",
  nic_names: "NIC names",
  nic_model: "NIC model",
  nic_models: "NIC models",
  memory_max_bytes: "maximum memory",
};

/** Returns the display name of a key in `Vm.pending`. */
export const settingLabel = (key: string): string =>
  SETTINGS[key] ?? key.replace(/_(bytes|s)$/, "").replaceAll("_", " ");

const TASKS: Record<string, string> = {
  "vm.start": "Start VM",
  "vm.stop": "Stop VM",
  "vm.reboot": "Reboot VM",
  "vm.migrate": "Migrate VM",
  "vm.suspend": "Suspend VM",
  "vm.snapshot": "Snapshot VM",
  "vm.revert": "Revert VM",
  "vm.clone": "Clone VM",
  "vm.create": "Create VM",
  "container.update": "Update container",
  "host.drain": "Drain host",
  "host.remove": "Remove host",
  "host.restore": "Exit maintenance",
  "pool.balance": "Rebalance",
  "volume.nbd": "Start NBD server",
  "volume.nbd-stop": "Stop NBD server",
  "volume.import": "Import volume",
  "volume.export": "Export volume",
  "volume.revert": "Revert volume",
  "volume.clone": "Clone volume",
  "volume.move": "Move replica",
  "volume.scrub": "Scrub volume",
  "snapshot.create": "Take snapshot",
  "snapshot.delete": "Delete snapshot",
  "disk.remove": "Remove disk",
  "template.copy": "Replicate template",
  "template.create": "Create template",
  "backup.run": "Back up",
  "backup.restore": "Restore backup",
  "backup.verify": "Verify backups",
  "backup.copy": "Copy backups",
  "backup.prune": "Prune backups",
  "backup.delete": "Delete backups",
  "backup.test": "Test restore",
};

/** Splits an object name such as `vm web` into kind and name. */
export function objectOf(text: string): { kind: string; name: string } {
  const at = text.indexOf(" ");
  return at < 0 ? { kind: "", name: text } : { kind: text.slice(0, at), name: text.slice(at + 1) };
}

export function taskLabel(task: Pick<Task, "kind">): string {
  return TASKS[task.kind] ?? task.kind.replace(".", ": ");
}

/** The name of the user who made a change, or "system" if a host made it. */
export const principalName = (principal: string): string =>
  principal.replace(/^user-|^host-\d+$/, "").replace(/\/(token-\d+)$/, " ($1)") || "system";

/** The headline of a failed import. A template import's generated volume name is replaced by the template's name. */
export function failedImport(task: Task): string {
  if (task.kind !== "volume.import") return "";
  const { name } = objectOf(task.objects[0] ?? "");
  const template = /^(.+)-template-\d+$/.exec(name)?.[1];
  return `Import of ${template ? `template ${template}` : `volume ${name}`} failed`;
}

/** Path of the page of an object that is named as in events; empty if the object has no page. */
export function pathOf(text: string): string {
  const { kind, name } = objectOf(text);
  const part = encodeURIComponent(name);
  if (!name) return "";
  if (kind === "vm") return vmPath(name);
  if (kind === "host") return hostPath(name);
  // A disk is named HOST:DIRECTORY, or HOST alone.
  if (kind === "disk") return hostPath(name.split(":")[0] ?? "");
  if (kind === "volume") return `/volumes/${part}`;
  if (kind === "snapshot") return `/volumes/${encodeURIComponent(name.split("@")[0] ?? "")}`;
  if (kind === "migration") return `/migrations/${encodeURIComponent(name.replace(/^mig-/, ""))}`;
  // "backup target NAME" or "backup plan NAME".
  if (kind === "backup") return "/backups";
  if (kind === "channel") return "/alerts";
  if (kind === "image") return "/images";
  if (kind === "template") return "/templates";
  if (kind === "secret" || kind === "registry") return "/settings/containers";
  if (kind === "firewall") return "/firewall";
  if (kind === "network") return "/networks";
  return "";
}

/** The link of an alert. A backup alert leads to the repositories, because its VM may have been deleted. */
export function alertLink({ alert, object }: Alert): { path: string; text: string } | undefined {
  const { kind, name } = objectOf(object);
  if (alert.startsWith("backup-") && kind !== "backup")
    return { path: `/backups?find=${encodeURIComponent(name)}`, text: "Open backups" };
  const path = pathOf(object);
  return path ? { path, text: `Open ${object.replace(/^vm /, "VM ")}` } : undefined;
}

/** Path of the Activity page, filtered by one object. */
export const activityPath = (object: string): string => `/activity?object=${encodeURIComponent(object)}`;

/** `/vms/new` is the creation form, so a VM named "new" is linked by its first tab. */
export const vmPath = (name: string): string =>
  `/vms/${encodeURIComponent(name)}${name === "new" ? "/overview" : ""}`;
export const vmBackupsPath = (name: string): string => `/vms/${encodeURIComponent(name)}/backups`;
export const hostPath = (name: string): string => `/hosts/${encodeURIComponent(name)}`;
export const volumePath = (name: string): string => `/volumes/${encodeURIComponent(name)}`;
