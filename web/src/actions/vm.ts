import { client } from "../api/client.ts";
import type { Task } from "../api/gen/pool/v1/common_pb.ts";
import { HostService, type Vm, VmService } from "../api/gen/pool/v1/pool_pb.ts";
import { isStranded, settingWords } from "../words.ts";
import type { Action, Begun, Question } from "./action.ts";
import { CHECK_POWER } from "./host.ts";
import { COPY_ALL } from "./snapshot.ts";

const begun = (task: Task): Begun => ({ task: task.id });
const UP = ["running", "starting", "migrating", "paused"];

const whyStranded = (vm: Vm): string =>
  isStranded(vm) ? `${vm.name} may still run on ${vm.host}: declare that host off first` : "";

export const start: Action<Vm> = {
  name: "Start",
  call: "VmService/Start",
  role: "operator",
  refuses: vm =>
    vm.state === "stopped" || vm.state === "failed" ? whyStranded(vm) : `${vm.name} is ${vm.state}`,
  run: async (vm, meta) => begun(await client(VmService).start({ meta, vm: vm.name })),
  command: vm => ["vm", "start", vm.name],
};

/** Takes the place of `start` while the VM's host is lost. */
export const startElsewhere: Action<Vm> = {
  name: "Start",
  call: "HostService/ConfirmDead",
  role: "operator",
  isHarmful: true,
  refuses: vm => (isStranded(vm) ? "" : `${vm.name} is not on a lost host`),
  confirm: vm => ({
    title: `Declare ${vm.host} off, and start ${vm.name} elsewhere?`,
    effects: [`${vm.name} has no automatic restart, so it may still run on ${vm.host}.`, CHECK_POWER],
    typed: vm.host,
  }),
  run: async (vm, meta) => {
    await client(HostService).confirmDead({ meta, host: vm.host });
    return start.run(vm, { requestId: `${meta.requestId}-start` });
  },
  command: vm => ["host", "confirm-dead", vm.host],
};

export const stop: Action<Vm> = {
  name: "Stop",
  call: "VmService/Stop",
  role: "operator",
  refuses: vm => (UP.includes(vm.state) ? "" : `${vm.name} is ${vm.state}`),
  confirm: vm => ({
    title: `Stop ${vm.name}?`,
    effects: [
      "The guest gets the signal of its power button and shuts down.",
      "If it is not off within its time, 75 seconds unless it is set otherwise, its power is cut.",
    ],
  }),
  run: async (vm, meta) => begun(await client(VmService).stop({ meta, vm: vm.name })),
  command: vm => ["vm", "stop", vm.name],
};

export const forceOff: Action<Vm> = {
  name: "Force off",
  call: "VmService/Stop",
  role: "operator",
  isHarmful: true,
  refuses: vm =>
    UP.includes(vm.state) || vm.state === "stopping" || vm.state === "suspended"
      ? ""
      : `${vm.name} is ${vm.state}`,
  confirm: vm =>
    vm.state === "suspended"
      ? {
          title: `Discard the memory of ${vm.name}?`,
          effects: ["It is off then. What its programs had not written to its disks is lost."],
        }
      : {
          title: `Cut the power of ${vm.name}?`,
          effects: ["The guest can't save anything: what it has not written to its disks is lost."],
        },
  run: async (vm, meta) => begun(await client(VmService).stop({ meta, vm: vm.name, force: true })),
  command: vm => ["vm", "stop", vm.name, "--force"],
};

export const reboot: Action<Vm> = {
  name: "Reboot",
  call: "VmService/Reboot",
  role: "operator",
  refuses: vm => (UP.includes(vm.state) ? "" : `${vm.name} is ${vm.state}`),
  confirm: vm => ({
    title: `Reboot ${vm.name}?`,
    effects: [
      "The guest shuts down and starts again on the same host.",
      ...(vm.pending.length > 0
        ? [`These settings take effect then: ${vm.pending.map(settingWords).join(", ")}.`]
        : []),
    ],
  }),
  run: async (vm, meta) => begun(await client(VmService).reboot({ meta, vm: vm.name })),
  command: vm => ["vm", "reboot", vm.name],
};

export const pause: Action<Vm> = {
  name: "Pause",
  call: "VmService/Pause",
  role: "operator",
  refuses: vm => (vm.state === "running" ? "" : `${vm.name} is ${vm.state}`),
  run: async (vm, meta) => {
    await client(VmService).pause({ meta, vm: vm.name });
    return {};
  },
  command: vm => ["vm", "pause", vm.name],
};

/** Of a paused VM, and of a suspended one, for which the pool chooses a host. */
export const resume: Action<Vm> = {
  name: "Resume",
  call: "VmService/Resume",
  role: "operator",
  refuses: vm => (vm.state === "paused" || vm.state === "suspended" ? "" : `${vm.name} is ${vm.state}`),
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
  refuses: vm => (vm.state === "running" ? "" : `${vm.name} is ${vm.state}`),
  confirm: vm => ({
    title: `Suspend ${vm.name}?`,
    effects: [
      "Its memory goes to a volume with replicas, with all that is in it, passwords too. Meanwhile it runs on; then it needs no host.",
      "It continues where it was when it is resumed, on any host that suits it.",
      "Without a guest agent its clock is late after that, until NTP has set it.",
    ],
  }),
  run: async (vm, meta) => begun(await client(VmService).suspend({ meta, vm: vm.name })),
  command: vm => ["vm", "suspend", vm.name],
};

export const resumeAt: Question<Vm> = {
  name: "Resume on a host",
  call: "VmService/Wake",
  role: "operator",
  refuses: vm => (vm.state === "suspended" ? "" : `${vm.name} is ${vm.state}`),
  title: vm => `Resume ${vm.name} on a host`,
  label: "Host",
  effect: "The guest continues there where it was. It needs a processor like that of its last host.",
  first: () => "",
  nothing: "No host takes VMs now",
  run: async (vm, host, meta) => begun(await client(VmService).wake({ meta, vm: vm.name, host })),
  command: (vm, host) => ["vm", "resume", vm.name, "--to", host],
};

export const bootInstead: Action<Vm> = {
  name: "Boot instead",
  call: "VmService/Wake",
  role: "operator",
  isHarmful: true,
  refuses: vm => (vm.state === "suspended" ? "" : `${vm.name} is ${vm.state}`),
  confirm: vm => ({
    title: `Boot ${vm.name} instead of resuming it?`,
    effects: ["What was in its memory is lost: its guest starts as after a power cut."],
  }),
  run: async (vm, meta) => begun(await client(VmService).wake({ meta, vm: vm.name, discardMemory: true })),
  command: vm => ["vm", "resume", vm.name, "--discard-memory"],
};

/** `withDisks`: the disks that were created with the VM are deleted, too. */
const removing = (withDisks: boolean): Action<Vm> => ({
  name: "Delete",
  call: withDisks ? "VmService/DeleteWithDisks" : "VmService/Delete",
  role: "operator",
  isHarmful: true,
  refuses: vm =>
    vm.state === "stopped" || vm.state === "failed" ? whyStranded(vm) : `Stop ${vm.name} first`,
  confirm: vm => {
    const deleted = withDisks ? vm.ownDisks : [];
    const kept = vm.disks.filter(disk => !deleted.includes(disk));
    return {
      title: `Delete ${vm.name}?`,
      effects: [
        "The VM and its settings are gone for good.",
        ...(deleted.length > 0
          ? [`These volumes are deleted with all of their data: ${deleted.join(", ")}.`]
          : []),
        ...(kept.length > 0 ? [`These volumes stay: ${kept.join(", ")}.`] : []),
      ],
      typed: vm.name,
    };
  },
  run: async (vm, meta) => {
    const request = { meta, vm: vm.name };
    await (withDisks ? client(VmService).deleteWithDisks(request) : client(VmService).delete(request));
    return { path: "/vms" };
  },
  command: vm => ["vm", "delete", vm.name, ...(withDisks ? ["--disks"] : [])],
});

export const remove: Action<Vm> = {
  ...removing(false),
  overrule: {
    when: vm => vm.ownDisks.length > 0,
    label: "Also delete the disks that were created with it",
    by: removing(true),
  },
};

const cloning = (isFull: boolean): Question<Vm> => ({
  name: "Clone",
  call: "VmService/CloneVm",
  role: "operator",
  refuses: vm => (vm.state === "stopped" ? "" : `Stop ${vm.name} first, or clone a snapshot of it`),
  title: vm => `Clone ${vm.name}`,
  label: "Name of the new VM",
  effect: isFull
    ? "The new VM gets its own copy of all disks, which takes time and space."
    : "The new VM gets disks of its own, which take no space until data changes.",
  first: vm => `${vm.name}-copy`,
  run: async (vm, name, meta) =>
    begun(await client(VmService).cloneVm({ meta, vm: vm.name, name, full: isFull })),
  command: (vm, name) => ["vm", "clone", vm.name, name, ...(isFull ? ["--full"] : [])],
});

export const clone: Question<Vm> = { ...cloning(false), overrule: { label: COPY_ALL, by: cloning(true) } };

/** What is offered for a VM at a time: what makes no sense in its state is left out. */
export function actionsFor(vm: Vm): Action<Vm>[] {
  const all = [
    isStranded(vm) ? startElsewhere : start,
    resume,
    bootInstead,
    pause,
    suspend,
    reboot,
    stop,
    forceOff,
    remove,
  ];
  return all.filter(action => !action.refuses(vm));
}
