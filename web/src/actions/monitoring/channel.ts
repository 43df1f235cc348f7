import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import type { NotificationChannel } from "../../api/gen/pool/v1/notification_pb.ts";
import { NotificationService } from "../../api/gen/pool/v1/notification_pb.ts";
import { words } from "../../ui/format.ts";
import { option } from "../../ui/shell.ts";
import type { Action, ActionResult, Meta } from "../action.ts";
import { calling } from "../action.ts";

/** Labels of mail and of the webhook formats. */
export const CHANNEL_TYPES: Readonly<Record<string, string>> = {
  mail: "Mail (SMTP)",
  slack: "Slack",
  teams: "Microsoft Teams",
  ntfy: "ntfy",
  json: "Webhook (JSON)",
};

/** Returns the form values of a channel, or those of a new channel. Empty secrets stay unchanged. */
export function draftOf(channel?: NotificationChannel) {
  const { webhook, mail, severity, caPem = "" } = channel?.spec ?? {};
  return {
    name: channel?.name ?? "",
    type: webhook ? webhook.format || "json" : "mail",
    severity: severity || "warning",
    caPem,
    url: "",
    token: "",
    server: mail?.server ?? "",
    security: mail?.security || "starttls",
    user: mail?.user ?? "",
    password: "",
    from: mail?.from ?? "",
    to: mail?.to.join(", ") ?? "",
  };
}

export type ChannelDraft = ReturnType<typeof draftOf>;

/** Slack and Teams have their secret in the URL. */
export const takesToken = (type: string): boolean => type === "ntfy" || type === "json";

function specOf(draft: ChannelDraft) {
  const { type, severity, caPem, url, token, server, security, user, password, from, to } = draft;
  return type === "mail"
    ? { severity, caPem, mail: { server: server.trim(), security, user, password, from, to: words(to) } }
    : { severity, caPem, webhook: { url: url.trim(), token: takesToken(type) ? token : "", format: type } };
}

export async function create(draft: ChannelDraft, meta: Meta): Promise<ActionResult> {
  await client(NotificationService).create({ meta, name: draft.name, spec: specOf(draft) });
  return {};
}

/** The call replaces all settings, so the changes are applied to the newest ones. */
export async function change(
  name: string,
  changes: Partial<ChannelDraft>,
  meta: Meta,
): Promise<ActionResult> {
  const { channels } = await client(NotificationService).list({});
  const draft = { ...draftOf(channels.find(channel => channel.name === name)), ...changes };
  await client(NotificationService).set({ meta, name, spec: specOf(draft) });
  return {};
}

export function commandOf(verb: "create" | "set", draft: ChannelDraft): string[] {
  const { mail, webhook } = specOf(draft);
  const destination = mail
    ? [
        ...["--smtp", mail.server || "SERVER", "--security", mail.security],
        ...option("--from", mail.from),
        ...mail.to.flatMap(to => ["--to", to]),
        ...option("--user", mail.user),
        ...option("--password-file", mail.password && "password.txt"),
      ]
    : [
        ...option("--url-file", webhook.url && "url.txt"),
        ...["--format", webhook.format],
        ...option("--token-file", webhook.token && "token.txt"),
      ];
  return [
    ...["notification", verb, draft.name || "NAME"],
    ...destination,
    ...["--severity", draft.severity],
    ...option("--ca-file", draft.caPem && "ca.pem"),
  ];
}

export const sendTest: Action<NotificationChannel> = {
  name: "Send test",
  call: "NotificationService/Test",
  role: "admin",
  disabledReason: () => "",
  run: async ({ name }, meta) => {
    await client(NotificationService).test({ meta, name });
    return {};
  },
  command: ({ name }) => ["notification", "test", name],
};

export const remove: Action<NotificationChannel> = {
  name: "Delete",
  call: "NotificationService/Delete",
  role: "admin",
  isDestructive: true,
  disabledReason: () => "",
  confirm: ({ name, destination }) => ({
    title: `Delete channel ${name}?`,
    effects: [`Alerts are no longer sent to ${destination}.`],
  }),
  ...calling(({ name }) => callOf(NotificationService.method.delete, { name })),
  command: ({ name }) => ["notification", "delete", name],
};
