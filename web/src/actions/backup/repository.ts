import { Code, ConnectError } from "@connectrpc/connect";
import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { sentence } from "../../api/errors.ts";
import {
  type Backup,
  type BackupRepository,
  BackupService,
  type BackupTasks,
} from "../../api/gen/pool/v1/backup_pb.ts";
import { count, moment } from "../../ui/format.ts";
import type { Action, ActionResult } from "../action.ts";
import { calling } from "../action.ts";

/** A VM, volume or repository on one target, as the API names it. */
export interface Source {
  source: string;
  target: string;
}

/** The slash distinguishes the pool state's repository from a VM named "pool". */
const sourceAt = (path: string): string => (path === "pool" ? "pool/" : path);

export const sourceOf = ({ path, target }: BackupRepository): Source => ({ source: sourceAt(path), target });

type BackupKey = Pick<Backup, "repository" | "id" | "target">;

/** Refers to a backup by its repository's path, because VM names can be reused. */
export const refOf = ({ repository, id, target }: BackupKey) => ({
  backup: `${sourceAt(repository)}@${id}`,
  target,
});

export const backupCommand = (verb: string, key: BackupKey): string[] => [
  "backup",
  verb,
  refOf(key).backup,
  "--target",
  key.target,
];
const sourceCommand = (verb: string, { source, target }: Source): string[] => [
  "backup",
  verb,
  source,
  "--target",
  target,
];

/** Returns the last of a call's tasks. Throws if the call skipped an object, so that the user sees why. */
export function started({ tasks, skipped }: BackupTasks): ActionResult {
  if (skipped.length > 0) {
    const others = tasks.length > 0 ? [`Started ${count(tasks.length, "task")}, but not all.`] : [];
    throw new ConnectError([...others, ...skipped.map(sentence)].join(" "), Code.FailedPrecondition);
  }
  const last = tasks.at(-1);
  return last ? { task: last.id } : {};
}

export const backUp: Action<Source> = {
  name: "Back up now",
  call: "BackupService/Run",
  role: "operator",
  disabledReason: ({ target }) => (target ? "" : "The pool has no writable backup target"),
  run: async (source, meta) => ({ task: (await client(BackupService).run({ meta, ...source })).id }),
  command: source => sourceCommand("run", source),
};

/** The pool state includes the CA's key, so backing it up needs the same access as downloading it. */
export const backUpPool: Action<Source> = {
  ...backUp,
  name: "Back up pool state",
  call: "PoolService/Backup",
  role: "admin",
};

export const verify: Action<BackupRepository> = {
  name: "Verify",
  call: "BackupService/Verify",
  role: "operator",
  disabledReason: ({ backups }) => (backups > 0 ? "" : "The repository has no backups"),
  run: async (repository, meta) =>
    started(await client(BackupService).verify({ meta, ...sourceOf(repository), all: true })),
  command: repository => [...sourceCommand("verify", sourceOf(repository)), "--all"],
};

export const prune: Action<BackupRepository> = {
  name: "Prune",
  call: "BackupService/Prune",
  role: "admin",
  disabledReason: () => "",
  run: async (repository, meta) =>
    started(await client(BackupService).prune({ meta, ...sourceOf(repository) })),
  command: repository => sourceCommand("prune", sourceOf(repository)),
};

const deleting = <Target>(name: string, keyOf: (target: Target) => BackupKey): Action<Target> => ({
  name,
  call: "BackupService/Delete",
  role: "admin",
  isDestructive: true,
  disabledReason: () => "",
  ...calling(target => callOf(BackupService.method.delete, refOf(keyOf(target))), started),
  command: target => backupCommand("delete", keyOf(target)),
});

export const remove: Action<Backup> = {
  ...deleting("Delete", backup => backup),
  disabledReason: ({ pinned }) => (pinned ? "Unpin the backup first" : ""),
  confirm: ({ name, createdMs }) => ({
    title: `Delete the backup of ${name} from ${moment(createdMs)}?`,
    effects: ["The other backups stay complete. Pruning frees the space later."],
    typed: name,
  }),
};

export const removeAll: Action<BackupRepository> = {
  ...deleting("Delete all", ({ path, target }) => ({ repository: path, id: "all", target })),
  confirm: ({ name, target, backups }) => ({
    title: `Delete all backups of ${name} on ${target}?`,
    effects: [`This permanently deletes ${count(backups, "backup")}.`],
    typed: name,
  }),
};

const pinning = (name: string, pinned: boolean): Action<Backup> => ({
  name,
  call: "BackupService/Pin",
  role: "admin",
  disabledReason: () => "",
  run: async (backup, meta) => {
    await client(BackupService).pin({ meta, ...refOf(backup), pinned });
    return {};
  },
  command: backup => backupCommand(name.toLowerCase(), backup),
});
export const pin = pinning("Pin", true);
export const unpin = pinning("Unpin", false);

export const testRestore: Action<Backup> = {
  name: "Test",
  call: "BackupService/Test",
  role: "operator",
  disabledReason: () => "",
  confirm: ({ name, createdMs }) => ({
    title: `Test the backup of ${name} from ${moment(createdMs)}?`,
    effects: [
      "The pool restores a temporary VM without NICs, waits for it to boot, and deletes it. This needs free memory and disk space.",
    ],
  }),
  run: async (backup, meta) => ({ task: (await client(BackupService).test({ meta, ...refOf(backup) })).id }),
  command: backup => backupCommand("test", backup),
};
