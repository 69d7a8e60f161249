// Tables, and lists that the server filters, sorts and pages.

import type { ComponentChildren } from "preact";
import { useRef } from "preact/hooks";
import { type Params, type Poll, type Reply, query, usePoll } from "../api";
import { count, visible } from "../format";
import { param, setParams } from "../router";
import { Empty, Loaded } from "./layout";

export interface Column<T> {
  /** A name in parentheses is only for screen readers. */
  name: string;
  cell: (row: T) => ComponentChildren;
  /** `number` aligns right, `fill` takes the remaining width, and `prose` wraps. */
  class?: string;
  /** The server's name of the field to sort by. */
  sort?: string;
  hint?: string;
  header?: ComponentChildren;
}

interface TableProps<T> {
  rows: T[];
  columns: (Column<T> | false)[];
  id: (row: T) => string | number;
  /** While this stays the same, rows keep their position under the pointer. */
  source?: object;
  open?: (row: T) => void;
  empty?: ComponentChildren;
  defaultSort?: string;
}

export function Table<T>({
  rows,
  columns,
  id,
  source,
  open,
  empty,
  defaultSort = "name",
}: TableProps<T>) {
  const shown = useRef({ rows, source, isHovered: false }).current;
  if (shown.isHovered && source && shown.source === source) {
    const fresh = new Map(rows.map((row) => [id(row), row]));
    const kept = shown.rows.map((row) => fresh.get(id(row)) ?? row);
    kept.forEach((row) => fresh.delete(id(row)));
    rows = [...kept, ...fresh.values()].slice(0, Math.max(kept.length, rows.length));
  }
  Object.assign(shown, { rows, source });
  if (rows.length === 0) return <>{typeof empty === "string" ? <Empty>{empty}</Empty> : empty}</>;
  const all = columns.filter((column) => column !== false);
  const click = (row: T, event: MouseEvent) => {
    if (
      !(event.target as Element).closest("a, button, input, dialog") &&
      !getSelection()?.toString()
    )
      open?.(row);
  };
  return (
    <div class="table" tabIndex={0}>
      <table>
        <thead>
          <tr>
            {all.map((column) => (
              <Heading key={column.name} column={column} current={param("sort", defaultSort)} />
            ))}
          </tr>
        </thead>
        <tbody
          onPointerEnter={() => (shown.isHovered = true)}
          onPointerLeave={() => (shown.isHovered = false)}
        >
          {rows.map((row) => (
            <tr key={id(row)} class={open && "clickable"} onClick={(event) => click(row, event)}>
              {all.map((column) => {
                const cell = column.cell(row);
                return (
                  <td key={column.name} class={column.class}>
                    {typeof cell === "string" ? visible(cell) : cell}
                  </td>
                );
              })}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

function Heading<T>({ column, current }: { column: Column<T>; current: string }) {
  const { name, sort, hint, header } = column;
  const order = current === sort ? "ascending" : current === `-${sort}` ? "descending" : undefined;
  const isDescendingNext = order ? order === "ascending" : sort !== "name";
  const label =
    header ?? (name.startsWith("(") ? <span class="hidden">{name.slice(1, -1)}</span> : name);
  return (
    <th
      class={column.class?.includes("number") ? "number" : undefined}
      aria-sort={order}
      title={hint}
    >
      {sort ? (
        <button
          onClick={() => setParams({ sort: (isDescendingNext ? "-" : "") + sort, offset: null })}
        >
          {label}
          {order && <span aria-hidden="true">{order === "ascending" ? "↑" : "↓"}</span>}
        </button>
      ) : (
        label
      )}
    </th>
  );
}

const PAGE_ROWS = 50;

/** Polls the page of `resource` that the URL selects. */
export function useList<T>(resource: string, params: Params = {}, everyMs?: number): Poll<T> {
  const fromUrl = { q: param("q"), sort: param("sort") || params.sort, offset: param("offset") };
  return usePoll<T>(resource + query({ ...params, ...fromUrl, limit: PAGE_ROWS }), everyMs);
}

export function Pager({ total, size = PAGE_ROWS }: { total: number; size?: number }) {
  const offset = Number(param("offset")) || 0;
  if (total <= size && offset === 0) return null;
  return (
    <footer>
      <span class="grow">
        {count(Math.min(total, offset + 1))}–{count(Math.min(total, offset + size))} of{" "}
        {count(total)}
      </span>
      <button
        disabled={offset === 0}
        onClick={() => setParams({ offset: Math.max(0, offset - size) || null })}
      >
        Previous
      </button>
      <button
        disabled={offset + size >= total}
        onClick={() => setParams({ offset: offset + size })}
      >
        Next
      </button>
    </footer>
  );
}

/** The rows of a local list that the URL's `offset` selects. */
export function pageOf<T>(rows: T[]): T[] {
  const offset = Number(param("offset")) || 0;
  return rows.slice(offset, offset + PAGE_ROWS);
}

export function FilterInput({ noun }: { noun: string }) {
  const label = `Filter ${noun}`;
  return (
    <input
      type="search"
      class="filter"
      aria-label={label}
      placeholder={label}
      defaultValue={param("q")}
      onInput={(event) => setParams({ q: event.currentTarget.value, offset: null })}
    />
  );
}

interface ListProps<D, T> extends Omit<TableProps<T>, "rows"> {
  poll: Poll<D>;
  rows: (data: Reply<D>) => T[];
  noun: string;
  tools?: ComponentChildren;
}

export function List<D extends { total: number }, T>({
  poll,
  rows,
  noun,
  tools,
  empty,
  ...table
}: ListProps<D, T>) {
  const none = <Empty icon="search" title={`No ${noun} match “${visible(param("q"))}”`} />;
  return (
    <Loaded poll={poll}>
      {(data) => (
        <section class="card">
          <div class="toolbar">
            <FilterInput noun={noun} />
            {tools}
            <span class="grow" />
            <span class="muted">
              {count(data.total)} {data.total === 1 ? noun.slice(0, -1) : noun}
            </span>
          </div>
          <Table
            {...table}
            rows={rows(data)}
            source={poll.source}
            empty={param("q") ? none : empty}
          />
          <Pager total={data.total} />
        </section>
      )}
    </Loaded>
  );
}
