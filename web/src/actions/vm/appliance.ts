import { Code, ConnectError } from "@connectrpc/connect";
import { client } from "../../api/client.ts";
import { faultOf } from "../../api/errors.ts";
import { GRPC_MESSAGE_BYTES_MAX } from "../../api/gen/limits.ts";
import { type ApplianceSummary, UploadService } from "../../api/gen/pool/v1/upload_pb.ts";
import { RequestId } from "../../api/request.ts";
import { discard, idOf, upload } from "../../api/upload.ts";

/** An appliance file as inspected by the host. The browser does not parse it. */
export interface Appliance {
  file: File;
  summary: ApplianceSummary;
  /** The parts of the file that the host has asked for. */
  excerpts: { offset: bigint; data: Uint8Array }[];
}

/** Import options that the user has chosen. */
export interface ImportOptions {
  /** Name of the VM, or of the group and the prefix for taken names. If empty, the file's name is used. */
  name: string;
  /** Maps each network of the appliance to a pool network; "" omits the NICs. */
  networks: ReadonlyMap<string, string>;
  /** The rule set of the VMs, or "none". */
  firewall?: string;
}

/** All excerpts go into one request, which also needs space for their offsets and the options. */
const EXCERPT_BYTES_MAX = GRPC_MESSAGE_BYTES_MAX - 190_000;

const requestOf = ({ file, excerpts }: Omit<Appliance, "summary">) => ({
  file: file.name,
  sizeBytes: BigInt(file.size),
  excerpts,
});

/** Has the host inspect the file's headers and descriptor. Throws if the file cannot be imported. */
export async function open(file: File): Promise<Appliance> {
  const excerpts: Appliance["excerpts"] = [];
  for (let sent = 0; ;) {
    const { needs, summary } = await client(UploadService).readAppliance(requestOf({ file, excerpts }));
    if (summary) return { file, summary, excerpts };
    sent += needs?.length ?? 0;
    if (!needs?.length || sent > EXCERPT_BYTES_MAX)
      throw new ConnectError(
        "The descriptor is too large for the browser. Use “poolctl vm import”.",
        Code.InvalidArgument,
      );
    const start = Number(needs.offset);
    excerpts.push({
      offset: needs.offset,
      data: new Uint8Array(await file.slice(start, start + needs.length).arrayBuffer()),
    });
  }
}

/** Returns notes for the user, such as devices that the import omits. */
export function notesOf({ summary }: Appliance): string[] {
  const notes = summary.notes.map(note => `${note.charAt(0).toUpperCase()}${note.slice(1)}.`);
  if (summary.vms.some(vm => vm.hasMacs))
    notes.push("MAC addresses are kept: power off the original VM before you start the imported one.");
  return notes;
}

const optionsOf = ({ summary }: Appliance, { name, networks, firewall }: ImportOptions) => ({
  name: name === summary.defaultName ? "" : name,
  networks: Object.fromEntries(summary.networks.map(theirs => [theirs, networks.get(theirs) ?? ""])),
  ...(firewall && { firewall: { names: firewall === "none" ? [] : [firewall] } }),
});

export function commandOf(found: Appliance, choices: ImportOptions): string[] {
  const { name, networks } = optionsOf(found, choices);
  return [
    ...["vm", "import", found.file.name],
    ...(name ? ["--name", name] : []),
    ...Object.entries(networks).flatMap(([theirs, ours]) => ["--net", `${theirs}=${ours}`]),
    ...(choices.firewall ? ["--firewall", choices.firewall] : []),
  ];
}

/** Uploads an appliance and creates its VMs atomically. Resolves with the VM names and warnings. */
export async function importAppliance(
  found: Appliance,
  choices: ImportOptions,
  who: string,
  tell: (done: number, all: number) => void,
  signal: AbortSignal,
): Promise<{ vms: string[]; problems: string[] }> {
  const { file } = found;
  const options = optionsOf(found, choices);
  // Validate names and sizes before any disk is uploaded.
  await client(UploadService).readAppliance({ ...requestOf(found), options }, { signal });
  const id = await idOf(file, who);
  // Each attempt gets a new request ID, because a failed import leaves nothing behind.
  const request = { meta: new RequestId().meta, upload: id, file: file.name, options };
  try {
    await upload(file, id, done => tell(done, file.size), signal);
    for await (const { vms, warnings } of client(UploadService).importAppliance(request, { signal }))
      return { vms, problems: warnings };
  } catch (error) {
    // The host keeps an interrupted upload for a day, so that the next attempt resumes it.
    const isDamaged = faultOf(error).reason === "IMAGE_UNREADABLE";
    if (signal.aborted || isDamaged) await discard(id).catch(() => undefined);
    throw error;
  }
  throw new Error("The host ended the import without a result. Try again; the file is not uploaded again.");
}
