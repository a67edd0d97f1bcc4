// The tables, views and property graphs that the user may read, from `pg_catalog`.

import { useQuery } from "@tanstack/react-query";
import { parseGraph, type Graph } from "../sql/graph";
import { quoteName } from "../sql/text";
import { sqlAsText } from "../sql/values";
import { requestJson } from "./http";
import { marked, records, type Column, type Result } from "./query";

export interface TableColumn extends Column {
  number: number;
  notNull: boolean;
  default: string | null;
  isIdentity: boolean;
  isGenerated: boolean;
  isReadable: boolean;
  /** The values of an enum. */
  labels?: string[];
  /** The model that computes this vector, and the column or the SQL expression with the text. */
  embedding?: { model: string; source: string; isExpression: boolean };
}

export interface Index {
  name: string;
  method: string;
  /** The names of its plain columns; expressions are left out. */
  columns: string[];
  isPrimary: boolean;
  definition: string;
}

export interface Table {
  oid: number;
  schema: string;
  name: string;
  /** The name for people, with the schema unless that is `public`. */
  label: string;
  /** The qualified and quoted name, for SQL text and for addresses. */
  sql: string;
  /** A storage engine, or `view`, `materialized view` or `topic`. */
  engine: string;
  /** It is neither a view nor a topic. */
  isTable: boolean;
  hasRowSecurity: boolean;
  /** It is `WITH SYSTEM VERSIONING`. */
  isVersioned: boolean;
  may: { select: boolean; insert: boolean; update: boolean; delete: boolean; alter: boolean; grant: boolean };
  columns: TableColumn[];
  /** The columns of the primary key; empty without one. */
  key: string[];
  indexes: Index[];
}

export interface Catalog {
  tables: Table[];
  graphs: Graph[];
  /** The database is that of `ndb demo`. */
  isDemo: boolean;
}

const USER_RELATIONS = `c.relkind IN ('r', 'p', 'v', 'm') AND n.nspname NOT IN ('pg_catalog', 'information_schema')`;

const STATEMENTS = [
  `SELECT c.oid, n.nspname AS schema, c.relname AS name, c.relkind AS kind, c.reloptions AS options,
     c.relrowsecurity AS secured, has_table_privilege(c.oid, 'SELECT') AS select,
     has_table_privilege(c.oid, 'INSERT') AS insert,
     has_any_column_privilege(c.oid, 'UPDATE') AS update, has_table_privilege(c.oid, 'DELETE') AS delete,
     pg_has_role(c.relowner, 'USAGE') AS alter,
     (n.nspname::text, c.relname::text) IN (SELECT schema_name, table_name FROM pg_catalog.ndb_versioned_tables) AS versioned
   FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
   WHERE ${USER_RELATIONS} AND has_schema_privilege(n.oid, 'USAGE') AND has_any_column_privilege(c.oid, 'SELECT')
   ORDER BY n.nspname <> 'public', n.nspname, c.relname`,
  `SELECT a.attrelid AS oid, a.attnum AS number, a.attname AS name, format_type(a.atttypid, a.atttypmod) AS type,
     a.attnotnull AS "notNull", pg_get_expr(d.adbin, d.adrelid) AS default, a.attidentity <> '' AS "isIdentity",
     a.attgenerated <> '' AS "isGenerated", has_column_privilege(c.oid, a.attnum, 'SELECT') AS "isReadable"
   FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid JOIN pg_namespace n ON n.oid = c.relnamespace
     LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
   WHERE ${USER_RELATIONS} AND a.attnum > 0 AND NOT a.attisdropped ORDER BY 1, 2`,
  `SELECT i.indrelid AS oid, c.relname AS name, m.amname AS method, i.indkey::text AS numbers,
     i.indisprimary AS "isPrimary", pg_get_indexdef(i.indexrelid) AS definition
   FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_am m ON m.oid = c.relam
   ORDER BY i.indisprimary DESC, i.indexrelid`,
  `SELECT name, definition FROM ndb_property_graphs ORDER BY name`,
  `SELECT 1 FROM pg_namespace WHERE nspname = 'ndb_demo'`,
  `SELECT format_type(enumtypid, NULL) AS type, enumlabel AS label FROM pg_enum ORDER BY enumsortorder`,
  `SELECT schema_name AS schema, table_name AS table, column_name AS name, source_column AS source,
     is_expression AS "isExpression", model
   FROM ndb_embeddings`,
];

type EmbeddingRow = NonNullable<TableColumn["embedding"]> & Record<"schema" | "table" | "name", string>;

type RelationRow = Omit<Table["may"], "grant"> &
  Pick<Table, "oid" | "schema" | "name"> & {
    kind: string;
    options: string[] | null;
    secured: boolean;
    versioned: boolean;
  };
type IndexRow = Omit<Index, "columns"> & { oid: number; numbers: string };

function engineOf({ kind, options }: RelationRow): string {
  if (kind === "v") return "view";
  if (kind === "m") return "materialized view";
  if (options?.some((option) => option.startsWith("partitions="))) return "topic";
  return options?.find((option) => option.startsWith("engine="))?.slice("engine=".length) ?? "table";
}

/** A collection of documents keeps its other fields in a column that the catalog may not list. */
const DOCUMENT: TableColumn = {
  name: "document",
  type: "jsonb",
  number: 0,
  notNull: false,
  default: null,
  isIdentity: false,
  isGenerated: false,
  isReadable: true,
};

function tableOf(row: RelationRow, columns: TableColumn[], indexRows: IndexRow[]): Table {
  const { oid, schema, name } = row;
  const engine = engineOf(row);
  const indexes = indexRows.map((index) => ({
    ...index,
    columns: index.numbers.split(" ").flatMap((number) => columns.find((c) => c.number === Number(number))?.name ?? []),
  }));
  const hidesDocument = engine === "document" && !columns.some(({ name }) => name === DOCUMENT.name);
  const isTable = !["view", "materialized view", "topic"].includes(engine);
  return {
    oid,
    schema,
    name,
    engine,
    isTable,
    indexes,
    label: schema === "public" ? name : `${schema}.${name}`,
    sql: `${quoteName(schema)}.${quoteName(name)}`,
    hasRowSecurity: row.secured,
    isVersioned: row.versioned,
    may: {
      select: row.select,
      insert: isTable && row.insert,
      update: isTable && row.update,
      delete: isTable && row.delete,
      alter: isTable && row.alter,
      grant: row.alter,
    },
    columns: hidesDocument ? [...columns, { ...DOCUMENT, isReadable: columns.every((c) => c.isReadable) }] : columns,
    key: indexes.find((index) => index.isPrimary)?.columns ?? [],
  };
}

async function fetchCatalog(): Promise<Catalog> {
  const statements = STATEMENTS.map((sql) => ({ sql: marked(sql) }));
  const reply = await requestJson<{ results: [Result, Result, Result, Result, Result, Result, Result] }>("/v1/query", {
    json: { statements, read_only: true },
  });
  const [relations, columnRows, indexRows, graphs, demo, labelRows, embeddingRows] = reply.results;
  const columns = Map.groupBy(records<TableColumn & { oid: number }>(columnRows), ({ oid }) => oid);
  const indexes = Map.groupBy(records<IndexRow>(indexRows), ({ oid }) => oid);
  const enums = Map.groupBy(records<{ type: string; label: string }>(labelRows), ({ type }) => type);
  const embeddings = records<EmbeddingRow>(embeddingRows);
  const columnsOf = (row: RelationRow) =>
    (columns.get(row.oid) ?? []).map((column) => ({
      ...column,
      labels: enums.get(column.type)?.map(({ label }) => label),
      embedding: embeddings.find(
        ({ schema, table, name }) => schema === row.schema && table === row.name && name === column.name,
      ),
    }));
  const tables = records<RelationRow>(relations).map((row) => tableOf(row, columnsOf(row), indexes.get(row.oid) ?? []));
  return {
    tables,
    graphs: records<{ name: string; definition: string }>(graphs)
      .map(({ name, definition }) => parseGraph(name, definition, tables))
      .filter((graph) => graph.vertices.length > 0),
    isDemo: demo.rows.length > 0 && tables.some(({ label }) => label === "packages"),
  };
}

export const useCatalog = () => useQuery({ queryKey: ["catalog"], queryFn: fetchCatalog, staleTime: 10_000 });

export const readable = (table: Table) => table.columns.filter((column) => column.isReadable);

/** SQL for the text form of a column. `prefix` is the table's alias with its dot. */
export const columnAsText = (table: Table, name: string, prefix = "") =>
  sqlAsText(prefix + quoteName(name), table.columns.find((column) => column.name === name)?.type);

/** The name for SQL that people read: without the schema if that is `public`. */
export const shortName = (table: Table) => (table.schema === "public" ? quoteName(table.name) : table.sql);

/** The table that an address names. Without a name, the one with the most indexes, as the likeliest to matter. */
export const chooseTable = (tables: Table[], name: string | null) =>
  tables.find((table) => table.sql === name) ?? tables.toSorted((a, b) => b.indexes.length - a.indexes.length)[0];
