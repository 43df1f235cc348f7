import { client } from "../api/client.ts";
import { type Disk, DiskService, type Host } from "../api/gen/pool/v1/pool_pb.ts";
import { list } from "../ui/format.ts";
import { isUp } from "../words.ts";
import type { Action, Question } from "./action.ts";

/** The pool refuses a file system in memory unless the user insists. */
const IN_MEMORY = {
  reason: "DISK_IN_MEMORY",
  label: "Use it anyway, for a test: its replicas are lost at a reboot",
};

const volatileFlag = (allowVolatile: boolean): string[] => (allowVolatile ? ["--allow-volatile"] : []);

const adding = (allowVolatile: boolean): Question<Host> => ({
  name: "Add a disk",
  call: "DiskService/Add",
  role: "admin",
  refuses: host =>
    host.witness ? "A witness has no replicas" : isUp(host) ? "" : `${host.name} is ${host.state}`,
  title: host => `Add a disk to ${host.name}`,
  label: "Folder on the disk",
  effect:
    "Format and mount the disk at the host first, and name its mount point. New replicas go to the disk that is least full in percent; existing ones stay where they are.",
  first: () => "",
  mistake: path => (path.startsWith("/") ? "" : "It begins with /, such as /mnt/ssd2"),
  run: async (host, path, meta) => {
    await client(DiskService).add({ meta, host: host.name, path, allowVolatile });
    return {};
  },
  command: (host, path) => ["disk", "add", host.name, path, ...volatileFlag(allowVolatile)],
});

export const add: Question<Host> = { ...adding(false), overrule: { ...IN_MEMORY, by: adding(true) } };

/** A disk, and the volumes that nobody can use while what is on it is missing. */
export interface Stored {
  disk: Disk;
  missing: readonly string[];
}

const isFirst = (disk: Disk): boolean => disk.path === "";
const isEmptied = (disk: Disk): boolean => disk.state === "leaving" || disk.state === "unused";

/** `fewerCopies`: the user knows that volumes then have fewer replicas than wanted. */
const removing = (fewerCopies: boolean): Action<Stored> => ({
  name: "Remove",
  call: "DiskService/Remove",
  role: "admin",
  refuses: ({ disk }) => (isEmptied(disk) ? `${disk.name} is ${disk.state}` : ""),
  confirm: ({ disk }) => ({
    title: `Remove the disk ${disk.name}?`,
    effects: [
      disk.replicas === 0
        ? "It has no replicas."
        : disk.problem
          ? "The pool makes its replicas anew on other disks, from the copies there."
          : "Its replicas move to other disks, while VMs use them.",
      isFirst(disk)
        ? `It stays, since it holds the data folder of ${disk.host}. It gets no replicas until “Use it again”.`
        : "Then you can take it out of the host.",
    ],
  }),
  run: async ({ disk }, meta) => ({
    task: (await client(DiskService).remove({ meta, disk: disk.name, fewerCopies })).id,
  }),
  command: ({ disk }) => ["disk", "remove", disk.name, ...(fewerCopies ? ["--fewer-copies"] : [])],
});

export const remove: Action<Stored> = {
  ...removing(false),
  overrule: {
    reason: "DISK_COPIES_WOULD_BE_FEWER",
    label: "Go on, although volumes will have fewer replicas than wanted",
    by: removing(true),
  },
};

const warning = (missing: readonly string[]): string =>
  `Nobody can use ${list(missing)} now. Put the old disk back if it still works: it may have the only complete copy.`;

const replacing = (allowVolatile: boolean): Action<Stored> => ({
  name: "Replace",
  call: "DiskService/Replace",
  role: "admin",
  refuses: ({ disk }) =>
    isFirst(disk)
      ? `It holds the data folder of ${disk.host}`
      : disk.state === "failed"
        ? ""
        : `${disk.name} is ${disk.state}`,
  confirm: ({ disk, missing }) => ({
    title: `Replace the disk ${disk.name}?`,
    effects: [
      `Mount a new, empty disk at ${disk.path} of ${disk.host} first.`,
      "The replicas that were on the old one are copied to it from other hosts.",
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

/** With an empty disk in the place of one that can't be used. */
export const replace: Action<Stored> = {
  ...replacing(false),
  overrule: { ...IN_MEMORY, by: replacing(true) },
};

/** Ends a removal, or what it has left of the first disk of a host. */
export const reuse: Action<Stored> = {
  name: "Use it again",
  call: "DiskService/Use",
  role: "admin",
  refuses: ({ disk }) => (isEmptied(disk) ? "" : `${disk.name} is in use`),
  run: async ({ disk }, meta) => {
    await client(DiskService).use({ meta, disk: disk.name });
    return {};
  },
  command: ({ disk }) => ["disk", "use", disk.name],
};

export function actionsFor(stored: Stored): Action<Stored>[] {
  return [replace, reuse, remove].filter(action => !action.refuses(stored));
}
