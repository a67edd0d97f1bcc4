// Exports the rows that were received, so the statement does not run again.

import { toJson, withDigits, type Value } from "../api/json";
import { records, type Rows } from "../api/query";
import { kindOf, valueText, type Kind } from "../sql/values";

/** An array as SQL reads it. In an array of documents, an array is an element and not a further dimension. */
function arrayText(items: Value[], element: Kind): string {
  const isNested = element !== "json" && element !== "vector";
  const text = (item: Value, at: number) =>
    item === null
      ? "NULL"
      : Array.isArray(item) && isNested
        ? arrayText(item, element)
        : `"${valueText(withDigits(items, at, item), element).replace(/["\\]/g, "\\$&")}"`;
  return `{${items.map(text).join(",")}}`;
}

const quoted = (text: string) => `"${text.replaceAll('"', '""')}"`;

/**
 * Makes CSV safe to open in a spreadsheet. A field that would be taken for a formula gets an apostrophe in front. Some
 * spreadsheets also split at semicolons and tabs, so fields with these are quoted.
 */
export const forSpreadsheet = (csv: string) =>
  csv.replace(/"[^"]*(?:""[^"]*)*"|[^,\n]+/g, (field) => {
    const isQuoted = field.startsWith('"');
    const text = isQuoted ? field.slice(1, -1).replaceAll('""', '"') : field;
    const isFormula = /^(\s*[=+\-@＝＋－＠]|[\t\r])/.test(text) && !/^-\d+(\.\d+)?(e[+-]?\d+)?$/i.test(text);
    return isFormula ? quoted(`'${text}`) : /[;\t]/.test(text) ? quoted(text) : field;
  });

/** As `COPY` writes it: NULL is an empty field. An empty text is quoted, and so is `\.`, which would end the data. */
function toCsv({ columns, rows }: Rows): string[] {
  const kinds = columns.map(({ type }) => kindOf(type));
  const field = (text: string) => (/[",\r\n]|^(\\\.)?$/.test(text) ? quoted(text) : text);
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
  return [columns.map(({ name }) => field(name)), ...lines].map((fields) => forSpreadsheet(`${fields.join(",")}\n`));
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

export function download({ columns, rows }: Rows, format: "csv" | "json") {
  const exact = { columns, rows: rows.map((row) => row.map((value, at) => withDigits(row, at, value))) };
  const parts = format === "csv" ? toCsv(exact) : toJsonArray(exact);
  saveFile(new Blob(parts, { type: "application/octet-stream" }), `result.${format}`);
}

export function saveFile(content: Blob, name: string) {
  const href = URL.createObjectURL(content);
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}
