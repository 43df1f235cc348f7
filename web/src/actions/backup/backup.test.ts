import { expect, test } from "vitest";
import { BackupTasksSchema } from "../../api/gen/pool/v1/backup_pb.ts";
import { create } from "../../api/testing.ts";
import { defaultSpec, draftOf, fieldErrorsOf, parse } from "./plan.ts";
import { started } from "./repository.ts";
import { freeName } from "./restore.ts";
import { generateKey, readKey } from "./target.ts";

test("a restore suggests a free name within the length limit", () => {
  const taken = (...names: string[]) => new Map(names.map(name => [name, true]));
  expect(freeName("web", taken())).toBe("web");
  expect(freeName("web", taken("web", "web-restored"))).toBe("web-restored-2");
  expect(freeName("a".repeat(63), taken("a".repeat(63)))).toBe(`${"a".repeat(54)}-restored`);
});

test("a key file holds exactly one key", async () => {
  const key = generateKey();
  expect(await readKey(new Blob([key, "\r\n"]))).toBe(key);
  for (const text of ["", key.slice(1), key + key, "z".repeat(64)])
    expect(await readKey(new Blob([text]))).toBe("");
});

test("the plan form keeps unchanged settings, and ignores hidden fields", () => {
  const spec = { ...defaultSpec("nas"), paused: true, volumes: ["data"], except: ["scratch"] };
  const draft = { ...draftOf("nightly", spec), every: "often" };
  expect(parse(draft, spec)).toEqual(spec);
  expect(parse(draft, { ...spec, target: "" })).toMatchObject({ volumes: [], test: "" });
  expect(fieldErrorsOf(draft)).toEqual({});
  expect(Object.keys(fieldErrorsOf({ ...draft, at: "24:00", days: "", last: "-1" }))).toEqual([
    "at",
    "days",
    "last",
  ]);
});

test("skipped objects are reported although other tasks have started", () => {
  const response = create(BackupTasksSchema, { tasks: [{ id: 1n }], skipped: ["VM db has no disks"] });
  expect(() => started(response)).toThrow("Started 1 task, but not all. VM db has no disks.");
});
