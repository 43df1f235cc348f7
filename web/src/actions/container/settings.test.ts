import { create } from "@bufbuild/protobuf";
import { expect, test } from "vitest";
import { ContainerSpecSchema } from "../../api/gen/pool/v1/container_spec_pb.ts";
import { quoted, unquoted } from "../../ui/shell.ts";
import { draftOf, fieldErrorsOf, flagsOf, rebased, specOf } from "./settings.ts";

const SPEC = create(ContainerSpecSchema, {
  process: {
    entrypoint: { words: [] },
    command: { words: ["sh", "-c", "echo 'a'\nsleep 1"] },
    env: { KEY: "line 1\nline 2", MODE: "a=b " },
    stopSignal: "SIGINT",
    health: { command: ["check", "-q"], retries: 9 },
  },
  restart: "no",
  secrets: ["key:tls.key"],
  mounts: [{ volume: "data", path: "/data", readOnly: true }],
  files: [{ path: "/etc/a", mode: 0o600 }],
  memoryReservationBytes: 1234n << 20n,
});

test("an update keeps the settings that were not edited, including hidden ones", () => {
  const before = draftOf(SPEC);
  expect(specOf(before, SPEC)).toEqual(SPEC);
  expect(flagsOf(draftOf(SPEC), before)).toEqual([]);
  const { process } = specOf({ ...before, env: "# note\r\nNEW=1\r\n", health: "true", command: "" }, SPEC);
  expect(process?.env).toEqual({ KEY: "line 1\nline 2", NEW: "1" });
  expect(process?.health).toMatchObject({ command: ["/bin/sh", "-c", "true"], retries: 9 });
  expect(process?.command).toBeUndefined();
});

test("a secret keeps its file name when another is added", () => {
  const before = draftOf(SPEC);
  expect(specOf({ ...before, secrets: `${before.secrets} db` }, SPEC).secrets).toEqual(["key:tls.key", "db"]);
});

test("a command is split as a shell splits it", () => {
  const words = ["sh", "", "it's $A", 'a "b" \\n'];
  expect(unquoted(quoted(words))).toEqual(words);
  expect(unquoted(String.raw` -g "a \"b\" \n"c d\ e`)).toEqual(["-g", 'a "b" \\nc', "d e"]);
});

test("open quotes, bad variables and host folders are rejected", () => {
  const mounts = [{ volume: "/srv", path: "/srv", readOnly: false, size: "" }];
  const errors = fieldErrorsOf({ ...draftOf(), command: "echo 'a", env: "export A=1", mounts });
  expect(Object.keys(errors)).toEqual(["command", "env", "mounts"]);
});

test("an update keeps what another user has changed since the form was opened", () => {
  const before = specOf({ ...draftOf(), env: "A=1\nB=2" });
  const current = specOf({ ...draftOf(), env: "A=1\nC=3", user: "www" });
  const draft = { ...draftOf(before), env: "A=9\nB=2", workdir: "/srv" };
  expect(rebased(draft, before, current)).toMatchObject({ env: "A=9\nC=3", user: "www", workdir: "/srv" });
});
