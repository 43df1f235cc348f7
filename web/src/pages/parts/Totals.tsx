import type { ReactNode } from "react";
import { FILLING_PERCENT, FULL_PERCENT } from "../../api/gen/limits.ts";
import { bytes } from "../../ui/format.ts";

/** The headline numbers of a page. */
export function Totals({
  totals,
}: {
  totals: readonly (readonly [name: string, value: string, note: ReactNode])[];
}) {
  return (
    <dl className="totals">
      {totals.map(([name, value, note]) => (
        <div key={name}>
          <dt className="soft">{name}</dt>
          <dd>
            <b>{value}</b>
            <div className="small soft">{note}</div>
          </dd>
        </div>
      ))}
    </dl>
  );
}

export const sumOf = <Row,>(rows: readonly Row[], value: (row: Row) => number | bigint): number =>
  rows.reduce((sum, row) => sum + Number(value(row)), 0);

/** Used and total disk space with a bar, or nothing if the total is unknown. */
export function Usage({ used, total }: { used: bigint; total: bigint }) {
  if (total === 0n) return null;
  const share = Math.min(100, (100 * Number(used)) / Number(total));
  return (
    <>
      {bytes(used)} of {bytes(total)}
      <div className={`bar ${share >= FULL_PERCENT ? "bad" : share >= FILLING_PERCENT ? "warn" : ""}`}>
        <i style={{ width: `${share}%` }} />
      </div>
    </>
  );
}
