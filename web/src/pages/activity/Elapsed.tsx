import { useClock } from "../../live/useClock.ts";
import { duration } from "../../ui/format.ts";

const SECOND_MS = 1000;

/** The duration of an operation. It advances while `endMs` is 0. */
export function Elapsed({ startMs, endMs }: { startMs: bigint; endMs: bigint }) {
  if (startMs === 0n) return null;
  return endMs > 0n ? duration(endMs - startMs) : <Running startMs={startMs} />;
}

const Running = ({ startMs }: { startMs: bigint }) => duration(useClock(SECOND_MS) - Number(startMs));
