import { Code, ConnectError } from "@connectrpc/connect";
import { client } from "../api/client.ts";
import { faultOf } from "../api/errors.ts";
import { type ApplianceSummary, UploadService } from "../api/gen/pool/v1/upload_pb.ts";
import { RequestId } from "../api/request.ts";
import { discard, idOf, upload } from "../api/upload.ts";

/** An appliance of another hypervisor, as the host has read it. The browser parses nothing of it. */
export interface Package {
  file: File;
  summary: ApplianceSummary;
  /** The parts of the file that the host has asked for. */
  excerpts: { offset: bigint; data: Uint8Array }[];
}

/** The user's choices. */
export interface Wishes {
  /** Of its VM, or of its group and as the prefix for names that are taken; empty: as in the file. */
  name: string;
  /** The pool's network for each of its own; empty: none. */
  networks: ReadonlyMap<string, string>;
}

/** All excerpts go into one request, and a host takes 4 MiB. */
const EXCERPT_BYTES_MAX = 4_000_000;

const requestOf = ({ file, excerpts }: Omit<Package, "summary">) => ({
  file: file.name,
  sizeBytes: BigInt(file.size),
  excerpts,
});

/** Has the host inspect a file by its headers and its descriptor; throws why it can't be imported. */
export async function open(file: File): Promise<Package> {
  const excerpts: Package["excerpts"] = [];
  for (let sent = 0; ; ) {
    const { needs, summary } = await client(UploadService).readAppliance(requestOf({ file, excerpts }));
    if (summary) return { file, summary, excerpts };
    sent += needs?.length ?? 0;
    if (!needs?.length || sent > EXCERPT_BYTES_MAX)
      throw new ConnectError(
        "Its descriptor is too large for the browser. Use “poolctl vm import”.",
        Code.InvalidArgument,
      );
    const start = Number(needs.offset);
    excerpts.push({
      offset: needs.offset,
      data: new Uint8Array(await file.slice(start, start + needs.length).arrayBuffer()),
    });
  }
}

/** The parts that are left out, and other things to know, in sentences. */
export function notesOf({ summary }: Package): string[] {
  const notes = summary.notes.map(note => `${note.charAt(0).toUpperCase()}${note.slice(1)}.`);
  if (summary.vms.some(vm => vm.hasMacs))
    notes.push("Hardware addresses are kept: switch the original off before you start it here.");
  return notes;
}

const optionsOf = ({ summary }: Package, { name, networks }: Wishes) => ({
  name: name === summary.defaultName ? "" : name,
  networks: Object.fromEntries(summary.networks.map(theirs => [theirs, networks.get(theirs) ?? ""])),
});

export function commandOf(found: Package, wishes: Wishes): string[] {
  const { name, networks } = optionsOf(found, wishes);
  return [
    ...["vm", "import", found.file.name],
    ...(name ? ["--name", name] : []),
    ...Object.entries(networks).flatMap(([theirs, ours]) => ["--net", `${theirs}=${ours}`]),
  ];
}

/** Uploads an appliance, and has the host create all its VMs or none. Resolves with their names, and with warnings. */
export async function importAppliance(
  found: Package,
  wishes: Wishes,
  who: string,
  tell: (done: number, all: number) => void,
  signal: AbortSignal,
): Promise<{ vms: string[]; problems: string[] }> {
  const { file } = found;
  const options = optionsOf(found, wishes);
  // The pool refuses a name or a size before a disk is sent.
  await client(UploadService).readAppliance({ ...requestOf(found), options }, { signal });
  const id = await idOf(file, who);
  // Each attempt is a new change: a failed one has left nothing.
  const request = { meta: new RequestId().meta, upload: id, file: file.name, options };
  try {
    await upload(file, id, done => tell(done, file.size), signal);
    for await (const { vms, warnings } of client(UploadService).importAppliance(request, { signal }))
      return { vms, problems: warnings };
  } catch (error) {
    // An upload that breaks off by itself stays at the host for a day, so that the next attempt resumes it.
    const isDamaged = faultOf(error).reason === "IMAGE_UNREADABLE";
    if (signal.aborted || isDamaged) await discard(id).catch(() => undefined);
    throw error;
  }
  throw new Error("The host ended the import without an answer. Try again: the file is not sent again.");
}
