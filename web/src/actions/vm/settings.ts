import type { MessageInitShape } from "@bufbuild/protobuf";
import { callOf } from "../../api/call.ts";
import { MEMORY_GROWTH_MAX, VM_RULES } from "../../api/gen/limits.ts";
import { VmService, type VmSpecSchema } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Vm } from "../../api/model.ts";
import { exactBytes, parseBytes } from "../../ui/format.ts";
import type { ActionResult, Meta } from "../action.ts";
import { enterWhole, isWhole } from "../range.ts";
import type { BootDraft } from "./boot.ts";
import { PC_FLAGS, type PcDraft, pcDraftOf, pcOf } from "./pcSettings.ts";

/** Form values of a VM's settings. */
export interface Draft extends PcDraft, BootDraft {
  /** `builtin` or `q35`. */
  machine: string;
  name: string;
  vcpus: string;
  memory: string;
  /** Limit for memory hot-plug; empty to disable it. */
  memoryMax: string;
  /** Device bus of disks and NICs: `pci` or `mmio`. */
  bus: string;
  ha: string;
  priority: string;
  hostname: string;
  stopTimeout: string;
  /** Whether guest file systems are frozen for snapshots: `on` or `off`. */
  freeze: string;
  /** Empty for the profile of the cluster. */
  cpuProfile: string;
  /** `yes` or `no`. */
  hugePages: string;
}

export function draftOf(vm: Vm): Draft {
  const { spec } = vm;
  return {
    ...pcDraftOf(spec?.pc),
    machine: spec?.pc ? "q35" : "builtin",
    name: vm.name,
    vcpus: String(spec?.vcpus ?? vm.vcpus),
    memory: exactBytes(spec?.memoryBytes ?? vm.memoryBytes),
    memoryMax: spec?.memoryMaxBytes ? exactBytes(spec.memoryMaxBytes) : "",
    bus: spec?.bus || "mmio",
    ha: spec?.ha || vm.ha,
    priority: String(spec?.haPriority ?? vm.haPriority),
    hostname: spec?.hostname ?? "",
    stopTimeout: String(spec?.stopTimeoutS ?? 0),
    freeze: spec?.freeze === false ? "off" : "on",
    kernel: spec?.kernel ?? "",
    initrd: spec?.initrd ?? "",
    cmdline: spec?.cmdline ?? "",
    cpuProfile: spec?.cpuProfile ?? "",
    hugePages: spec?.hugePages ? "yes" : "no",
  };
}

/** Returns validation errors by field. */
export function fieldErrorsOf(draft: Draft): Partial<Draft> {
  const fieldErrors: Partial<Draft> = {};
  if (!draft.name) fieldErrors.name = "Enter a name";
  if (!isWhole(draft.vcpus, VM_RULES.vcpus)) fieldErrors.vcpus = enterWhole(VM_RULES.vcpus);
  const memory = parseBytes(draft.memory);
  const most = parseBytes(draft.memoryMax);
  if (!memory) fieldErrors.memory = "Enter a size, such as 4 GiB";
  if (draft.memoryMax && !most) fieldErrors.memoryMax = "Enter a size, such as 8 GiB, or leave empty";
  else if (most && draft.bus !== "pci") fieldErrors.memoryMax = "Maximum memory requires hot-plug";
  else if (memory && most && (most < memory || most > BigInt(MEMORY_GROWTH_MAX) * memory))
    fieldErrors.memoryMax = `Enter between 1 and ${MEMORY_GROWTH_MAX} times the memory size`;
  if (!isWhole(draft.priority, VM_RULES.ha_priority)) fieldErrors.priority = enterWhole(VM_RULES.ha_priority);
  if (!isWhole(draft.stopTimeout, { ...VM_RULES.stop_timeout_s, min: 0 }))
    fieldErrors.stopTimeout = `Enter whole seconds, at most ${VM_RULES.stop_timeout_s.max}`;
  return fieldErrors;
}

export function setCall(vm: string, changes: Partial<Draft>) {
  const { name, vcpus, memory, memoryMax, bus, ha, priority, hostname, stopTimeout, freeze } = changes;
  const spec: MessageInitShape<typeof VmSpecSchema> = {
    ...(vcpus !== undefined && { vcpus: Number(vcpus) }),
    ...(memory !== undefined && { memoryBytes: parseBytes(memory) }),
    ...(memoryMax !== undefined && { memoryMaxBytes: parseBytes(memoryMax) ?? 0n }),
    ...(bus !== undefined && { bus }),
    ...(ha !== undefined && { ha }),
    ...(priority !== undefined && { haPriority: Number(priority) }),
    ...(hostname !== undefined && { hostname }),
    ...(stopTimeout !== undefined && { stopTimeoutS: Number(stopTimeout) }),
    ...(freeze !== undefined && { freeze: freeze === "on" }),
    ...(changes.hugePages && { hugePages: changes.hugePages === "yes" }),
    kernel: changes.kernel,
    initrd: changes.initrd,
    cmdline: changes.cmdline,
    cpuProfile: changes.cpuProfile,
    machine: changes.machine,
    pc: changes.machine === "builtin" ? undefined : pcOf(changes),
  };
  return callOf(VmService.method.set, { vm, name: name ?? "", spec });
}

export async function set(vm: string, changes: Partial<Draft>, meta: Meta): Promise<ActionResult> {
  const changed = await setCall(vm, changes).send(meta);
  return changes.name === undefined ? {} : { path: `/vms/${encodeURIComponent(changed.name)}/settings` };
}

const FLAGS: Record<keyof Draft, string> = {
  ...PC_FLAGS,
  machine: "--machine",
  name: "--name",
  vcpus: "--vcpus",
  memory: "--memory",
  memoryMax: "--memory-max",
  bus: "--bus",
  ha: "--ha",
  priority: "--ha-priority",
  hostname: "--hostname",
  stopTimeout: "--stop-timeout",
  freeze: "--freeze",
  kernel: "--kernel",
  initrd: "--initrd",
  cmdline: "--cmdline",
  cpuProfile: "--cpu-profile",
  hugePages: "--hugepages",
};

export function commandOf(vm: string, changes: Partial<Draft>): string[] {
  const flags = (Object.keys(changes) as (keyof Draft)[]).flatMap(key => {
    // `--no-kernel` also removes the initrd.
    if (changes.kernel === "" && key === "kernel") return ["--no-kernel"];
    if (changes.kernel === "" && key === "initrd") return [];
    return [FLAGS[key], word(key, changes[key] ?? "")];
  });
  return ["vm", "set", vm, ...flags];
}

function word(key: keyof Draft, value: string): string {
  if (key === "memory") return mib(parseBytes(value) ?? 0n);
  if (key === "memoryMax") return value ? mib(parseBytes(value) ?? 0n) : "0";
  if (key === "cpuProfile") return value || "default";
  if (key === "stopTimeout") return value === "0" ? "default" : `${value}s`;
  return value;
}

/** Formats a size for the command line, without rounding. */
export function mib(size: bigint): string {
  const whole = size / 1024n ** 2n;
  return whole % 1024n === 0n ? `${whole / 1024n}GiB` : `${whole}MiB`;
}
