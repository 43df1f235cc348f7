import { createHmac } from "node:crypto";
import { expect, test } from "vitest";
import * as Ca from "../../src/actions/admin/ca.ts";
import * as User from "../../src/actions/admin/user.ts";
import { client } from "../../src/api/client.ts";
import { UserService } from "../../src/api/gen/pool/v1/pool_pb.ts";
import { counted, meta, openPool, other, pool, poolctl, press, until } from "../operator.ts";
import { savedBy } from "./files.ts";

const user = (name: string) => async () =>
  (await client(UserService).list({})).users.find(each => each.name === name);
const tokens = async () => (await client(UserService).listTokens({})).tokens;

/** The current TOTP code (RFC 6238). */
function codeOf(secret: Uint8Array): string {
  const counter = Buffer.alloc(8);
  counter.writeBigUInt64BE(BigInt(Date.now()) / 30_000n);
  const mac = createHmac("sha1", secret).update(counter).digest();
  const number = mac.readUInt32BE(mac.readUInt8(19) & 0xf) & 0x7fffffff;
  return String(number % 1_000_000).padStart(6, "0");
}

export function access(): void {
  test("a user is added, gets another role, a key and tokens, and is deleted", async () => {
    const first = await savedBy(() =>
      counted(User.create)({ name: "bob", role: "viewer", selector: "", password: "", hasKey: true }, meta()),
    );
    const rights = { role: "operator", selector: "team=web" };
    await counted(User.setRole)(await until(user("bob")), rights, meta());
    expect(await user("bob")()).toMatchObject(rights);
    const second = await savedBy(() => press(User.replaceKey, user("bob")));
    expect(second.toString()).toContain("BEGIN CERTIFICATE");
    expect(second.equals(first)).toBe(false);
    for (const revoke of [User.revoke, other(User.revoke)]) {
      const { id, selector } = await counted(User.createToken)(
        { ...rights, user: "bob", selector: "env=test", time: "1d" },
        meta(),
      );
      expect(selector).toContain("env=test");
      await press(revoke, async () => (await tokens()).find(each => each.id === id));
    }
    expect(await tokens()).toEqual([]);
    await press(User.remove, user("bob"));
    expect(await user("bob")()).toBeUndefined();
  });

  test("a password and a second factor are set", async () => {
    const secret = new Uint8Array(20).fill(7);
    await counted(User.savePassword)("", "correct horse battery", "", meta());
    await counted(User.saveTotp)(secret, codeOf(secret), "", meta());
    expect(await user("admin")()).toMatchObject({ hasPassword: true, hasTotp: true });
    // The password dialog names this as the way to reset a lost second factor.
    await User.savePassword("", "", "", meta());
    await User.savePassword("", "correct horse battery", "", meta());
    expect(await user("admin")()).toMatchObject({ hasPassword: true, hasTotp: false });
  });

  test("the certificate authority is replaced", async () => {
    await press(Ca.rotate, pool);
    await until(() => pool()?.caRotating && pool()?.caPending.length === 0);
    poolctl("user", "renew");
    await openPool();
    await press(Ca.finish, pool);
    await until(() => pool()?.caRotating === false);
  });
}
