import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { SshKeyService } from "../../api/gen/pool/v1/ssh_key_pb.ts";
import type { Action, Prompt } from "../action.ts";
import { calling } from "../action.ts";

/** Saves a public key, which is given as a line of authorized_keys. */
export const save: Prompt<string> = {
  name: "Save key",
  call: "SshKeyService/Add",
  role: "operator",
  disabledReason: () => "",
  title: () => "Save the SSH key",
  label: "Key name",
  effect: "The pool keeps the key for your user, and offers it for each new VM.",
  first: key =>
    (
      key
        .split(" ")
        .slice(2)
        .join(" ")
        .toLowerCase()
        .match(/[a-z\d]+/g) ?? []
    ).join("-"),
  run: async (key, name, meta) => {
    await client(SshKeyService).add({ meta, name, key });
    return {};
  },
  command: (key, name) => ["ssh-key", "add", name, key],
};

export const remove: Action<{ name: string }> = {
  name: "Delete",
  call: "SshKeyService/Delete",
  role: "operator",
  isDestructive: true,
  disabledReason: () => "",
  confirm: ({ name }) => ({
    title: `Delete the saved key ${name}?`,
    effects: ["Guests that have the key keep it."],
  }),
  ...calling(({ name }) => callOf(SshKeyService.method.delete, { name })),
  command: ({ name }) => ["ssh-key", "delete", name],
};
