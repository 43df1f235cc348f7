import type { ReactNode } from "react";
import { Link } from "react-router";
import type { Migration, Task } from "../../api/model.ts";
import { failedImport, hostPath, objectOf, taskLabel } from "../../display.ts";
import { copiedPermille } from "../../migration/progress.ts";
import { duration, percent } from "../../ui/format.ts";
import { Bar, Glyph } from "../../ui/State.tsx";
import { Text } from "../../ui/Text.tsx";
import { ObjectLink } from "./Link.tsx";

interface Properties {
  tasks: readonly Task[];
  migrations: readonly Migration[];
  onDismiss: (task: Task) => void;
}

/** Lists running and recently failed tasks. */
export function Tasks({ tasks, migrations, onDismiss }: Properties) {
  const byTask = new Map(migrations.map(migration => [migration.task, migration]));
  return (
    <ul className="list">
      {tasks.map(task => (
        <li key={String(task.id)}>
          {task.state === "failed" ? (
            <Failed task={task} onDismiss={() => onDismiss(task)} />
          ) : (
            <Running task={task} migration={byTask.get(task.id)} />
          )}
        </li>
      ))}
    </ul>
  );
}

export function Running({ task, migration }: { task: Task; migration?: Migration }) {
  const permille = migration?.record ? copiedPermille(migration) : task.progress?.permille;
  const left = migration?.record?.etaMs ?? task.progress?.remainingMs;
  const { kind, name } = objectOf(task.objects[0] ?? "");
  const obstacle = migration?.waitsFor || task.obstacle;
  let title: ReactNode = <TaskTitle task={task} />;
  if (migration) {
    title = (
      <Link to={`/migrations/${migration.id}`}>
        Migrate <Text>{migration.vm}</Text> to {migration.target || "another host"}
      </Link>
    );
  } else if (task.kind === "host.drain" && kind === "host") {
    title = (
      <Link to={`${hostPath(name)}/drain`}>
        Drain <Text>{name}</Text>
      </Link>
    );
  }
  return (
    <>
      <div className="row">
        <span>{title}</span>
        <span className="soft">
          {left !== undefined
            ? `${duration(left)} left`
            : permille !== undefined
              ? percent(permille)
              : task.phase !== obstacle && <Text>{task.phase}</Text>}
        </span>
      </div>
      {permille !== undefined && <Bar permille={permille} moves label="Done" />}
      {obstacle && (
        <span className="small soft">
          Waiting: <Text>{obstacle}</Text>
        </span>
      )}
    </>
  );
}

/** Names a task and its object. */
function TaskTitle({ task }: { task: Task }) {
  const headline = task.state === "failed" ? failedImport(task) : "";
  if (headline) return <Text>{headline}</Text>;
  return (
    <>
      {taskLabel(task)}: <ObjectLink object={task.objects[0] ?? "pool"} />
      {task.state === "failed" && " (failed)"}
    </>
  );
}

function Failed({ task, onDismiss }: { task: Task; onDismiss: () => void }) {
  return (
    <>
      <div className="row">
        <span>
          <Glyph tone="bad" /> <TaskTitle task={task} />
        </span>
        <button type="button" className="link" onClick={onDismiss}>
          Dismiss
        </button>
      </div>
      <div className="small soft">
        <Text>{task.error}</Text>
      </div>
    </>
  );
}
