// Which pictures the columns of a result suggest, and the data for the map and the graph.

import type { Column, Rows } from "../../api/query";
import { parseGeometry } from "../../sql/geometry";
import { kindOf, valueSummary, valueText } from "../../sql/values";
import type { Edge, Vertex } from "../../ui/Network";
import type { Shape } from "../../ui/WorldMap";

export type ViewName = "Table" | "Chart" | "Map" | "Graph";
export const SHAPES_MAX = 20_000;
export const EDGES_MAX = 400;

const find = (columns: Column[], name: RegExp, kind?: string) =>
  columns.findIndex((column) => name.test(column.name) && (!kind || kindOf(column.type) === kind));
const both = (a: number, b: number) => (a >= 0 && b >= 0 ? [a, b] : undefined);
const one = (at: number) => (at >= 0 ? [at] : undefined);

/** A geometry, or longitude and latitude. */
const mapColumns = (columns: Column[]) =>
  one(find(columns, /^/, "geometry")) ??
  both(find(columns, /^(lon|lng|long|longitude)$/i, "number"), find(columns, /^(lat|latitude)$/i, "number"));

/** The two ends of an edge, or a path. */
const graphColumns = (columns: Column[]) =>
  both(find(columns, /^(source|src|from|parent)(_|$)/i), find(columns, /^(target|destination|dst|to|child)(_|$)/i)) ??
  one(find(columns, /^(path|vertices)$/i, "array"));

export function viewsOf({ columns, rows }: Rows): ViewName[] {
  const views: ViewName[] = ["Table"];
  if (rows.length === 0) return views;
  if (columns.some(({ type }) => ["number", "time", "text", "boolean"].includes(kindOf(type)))) views.push("Chart");
  if (mapColumns(columns)) views.push("Map");
  if (graphColumns(columns)) views.push("Graph");
  return views;
}

export function shapesOf({ columns, rows }: Rows): Shape[] {
  const places = mapColumns(columns)!;
  const label = find(columns, /^/, "text");
  return rows.slice(0, SHAPES_MAX).flatMap((row, at) => {
    const values = places.map((column) => row[column]);
    if (values.includes(null)) return [];
    const geometry =
      values.length === 2
        ? { type: "Point" as const, coordinates: values.map(Number) }
        : parseGeometry(String(values[0]));
    return geometry ? [{ geometry, label: label < 0 ? `Row ${at + 1}` : valueSummary(row[label]) }] : [];
  });
}

export function networkOf({ columns, rows }: Rows): { vertices: Vertex[]; edges: Edge[] } {
  const ends = graphColumns(columns)!;
  const paths = rows
    .slice(0, EDGES_MAX)
    .map((row) => ends.flatMap((column) => row[column] ?? []).map((value) => valueText(value)));
  const edges = paths
    .flatMap((path) => path.slice(1).map((target, at) => ({ source: path[at]!, target })))
    .slice(0, 2 * EDGES_MAX);
  const targets = new Set(edges.map(({ target }) => target));
  const ids = new Set(edges.flatMap(({ source, target }) => [source, target]));
  return { edges, vertices: [...ids].map((id) => ({ id, label: id, hue: "indigo", isFilled: targets.has(id) })) };
}
