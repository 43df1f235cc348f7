import { client } from "../../api/client.ts";
import { RegistryService } from "../../api/gen/pool/v1/container_image_pb.ts";
import { option } from "../../ui/shell.ts";
import type { Action, ActionResult, Meta } from "../action.ts";

export const EMPTY = { host: "", user: "", password: "", plainHttp: false, caPem: "" };

export async function add(registry: typeof EMPTY, meta: Meta): Promise<ActionResult> {
  await client(RegistryService).add({ meta, ...registry });
  return {};
}

/** The command omits the password, because `poolctl` prompts for it. */
export const commandOf = ({ host, user, plainHttp, caPem }: typeof EMPTY): string[] => [
  ...["registry", "add", host || "HOST", ...option("--user", user)],
  ...(plainHttp ? ["--plain-http"] : option("--ca-file", caPem && "ca.pem")),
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
  run: async ({ host }, meta) => {
    await client(RegistryService).delete({ meta, host });
    return {};
  },
  command: ({ host }) => ["registry", "delete", host],
};
