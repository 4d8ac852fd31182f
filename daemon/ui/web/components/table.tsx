// Tables, with paging in the browser or by the API's page tokens.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { Dict } from "../api/types";
import { useList } from "../api/query";
import { compare, count, entries, includes, printable } from "../lib/format";
import { useParam, withParams } from "../lib/router";
import { Card, Empty, Search, Select } from "./basics";

export const PAGE_SIZE = 50;

/** A heading, the content of a cell, and classes: `desktop-only` hides the column on a phone, `text` lets it wrap. */
export type Column<T> = [heading: string, cell: (row: T) => ComponentChildren, classes?: string];

interface TableProps<T> {
  rows: T[];
  columns: (Column<T> | false)[];
  rowKey: (row: T, index: number) => string | number;
  empty: ComponentChildren;
}

export function Table<T>({ rows, columns, rowKey, empty }: TableProps<T>) {
  const { pageItems, pager } = usePaged(rows, PAGE_SIZE);
  const visibleColumns = columns.filter((column) => column !== false);
  if (rows.length === 0) return typeof empty === "string" ? <Empty title={empty} /> : <>{empty}</>;
  return (
    <>
      <div class="scroll" tabIndex={0}>
        <table>
          <thead>
            <tr>
              {visibleColumns.map(([heading, , classes]) => (
                <th key={heading} class={classes}>
                  {heading || <span class="hidden">Actions</span>}
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {pageItems.map((row, index) => (
              <tr key={rowKey(row, index)}>
                {visibleColumns.map(([heading, cell, classes]) => (
                  <td key={heading} class={classes}>
                    {cell(row)}
                  </td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {pager}
    </>
  );
}

/** One page of items that are all in memory, and its pagination controls. */
export function usePaged<T>(items: T[], size: number): { pageItems: T[]; pager: ComponentChildren } {
  const [requestedPage, setPage] = useState(0);
  const page = Math.max(0, Math.min(requestedPage, Math.ceil(items.length / size) - 1));
  const [from, to] = [page * size, Math.min(items.length, (page + 1) * size)];
  const pager = items.length > size && (
    <div class="pager">
      <span class="muted">
        {count(from + 1)}–{count(to)} of {count(items.length)}
      </span>
      <button disabled={page === 0} onClick={() => setPage(page - 1)}>
        Previous
      </button>
      <button disabled={to === items.length} onClick={() => setPage(page + 1)}>
        Next
      </button>
    </div>
  );
  return { pageItems: items.slice(from, to), pager };
}

/** Pagination controls for a list that the API paginates. The token is the URL's `page` parameter. */
export function TokenPager({ next }: { next: string }) {
  const [page] = useParam("page");
  if (!page && !next) return null;
  return (
    <div class="pager">
      {page && (
        <a class="button" href={withParams({ page: null })}>
          First page
        </a>
      )}
      {next && (
        <a class="button" href={withParams({ page: next })} onClick={() => scrollTo(0, 0)}>
          Next page
        </a>
      )}
    </div>
  );
}

/** Names and values, with a search when there are many. */
export function Properties({ title, items }: { title: string; items: Dict<string> }) {
  const [search, setSearch] = useState("");
  const pairs = entries(items).sort(([a], [b]) => compare(a, b));
  if (pairs.length === 0) return null;
  return (
    <Card
      title={title}
      actions={
        pairs.length > 10 && <Search label={`Search ${title.toLowerCase()}`} value={search} onChange={setSearch} />
      }
    >
      <Table
        rows={pairs.filter((pair) => includes(search, ...pair))}
        rowKey={([name]) => name}
        empty="Nothing matches"
        columns={[
          ["Name", ([name]) => printable(name), "mono text"],
          ["Value", ([, value]) => printable(value), "mono text"],
        ]}
      />
    </Card>
  );
}

/** Chooses a namespace. It is hidden in a cluster that has only the default one. */
export function NamespaceSelect({
  value,
  onChange,
  includeAll = true,
}: {
  value: string;
  onChange: (value: string) => void;
  includeAll?: boolean;
}) {
  const names = useList<{ Name: string }>("/v1/namespaces").data?.map((namespace) => namespace.Name) ?? [];
  if (names.every((name) => name === "default") && ["*", "default"].includes(value)) return null;
  return (
    <Select
      label="Namespace"
      value={value}
      onChange={onChange}
      options={includeAll ? [["*", "All namespaces"], ...names] : names}
    />
  );
}
