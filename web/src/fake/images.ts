import type { ConnectRouter } from "@connectrpc/connect";
import { ImageService } from "../api/gen/pool/v1/pool_pb.ts";
import { missing } from "./refuse.ts";
import type { World } from "./world.ts";

export function serveImages(router: ConnectRouter, world: World): void {
  const images = [
    { id: 31n, name: "vmlinux-6.12", sizeBytes: 14n << 20n, hosts: ["h1", "h2"], isCd: false },
    { id: 32n, name: "rescue", sizeBytes: 700n << 20n, hosts: ["h1"], isCd: true },
  ];
  router.service(ImageService, {
    list: () => ({ images }),
    delete: ({ image: name }) => {
      const image = images.find(each => each.name === name) ?? missing("image", name);
      images.splice(images.indexOf(image), 1);
      world.say("image.changed", `image ${name}`, "deleted");
      return image;
    },
  });
}
