import { create } from "@bufbuild/protobuf";
import type { ConnectRouter } from "@connectrpc/connect";
import type { OidcSpec } from "../api/gen/pool/v1/login_pb.ts";
import { OidcService } from "../api/gen/pool/v1/login_pb.ts";
import {
  type AccessToken,
  AccessTokenSchema,
  type User,
  UserSchema,
  UserService,
} from "../api/gen/pool/v1/pool_pb.ts";
import { missing, refuse } from "./refuse.ts";
import type { Scene } from "./sample.ts";
import type { World } from "./world.ts";

const MONTH_MS = 30 * 86_400_000;
const CA = "-----BEGIN CERTIFICATE-----\nof the CA\n-----END CERTIFICATE-----\n";

export function serveUsers(router: ConnectRouter, world: World, scene: Scene): void {
  const me = create(
    UserSchema,
    scene === "viewer"
      ? { name: "guest", role: "viewer", calls: ["pool.v1.LiveService/Watch"] }
      : scene === "limited"
        ? { name: "shop", role: "operator", selector: "team=shop" }
        : { name: "ann", role: "admin", hasPassword: true },
  );
  const ops = create(UserSchema, { name: "ops", role: "operator", hasPassword: true, hasTotp: true });
  const users = new Map([me, ops].map(user => [user.name, user] as const));
  const expiresMs = BigInt(Date.now() + MONTH_MS);
  const first = { id: 9n, user: "ops", role: "viewer", state: "valid", expiresMs };
  const tokens: AccessToken[] = [create(AccessTokenSchema, first)];

  const found = (name: string): User => users.get(name) ?? missing("user", name);
  const put = (user: User, message: string): User => {
    users.set(user.name, user);
    world.say("user.changed", `user ${user.name}`, message);
    return user;
  };
  const addresses = () => [...world.hosts.all.values()].map(host => host.address);
  const certificateOf = (user: User) => ({
    user,
    certificatePem: CA.replace("the CA", user.name),
    caPem: CA,
    addresses: addresses(),
  });

  let spec: OidcSpec | undefined;
  router.service(OidcService, {
    show: () => ({ spec, redirectUrls: addresses().map(address => `https://${address}/oidc/callback`) }),
    set: request => {
      spec = request.spec;
      return {};
    },
    disable: () => {
      spec = undefined;
      return {};
    },
    provider: () => ({ displayName: "Example SSO" }),
  });

  router.service(UserService, {
    whoAmI: () => found(me.name),
    list: () => ({ users: [...users.values()] }),
    create: ({ name, role, selector, password }) => {
      if (users.has(name))
        refuse("USER_EXISTS", `user ${name}`, `there is a user ${name} already`, "choose another name");
      return certificateOf(
        put(create(UserSchema, { name, role, selector, hasPassword: password !== "" }), "created by ann"),
      );
    },
    rotate: ({ name }) => certificateOf(put(found(name), "has another key, by ann")),
    setRole: ({ name, role, selector = "" }) =>
      put({ ...found(name), role, selector }, `is ${role} now, by ann`),
    delete: ({ name }) => {
      const user = found(name);
      users.delete(name);
      world.say("user.changed", `user ${name}`, "deleted by ann");
      return user;
    },
    setPassword: ({ user, password }) =>
      put({ ...found(user || me.name), hasPassword: password !== "" }, "has another password, or none"),
    setTotp: () => found(me.name),
    listTokens: () => ({ tokens }),
    createToken: ({ user, role, selector, ttlSeconds }) => {
      const expiresMs = BigInt(Date.now()) + ttlSeconds * 1000n;
      const token = create(AccessTokenSchema, {
        id: world.id(),
        user,
        role,
        selector,
        state: "valid",
        expiresMs,
      });
      tokens.push(token);
      return { ...token, token: "pooltoken-4f1c", caPem: CA, addresses: addresses() };
    },
    revokeToken: ({ id }) => {
      const at = tokens.findIndex(token => token.id === id);
      if (at >= 0) tokens.splice(at, 1);
      return {};
    },
  });
}
