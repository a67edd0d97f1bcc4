// The Data page: a table's rows a page at a time, with filters and editing.

import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { ChevronLeft, ChevronRight, FileUp, History, Pencil, Plus, Table2 } from "lucide-react";
import { useState, type FormEvent } from "react";
import { chooseTable, readable, useCatalog, type Table } from "../../api/catalog";
import type { Value } from "../../api/json";
import { query, useRecords } from "../../api/query";
import { count } from "../../format";
import { chooseFile } from "../../shell/FileDrop";
import { useRoute } from "../../shell/route";
import { containing, Parameters, quoteName } from "../../sql/text";
import { kindOf } from "../../sql/values";
import { Button, Chip, PageHead } from "../../ui/controls";
import { Grid, type Sort } from "../../ui/Grid";
import { Empty, Loaded } from "../../ui/states";
import { TablePicker } from "../../ui/TablePicker";
import { RowEditor } from "./RowEditor";
import { RowHistory } from "./RowHistory";
import "./data.css";

const PAGE_ROWS = 200;
const OPERATORS = ["contains", "=", "<>", "<", "<=", ">", ">=", "IS NULL", "IS NOT NULL"];

interface Filter {
  column: string;
  operator: string;
  value: string;
}

export default function DataPage() {
  const name = useRoute().params.get("table");
  return (
    <>
      <PageHead title="Data">
        <Button className="push" icon={FileUp} onClick={chooseFile}>
          Import a file
        </Button>
      </PageHead>
      <Loaded query={useCatalog()}>
        {({ tables }) => {
          const table = chooseTable(tables, name);
          if (table && name !== null && table.sql !== name)
            return <Empty icon={Table2} title={`There is no table ${name} that you can read`} />;
          if (!table)
            return (
              <Empty icon={Table2} title="There are no tables that you can read">
                Drop a CSV, NDJSON or Parquet file here to make one.
              </Empty>
            );
          return (
            <div className="split">
              <TablePicker page="data" tables={tables} chosen={table} />
              <TableRows key={`${table.oid} ${table.columns.map(({ name }) => name)}`} table={table} />
            </div>
          );
        }}
      </Loaded>
    </>
  );
}

/** An order for a table without a key. Without one, pages would repeat some rows and miss others. */
function stableOrder(table: Table): string[] {
  const columns = readable(table).map(
    ({ name, type }) => quoteName(name) + (["number", "time"].includes(kindOf(type)) ? "" : "::text"),
  );
  return table.engine === "view" || !table.may.select ? columns : [...columns.slice(0, 1), "tableoid", "ctid"];
}

function TableRows({ table }: { table: Table }) {
  const [filters, setFilters] = useState<Filter[]>([]);
  const [sort, setSort] = useState<Sort>();
  const [page, setPage] = useState(0);
  const [selected, setSelected] = useState<number>();
  const [editing, setEditing] = useState<{ key?: Value[] }>();
  const [historyKey, setHistoryKey] = useState<Value[]>();
  const names = readable(table).map(({ name }) => name);
  const parameters = new Parameters();
  const conditions = filters.map(({ column, operator, value }) =>
    operator === "contains"
      ? `${quoteName(column)}::text ILIKE ${parameters.add(containing(value))}`
      : `${quoteName(column)} ${operator} ${operator.startsWith("IS") ? "" : parameters.add(value)}`,
  );
  const from = `FROM ${table.sql} WHERE ${conditions.join(" AND ") || "true"}`;
  const key = table.key.every((name) => names.includes(name)) ? table.key : [];
  const order = [
    ...(sort ? [`${sort.column + 1}${sort.isDescending ? " DESC" : ""}`] : []),
    ...(key.length ? key.map(quoteName) : stableOrder(table)),
  ];
  // The key comes once more as text, because JSON does not keep every value exactly.
  const list = [...names.map(quoteName), ...key.map((name) => `${quoteName(name)}::text AS "#key"`)];
  const statement = {
    sql: `SELECT ${list.join(", ")} ${from} ${order.length ? `ORDER BY ${order.join(", ")}` : ""} LIMIT ${PAGE_ROWS} OFFSET ${page * PAGE_ROWS}`,
    params: parameters.values,
  };
  const result = useQuery({
    queryKey: ["rows", statement],
    async queryFn({ signal }) {
      const { columns, rows } = await query(statement, signal);
      return { columns: columns.slice(0, names.length), rows };
    },
    placeholderData: keepPreviousData,
  });
  const total = useRecords<{ count: number }>({ sql: `SELECT count(*) ${from}`, params: parameters.values }).data?.[0]
    ?.count;
  const rows = result.data?.rows ?? [];
  const mayEdit = key.length > 0 && (table.may.update || table.may.delete);
  // The times and roles of versions need the right to read every column.
  const hasHistory = table.isVersioned && names.length === table.columns.length;
  const keyOf = (row: number) => rows[row]!.slice(names.length);
  const edit = (row: number) => setEditing({ key: keyOf(row) });
  const showHistory = (row: number) => setHistoryKey(keyOf(row));
  const turnTo = (page: number) => (setPage(page), setSelected(undefined));
  const filterBy = (filters: Filter[]) => (setFilters(filters), turnTo(0));

  function addFilter(event: FormEvent<HTMLFormElement>) {
    event.preventDefault();
    filterBy([...filters, Object.fromEntries(new FormData(event.currentTarget)) as unknown as Filter]);
  }

  return (
    <div className="fill">
      <form className="toolbar filter" onSubmit={addFilter}>
        <select name="column" aria-label="Column">
          {names.map((name) => (
            <option key={name} value={name}>
              {name}
            </option>
          ))}
        </select>
        <select name="operator" aria-label="Comparison">
          {OPERATORS.map((operator) => (
            <option key={operator}>{operator}</option>
          ))}
        </select>
        <input name="value" aria-label="Value" placeholder="Value" />
        <Button type="submit">Filter</Button>
        {filters.map((filter, at) => (
          <Chip
            key={at}
            text={`${filter.column} ${filter.operator} ${filter.operator.startsWith("IS") ? "" : filter.value}`}
            onRemove={() => filterBy(filters.toSpliced(at, 1))}
          />
        ))}
        <span className="row push">
          {hasHistory && (
            <Button icon={History} disabled={!rows[selected ?? -1]} onClick={() => showHistory(selected!)}>
              History
            </Button>
          )}
          {mayEdit && (
            <Button icon={Pencil} disabled={!rows[selected ?? -1]} onClick={() => edit(selected!)}>
              Edit
            </Button>
          )}
          {table.may.insert && (
            <Button icon={Plus} onClick={() => setEditing({})}>
              New row
            </Button>
          )}
        </span>
      </form>
      <Loaded query={result}>
        {({ columns }) =>
          rows.length === 0 ? (
            <Empty icon={Table2} title={filters.length ? "No row passes the filters" : "No rows"} />
          ) : (
            <Grid
              key={`${page} ${filters.length}`}
              label={`Rows of ${table.label}`}
              columns={columns}
              rows={rows}
              first={page * PAGE_ROWS + 1}
              sort={sort}
              onSort={(sort) => (setSort(sort), turnTo(0))}
              onSelect={setSelected}
              onOpen={mayEdit ? edit : hasHistory ? showHistory : undefined}
            />
          )
        }
      </Loaded>
      <div className="toolbar pager muted">
        <span role="status">
          {rows.length > 0 &&
            `Rows ${count(page * PAGE_ROWS + 1)} to ${count(page * PAGE_ROWS + rows.length)}${total === undefined ? "" : ` of ${count(total)}`}`}
        </span>
        {table.may.update && key.length === 0 && <small>Editing needs a primary key.</small>}
        <Button
          className="push"
          variant="ghost"
          icon={ChevronLeft}
          label="Previous page"
          disabled={page === 0}
          onClick={() => turnTo(page - 1)}
        />
        <Button
          variant="ghost"
          icon={ChevronRight}
          label="Next page"
          disabled={rows.length < PAGE_ROWS || total === (page + 1) * PAGE_ROWS}
          onClick={() => turnTo(page + 1)}
        />
      </div>
      {editing && <RowEditor table={table} rowKey={editing.key} onClose={() => setEditing(undefined)} />}
      {historyKey && <RowHistory table={table} rowKey={historyKey} onClose={() => setHistoryKey(undefined)} />}
    </div>
  );
}
