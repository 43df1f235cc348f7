import { expect, test } from "vitest";
import { UserSchema } from "../api/gen/pool/v1/pool_pb.ts";
import { create } from "../api/testing.ts";
import { forbidden } from "./session.ts";

test("a forbidden call names the required role or the limit", () => {
  const calls = ["pool.v1.PoolService/Show"];
  const reason = (call: string, role: string) =>
    forbidden(`PoolService/${call}`, "admin", create(UserSchema, { role, calls }));
  expect(reason("Backup", "operator")).toBe("Requires the admin role");
  expect(reason("Backup", "admin")).toContain("restricted token");
  const limited = create(UserSchema, { role: "operator", calls, selector: "team=web" });
  expect(forbidden("HostService/Drain", "operator", limited)).toBe("Your role is limited to team=web");
  expect(reason("Show", "viewer")).toBe("");
});
