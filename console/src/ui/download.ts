// Exports the rows that were received, so the statement does not run again.

import { toJson, type Value } from "../api/json";
import { records, type Rows } from "../api/query";
import { kindOf, valueText, type Kind } from "../sql/values";

/** An array as SQL reads it. In an array of documents, an array is an element and not a further dimension. */
function arrayText(items: Value[], element: Kind): string {
  const isNested = element !== "json" && element !== "vector";
  const text = (item: Value) =>
    item === null
      ? "NULL"
      : Array.isArray(item) && isNested
        ? arrayText(item, element)
        : `"${valueText(item, element).replace(/["\\]/g, "\\$&")}"`;
  return `{${items.map(text).join(",")}}`;
}

/** As `COPY` writes it: NULL is an empty field, and an empty text is quoted. */
function toCsv({ columns, rows }: Rows): string[] {
  const kinds = columns.map(({ type }) => kindOf(type));
  const field = (text: string) => (/[",\r\n]|^$/.test(text) ? `"${text.replaceAll('"', '""')}"` : text);
  const lines = rows.map((row) =>
    row.map((value, at) =>
      value === null
        ? ""
        : field(
            kinds[at] === "array" && Array.isArray(value)
              ? arrayText(value, kindOf(columns[at]!.type.slice(0, -2)))
              : valueText(value, kinds[at]),
          ),
    ),
  );
  return [columns.map(({ name }) => field(name)), ...lines].map((fields) => `${fields.join(",")}\n`);
}

/** An array of objects. A repeated name gets the column's number. */
function toJsonArray({ columns, rows }: Rows): string[] {
  const named = columns.map((column, at) =>
    columns.findIndex(({ name }) => name === column.name) < at
      ? { ...column, name: `${column.name}_${at + 1}` }
      : column,
  );
  return [
    "[",
    ...records({ columns: named, rows }).map((record, at) => `${at ? "," : ""}\n${toJson(record)}`),
    "\n]\n",
  ];
}

export const download = (result: Rows, format: "csv" | "json") =>
  saveFile(
    new Blob(format === "csv" ? toCsv(result) : toJsonArray(result), { type: "application/octet-stream" }),
    `result.${format}`,
  );

export function saveFile(content: Blob, name: string) {
  const href = URL.createObjectURL(content);
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}
