import { client } from "../../api/client.ts";
import { BackupPlanService, BackupService, BackupTargetService } from "../../api/gen/pool/v1/backup_pb.ts";
import type { Task } from "../../api/model.ts";
import { useQuery } from "../../api/useQuery.ts";
import { useLive } from "../../live/index.ts";
import { useMay } from "../../live/session.ts";

/** Returns the backup tasks of one object, such as "vm web", or of the whole pool. */
export const useBackupTasks = (object?: string): Task[] =>
  useLive(pool => pool.tasks).filter(
    task => task.kind.startsWith("backup.") && (!object || task.objects.includes(object)),
  );

/** Returns the IDs of the backup tasks that have ended, on which queries depend. */
export const useEndedTasks = (object?: string): bigint[] =>
  useBackupTasks(object).flatMap(task => (task.state === "running" ? [] : task.id));

/** Loads the targets, plans and repositories from the pool state, and reloads them when they may have changed. */
export function useBackups() {
  const newest = useLive(pool => pool.events.find(event => event.kind.startsWith("backup"))?.revision);
  const vms = useLive(pool => pool.vms.length);
  const may = useMay();
  return useQuery(
    async signal => {
      const [{ targets }, { plans }, { repositories }] = await Promise.all([
        client(BackupTargetService).list({}, { signal }),
        may("BackupPlanService/List") ? client(BackupPlanService).list({}, { signal }) : { plans: [] },
        client(BackupService).listRepositories({}, { signal }),
      ]);
      return { targets, plans, repositories };
    },
    [newest, vms, useEndedTasks()],
  );
}
