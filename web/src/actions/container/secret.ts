import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { type Secret, SecretService } from "../../api/gen/pool/v1/container_pb.ts";
import type { Action, ActionResult, Meta } from "../action.ts";
import { calling } from "../action.ts";

export interface NewSecret {
  name: string;
  content: Blob;
  replace: boolean;
}

export async function store(secret: NewSecret, meta: Meta): Promise<ActionResult> {
  await client(SecretService).create({
    meta,
    ...secret,
    content: new Uint8Array(await secret.content.arrayBuffer()),
  });
  return {};
}

export const commandOf = ({ name, content, replace }: NewSecret): string[] => [
  ...["secret", "create", name || "NAME", content instanceof File ? content.name : "FILE"],
  ...(replace ? ["--replace"] : []),
];

export const remove: Action<Pick<Secret, "name">> = {
  name: "Delete",
  call: "SecretService/Delete",
  role: "operator",
  isDestructive: true,
  disabledReason: () => "",
  confirm: ({ name }) => ({ title: `Delete secret ${name}?`, effects: ["Its content can't be recovered."] }),
  ...calling(({ name }) => callOf(SecretService.method.delete, { name })),
  command: ({ name }) => ["secret", "delete", name],
};
