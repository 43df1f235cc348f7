import { useCallback, useRef, useState } from "react";
import { useNavigate } from "react-router";
import { type Fault, faultOf, sentence } from "../api/errors.ts";
import { RequestId } from "../api/request.ts";
import { useLive } from "../live/index.ts";
import type { ActionResult, Meta } from "./action.ts";

export interface Run {
  /** True while the call or its task is running. */
  isBusy: boolean;
  fault: Fault | undefined;
  /** Resolves with true if the server accepted the call. */
  run: (call: (meta: Meta) => Promise<ActionResult>) => Promise<boolean>;
}

/** Tracks one change: its request ID, task and error. Retries reuse the request ID, so they are idempotent. */
export function useRun(): Run {
  const request = useRef<RequestId>(undefined);
  const [isSending, setSending] = useState(false);
  const [fault, setFault] = useState<Fault>();
  const [taskId, setTaskId] = useState<bigint>();
  const navigate = useNavigate();
  const task = useLive(pool =>
    taskId === undefined ? undefined : pool.tasks.find(each => each.id === taskId),
  );

  const run = useCallback(
    async (call: (meta: Meta) => Promise<ActionResult>) => {
      request.current ??= new RequestId();
      setSending(true);
      setFault(undefined);
      setTaskId(undefined);
      const page = location.pathname;
      try {
        const begun = await call(request.current.meta);
        // The next run is a new change and needs a new request ID.
        request.current = undefined;
        setTaskId(begun.task);
        // A slow call must not take the user away from a page that was opened meanwhile.
        if (begun.path && location.pathname === page) navigate(begun.path);
        return true;
      } catch (error) {
        const found = faultOf(error);
        request.current?.after(found);
        setFault(found);
        return false;
      } finally {
        setSending(false);
      }
    },
    [navigate],
  );

  // A task that has succeeded may have done less than expected, such as a revert without its memory.
  const problems = task?.state === "failed" ? [task.error] : (task?.notes ?? []);
  const failed: Fault | undefined =
    problems.length > 0
      ? {
          message: problems.map(sentence).join(" "),
          remedy: "",
          reason: "",
          object: "",
          isFinal: true,
          needsLogin: false,
        }
      : undefined;
  return { isBusy: isSending || task?.state === "running", fault: fault ?? failed, run };
}
