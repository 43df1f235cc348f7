import { Link } from "react-router";
import { FaultText } from "../../actions/FaultText.tsx";
import { type Filter, fits } from "../../activity/filter.ts";
import { client } from "../../api/client.ts";
import { MigrationService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Migration } from "../../api/model.ts";
import { migrationTone } from "../../display.ts";
import { useLive } from "../../live/index.ts";
import { bytes, duration, moment } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";
import type { Field } from "../../ui/Records.tsx";
import { Note, Records } from "../../ui/Records.tsx";
import { State } from "../../ui/State.tsx";
import { Text } from "../../ui/Text.tsx";
import { ObjectLink } from "../parts/Link.tsx";
import { Elapsed } from "./Elapsed.tsx";
import { useRetained } from "./useRetained.ts";

const FIELDS: readonly Field<Migration>[] = [
  {
    head: "Migration",
    cell: ({ id }) => <Link to={`/migrations/${id}`}>mig-{String(id)}</Link>,
    isShort: true,
  },
  { head: "VM", cell: ({ vm }) => <ObjectLink object={`vm ${vm}`} /> },
  { head: "From", cell: ({ source }) => <Text>{source}</Text> },
  { head: "To", cell: ({ target }) => <Text>{target}</Text> },
  { head: "Start", cell: ({ startedMs }) => startedMs > 0n && moment(startedMs), isShort: true },
  {
    head: "Duration",
    cell: ({ startedMs, endedMs, outcome, record }) =>
      record && outcome !== "running"
        ? duration(record.totalMs)
        : (endedMs > 0n || outcome === "running") && <Elapsed startMs={startedMs} endMs={endedMs} />,
    isShort: true,
  },
  {
    head: "Downtime",
    cell: ({ outcome, record }) => outcome === "done" && record && duration(record.blackoutMs),
    isShort: true,
  },
  { head: "Sent", cell: ({ record }) => record && bytes(record.bytesSent), isShort: true },
  {
    head: "Result",
    width: "24%",
    cell: migration => (
      <>
        <State tone={migrationTone(migration)}>{migration.outcome}</State>
        <Note text={migration.error || migration.waitsFor} />
      </>
    ),
  },
];

const matches = ({ vm, source, target, error }: Migration, filter: Filter): boolean =>
  [`vm ${vm}`, `host ${source}`, `host ${target}`].some(object =>
    fits({ kind: "", object, message: `${vm} ${source} ${target} ${error}` }, { ...filter, kind: "" }),
  );

/** The migrations that the pool retains, newest first. An empty `result` matches all. */
export function MigrationTable({ filter, result }: { filter: Filter; result: string }) {
  const { rows, fault } = useRetained(
    useLive(pool => pool.migrations),
    async signal => (await client(MigrationService).list({}, { signal })).migrations,
  );
  if (!rows) return <Loading />;
  const shown = rows.filter(
    migration => (!result || migration.outcome === result) && matches(migration, filter),
  );
  return (
    <>
      <FaultText fault={fault} />
      <Records
        label="Migrations"
        rows={shown}
        id={migration => migration.id}
        fields={FIELDS}
        empty={rows.length > 0 ? "No matching migrations." : "No migrations."}
      />
    </>
  );
}
