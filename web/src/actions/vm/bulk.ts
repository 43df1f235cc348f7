import { client } from "../../api/client.ts";
import { MigrationService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Vm } from "../../api/model.ts";
import { canMigrate, whyImporting } from "../../display.ts";
import type { BulkPrompt } from "../action.ts";
import { backUp } from "../backup/repository.ts";
import { migrate } from "../migration/migration.ts";
import { commandOf, nameNow, take } from "./snapshot.ts";

const needsDisks = (vm: Vm): string => (vm.disks.length > 0 ? "" : `${vm.name} has no disks`);

export const migrateAll: BulkPrompt<Vm> = {
  name: "Migrate",
  call: migrate.call,
  role: migrate.role,
  disabledReason: vm => (canMigrate(vm) ? "" : `${vm.name} is ${vm.state}`),
  label: "Target host",
  effect:
    "The migrations are queued while the VMs keep running. VMs that are already on the target stay there.",
  run: async (vm, target, meta) =>
    vm.host === target
      ? {}
      : { task: (await client(MigrationService).start({ meta, vm: vm.name, target })).task },
  command: (vm, target) => migrate.command({ vm: vm.name, target, policy: "" }),
};

export const snapshotAll: BulkPrompt<Vm> = {
  name: "Snapshot",
  call: "VmService/Snapshot",
  role: "operator",
  disabledReason: needsDisks,
  label: "Snapshot name",
  effect: "Each VM gets its own snapshot of all its disks, without memory.",
  first: nameNow,
  run: (vm, name, meta) => take(vm, { name }, meta),
  command: (vm, name) => commandOf(vm, { name }),
};

export const backUpAll: BulkPrompt<Vm> = {
  name: "Back up",
  call: backUp.call,
  role: backUp.role,
  disabledReason: vm => whyImporting(vm) || needsDisks(vm),
  label: "Target",
  effect: "The backups are queued while the VMs keep running.",
  run: (vm, target, meta) => backUp.run({ source: `vm/${vm.name}`, target }, meta),
  command: (vm, target) => backUp.command({ source: `vm/${vm.name}`, target }),
};
