import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { DiskService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Disk, Host } from "../../api/model.ts";
import { isUp } from "../../display.ts";
import { list } from "../../ui/format.ts";
import type { Action, Prompt } from "../action.ts";
import { begun, calling } from "../action.ts";

/** The pool rejects an in-memory file system unless the user overrides the check. */
const IN_MEMORY = {
  reason: "DISK_IN_MEMORY",
  label: "Use it anyway, for testing only: replicas on it are lost at reboot",
};

const volatileFlag = (allowVolatile: boolean): string[] => (allowVolatile ? ["--allow-volatile"] : []);

const adding = (allowVolatile: boolean): Prompt<Host> => ({
  name: "Add disk",
  call: "DiskService/Add",
  role: "admin",
  disabledReason: host =>
    host.witness ? "A witness stores no replicas" : isUp(host) ? "" : `${host.name} is not up`,
  title: host => `Add a disk to ${host.name}`,
  label: "Mount point",
  effect:
    "Format and mount the disk on the host first. New replicas prefer the emptiest disks. Unless disk balancing is off, the pool also moves replicas there from fuller disks.",
  first: () => "",
  fieldError: path => (path.startsWith("/") ? "" : "Enter an absolute path, such as /mnt/ssd2"),
  run: async (host, path, meta) => {
    await client(DiskService).add({ meta, host: host.name, path, allowVolatile });
    return {};
  },
  command: (host, path) => ["disk", "add", host.name, path, ...volatileFlag(allowVolatile)],
});

export const add: Prompt<Host> = { ...adding(false), alternative: { ...IN_MEMORY, by: adding(true) } };

/** A disk, and the unavailable volumes that have a replica on it. */
export interface DiskTarget {
  disk: Disk;
  missing: readonly string[];
}

const isFirst = (disk: Disk): boolean => disk.path === "";
const isEmptied = (disk: Disk): boolean => disk.state === "leaving" || disk.state === "unused";

/** `fewerCopies`: the user accepts that volumes will have fewer replicas than configured. */
const removing = (fewerCopies: boolean): Action<DiskTarget> => ({
  name: "Remove",
  call: "DiskService/Remove",
  role: "admin",
  disabledReason: ({ disk }) => (isEmptied(disk) ? `${disk.name} is ${disk.state}` : ""),
  confirm: ({ disk }) => ({
    title: `Remove disk ${disk.name}?`,
    effects: [
      disk.problem
        ? "Replicas on the disk are rebuilt on other disks from the remaining replicas."
        : "Replicas on the disk are moved to other disks while VMs keep running.",
      isFirst(disk)
        ? `The disk stays listed because it holds the data directory of ${disk.host}. It gets no replicas until you choose “Use disk”.`
        : "You can then detach the disk from the host.",
    ],
  }),
  ...calling(({ disk }) => callOf(DiskService.method.remove, { disk: disk.name, fewerCopies }), begun),
  command: ({ disk }) => ["disk", "remove", disk.name, ...(fewerCopies ? ["--fewer-copies"] : [])],
});

export const remove: Action<DiskTarget> = {
  ...removing(false),
  alternative: {
    reason: "DISK_COPIES_WOULD_BE_FEWER",
    label: "Continue even though volumes will have fewer replicas than configured",
    by: removing(true),
  },
};

const warning = (missing: readonly string[]): string =>
  `Unavailable: ${list(missing)}. Reinstall the old disk if it still works: it may hold the only complete replica.`;

const replacing = (allowVolatile: boolean): Action<DiskTarget> => ({
  name: "Replace",
  call: "DiskService/Replace",
  role: "admin",
  disabledReason: ({ disk }) =>
    isFirst(disk)
      ? `The disk holds the data directory of ${disk.host}`
      : disk.state === "failed"
        ? ""
        : `${disk.name} is ${disk.state}`,
  confirm: ({ disk, missing }) => ({
    title: `Replace disk ${disk.name}?`,
    effects: [
      `Mount a new, empty disk at ${disk.path} on ${disk.host} first.`,
      "The replicas of the old disk are resynced to the new disk from other hosts.",
      ...(missing.length > 0 ? [warning(missing)] : []),
    ],
    ...(missing.length > 0 && { typed: disk.name }),
  }),
  run: async ({ disk }, meta) => {
    await client(DiskService).replace({ meta, disk: disk.name, allowVolatile });
    return {};
  },
  command: ({ disk }) => ["disk", "replace", disk.name, ...volatileFlag(allowVolatile)],
});

/** Replaces a failed disk with an empty disk at the same mount point. */
export const replace: Action<DiskTarget> = {
  ...replacing(false),
  alternative: { ...IN_MEMORY, by: replacing(true) },
};

/** Cancels a disk's removal, or puts a host's emptied first disk back into use. */
export const reuse: Action<DiskTarget> = {
  name: "Use disk",
  call: "DiskService/Use",
  role: "admin",
  disabledReason: ({ disk }) => (isEmptied(disk) ? "" : `${disk.name} is in use`),
  run: async ({ disk }, meta) => {
    await client(DiskService).use({ meta, disk: disk.name });
    return {};
  },
  command: ({ disk }) => ["disk", "use", disk.name],
};

export function actionsFor(stored: DiskTarget): Action<DiskTarget>[] {
  return [replace, reuse, remove].filter(action => !action.disabledReason(stored));
}
