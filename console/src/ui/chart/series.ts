// The values of a chart. The server groups all rows, and sends only the groups that are drawn.

import type { Value } from "../../api/json";
import { queryTyped, type Column, type Rights, type Statement } from "../../api/query";
import { count } from "../../format";
import { inCatalog, Parameters } from "../../sql/text";
import { kindOf, sqlAsText, valueText } from "../../sql/values";
import { AGGREGATES, SERIES_MAX, type Period, type Settings } from "./settings";

/** A query that is run as a subquery, or rows that are sent as parameters. */
export type Source = { statement: Statement; rights?: Rights } | { rows: Value[][] };

export interface Picture {
  type: Settings["type"];
  xTitle: string;
  yTitle: string;
  /** The labels of a discrete axis. The `x` of a point is then a position in this list. */
  categories?: string[];
  /** The axis is continuous, in milliseconds since 1970. */
  isTime: boolean;
  series: { name: string; points: { x: number; y: number }[] }[];
  remark: string;
}

const [BARS_MAX, POINTS_MAX, PERIODS_MAX] = [60, 5000, 60];
const DAY_MS = 86400e3;
const PERIOD_MS = {
  second: 1e3,
  minute: 60e3,
  hour: 3600e3,
  day: DAY_MS,
  week: 7 * DAY_MS,
  month: 30 * DAY_MS,
  quarter: 91 * DAY_MS,
};

export const measureName = (columns: Column[], at: number) => columns[at]?.name ?? "number of rows";

/** Returns a function that writes times in UTC, without the parts that none of `times` needs. */
export function timeFormat(times: number[]) {
  const text = (ms: number) => new Date(ms).toISOString().replace("T", " ");
  const ZERO = "0000-01-01 00:00:00.000Z";
  const length = [4, 7, 10, 16, 19].find((end) => times.every((ms) => text(ms).endsWith(ZERO.slice(end)))) ?? 23;
  return (ms: number) => text(ms).slice(0, length - ZERO.length);
}

/** Returns a function that runs `head FROM source tail`. The source's columns are `c0`, `c1`, …, and sent rows have a number `n`. */
function reader(source: Source, columns: Column[], used: number[], signal: AbortSignal) {
  let from: Statement;
  if ("rows" in source) {
    const { add, values } = new Parameters();
    const arrays = used.map((at) => {
      const { type } = columns[at]!;
      const cast = ["number", "time"].includes(kindOf(type)) ? type : "text";
      return `${add(source.rows.map((row) => (row[at] === null ? null : valueText(row[at]))))}::text[]::${cast}[]`;
    });
    const calls = arrays.map((array) => `pg_catalog.unnest(${array})`);
    from = { sql: `ROWS FROM (${calls}) WITH ORDINALITY r (${used.map((at) => `c${at}`)}, n)`, params: values };
  } else from = { ...source.statement, sql: `(${source.statement.sql}\n) r (${columns.map((_, at) => `c${at}`)})` };
  const rights = "rights" in source ? source.rights : undefined;
  return async (head: string, tail: string) =>
    (await queryTyped({ ...from, sql: `${inCatalog(head)} FROM ${from.sql} ${inCatalog(tail)}` }, rights, signal)).rows;
}

const milliseconds = (time: string) => `(extract(epoch FROM ${time}) * 1000)::float8`;

/** The shortest period that gives few enough groups. */
async function choosePeriod(read: ReturnType<typeof reader>, time: string): Promise<Period> {
  const span = `${milliseconds(`max(${time})`)} - ${milliseconds(`min(${time})`)}`;
  const [times, spanMs] = (
    await read(`SELECT count(DISTINCT ${time}), ${span}`, `WHERE isfinite(${time})`)
  )[0] as number[];
  if (times! <= PERIODS_MAX) return "value";
  return (Object.entries(PERIOD_MS).find(([, ms]) => spanMs! / ms < PERIODS_MAX - 1)?.[0] ?? "year") as Period;
}

export async function fetchPicture(
  source: Source,
  columns: Column[],
  settings: Settings,
  signal: AbortSignal,
): Promise<Picture> {
  const { type, x, measures, split, aggregate } = settings;
  const read = reader(
    source,
    columns,
    [...new Set([x, split, ...measures])].filter((at) => at >= 0),
    signal,
  );
  const kind = kindOf(columns[x]!.type);
  const [isTime, isOrdered] = [kind === "time", kind === "time" || kind === "number"];
  const isContinuous = isOrdered && (type === "Line" || type === "Points");
  const isGrouped = type !== "Points" || !isContinuous;
  const time = columns[x]!.type.endsWith("with time zone") ? `c${x} AT TIME ZONE 'UTC'` : `c${x}::timestamp`;
  const asked = isTime && isGrouped ? settings.period : "value";
  const period = asked === "automatic" ? await choosePeriod(read, time) : asked;
  const key = isTime
    ? milliseconds(period === "value" ? time : `date_trunc('${period}', ${time})`)
    : isOrdered
      ? `c${x}`
      : sqlAsText(`c${x}`, columns[x]!.type);
  const values = measures.map((at) =>
    at < 0 ? "count(*)" : isGrouped ? `${AGGREGATES[aggregate]}(c${at})` : `c${at}`,
  );
  const groups = ["1", "2", ...(isGrouped ? [] : measures.filter((at) => at >= 0).map((at) => `c${at}`))];
  const splitsMax = Math.floor(SERIES_MAX / measures.length);
  const rows = (await read(
    `WITH groups AS (SELECT ${key} AS x, ${split < 0 ? "''::text" : sqlAsText(`c${split}`, columns[split]!.type)} AS s, count(*) AS size,
       ${"rows" in source ? "min(n)" : "0"} AS place, ${values.map((value, at) => `${value}::float8 AS y${at}`)}`,
    `WHERE ${isTime ? `isfinite(c${x})` : isContinuous ? `c${x} IS NOT NULL` : "true"} GROUP BY ${groups}),
     weighed AS (SELECT *, sum(abs(y0)) OVER (PARTITION BY x) AS x_weight, sum(abs(y0)) OVER (PARTITION BY s) AS s_weight FROM groups),
     ranked AS (SELECT *, dense_rank() OVER (ORDER BY s_weight DESC NULLS LAST, s) AS s_rank,
       ${isGrouped ? "dense_rank" : "row_number"}() OVER (ORDER BY ${isContinuous ? "x" : "x_weight DESC NULLS LAST, x"}) AS x_rank FROM weighed),
     counted AS (SELECT *, max(x_rank) OVER () AS xs, max(s_rank) OVER () AS splits, sum(size) OVER () AS total,
       max(size) OVER () AS largest FROM ranked)
     SELECT x, s, xs, splits, total::bigint, largest, ${measures.map((_, at) => `y${at}`)} FROM counted
     WHERE s_rank <= ${splitsMax} AND ${isContinuous ? `(x_rank - 1) % ((xs - 1) / ${POINTS_MAX} + 1) = 0` : `x_rank <= ${BARS_MAX}`}
     ORDER BY ${isOrdered ? "x" : "place, x_rank"}`,
  )) as [x: Value, split: string | null, xs: number, splits: number, total: number, largest: number, ...Value[]][];

  const [, , xs = 0, splits = 0, total = 0, largest = 0] = rows[0] ?? [];
  const keys = [...new Set(rows.map(([x]) => x))];
  const parts = [...Map.groupBy(rows, ([, part]) => part)].sort(([a], [b]) =>
    valueText(a).localeCompare(valueText(b), "en", { numeric: true }),
  );
  const names = measures.map((at) => measureName(columns, at));
  const remarks = [
    `From ${count(total)} ${total === 1 ? "row" : "rows"}.`,
    isContinuous && xs > POINTS_MAX && `One of every ${Math.ceil(xs / POINTS_MAX)} points is drawn.`,
    !isContinuous && xs > BARS_MAX && `The largest ${BARS_MAX} of ${count(xs)} groups are drawn.`,
    splits > splitsMax && `The largest ${splitsMax} of ${count(splits)} series are drawn.`,
  ];
  return {
    type,
    xTitle: columns[x]!.name + (period === "value" ? "" : `, per ${period}`),
    yTitle: names
      .map((name, at) => (isGrouped && largest > 1 && measures[at]! >= 0 ? `${aggregate} of ${name}` : name))
      .join(", "),
    isTime: isTime && isContinuous,
    categories: isContinuous
      ? undefined
      : isTime
        ? keys.map(Number).map(timeFormat(keys.map(Number)))
        : keys.map((key) => valueText(key)),
    series: parts.flatMap(([part, rows]) =>
      names.map((name, at) => ({
        name: split < 0 ? name : names.length > 1 ? `${valueText(part)}: ${name}` : valueText(part),
        points: rows
          .map((row) => ({ x: isContinuous ? Number(row[0]) : keys.indexOf(row[0]), y: Number(row[6 + at] ?? NaN) }))
          .filter(({ x, y }) => Number.isFinite(x + y))
          .sort((a, b) => a.x - b.x),
      })),
    ),
    remark: remarks.filter(Boolean).join(" "),
  };
}
