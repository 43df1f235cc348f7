import type { MessageInitShape } from "@bufbuild/protobuf";
import { client } from "../../api/client.ts";
import { SEED_TEXT_BYTES_MAX, VM_RULES } from "../../api/gen/limits.ts";
import type { VmSpecSchema } from "../../api/gen/pool/v1/pool_pb.ts";
import { type FetchTemplatePart, TemplateService } from "../../api/gen/pool/v1/template_pb.ts";
import type { Task } from "../../api/model.ts";
import { pairsError } from "../../labels/selector.ts";
import { bytes, lines, parseBytes } from "../../ui/format.ts";
import { option } from "../../ui/shell.ts";
import type { Meta } from "../action.ts";
import { type MetadataDraft, metadataFlagsOf, metadataOf, NO_METADATA } from "../metadata/metadata.ts";
import { enterWhole, isWhole } from "../range.ts";
import { type BootDraft, bootFlagsOf, bootOf, NO_BOOT } from "./boot.ts";
import { diskErrorOf, diskWordOf, type NewDisk, newDiskBytesOf, nicWordOf } from "./devices.ts";
import { mib } from "./settings.ts";

/** The NICs of a new VM, and its disks after the first. */
export interface Devices {
  disks: readonly NewDisk[];
  /** The pool chooses the MAC addresses that are empty. */
  nics: readonly { network: string; mac: string }[];
}

/** Form values for a new VM. Empty fields use the template's value. */
export interface NewVm extends Devices, BootDraft, MetadataDraft {
  name: string;
  /** Name of a template, or of a catalogue system that is imported first. */
  template: string;
  vcpus: string;
  memory: string;
  disk: string;
  sshKeys: string;
  savedKeys: readonly { name: string; key: string }[];
  password: string;
  userData: string;
  networkConfig: string;
  hostname: string;
  /** The host on which the VM starts; empty lets the pool choose. */
  host: string;
  cluster: string;
  cpuProfile: string;
  /** `yes`, or `no` for the template's setting. */
  hugePages: string;
  user: string;
  ha: string;
  isStopped: boolean;
}

export const EMPTY: NewVm = {
  ...NO_BOOT,
  ...NO_METADATA,
  name: "",
  template: "",
  vcpus: "",
  memory: "",
  disk: "",
  disks: [],
  nics: [],
  sshKeys: "",
  savedKeys: [],
  password: "",
  userData: "",
  networkConfig: "",
  hostname: "",
  host: "",
  cluster: "",
  cpuProfile: "",
  hugePages: "no",
  user: "",
  ha: "restart",
  isStopped: false,
};

const KEY =
  /^(ssh-(ed25519|rsa|dss)|ecdsa-sha2-nistp\d+|sk-(ssh-ed25519|ecdsa-sha2-nistp256)@openssh\.com) [A-Za-z0-9+/=]{40,}( .*)?$/;

export const keysOf = lines;

const encoded = (text: string) => new TextEncoder().encode(text.trim() && text);

export const macErrorOf = (mac: string): string =>
  /^([\da-f]{2}(:[\da-f]{2}){5})?$/i.test(mac) ? "" : "Enter a MAC address, such as 02:00:00:12:34:56";

/** Returns validation errors by field. The server checks placement. */
export function fieldErrorsOf(vm: NewVm): Partial<Record<keyof NewVm, string>> {
  const fieldErrors: Partial<Record<keyof NewVm, string>> = {};
  if (vm.vcpus && !isWhole(vm.vcpus, VM_RULES.vcpus)) fieldErrors.vcpus = enterWhole(VM_RULES.vcpus);
  if (vm.memory && !parseBytes(vm.memory)) fieldErrors.memory = "Enter a size, such as 2 GiB";
  if (vm.disk && !parseBytes(vm.disk)) fieldErrors.disk = "Enter a size, such as 20 GiB";
  if (vm.sshKeys.includes("PRIVATE KEY")) {
    fieldErrors.sshKeys = "This is a private key: keep it secret. Use the public key from the .pub file";
  } else if (keysOf(vm.sshKeys).some(key => !KEY.test(key))) {
    fieldErrors.sshKeys = "Enter one public key per line, such as “ssh-ed25519 AAAA… ann@laptop”";
  }
  for (const key of ["userData", "networkConfig"] as const)
    if (encoded(vm[key]).length > SEED_TEXT_BYTES_MAX)
      fieldErrors[key] = `A cloud-init file may have at most ${bytes(SEED_TEXT_BYTES_MAX)}`;
  for (const disk of vm.disks) if (diskErrorOf(disk)) fieldErrors.disks = diskErrorOf(disk);
  for (const { mac } of vm.nics) if (macErrorOf(mac)) fieldErrors.nics = macErrorOf(mac);
  if (pairsError(vm.labels)) fieldErrors.labels = pairsError(vm.labels);
  return fieldErrors;
}

export function specOf(vm: NewVm) {
  return {
    ...(vm.vcpus && { vcpus: Number(vm.vcpus) }),
    ...(vm.memory && { memoryBytes: parseBytes(vm.memory) }),
    nics: [...vm.nics],
    disks: vm.disks.flatMap(disk => disk.volume || []),
    ...bootOf(vm),
    ...(vm.hostname && { hostname: vm.hostname }),
    ...(vm.cluster && { cluster: vm.cluster }),
    ...(vm.cpuProfile && { cpuProfile: vm.cpuProfile }),
    ...(vm.hugePages === "yes" && { hugePages: true }),
    ...(vm.ha !== "restart" && { ha: vm.ha }),
  } satisfies MessageInitShape<typeof VmSpecSchema>;
}

export async function create(vm: NewVm, meta: Meta): Promise<Task> {
  return client(TemplateService).createVm({
    meta,
    name: vm.name,
    template: vm.template,
    spec: specOf(vm),
    diskSizeBytes: parseBytes(vm.disk) ?? 0n,
    noStart: vm.isStopped,
    user: vm.user,
    sshKeys: [...new Set([...vm.savedKeys.map(saved => saved.key), ...keysOf(vm.sshKeys)])],
    password: vm.password,
    userData: encoded(vm.userData),
    networkConfig: encoded(vm.networkConfig),
    newDiskBytes: newDiskBytesOf(vm.disks),
    host: vm.isStopped ? "" : vm.host,
    metadata: metadataOf(vm),
  });
}

/** Has a host download the image of a catalogue system. Resolves with the task that creates the template. */
export async function fetchSystem(
  system: string,
  meta: Meta,
  tell: (part: FetchTemplatePart) => void,
  signal: AbortSignal,
): Promise<Task> {
  for await (const part of client(TemplateService).fetch(
    { meta, system, template: { name: system } },
    { signal },
  )) {
    tell(part);
    if (part.task) return part.task;
  }
  throw new Error("The host ended the download without a result. Try again to resume it.");
}

/** Returns the flags for the sizes, devices and metadata. */
export function basicFlagsOf(vm: NewVm): string[] {
  const size = (flag: string, text: string) => {
    const bytes = parseBytes(text);
    return bytes ? [flag, mib(bytes)] : [];
  };
  return [
    ...(vm.vcpus ? ["--vcpus", vm.vcpus] : []),
    ...size("--memory", vm.memory),
    ...size("--disk-size", vm.disk),
    ...vm.disks.flatMap(disk => ["--disk", diskWordOf(disk)]),
    ...vm.nics.flatMap(nic => ["--net", nicWordOf(nic)]),
    ...metadataFlagsOf(vm),
  ];
}

export function commandOf(vm: NewVm): string[] {
  return [
    "vm",
    "create",
    vm.name || "NAME",
    "--from",
    vm.template || "TEMPLATE",
    ...basicFlagsOf(vm),
    ...keysOf(vm.sshKeys).flatMap(key => ["--ssh-key", key]),
    ...vm.savedKeys.flatMap(saved => ["--saved-key", saved.name]),
    ...option("--user", vm.user),
    ...option("--password-file", vm.password && "-"),
    ...option("--user-data", vm.userData.trim() && "user-data.yaml"),
    ...option("--network-config", vm.networkConfig.trim() && "network-config.yaml"),
    ...option("--hostname", vm.hostname),
    ...option("--cluster", vm.cluster),
    ...option("--cpu-profile", vm.cpuProfile),
    ...(vm.hugePages === "yes" ? ["--hugepages"] : []),
    ...bootFlagsOf(vm),
    ...(vm.ha === "restart" ? [] : ["--ha", vm.ha]),
    ...(vm.isStopped ? ["--no-start"] : option("--host", vm.host)),
  ];
}
