import { client } from "../../api/client.ts";
import { VmService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Vm, VmSnapshot } from "../../api/model.ts";
import { after, completed } from "../../api/task.ts";
import { isOff, isStranded, vmPath, whyImporting } from "../../display.ts";
import { list } from "../../ui/format.ts";
import { option } from "../../ui/shell.ts";
import type { Action, ActionResult, Meta, Prompt } from "../action.ts";
import { step } from "../action.ts";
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
export function otherDisks({ vm, snapshot }: SnapshotTarget): string[] {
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
    const { vm, snapshot } = kept;
    if (isTaken(kept)) return isTaken(kept);
    if (vm.protected) return whyProtected(vm);
    if (isStranded(vm) || vm.state === "migrating" || vm.state === "recovering")
      return `${vm.name} is ${vm.state}`;
    return disksThen(snapshot).some(disk => vm.disks.includes(disk))
      ? ""
      : `None of the snapshot's disks is still attached to ${vm.name}`;
  },
  confirm: kept => {
    const others = otherDisks(kept);
    return {
      title: `Revert ${kept.vm.name} to ${kept.snapshot.name}?`,
      effects: [
        ...(isOff(kept.vm) ? [] : ["The VM is forced off first. Data that was not written to disk is lost."]),
        "The VM keeps its settings, and its disks are reverted. Their current content is kept as another snapshot for one week.",
        ...(others.length > 0
          ? [
              `The VM's disks have changed since the snapshot. These are not reverted: ${list(others, others.length)}.`,
            ]
          : []),
        ...(restoresMemory(kept)
          ? [
              kept.isRestarted
                ? "The VM continues from the saved memory."
                : "The VM is then suspended. “Resume” continues it from the saved memory.",
            ]
          : []),
      ],
    };
  },
  run: async (kept, meta) => {
    const onlyCommonDisks = otherDisks(kept).length > 0;
    const vm = kept.vm.name;
    if (!isOff(kept.vm))
      await completed(await client(VmService).stop({ meta: step(meta, "stop"), vm, force: true }));
    await client(VmService)
      .revert({ meta, snapshot: full(kept), onlyCommonDisks })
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
  run: async (kept, meta) => {
    await client(VmService).deleteSnapshot({ meta, snapshot: full(kept) });
    return {};
  },
  command: kept => ["vm", "delete-snapshot", full(kept)],
};
