// Draws the series of a chart with Chart.js.

import {
  BarController,
  BarElement,
  CategoryScale,
  Chart,
  Legend,
  LinearScale,
  LineController,
  LineElement,
  PointElement,
  ScatterController,
  Tooltip,
  type Plugin,
} from "chart.js";
import { cut } from "../../format";
import { colour, hueAt } from "../../shell/theme";
import { timeFormat, type Picture } from "./series";
import { timeTicks } from "./ticks";

Chart.register(
  BarController,
  BarElement,
  CategoryScale,
  Legend,
  LinearScale,
  LineController,
  LineElement,
  PointElement,
  ScatterController,
  Tooltip,
);
Chart.defaults.font.family = "Inter, system-ui, sans-serif";

const CONTROLLERS = { Bars: "bar", Stacked: "bar", Line: "line", Points: "scatter" } as const;
const TICK_WIDTH = 90;

const xsOf = ({ series }: Picture) =>
  [...new Set(series.flatMap(({ points }) => points.map(({ x }) => x)))].sort((a, b) => a - b);

/** Returns a function that writes the `x` of a point. */
export const xFormat = (picture: Picture) =>
  picture.isTime ? timeFormat(xsOf(picture)) : (x: number) => picture.categories?.[x] ?? String(x);

/** An exported picture would otherwise be transparent. */
const background = (fillStyle: string): Plugin => ({
  id: "background",
  beforeDraw: ({ ctx, width, height }) => Object.assign(ctx, { fillStyle }).fillRect(0, 0, width, height),
});

export function draw(canvas: HTMLCanvasElement, picture: Picture) {
  const { type, series, categories, isTime } = picture;
  const [ink, xText] = [colour("muted"), xFormat(picture)];
  const axis = (text: string) => ({
    title: { display: true, text, color: ink },
    border: { display: false },
    stacked: type === "Stacked",
  });
  return new Chart(canvas, {
    type: CONTROLLERS[type],
    plugins: [background(colour("surface"))],
    data: {
      labels: categories,
      datasets: series.map(({ name, points }, at) => ({
        label: cut(name, 40),
        // A discrete axis places values by their position in the list, so a missing group needs an entry.
        data: categories?.map((_, x) => ({ x, y: points.find((point) => point.x === x)?.y ?? NaN })) ?? points,
        backgroundColor: colour(hueAt(at)),
        borderColor: colour(hueAt(at)),
        borderWidth: type === "Line" ? 2 : 0,
        borderRadius: type === "Stacked" ? 0 : 3,
        maxBarThickness: 64,
        pointRadius: type === "Line" && points.length > 60 ? 0 : 2.5,
      })),
    },
    options: {
      animation: false,
      locale: "en",
      maintainAspectRatio: false,
      layout: { padding: 8 },
      interaction: { mode: "nearest", intersect: false, axis: type === "Points" ? "xy" : "x" },
      plugins: {
        legend: {
          display: series.length > 1,
          align: "end",
          labels: { color: ink, usePointStyle: true, boxHeight: 7, boxWidth: 7 },
        },
        tooltip: { displayColors: series.length > 1, callbacks: { title: ([item]) => xText(item!.parsed.x!) } },
      },
      scales: {
        x: {
          ...axis(picture.xTitle),
          type: categories ? "category" : "linear",
          bounds: isTime ? "data" : "ticks",
          grid: { display: false },
          afterBuildTicks(scale) {
            if (isTime)
              scale.ticks = timeTicks(xsOf(picture), scale.chart.width / TICK_WIDTH).map((value) => ({ value }));
          },
          ticks: {
            color: ink,
            maxRotation: categories ? 60 : 0,
            autoSkipPadding: categories ? 3 : 16,
            callback: (value, _, ticks) =>
              cut((isTime ? timeFormat(ticks.map(({ value }) => value)) : xText)(Number(value)), 24),
          },
        },
        y: { ...axis(picture.yTitle), grid: { color: colour("line") }, ticks: { color: ink } },
      },
    },
  });
}
