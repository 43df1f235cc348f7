import { create, toJsonString } from "@bufbuild/protobuf";
import { expect, test } from "vitest";
import { VmSchema } from "../../api/gen/pool/v1/pool_pb.ts";
import { withoutPasswords } from "./support.ts";

test("a support bundle has a container's settings without its environment, digests and output", () => {
  const process = { env: { PASSWORD: "sesame" }, command: { words: ["--password=sesame"] } };
  const container = {
    process,
    image: { reference: "postgres:17", defaults: process },
    files: [{ path: "/etc/key", sha256: "sesame" }],
  };
  const vm = create(VmSchema, { spec: { container }, container: { problem: "wrong password sesame" } });
  const text = toJsonString(VmSchema, withoutPasswords(vm));
  expect(text).toContain("postgres:17");
  expect(text).not.toContain("sesame");
});
