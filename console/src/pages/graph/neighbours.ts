// Reads vertices and their neighbours. An edge is joined to the vertex at its far end, so hidden vertices are never reached.

import { columnAsText, readable } from "../../api/catalog";
import type { Value } from "../../api/json";
import { query } from "../../api/query";
import { sum } from "../../format";
import type { Graph, VertexTable } from "../../sql/graph";
import { containing, Parameters, quoteName } from "../../sql/text";
import { valueSummary, valueText } from "../../sql/values";

export const NEIGHBOURS_MAX = 30;

export interface Found {
  id: string;
  label: string;
  of: VertexTable;
  key: Value[];
}

const titleOf = ({ table, key }: VertexTable) =>
  readable(table).find(({ name }) => /^(name|title|label)$/i.test(name))?.name ?? key[0]!;
const listOf = (of: VertexTable) => [titleOf(of), ...of.key].map((name) => `v.${quoteName(name)}`).join(", ");
const found = (of: VertexTable, [title, ...key]: Value[]): Found => ({
  id: valueText([of.alias, ...key]),
  label: valueSummary(title),
  of,
  key,
});
const join = (a: string, left: string[], b: string, right: string[]) =>
  left.map((name, at) => `${a}.${quoteName(name)} = ${b}.${quoteName(right[at]!)}`).join(" AND ");

/** Vertices whose name contains `text`. Without a text, those that most of the first edges lead to. */
export async function findVertices(graph: Graph, text: string): Promise<Found[]> {
  const [edge] = graph.edges;
  if (!text && edge) {
    const { columns, vertex, references } = edge.destination;
    const sql = `SELECT ${listOf(vertex)} FROM (SELECT ${columns.map(quoteName)} FROM ${edge.table.sql} LIMIT 10000) e
      JOIN ${vertex.table.sql} v ON ${join("e", columns, "v", references)} GROUP BY ${listOf(vertex)} ORDER BY count(*) DESC, 1 LIMIT 8`;
    const { rows } = await query({ sql });
    if (rows.length > 0) return rows.map((row) => found(vertex, row));
  }
  const lists = graph.vertices.map(async (of) => {
    const title = columnAsText(of.table, titleOf(of), "v.");
    const sql = `SELECT ${listOf(of)} FROM ${of.table.sql} v WHERE ${title} ILIKE $1 ORDER BY length(${title}), 1 LIMIT 8`;
    return (await query({ sql, params: [containing(text)] })).rows.map((row) => found(of, row));
  });
  return (await Promise.all(lists)).flat();
}

/** For each edge table and direction, the `FROM` clause whose rows `v` are a vertex's neighbours. The key is `params`. */
function hopsOf(graph: Graph, { of, key }: Found) {
  const { equal, values: params } = new Parameters();
  const condition = equal(of.key, key, "s.");
  const hops = graph.edges
    .flatMap((edge) => [
      { edge, near: edge.source, far: edge.destination },
      { edge, near: edge.destination, far: edge.source },
    ])
    .filter(({ near }) => near.vertex.alias === of.alias)
    .map(({ edge, near, far }) => {
      const from = `FROM ${of.table.sql} s JOIN ${edge.table.sql} e ON ${join("e", near.columns, "s", near.references)}
        JOIN ${far.vertex.table.sql} v ON ${join("e", far.columns, "v", far.references)} WHERE ${condition}`;
      return { edge, near, far, from };
    });
  return { hops, params };
}

/** The number of a vertex's neighbours. One that several edges lead to counts once. */
export async function countNeighbours(graph: Graph, vertex: Found) {
  const { hops, params } = hopsOf(graph, vertex);
  const counts = [...Map.groupBy(hops, ({ far }) => far.vertex.alias).values()].map(async (hops) => {
    const lists = hops.map(
      ({ far, from }) => `SELECT DISTINCT ${far.vertex.key.map((name) => `v.${quoteName(name)}`)} ${from}`,
    );
    return Number((await query({ sql: `SELECT count(*) FROM (${lists.join(" UNION ")}) n`, params })).rows[0]![0]);
  });
  return sum(await Promise.all(counts));
}

/** The neighbours in both directions: for each edge table and direction, `NEIGHBOURS_MAX` after the first `offset`. */
export async function neighboursOf(graph: Graph, start: Found, offset: number) {
  const { hops, params } = hopsOf(graph, start);
  const lists = await Promise.all(
    hops.map(async ({ edge, near, far, from }) => {
      const sql = `SELECT DISTINCT ${listOf(far.vertex)} ${from} ORDER BY 1, 2 LIMIT ${NEIGHBOURS_MAX + 1} OFFSET ${offset}`;
      return (await query({ sql, params })).rows.map((row) => {
        const vertex = found(far.vertex, row);
        const [source, target] = near === edge.source ? [start.id, vertex.id] : [vertex.id, start.id];
        return { vertex, edge: { source, target, label: edge.alias } };
      });
    }),
  );
  return {
    neighbours: lists.flatMap((list) => list.slice(0, NEIGHBOURS_MAX)),
    hasMore: lists.some((list) => list.length > NEIGHBOURS_MAX),
  };
}

export function propertiesOf({ of, key }: Found) {
  const parameters = new Parameters();
  const sql = `SELECT ${readable(of.table).map(({ name }) => quoteName(name))} FROM ${of.table.sql} WHERE ${parameters.equal(of.key, key)}`;
  return query({ sql, params: parameters.values });
}
