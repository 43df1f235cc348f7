import { create } from "@bufbuild/protobuf";
import { expect, test } from "vitest";
import { EventSchema } from "../api/gen/pool/v1/common_pb.ts";
import { fits } from "./filter.ts";
import { sentenceOf, summarize } from "./sentences.ts";

type Row = [revision: number, kind: string, object: string, message: string];

/** Takes and returns rows oldest first. */
const read = (...rows: Row[]) =>
  summarize(
    rows
      .map(([at, kind, object, message]) =>
        create(EventSchema, { revision: BigInt(at), kind, object, message }),
      )
      .reverse(),
  )
    .map(({ noun, name, rest }) => `${noun} ${name}${rest}`)
    .reverse();

test.each([
  ["task task-267", "snapshot.create done", "Task “Take snapshot” finished."],
  ["user ann", "has another password now, by user-admin", "User ann was given a new password by admin."],
  ["vm web", "created by user-host-1", "VM web was created by host-1."],
  ["vm web", "stop requested by host-1", "VM web was asked to stop by the system."],
  ["vm web", "to reboot, by user-ann", "VM web was asked to reboot by ann."],
  ["vm web", "changed vcpus, by user-ann", "VM web was changed by ann: vcpus."],
  ["vm web", "renamed to user-db by user-ann", "VM web was renamed to user-db by ann."],
  ["vm web", "placed on host h2 at epoch 3", "VM web was placed on host h2."],
  ["volume data", "created, 1 GiB on 1 hosts", "Volume data was created with 1 GiB on 1 host."],
  ["volume data", "lost host h3 left the in-sync set", "Volume data: lost host h3 left the in-sync set."],
  ["snapshot data@a", "not taken", "Snapshot data@a was not taken."],
  ["host h3", "is down: it stopped renewing its lease", "Host h3 is down: it stopped renewing its lease."],
])("%s: %s", (object, message, sentence) => {
  expect(read([1, "", object, message])).toEqual([sentence]);
});

test.each([
  ["network lan", "created", "ann", "Network lan was created by ann."],
  [
    "vm web",
    "changed nics, by user-ann/token-12",
    "ann (token-12)",
    "VM web was changed by ann (token-12): nics.",
  ],
  ["vm web", "stop requested by user-ann/token-7", "ann", "VM web was asked to stop by ann."],
  ["host h2", "is cordoned", "ann", "Host h2 is cordoned, caused by ann."],
])("%s: %s names its user once", (object, message, user, sentence) => {
  const { noun, name, rest } = sentenceOf({ object, message, user });
  expect(`${noun} ${name}${rest}`).toBe(sentence);
});

test("a failed task names and links its object", () => {
  expect(
    sentenceOf({ object: "task task-9", message: "backup.run failed: vm shop: the target is full" }),
  ).toEqual({
    noun: "Task “Back up” of",
    name: "VM shop",
    object: "vm shop",
    rest: " failed: the target is full.",
  });
});

const step = (at: number, message: string): Row => [at, "migration.phase", "migration mig-5", message];
const START = step(5, "migrating vm web from host h1 to host h2");

test("a migration takes one row, and other events keep theirs", () => {
  expect(
    read(
      START,
      step(6, "prepared"),
      step(7, "copying"),
      [8, "vm.placed", "vm db", "placed on host h2"],
      step(9, "paused"),
      [10, "vm.placed", "vm web", "placed on host h2"],
      step(10, "committed"),
      [11, "vm.running", "vm web", "is running"],
      step(11, "done"),
      [11, "task.ended", "task task-5", "vm.migrate done"],
      [12, "vm.placed", "vm web", "placed on host h3"],
    ),
  ).toEqual([
    "VM db was placed on host h2.",
    "Migration of web from h1 to h2 finished.",
    "VM web was placed on host h3.",
  ]);
});

test("a migration shows its last target and its failure, and may be partly loaded", () => {
  expect(read(START, step(6, "its target is now host h3"), step(7, "failed: timeout"))).toEqual([
    "Migration of web from h1 to h3 failed: timeout.",
  ]);
  expect(read(step(5, "vm web is to move from host h1 to host h2"))).toEqual([
    "Migration of web from h1 to h2 was requested.",
  ]);
  expect(read(step(7, "cancelled"))).toEqual(["Migration mig-5 was cancelled."]);
});

test("only a successful task is left out beside another event", () => {
  const beside = (message: string) =>
    read([2, "vm.stopped", "vm web", "stopped"], [2, "task.ended", "task task-1", message]);
  expect(beside("vm.stop done")).toEqual(["VM web stopped."]);
  expect(beside("vm.start failed: not done")).toContain("Task “Start VM” failed: not done.");
});

test("a search finds both the shown and the raw text", () => {
  const event = { kind: "user.changed", object: "user ann", message: "has another password now" };
  for (const find of ["new password", "another password"])
    expect(fits(event, { kind: "", object: "", find })).toBe(true);
});
