import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { faultOf } from "../../api/errors.ts";
import { STOP_TIMEOUT_S_DEFAULT } from "../../api/gen/limits.ts";
import { HostService, VmService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Vm, VmState } from "../../api/model.ts";
import { after, completed } from "../../api/task.ts";
import { isOff, isStranded } from "../../display.ts";
import type { Action, ActionResult, Prompt } from "../action.ts";
import { begun, calling, type Meta, step } from "../action.ts";
import { CHECK_POWER } from "../host/host.ts";
import { whyProtected } from "../metadata/metadata.ts";
import { COPY_ALL, cloneFrom } from "./snapshot.ts";

const UP: readonly VmState[] = ["running", "starting", "migrating", "paused"];

const whyStranded = (vm: Vm): string =>
  isStranded(vm) ? `${vm.name} may still be running on ${vm.host}: confirm that the host is dead first` : "";

export const start: Action<Vm> = {
  name: "Start",
  call: "VmService/Start",
  role: "operator",
  disabledReason: vm =>
    vm.state === "stopped" || vm.state === "failed" ? whyStranded(vm) : `${vm.name} is ${vm.state}`,
  run: async (vm, meta) => begun(await client(VmService).start({ meta, vm: vm.name })),
  command: vm => ["vm", "start", vm.name],
};

export const startAt: Prompt<Vm> = {
  name: "Start on host",
  call: start.call,
  role: start.role,
  disabledReason: start.disabledReason,
  title: vm => `Start ${vm.name} on a host`,
  label: "Host",
  effect: "The VM is not pinned: it can still migrate, and restart on another host.",
  first: () => "",
  nothing: "No host is accepting VMs",
  run: async (vm, host, meta) => begun(await client(VmService).start({ meta, vm: vm.name, host })),
  command: (vm, host) => ["vm", "start", vm.name, "--host", host],
};

const confirmation = (vm: Vm) => callOf(HostService.method.confirmDead, { host: vm.host });

/** Replaces `start` while the VM's host is down. */
export const startElsewhere: Action<Vm> = {
  name: "Start",
  call: "HostService/ConfirmDead",
  role: "operator",
  isDestructive: true,
  disabledReason: vm => (isStranded(vm) ? "" : `${vm.name} is not on a host that is down`),
  confirm: vm => ({
    title: `Confirm that ${vm.host} is dead and start ${vm.name} on another host?`,
    effects: [`${vm.name} has no automatic restart, so it may still be running on ${vm.host}.`, CHECK_POWER],
    typed: vm.host,
  }),
  calls: vm => [confirmation(vm)],
  run: async (vm, meta) => {
    await confirmation(vm).send(meta);
    return start.run(vm, step(meta, "start"));
  },
  command: vm => ["host", "confirm-dead", vm.host],
};

export const stop: Action<Vm> = {
  name: "Stop",
  call: "VmService/Stop",
  role: "operator",
  disabledReason: vm => (UP.includes(vm.state) ? "" : `${vm.name} is ${vm.state}`),
  confirm: vm => ({
    title: `Stop ${vm.name}?`,
    effects: [
      "The guest receives a power button event and shuts down.",
      `If the shutdown timeout expires (${STOP_TIMEOUT_S_DEFAULT} s by default), the VM is forced off.`,
    ],
  }),
  ...calling(vm => callOf(VmService.method.stop, { vm: vm.name }), begun),
  command: vm => ["vm", "stop", vm.name],
};

export const forceOff: Action<Vm> = {
  name: "Force off",
  call: "VmService/Stop",
  role: "operator",
  isDestructive: true,
  disabledReason: vm =>
    UP.includes(vm.state) || vm.state === "stopping" || vm.state === "suspended"
      ? ""
      : `${vm.name} is ${vm.state}`,
  confirm: vm =>
    vm.state === "suspended"
      ? {
          title: `Discard the memory of ${vm.name}?`,
          effects: ["The VM is then stopped. Data that was not written to disk is lost."],
        }
      : {
          title: `Force off ${vm.name}?`,
          effects: ["The guest does not shut down cleanly. Data that was not written to disk is lost."],
        },
  ...calling(vm => callOf(VmService.method.stop, { vm: vm.name, force: true }), begun),
  command: vm => ["vm", "stop", vm.name, "--force"],
};

export const reboot: Action<Vm> = {
  name: "Reboot",
  call: "VmService/Reboot",
  role: "operator",
  disabledReason: vm => (UP.includes(vm.state) ? "" : `${vm.name} is ${vm.state}`),
  confirm: vm => ({
    title: `Reboot ${vm.name}?`,
    effects: ["The guest shuts down and starts again on the same host. Pending changes take effect."],
  }),
  ...calling(vm => callOf(VmService.method.reboot, { vm: vm.name }), begun),
  command: vm => ["vm", "reboot", vm.name],
};

export const reset: Action<Vm> = {
  ...reboot,
  name: "Reset",
  isDestructive: true,
  confirm: vm => ({
    title: `Reset ${vm.name}?`,
    effects: [
      "The VM is forced off and starts again on the same host. Data that was not written to disk is lost.",
    ],
  }),
  ...calling(vm => callOf(VmService.method.reboot, { vm: vm.name, force: true }), begun),
  command: vm => [...reboot.command(vm), "--force"],
};

export const pause: Action<Vm> = {
  name: "Pause",
  call: "VmService/Pause",
  role: "operator",
  disabledReason: vm => (vm.state === "running" ? "" : `${vm.name} is ${vm.state}`),
  run: async (vm, meta) => {
    await client(VmService).pause({ meta, vm: vm.name });
    return {};
  },
  command: vm => ["vm", "pause", vm.name],
};

/** Resumes a paused or suspended VM. For a suspended VM, the pool selects a host. */
export const resume: Action<Vm> = {
  name: "Resume",
  call: "VmService/Resume",
  role: "operator",
  disabledReason: vm =>
    vm.state === "paused" || vm.state === "suspended" ? "" : `${vm.name} is ${vm.state}`,
  run: async (vm, meta) => {
    if (vm.state === "suspended") return begun(await client(VmService).wake({ meta, vm: vm.name }));
    await client(VmService).resume({ meta, vm: vm.name });
    return {};
  },
  command: vm => ["vm", "resume", vm.name],
};

export const suspend: Action<Vm> = {
  name: "Suspend",
  call: "VmService/Suspend",
  role: "operator",
  disabledReason: vm => (vm.state === "running" ? "" : `${vm.name} is ${vm.state}`),
  confirm: vm => ({
    title: `Suspend ${vm.name}?`,
    effects: [
      "The VM's memory, including any passwords in it, is saved to a replicated volume while the VM keeps running. The VM then releases its host.",
      "The VM can be resumed on any compatible host.",
      "Without a guest agent, the guest's clock is behind after resuming until NTP corrects it.",
    ],
  }),
  run: async (vm, meta) => begun(await client(VmService).suspend({ meta, vm: vm.name })),
  command: vm => ["vm", "suspend", vm.name],
};

export const resumeAt: Prompt<Vm> = {
  name: "Resume on host",
  call: "VmService/Wake",
  role: "operator",
  disabledReason: vm => (vm.state === "suspended" ? "" : `${vm.name} is ${vm.state}`),
  title: vm => `Resume ${vm.name} on a host`,
  label: "Host",
  effect: "The host's CPU must be compatible with that of the VM's last host.",
  first: () => "",
  nothing: "No host is accepting VMs",
  run: async (vm, host, meta) => begun(await client(VmService).wake({ meta, vm: vm.name, host })),
  command: (vm, host) => ["vm", "resume", vm.name, "--to", host],
};

export const bootInstead: Action<Vm> = {
  name: "Discard memory and boot",
  call: "VmService/Wake",
  role: "operator",
  isDestructive: true,
  disabledReason: vm => (vm.state === "suspended" ? "" : `${vm.name} is ${vm.state}`),
  confirm: vm => ({
    title: `Boot ${vm.name} instead of resuming it?`,
    effects: ["The saved memory is discarded. The guest boots as after a power failure."],
  }),
  ...calling(vm => callOf(VmService.method.wake, { vm: vm.name, discardMemory: true }), begun),
  command: vm => ["vm", "resume", vm.name, "--discard-memory"],
};

/** `withDisks`: the disks that were created with the VM are deleted, too. */
const removing = (withDisks: boolean): Action<Vm> => ({
  name: "Delete",
  call: withDisks ? "VmService/DeleteWithDisks" : "VmService/Delete",
  role: "operator",
  isDestructive: true,
  disabledReason: vm => (isOff(vm) ? whyStranded(vm) || whyProtected(vm) : `Stop ${vm.name} first`),
  confirm: vm => ({
    title: `Delete ${vm.name}?`,
    effects: ["The VM and its settings are deleted permanently."],
    typed: vm.name,
  }),
  ...calling(
    ({ name: vm }) =>
      withDisks ? callOf(VmService.method.deleteWithDisks, { vm }) : callOf(VmService.method.delete, { vm }),
    () => ({ path: "/vms" }),
  ),
  command: vm => ["vm", "delete", vm.name, ...(withDisks ? ["--disks"] : [])],
});

export const remove: Action<Vm> = {
  ...removing(false),
  alternative: {
    when: vm => vm.ownDisks.length > 0,
    label: "Also delete the disks that were created with the VM",
    by: removing(true),
  },
};

/** Only a VM snapshot captures several disks of a running VM at the same instant. */
const needsSnapshot = (vm: Vm): boolean => vm.state === "running" && vm.disks.length > 1;

async function cloneBySnapshot(vm: Vm, name: string, isFull: boolean, meta: Meta): Promise<ActionResult> {
  const temporary = `clone-${meta.requestId.slice(-8)}`;
  const snapshot = `${vm.name}@${temporary}`;
  const cleanUp = () => client(VmService).deleteSnapshot({ meta: step(meta, "delete"), snapshot });
  await completed(
    await client(VmService).snapshot({ meta: step(meta, "take"), vm: vm.name, name: temporary }),
  );
  const result = await cloneFrom(snapshot, name, isFull, meta).catch(async error => {
    // If the outcome is unknown, the retry needs the snapshot.
    if (faultOf(error).isFinal) await cleanUp();
    throw error;
  });
  await cleanUp().catch(after(`VM ${name} was created, but snapshot ${snapshot} was not deleted`));
  return result;
}

const cloning = (isFull: boolean): Prompt<Vm> => ({
  name: "Clone",
  call: "VmService/CloneVm",
  role: "operator",
  disabledReason: vm =>
    ["stopped", "running", "paused", "suspended"].includes(vm.state) ? "" : `${vm.name} is ${vm.state}`,
  title: vm => `Clone ${vm.name}`,
  label: "New VM name",
  effect: vm =>
    (isFull
      ? "All disks are copied in full, which takes time and space."
      : "The new VM gets copy-on-write disks, which use no space until data changes.") +
    (vm.state === "stopped" ? "" : " The clone is stopped, and boots as after a power failure.") +
    (needsSnapshot(vm) ? " It is made from a temporary snapshot." : ""),
  first: vm => `${vm.name}-copy`,
  run: (vm, name, meta) =>
    needsSnapshot(vm) ? cloneBySnapshot(vm, name, isFull, meta) : cloneFrom(vm.name, name, isFull, meta),
  command: (vm, name) => [
    "vm",
    "clone",
    needsSnapshot(vm) ? `${vm.name}@SNAPSHOT` : vm.name,
    name,
    ...(isFull ? ["--full"] : []),
  ],
});

export const clone: Prompt<Vm> = { ...cloning(false), alternative: { label: COPY_ALL, by: cloning(true) } };

/** Returns the actions that are available in the VM's current state. */
export function actionsFor(vm: Vm): Action<Vm>[] {
  const all = [
    isStranded(vm) ? startElsewhere : start,
    resume,
    bootInstead,
    pause,
    suspend,
    reboot,
    reset,
    stop,
    forceOff,
    remove,
  ];
  // A protected VM keeps its disabled “Delete” button, which gives the reason.
  return all.filter(action => !action.disabledReason({ ...vm, protected: false }));
}
