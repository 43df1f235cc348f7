import { client } from "../../api/client.ts";
import { type Image, ImageService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Action } from "../action.ts";

/** Deletes an ISO, firmware, kernel or initrd image. */
export const remove: Action<Image> = {
  name: "Delete",
  call: "ImageService/Delete",
  role: "operator",
  isDestructive: true,
  disabledReason: () => "",
  confirm: image => ({
    title: `Delete image ${image.name}?`,
    effects: ["The image is deleted from all hosts. An image that a VM uses cannot be deleted."],
    typed: image.name,
  }),
  run: async (image, meta) => {
    await client(ImageService).delete({ meta, image: image.name });
    return {};
  },
  command: image => ["image", "delete", image.name],
};
