import { client } from "../../api/client.ts";
import { type Backup, type BackupFile, BackupService } from "../../api/gen/pool/v1/backup_pb.ts";
import { bytes } from "../../ui/format.ts";
import { save } from "../../ui/save.ts";
import type { Action } from "../action.ts";
import { backupCommand, refOf } from "./repository.ts";

/** A path in a backup. An empty file system is the guest's root, and an empty path lists the file systems. */
export interface GuestPath {
  backup: Backup;
  fileSystem: string;
  path: string;
}

/** A download is held in memory until it is complete. */
const FILE_BYTES_MAX = 256 << 20;
const TOO_LARGE = `Use “poolctl backup files” for files over ${bytes(FILE_BYTES_MAX)}`;
/** A directory is rendered at once, so longer listings are cut off. */
export const ENTRIES_MAX = 1000;

/** Yields the parts of a response, and throws if its end is missing. */
async function* read({ backup, fileSystem, path }: GuestPath, get: boolean) {
  const stop = new AbortController();
  try {
    for await (const part of client(BackupService).files(
      { ...refOf(backup), fileSystem, path, get },
      { signal: stop.signal },
    )) {
      yield part;
      if (part.end) return;
    }
    throw new Error("The host's response is incomplete. Try again.");
  } finally {
    stop.abort();
  }
}

export async function listFiles(directory: GuestPath): Promise<BackupFile[]> {
  const files: BackupFile[] = [];
  for await (const { file } of read(directory, false)) {
    // The directory itself has an empty path.
    if (file?.path || file?.problem) files.push(file);
    if (files.length === ENTRIES_MAX) break;
  }
  return files;
}

const fileNameOf = (path: string): string => path.slice(path.lastIndexOf("/") + 1);

export const download: Action<GuestPath & { sizeBytes: bigint }> = {
  name: "Download",
  call: "BackupService/Files",
  role: "operator",
  disabledReason: ({ sizeBytes }) => (sizeBytes > FILE_BYTES_MAX ? TOO_LARGE : ""),
  run: async wanted => {
    const chunks: BlobPart[] = [];
    let size = 0;
    let warning = "";
    for await (const { file, data } of read(wanted, true)) {
      if (file?.fileType === "filesystem") warning = file.problem;
      else if (file?.problem) throw new Error(file.problem);
      size += data.length;
      if (size > FILE_BYTES_MAX) throw new Error(TOO_LARGE);
      chunks.push(new Uint8Array(data));
    }
    save(new Blob(chunks, { type: "application/octet-stream" }), fileNameOf(wanted.path));
    if (warning) throw new Error(`The file was saved, with a warning: ${warning}`);
    return {};
  },
  command: ({ backup, fileSystem, path }) => [
    ...backupCommand("files", backup),
    ...(fileSystem ? ["--fs", fileSystem] : []),
    ...["get", path, "--to", `./${fileNameOf(path)}`],
  ],
};
