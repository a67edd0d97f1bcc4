// Values between JavaScript and the JSON of the HTTP API. 64-bit integers stay exact in both directions.

import { DatabaseError } from "./error.js";

/** A column of a result. `type` is the SQL type, such as `bigint` or `vector(3)`. */
export interface Column {
  name: string;
  type: string;
}

/** A row, by the names of its columns. */
export type Row = Record<string, unknown>;

function keepInteger(_: string, value: unknown, context?: { source?: string }) {
  const isRounded = typeof value === "number" && !Number.isSafeInteger(value) && /^-?\d+$/.test(context?.source ?? "");
  return isRounded ? BigInt(context!.source!) : value;
}

/** Like `JSON.parse`, but an integer that a number cannot hold becomes a `bigint`. */
export function parseJson<T>(text: string): T {
  // A reviver is many times slower, and few texts need it.
  return /(?<![.\d])\d{16}/.test(text) ? JSON.parse(text, keepInteger) : JSON.parse(text);
}

export const hex = (bytes: Uint8Array) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");

export const randomHex = (bytes: number) => hex(crypto.getRandomValues(new Uint8Array(bytes)));

/** Like `JSON.stringify`, but also for a `bigint`, bytes, typed arrays, NaN and the infinities. */
export function toJson(value: unknown): string {
  if (typeof value === "bigint") return String(value);
  if (typeof value === "number" && !Number.isFinite(value)) return `"${value}"`;
  if (typeof value !== "object" || value === null) return JSON.stringify(value) ?? "null";
  if (value instanceof ArrayBuffer) return toJson(new Uint8Array(value));
  if (value instanceof Uint8Array) return `"\\\\x${hex(value)}"`;
  if (value instanceof Date && Number.isNaN(value.getTime()))
    throw new DatabaseError({ code: "22007", message: "the value is an invalid Date" });
  if ("toJSON" in value && typeof value.toJSON === "function") return toJson(value.toJSON());
  if (Symbol.iterator in value) return `[${Array.from(value as Iterable<unknown>, toJson).join()}]`;
  const members = Object.entries(value).filter(([, member]) => member !== undefined);
  return `{${members.map(([name, member]) => `${JSON.stringify(name)}:${toJson(member)}`).join()}}`;
}

/** The messages of sync round a JSON number of more than 64 bits, so a `bigint` parameter is sent as text. */
export const parameters = (params: readonly unknown[] = []) =>
  params.map((value) => (typeof value === "bigint" ? String(value) : value));

/** Throws for a `bigint` that a message of sync would round. */
export function checkIntegers(value: unknown) {
  if (typeof value === "bigint" && BigInt.asIntN(64, value) !== value)
    throw new DatabaseError({ code: "22003", message: "bigint out of range", hint: "Write a numeric as a string." });
  if (typeof value === "object" && value && !ArrayBuffer.isView(value)) Object.values(value).forEach(checkIntegers);
}

/** The only member of an object that holds, as a string, JSON which a message of sync would change. */
const WRAPPED = "$json";
/** The nesting of a value in such a message. */
const DEPTH_MAX = 100;

function needsWrapping(value: unknown, depth = DEPTH_MAX): boolean {
  if (typeof value !== "object" || !value) return false;
  const isReserved = (name: string) => name === WRAPPED || name.startsWith("$serde_json::private::");
  return !depth || Object.entries(value).some(([name, part]) => isReserved(name) || needsWrapping(part, depth - 1));
}

/** A row of JSON values as a message of sync has it. */
export const wrapped = (row: object): Row =>
  Object.fromEntries(
    Object.entries(row).map(([name, value]) => [name, needsWrapping(value) ? { [WRAPPED]: toJson(value) } : value]),
  );

/** The reverse of `wrapped`, for one value. */
export function unwrapped(value: any): unknown {
  const text = value?.[WRAPPED];
  return typeof text === "string" && Object.keys(value).length === 1 ? parseJson(text) : value;
}

function toBigInt(value: unknown) {
  if (typeof value === "number" && !Number.isSafeInteger(value))
    throw new DatabaseError({
      code: "22003",
      message: "this browser cannot read an integer above 2^53 exactly",
      hint: "Cast the column to text.",
    });
  return BigInt(value as number);
}

function toBytes(value: unknown) {
  const text = value as string;
  return new Uint8Array(text.length / 2 - 1).map((_, at) => parseInt(text.slice(2 * at + 2, 2 * at + 4), 16));
}

type Conversion = (value: unknown) => unknown;

/** The types whose values differ from their JSON. NaN and the infinities arrive as strings. */
const CONVERSIONS = new Map<string, Conversion>([
  ["bigint", toBigInt],
  ["bytea", toBytes],
  ["real", Number],
  ["double precision", Number],
]);

/** Converts the JSON of a value of an SQL type, or of an array of it. */
export function decoderOf(type: string): Conversion {
  const convert = CONVERSIONS.get(type.replace(/(\[\])+$/, ""));
  if (!convert) return (value) => value;
  const decode: Conversion = (value) =>
    value === null ? null : Array.isArray(value) ? value.map(decode) : convert(value);
  return decode;
}

/** Converts rows from arrays to objects. Of two columns with one name, the later one is kept. */
export function rowDecoderOf<R>(columns: Column[]): (values: unknown[]) => R {
  const decoders = columns.map(({ name, type }) => [name, decoderOf(type)] as const);
  return (values) => Object.fromEntries(decoders.map(([name, decode], at) => [name, decode(values[at])])) as R;
}
