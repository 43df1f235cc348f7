import { callOf } from "../../api/call.ts";
import { NAME_BYTES_MAX } from "../../api/gen/limits.ts";
import { type Backup, BackupService } from "../../api/gen/pool/v1/backup_pb.ts";
import type { Meta } from "../action.ts";
import { backupCommand, refOf } from "./repository.ts";

export interface RestoreOptions {
  name: string;
  /** The folder of the only disk to restore; empty for the whole backup. */
  disk: string;
  replace: boolean;
  /** Maps networks of the backup to networks of the pool; "" omits the NICs. */
  networks: Record<string, string>;
}

/** Returns the original name if it is free, or else a variant such as `web-restored-2`. */
export function freeName(original: string, taken: ReadonlyMap<string, unknown>): string {
  let name = original;
  for (let number = 1; taken.has(name); number++) {
    const suffix = number === 1 ? "-restored" : `-restored-${number}`;
    name = original.slice(0, NAME_BYTES_MAX - suffix.length) + suffix;
  }
  return name;
}

/** Returns the networks that are mapped to others. Naming a network would override the guard of a rehearsal. */
const changed = (networks: RestoreOptions["networks"]) =>
  Object.entries(networks).filter(([from, to]) => from !== to);

export const restoreCall = (backup: Backup, options: RestoreOptions) =>
  callOf(BackupService.method.restore, {
    ...refOf(backup),
    ...options,
    networks: Object.fromEntries(changed(options.networks)),
  });

export const restore = (backup: Backup, options: RestoreOptions, meta: Meta) =>
  restoreCall(backup, options).send(meta);

export const commandOf = (backup: Backup, { name, disk, replace, networks }: RestoreOptions): string[] => [
  ...backupCommand("restore", backup),
  ...["--name", name || "NAME"],
  ...(disk ? ["--disk", disk] : []),
  ...(replace ? ["--replace"] : []),
  ...changed(networks).flatMap(([from, to]) => ["--net", `${from}=${to}`]),
];
