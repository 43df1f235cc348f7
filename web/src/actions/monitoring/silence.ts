import { client } from "../../api/client.ts";
import type { Silence } from "../../api/gen/pool/v1/notification_pb.ts";
import { SilenceService } from "../../api/gen/pool/v1/notification_pb.ts";
import { parseSpan, span } from "../../ui/format.ts";
import { option } from "../../ui/shell.ts";
import type { Action, ActionResult, Meta } from "../action.ts";

/** Form values of a silence. An empty alert or object matches all. */
export interface NewSilence {
  alert: string;
  object: string;
  time: string;
  comment: string;
}

export async function create(
  { alert, object, time, comment }: NewSilence,
  meta: Meta,
): Promise<ActionResult> {
  await client(SilenceService).create({
    meta,
    alert,
    object,
    comment,
    durationMs: BigInt(parseSpan(time) ?? 0),
  });
  return {};
}

export const commandOf = ({ alert, object, time, comment }: NewSilence): string[] => [
  ...["alert", "silence"],
  ...(alert ? [alert] : object ? [] : ["--all"]),
  ...option("--object", object),
  ...["--for", span(parseSpan(time) ?? 0)],
  ...option("--comment", comment),
];

export const remove: Action<Silence> = {
  name: "End silence",
  call: "SilenceService/Delete",
  role: "operator",
  disabledReason: () => "",
  run: async ({ id }, meta) => {
    await client(SilenceService).delete({ meta, id });
    return {};
  },
  command: ({ id }) => ["alert", "unsilence", String(id)],
};
