import { type ComponentChildren } from "preact";
import { useMemo, useState } from "preact/hooks";
import { type Actions } from "@/lib/action";
import { type Amount, compare, count, sum } from "@/lib/format";
import { param, setParam } from "@/lib/router";
import { Buttons, Menu } from "@/ui/actions";
import { Failure, orDash } from "@/ui/display";
import { Empty } from "@/ui/layout";

/** Must equal the row height in components.css. */
const rowHeight = 40;
const overscan = 8;
const flexibleWidth = 130;

export interface Column<Row> {
  title: string;
  /** The value to search and sort by. It is also the cell's content, unless cell is set. */
  value(row: Row): string | Amount | undefined;
  cell?(row: Row): ComponentChildren;
  /** The width in pixels. Columns without a width share the remaining space. */
  width?: number;
}

export interface TableProps<Row> {
  /** The plural noun for the rows. */
  label: string;
  /** Unset while the rows are loading. */
  rows?: Row[];
  columns: (Column<Row> | false)[];
  /** Identifies a row. The default is the row's id, or else the value of the first column. */
  rowKey?(row: Row): string;
  menu?(row: Row): Actions;
  empty?: string;
  selection?: { keys: Set<string>; set(keys: Set<string>): void };
}

function sortRows<Row>(rows: Row[], column: Column<Row> | undefined, direction: number): Row[] {
  if (!column) return rows;
  return rows
    .map((row) => ({ row, key: column.value(row) ?? "" }))
    .sort((a, b) => direction * compare(a.key, b.key))
    .map(({ row }) => row);
}

function Cell<Row>({ column, row }: { column: Column<Row>; row: Row }) {
  const value = column.value(row);
  return (
    <td title={typeof value === "string" ? value : undefined}>{orDash(column.cell ? column.cell(row) : value)}</td>
  );
}

const Spacer = ({ rows }: { rows: number }) =>
  rows > 0 && <tr aria-hidden="true" style={{ height: `${rows * rowHeight}px` }} />;

/** A sortable table that renders only the rows near the viewport. */
export function Table<Row extends object>({ label, rows, menu, empty, selection, rowKey, ...props }: TableProps<Row>) {
  const columns = props.columns.filter((column) => !!column);
  const [topRow, setTopRow] = useState(0);
  const [order, setOrder] = useState({ title: "", direction: 1 });
  const sorted = useMemo(
    () =>
      sortRows(
        rows ?? [],
        columns.find((c) => c.title === order.title),
        order.direction,
      ),
    [rows, order],
  );
  if (!sorted.length)
    return (
      <div class="table">
        <Empty>{rows ? (empty ?? `No ${label}.`) : "Loading…"}</Empty>
      </div>
    );

  const nameOf = (row: Row) => String(columns[0].value(row));
  const keyOf = rowKey ?? ((row: Row) => ("id" in row ? String(row.id) : nameOf(row)));
  const windowRows = Math.ceil(innerHeight / rowHeight) + 2 * overscan;
  const first = Math.max(0, Math.min(topRow - overscan, sorted.length - windowRows));
  const sortBy = (title: string) => setOrder({ title, direction: title === order.title ? -order.direction : 1 });
  const checkbox = (name: string, subset: Row[]) => {
    const checked = subset.every((row) => selection?.keys.has(keyOf(row)));
    const toggle = () => {
      const keys = new Set(selection?.keys);
      for (const row of subset) keys[checked ? "delete" : "add"](keyOf(row));
      selection?.set(keys);
    };
    return <input type="checkbox" aria-label={`Select ${name}`} checked={checked} onChange={toggle} />;
  };
  return (
    <div
      class="table"
      role="group"
      aria-label={label}
      tabIndex={0}
      onScroll={(e) => setTopRow(Math.floor(e.currentTarget.scrollTop / rowHeight))}
    >
      <table
        aria-rowcount={sorted.length + 1}
        style={{ minWidth: `${sum(columns, (c) => c.width ?? flexibleWidth) + 40}px` }}
      >
        <thead>
          <tr>
            {selection && <th class="control">{checkbox("all", sorted)}</th>}
            {columns.map(({ title, width }) => (
              <th
                style={{ width: width && `${width}px` }}
                aria-sort={title !== order.title ? undefined : order.direction > 0 ? "ascending" : "descending"}
              >
                <button type="button" onClick={() => sortBy(title)}>
                  {title}
                </button>
              </th>
            ))}
            {menu && <th class="control" aria-label="Actions" />}
          </tr>
        </thead>
        <tbody>
          <Spacer rows={first} />
          {sorted.slice(first, first + windowRows).map((row, i) => (
            <tr key={keyOf(row)} aria-rowindex={first + i + 2}>
              {selection && <td class="control">{checkbox(nameOf(row), [row])}</td>}
              {columns.map((column) => (
                <Cell column={column} row={row} />
              ))}
              {menu && (
                <td class="control">
                  <Menu label={`Actions for ${nameOf(row)}`} actions={() => menu(row)} />
                </td>
              )}
            </tr>
          ))}
          <Spacer rows={sorted.length - first - windowRows} />
        </tbody>
      </table>
    </div>
  );
}

interface ListProps<Row> extends TableProps<Row> {
  actions?: Actions;
  error?: string;
  /** Returns additional content for the toolbar, given the rows that match the search. */
  toolbar?(matching: Row[]): ComponentChildren;
}

/** A table with a toolbar. The search text is a parameter of the URL. */
export function List<Row extends object>({ actions = [], error, toolbar, ...table }: ListProps<Row>) {
  const query = param("q");
  const terms = query.toLowerCase().split(" ");
  const matches = (row: Row) => {
    const text = table.columns
      .map((c) => c && c.value(row))
      .filter((v) => typeof v === "string")
      .join(" ")
      .toLowerCase();
    return terms.every((term) => text.includes(term));
  };
  const rows = query ? table.rows?.filter(matches) : table.rows;
  return (
    <>
      <div class="row">
        <input
          type="search"
          aria-label={`Search ${table.label}`}
          placeholder={`Search ${table.label}`}
          value={query}
          onInput={(e) => setParam("q", e.currentTarget.value)}
        />
        {toolbar?.(rows ?? [])}
        {actions.length > 0 && (
          <div class="row end">
            <Buttons actions={actions} primary />
          </div>
        )}
      </div>
      <Failure error={error} />
      {(rows || !error) && (
        <Table {...table} rows={rows} empty={query ? `No ${table.label} match the search.` : table.empty} />
      )}
      {!!rows?.length && <small>{count(rows.length, "row")}</small>}
    </>
  );
}
