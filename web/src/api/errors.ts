import { Code, ConnectError } from "@connectrpc/connect";
import { type ErrorDetail, ErrorDetailSchema } from "./gen/pool/v1/common_pb.ts";
import type { DryRunRefusal } from "./gen/pool/v1/dry_run_pb.ts";
import { remedyFor } from "./remedies.ts";

/** A failed call, described for the user. */
export interface Fault {
  message: string;
  /** Suggested remedy; empty if none is known. */
  remedy: string;
  /** Stable reason code, such as VM_NOT_FOUND; empty if the error did not come from the daemon. */
  reason: string;
  object: string;
  /** True if the outcome is known. Otherwise the call may have taken effect, and a retry must reuse its request ID. */
  isFinal: boolean;
  needsLogin: boolean;
}

const UNDECIDED = new Set([
  Code.Unavailable,
  Code.DeadlineExceeded,
  Code.Unknown,
  Code.Canceled,
  Code.Aborted,
]);

export function faultOf(error: unknown): Fault {
  const failure = ConnectError.from(error);
  return describe(failure, failure.findDetails(ErrorDetailSchema)[0]);
}

export const refusalOf = ({ message, code, detail }: DryRunRefusal): Fault =>
  describe(new ConnectError(message, code), detail);

function describe(failure: ConnectError, detail: ErrorDetail | undefined): Fault {
  const hasAnswer = detail !== undefined || !UNDECIDED.has(failure.code);
  const isSilent = !hasAnswer && /fetch|network|load failed/i.test(failure.rawMessage);
  return {
    message: isSilent ? "The host is not responding." : sentence(failure.rawMessage || "The request failed."),
    remedy: isSilent
      ? "Try again. Retrying is safe: the request is applied only once."
      : sentence(detail ? remedyFor(detail) : ""),
    reason: detail?.reason ?? "",
    object: detail?.object ?? "",
    isFinal: hasAnswer && !UNDECIDED.has(failure.code),
    needsLogin: failure.code === Code.Unauthenticated,
  };
}

/** Turns a lowercase daemon message into a sentence. */
export function sentence(text: string): string {
  const first = text.charAt(0);
  // Do not capitalize a name or a command.
  const isWord = /^[a-z]+ /.test(text) && !/^(poolctl|poold) /.test(text);
  const begun = isWord ? first.toUpperCase() + text.slice(1) : text;
  return begun && !/[.!?]$/.test(begun) ? `${begun}.` : begun;
}
