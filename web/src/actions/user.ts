import { Code, ConnectError } from "@connectrpc/connect";
import { client } from "../api/client.ts";
import { type AccessToken, type User, UserService } from "../api/gen/pool/v1/pool_pb.ts";
import { parseSpan, span } from "../ui/format.ts";
import type { Action, Begun, Meta, Question } from "./action.ts";
import { saveCertificate } from "./configuration.ts";

/** Where the key and the certificate of somebody are saved. */
const fileOf = (name: string): string => `${name || "NAME"}.toml`;

/** Somebody to be, as the form holds it. */
export interface NewUser {
  name: string;
  role: string;
}

export async function create({ name, role }: NewUser, meta: Meta): Promise<Begun> {
  await saveCertificate(fileOf(name), meta, publicKey =>
    client(UserService).create({ meta, name, role, publicKey }),
  );
  return {};
}

export const commandOf = ({ name, role }: NewUser): string[] => [
  ...["user", "create", name || "NAME"],
  ...["--role", role, "--out", fileOf(name)],
];

export const setRole: Question<User> = {
  name: "Change role",
  call: "UserService/SetRole",
  role: "admin",
  refuses: () => "",
  title: user => `Role of ${user.name}`,
  label: "Role",
  effect: "A viewer only looks, an operator works with VMs and volumes, an admin also with hosts and users.",
  first: user => user.role,
  run: async (user, role, meta) => {
    await client(UserService).setRole({ meta, name: user.name, role });
    return {};
  },
  command: (user, role) => ["user", "role", user.name, role],
};

export const replaceKey: Action<User> = {
  name: "Replace the key",
  call: "UserService/Rotate",
  role: "admin",
  isHarmful: true,
  refuses: () => "",
  confirm: ({ name }) => ({
    title: `Replace the key of ${name}?`,
    effects: [
      "The present key stops working at once. This is right if it was lost or stolen.",
      `Your browser makes a new one and saves it as ${fileOf(name)}. Give this file to ${name} alone.`,
    ],
  }),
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

/** Sets a password, or ends it; without a name that of the caller. */
export const passwordCommandOf = (name: string, isRemoved: boolean): string[] => [
  ...["user", "password"],
  ...(name ? [name] : []),
  ...(isRemoved ? ["--remove"] : []),
];

export const remove: Action<User> = {
  name: "Delete",
  call: "UserService/Delete",
  role: "admin",
  isHarmful: true,
  refuses: () => "",
  confirm: user => ({
    title: `Delete the user ${user.name}?`,
    effects: ["The certificate, the password and the tokens of the user stop working at once."],
    typed: user.name,
  }),
  run: async (user, meta) => {
    await client(UserService).delete({ meta, name: user.name });
    return {};
  },
  command: user => ["user", "delete", user.name],
};

const revokeAlone: Action<AccessToken> = {
  name: "Revoke",
  call: "UserService/RevokeToken",
  role: "admin",
  isHarmful: true,
  refuses: () => "",
  confirm: token => ({
    title: `Revoke token-${token.id}?`,
    effects: [`Programs that use it can no longer act for ${token.user}.`],
  }),
  run: async (token, meta) => {
    await client(UserService).revokeToken({ meta, id: token.id });
    return {};
  },
  command: token => ["user", "token", "revoke", `token-${token.id}`],
};

export const revokeWithGrants: Action<AccessToken> = {
  ...revokeAlone,
  confirm: token => ({
    title: `Revoke token-${token.id} and the access that it granted?`,
    effects: [
      "Users and tokens that were created with it are deleted, and so is what those created.",
      "Roles that it raised are restored. Keys and passwords that it set stop working.",
    ],
  }),
  run: async (token, meta) => {
    const { remaining } = await client(UserService).revokeToken({ meta, id: token.id, cascade: true });
    const left = remaining.map(grant => `${grant.object} (${grant.remedy})`).join("; ");
    if (left)
      throw new ConnectError(
        `the token is revoked, but this is still valid: ${left}`,
        Code.FailedPrecondition,
      );
    return {};
  },
  command: token => [...revokeAlone.command(token), "--cascade"],
};

export const revoke: Action<AccessToken> = {
  ...revokeAlone,
  overrule: { label: "It has leaked: also revoke the access that it granted", by: revokeWithGrants },
};

/** A token to be, as the form holds it. */
export interface NewToken {
  user: string;
  role: string;
  /** How long it is good, such as 30d. */
  time: string;
  /** It can't grant lasting access. */
  restricted?: boolean;
}

export const timeMistake = ({ time }: NewToken): string =>
  parseSpan(time) ? "" : "A time such as 30d or 12h";

/** Resolves with its secret, which the pool never tells again. */
export function createToken({ user, role, time, restricted }: NewToken, meta: Meta): Promise<AccessToken> {
  const ttlSeconds = BigInt((parseSpan(time) ?? 0) / 1000);
  return client(UserService).createToken({ meta, user, role, ttlSeconds, restricted });
}

export const tokenCommandOf = ({ user, role, time, restricted }: NewToken): string[] => [
  ...["user", "token", "create", user || "USER"],
  ...["--role", role, "--ttl", span(parseSpan(time) ?? 0)],
  ...(restricted ? ["--restricted"] : []),
];
