import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { type BackupTarget, BackupTargetService } from "../../api/gen/pool/v1/backup_pb.ts";
import { randomHex } from "../../api/request.ts";
import { exactRate, parseRate } from "../../ui/format.ts";
import type { Action, ActionResult, Meta } from "../action.ts";
import { calling } from "../action.ts";
import { mib } from "../vm/settings.ts";

const KEY_BYTES = 32;
/** Only this much of a chosen file is read, because it may be any file. */
const KEY_FILE_BYTES_MAX = 1024;

/** Form values of a target. */
export const EMPTY = {
  name: "",
  /** "new" creates the target, and "existing" opens it. */
  origin: "new",
  storage: "folder",
  location: "",
  accessKeyId: "",
  secretAccessKey: "",
  region: "",
  caPem: "",
  bandwidth: "",
};
export type Draft = typeof EMPTY;

export const draftOf = ({ bytesPerSMax }: BackupTarget): Draft => ({
  ...EMPTY,
  bandwidth: bytesPerSMax > 0n ? exactRate(bytesPerSMax) : "",
});

export const generateKey = (): string => randomHex(KEY_BYTES);
export const keyFileOf = ({ name }: Draft): string => `${name || "backup"}.key`;

/** Resolves with the key in a file, or with "" if the file has none. */
export async function readKey(file: Blob): Promise<string> {
  const text = (await file.slice(0, KEY_FILE_BYTES_MAX).text()).trim();
  return text.length === 2 * KEY_BYTES && /^[0-9a-f]+$/.test(text) ? text : "";
}

export const fieldErrorsOf = ({ bandwidth }: Partial<Draft>): Partial<Draft> =>
  bandwidth && !parseRate(bandwidth) ? { bandwidth: "Enter a rate, such as 100 MiB/s, or leave empty" } : {};

export const hasCredentials = (draft: Partial<Draft>): boolean =>
  Boolean(draft.accessKeyId || draft.secretAccessKey || draft.region || draft.caPem);

const credentialsOf = ({
  accessKeyId = "",
  secretAccessKey = "",
  region = "",
  caPem = "",
}: Partial<Draft>) => ({
  accessKeyId: accessKeyId.trim(),
  secretAccessKey: secretAccessKey.trim(),
  region: region.trim(),
  caPem,
});

/** Adds a target. `key` must have been read from the user's file. */
export async function add(draft: Draft, key: string, meta: Meta): Promise<ActionResult> {
  const location = draft.location.trim();
  await client(BackupTargetService).add({
    meta,
    name: draft.name,
    ...(draft.storage === "s3"
      ? { s3Url: location, credentials: credentialsOf(draft) }
      : { folder: location }),
    key,
    create: draft.origin === "new",
    bytesPerSMax: parseRate(draft.bandwidth) ?? 0n,
  });
  return {};
}

export async function set(target: string, changes: Partial<Draft>, meta: Meta): Promise<ActionResult> {
  await client(BackupTargetService).set({
    meta,
    target,
    ...(changes.bandwidth !== undefined && { bytesPerSMax: parseRate(changes.bandwidth) ?? 0n }),
    ...(hasCredentials(changes) && { credentials: credentialsOf(changes) }),
  });
  return {};
}

const CREDENTIALS = ["--credentials", "s3.toml"];
const bandwidthFlag = (text: string): string[] => ["--bandwidth", text ? mib(parseRate(text) ?? 0n) : "0"];

export const addCommandOf = (draft: Draft): string[] => [
  ...["backup", "target", "add", draft.name || "NAME", `--${draft.storage}`, draft.location || "LOCATION"],
  ...(draft.storage === "s3" ? CREDENTIALS : []),
  ...[draft.origin === "new" ? "--key-out" : "--key", keyFileOf(draft)],
  ...(draft.bandwidth ? bandwidthFlag(draft.bandwidth) : []),
];

export const setCommandOf = (target: string, changes: Partial<Draft>): string[] => [
  ...["backup", "target", "set", target],
  ...(changes.bandwidth === undefined ? [] : bandwidthFlag(changes.bandwidth)),
  ...(hasCredentials(changes) ? CREDENTIALS : []),
];

export const check: Action<BackupTarget> = {
  name: "Check",
  call: "BackupTargetService/Check",
  role: "operator",
  disabledReason: () => "",
  run: async ({ name }, meta) => {
    await client(BackupTargetService).check({ meta, target: name });
    return {};
  },
  command: ({ name }) => ["backup", "target", "check", name],
};

export const takeOver: Action<BackupTarget> = {
  name: "Take over",
  call: "BackupTargetService/TakeOver",
  role: "admin",
  disabledReason: ({ readOnly }) => (readOnly ? "" : "This pool owns the target"),
  confirm: ({ name, owner }) => ({
    title: `Take over target ${name}?`,
    effects: [
      `This pool can then write and delete backups there. Pool ${owner} stops backing up to the target.`,
      "Restoring works without a takeover.",
    ],
    typed: name,
  }),
  run: async ({ name }, meta) => {
    await client(BackupTargetService).takeOver({ meta, target: name });
    return {};
  },
  command: ({ name }) => ["backup", "target", "take-over", name],
};

export const remove: Action<BackupTarget> = {
  name: "Remove",
  call: "BackupTargetService/Remove",
  role: "admin",
  isDestructive: true,
  disabledReason: () => "",
  confirm: ({ name, location }) => ({
    title: `Remove target ${name}?`,
    effects: [
      `The backups stay in ${location}, but the pool deletes its copy of the key. They can then be restored only with your key file.`,
    ],
    typed: name,
  }),
  ...calling(({ name }) => callOf(BackupTargetService.method.remove, { target: name })),
  command: ({ name }) => ["backup", "target", "remove", name],
};
