import { client } from "../../api/client.ts";
import {
  type ContainerImageProgress,
  ContainerImageService,
} from "../../api/gen/pool/v1/container_image_pb.ts";
import type { Template } from "../../api/gen/pool/v1/template_pb.ts";
import { completed } from "../../api/task.ts";
import { discard, idOf, upload } from "../../api/upload.ts";
import type { Meta } from "../action.ts";

/** The source of a container's image. An upload has the API's kind: `application` or `system`. */
export interface Source {
  from: "unchanged" | "registry" | "template" | "application" | "system";
  reference: string;
  /** The existing template, or the name for a root archive. */
  template: string;
  file?: File | undefined;
  /** Asks the registry even if the pool has an image with this reference. */
  isFresh: boolean;
}

export const NO_SOURCE: Source = { from: "registry", reference: "", template: "", isFresh: false };

export interface Transfer {
  user: string;
  tell: (phase: string, done: number, all: number) => void;
  signal: AbortSignal;
}

export const imageOf = (template: Template) => template.versions[0]?.spec?.container?.image;

/** Returns the image as `poolctl` names it, or "" while the source is incomplete. */
export const wordOf = ({ from, reference, template, file }: Source): string =>
  ({
    unchanged: "",
    registry: reference,
    template,
    application: file && `./${file.name}`,
    system: file && template,
  })[from] ?? "";

export const pullFlagsOf = ({ from, isFresh }: Source): string[] =>
  from === "registry" && isFresh ? ["--pull", "always"] : [];

/** Pulls or imports an image if necessary, and resolves with its template. */
export async function obtain(source: Source, meta: Meta, { user, tell, signal }: Transfer): Promise<string> {
  const { from, file, reference } = source;
  const follow = async (
    parts: AsyncIterable<
      Pick<ContainerImageProgress, "phase" | "doneBytes" | "totalBytes" | "template" | "task">
    >,
  ) => {
    for await (const part of parts) {
      tell(part.phase, Number(part.doneBytes), Number(part.totalBytes));
      if (part.task) await completed(part.task);
      signal.throwIfAborted();
      if (part.template) return part.template;
    }
    throw new Error("The host ended the transfer without a result. Try again to resume it.");
  };
  if (from === "registry") {
    const policy = source.isFresh ? "always" : "missing";
    return follow(client(ContainerImageService).pull({ meta, reference, policy }, { signal }));
  }
  if (!file || from === "template" || from === "unchanged") return wordOf(source);
  const id = await idOf(file, user);
  try {
    await upload(file, id, done => tell("uploading", done, file.size), signal);
    const template = { name: from === "system" ? source.template : "" };
    return await follow(
      client(ContainerImageService).import({ meta, upload: id, kind: from, template }, { signal }),
    );
  } catch (error) {
    if (signal.aborted) await discard(id).catch(() => undefined);
    throw error;
  }
}

export function commandOf({ from, reference, template, file }: Source): string[] {
  const path = file?.name ?? "FILE";
  if (from === "system") return ["template", "import", template || "NAME", "--rootfs", path];
  return from === "registry" ? ["container", "pull", reference || "IMAGE"] : ["container", "import", path];
}
