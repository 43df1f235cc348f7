import { client } from "../../api/client.ts";
import { faultOf } from "../../api/errors.ts";
import { VmService } from "../../api/gen/pool/v1/pool_pb.ts";
import { parseBytes } from "../../ui/format.ts";
import type { ActionResult, Meta } from "../action.ts";
import { step } from "../action.ts";
import { type MetadataDraft, metadataOf, NO_METADATA } from "../metadata/metadata.ts";
import { basicFlagsOf, type Devices, EMPTY, type NewVm, specOf } from "./create.ts";
import { newDiskBytesOf } from "./devices.ts";
import { startWithScreen } from "./pc.ts";
import { PC_FLAGS, type PcDraft, pcDraftOf, pcOf } from "./pcSettings.ts";

/** Form values for a VM that is installed from an ISO image. Empty sizes use `sizesOf`. */
export interface Installation
  extends PcDraft,
    Devices,
    MetadataDraft,
    Pick<NewVm, "name" | "vcpus" | "memory" | "disk"> {
  iso: string;
  /** A second CD, such as the virtio drivers for Windows; empty for none. */
  drivers: string;
}

export const FIRST: Installation = {
  ...pcDraftOf(),
  ...NO_METADATA,
  ...{ name: "", vcpus: "", memory: "", disk: "", disks: [], nics: [], iso: "", drivers: "", os: "linux" },
};

/** Default sizes. Those for Windows are the minimum of Windows 11. */
export const sizesOf = (os: string) =>
  os === "windows"
    ? { vcpus: "2", memory: "4 GiB", disk: "64 GiB" }
    : { vcpus: "2", memory: "2 GiB", disk: "20 GiB" };

/** Returns the values that an installation shares with a VM from a template. */
export function basicsOf({ os, vcpus, memory, disk, ...others }: Installation): NewVm {
  return {
    ...EMPTY,
    ...others,
    ...sizesOf(os),
    ...(vcpus && { vcpus }),
    ...(memory && { memory }),
    ...(disk && { disk }),
  };
}

const cdromsOf = (vm: Installation) => [vm.iso, vm.drivers].filter(Boolean);

/** Builds the request that plans or creates the VM. */
export function requestOf(vm: Installation) {
  const basics = basicsOf(vm);
  // An empty field selects the default here, but an empty value in a request clears the setting.
  const pc = pcOf({ ...vm, serialNumber: vm.serialNumber || undefined, nicNames: vm.nicNames || undefined });
  const spec = { ...specOf(basics), machine: "q35", pc: { ...pc, cdroms: cdromsOf(vm) } };
  return { name: vm.name, spec, diskSizeBytes: parseBytes(basics.disk) ?? 0n };
}

/** Creates the VM, starts it, and opens its screen. */
export async function install(vm: Installation, meta: Meta): Promise<ActionResult> {
  const created = await client(VmService).create({
    meta,
    ...requestOf(vm),
    newDiskBytes: newDiskBytesOf(vm.disks),
    metadata: metadataOf(vm),
  });
  const started = await startWithScreen.run(created, step(meta, "start")).catch(error => {
    throw new Error(
      `${vm.name} was created, but did not start. ${faultOf(error).message} Start it on its page.`,
    );
  });
  return { ...started, path: `/vms/${encodeURIComponent(vm.name)}/screen` };
}

export const commandOf = (vm: Installation): string[] => [
  ...["vm", "create", vm.name || "NAME"],
  ...cdromsOf(vm).flatMap(image => ["--cdrom", image]),
  ...basicFlagsOf(basicsOf(vm)),
  ...(Object.keys(PC_FLAGS) as (keyof PcDraft)[]).flatMap(key => (vm[key] ? [PC_FLAGS[key], vm[key]] : [])),
];
