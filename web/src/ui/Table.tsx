import { useWindowVirtualizer } from "@tanstack/react-virtual";
import {
  type KeyboardEvent,
  memo,
  type ReactNode,
  useCallback,
  useLayoutEffect,
  useMemo,
  useRef,
  useState,
} from "react";
import { parseQuery } from "../labels/query.ts";
import type { Labels } from "../labels/selector.ts";
import { count } from "./format.ts";
import { Loading } from "./Notice.tsx";
import { Search } from "./Search.tsx";
import { useQueryParams } from "./useQueryParams.ts";

export interface Column<Row> {
  head: string;
  /** The value for sorting and, if it is text, searching. It is also displayed unless `cell` is set. */
  value: (row: Row) => string | number;
  cell?: (row: Row) => ReactNode;
  /** Right-aligns the column. */
  isNumber?: boolean;
  width?: string;
  /** Keeps the column visible on narrow screens. */
  isMain?: boolean;
  /** Shows the column only on wide screens. */
  isExtra?: boolean;
}

export interface Filter<Row> {
  label: string;
  value: (row: Row) => string;
}

interface Properties<Row> {
  /** Singular noun for the rows, such as "VM". */
  noun: string;
  /** Defaults to the noun with an "s". */
  plural?: string;
  /** `undefined` while the rows are loading. */
  rows: readonly Row[] | undefined;
  id: (row: Row) => string;
  columns: readonly Column<Row>[];
  filters?: readonly Filter<Row>[];
  /** Lets the search match selectors and descriptions. */
  metadata?: (row: Row) => { labels: Labels; description: string };
  /** Renders the actions for the selected rows. If unset, rows cannot be selected. */
  actions?: (chosen: readonly Row[], done: () => void) => ReactNode;
  /** Shown instead of the table when there are no rows. */
  empty: ReactNode;
}

const ROW_PX = 36;
const BY_NAME = new Intl.Collator("en", { numeric: true });

/**
 * A virtualized table with search, filters, sorting and selection. The URL holds the search, filters and sort
 * order, so that a view can be shared.
 */
export function Table<Row>(properties: Properties<Row>) {
  const { noun, rows, empty } = properties;
  if (!rows) return <Loading />;
  if (rows.length === 0) return empty;
  return <Filled {...properties} rows={rows} key={noun} />;
}

function Filled<Row>(table: Properties<Row> & { rows: readonly Row[] }) {
  const { noun, plural = `${noun}s`, rows, id, columns, filters = [], metadata, actions } = table;
  const [search, set, showAll] = useQueryParams();
  const [chosenIds, setChosenIds] = useState<ReadonlySet<string>>(new Set());
  const find = search.get("find") ?? "";
  const order = search.get("sort") ?? "";
  const wanted = filters.map(filter => search.get(filter.label.toLowerCase()) ?? "");
  const wantedKey = wanted.join("\n");
  const query = useMemo(() => parseQuery(find), [find]);

  // biome-ignore lint/correctness/useExhaustiveDependencies: filters of a page never change; `wantedKey` stands for `wanted`
  const shown = useMemo(() => {
    const words = find.toLowerCase().split(/\s+/).filter(Boolean);
    const isShown = (row: Row) => {
      if (filters.some((filter, at) => wanted[at] && filter.value(row) !== wanted[at])) return false;
      const text = columns
        .map(column => column.value(row))
        .filter(value => typeof value === "string")
        .join(" ");
      const more = metadata?.(row);
      return more
        ? query.matches(`${text} ${more.description}`, more.labels)
        : words.every(word => text.toLowerCase().includes(word));
    };
    const found = words.length > 0 || wantedKey.trim() ? rows.filter(isShown) : [...rows];
    const column = columns.find(each => each.head === order.replace(/^-/, ""));
    if (column) {
      const sign = order.startsWith("-") ? -1 : 1;
      const values = new Map(found.map(row => [row, column.value(row)]));
      found.sort((one, other) => sign * compare(values.get(one) ?? "", values.get(other) ?? ""));
    }
    return found;
  }, [rows, columns, find, order, wantedKey]);

  const chosen = useMemo(
    () => (chosenIds.size > 0 ? rows.filter(row => chosenIds.has(id(row))) : []),
    [rows, chosenIds, id],
  );
  const choose = useCallback(
    (ids: readonly string[], isChosen: boolean) =>
      setChosenIds(now => {
        const next = new Set(now);
        for (const each of ids) {
          if (isChosen) next.add(each);
          else next.delete(each);
        }
        return next;
      }),
    [],
  );
  // biome-ignore lint/correctness/useExhaustiveDependencies: `table` stands for rows and filters, `wantedKey` for `wanted`
  const choices = useMemo(
    () => filters.map((filter, at) => valuesOf(rows, filter, wanted[at] ?? "")),
    [table, wantedKey],
  );
  const areAllChosen = chosen.length > 0 && shown.every(row => chosenIds.has(id(row)));

  const body = useRef<HTMLTableSectionElement>(null);
  const [margin, setMargin] = useState(0);
  const virtual = useWindowVirtualizer({
    count: shown.length,
    estimateSize: () => ROW_PX,
    overscan: 6,
    scrollMargin: margin,
  });
  // Measure after every render, because content above the table may change height. Skip it while scrolling,
  // since it forces a layout.
  useLayoutEffect(() => {
    if (virtual.isScrolling) return;
    const top = body.current ? body.current.getBoundingClientRect().top + window.scrollY : 0;
    if (Math.abs(top - margin) > 1) setMargin(top);
  });
  const visible = virtual.getVirtualItems();
  const above = visible[0] ? visible[0].start - margin : 0;
  const below = virtual.getTotalSize() - (visible.at(-1)?.end ?? margin) + margin;

  const move = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    const row = (event.target as HTMLElement).closest<HTMLElement>("tr[data-row]");
    if (!step || !row || (event.target as HTMLElement).tagName !== "A") return;
    const next = Number(row.dataset.row) + step;
    if (next < 0 || next >= shown.length) return;
    event.preventDefault();
    virtual.scrollToIndex(next, { align: "auto" });
    requestAnimationFrame(() =>
      body.current?.querySelector<HTMLElement>(`tr[data-row="${next}"] a`)?.focus(),
    );
  };

  return (
    <>
      <div className="tools">
        <Search
          value={find}
          placeholder={`Search ${count(rows.length, noun, plural)}${metadata ? ", or env=prod" : ""}`}
          label={`Search ${plural}`}
          onChange={value => set("find", value)}
        />
        {filters.map((filter, at) => (
          <select
            key={filter.label}
            aria-label={filter.label}
            value={wanted[at]}
            onChange={event => set(filter.label.toLowerCase(), event.target.value)}
          >
            <option value="">{filter.label}: all</option>
            {choices[at]?.map(value => (
              <option key={value} value={value}>
                {value}
              </option>
            ))}
          </select>
        ))}
        <span className="soft small" role="status">
          {chosen.length > 0
            ? `${count(chosen.length, noun, plural)} selected`
            : shown.length < rows.length && `${count(shown.length, noun, plural)} found`}
        </span>
      </div>
      {chosen.length > 0 && <div className="bulk">{actions?.(chosen, () => setChosenIds(new Set()))}</div>}
      <table className={metadata ? "table dense" : "table"} aria-rowcount={shown.length + 1} onKeyDown={move}>
        <thead>
          <tr>
            {actions && (
              <th className="check">
                <input
                  type="checkbox"
                  aria-label={`Select all ${plural}`}
                  checked={areAllChosen}
                  onChange={event => choose(shown.map(id), event.target.checked)}
                />
              </th>
            )}
            {columns.map(column => (
              <Head key={column.head} column={column} order={order} onSort={next => set("sort", next)} />
            ))}
          </tr>
        </thead>
        <tbody ref={body}>
          {above > 0 && <Gap height={above} />}
          {visible.map(({ index }) => {
            const row = shown[index];
            if (row === undefined) return null;
            const key = id(row);
            return (
              <Line
                key={key}
                table={table}
                row={row}
                index={index}
                isChosen={chosenIds.has(key)}
                choose={choose}
              />
            );
          })}
          {below > 0 && <Gap height={below} />}
        </tbody>
      </table>
      {shown.length === 0 && (
        <p className="soft" style={{ padding: "16px 0" }}>
          {(metadata && query.error) || `No matches among ${count(rows.length, noun, plural)}`}.{" "}
          <button type="button" className="link" onClick={showAll}>
            Show all
          </button>
        </p>
      )}
    </>
  );
}

interface LineProperties<Row> {
  /** A new object on each page render, because cells may depend on more than their row. */
  table: Properties<Row>;
  row: Row;
  index: number;
  isChosen: boolean;
  choose: (ids: readonly string[], isChosen: boolean) => void;
}

function PlainLine<Row>({
  table: { id, columns, actions },
  row,
  index,
  isChosen,
  choose,
}: LineProperties<Row>) {
  return (
    <tr data-row={index} aria-rowindex={index + 2} aria-selected={actions ? isChosen : undefined}>
      {actions && (
        <td className="check">
          <input
            type="checkbox"
            aria-label={`Select ${columns[0]?.value(row)}`}
            checked={isChosen}
            onChange={event => choose([id(row)], event.target.checked)}
          />
        </td>
      )}
      {columns.map(column => (
        <td key={column.head} className={classOf(column)}>
          {column.cell ? column.cell(row) : column.value(row)}
        </td>
      ))}
    </tr>
  );
}

/** Memoized, so that scrolling renders only the rows that become visible. */
const Line = memo(PlainLine) as typeof PlainLine;

function compare(one: string | number, other: string | number): number {
  if (typeof one === "number" && typeof other === "number") return one - other;
  return BY_NAME.compare(String(one), String(other));
}

function valuesOf<Row>(rows: readonly Row[], filter: Filter<Row>, wanted: string): string[] {
  const values = new Set(rows.map(filter.value));
  values.add(wanted);
  values.delete("");
  return [...values].sort(BY_NAME.compare);
}

function classOf<Row>(column: Column<Row>): string {
  return [column.isNumber ? "num" : "", column.isMain ? "" : "more", column.isExtra ? "extra" : ""]
    .filter(Boolean)
    .join(" ");
}

/** A spacer for off-screen rows. It has one cell, because the number of visible columns varies. */
function Gap({ height }: { height: number }) {
  return (
    <tr aria-hidden="true">
      <td style={{ height, padding: 0, border: 0 }} />
    </tr>
  );
}

interface HeadProperties<Row> {
  column: Column<Row>;
  order: string;
  onSort: (order: string) => void;
}

function Head<Row>({ column, order, onSort }: HeadProperties<Row>) {
  const isUp = order === column.head;
  const isDown = order === `-${column.head}`;
  const next = isUp ? `-${column.head}` : isDown ? "" : column.head;
  return (
    <th
      scope="col"
      className={classOf(column)}
      style={{ width: column.width }}
      aria-sort={isUp ? "ascending" : isDown ? "descending" : undefined}
    >
      <button type="button" className="sort" onClick={() => onSort(next)}>
        {column.head}
        {isUp ? " ↑" : isDown ? " ↓" : ""}
      </button>
    </th>
  );
}
