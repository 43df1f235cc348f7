import type { BackupRepository } from "../../api/gen/pool/v1/backup_pb.ts";

const NOUNS: Record<string, string> = {
  vm: "VM",
  volume: "Volume",
  template: "Template",
  pool: "Pool state",
};

/** Names a repository's content. An orphaned VM or volume was deleted, or belongs to another pool. */
export const contentOf = ({ content, orphaned }: BackupRepository): string =>
  `${NOUNS[content] ?? content}${orphaned ? ", not in this pool" : ""}`;
