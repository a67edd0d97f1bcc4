// Inserts, changes or deletes one row. Values are edited in the server's text form, and only changed ones are written.

import { useMutation, useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { refresh } from "../../api/cache";
import { readable, type Table } from "../../api/catalog";
import type { Value } from "../../api/json";
import { execute, query, type Column, type Statement } from "../../api/query";
import { Parameters, quoteName } from "../../sql/text";
import { kindOf, valueText } from "../../sql/values";
import { Button } from "../../ui/controls";
import { Dialog } from "../../ui/Dialog";
import { ErrorNote, Loading } from "../../ui/states";

const GONE = "the row was deleted or changed meanwhile, or a policy does not let you change it";

/** SQL for a column's value in the server's text form. */
export const asText = ({ name, type }: Column) =>
  kindOf(type) === "geometry" ? `ST_AsEWKT(${quoteName(name)})` : `${quoteName(name)}::text`;

/** Without `rowKey` the row is new. */
export function RowEditor({ table, rowKey, onClose }: { table: Table; rowKey?: Value[]; onClose(): void }) {
  const columns = readable(table).filter(({ isGenerated }) => !isGenerated);
  const [changes, setChanges] = useState(new Map<string, string | null>());
  const [isDeleting, setIsDeleting] = useState(false);
  const build = (text: (parameters: Parameters, where: () => string) => string): Statement => {
    const parameters = new Parameters();
    return { sql: text(parameters, () => `WHERE ${parameters.equal(table.key, rowKey!)}`), params: parameters.values };
  };
  const stored = useQuery({
    queryKey: ["row", table.oid, valueText(rowKey)],
    enabled: !!rowKey,
    gcTime: 0,
    staleTime: "static",
    async queryFn() {
      const texts = columns.map(asText);
      const [row] = (await query(build((_, where) => `SELECT ${texts.join(", ")} FROM ${table.sql} ${where()}`))).rows;
      if (!row) throw new Error(GONE);
      return row as (string | null)[];
    },
  });
  const write = useMutation({
    async mutationFn(statement: Statement) {
      if ((await execute(statement)).command?.endsWith(" 0")) throw new Error(GONE);
    },
    onSuccess: () => (onClose(), void refresh()),
  });

  const changed = columns.flatMap((column, at) =>
    changes.has(column.name) ? [{ column, old: stored.data?.[at] ?? null }] : [],
  );
  const names = changed.map(({ column }) => quoteName(column.name));
  // A text area turns CR LF into LF.
  const values = changed.map(
    ({ column, old }) => changes.get(column.name)?.replace(/\r?\n/g, old?.includes("\r\n") ? "\r\n" : "\n") ?? null,
  );
  const save = () =>
    write.mutate(
      build(({ add }, where) => {
        // What somebody else has written since the dialog opened is not overwritten.
        const unchanged = () =>
          changed.map(({ column, old }) => `AND ${asText(column)} IS NOT DISTINCT FROM ${add(old)}::text`).join(" ");
        if (rowKey)
          return `UPDATE ${table.sql} SET ${names.map((name, at) => `${name} = ${add(values[at]!)}`).join(", ")} ${where()} ${unchanged()}`;
        return `INSERT INTO ${table.sql} ${names.length ? `(${names.join(", ")}) VALUES (${values.map((value) => add(value)).join(", ")})` : "DEFAULT VALUES"}`;
      }),
    );
  const remove = () =>
    isDeleting ? write.mutate(build((_, where) => `DELETE FROM ${table.sql} ${where()}`)) : setIsDeleting(true);

  return (
    <Dialog
      title={`${rowKey ? "Row of" : "New row in"} ${table.label}`}
      onClose={onClose}
      footer={
        <>
          <ErrorNote error={write.error} />
          {rowKey && table.may.delete && (
            <Button variant="danger" onClick={remove} onBlur={() => setIsDeleting(false)}>
              {isDeleting ? "Really delete" : "Delete"}
            </Button>
          )}
          <Button className="push" onClick={onClose}>
            Cancel
          </Button>
          <Button variant="primary" isBusy={write.isPending} disabled={!!rowKey && changes.size === 0} onClick={save}>
            Save
          </Button>
        </>
      }
    >
      <ErrorNote error={stored.error} />
      {stored.isLoading && <Loading />}
      {(!rowKey || stored.data) &&
        columns.map((column, at) => {
          const value = changes.has(column.name) ? changes.get(column.name) : stored.data?.[at];
          const set = (value: string | null) => setChanges(new Map(changes).set(column.name, value));
          return (
            <div key={column.name} className="field">
              <span className="row">
                <b>{column.name}</b> {column.type}
                {!column.notNull && (
                  <label className="inline-field push">
                    <input
                      type="checkbox"
                      checked={value === null}
                      onChange={(event) => set(event.target.checked ? null : (stored.data?.[at] ?? ""))}
                    />
                    NULL
                  </label>
                )}
              </span>
              <textarea
                className="mono"
                rows={1}
                aria-label={column.name}
                spellCheck={false}
                value={value ?? ""}
                onChange={(event) => set(event.target.value)}
                placeholder={
                  value === null
                    ? "NULL"
                    : value === undefined
                      ? (column.default ?? (column.isIdentity ? "the next number" : ""))
                      : ""
                }
              />
            </div>
          );
        })}
    </Dialog>
  );
}
