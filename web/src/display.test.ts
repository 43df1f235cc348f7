import { expect, test } from "vitest";
import { actionsFor, drain } from "./actions/host/host.ts";
import { AlertSchema } from "./api/gen/pool/v1/alert_pb.ts";
import { TaskSchema } from "./api/gen/pool/v1/common_pb.ts";
import { HostSchema, PoolSchema } from "./api/gen/pool/v1/pool_pb.ts";
import { create } from "./api/testing.ts";
import { alertLink, failedImport, hostTone, principalName, reasonsOf, upgradeSentence } from "./display.ts";

test("an upgrade waits for the hosts that are behind", () => {
  const pool = create(PoolSchema, { featureLevel: 5 });
  const hosts = (...levels: number[]) =>
    levels.map((featureLevel, at) => create(HostSchema, { name: `h${at + 1}`, featureLevel }));
  expect(upgradeSentence(pool, hosts(5, 5))).toBe("The pool is at feature level 5.");
  expect(upgradeSentence(pool, hosts(6, 5, 5))).toContain("rises to 6 automatically when these hosts");
  expect(upgradeSentence(pool, hosts(6, 5, 5))).toMatch(/: h2 and h3\.$/);
  expect(upgradeSentence(pool, hosts())).toBe("The pool is at feature level 5.");
});

test("a host is up in every duty, and one that was drained is not shown as a failure", () => {
  const host = (state: string, duty: string) => create(HostSchema, { name: "h2", state, duty });
  const offered = (state: string, duty: string) => actionsFor(host(state, duty)).map(action => action.name);
  expect(offered("maintenance", "maintenance")).toEqual(["Exit maintenance", "Remove host"]);
  expect(offered("cordoned", "cordoned")).toEqual(["Uncordon", "Remove host"]);
  expect(drain(false).disabledReason(host("cordoned", "cordoned"))).toBe("");
  expect(hostTone(host("lost", "maintenance"))).toBe("off");
  expect(hostTone(host("lost", "cordoned"))).toBe("bad");
});

test("a failed import is named after its template, not after the generated volume", () => {
  const headline = (kind: string, object: string) =>
    failedImport(create(TaskSchema, { kind, objects: [object] }));
  expect(headline("volume.import", "volume iso-template-2086828506")).toBe("Import of template iso failed");
  expect(headline("volume.import", "volume data")).toBe("Import of volume data failed");
  expect(headline("vm.start", "vm web")).toBe("");
});

test("backup alerts link to the Backups page", () => {
  const path = (alert: string, object: string) => alertLink(create(AlertSchema, { alert, object }))?.path;
  expect(path("backup-damaged", "vm web")).toBe("/backups?find=web");
  expect(path("backup-failed", "backup plan nightly")).toBe("/backups");
  expect(path("vm-down", "vm web")).toBe("/vms/web");
});

test("a host is not shown as a user, nor named twice in its verdict", () => {
  expect(["host-1", "user-ann", ""].map(principalName)).toEqual(["system", "ann", "system"]);
  expect(reasonsOf({ host: "h1", reasons: ["host h1 has no swtpm", "host h10 is down"] })).toBe(
    "has no swtpm; host h10 is down",
  );
});
