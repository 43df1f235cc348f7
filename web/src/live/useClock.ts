import { useEffect, useState } from "react";
import { useLive } from "./index.ts";

/** The pool's time in milliseconds, which advances once per interval. */
export function useClock(intervalMs: number): number {
  const [localMs, setLocalMs] = useState(Date.now);
  useEffect(() => {
    const timer = setInterval(() => setLocalMs(Date.now()), intervalMs);
    return () => clearInterval(timer);
  }, [intervalMs]);
  return localMs + useLive(pool => pool.clockAheadMs);
}
