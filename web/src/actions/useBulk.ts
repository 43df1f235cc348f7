import { useRef, useState } from "react";
import { type Fault, faultOf } from "../api/errors.ts";
import { RequestId } from "../api/request.ts";
import { list } from "../ui/format.ts";
import type { Action, ActionResult } from "./action.ts";

/** Limits concurrent calls so that the host stays responsive to other users. */
const CONCURRENCY = 4;

/** The calls of a bulk action that the server has accepted. */
export interface BulkResult {
  name: string;
  results: readonly ActionResult[];
}

/** Runs an action on several objects. A retry repeats only the calls that failed. */
export function useBulk<Target extends { name: string }>(onDone: (result: BulkResult) => void) {
  const [isBusy, setBusy] = useState(false);
  const [fault, setFault] = useState<Fault>();
  // Keyed by command, which identifies both the object and the change.
  const requests = useRef(new Map<string, RequestId>());
  const done = useRef(new Map<string, ActionResult>());

  const start = async (
    action: Pick<Action<Target>, "name" | "run" | "command">,
    targets: readonly Target[],
  ) => {
    setBusy(true);
    setFault(undefined);
    const failures: { name: string; fault: Fault }[] = [];
    const left = [...targets];
    const next = async () => {
      for (let target = left.shift(); target !== undefined; target = left.shift()) {
        const key = action.command(target).join(" ");
        if (done.current.has(key)) continue;
        const request = requests.current.get(key) ?? new RequestId();
        requests.current.set(key, request);
        try {
          done.current.set(key, await action.run(target, request.meta));
        } catch (error) {
          const found = faultOf(error);
          request.after(found);
          failures.push({ name: target.name, fault: found });
        }
      }
    };
    await Promise.all(Array.from({ length: CONCURRENCY }, next));
    setBusy(false);
    const [first, ...others] = failures;
    if (!first) return onDone({ name: action.name, results: [...done.current.values()] });
    const more = others.length > 0 ? ` Also failed: ${list(others.map(each => each.name))}.` : "";
    setFault({ ...first.fault, message: `${first.name}: ${first.fault.message}${more}` });
  };
  return { isBusy, fault, start };
}
