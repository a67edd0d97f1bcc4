// Inserts, changes or deletes one row. Values are edited in the server's text form, and only changed ones are written.

import { useState } from "react";
import { readable, type Table } from "../../api/catalog";
import type { Value } from "../../api/json";
import { Button } from "../../ui/controls";
import { Dialog } from "../../ui/Dialog";
import { ErrorNote, Loading } from "../../ui/states";
import { deleteRow, insertRow, updateRow, useRowWrite, useStoredRow } from "./row";
import { ValueInput, withLineEnds } from "./ValueInput";

/** Without `rowKey` the row is new. */
export function RowEditor({ table, rowKey, onClose }: { table: Table; rowKey?: Value[]; onClose(): void }) {
  const columns = readable(table).filter(({ isGenerated }) => !isGenerated);
  const [changes, setChanges] = useState(new Map<string, string | null>());
  const [isDeleting, setIsDeleting] = useState(false);
  const stored = useStoredRow(table, columns, rowKey);
  const write = useRowWrite(onClose);
  const changed = columns.flatMap((column, at) => {
    const [value, old] = [changes.get(column.name), stored.data?.[at] ?? null];
    return value === undefined ? [] : [{ column, old, value: withLineEnds(value, old) }];
  });
  const save = () => write.mutate(rowKey ? updateRow(table, rowKey, changed) : insertRow(table, changed));
  const remove = () => (isDeleting ? write.mutate(deleteRow(table, rowKey!)) : setIsDeleting(true));

  return (
    <Dialog
      title={`${rowKey ? "Row of" : "New row in"} ${table.label}`}
      onClose={write.cancel}
      footer={
        <>
          <ErrorNote error={write.error} />
          {rowKey && table.may.delete && (
            <Button variant="danger" onClick={remove} onBlur={() => setIsDeleting(false)}>
              {isDeleting ? "Really delete" : "Delete"}
            </Button>
          )}
          <Button className="push" onClick={write.cancel}>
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
              <ValueInput column={column} value={value} onChange={set} />
            </div>
          );
        })}
    </Dialog>
  );
}
