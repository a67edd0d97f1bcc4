// A chart of a result. The types choose the first settings: lines over time, bars over texts, and points over numbers.

import {
  BarController,
  BarElement,
  CategoryScale,
  Chart as ChartJs,
  LinearScale,
  LineController,
  LineElement,
  PointElement,
  ScatterController,
  Tooltip,
} from "chart.js";
import { useEffect, useMemo, useRef, useState } from "react";
import type { Value } from "../../api/json";
import type { Rows } from "../../api/query";
import { count, cut, parseTime, sum } from "../../format";
import { colour, theme } from "../../shell/theme";
import { kindOf, valueSummary } from "../../sql/values";
import { useStore } from "../../store";
import { Choice, Segments } from "../../ui/controls";

ChartJs.register(
  BarController,
  BarElement,
  CategoryScale,
  LinearScale,
  LineController,
  LineElement,
  PointElement,
  ScatterController,
  Tooltip,
);

const TYPES = { Bars: "bar", Line: "line", Points: "scatter" } as const;
const [BARS_MAX, POINTS_MAX] = [60, 10_000];

/** `x` and `y` are positions of columns. A `y` of -1 counts rows. */
interface Settings {
  type: keyof typeof TYPES;
  x: number;
  y: number;
  isAverage: boolean;
}

function suggest({ columns }: Rows): Settings {
  const of = (kind: string) => columns.flatMap(({ type }, at) => (kindOf(type) === kind ? [at] : []));
  const isId = (at: number) =>
    Number(/(^|[\W_])(id|Id|ID)$|[a-z](Id|ID)$|^(lat|lon|lng|latitude|longitude)$/.test(columns[at]!.name));
  const numbers = of("number").sort((a, b) => isId(a) - isId(b));
  const x = of("time")[0] ?? of("text")[0] ?? of("boolean")[0] ?? of("number")[0] ?? 0;
  const y = numbers.find((at) => at !== x) ?? -1;
  return {
    x,
    y,
    isAverage: false,
    type: of("time").includes(x) ? "Line" : numbers.includes(x) && y >= 0 ? "Points" : "Bars",
  };
}

function seriesOf({ columns, rows }: Rows, { type, x, y, isAverage }: Settings) {
  const kind = kindOf(columns[x]!.type);
  const isContinuous = type !== "Bars" && (kind === "time" || kind === "number");
  const keyOf = (value: Value) =>
    !isContinuous ? valueSummary(value, kind) : kind === "time" ? parseTime(String(value)) : Number(value ?? NaN);
  let points = rows
    .map((row) => ({ x: keyOf(row[x]!), y: y < 0 ? 1 : Number(row[y] ?? NaN) }))
    .filter((point) => Number.isFinite(point.y) && !Number.isNaN(point.x));
  const groups = Map.groupBy(points, (point) => point.x);
  const isGrouped = groups.size < points.length && (type !== "Points" || y < 0);
  if (isGrouped)
    points = [...groups].map(([x, group]) => ({
      x,
      y: sum(group.map((point) => point.y)) / (isAverage && y >= 0 ? group.length : 1),
    }));
  let remark = "";
  if (isContinuous) {
    const step = Math.ceil(points.length / POINTS_MAX);
    points = points.sort((a, b) => Number(a.x) - Number(b.x)).filter((_, at) => at % step === 0);
    if (step > 1) remark = `One of every ${step} points is drawn.`;
  } else if (points.length > BARS_MAX) {
    remark = `The largest ${BARS_MAX} of ${count(points.length)} are drawn.`;
    points = points.sort((a, b) => b.y - a.y).slice(0, BARS_MAX);
  }
  return { points, isContinuous, isTime: isContinuous && kind === "time", isGrouped, remark };
}

export default function Chart({ columns, rows }: Rows) {
  const [settings, setSettings] = useState(() => suggest({ columns, rows }));
  const series = useMemo(() => seriesOf({ columns, rows }, settings), [columns, rows, settings]);
  const canvas = useRef<HTMLCanvasElement>(null);
  const shownTheme = useStore(theme);
  const change = (part: Partial<Settings>) => setSettings({ ...settings, ...part });
  const measures = [-1, ...columns.flatMap(({ type }, at) => (kindOf(type) === "number" ? [at] : []))];
  const nameOf = (at: number) => columns[at]?.name ?? "number of rows";

  useEffect(() => {
    const { points, isContinuous, isTime } = series;
    const [ink, line, accent] = [colour("muted"), colour("line"), colour("indigo")];
    ChartJs.defaults.font.family = "Inter, system-ui, sans-serif";
    const days = (Number(points.at(-1)?.x) - Number(points[0]?.x)) / 86400e3;
    const time = (ms: number) => new Date(ms).toISOString().replace("T", " ");
    const xText = (value: number) =>
      isTime
        ? time(value).slice(0, days > 10 ? 10 : days > 0.01 ? 16 : 19)
        : isContinuous
          ? value.toLocaleString("en")
          : cut(String(points[value]?.x), 22);
    const axis = (text: string) => ({ title: { display: true, text, color: ink }, border: { display: false } });
    const chart = new ChartJs(canvas.current!, {
      type: TYPES[settings.type],
      data: {
        labels: isContinuous ? undefined : points.map(({ x }) => x),
        datasets: [
          {
            label: nameOf(settings.y),
            data: points,
            backgroundColor: accent,
            borderColor: accent,
            borderRadius: 3,
            maxBarThickness: 64,
            pointRadius: settings.type === "Line" && points.length > 60 ? 0 : 3,
          },
        ],
      },
      options: {
        animation: false,
        maintainAspectRatio: false,
        interaction: { mode: "nearest", intersect: false, axis: settings.type === "Points" ? "xy" : "x" },
        plugins: {
          tooltip: {
            displayColors: false,
            callbacks: { title: ([item]) => (isTime ? `${time(item!.parsed.x!).slice(0, 19)} UTC` : item!.label) },
          },
        },
        scales: {
          x: {
            ...axis(nameOf(settings.x)),
            type: isContinuous ? "linear" : "category",
            bounds: isTime ? "data" : "ticks",
            grid: { display: false },
            ticks: {
              color: ink,
              includeBounds: false,
              autoSkipPadding: isContinuous ? 16 : 3,
              callback: (value) => xText(Number(value)),
            },
          },
          y: { ...axis(nameOf(settings.y)), grid: { color: line }, ticks: { color: ink } },
        },
      },
    });
    return () => chart.destroy();
  }, [series, shownTheme]);

  return (
    <>
      <div className="toolbar">
        <Segments
          label="Kind of chart"
          options={["Bars", "Line", "Points"]}
          value={settings.type}
          onChange={(type) => change({ type })}
        />
        <Choice
          label="Show"
          options={measures.map(nameOf)}
          value={measures.indexOf(settings.y)}
          onChange={(at) => change({ y: measures[at]! })}
        />
        <Choice
          label="by"
          options={columns.map(({ name }) => name)}
          value={settings.x}
          onChange={(x) => change({ x })}
        />
        {series.isGrouped && settings.y >= 0 && (
          <Choice
            label="as"
            options={["sum", "average"]}
            value={Number(settings.isAverage)}
            onChange={(at) => change({ isAverage: at === 1 })}
          />
        )}
        <small className="muted push">{series.remark}</small>
      </div>
      <div className="chart">
        <div>
          <canvas
            ref={canvas}
            role="img"
            aria-label={`Chart of ${nameOf(settings.y)} by ${nameOf(settings.x)}, with ${series.points.length} values`}
          />
        </div>
      </div>
    </>
  );
}
