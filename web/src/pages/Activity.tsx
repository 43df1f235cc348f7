import { useEffect, useState } from "react";
import { Button } from "../actions/ActionButton.tsx";
import { FaultText } from "../actions/FaultText.tsx";
import { commandOf, type Filter, fits, KINDS, read } from "../activity/filter.ts";
import { client } from "../api/client.ts";
import { type AuditRecord, EventService } from "../api/gen/pool/v1/pool_pb.ts";
import type { TaskState } from "../api/model.ts";
import { useQuery } from "../api/useQuery.ts";
import { useLive, useTitle } from "../live/index.ts";
import { forbidden, useUser } from "../live/session.ts";
import { Command } from "../ui/Command.tsx";
import { Check } from "../ui/Form.tsx";
import { moment } from "../ui/format.ts";
import { Loading } from "../ui/Notice.tsx";
import { plain } from "../ui/plain.ts";
import { Search } from "../ui/Search.tsx";
import { quoted } from "../ui/shell.ts";
import { Text } from "../ui/Text.tsx";
import { useQueryParams } from "../ui/useQueryParams.ts";
import { MigrationTable } from "./activity/MigrationTable.tsx";
import { TaskTable } from "./activity/TaskTable.tsx";
import { Events } from "./parts/Events.tsx";
import { ObjectLink } from "./parts/Link.tsx";

const PAGE = 50;
const CHANGES_MAX = 500;
const RESULTS: readonly TaskState[] = ["running", "done", "failed", "cancelled"];

export default function Activity() {
  useTitle("Activity");
  const [search, set] = useQueryParams();
  const user = useUser();
  const tab = search.get("of") ?? "events";
  const result = search.get("result") ?? "";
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
          ["migrations", "Migrations"],
          ["audit", "Audit log"],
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
      <Filters tab={tab} filter={filter} result={result} set={set} />
      {tab === "tasks" ? (
        <TaskTable filter={filter} result={result} />
      ) : tab === "migrations" ? (
        <MigrationTable filter={filter} result={result} />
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
  tab: string;
  result: string;
  set: (key: keyof Filter | "result", value: string) => void;
}

function Filters({ tab, filter, result, set }: FiltersProperties) {
  return (
    <div className="tools">
      <Search
        value={filter.find}
        placeholder="Search"
        label="Search activity"
        onChange={value => set("find", value)}
      />
      {tab !== "migrations" && (
        <select aria-label="Type" value={filter.kind} onChange={event => set("kind", event.target.value)}>
          <option value="">Type: all</option>
          {Object.entries(KINDS).map(([value, label]) => (
            <option key={value} value={value}>
              {label}
            </option>
          ))}
        </select>
      )}
      {(tab === "tasks" || tab === "migrations") && (
        <select aria-label="Result" value={result} onChange={event => set("result", event.target.value)}>
          <option value="">Result: all</option>
          {RESULTS.map(value => (
            <option key={value}>{value}</option>
          ))}
        </select>
      )}
      {filter.object && (
        <span>
          Filtered by <ObjectLink object={filter.object} text={filter.object} />{" "}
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
  const [isRaw, setRaw] = useState(false);
  const [wanted, setWanted] = useState(PAGE);
  const { value, fault, again } = useQuery(signal => read(filter, wanted, signal), [filter, wanted]);
  const known = value?.revision ?? 0n;
  // The stream keeps only recent events. Reload if there may be a gap between those and the response.
  const isBehind = value !== undefined && (live.at(-1)?.revision ?? 0n) > known;
  useEffect(() => {
    if (isBehind) again();
  }, [isBehind, again]);
  const newer = live.filter(event => event.revision > known);
  // Filter again, because the response for the previous filter is kept until the next one arrives.
  const shown = [...newer, ...(value?.events ?? [])].filter(event => fits(event, filter));
  return (
    <>
      <div className="tools">
        <Check label="Show raw events" value={isRaw} onChange={setRaw} />
      </div>
      <Events events={value || fault || shown.length > 0 ? shown : undefined} isRaw={isRaw} />
      <FaultText fault={fault} />
      <div className="tools" style={{ marginTop: 12 }}>
        {!value?.isAll && (
          <button type="button" className="btn" onClick={() => setWanted(shown.length + PAGE)}>
            Show older events
          </button>
        )}
      </div>
      {!filter.find && (
        <details>
          <summary className="soft">Equivalent command</summary>
          <Command line={quoted(["poolctl", ...commandOf(filter)])} />
        </details>
      )}
    </>
  );
}

function Audit({ filter }: { filter: Filter }) {
  const answer = useQuery(signal => client(EventService).audit({}, { signal }), []);
  const records = answer.value?.records
    .filter(({ action, object, principal, detail }) =>
      fits({ kind: action, object, message: `${principal} ${action} ${detail}` }, filter),
    )
    .toReversed();
  if (!records) return answer.fault ? <FaultText fault={answer.fault} /> : <Loading />;
  return (
    <>
      {records.length === 0 && <p className="soft">No matching audit records.</p>}
      <ul className="list ev">
        {records.slice(0, CHANGES_MAX).map((record: AuditRecord) => (
          <li key={`${record.revision} ${record.object}`}>
            <span className="soft">{moment(record.timeMs)}</span>
            <span>
              <b>
                <Text>{record.principal}</Text>
              </b>{" "}
              {record.action} <ObjectLink object={record.object} />{" "}
              {record.detail && (
                <code className="wrap">
                  <bdi>{plain(record.detail, record.detail.length)}</bdi>
                </code>
              )}
            </span>
          </li>
        ))}
      </ul>
      <Button name="Refresh" call="EventService/Audit" needs="admin" onClick={answer.again} />
    </>
  );
}
