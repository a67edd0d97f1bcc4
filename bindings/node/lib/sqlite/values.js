// Converts between SQLite's five kinds of values and the types of the server.
"use strict";

const { cValue } = require("../library.js");
const { textForm } = require("../values.js");

const INTEGERS = ["smallint", "integer", "bigint", "oid"];
const FRACTIONS = ["real", "double precision", "numeric"];

const isInteger = value => typeof value === "bigint" || (Number.isSafeInteger(value) && !Object.is(value, -0));
const bytesOf = view => new Uint8Array(view.buffer, view.byteOffset, view.byteLength);

/** A copy of a value that can be bound. NaN and undefined are NULL. */
function snapshot(value) {
  if (value === undefined || Number.isNaN(value)) return null;
  if (value instanceof Float32Array) return value.slice();
  return ArrayBuffer.isView(value) ? bytesOf(value).slice() : value;
}

/** A whole number in a division. SQLite binds every number as a float, so its quotient keeps the fraction. */
class Float {
  constructor(number) {
    this.number = number;
  }
}

const inDivision = value => (typeof value === "number" && isInteger(value) ? new Float(value) : value);

/** Integers are first 64 bits wide, as they are in SQLite. */
function asWide(value, inferred) {
  const isWide = typeof value === "bigint" ? inferred !== "boolean" : isInteger(value) && !takesText(inferred);
  return isWide ? cValue(String(value), "int8") : asLiteral(value, inferred);
}

/** In such a place a number is read as that type. So 1 is true, and 0.1 equals the `real` 0.1. */
const takesText = inferred => inferred === "boolean" || FRACTIONS.includes(inferred);

function asLiteral(value, inferred) {
  if (takesText(inferred)) return asText(value);
  if (value instanceof Float) return cValue(value.number);
  // As text, its backslashes would be read as escapes.
  if (inferred === "bytea" && typeof value === "string") return cValue(Buffer.from(value));
  return cValue(ArrayBuffer.isView(value) ? bytesOf(value) : isInteger(value) ? BigInt(value) : value);
}

function asText(value) {
  if (value instanceof Float) return asText(value.number);
  if (value === null || value instanceof Uint8Array) return cValue(value);
  return cValue(textForm(typeof value === "boolean" ? Number(value) : value));
}

/** The types that a value can have, the best first. Without any, it takes the type of its place. */
function typesOf(value, inferred) {
  if (takesText(inferred)) return [];
  if (value instanceof Float) return ["float8", "numeric", ...typesOf(value.number, inferred)];
  if (isInteger(value)) return value >= -(2 ** 31) && value < 2 ** 31 ? ["int8", "int4"] : ["int8"];
  if (ArrayBuffer.isView(value) || (inferred === "bytea" && typeof value === "string")) return ["bytea"];
  return { number: ["float8"], boolean: ["boolean"] }[typeof value] ?? [];
}

/** Encodes a value as one of its `typesOf`, or else as text. */
function asType(value, inferred, type) {
  if (type === undefined || type === "text") return asText(value);
  if (value instanceof Float) return cValue(String(value.number), type);
  return type === "int8" ? asWide(value, inferred) : asLiteral(value, inferred);
}

/** "text" for each string that must keep that type. Beside a number, as in `coalesce(?, ?)`, "007" would be read as 7. */
function fixedTypes(values, inferred) {
  const isNumber = value => ["number", "bigint"].includes(typeof value) || value instanceof Float;
  const hasNumber = values.some((value, at) => isNumber(value) && inferred[at] === "text");
  return values.map((value, at) => (hasNumber && typeof value === "string" && inferred[at] === "text" ? "text" : undefined));
}

/** What decides which encoding fits. */
const signatureOf = values => values.map(value => `${typesOf(value)} ${value?.constructor.name}`).join();

/** A value as SQLite prints it in the text of a statement. */
function literalOf(value) {
  if (value === null || value === undefined) return "NULL";
  if (typeof value === "string") return `'${value.replaceAll("'", "''")}'`;
  if (ArrayBuffer.isView(value)) return `x'${bytesOf(value).toHex()}'`;
  return String(typeof value === "boolean" ? Number(value) : value);
}

/** A function that turns a row of texts into an array of values. `integer` gets the digits of an integer, and `blob` hexadecimal ones. */
function rowDecoder(columns, { integer, blob }) {
  const decoders = columns.map(({ type }) => {
    const name = type.replace(/\(.*\)/, "");
    if (INTEGERS.includes(name)) return integer;
    if (name === "boolean") return text => integer(text[0] === "t" ? "1" : "0");
    if (name === "bytea") return text => blob(text.slice(2));
    // The sum of bigints is a numeric.
    if (name === "numeric") return text => (/^-?\d+$/.test(text) ? integer(text) : Number(text));
    return FRACTIONS.includes(name) ? Number : text => text;
  });
  return row => decoders.map((decode, at) => (row[at] === null ? null : decode(row[at])));
}

module.exports = { asLiteral, asType, asWide, fixedTypes, inDivision, literalOf, rowDecoder, signatureOf, snapshot, typesOf };
