import { callOf } from "../../api/call.ts";
import { type Image, ImageService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Action } from "../action.ts";
import { calling } from "../action.ts";

/** Deletes an ISO, firmware, kernel or initrd image. */
export const remove: Action<Image> = {
  name: "Delete",
  call: "ImageService/Delete",
  role: "operator",
  isDestructive: true,
  disabledReason: () => "",
  confirm: image => ({
    title: `Delete image ${image.name}?`,
    effects: ["The image is deleted from all hosts."],
    typed: image.name,
  }),
  ...calling(image => callOf(ImageService.method.delete, { image: image.name })),
  command: image => ["image", "delete", image.name],
};
