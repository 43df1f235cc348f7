import { useCallback, useEffect, useRef, useState } from "react";
import { type Fault, faultOf } from "./errors.ts";

export interface Answer<Value> {
  /** The latest result, which is kept while a newer request is pending. */
  value?: Value;
  fault?: Fault;
  again: () => void;
}

/** Runs `call` on mount and whenever a value in `about` changes. Stale responses are dropped. */
export function useQuery<Value>(
  call: (signal: AbortSignal) => Promise<Value>,
  about: readonly unknown[],
): Answer<Value> {
  const [state, setState] = useState<{ value?: Value; fault?: Fault }>({});
  const [turn, setTurn] = useState(0);
  const newest = useRef(call);
  newest.current = call;
  const subject = JSON.stringify(about, (_, value) => (typeof value === "bigint" ? String(value) : value));
  // biome-ignore lint/correctness/useExhaustiveDependencies: `subject` stands for the call's inputs, and `turn` forces a reload
  useEffect(() => {
    const stop = new AbortController();
    newest.current(stop.signal).then(
      value => !stop.signal.aborted && setState({ value }),
      error => !stop.signal.aborted && setState(old => ({ ...old, fault: faultOf(error) })),
    );
    return () => stop.abort();
  }, [subject, turn]);
  const again = useCallback(() => setTurn(now => now + 1), []);
  return { ...state, again };
}

const POLL_MS = 5000;

/** Like `useQuery`, and also reloads while the page is visible, for data that changes without an event. */
export const usePolledQuery: typeof useQuery = (call, about) => {
  const answer = useQuery(call, about);
  const { again, value, fault } = answer;
  useEffect(() => {
    let isPending = !value && !fault;
    const timer = setInterval(() => {
      // A reload would cancel a slow request.
      if (document.hidden || isPending) return;
      isPending = true;
      again();
    }, POLL_MS);
    return () => clearInterval(timer);
  }, [again, value, fault]);
  return answer;
};
