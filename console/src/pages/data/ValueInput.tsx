import type { TableColumn } from "../../api/catalog";
import { kindOf } from "../../sql/values";

interface Props {
  column: TableColumn;
  /** In the server's text form. Without a value, the column's default applies. */
  value: string | null | undefined;
  onChange(value: string | null): void;
  autoFocus?: boolean;
}

/** The control that fits a column's type. An emptied number, time or choice is NULL. */
export function ValueInput({ column, value, onChange, autoFocus }: Props) {
  const kind = kindOf(column.type);
  const options = kind === "boolean" ? ["true", "false"] : column.labels;
  const isLine = kind === "number" || kind === "time" || column.type === "uuid";
  const fallback = column.default ?? (column.isIdentity ? "the next number" : kind === "time" ? "YYYY-MM-DD" : "");
  const placeholder = value === null ? "NULL" : value === undefined ? fallback : "";
  const shared = {
    className: "mono",
    "aria-label": column.name,
    autoFocus,
    value: value ?? "",
    onChange: ({ target }: { target: { value: string } }) => onChange(target.value || (options || isLine ? null : "")),
  };
  if (options)
    return (
      <select {...shared}>
        <option value="" disabled={column.notNull}>
          {placeholder || "NULL"}
        </option>
        {options.map((option) => (
          <option key={option} value={option}>
            {option}
          </option>
        ))}
      </select>
    );
  // The browser's inputs for numbers and times would round values, and report a half-typed one as empty.
  if (isLine) return <input {...shared} placeholder={placeholder} autoComplete="off" />;
  return <textarea {...shared} placeholder={placeholder} rows={1} spellCheck={false} />;
}

/** A text area turns CR LF into LF. This restores the line ends of the `old` text. */
export const withLineEnds = (value: string | null, old: string | null) =>
  value?.replace(/\r?\n/g, old?.includes("\r\n") ? "\r\n" : "\n") ?? null;
