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

/**
 * The ways to send a value, given the type that the server has inferred for its place. SQLite compares and assigns any two values,
 * so the next way is tried if the types do not fit. Integers are first 64 bits wide, as they are in SQLite.
 */
const ENCODINGS = [
  (value, inferred) => (isInteger(value) && !takesText(inferred) ? cValue(String(value), "int8") : asLiteral(value, inferred)),
  asLiteral,
  asText,
];

/** In such a place a number is read as that type. So 1 is true, and 0.1 equals the `real` 0.1. */
const takesText = inferred => inferred === "boolean" || FRACTIONS.includes(inferred);

function asLiteral(value, inferred) {
  if (takesText(inferred)) return asText(value);
  return cValue(ArrayBuffer.isView(value) ? bytesOf(value) : isInteger(value) ? BigInt(value) : value);
}

function asText(value) {
  if (value === null || value instanceof Uint8Array) return cValue(value);
  return cValue(textForm(typeof value === "boolean" ? Number(value) : value));
}

/** What decides which encoding fits. */
const signatureOf = values => values.map(value => (isInteger(value) ? "integer" : value?.constructor.name)).join();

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

module.exports = { ENCODINGS, literalOf, rowDecoder, signatureOf, snapshot };
