import { ActionButton } from "../../actions/ActionButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { cancelTask } from "../../actions/monitoring/task.ts";
import { type Filter, fits } from "../../activity/filter.ts";
import { client } from "../../api/client.ts";
import { TaskService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Task } from "../../api/model.ts";
import { principalName, taskLabel, taskTone } from "../../display.ts";
import { useLive } from "../../live/index.ts";
import { moment } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";
import type { Field } from "../../ui/Records.tsx";
import { Note, Records } from "../../ui/Records.tsx";
import { State } from "../../ui/State.tsx";
import { Text } from "../../ui/Text.tsx";
import { ObjectLink } from "../parts/Link.tsx";
import { Elapsed } from "./Elapsed.tsx";
import { useRetained } from "./useRetained.ts";

const FIELDS: readonly Field<Task>[] = [
  { head: "Task", cell: taskLabel, isShort: true },
  { head: "Object", cell: task => <ObjectLink object={task.objects[0] ?? "pool"} /> },
  { head: "User", cell: task => <Text>{principalName(task.principal)}</Text> },
  { head: "Start", cell: task => moment(task.createdMs), isShort: true },
  {
    head: "Duration",
    cell: task => <Elapsed startMs={task.createdMs} endMs={task.endedMs} />,
    isShort: true,
  },
  {
    head: "Result",
    width: "36%",
    cell: task => (
      <>
        <State tone={taskTone(task)}>{task.state}</State>{" "}
        {task.state === "running" && <ActionButton action={cancelTask} target={task} />}
        <Note text={task.state === "running" ? task.obstacle || task.phase : task.error} />
      </>
    ),
  },
];

function matches(task: Task, filter: Filter): boolean {
  const message = [
    taskLabel(task),
    ...task.objects,
    principalName(task.principal),
    task.principal,
    task.error,
  ].join(" ");
  const object = task.objects.find(each => each === filter.object) ?? "";
  return fits({ kind: task.kind, object, message }, filter);
}

/** The tasks that the pool retains, newest first. An empty `result` matches all. */
export function TaskTable({ filter, result }: { filter: Filter; result: string }) {
  const { rows, fault } = useRetained(
    useLive(pool => pool.tasks),
    async signal => (await client(TaskService).list({}, { signal })).tasks,
  );
  if (!rows) return <Loading />;
  const shown = rows.filter(task => (!result || task.state === result) && matches(task, filter));
  return (
    <>
      <FaultText fault={fault} />
      <Records
        label="Tasks"
        rows={shown}
        id={task => task.id}
        fields={FIELDS}
        empty={rows.length > 0 ? "No matching tasks." : "No tasks."}
      />
    </>
  );
}
