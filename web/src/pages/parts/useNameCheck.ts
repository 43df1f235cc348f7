import type { ImportTarget } from "../../actions/template/image.ts";
import { client } from "../../api/client.ts";
import { ImageService } from "../../api/gen/pool/v1/pool_pb.ts";
import { TemplateService } from "../../api/gen/pool/v1/template_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { useVolume } from "../../live/index.ts";

/** Looks up the name of an import, because the host checks it only after the whole file has been sent. */
export function useNameCheck(
  { kind, name }: ImportTarget,
  isBusy: boolean,
): { error?: string; warning?: string } {
  const volume = useVolume(name);
  const { value: others = [] } = useQuery<readonly { name: string }[]>(
    async signal => {
      if (kind === "image") return (await client(ImageService).list({}, { signal })).images;
      return kind === "template" ? (await client(TemplateService).list({}, { signal })).templates : [];
    },
    [kind],
  );
  // A running import takes the name itself.
  const isTaken = kind === "volume" ? volume && !isBusy : others.some(other => other.name === name);
  if (!isTaken) return {};
  return kind === "template"
    ? {
        warning:
          "This template exists. The import adds a version that new VMs use, and may drop the oldest one.",
      }
    : { error: `The pool already has ${kind === "image" ? "an image" : "a volume"} with this name` };
}
