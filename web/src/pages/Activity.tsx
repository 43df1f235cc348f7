import { useEffect, useState } from "react";
import { Button, FaultText } from "../actions/ActionButton.tsx";
import { commandOf, type Filter, fits, KINDS, read } from "../activity/filter.ts";
import { client } from "../api/client.ts";
import { type AuditRecord, EventService } from "../api/gen/pool/v1/pool_pb.ts";
import { useAnswer } from "../api/useAnswer.ts";
import { useLive, useTitle } from "../live/index.ts";
import { forbidden, useUser } from "../live/session.ts";
import { Command } from "../ui/Command.tsx";
import { moment } from "../ui/format.ts";
import { Loading } from "../ui/Notice.tsx";
import { Search } from "../ui/Search.tsx";
import { State } from "../ui/State.tsx";
import { quoted } from "../ui/shell.ts";
import { Text } from "../ui/Text.tsx";
import { useAddress } from "../ui/useAddress.ts";
import { taskTone } from "../words.ts";
import { Events } from "./parts/Events.tsx";
import { ObjectLink } from "./parts/Link.tsx";
import { CancelTask, TaskTitle } from "./parts/Tasks.tsx";

const PAGE = 50;
const CHANGES_MAX = 500;

export default function Activity() {
  useTitle("Activity");
  const [search, set] = useAddress();
  const user = useUser();
  const tab = search.get("of") ?? "events";
  const filter: Filter = {
    kind: search.get("kind") ?? "",
    object: search.get("object") ?? "",
    find: search.get("find") ?? "",
  };
  return (
    <>
      <div className="head">
        <h1>Activity</h1>
      </div>
      <div className="tools">
        {[
          ["events", "Events"],
          ["tasks", "Tasks"],
          ["audit", "Who changed what"],
        ].map(([of = "", name]) => {
          const why = of === "audit" ? forbidden("EventService/Audit", "admin", user) : "";
          return (
            <button
              type="button"
              key={of}
              className={of === tab ? "btn main" : "btn"}
              aria-pressed={of === tab}
              aria-disabled={why ? true : undefined}
              aria-description={why || undefined}
              title={why || undefined}
              onClick={() => !why && set("of", of)}
            >
              {name}
            </button>
          );
        })}
      </div>
      {tab !== "tasks" && <Filters filter={filter} set={set} />}
      {tab === "tasks" ? (
        <AllTasks />
      ) : tab === "audit" ? (
        <Audit filter={filter} />
      ) : (
        <AllEvents filter={filter} />
      )}
    </>
  );
}

interface FiltersProperties {
  filter: Filter;
  set: (key: keyof Filter, value: string) => void;
}

function Filters({ filter, set }: FiltersProperties) {
  return (
    <div className="tools">
      <Search
        value={filter.find}
        placeholder="Search"
        label="Search activity"
        onChange={value => set("find", value)}
      />
      <select aria-label="Kind" value={filter.kind} onChange={event => set("kind", event.target.value)}>
        <option value="">Kind: all</option>
        {Object.entries(KINDS).map(([value, label]) => (
          <option key={value} value={value}>
            {label}
          </option>
        ))}
      </select>
      {filter.object && (
        <span>
          Only <ObjectLink object={filter.object} text={filter.object} />{" "}
          <button type="button" className="link" onClick={() => set("object", "")}>
            Show all
          </button>
        </span>
      )}
    </div>
  );
}

function AllEvents({ filter }: { filter: Filter }) {
  const live = useLive(pool => pool.events);
  const [wanted, setWanted] = useState(PAGE);
  const { value, fault, again } = useAnswer(signal => read(filter, wanted, signal), [filter, wanted]);
  const known = value?.revision ?? 0n;
  // The stream goes on, but it keeps only the newest ones: there may be others between them and the answer.
  const isBehind = value !== undefined && (live.at(-1)?.revision ?? 0n) > known;
  useEffect(() => {
    if (isBehind) again();
  }, [isBehind, again]);
  const newer = live.filter(event => event.revision > known);
  // An answer to other filters stays until the next one is there.
  const shown = [...newer, ...(value?.events ?? [])].filter(event => fits(event, filter));
  return (
    <>
      <Events events={shown} />
      <FaultText fault={fault} />
      <div className="tools" style={{ marginTop: 12 }}>
        {!value?.isAll && (
          <button type="button" className="btn" onClick={() => setWanted(shown.length + PAGE)}>
            Show older ones
          </button>
        )}
      </div>
      {!filter.find && (
        <details>
          <summary className="soft">The same on the command line</summary>
          <Command line={quoted(["poolctl", ...commandOf(filter)])} />
        </details>
      )}
    </>
  );
}

function AllTasks() {
  const tasks = useLive(pool => pool.tasks);
  if (tasks.length === 0) return <p className="soft">Nothing has been under way in the last 10 minutes.</p>;
  return (
    <ul className="list">
      {tasks.map(task => (
        <li key={String(task.id)}>
          <div className="row">
            <span>
              <State tone={taskTone(task)}>{task.state}</State> <TaskTitle task={task} />
              <span className="soft">
                {" "}
                for <Text>{task.principal || "the pool"}</Text>, {moment(task.createdMs)}
              </span>
            </span>
            {task.state === "running" && <CancelTask task={task} />}
          </div>
          {task.state === "running" && (task.obstacle || task.phase) && (
            <span className="small soft">
              <Text>{task.obstacle || task.phase}</Text>
            </span>
          )}
          {task.error && <Text>{task.error}</Text>}
        </li>
      ))}
    </ul>
  );
}

function Audit({ filter }: { filter: Filter }) {
  const answer = useAnswer(signal => client(EventService).audit({}, { signal }), []);
  const records = answer.value?.records
    .filter(({ action, object, principal }) =>
      fits({ kind: action, object, message: `${principal} ${action}` }, filter),
    )
    .toReversed();
  if (!records) return answer.fault ? <FaultText fault={answer.fault} /> : <Loading />;
  return (
    <>
      <ul className="list ev">
        {records.slice(0, CHANGES_MAX).map((record: AuditRecord) => (
          <li key={`${record.revision} ${record.object}`}>
            <span className="soft">{moment(record.timeMs)}</span>
            <span>
              <b>
                <Text>{record.principal}</Text>
              </b>{" "}
              {record.action} <ObjectLink object={record.object} />
            </span>
          </li>
        ))}
      </ul>
      <Button name="Read again" call="EventService/Audit" needs="admin" onClick={answer.again} />
    </>
  );
}
