import type { Alert } from "./api/gen/pool/v1/alert_pb.ts";
import type { Task } from "./api/gen/pool/v1/common_pb.ts";
import type { Disk, Host, Migration, Pool, Vm, Volume } from "./api/gen/pool/v1/pool_pb.ts";
import { list } from "./ui/format.ts";
import type { Tone } from "./ui/State.tsx";

/** States of objects: what they mean, and the words for them. */

const VM: Record<string, Tone> = {
  running: "ok",
  starting: "move",
  stopping: "move",
  migrating: "move",
  recovering: "move",
  stopped: "off",
  paused: "off",
  suspended: "off",
  failed: "bad",
};
const VOLUME: Record<string, Tone> = {
  healthy: "ok",
  syncing: "move",
  degraded: "warn",
  damaged: "bad",
  unavailable: "bad",
};
const DISK: Record<string, Tone> = { up: "ok", unused: "off", failed: "bad", lost: "bad" };
const REPLICA: Record<string, Tone> = { "in-sync": "ok", syncing: "move", gone: "bad" };
const TASK: Record<string, Tone> = { running: "move", done: "ok", failed: "bad", cancelled: "off" };
const MIGRATION: Record<string, Tone> = TASK;

export const vmTone = (vm: Vm): Tone =>
  vm.problem && vm.state !== "running" ? "bad" : (VM[vm.state] ?? "warn");
export const volumeTone = (volume: Volume): Tone => VOLUME[volume.health] ?? "warn";
export const diskTone = (disk: Disk): Tone => DISK[disk.state] ?? "move";
export const replicaTone = (state: string): Tone => REPLICA[state] ?? "warn";
export const taskTone = (task: Task): Tone => TASK[task.state] ?? "warn";
export const migrationTone = (migration: Migration): Tone => MIGRATION[migration.outcome] ?? "warn";
export const alertTone = (alert: Alert): Tone => (alert.severity === "critical" ? "bad" : "warn");

/** Whether a host runs. One that is cordoned or drained reports its duty as its state, so never compare that with `up`. */
export const isUp = (host: Host): boolean => !["joining", "lost", "removed"].includes(host.state);

export const takesVms = (host: Host): boolean => host.state === "up" && !host.witness && !host.problem;

/** Drained and then switched off, which is no failure. */
export const isOffForMaintenance = (host: Host): boolean =>
  host.state === "lost" && host.duty === "maintenance";

/** A VM without automatic restart that is still placed on its lost host, where it may still run. */
export const isStranded = (vm: Vm): boolean => vm.state === "failed" && vm.host !== "";

export function hostTone(host: Host): Tone {
  if (host.state === "lost") return isOffForMaintenance(host) ? "off" : "bad";
  if (!isUp(host)) return "move";
  if (host.problem) return "warn";
  return host.duty === "draining" ? "move" : host.duty === "active" || !host.duty ? "ok" : "off";
}

const DUTIES: Record<string, string> = {
  cordoned: "takes no new VMs",
  draining: "is being emptied",
  maintenance: "is empty for maintenance",
};

export const hostState = (host: Host): string => (isOffForMaintenance(host) ? "maintenance" : host.state);

export function hostSentence(host: Host): string {
  if (isOffForMaintenance(host)) return "It is off for maintenance.";
  if (host.state === "lost") return "It does not answer.";
  if (host.state === "joining") return "It joins the pool.";
  if (host.problem) return `No VM can run here: ${host.problem}`;
  if (host.witness) return "It only votes: it never has VMs or replicas.";
  const duty = DUTIES[host.duty];
  return duty ? `It ${duty}.` : "It is up and takes VMs.";
}

/** How far an upgrade has come, which goes from host to host. */
export function upgradeSentence(pool: Pool, hosts: readonly Host[]): string {
  const present = `The pool is at feature level ${pool.featureLevel}.`;
  const newest = Math.max(0, ...hosts.map(host => host.featureLevel));
  const behind = hosts.filter(host => host.featureLevel < newest).map(host => host.name);
  if (newest <= pool.featureLevel || behind.length === 0) return present;
  return `${present} It rises to ${newest} by itself, as soon as these hosts support that: ${list(behind)}.`;
}

export function vmSentence(vm: Vm): string {
  const at = vm.host ? ` on ${vm.host}` : "";
  const sentences: Record<string, string> = {
    running: `It runs${at}.`,
    starting: `It starts${at}.`,
    stopping: `Its guest shuts down${at}.`,
    stopped: vm.powerWasCut
      ? "It is off. Its guest did not shut down in time, so its power was cut."
      : "It is off.",
    paused: `It is paused${at}: it keeps its memory and does nothing.`,
    suspended: "It is suspended: its memory is kept in a volume, and it needs no host.",
    migrating: `It runs${at} and moves to another host.`,
    recovering: "Its host is lost, and it starts again elsewhere.",
    failed: isStranded(vm)
      ? `Its host ${vm.host} does not answer, and it is not restarted elsewhere.`
      : "It does not run.",
  };
  return sentences[vm.state] ?? `Its state is ${vm.state}.`;
}

/** Where a guest is reached: at the pool's address, or at one that it has named itself. */
export function addressOf(vm: Vm): string {
  for (const nic of vm.nics) {
    const address = nic.ip || nic.guestAddresses[0];
    if (address) return address;
  }
  return "";
}

/** Settings whose key says too little. */
const SETTINGS: Record<string, string> = {
  vcpus: "vCPUs",
  nics: "network interfaces",
  ha: "what happens when its host fails",
  ha_priority: "recovery priority",
  cpu_profile: "CPU profile",
  cpu_level: "CPU level",
  hostname: "host name in the guest",
  memory_max_bytes: "most memory while it runs",
};

/** A setting as `Vm.pending` has it, in words. */
export const settingWords = (key: string): string =>
  SETTINGS[key] ?? key.replace(/_(bytes|s)$/, "").replaceAll("_", " ");

const TASKS: Record<string, string> = {
  "vm.start": "starts",
  "vm.stop": "stops",
  "vm.reboot": "reboots",
  "vm.migrate": "moves",
  "vm.suspend": "is suspended",
  "vm.snapshot": "gets a snapshot",
  "vm.revert": "goes back to a snapshot",
  "vm.clone": "is cloned",
  "vm.create": "is created",
  "host.drain": "is emptied",
  "host.remove": "leaves the pool",
  "host.restore": "gets its VMs back",
  "pool.balance": "is rebalanced",
  "volume.nbd": "is served over NBD",
  "volume.nbd-stop": "is no longer served over NBD",
  "volume.import": "is imported",
  "volume.export": "is exported",
  "volume.revert": "is reverted",
  "volume.clone": "is cloned",
  "volume.scrub": "is scrubbed",
  "snapshot.create": "gets a snapshot",
  "snapshot.delete": "is deleted",
  "disk.remove": "is emptied",
  "template.copy": "is copied",
  "template.create": "is made",
};

/** `vm web` is the VM `web`. */
export function objectOf(text: string): { kind: string; name: string } {
  const at = text.indexOf(" ");
  return at < 0 ? { kind: "", name: text } : { kind: text.slice(0, at), name: text.slice(at + 1) };
}

export function taskWords(task: Task): string {
  return TASKS[task.kind] ?? task.kind.replace(".", ": ");
}

/** The headline of a failed import, whose volume is gone. That of a template had a generated name. */
export function failedImport(task: Task): string {
  if (task.kind !== "volume.import") return "";
  const { name } = objectOf(task.objects[0] ?? "");
  const template = /^(.+)-template-\d+$/.exec(name)?.[1];
  return `Import of ${template ? `template ${template}` : `volume ${name}`} failed`;
}

/** The page of an object as events, tasks and alerts name it; empty: it has none. */
export function pathOf(text: string): string {
  const { kind, name } = objectOf(text);
  const part = encodeURIComponent(name);
  if (!name) return "";
  if (kind === "vm") return vmPath(name);
  if (kind === "host") return hostPath(name);
  // HOST:FOLDER, or HOST alone.
  if (kind === "disk") return hostPath(name.split(":")[0] ?? "");
  if (kind === "volume") return `/volumes/${part}`;
  if (kind === "snapshot") return `/volumes/${encodeURIComponent(name.split("@")[0] ?? "")}`;
  if (kind === "migration") return `/migrations/${encodeURIComponent(name.replace(/^mig-/, ""))}`;
  if (kind === "template") return "/templates";
  if (kind === "network") return "/networks";
  return "";
}

/** All that has happened to an object, named as above. */
export const activityPath = (object: string): string => `/activity?object=${encodeURIComponent(object)}`;

/** `/vms/new` is the form for a new VM, so one of that name is at its first tab. */
export const vmPath = (name: string): string =>
  `/vms/${encodeURIComponent(name)}${name === "new" ? "/overview" : ""}`;
export const hostPath = (name: string): string => `/hosts/${encodeURIComponent(name)}`;
export const volumePath = (name: string): string => `/volumes/${encodeURIComponent(name)}`;
