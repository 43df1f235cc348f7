import { lazy, type ReactNode, Suspense, useMemo, useState } from "react";
import { Link, useNavigate } from "react-router";
import { Button } from "../actions/ActionButton.tsx";
import { BulkActionButton, BulkProgress, BulkPromptButton } from "../actions/BulkActionButton.tsx";
import { labelVms } from "../actions/metadata/metadata.ts";
import type { BulkResult } from "../actions/useBulk.ts";
import { backUpAll, migrateAll, snapshotAll } from "../actions/vm/bulk.ts";
import { forceOff, pause, reboot, remove, resume, start, stop, suspend } from "../actions/vm/vm.ts";
import { client } from "../api/client.ts";
import { BackupTargetService } from "../api/gen/pool/v1/backup_pb.ts";
import type { Figures } from "../api/gen/pool/v1/figures_pb.ts";
import type { Vm } from "../api/model.ts";
import { useQuery } from "../api/useQuery.ts";
import {
  acceptsVms,
  addressesOf,
  addressOf,
  containerState,
  vmBackupsPath,
  vmPath,
  vmTone,
} from "../display.ts";
import { now, useLive, useTitle, useVms } from "../live/index.ts";
import { optionsOf } from "../ui/Form.tsx";
import { bytes, duration, moment, percent } from "../ui/format.ts";
import { Empty } from "../ui/Notice.tsx";
import { CpuLoad, State } from "../ui/State.tsx";
import { type Column, type Filter, Table } from "../ui/Table.tsx";
import { Text } from "../ui/Text.tsx";
import { LABELS_COLUMN } from "./parts/Metadata.tsx";

const ImportVm = lazy(() => import("./parts/ImportVm.tsx"));

const uptimeMs = (vm: Vm): number =>
  vm.host && vm.sinceMs > 0n ? Date.now() + now().clockAheadMs - Number(vm.sinceMs) : 0;

const IDENTITY: readonly Column<Vm>[] = [
  {
    head: "Name",
    value: vm => vm.name,
    cell: vm => (
      <>
        <Link to={vmPath(vm.name)} title={`${vm.name}\n${vm.description}`.trim()}>
          <Text>{vm.name}</Text>
        </Link>
        {vm.container && <div className="small soft">container</div>}
      </>
    ),
    isMain: true,
  },
  {
    head: "State",
    value: vm => vm.state,
    cell: vm => (
      <>
        <State tone={vmTone(vm)}>
          <span title={vm.problem.replaceAll("`", "") || undefined}>{vm.state}</span>
        </State>
        {vm.container && (
          <div className="small soft" style={{ paddingLeft: 22 }}>
            {containerState(vm)}
          </div>
        )}
      </>
    ),
    width: "106px",
    isMain: true,
  },
  { head: "Host", value: vm => vm.host, cell: vm => vm.host && <Text>{vm.host}</Text>, width: "7%" },
];

const DETAILS: readonly Column<Vm>[] = [
  {
    head: "Uptime",
    value: uptimeMs,
    cell: vm => uptimeMs(vm) > 0 && duration(Math.ceil(uptimeMs(vm) / 1000) * 1000),
    isNumber: true,
    isExtra: true,
    width: "72px",
  },
  {
    head: "Address",
    value: vm => addressesOf(vm).join(", "),
    cell: vm => addressOf(vm) && <span title={addressesOf(vm).join(", ")}>{addressOf(vm)}</span>,
    width: "128px",
  },
  LABELS_COLUMN,
  {
    head: "Last backup",
    value: vm => Number(vm.backup?.lastMs ?? 0n),
    cell: vm => <LastBackup vm={vm} />,
    width: "118px",
  },
];

/** CPU and memory show the usage of a running VM, by which they sort, and the size of any other. */
function columnsOf(figures: ReadonlyMap<bigint, Figures>): Column<Vm>[] {
  const usage = (
    head: string,
    width: string,
    used: (now: Figures) => number,
    show: (used: number) => ReactNode,
    size: (vm: Vm) => string,
  ): Column<Vm> => {
    const value = (vm: Vm) => {
      const found = vm.host && figures.get(vm.id);
      return found ? used(found) : -1;
    };
    const cell = (vm: Vm) =>
      value(vm) < 0 ? (
        size(vm)
      ) : (
        <>
          {show(value(vm))} <div className="small soft">of {size(vm)}</div>
        </>
      );
    return { head, width, value, cell, isNumber: true, isExtra: true };
  };
  return [
    ...IDENTITY,
    usage(
      "CPU",
      "64px",
      each => each.cpuPermille,
      used => <CpuLoad permille={used}>{percent(used)}</CpuLoad>,
      vm => String(vm.vcpus),
    ),
    usage(
      "Memory",
      "86px",
      each => Number(each.memoryBytes),
      bytes,
      vm => bytes(vm.memoryBytes),
    ),
    ...DETAILS,
  ];
}

function LastBackup({ vm: { name, backup } }: { vm: Vm }) {
  if (!backup) return <span className="soft">none</span>;
  const link = (
    <Link
      to={vmBackupsPath(name)}
      title={backup.problem.replaceAll("`", "") || backup.target}
      style={{ fontWeight: 400 }}
    >
      {backup.lastMs > 0n ? moment(backup.lastMs) : "none"}
    </Link>
  );
  return backup.problem ? <State tone="warn">{link}</State> : link;
}

const FILTERS: readonly Filter<Vm>[] = [
  { label: "State", value: vm => vm.state },
  { label: "Host", value: vm => vm.host },
  { label: "Type", value: vm => (vm.container ? "container" : "VM") },
];

const ACTIONS = [start, stop, reboot, pause, suspend, resume, forceOff, remove];
const idOf = (vm: Vm): string => String(vm.id);

function Actions({ vms, onDone }: { vms: readonly Vm[]; onDone: (result: BulkResult) => void }) {
  const hosts = useLive(pool => pool.hosts)
    .filter(acceptsVms)
    .map(host => host.name);
  const answer = useQuery(signal => client(BackupTargetService).list({}, { signal }), []);
  const targets = answer.value?.targets.filter(target => !target.readOnly) ?? [];
  const selection = { targets: vms, noun: "VM", onDone };
  return (
    <div className="acts">
      <BulkPromptButton {...selection} prompt={labelVms} />
      <BulkPromptButton {...selection} prompt={migrateAll} options={optionsOf(hosts, "Automatic")} />
      <BulkPromptButton {...selection} prompt={snapshotAll} />
      <BulkPromptButton
        {...selection}
        prompt={backUpAll}
        options={targets.map(({ name }) => ({ value: name, label: name }))}
        why={targets.length > 0 ? "" : (answer.fault?.message ?? "The pool has no writable backup target")}
      />
      {ACTIONS.filter(action => vms.some(vm => !action.disabledReason(vm))).map(action => (
        <BulkActionButton key={action.name} {...selection} action={action} />
      ))}
    </div>
  );
}

export default function Vms() {
  useTitle("VMs");
  const navigate = useNavigate();
  const [isImporting, setImporting] = useState(false);
  const [result, setResult] = useState<BulkResult>();
  const figures = useLive(pool => pool.figures);
  const columns = useMemo(() => columnsOf(figures), [figures]);
  return (
    <>
      <div className="head">
        <h1>VMs</h1>
        <div className="acts">
          <Button
            name="Create container"
            call="TemplateService/CreateVm"
            needs="operator"
            onClick={() => navigate("/vms/new?container")}
          />
          <Button
            name="Import VMs"
            call="UploadService/Import"
            needs="operator"
            onClick={() => setImporting(true)}
          />
        </div>
      </div>
      {result && <BulkProgress result={result} onClose={() => setResult(undefined)} />}
      <Table
        noun="VM"
        rows={useVms()}
        id={idOf}
        columns={columns}
        metadata={vm => vm}
        filters={FILTERS}
        actions={(chosen, done) => (
          <Actions
            vms={chosen}
            onDone={begun => {
              setResult(begun);
              done();
            }}
          />
        )}
        empty={
          <Empty
            title="No VMs"
            action={
              <Link className="btn main" to="/vms/new">
                Create VM
              </Link>
            }
          >
            Create a VM from a template, or import one from another hypervisor.
          </Empty>
        }
      />
      {isImporting && (
        <Suspense>
          <ImportVm onClose={() => setImporting(false)} />
        </Suspense>
      )}
    </>
  );
}
