import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { VmService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Vm, VmSnapshot } from "../../api/model.ts";
import { after, completed } from "../../api/task.ts";
import { isOff, isStranded, vmPath, whyImporting } from "../../display.ts";
import { option } from "../../ui/shell.ts";
import type { Action, ActionResult, Meta, Prompt } from "../action.ts";
import { calling, step } from "../action.ts";
import { whyProtected } from "../metadata/metadata.ts";

/** A VM snapshot together with the VM's current state. */
export interface SnapshotTarget {
  vm: Vm;
  snapshot: VmSnapshot;
}

/** Checkbox label for a clone that shares no data with its source. */
export const COPY_ALL = "Full clone (copy all data)";

/** Returns a default snapshot name with the current time. */
export const nameNow = (): string => `at-${new Date().toISOString().slice(0, 16).replace(/[T:]/g, "-")}`;

const full = ({ vm, snapshot }: SnapshotTarget): string => `${vm.name}@${snapshot.name}`;
const isTaken = ({ vm, snapshot }: SnapshotTarget): string =>
  snapshot.state === "ready" ? whyImporting(vm) : "The snapshot is not ready";

/** The volumes in a VM snapshot, whose disks are named VOLUME@NAME. */
const disksThen = (snapshot: VmSnapshot): string[] =>
  snapshot.disks.map(disk => disk.slice(0, disk.lastIndexOf("@")));

/** Disks that a revert skips: those attached only now, or only when the snapshot was taken. */
function otherDisks({ vm, snapshot }: SnapshotTarget): string[] {
  const then = disksThen(snapshot);
  return [...then.filter(disk => !vm.disks.includes(disk)), ...vm.disks.filter(disk => !then.includes(disk))];
}

interface NewSnapshot {
  name: string;
  memory?: boolean;
  description?: string;
}

export async function take(vm: Vm, snapshot: NewSnapshot, meta: Meta): Promise<ActionResult> {
  return { task: (await client(VmService).snapshot({ meta, vm: vm.name, ...snapshot })).id };
}

export const commandOf = (vm: Vm, { name, memory, description = "" }: NewSnapshot): string[] => [
  ...["vm", "snapshot", vm.name, name || "NAME"],
  ...(memory ? ["--memory"] : []),
  ...option("--description", description),
];

export interface Reversion extends SnapshotTarget {
  /** Whether the VM is started or resumed afterwards. */
  isRestarted?: boolean;
}

const restoresMemory = (kept: SnapshotTarget): boolean =>
  kept.snapshot.memory && otherDisks(kept).length === 0;

const stopCall = ({ vm }: Reversion) => callOf(VmService.method.stop, { vm: vm.name, force: true });
const revertCall = (kept: Reversion) =>
  callOf(VmService.method.revert, { snapshot: full(kept), onlyCommonDisks: otherDisks(kept).length > 0 });

/** Returns the commands for all steps of a revert. */
export const revertCommandsOf = (kept: Reversion): string[][] => [
  ...(isOff(kept.vm) ? [] : [["vm", "stop", kept.vm.name, "--force"]]),
  revert.command(kept),
  ...(kept.isRestarted ? [["vm", restoresMemory(kept) ? "resume" : "start", kept.vm.name]] : []),
];

/** Reverts a VM, after forcing it off if necessary. */
export const revert = {
  name: "Revert",
  call: "VmService/Revert",
  role: "operator",
  isDestructive: true,
  disabledReason: kept => {
    const { vm } = kept;
    if (isTaken(kept)) return isTaken(kept);
    if (vm.protected) return whyProtected(vm);
    const isBusy = isStranded(vm) || vm.state === "migrating" || vm.state === "recovering";
    return isBusy ? `${vm.name} is ${vm.state}` : "";
  },
  confirm: kept => ({
    title: `Revert ${kept.vm.name} to ${kept.snapshot.name}?`,
    effects: [
      ...(isOff(kept.vm) ? [] : ["The VM is forced off first. Data that was not written to disk is lost."]),
      otherDisks(kept).length > 0
        ? "The VM keeps its settings. Only the disks that it has both now and in the snapshot are reverted."
        : "The VM keeps its settings, and its disks are reverted.",
      ...(restoresMemory(kept) ? ["When the VM is resumed, it continues from the saved memory."] : []),
    ],
  }),
  calls: kept => [...(isOff(kept.vm) ? [] : [stopCall(kept)]), revertCall(kept)],
  run: async (kept, meta) => {
    const vm = kept.vm.name;
    if (!isOff(kept.vm)) await completed(await stopCall(kept).send(step(meta, "stop")));
    await revertCall(kept)
      .send(meta)
      .then(completed)
      .catch(after(`VM ${vm} is stopped, and the revert did not finish`));
    if (!kept.isRestarted) return {};
    const request = { meta: step(meta, "start"), vm };
    const { state } = await client(VmService).show({ ref: vm });
    const starting =
      state === "suspended" ? client(VmService).wake(request) : client(VmService).start(request);
    await starting.then(completed).catch(after(`VM ${vm} was reverted, but did not start`));
    return {};
  },
  command: kept => ["vm", "revert", full(kept), ...(otherDisks(kept).length > 0 ? ["--disks"] : [])],
} satisfies Action<Reversion>;

/** Clones a VM or VM snapshot, and leads to the clone, which exists only when the task has ended. */
export async function cloneFrom(
  source: string,
  name: string,
  isFull: boolean,
  meta: Meta,
): Promise<ActionResult> {
  await completed(await client(VmService).cloneVm({ meta, vm: source, name, full: isFull }));
  return { path: vmPath(name) };
}

const cloning = (isFull: boolean): Prompt<SnapshotTarget> => ({
  name: "Clone",
  call: "VmService/CloneVm",
  role: "operator",
  disabledReason: isTaken,
  title: kept => `Create a VM from ${full(kept)}`,
  label: "New VM name",
  effect: isFull
    ? "All data of the snapshot is copied, which takes time and space."
    : "The new disks share data with the snapshot and use no space until data changes.",
  first: ({ vm, snapshot }) => `${vm.name}-${snapshot.name}`,
  run: (kept, name, meta) => cloneFrom(full(kept), name, isFull, meta),
  command: (kept, name) => ["vm", "clone", full(kept), name, ...(isFull ? ["--full"] : [])],
});

export const clone: Prompt<SnapshotTarget> = {
  ...cloning(false),
  alternative: { label: COPY_ALL, by: cloning(true) },
};

export const remove: Action<SnapshotTarget> = {
  name: "Delete",
  call: "VmService/DeleteSnapshot",
  role: "operator",
  isDestructive: true,
  disabledReason: () => "",
  confirm: kept => ({
    title: `Delete snapshot ${full(kept)}?`,
    effects: [`${kept.vm.name} and clones of the snapshot are not affected.`],
    typed: full(kept),
  }),
  ...calling(kept => callOf(VmService.method.deleteSnapshot, { snapshot: full(kept) })),
  command: kept => ["vm", "delete-snapshot", full(kept)],
};
