// A result as a table, and as a chart, a map or a graph where its columns suggest one.

import { ChartColumn, Download, Map as MapIcon, Table2, Waypoints } from "lucide-react";
import { lazy, Suspense, useMemo, useState, type ReactNode } from "react";
import type { Value } from "../../api/json";
import type { Rows } from "../../api/query";
import { count } from "../../format";
import { kindOf, valueText } from "../../sql/values";
import { Button, Segments } from "../../ui/controls";
import { Grid, type Sort } from "../../ui/Grid";
import { Empty, Loading, Note } from "../../ui/states";
import { download } from "./download";
import { EDGES_MAX, networkOf, SHAPES_MAX, shapesOf, viewsOf, type ViewName } from "./views";

const Chart = lazy(() => import("./Chart"));
const WorldMap = lazy(() => import("../../ui/WorldMap"));
const Network = lazy(() => import("../../ui/Network"));
const ICONS = { Table: Table2, Chart: ChartColumn, Map: MapIcon, Graph: Waypoints };

/** NULL sorts last, as in SQL. */
function sorted({ columns, rows }: Rows, { column, isDescending }: Sort): Value[][] {
  const isNumber = kindOf(columns[column]!.type) === "number";
  const keyOf = (value: Value) =>
    value === null ? null : typeof value === "bigint" ? value : isNumber ? Number(value) : valueText(value);
  const keyed = rows.map((row) => ({ row, key: keyOf(row[column]!) }));
  keyed.sort(
    ({ key: a }, { key: b }) => (a === b ? 0 : a === null ? 1 : b === null || a < b ? -1 : 1) * (isDescending ? -1 : 1),
  );
  return keyed.map(({ row }) => row);
}

export function ResultView({
  result,
  status,
  firstView,
  extra,
}: {
  result: Rows;
  status: string;
  firstView?: ViewName;
  extra?: ReactNode;
}) {
  const views = useMemo(() => viewsOf(result), [result]);
  const [view, setView] = useState(firstView && views.includes(firstView) ? firstView : "Table");
  const [sort, setSort] = useState<Sort>();
  const shown = useMemo(() => (sort ? { ...result, rows: sorted(result, sort) } : result), [result, sort]);
  const shapes = useMemo(() => view === "Map" && shapesOf(result), [result, view]);
  const network = useMemo(() => view === "Graph" && networkOf(result), [result, view]);
  const rowsMax = shapes ? SHAPES_MAX : network ? EDGES_MAX : Infinity;
  return (
    <>
      <div className="toolbar">
        <Segments label="Show as" options={views} icons={ICONS} value={view} onChange={setView} />
        {extra}
        <span className="muted" role="status">
          {status}
        </span>
        <span className="row push">
          <Button variant="ghost" isSmall icon={Download} label="Export as CSV" onClick={() => download(shown, "csv")}>
            CSV
          </Button>
          <Button
            variant="ghost"
            isSmall
            icon={Download}
            label="Export as JSON"
            onClick={() => download(shown, "json")}
          >
            JSON
          </Button>
        </span>
      </div>
      {result.rows.length > rowsMax && <Note>Only the first {count(rowsMax)} rows are drawn.</Note>}
      <Suspense fallback={<Loading />}>
        {view === "Table" &&
          (result.rows.length > 0 ? (
            <Grid label="Result" {...shown} sort={sort} onSort={setSort} />
          ) : (
            <Empty title="No rows">The statement ran, and nothing matched.</Empty>
          ))}
        {view === "Chart" && <Chart {...shown} />}
        {shapes && <WorldMap shapes={shapes} />}
        {network && <Network {...network} />}
      </Suspense>
    </>
  );
}
