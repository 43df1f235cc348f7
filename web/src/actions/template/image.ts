import { client } from "../../api/client.ts";
import { NAME_BYTES_MAX, TEMPLATE_MEMORY_DEFAULT, TEMPLATE_VCPUS_DEFAULT } from "../../api/gen/limits.ts";
import { ImageService } from "../../api/gen/pool/v1/pool_pb.ts";
import { type FetchTemplatePart, TemplateService } from "../../api/gen/pool/v1/template_pb.ts";
import { type ImportUploadPart, UploadService } from "../../api/gen/pool/v1/upload_pb.ts";
import { discard, idOf, upload } from "../../api/upload.ts";
import { volumePath } from "../../display.ts";
import { parseBytes } from "../../ui/format.ts";
import { option } from "../../ui/shell.ts";
import type { ActionResult, Meta } from "../action.ts";
import { type BootDraft, bootFlagsOf, bootOf, NO_BOOT } from "../vm/boot.ts";
import { basicFlagsOf, EMPTY } from "../vm/create.ts";

/** Form values of an import; empty ones select the default. All but `replicas` apply to a template's VMs. */
export interface ImportOptions extends BootDraft {
  replicas: string;
  vcpus: string;
  memory: string;
}

export const NO_OPTIONS: ImportOptions = { ...NO_BOOT, replicas: "", vcpus: "", memory: "" };

/** The template, volume or ISO image that an import creates. */
export interface ImportTarget {
  kind: "template" | "volume" | "image";
  name: string;
  /** Login user of the template's VMs; empty if unknown. */
  user: string;
  options?: ImportOptions;
}

/** Derives an object name from a file name or URL. */
export function nameOfFile(path: string): string {
  const file = path
    .replace(/[?#].*/, "")
    .replace(/.*\//, "")
    .toLowerCase();
  const stem = file.replace(/(\.(iso|img|raw|qcow2|vmdk|vhdx?|vdi|gz|xz|zst|bz2))+$/, "");
  return stem
    .replace(/[^a-z\d]+/g, "-")
    .slice(0, NAME_BYTES_MAX)
    .replace(/^-|-$/g, "");
}

/** Default VM size of a template, the same as in `poolctl`. */
const SPEC = { vcpus: TEMPLATE_VCPUS_DEFAULT, memoryBytes: BigInt(TEMPLATE_MEMORY_DEFAULT) };

const templateOf = ({ name, user, options = NO_OPTIONS }: ImportTarget) => ({
  name,
  user,
  spec: {
    vcpus: Number(options.vcpus) || SPEC.vcpus,
    memoryBytes: parseBytes(options.memory) ?? SPEC.memoryBytes,
    ...bootOf(options),
  },
});

const replicasOf = ({ options = NO_OPTIONS }: ImportTarget): number => Number(options.replicas);

/** Uploads a local image and has the host import it. Resolves with the task, the volume or the image. */
export async function importImage(
  made: ImportTarget,
  file: File,
  who: string,
  meta: Meta,
  tell: (done: number, all: number) => void,
  signal: AbortSignal,
): Promise<ImportUploadPart> {
  const id = await idOf(file, who);
  const becomes = {
    volume: { volume: made.name, replicas: replicasOf(made) },
    template: { template: templateOf(made), replicas: replicasOf(made) },
    image: { image: made.name, file: file.name },
  }[made.kind];
  try {
    await upload(file, id, done => tell(done, file.size), signal);
    for await (const part of client(UploadService).import({ meta, upload: id, ...becomes }, { signal })) {
      if (part.task || part.volume || part.image) return part;
    }
  } catch (error) {
    // Discard only a cancelled upload. The host keeps an interrupted upload for a day so that it can resume.
    if (signal.aborted) await discard(id).catch(() => undefined);
    throw error;
  }
  throw new Error("The host ended the import without a result. Try again; the image is not uploaded again.");
}

/** Runs `importImage` as an action: returns the template's task or the volume's page. */
export async function importFile(...about: Parameters<typeof importImage>): Promise<ActionResult> {
  const { task, volume } = await importImage(...about);
  return { ...(task && { task: task.id }), ...(volume && { path: volumePath(volume.name) }) };
}

/** Builds a catalogue entry for a custom image. JSON strings are valid TOML. */
export const entryOf = (name: string, image: string, checksums: string): string =>
  `[systems.${JSON.stringify(name)}]\nimage = ${JSON.stringify(image)}\nchecksums = ${JSON.stringify(checksums)}\n`;

/** Has the host download an image, verify its published checksum, and create a template. */
export async function importAddress(
  made: ImportTarget,
  catalogue: string,
  meta: Meta,
  tell: (part: FetchTemplatePart) => void,
  signal: AbortSignal,
): Promise<ActionResult> {
  const request = {
    meta,
    system: made.name,
    catalogue,
    template: templateOf(made),
    replicas: replicasOf(made),
  };
  for await (const part of client(TemplateService).fetch(request, { signal })) {
    tell(part);
    if (part.task) return { task: part.task.id };
  }
  throw new Error("The host ended the download without a result. Try again to resume it.");
}

/** Has the host download an ISO image. An empty checksum skips the comparison. */
export async function fetchIso(
  source: { name: string; url: string; checksum: string },
  meta: Meta,
  tell: (done: number, all: number) => void,
  signal: AbortSignal,
): Promise<ActionResult> {
  for await (const part of client(ImageService).fetch({ meta, ...source }, { signal })) {
    if (part.image) return {};
    tell(Number(part.fetchedBytes), Number(part.imageBytes));
  }
  throw new Error("The host ended the download without a result. Try again.");
}

/** `source`: the arguments that name a file or a catalogue. */
export const commandOf = (
  { kind, name, user, options = NO_OPTIONS }: ImportTarget,
  source: readonly string[],
): string[] => [
  kind,
  "import",
  name || "golden",
  ...source,
  ...(user && kind === "template" ? ["--user", user] : []),
  ...option("--replicas", options.replicas),
  ...basicFlagsOf({ ...EMPTY, ...options }),
  ...bootFlagsOf(options),
];
