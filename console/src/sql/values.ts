// What a column's type means for showing its values.

import { geoJSONToWkt } from "betterknown";
import { toJson, type Value } from "../api/json.ts";
import { parseGeometry } from "./geometry.ts";

export type Kind = "number" | "time" | "boolean" | "json" | "vector" | "geometry" | "array" | "text";

export function kindOf(type: string): Kind {
  if (type.endsWith("[]")) return "array";
  if (/^(smallint|integer|bigint|real|double precision|numeric|oid)(\(|$)/.test(type)) return "number";
  if (/^(date$|timestamp\b)/.test(type)) return "time";
  if (/^(vector|halfvec)(\(|$)/.test(type)) return "vector";
  if (/^(geometry|geography)(\(|$)/.test(type)) return "geometry";
  if (/^jsonb?$/.test(type)) return "json";
  return type === "boolean" ? "boolean" : "text";
}

/** SQL for the text form of `sql`. The owner of a type may have defined its cast to `text`, which must not run as the viewer. */
export const sqlAsText = (sql: string, type = "") =>
  ["text", "array"].includes(kindOf(type)) && !/^(text|uuid|character( varying)?(\(\d+\))?)$/.test(type)
    ? `CASE WHEN pg_catalog.num_nulls(${sql}) = 0 THEN pg_catalog.concat(${sql}) END`
    : `${sql}::text`;

/** A value as text: geometries as WKT, documents and arrays as JSON. */
export function valueText(value: Value | undefined, kind: Kind = "text", indent?: number): string {
  if (value === null || value === undefined) return "NULL";
  if (kind === "geometry" && typeof value === "string") {
    const geometry = parseGeometry(value);
    return geometry ? geoJSONToWkt(geometry) : value;
  }
  if (kind === "json" || typeof value === "object") return toJson(value, kind === "vector" ? undefined : indent);
  return String(value);
}

/** The beginning of a value, for one line. */
export function valueSummary(value: Value | undefined, kind: Kind = "text"): string {
  if (kind === "vector" && Array.isArray(value) && value.length > 4) {
    const first = value.slice(0, 3).map((n) => Number(Number(n).toPrecision(3)));
    return `[${first.join(", ")}, … ${value.length} dimensions]`;
  }
  return valueText(value, kind).slice(0, 300);
}

/** The types that forms suggest for a new column. */
export const COMMON_TYPES = [
  "text",
  "bigint",
  "integer",
  "double precision",
  "numeric",
  "boolean",
  "date",
  "timestamp with time zone",
  "jsonb",
  "uuid",
  "geography",
];
