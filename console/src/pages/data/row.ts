// Reads and writes one row by its key. Values are in the server's text form.

import { useQuery } from "@tanstack/react-query";
import { refresh } from "../../api/cache";
import type { Table } from "../../api/catalog";
import type { Value } from "../../api/json";
import { execute, query, type Column, type Statement } from "../../api/query";
import { useWrite } from "../../api/write";
import { Parameters, quoteName } from "../../sql/text";
import { kindOf, sqlAsText, valueText } from "../../sql/values";

const GONE = "the row was deleted or changed meanwhile, or a policy does not let you change it";

export interface Change {
  column: Column;
  old: string | null;
  value: string | null;
}

/** SQL for a column's value in the server's text form. */
export const asText = ({ name, type }: Column) =>
  kindOf(type) === "geometry" ? `ST_AsEWKT(${quoteName(name)})` : sqlAsText(quoteName(name), type);

function build(text: (parameters: Parameters) => string): Statement {
  const parameters = new Parameters();
  return { sql: text(parameters), params: parameters.values };
}

/** The values that a row has when its editor opens. */
export const useStoredRow = (table: Table, columns: Column[], key?: Value[]) =>
  useQuery({
    queryKey: ["row", table.oid, columns.map(({ name }) => name), valueText(key)],
    enabled: !!key,
    gcTime: 0,
    staleTime: "static",
    async queryFn() {
      const { rows } = await query(
        build(({ equal }) => `SELECT ${columns.map(asText)} FROM ${table.sql} WHERE ${equal(table.key, key!)}`),
      );
      if (!rows[0]) throw new Error(GONE);
      return rows[0] as (string | null)[];
    },
  });

/** Runs a write, which fails if it finds no row. */
export const useRowWrite = (onClose: () => void) =>
  useWrite(
    async (statement: Statement, signal) => {
      if ((await execute(statement, signal)).command?.endsWith(" 0")) throw new Error(GONE);
    },
    onClose,
    { onSuccess: () => (onClose(), void refresh()) },
  );

export const insertRow = (table: Table, changes: Change[]) =>
  build(({ add }) => {
    const [names, values] = [
      changes.map(({ column }) => quoteName(column.name)),
      changes.map(({ value }) => add(value)),
    ];
    return `INSERT INTO ${table.sql} ${changes.length ? `(${names}) VALUES (${values})` : "DEFAULT VALUES"}`;
  });

/** The update finds no row if somebody else has changed one of its columns since it was read. */
export const updateRow = (table: Table, key: Value[], changes: Change[]) =>
  build(({ add, equal }) => {
    const assignments = changes.map(({ column, value }) => `${quoteName(column.name)} = ${add(value)}`);
    const unchanged = changes.map(({ column, old }) => `${asText(column)} IS NOT DISTINCT FROM ${add(old)}::text`);
    return `UPDATE ${table.sql} SET ${assignments} WHERE ${[equal(table.key, key), ...unchanged].join(" AND ")}`;
  });

export const deleteRow = (table: Table, key: Value[]) =>
  build(({ equal }) => `DELETE FROM ${table.sql} WHERE ${equal(table.key, key)}`);
