// A plain table for short lists. Results, which can be long, use `Grid`.

import type { ReactNode } from "react";

export interface ListColumn<T> {
  title: string;
  cell(row: T): ReactNode;
  /** `number` aligns right, and `wide` takes the free space and wraps. */
  style?: "number" | "wide";
}

interface Props<T> {
  label: string;
  rows: T[];
  columns: ListColumn<T>[];
  /** Shown instead of a table without rows. */
  empty?: ReactNode;
  /** On a narrow screen, each row becomes a block of labelled lines. For lists whose last columns must stay in view. */
  stacks?: boolean;
  rowKey?(row: T): string | number;
}

export function List<T>({ label, rows, columns, empty, stacks, rowKey }: Props<T>) {
  if (rows.length === 0 && empty) return typeof empty === "string" ? <p className="padded muted">{empty}</p> : empty;
  return (
    <div className="table-scroll" tabIndex={0} role="group" aria-label={label}>
      <table className={stacks ? "table stacks" : "table"}>
        <thead>
          <tr>
            {columns.map(({ title, style }, at) => (
              <th key={at} className={style}>
                {title || <span className="for-readers">Actions</span>}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row, at) => (
            <tr key={rowKey?.(row) ?? at}>
              {columns.map(({ title, cell, style }, at) => (
                <td key={at} className={style} data-title={title}>
                  {cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}
