import { Code, ConnectError } from "@connectrpc/connect";
import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { type User, UserService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { AccessToken } from "../../api/model.ts";
import { parseSpan, span } from "../../ui/format.ts";
import { option } from "../../ui/shell.ts";
import type { Action, ActionResult, Meta } from "../action.ts";
import { calling } from "../action.ts";
import { changesOf } from "../useDraft.ts";
import { saveCertificate } from "./configuration.ts";

/** Name of the file that holds a user's key and certificate. */
const fileOf = (name: string): string => `${name || "NAME"}.toml`;

/** A role, and the labels that it is limited to. */
export interface Rights {
  role: string;
  selector: string;
}

/** An admin can't be limited, so the form hides that field and its text is ignored. */
export const limitOf = ({ role, selector }: Rights): string => (role === "admin" ? "" : selector.trim());

/** Form values for a new user, who needs a password, a key file or both. */
export interface NewUser extends Rights {
  name: string;
  password: string;
  hasKey: boolean;
}

export async function create(user: NewUser, meta: Meta): Promise<ActionResult> {
  const { name, role, password } = user;
  const send = (publicKey: Uint8Array) =>
    client(UserService).create({ meta, name, role, selector: limitOf(user), password, publicKey });
  await (user.hasKey ? saveCertificate(fileOf(name), meta, send) : send(new Uint8Array()));
  return {};
}

export const commandOf = (user: NewUser): string[] => [
  ...["user", "create", user.name || "NAME", "--role", user.role],
  ...option("--selector", limitOf(user)),
  ...(user.password || !user.hasKey ? ["--password-file", "-"] : []),
  ...(user.hasKey ? ["--out", fileOf(user.name)] : []),
];

/** Changes the role or the selector. The call sets both, so the other keeps its newest value. */
export async function setRole(before: User, { role, selector }: Rights, meta: Meta): Promise<ActionResult> {
  const { name } = before;
  const current = (await client(UserService).list({})).users.find(user => user.name === name) ?? before;
  const rights = {
    ...current,
    ...changesOf<Rights>({ role: before.role, selector: before.selector }, { role, selector }),
  };
  await client(UserService).setRole({ meta, name, role: rights.role, selector: limitOf(rights) });
  return {};
}

export const roleCommandOf = (user: User, rights: Rights): string[] => [
  ...["user", "role", user.name, rights.role],
  ...(user.selector && !limitOf(rights) ? ["--no-selector"] : option("--selector", limitOf(rights))),
];

export const replaceKey: Action<User> = {
  name: "Rotate key",
  call: "UserService/Rotate",
  role: "admin",
  isDestructive: true,
  disabledReason: () => "",
  confirm: ({ name }) => ({
    title: `Rotate the key of ${name}?`,
    effects: [
      "The current key stops working immediately. Do this if the key was lost or stolen.",
      `Your browser generates a new key and saves it as ${fileOf(name)}. Give this file only to ${name}.`,
    ],
  }),
  calls: ({ name }) => [callOf(UserService.method.rotate, { name })],
  run: async ({ name }, meta) => {
    await saveCertificate(fileOf(name), meta, publicKey =>
      client(UserService).rotate({ meta, name, publicKey }),
    );
    return {};
  },
  command: ({ name }) => ["user", "rotate", name, "--out", fileOf(name)],
};

/** An empty password removes it; an empty `user` is the caller. */
export async function savePassword(
  user: string,
  password: string,
  currentPassword: string,
  meta: Meta,
): Promise<void> {
  await client(UserService).setPassword({ meta, user, password, currentPassword });
}

/** Sets the caller's second factor; an empty secret removes it. */
export async function saveTotp(
  secret: Uint8Array,
  code: string,
  currentPassword: string,
  meta: Meta,
): Promise<void> {
  await client(UserService).setTotp({ meta, secret, code: code.replaceAll(" ", ""), currentPassword });
}

/** The command that sets or removes a password. An empty name means the caller. */
export const passwordCommandOf = (name: string, isRemoved: boolean): string[] => [
  ...["user", "password"],
  ...(name ? [name] : []),
  ...(isRemoved ? ["--remove"] : []),
];

export const remove: Action<User> = {
  name: "Delete",
  call: "UserService/Delete",
  role: "admin",
  isDestructive: true,
  disabledReason: () => "",
  confirm: user => ({
    title: `Delete user ${user.name}?`,
    effects: [
      user.oidc
        ? "The user's sessions end. To prevent another login, remove the user from the groups at the identity provider."
        : "The user's certificate, password and tokens stop working immediately.",
    ],
    typed: user.name,
  }),
  ...calling(user => callOf(UserService.method.delete, { name: user.name })),
  command: user => ["user", "delete", user.name],
};

const revokeAlone: Action<AccessToken> = {
  name: "Revoke",
  call: "UserService/RevokeToken",
  role: "admin",
  isDestructive: true,
  disabledReason: () => "",
  confirm: token => ({
    title: `Revoke token-${token.id}?`,
    effects: [`Programs that use this token can no longer act as ${token.user}.`],
  }),
  ...calling(token => callOf(UserService.method.revokeToken, { id: token.id })),
  command: token => ["user", "token", "revoke", `token-${token.id}`],
};

export const revokeWithGrants: Action<AccessToken> = {
  ...revokeAlone,
  confirm: token => ({
    title: `Revoke token-${token.id} and the access that it granted?`,
    effects: [
      "Users and tokens that were created with this token are deleted, recursively.",
      "Role changes that raised privileges are reverted. Keys and passwords that were set with the token stop working.",
    ],
  }),
  ...calling(
    token => callOf(UserService.method.revokeToken, { id: token.id, cascade: true }),
    ({ remaining }) => {
      const left = remaining.map(grant => `${grant.object} (${grant.remedy})`).join("; ");
      if (left)
        throw new ConnectError(
          `the token is revoked, but this is still valid: ${left}`,
          Code.FailedPrecondition,
        );
      return {};
    },
  ),
  command: token => [...revokeAlone.command(token), "--cascade"],
};

export const revoke: Action<AccessToken> = {
  ...revokeAlone,
  alternative: {
    label: "The token has leaked: also revoke the access that it granted",
    by: revokeWithGrants,
  },
};

/** Form values for a new access token. */
export interface NewToken extends Rights {
  user: string;
  /** Validity period, such as 30d. */
  time: string;
  /** A restricted token cannot grant persistent access. */
  restricted?: boolean;
}

export const timeError = ({ time }: NewToken): string =>
  parseSpan(time) ? "" : "Enter a duration, such as 30d or 12h";

/** Resolves with the new token, whose secret is returned only once. */
export function createToken(token: NewToken, meta: Meta): Promise<AccessToken> {
  const { user, role, time, restricted } = token;
  const ttlSeconds = BigInt((parseSpan(time) ?? 0) / 1000);
  return client(UserService).createToken({
    meta,
    user,
    role,
    ttlSeconds,
    restricted,
    selector: limitOf(token),
  });
}

export const tokenCommandOf = ({ user, role, selector, time, restricted }: NewToken): string[] => [
  ...["user", "token", "create", user || "USER"],
  ...["--role", role, "--ttl", span(parseSpan(time) ?? 0)],
  ...option("--selector", limitOf({ role, selector })),
  ...(restricted ? ["--restricted"] : []),
];
