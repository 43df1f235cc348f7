import type { MessageInitShape } from "@bufbuild/protobuf";
import { client } from "../../api/client.ts";
import type { VmSpecSchema } from "../../api/gen/pool/v1/pool_pb.ts";
import { type FetchTemplatePart, TemplateService } from "../../api/gen/pool/v1/template_pb.ts";
import type { Task } from "../../api/model.ts";
import { parseBytes } from "../../ui/format.ts";
import type { Meta } from "../action.ts";
import { mib } from "./settings.ts";

/** Form values for a new VM. Empty fields use the template's value. */
export interface NewVm {
  name: string;
  /** Name of a template, or of a catalogue system that is imported first. */
  template: string;
  vcpus: string;
  memory: string;
  disk: string;
  network: string;
  sshKeys: string;
  user: string;
  ha: string;
  isStopped: boolean;
}

export const EMPTY: NewVm = {
  name: "",
  template: "",
  vcpus: "",
  memory: "",
  disk: "",
  network: "",
  sshKeys: "",
  user: "",
  ha: "restart",
  isStopped: false,
};

const KEY =
  /^(ssh-(ed25519|rsa|dss)|ecdsa-sha2-nistp\d+|sk-(ssh-ed25519|ecdsa-sha2-nistp256)@openssh\.com) [A-Za-z0-9+/=]{40,}( .*)?$/;

export const keysOf = (text: string): string[] =>
  text
    .split("\n")
    .map(line => line.trim())
    .filter(Boolean);

/** Returns validation errors by field. The server checks placement. */
export function fieldErrorsOf(vm: NewVm): Partial<Record<keyof NewVm, string>> {
  const fieldErrors: Partial<Record<keyof NewVm, string>> = {};
  if (vm.vcpus && !/^[1-9]\d{0,3}$/.test(vm.vcpus)) fieldErrors.vcpus = "Enter a whole number, 1 or greater";
  if (vm.memory && !parseBytes(vm.memory)) fieldErrors.memory = "Enter a size, such as 2 GiB";
  if (vm.disk && !parseBytes(vm.disk)) fieldErrors.disk = "Enter a size, such as 20 GiB";
  if (vm.sshKeys.includes("PRIVATE KEY")) {
    fieldErrors.sshKeys = "This is a private key: keep it secret. Use the public key from the .pub file";
  } else if (keysOf(vm.sshKeys).some(key => !KEY.test(key))) {
    fieldErrors.sshKeys = "Enter one public key per line, such as “ssh-ed25519 AAAA… ann@laptop”";
  }
  return fieldErrors;
}

export function specOf(vm: NewVm) {
  return {
    ...(vm.vcpus && { vcpus: Number(vm.vcpus) }),
    ...(vm.memory && { memoryBytes: parseBytes(vm.memory) }),
    ...(vm.network && { nics: [{ network: vm.network }] }),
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
    sshKeys: keysOf(vm.sshKeys),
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

/** Returns the flags for the sizes and the network. */
export function sizeFlagsOf(vm: NewVm): string[] {
  const size = (flag: string, text: string) => {
    const bytes = parseBytes(text);
    return bytes ? [flag, mib(bytes)] : [];
  };
  return [
    ...(vm.vcpus ? ["--vcpus", vm.vcpus] : []),
    ...size("--memory", vm.memory),
    ...size("--disk-size", vm.disk),
    ...(vm.network ? ["--net", vm.network] : []),
  ];
}

export function commandOf(vm: NewVm): string[] {
  return [
    "vm",
    "create",
    vm.name || "NAME",
    "--from",
    vm.template || "TEMPLATE",
    ...sizeFlagsOf(vm),
    ...keysOf(vm.sshKeys).flatMap(key => ["--ssh-key", key]),
    ...(vm.user ? ["--user", vm.user] : []),
    ...(vm.ha === "restart" ? [] : ["--ha", vm.ha]),
    ...(vm.isStopped ? ["--no-start"] : []),
  ];
}
