import type { MessageInitShape } from "@bufbuild/protobuf";
import { callOf } from "../../api/call.ts";
import type { Nic } from "../../api/gen/pool/v1/network_pb.ts";
import type { PcSpec } from "../../api/gen/pool/v1/pc_pb.ts";
import { VmService, type VmSpecSchema } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Vm } from "../../api/model.ts";
import { whyImporting } from "../../display.ts";
import { parseBytes } from "../../ui/format.ts";
import type { Action, Prompt } from "../action.ts";
import { calling, callingWith } from "../action.ts";
import { mib } from "./settings.ts";

/** A change to a VM's disks and NICs. `spec` holds the devices to add. */
interface Change {
  spec?: MessageInitShape<typeof VmSpecSchema>;
  removeDisks?: string[];
  newDiskBytes?: bigint[];
  removeNics?: string[];
  force?: boolean;
}

const common = {
  call: "VmService/Set",
  role: "operator",
  disabledReason: () => "",
} as const;

const set = (vm: Vm, change: Change) => callOf(VmService.method.set, { ...change, vm: vm.name });

export const modelOf = (pc: PcSpec | undefined, disk: string): string =>
  pc?.diskModels[disk] ?? pc?.diskModel ?? "";

/** A disk to add: an existing volume or, if `volume` is empty, a new one of this size. */
export interface NewDisk {
  volume: string;
  size: string;
}

export const NEW_DISK: NewDisk = { volume: "", size: "20 GiB" };

export const diskErrorOf = ({ volume, size }: NewDisk): string =>
  volume || parseBytes(size) ? "" : "Enter a size, such as 20 GiB";

export const newDiskBytesOf = (disks: readonly NewDisk[]): bigint[] =>
  disks.flatMap(({ volume, size }) => (volume ? [] : (parseBytes(size) ?? 0n)));

/** The value of `--disk` and `--add-disk`. */
export const diskWordOf = ({ volume, size }: NewDisk): string => volume || mib(parseBytes(size) ?? 0n);

export const addDisk: Action<Part<NewDisk>> = {
  ...common,
  name: "Add disk",
  disabledReason: ({ vm }) => whyImporting(vm),
  ...calling(({ vm, part }) =>
    set(vm, part.volume ? { spec: { disks: [part.volume] } } : { newDiskBytes: newDiskBytesOf([part]) }),
  ),
  command: ({ vm, part }) => ["vm", "set", vm.name, "--add-disk", diskWordOf(part)],
};

export const setDiskModel: Prompt<Part<string>> = {
  ...common,
  name: "Set model",
  disabledReason: ({ vm }) => whyImporting(vm),
  title: ({ part }) => `Set the model of ${part}`,
  label: "Model",
  effect: "The guest needs a driver for the model.",
  first: ({ vm, part }) => modelOf(vm.spec?.pc, part),
  ...callingWith(({ vm, part }, model) => set(vm, { spec: { pc: { diskModels: { [part]: model } } } })),
  command: ({ vm, part }, model) => ["vm", "set", vm.name, "--disk-model", `${part}=${model}`],
};

/** A NIC to add. If `mac` is empty, the pool chooses it. */
export type NewNic = Pick<Nic, "network" | "mac">;

/** The value of `--net` and `--add-net`. */
export const nicWordOf = ({ network, mac }: NewNic): string => (mac ? `${network},mac=${mac}` : network);

export const addNic: Action<Part<NewNic>> = {
  ...common,
  name: "Add NIC",
  ...calling(({ vm, part }) => set(vm, { spec: { nics: [part] } })),
  command: ({ vm, part }) => ["vm", "set", vm.name, "--add-net", nicWordOf(part)],
};

/** A disk or NIC of a VM. */
export interface Part<Kind> {
  vm: Vm;
  part: Kind;
}

export const removeDisk: Action<Part<string>> = {
  name: "Remove",
  call: common.call,
  role: common.role,
  disabledReason: ({ vm }) => whyImporting(vm),
  confirm: ({ vm, part }) => ({
    title: `Remove disk ${part} from ${vm.name}?`,
    effects: [
      "The volume and its data are kept. Stop using it in the guest first, or unwritten data may be lost.",
    ],
  }),
  ...calling(({ vm, part }) => set(vm, { removeDisks: [part] })),
  command: ({ vm, part }) => ["vm", "set", vm.name, "--remove-disk", part],
};

export const removeNic: Action<Part<Nic>> = {
  name: "Remove",
  call: common.call,
  role: common.role,
  disabledReason: common.disabledReason,
  confirm: ({ vm, part }) => ({
    title: `Remove the NIC on ${part.network} from ${vm.name}?`,
    effects: ["The NIC's addresses are released."],
  }),
  ...calling(({ vm, part }) => set(vm, { removeNics: [part.mac] })),
  command: ({ vm, part }) => ["vm", "set", vm.name, "--remove-net", part.mac],
};

/** Force-unplugs removed devices that the guest has not released. */
export const forceUnplug: Action<Vm> = {
  name: "Force unplug",
  call: common.call,
  role: common.role,
  isDestructive: true,
  disabledReason: vm => (vm.state === "running" ? "" : `${vm.name} is ${vm.state}`),
  confirm: vm => ({
    title: `Force-unplug the removed devices from ${vm.name}?`,
    effects: ["The guest is still using these devices. Unwritten data is lost."],
  }),
  ...calling(vm => set(vm, { force: true })),
  command: vm => ["vm", "set", vm.name, "--force"],
};
