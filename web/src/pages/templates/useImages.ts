import { client } from "../../api/client.ts";
import { ImageService } from "../../api/gen/pool/v1/pool_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { useLive } from "../../live/index.ts";

/** Loads the pool's images, and again after each change. `cds` names those that may be a CD. */
export function useImages() {
  const newest = useLive(pool => pool.events.find(event => event.object.startsWith("image "))?.revision);
  const { value, fault } = useQuery(signal => client(ImageService).list({}, { signal }), [newest]);
  const images = value?.images ?? [];
  return { images, fault, cds: images.filter(image => image.firmware.length === 0).map(image => image.name) };
}
