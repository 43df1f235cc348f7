import { client } from "../../api/client.ts";
import { ImageService } from "../../api/gen/pool/v1/pool_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { useLive } from "../../live/index.ts";

/** Loads the pool's images, and again after each change. `cds` and `kernels` name those that may be of that kind. */
export function useImages() {
  const newest = useLive(pool => pool.events.find(event => event.object.startsWith("image "))?.revision);
  const { value, fault } = useQuery(signal => client(ImageService).list({}, { signal }), [newest]);
  const images = value?.images ?? [];
  const namesExcept = (isCd: boolean) =>
    images.filter(image => image.firmware.length === 0 && image.isCd !== isCd).map(image => image.name);
  return { images, fault, cds: namesExcept(false), kernels: namesExcept(true) };
}
