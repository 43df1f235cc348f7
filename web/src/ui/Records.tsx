import type { ReactNode } from "react";
import { useState } from "react";
import { Text } from "./Text.tsx";

export interface Field<Row> {
  head: string;
  cell: (row: Row) => ReactNode;
  /** Keeps the cell on one line. */
  isShort?: boolean;
  width?: string;
}

interface Properties<Row> {
  label: string;
  rows: readonly Row[];
  id: (row: Row) => string | bigint;
  fields: readonly Field<Row>[];
  /** Renders a row's buttons. */
  actions?: (row: Row) => ReactNode;
  /** The sentence that replaces a table without rows. */
  empty: string;
}

/** Number of rows that are shown at first, and that "Show more" adds. */
const PAGE = 50;

/** A table whose rows have messages or buttons, and so vary in height. For uniform rows, see `Table`. */
export function Records<Row>({ label, rows, id, fields, actions, empty }: Properties<Row>) {
  const [limit, setLimit] = useState(PAGE);
  if (rows.length === 0) return <p className="soft">{empty}</p>;
  return (
    <>
      <table className="records" aria-label={label}>
        <thead>
          <tr>
            {fields.map(({ head, width }) => (
              <th key={head} scope="col" style={{ width }}>
                {head}
              </th>
            ))}
            {actions && (
              <th scope="col">
                <span className="unseen">Actions</span>
              </th>
            )}
          </tr>
        </thead>
        <tbody>
          {rows.slice(0, limit).map(row => (
            <tr key={id(row)}>
              {fields.map(({ head, cell, isShort }) => (
                <td key={head} data-head={head} className={isShort ? "short" : undefined}>
                  {cell(row)}
                </td>
              ))}
              {actions && (
                <td>
                  <div className="acts">{actions(row)}</div>
                </td>
              )}
            </tr>
          ))}
        </tbody>
      </table>
      {rows.length > limit && (
        <button type="button" className="btn" onClick={() => setLimit(limit + PAGE)}>
          Show more ({(rows.length - limit).toLocaleString("en")} left)
        </button>
      )}
    </>
  );
}

/** A second line in a cell, or nothing if the text is empty. */
export const Note = ({ text }: { text: string }) =>
  text && (
    <div className="small soft">
      <Text>{text}</Text>
    </div>
  );
