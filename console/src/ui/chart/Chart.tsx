// A chart of a result or a table, with its settings and exports.

import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { Download } from "lucide-react";
import { useEffect, useId, useMemo, useRef } from "react";
import type { Rows } from "../../api/query";
import { sum } from "../../format";
import { theme } from "../../shell/theme";
import { kindOf } from "../../sql/values";
import { useStore } from "../../store";
import { Button, Chip, Choice, Segments } from "../controls";
import { download, saveFile } from "../download";
import { ErrorNote, Loading } from "../states";
import { draw, xFormat } from "./draw";
import { fetchPicture, measureName, type Picture, type Source } from "./series";
import { AGGREGATES, dimensionsOf, PERIODS, positionsOf, SERIES_MAX, suggest, TYPES, type Settings } from "./settings";

interface Props {
  /** The columns of the source, and at least its first rows. */
  sample: Rows;
  source: Source;
  /** Without settings, the sample suggests some. */
  settings?: Settings;
  onChange(settings: Settings): void;
}

function valuesOf(picture: Picture): Rows {
  const xText = xFormat(picture);
  return {
    columns: [picture.xTitle, "series", "value"].map((name) => ({ name, type: "text" })),
    rows: picture.series.flatMap(({ name, points }) => points.map(({ x, y }) => [xText(x), name, y])),
  };
}

export default function Chart({ sample, source, settings: chosen, onChange }: Props) {
  const { columns } = sample;
  const settings = useMemo(() => chosen ?? suggest(sample), [chosen, sample]);
  const {
    data: picture,
    error,
    refetch,
    isFetching,
  } = useQuery({
    queryKey: ["chart", useId(), "statement" in source && source.statement, settings],
    queryFn: ({ signal }) => fetchPicture(source, columns, settings, signal),
    placeholderData: keepPreviousData,
    gcTime: 0,
  });
  const canvas = useRef<HTMLCanvasElement>(null);
  const shownTheme = useStore(theme);
  useEffect(() => {
    const chart = picture && draw(canvas.current!, picture);
    return () => chart?.destroy();
  }, [picture, shownTheme]);

  const { type, x, measures, split, aggregate, period } = settings;
  const change = (part: Partial<Settings>) =>
    onChange({ ...settings, ...part, names: columns.map(({ name }) => name) });
  const numbers = positionsOf(columns, "number");
  const unused = numbers.filter((at) => !measures.includes(at));
  const aggregates = Object.keys(AGGREGATES) as Settings["aggregate"][];
  const kind = kindOf(columns[x]!.type);
  const isGrouped = type !== "Points" || !["time", "number"].includes(kind);
  const choice = (label: string, positions: number[], value: number, use: (at: number) => void, none = "") => (
    <Choice
      label={label}
      options={positions.map((at) => columns[at]?.name ?? none)}
      value={positions.indexOf(value)}
      onChange={(at) => use(positions[at]!)}
    />
  );

  return (
    <>
      <div className="toolbar chart-settings">
        {choice(
          "Show",
          [-1, ...numbers],
          measures[0]!,
          (at) => change({ measures: [...new Set(measures.with(0, at))] }),
          "number of rows",
        )}
        {measures.slice(1).map((at) => (
          <Chip
            key={at}
            text={measureName(columns, at)}
            onRemove={() => change({ measures: measures.filter((other) => other !== at) })}
          />
        ))}
        {unused.length > 0 &&
          measures.length < SERIES_MAX &&
          choice("and", [-1, ...unused], -1, (at) => change({ measures: [...measures, at] }), "–")}
        {isGrouped && measures.some((at) => at >= 0) && (
          <Choice
            label="as"
            options={aggregates}
            value={aggregates.indexOf(aggregate)}
            onChange={(at) => change({ aggregate: aggregates[at]! })}
          />
        )}
        {choice("by", dimensionsOf(columns), x, (x) => change({ x }))}
        {isGrouped && kind === "time" && (
          <Choice
            label="per"
            options={PERIODS}
            value={PERIODS.indexOf(period)}
            onChange={(at) => change({ period: PERIODS[at]! })}
          />
        )}
        {choice("split by", [-1, ...dimensionsOf(columns)], split, (split) => change({ split }), "–")}
      </div>
      <ErrorNote error={error} onRetry={refetch} />
      {picture ? (
        <div className="chart" aria-busy={isFetching}>
          <div>
            <canvas
              ref={canvas}
              role="img"
              aria-label={`Chart of ${picture.yTitle} by ${picture.xTitle}, with ${sum(picture.series.map(({ points }) => points.length))} values in ${picture.series.length} series`}
            />
          </div>
        </div>
      ) : (
        !error && <Loading />
      )}
      <div className="toolbar pager">
        <Segments label="Kind of chart" options={TYPES} value={type} onChange={(type) => change({ type })} />
        <small className="muted">{picture?.remark}</small>
        {picture && (
          <span className="row push">
            <Button variant="ghost" isSmall icon={Download} onClick={() => download(valuesOf(picture), "csv")}>
              Values
            </Button>
            <Button
              variant="ghost"
              isSmall
              icon={Download}
              onClick={() => canvas.current!.toBlob((blob) => saveFile(blob!, "chart.png"))}
            >
              Picture
            </Button>
          </span>
        )}
      </div>
    </>
  );
}
