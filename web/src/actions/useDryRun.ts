import { Code, ConnectError } from "@connectrpc/connect";
import { useEffect, useRef, useState } from "react";
import { dryRun, type Outcome, type Trial } from "../api/call.ts";
import { faultOf } from "../api/errors.ts";
import { useLive } from "../live/index.ts";
import type { Run } from "./useRun.ts";

/** Pause before a dry run is repeated, so that typing or a burst of events causes only one. */
const QUIET_MS = 250;

const NOTHING: Outcome = { consequences: [], refusals: [] };

interface Result extends Outcome {
  /** Why the dry run gave no outcome, as with a host of the previous release. The action stays possible. */
  failure?: string;
}

export interface DryRun extends Result {
  /** True until the result is that of the current calls. */
  isPending: boolean;
  /** True if the pool refuses the change for every object. */
  isRefused: boolean;
  /** Resolves with false if the change is refused, or has a grave consequence that the user has not seen yet. */
  approve: () => Promise<boolean>;
}

const isGrave = ({ effect }: { effect: string }): boolean => effect === "deleted" || effect === "warning";

const failureOf = (error: unknown): string =>
  ConnectError.from(error).code === Code.Unimplemented
    ? "The host runs an older release."
    : faultOf(error).message;

/** Tries a dialog's calls, and again when they or the pool change. An empty trial has no consequences. */
export function useDryRun(trial: Trial, run: Pick<Run, "isBusy" | "fault">): DryRun {
  const subject = trial.flatMap(calls => calls.map(call => `${call.method} ${call.encode()}`)).join("\n");
  const newest = useLive(pool => pool.events[0]?.revision);
  const [last, setLast] = useState<Result & { subject: string }>();
  const isApproving = useRef(false);
  /** The calls of the newest render; `undefined` once the dialog has closed. */
  const current = useRef<string>(undefined);
  useEffect(() => {
    current.current = subject;
    return () => {
      current.current = undefined;
    };
  }, [subject]);

  const ask = async (signal?: AbortSignal): Promise<Result> => {
    const result = await dryRun(trial, signal).catch(error => ({ ...NOTHING, failure: failureOf(error) }));
    if (current.current === subject && !signal?.aborted) setLast({ ...result, subject });
    return result;
  };
  const isPending = subject !== "" && last?.subject !== subject;
  // An event must not cancel a dry run that the dialog is waiting for.
  const change = isPending ? undefined : newest;
  const tried = useRef({ subject: "", newest });
  // biome-ignore lint/correctness/useExhaustiveDependencies: `subject` stands for the calls
  useEffect(() => {
    const isKnown = !isPending && tried.current.newest === newest;
    if (!subject || run.isBusy || isKnown) return;
    const stop = new AbortController();
    const timer = setTimeout(
      () => {
        tried.current = { subject, newest };
        void ask(stop.signal);
      },
      tried.current.subject ? QUIET_MS : 0,
    );
    return () => {
      clearTimeout(timer);
      stop.abort();
    };
  }, [subject, change, run.isBusy]);

  const result: Result = (subject && last) || NOTHING;
  // A call whose outcome is unknown may be the cause of a refusal, and must be retried with its request ID.
  const isRetry = run.fault?.isFinal === false;
  const refuses = ({ refusals }: Result) =>
    !isRetry && refusals.length > 0 && refusals.length >= trial.length;
  const approve = async () => {
    if (!isPending) return !refuses(result);
    if (isApproving.current) return false;
    isApproving.current = true;
    const fresh = await ask();
    isApproving.current = false;
    return current.current === subject && !refuses(fresh) && !fresh.consequences.some(isGrave);
  };
  return { ...result, isPending, isRefused: !isPending && refuses(result), approve };
}
