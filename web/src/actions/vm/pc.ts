import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import type { PcSpec } from "../../api/gen/pool/v1/pc_pb.ts";
import { VmService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Vm } from "../../api/model.ts";
import type { Action, Prompt } from "../action.ts";
import { callingWith } from "../action.ts";
import { start } from "./vm.ts";

/** Describes the machine of a q35 VM. */
export const machineOf = (pc: PcSpec): string =>
  [pc.machineType, pc.firmware?.toUpperCase(), pc.secureBoot && "Secure Boot", pc.tpm && "TPM"]
    .filter(Boolean)
    .join(", ");

/** Starts a VM whose boot waits for the viewer, so that the user does not miss "Press any key". */
export const startWithScreen: Action<Vm> = {
  ...start,
  name: "Start and watch the boot",
  run: async (vm, meta) => ({
    task: (await client(VmService).start({ meta, vm: vm.name, waitForViewer: true })).id,
  }),
  command: vm => [...start.command(vm), "--console"],
};

export const insertCd: Prompt<Vm> = {
  name: "Insert CD",
  call: "VmService/Set",
  role: "operator",
  disabledReason: () => "",
  title: vm => `Insert a CD into ${vm.name}`,
  label: "ISO image",
  effect: "The CD goes into the first empty drive. If no drive is empty, the VM gets another.",
  first: () => "",
  nothing: "Import an ISO image first",
  ...callingWith((vm, image) =>
    callOf(VmService.method.set, { vm: vm.name, spec: { pc: { cdroms: [image] } } }),
  ),
  command: (vm, image) => ["vm", "set", vm.name, "--cdrom", image],
};

export const ejectCd: Action<{ vm: Vm; image: string }> = {
  name: "Eject",
  call: "VmService/Set",
  role: "operator",
  disabledReason: () => "",
  run: async ({ vm, image }, meta) => {
    await client(VmService).set({ meta, vm: vm.name, eject: [image] });
    return {};
  },
  command: ({ vm, image }) => ["vm", "set", vm.name, "--eject", image],
};
