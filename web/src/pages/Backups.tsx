import { Link } from "react-router";
import { FaultText } from "../actions/FaultText.tsx";
import type { BackupRepository } from "../api/gen/pool/v1/backup_pb.ts";
import { useTitle } from "../live/index.ts";
import { bytes, moment } from "../ui/format.ts";
import { Loading } from "../ui/Notice.tsx";
import { State, type Tone } from "../ui/State.tsx";
import { type Column, type Filter, Table } from "../ui/Table.tsx";
import { Text } from "../ui/Text.tsx";
import { BackupTasks } from "./backups/BackupTasks.tsx";
import { contentOf } from "./backups/content.ts";
import { Plans } from "./backups/Plans.tsx";
import { Targets } from "./backups/Targets.tsx";
import { useBackups } from "./backups/useBackups.ts";

const pathOf = ({ target, path }: BackupRepository): string =>
  `/backups/${[target, ...path.split("/")].map(encodeURIComponent).join("/")}`;

function stateOf({ damage, problem, backups }: BackupRepository): { name: string; tone: Tone } {
  if (damage) return { name: "damaged", tone: "bad" };
  if (problem) return { name: "failed", tone: "warn" };
  return backups > 0 ? { name: "healthy", tone: "ok" } : { name: "empty", tone: "off" };
}

const COLUMNS: readonly Column<BackupRepository>[] = [
  {
    head: "Name",
    value: row => row.name,
    cell: row => (
      <Link to={pathOf(row)}>
        <Text>{row.name || row.path}</Text>
      </Link>
    ),
    isMain: true,
  },
  {
    head: "State",
    value: row => stateOf(row).name,
    cell: row => (
      <State tone={stateOf(row).tone}>
        <span title={row.damage || row.problem || undefined}>{stateOf(row).name}</span>
      </State>
    ),
    width: "110px",
    isMain: true,
  },
  { head: "Content", value: contentOf },
  { head: "Target", value: row => row.target, cell: row => <Text>{row.target}</Text> },
  {
    head: "Last backup",
    value: row => Number(row.lastMs),
    cell: row => (row.lastMs > 0n ? moment(row.lastMs) : "none"),
  },
  { head: "Backups", value: row => row.backups, isNumber: true, width: "80px" },
  {
    head: "Size",
    value: row => Number(row.storedBytes),
    cell: row => row.storedBytes > 0n && bytes(row.storedBytes),
    isNumber: true,
    width: "80px",
  },
];

const FILTERS: readonly Filter<BackupRepository>[] = [
  { label: "State", value: row => stateOf(row).name },
  { label: "Content", value: contentOf },
  { label: "Target", value: row => row.target },
];

export default function Backups() {
  useTitle("Backups");
  const { value, fault, again } = useBackups();
  return (
    <>
      <div className="head">
        <div>
          <h1>Backups</h1>
          <p>A target and its key file are enough to restore, even without this pool.</p>
        </div>
      </div>
      <FaultText fault={fault} />
      {!value && !fault && <Loading />}
      {value && (
        <>
          <Targets targets={value.targets} onChange={again} />
          <Plans plans={value.plans} targets={value.targets} onChange={again} />
          <BackupTasks />
          <section>
            <h2>Repositories</h2>
            <Table
              noun="repository"
              plural="repositories"
              rows={value.repositories}
              id={pathOf}
              columns={COLUMNS}
              filters={FILTERS}
              empty={<p className="soft">No backups yet. Each VM gets a repository with its first backup.</p>}
            />
          </section>
        </>
      )}
    </>
  );
}
