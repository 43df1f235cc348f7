import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { RegistryService } from "../../api/gen/pool/v1/container_image_pb.ts";
import { lines } from "../../ui/format.ts";
import { option } from "../../ui/shell.ts";
import type { Action, ActionResult, Meta } from "../action.ts";
import { calling } from "../action.ts";

export const EMPTY = { host: "", user: "", password: "", plainHttp: false, caPem: "", sharedWith: "" };

export async function add(registry: typeof EMPTY, meta: Meta): Promise<ActionResult> {
  await client(RegistryService).add({ meta, ...registry, sharedWith: lines(registry.sharedWith) });
  return {};
}

/** The command omits the password, because `poolctl` prompts for it. */
export const commandOf = ({ host, user, plainHttp, caPem, sharedWith }: typeof EMPTY): string[] => [
  ...["registry", "add", host || "HOST", ...option("--user", user)],
  ...(plainHttp ? ["--plain-http"] : option("--ca-file", caPem && "ca.pem")),
  ...lines(sharedWith).flatMap(selector => ["--share", selector]),
];

const selectorsOf = (text: string): string[] => lines(text.trim() || "none");

/** Sets the limited roles that may pull with the login, from one selector per line. */
export async function share(host: string, text: string, meta: Meta): Promise<ActionResult> {
  await client(RegistryService).share({ meta, host, sharedWith: selectorsOf(text) });
  return {};
}

export const shareCommandOf = (host: string, text: string): string[] => [
  "registry",
  "share",
  host,
  ...selectorsOf(text),
];

export const remove: Action<{ host: string }> = {
  name: "Delete",
  call: "RegistryService/Delete",
  role: "admin",
  isDestructive: true,
  disabledReason: () => "",
  confirm: ({ host }) => ({
    title: `Delete registry ${host}?`,
    effects: ["The pool forgets its credentials. Pulled images and their containers are not affected."],
  }),
  ...calling(({ host }) => callOf(RegistryService.method.delete, { host })),
  command: ({ host }) => ["registry", "delete", host],
};
