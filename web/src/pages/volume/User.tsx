import type { Volume } from "../../api/gen/pool/v1/pool_pb.ts";
import { ObjectLink } from "../parts/Link.tsx";

/** The object that has a volume open, or else the one that it belongs to; empty: none. */
export const userOf = (volume: Volume): string => volume.owner || volume.attachedTo;

/** The same as a link. A VM that does not have the volume open is shown with its state. */
export function User({ volume }: { volume: Volume }) {
  return (
    <>
      <ObjectLink object={userOf(volume)} />
      {!volume.owner && volume.vmState && ` (${volume.vmState})`}
    </>
  );
}
