import { Link } from "react-router";
import { useDismissed } from "../parts/dismissed.ts";
import { Tasks } from "../parts/Tasks.tsx";
import { useBackupTasks } from "./useBackups.ts";

/** A plan starts a task for each VM, which would push the rest of the page out of sight. */
const TASKS_MAX = 8;

/** Lists the running and failed backup tasks of one object, such as "vm web", or of the whole pool. */
export function BackupTasks({ object }: { object?: string }) {
  const { isDismissed, dismiss } = useDismissed();
  const tasks = useBackupTasks(object)
    .filter(task => task.state === "running" || (task.state === "failed" && !isDismissed(task)))
    .sort((one, other) => Number(!one.progress) - Number(!other.progress));
  if (tasks.length === 0) return null;
  return (
    <section>
      <h2>Current tasks</h2>
      <Tasks tasks={tasks.slice(0, TASKS_MAX)} migrations={[]} onDismiss={dismiss} />
      {tasks.length > TASKS_MAX && <Link to="/activity?of=tasks">View all {tasks.length} tasks</Link>}
    </section>
  );
}
