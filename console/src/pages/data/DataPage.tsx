// The Data page: a table's rows a page at a time or as a chart, with filters and editing. The address holds what is shown.

import { keepPreviousData, useMutation, useQuery } from "@tanstack/react-query";
import {
  ChartColumn,
  ChevronLeft,
  ChevronRight,
  Download,
  FileUp,
  History,
  Pencil,
  Plus,
  Sigma,
  SquareTerminal,
  Table2,
} from "lucide-react";
import { lazy, Suspense, useState } from "react";
import { chooseTable, columnAsText, readable, useCatalog, type Table } from "../../api/catalog";
import type { Value } from "../../api/json";
import { query, queryCsv, useRecords } from "../../api/query";
import { count } from "../../format";
import { chooseFile } from "../../shell/FileDrop";
import { amend, jsonParam, listParam, useRoute } from "../../shell/route";
import { ShareButton } from "../../shell/ShareButton";
import { Parameters, quoteName } from "../../sql/text";
import { kindOf } from "../../sql/values";
import { dimensionsOf, restoreSettings } from "../../ui/chart/settings";
import { Button, PageHead, Segments } from "../../ui/controls";
import { forSpreadsheet, saveFile } from "../../ui/download";
import { Grid, type Sort } from "../../ui/Grid";
import { DialogButton } from "../../ui/StatementDialog";
import { Empty, ErrorNote, Loaded, Loading, Note } from "../../ui/states";
import { TablePicker } from "../../ui/TablePicker";
import { openIn } from "../query/tabs";
import { CellEditor } from "./CellEditor";
import { areFilters, conditionOf, FilterForm } from "./filters";
import { Profile } from "./Profile";
import { RowEditor } from "./RowEditor";
import { RowHistory } from "./RowHistory";
import "./data.css";

const Chart = lazy(() => import("../../ui/chart/Chart"));

const PAGE_ROWS = 200;

export default function DataPage() {
  const name = useRoute().params.get("table");
  const catalog = useCatalog();
  const table = chooseTable(catalog.data?.tables ?? [], name);
  return (
    <>
      <PageHead title="Data">
        <span className="push" />
        <ShareButton page="data" params={{ table: name ?? table?.sql }} />
        <Button icon={FileUp} onClick={chooseFile}>
          Import a file
        </Button>
      </PageHead>
      <Loaded query={catalog}>
        {({ tables }) => {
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
  const columns = readable(table).map(({ name, type }) =>
    ["number", "time"].includes(kindOf(type)) ? quoteName(name) : columnAsText(table, name),
  );
  return table.engine === "view" || !table.may.select ? columns : [...columns.slice(0, 1), "tableoid", "ctid"];
}

function TableRows({ table }: { table: Table }) {
  const { params } = useRoute();
  const [selected, setSelected] = useState<Value[]>();
  const [editing, setEditing] = useState<{ key?: Value[] }>();
  const [historyKey, setHistoryKey] = useState<Value[]>();
  const names = readable(table).map(({ name }) => name);
  const [asked, chart] = [jsonParam(params, "filters"), jsonParam(params, "chart")];
  const filters = areFilters(asked) ? asked : [];
  const sorted = names.indexOf(params.get("sort") ?? "");
  const sort = sorted < 0 ? undefined : { column: sorted, isDescending: params.get("order") === "descending" };
  const page = Math.max(1, Number(params.get("page")) | 0) - 1;
  const hasChart = dimensionsOf(readable(table)).length > 0;
  const view = hasChart && params.get("view") === "Chart" ? "Chart" : "Rows";
  const parameters = new Parameters();
  const conditions = filters.map((filter) => conditionOf(table, filter, parameters));
  const from = `FROM ${table.sql}${filters.length ? `\nWHERE ${conditions.join("\n  AND ")}` : ""}`;
  const key = table.key.every((name) => names.includes(name)) ? table.key : [];
  const order = [
    ...(sort ? [`${quoteName(names[sort.column]!)}${sort.isDescending ? " DESC" : ""}`] : []),
    ...(key.length ? key.map(quoteName) : stableOrder(table)),
  ];
  // The key comes once more as text, because JSON does not keep every value exactly.
  const list = [...names.map(quoteName), ...key.map((name) => `${columnAsText(table, name)} AS "#key"`)];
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
  const keyOf = (row: Value[]) => row.slice(names.length);
  const edit = (row: Value[]) => setEditing({ key: keyOf(row) });
  const showHistory = (row: Value[]) => setHistoryKey(keyOf(row));
  const open = mayEdit ? edit : hasHistory ? showHistory : undefined;
  const chosen = selected && rows.find((row) => keyOf(row).every((part, at) => part === keyOf(selected)[at]));
  const show: typeof amend = (part) => (setSelected(undefined), amend({ table: table.sql, page: undefined, ...part }));
  const turnTo = (page: number) => show({ page: String(page + 1) });
  const sortBy = (sort?: Sort) =>
    show({ sort: sort && names[sort.column], order: sort?.isDescending ? "descending" : undefined });
  const select = (rest = "") => ({
    sql: `SELECT ${names.map(quoteName).join(", ")}\n${from}${rest}`,
    params: parameters.values,
  });
  const orderBy = sort || key.length ? `\nORDER BY ${(key.length ? order : order.slice(0, 1)).join(", ")}` : "";
  const exporting = useMutation({
    mutationFn: async () =>
      saveFile(new Blob([forSpreadsheet(await queryCsv(select(orderBy)))], { type: "text/csv" }), `${table.name}.csv`),
  });

  function editorOf(row: number, at: number, onClose: () => void) {
    const column = readable(table)[at]!;
    if (key.length === 0 || !table.may.update || column.isGenerated) return undefined;
    return <CellEditor table={table} column={column} rowKey={keyOf(rows[row]!)} onClose={onClose} />;
  }

  return (
    <div className="fill">
      <div className="toolbar">
        {hasChart && (
          <Segments
            label="Show as"
            options={["Rows", "Chart"]}
            icons={{ Rows: Table2, Chart: ChartColumn }}
            value={view}
            onChange={(view) => show({ view })}
          />
        )}
        <DialogButton
          variant="ghost"
          icon={Sigma}
          label="Profile"
          dialog={(onClose) => (
            <Profile title={table.label} source={select()} isFiltered={filters.length > 0} onClose={onClose} />
          )}
        >
          <span className="wide-only">Profile</span>
        </DialogButton>
        <Button
          variant="ghost"
          icon={SquareTerminal}
          label="Open as SQL"
          onClick={() => openIn("query", { ...select(`${orderBy}\nLIMIT 1000`), readOnly: "generated" }, table.label)}
        >
          <span className="wide-only">Open as SQL</span>
        </Button>
        <Button
          variant="ghost"
          icon={Download}
          label="Export as CSV"
          isBusy={exporting.isPending}
          onClick={() => exporting.mutate()}
        >
          <span className="wide-only">Export as CSV</span>
        </Button>
        <span className="row push">
          {hasHistory && view === "Rows" && (
            <Button icon={History} label="History" disabled={!chosen} onClick={() => showHistory(chosen!)}>
              <span className="wide-only">History</span>
            </Button>
          )}
          {mayEdit && view === "Rows" && (
            <Button icon={Pencil} label="Edit" disabled={!chosen} onClick={() => edit(chosen!)}>
              <span className="wide-only">Edit</span>
            </Button>
          )}
          {table.may.insert && (
            <Button icon={Plus} label="New row" onClick={() => setEditing({})}>
              <span className="wide-only">New row</span>
            </Button>
          )}
        </span>
      </div>
      <FilterForm
        columns={readable(table)}
        filters={filters}
        onChange={(filters) => show({ filters: listParam(filters) })}
      />
      {params.has("filters") && !areFilters(asked) && (
        <Note hue="amber">The filters of this link are not valid, so all rows are shown.</Note>
      )}
      <ErrorNote error={exporting.error} />
      <Loaded query={result}>
        {({ columns }) =>
          rows.length === 0 ? (
            <Empty icon={Table2} title={filters.length ? "No row passes the filters" : "No rows"} />
          ) : view === "Chart" ? (
            <Suspense fallback={<Loading />}>
              <Chart
                sample={{ columns, rows }}
                source={{ statement: select() }}
                settings={restoreSettings(chart, columns)}
                onChange={(settings) => show({ chart: JSON.stringify(settings) })}
              />
            </Suspense>
          ) : (
            <Grid
              key={`${page} ${filters.length}`}
              label={`Rows of ${table.label}`}
              columns={columns}
              rows={rows}
              first={page * PAGE_ROWS + 1}
              sort={sort}
              onSort={sortBy}
              onSelect={(row) => setSelected(rows[row])}
              onOpen={open && ((row) => open(rows[row]!))}
              editorOf={editorOf}
            />
          )
        }
      </Loaded>
      {view === "Rows" && (
        <div className="toolbar pager muted">
          <span role="status">
            {rows.length > 0 &&
              `Rows ${count(page * PAGE_ROWS + 1)} to ${count(page * PAGE_ROWS + rows.length)}${total === undefined ? "" : ` of ${count(total)}`}`}
          </span>
          {table.may.update && (
            <small className="wide-only">
              {key.length ? "· Double-click a cell to edit it." : "· Editing needs a primary key."}
            </small>
          )}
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
      )}
      {editing && <RowEditor table={table} rowKey={editing.key} onClose={() => setEditing(undefined)} />}
      {historyKey && <RowHistory table={table} rowKey={historyKey} onClose={() => setHistoryKey(undefined)} />}
    </div>
  );
}
