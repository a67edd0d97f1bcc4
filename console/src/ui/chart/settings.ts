// What a chart shows. The types choose the first settings: lines over time, bars over texts, and points over numbers.

import type { Column, Rows } from "../../api/query";
import { kindOf } from "../../sql/values.ts";

export const TYPES = ["Bars", "Stacked", "Line", "Points"] as const;
export const AGGREGATES = { sum: "sum", average: "avg", minimum: "min", maximum: "max" } as const;
export const PERIODS = [
  "automatic",
  "value",
  "second",
  "minute",
  "hour",
  "day",
  "week",
  "month",
  "quarter",
  "year",
] as const;
export type Period = (typeof PERIODS)[number];

/** The number of colours that can be told apart. */
export const SERIES_MAX = 8;

/** Columns are named by their positions. */
export interface Settings {
  type: (typeof TYPES)[number];
  x: number;
  /** Each is a series. -1 counts rows. */
  measures: number[];
  /** Each value of this column is a series. -1 is no column. */
  split: number;
  aggregate: keyof typeof AGGREGATES;
  /** How times are grouped. */
  period: Period;
  /** The names of the columns for which the settings were chosen. */
  names?: string[];
}

export const positionsOf = (columns: Column[], ...kinds: string[]) =>
  columns.flatMap(({ type }, at) => (kinds.includes(kindOf(type)) ? [at] : []));

/** The columns by which rows can be grouped. */
export const dimensionsOf = (columns: Column[]) => positionsOf(columns, "number", "time", "text", "boolean");

/** The first settings for a result, of which `rows` may be only the beginning. */
export function suggest({ columns, rows }: Rows): Settings {
  const sample = rows.slice(0, 500);
  const distinct = (at: number) => new Set(sample.map((row) => row[at])).size;
  const repeats = (at: number) => distinct(at) > 1 && distinct(at) <= sample.length / 2;
  const isId = (at: number) =>
    Number(/(^|[\W_])(id|Id|ID)$|[a-z](Id|ID)$|^(lat|lon|lng|latitude|longitude)$/.test(columns[at]!.name));
  const numbers = positionsOf(columns, "number").sort((a, b) => isId(a) - isId(b));
  const [times, labels] = [positionsOf(columns, "time"), positionsOf(columns, "text", "boolean")];
  const x = times[0] ?? labels.find(repeats) ?? labels[0] ?? positionsOf(columns, "number")[0]!;
  const y = numbers.find((at) => at !== x) ?? -1;
  // A few distinct numbers, such as years, are groups and not measurements.
  const areGroups =
    sample.length <= 24 && distinct(x) === sample.length && sample.every((row) => Number.isInteger(Number(row[x])));
  return {
    type: times.includes(x) ? "Line" : numbers.includes(x) && y >= 0 && !areGroups ? "Points" : "Bars",
    x,
    measures: [y],
    split: labels.find((at) => at !== x && repeats(at) && distinct(at) <= SERIES_MAX) ?? -1,
    aggregate: "sum",
    period: "automatic",
  };
}

/** Stored settings for `columns`, which may have moved since. Returns nothing if one is missing, or the settings are not valid. */
export function restoreSettings(stored: unknown, columns: Column[]): Settings | undefined {
  const { names, x, measures, split, ...rest } = (stored ?? {}) as Settings;
  if (!Array.isArray(measures) || ![x, split, ...measures].every(Number.isInteger)) return undefined;
  const present = columns.map(({ name }) => name);
  function moved(at: number) {
    if (at < 0 || !names || names[at] === present[at]) return at;
    return present.includes(names[at]!) ? present.indexOf(names[at]!) : undefined;
  }
  const settings = { ...rest, names: present, x: moved(x), measures: measures.map(moved), split: moved(split) };
  return areSettings(settings, columns) ? settings : undefined;
}

/** Checks settings that come from an address, because they become part of a statement. */
function areSettings(value: unknown, columns: Column[]): value is Settings {
  const { type, x, measures, split, aggregate, period } = (value ?? {}) as Settings;
  return (
    TYPES.includes(type) &&
    PERIODS.includes(period) &&
    Object.keys(AGGREGATES).includes(aggregate) &&
    dimensionsOf(columns).includes(x) &&
    [-1, ...dimensionsOf(columns)].includes(split) &&
    Array.isArray(measures) &&
    measures.length > 0 &&
    measures.length <= SERIES_MAX &&
    measures.every((at) => [-1, ...positionsOf(columns, "number")].includes(at))
  );
}
