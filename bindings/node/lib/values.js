// Converts parameters, and the values of results from their forms in JSON.
"use strict";

const { KIND } = require("./library.js");

/** A copy of binary data, because a request may be sent later. Undefined for other values. */
function bytesOf(value) {
  if (value instanceof ArrayBuffer) return Buffer.from(value.slice(0));
  if (!(value instanceof Uint8Array || value instanceof DataView)) return undefined;
  return Buffer.from(new Uint8Array(value.buffer, value.byteOffset, value.byteLength));
}

/** JSON.stringify would write these as {}. */
const OPAQUE = [Map, Set, WeakMap, WeakSet, Promise, RegExp];

/** The replacer for values inside of arrays and objects. */
function jsonForm(key, value) {
  const bytes = bytesOf(this[key]);
  if (bytes) return `\\x${bytes.toString("hex")}`;
  const opaque = OPAQUE.find(type => value instanceof type);
  if (opaque) throw new TypeError(`a parameter cannot be or contain a ${opaque.name}`);
  if (ArrayBuffer.isView(value)) return Array.from(value);
  return typeof value === "bigint" || (typeof value === "number" && !Number.isFinite(value)) ? String(value) : value;
}

function textForm(value) {
  if (value instanceof Date) return value.toISOString();
  if (typeof value === "object") return JSON.stringify(value, jsonForm);
  // String() would end a large integer with zeros instead of its digits.
  if (Number.isInteger(value) && Math.abs(value) < 1e21) return String(BigInt(value));
  if (["string", "number", "bigint"].includes(typeof value)) return String(value);
  throw new TypeError(`a parameter cannot be ${typeof value}`);
}

/** An array of ndb_value and its length. Most values go as text, which takes the type that it meets in the statement. */
function cValues(values = []) {
  if (!Array.isArray(values)) throw new TypeError("the parameters must be an array");
  const none = { kind: KIND.NULL, integer: 0, real: 0, data: null, length: 0, type_name: null };
  const converted = Array.from(values, value => {
    if (value === null) return none;
    if (typeof value === "boolean") return { ...none, kind: KIND.BOOL, integer: Number(value) };
    const bytes = bytesOf(value);
    const [kind, data] = bytes ? [KIND.BYTES, bytes] : [KIND.TEXT, Buffer.from(textForm(value))];
    return { ...none, kind, data, length: data.length };
  });
  return [converted, converted.length];
}

/** Infinity and years before Christ stay text. */
function moment(text) {
  const parts = /^(\d{4,6})(-\d\d-\d\d) ([\d:.]+)\+00$/.exec(text);
  const date = parts && new Date(`+${parts[1].padStart(6, "0")}${parts[2]}T${parts[3]}Z`);
  return date && !Number.isNaN(date.getTime()) ? date : text;
}

const DECODERS = new Map([
  ["bigint", BigInt],
  ["real", Number],
  ["double precision", Number],
  ["bytea", text => Buffer.from(text.slice(2), "hex")],
  ["timestamp with time zone", moment],
]);

/** A function that turns a row of JSON values into an object. */
function rowDecoder(columns) {
  const decoders = columns.map(({ type }) => {
    const one = DECODERS.get(type.replace(/\(.*\)|\[\]/g, ""));
    const nested = value => (value === null ? null : Array.isArray(value) ? value.map(nested) : one(value));
    return one ? nested : value => value;
  });
  return row => Object.fromEntries(columns.map(({ name }, at) => [name, decoders[at](row[at])]));
}

module.exports = { cValues, rowDecoder };
