// A result as a table, and as a chart, a map or a graph where its columns suggest one.

import { ChartColumn, Download, Map as MapIcon, Table2, Waypoints } from "lucide-react";
import { lazy, Suspense, useMemo, useState, type ReactNode } from "react";
import type { Value } from "../../api/json";
import type { Rows } from "../../api/query";
import { count } from "../../format";
import { kindOf, valueText } from "../../sql/values";
import type { Source } from "../../ui/chart/series";
import { restoreSettings } from "../../ui/chart/settings";
import { Button, Segments } from "../../ui/controls";
import { download } from "../../ui/download";
import { Grid, type Sort } from "../../ui/Grid";
import { Empty, Loading, Note } from "../../ui/states";
import { useDraft } from "./DraftEditor";
import { EDGES_MAX, networkOf, SHAPES_MAX, shapesOf, viewsOf, type ViewName } from "./views";

const Chart = lazy(() => import("../../ui/chart/Chart"));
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
  source,
  extra,
  warning,
}: {
  result: Rows;
  status: string;
  /** Gives the source of a chart for the rows in their shown order, unless rows are missing that cannot be read again. */
  source(rows: Value[][]): Source | undefined;
  extra?: ReactNode;
  /** Says that rows are missing. A chart has all rows, so it is shown without this. */
  warning?: ReactNode;
}) {
  const views = useMemo(() => viewsOf(result), [result]);
  const [{ chart }, editDraft] = useDraft();
  const [settings, setSettings] = useState(() => restoreSettings(chart, result.columns));
  // Empty settings ask for any chart. Those of another query's columns do not.
  const wantsChart = settings || JSON.stringify(chart) === "{}";
  const [view, setView] = useState<ViewName>(wantsChart && views.includes("Chart") ? "Chart" : "Table");
  const showAs = (view: ViewName) => (
    setView(view),
    editDraft({ chart: view === "Chart" ? (settings ?? {}) : undefined })
  );
  const [sort, setSort] = useState<Sort>();
  const shown = useMemo(() => (sort ? { ...result, rows: sorted(result, sort) } : result), [result, sort]);
  const shapes = useMemo(() => view === "Map" && shapesOf(result), [result, view]);
  const network = useMemo(() => view === "Graph" && networkOf(result), [result, view]);
  const charted = source(shown.rows);
  const rowsMax = shapes ? SHAPES_MAX : network ? EDGES_MAX : Infinity;
  return (
    <>
      <div className="toolbar">
        <Segments label="Show as" options={views} icons={ICONS} value={view} onChange={showAs} />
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
      {view !== "Chart" && warning}
      <Suspense fallback={<Loading />}>
        {view === "Table" &&
          (result.rows.length > 0 ? (
            <Grid label="Result" {...shown} sort={sort} onSort={setSort} />
          ) : (
            <Empty title="No rows">The statement ran, and nothing matched.</Empty>
          ))}
        {view === "Chart" &&
          (charted ? (
            <Chart
              sample={shown}
              source={charted}
              settings={settings}
              onChange={(chart) => (setSettings(chart), editDraft({ chart }))}
            />
          ) : (
            <Empty title="The console has only a part of the rows">
              Run the query alone for a chart of all its rows.
            </Empty>
          ))}
        {shapes && <WorldMap shapes={shapes} />}
        {network && <Network {...network} />}
      </Suspense>
    </>
  );
}
