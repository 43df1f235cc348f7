import { create } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { expect, test } from "vitest";
import { faultOf, refusalOf } from "./errors.ts";
import { ErrorDetailSchema } from "./gen/pool/v1/common_pb.ts";
import { DryRunRefusalSchema } from "./gen/pool/v1/dry_run_pb.ts";
import { RequestId } from "./request.ts";

const refusal = new ConnectError("there is no host `h9`", Code.NotFound, undefined, [
  {
    desc: ErrorDetailSchema,
    value: { reason: "HOST_NOT_FOUND", object: "host h9", remedy: "see `poolctl host list`" },
  },
]);

test("a refusal has its reason and remedy", () => {
  expect(faultOf(refusal)).toMatchObject({
    message: "There is no host `h9`.",
    remedy: "See `poolctl host list`.",
    reason: "HOST_NOT_FOUND",
    isFinal: true,
    needsLogin: false,
  });
});

test("a remedy names the console's control instead of a poolctl option", () => {
  const detail = { reason: "NAME_TAKEN", remedy: "choose another name with `--name`" };
  const taken = create(DryRunRefusalSchema, {
    code: Code.FailedPrecondition,
    message: "vm web exists",
    detail,
  });
  expect(refusalOf(taken).remedy).toBe("Choose another name.");
});

test("only a request that the pool has decided gets another id", () => {
  const request = new RequestId();
  const first = request.meta.requestId;
  request.after(faultOf(new TypeError("Failed to fetch")));
  request.after(faultOf(new ConnectError("no leader", Code.Unavailable)));
  expect(request.meta.requestId).toBe(first);
  request.after(faultOf(refusal));
  expect(request.meta.requestId).not.toBe(first);
  expect(first).toMatch(/^[\w-]{1,64}$/);
});
