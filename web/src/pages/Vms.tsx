import { lazy, Suspense, useState } from "react";
import { Link } from "react-router";
import { Button } from "../actions/ActionButton.tsx";
import { BulkActionButton } from "../actions/BulkActionButton.tsx";
import { forceOff, pause, reboot, remove, resume, start, stop, suspend } from "../actions/vm/vm.ts";
import type { Vm, Volume } from "../api/model.ts";
import { addressOf, vmBackupsPath, vmPath, vmTone } from "../display.ts";
import { now, useTitle, useVms } from "../live/index.ts";
import { bytes, moment } from "../ui/format.ts";
import { Empty } from "../ui/Notice.tsx";
import { State } from "../ui/State.tsx";
import { type Column, type Filter, Table } from "../ui/Table.tsx";
import { Text } from "../ui/Text.tsx";

const ImportVm = lazy(() => import("./parts/ImportVm.tsx"));

const diskBytes = (vm: Vm, volumes: ReadonlyMap<string, Volume> = now().volumeByName): number =>
  vm.disks.reduce((sum, disk) => sum + Number(volumes.get(disk)?.sizeBytes ?? 0n), 0);

const COLUMNS: readonly Column<Vm>[] = [
  {
    head: "Name",
    value: vm => vm.name,
    cell: vm => (
      <Link to={vmPath(vm.name)}>
        <Text>{vm.name}</Text>
      </Link>
    ),
    isMain: true,
  },
  {
    head: "State",
    value: vm => vm.state,
    cell: vm => (
      <State tone={vmTone(vm)}>
        <span title={vm.problem.replaceAll("`", "") || undefined}>{vm.state}</span>
      </State>
    ),
    width: "124px",
    isMain: true,
  },
  { head: "Host", value: vm => vm.host, cell: vm => <Text>{vm.host}</Text>, width: "9%" },
  { head: "vCPUs", value: vm => vm.vcpus, isNumber: true, width: "72px" },
  {
    head: "Memory",
    value: vm => Number(vm.memoryBytes),
    cell: vm => bytes(vm.memoryBytes),
    isNumber: true,
    width: "92px",
  },
  { head: "Disks", value: diskBytes, cell: vm => bytes(diskBytes(vm)), isNumber: true, width: "92px" },
  { head: "Address", value: addressOf, cell: vm => <Text>{addressOf(vm)}</Text>, width: "13%" },
  {
    head: "Last backup",
    value: vm => Number(vm.backup?.lastMs ?? 0n),
    cell: vm => <LastBackup vm={vm} />,
    width: "13%",
  },
];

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
];

const ACTIONS = [start, stop, reboot, pause, suspend, resume, forceOff, remove];
const idOf = (vm: Vm): string => String(vm.id);
const nameOf = (vm: Vm): string => vm.name;

export default function Vms() {
  useTitle("VMs");
  const [isImporting, setImporting] = useState(false);
  return (
    <>
      <div className="head">
        <h1>VMs</h1>
        <div className="acts">
          <Button
            name="Import VMs"
            call="UploadService/Import"
            needs="operator"
            onClick={() => setImporting(true)}
          />
        </div>
      </div>
      <Table
        noun="VM"
        rows={useVms()}
        id={idOf}
        columns={COLUMNS}
        filters={FILTERS}
        actions={(chosen, done) => (
          <span className="acts">
            {ACTIONS.filter(action => chosen.some(vm => !action.disabledReason(vm))).map(action => (
              <BulkActionButton
                key={action.name}
                action={action}
                targets={chosen}
                nameOf={nameOf}
                noun="VM"
                onDone={done}
              />
            ))}
          </span>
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
