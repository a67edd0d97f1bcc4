// Finds the dates and missing values that keep a column of an uploaded file from getting its type.

import type { Notation, Upload } from "../../api/uploads";

export const DATE_FORMATS = [
  "YYYY-MM-DD",
  "DD/MM/YYYY",
  "MM/DD/YYYY",
  "DD.MM.YYYY",
  "DD-MM-YYYY",
  "MM-DD-YYYY",
  "YYYY/MM/DD",
];

const MISSING = /^(#?n\/?a|null|none|\\N|-+|\?)$/i;
const NUMBER = /^-?\d+(\.\d+)?$/;

function isDate(text: string, format: string) {
  const pattern = format
    .replaceAll(".", "\\.")
    .replace("DD", "(0?[1-9]|[12]\\d|3[01])")
    .replace("MM", "(0?[1-9]|1[0-2])")
    .replace("YYYY", "\\d{4}");
  return new RegExp(`^${pattern}($|[ T]\\d)`).test(text);
}

export const hasNullMarkers = ({ format }: Upload) => format === "csv" || format === "tsv";

/** Changes of `notation` that the first rows suggest. Ambiguous dates give one for each format, so the user decides. */
export function suggestions(upload: Upload, notation: Notation): Map<string, Notation> {
  const found = new Map<string, Notation>();
  for (const [at, { type }] of upload.columns.entries()) {
    const texts = type === "text" ? upload.rows.flatMap((row) => row[at] ?? []) : [];
    const values = texts.filter((text) => !MISSING.test(text));
    if (values.length === 0) continue;
    const formats = DATE_FORMATS.filter((format) => values.every((text) => isDate(text, format)));
    for (const dates of formats)
      if (dates !== DATE_FORMATS[0] && dates !== notation.dates)
        found.set(`Read dates as ${dates}`, { ...notation, dates });
    if (!hasNullMarkers(upload) || (formats.length === 0 && !values.every((text) => NUMBER.test(text)))) continue;
    for (const text of texts)
      if (MISSING.test(text) && !notation.nulls.includes(text))
        found.set(`Read ${text} as missing`, { ...notation, nulls: [...notation.nulls, text] });
  }
  return found;
}
