import { useState, type KeyboardEvent } from "react";
import type { Table, TableColumn } from "../../api/catalog";
import type { Value } from "../../api/json";
import { Button } from "../../ui/controls";
import { ErrorNote } from "../../ui/states";
import { updateRow, useRowWrite, useStoredRow } from "./row";
import { ValueInput, withLineEnds } from "./ValueInput";

/** Edits one value on top of its cell. Enter saves, Shift-Enter starts a new line, and Escape discards. */
export function CellEditor({
  table,
  column,
  rowKey,
  onClose,
}: {
  table: Table;
  column: TableColumn;
  rowKey: Value[];
  onClose(): void;
}) {
  // The rows of the grid may be read again meanwhile.
  const [key] = useState(rowKey);
  const stored = useStoredRow(table, [column], key);
  const write = useRowWrite(onClose);
  const [typed, setTyped] = useState<string | null>();
  const old = stored.data?.[0] ?? null;
  const value = typed === undefined ? old : typed;
  const save = (value: string | null) =>
    value === old
      ? write.cancel()
      : write.isPending || write.mutate(updateRow(table, key, [{ column, old, value: withLineEnds(value, old) }]));

  function onKeyDown(event: KeyboardEvent) {
    if (event.nativeEvent.isComposing) return;
    if (event.key === "Escape") write.cancel();
    if (event.key !== "Enter" || event.shiftKey || event.target instanceof HTMLButtonElement) return;
    event.preventDefault();
    save(value);
  }

  return (
    <div
      className="cell-editor"
      onKeyDown={onKeyDown}
      onFocus={({ target }) => typed === undefined && (target as Partial<HTMLInputElement>).select?.()}
    >
      {stored.data && <ValueInput column={column} value={value} onChange={setTyped} autoFocus />}
      <ErrorNote error={stored.error ?? write.error} />
      <div className="row">
        {!column.notNull && (
          <Button variant="ghost" isSmall disabled={!stored.data} onClick={() => save(null)}>
            Set NULL
          </Button>
        )}
        <Button className="push" variant="ghost" isSmall onClick={write.cancel}>
          Cancel
        </Button>
        <Button variant="primary" isSmall isBusy={stored.isLoading || write.isPending} onClick={() => save(value)}>
          Save
        </Button>
      </div>
    </div>
  );
}
