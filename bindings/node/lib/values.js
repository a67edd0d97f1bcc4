// Converts parameters, and the values of results from their forms in JSON.
"use strict";

const { randomUUID } = require("node:crypto");
const { KIND } = require("./library.js");

/** A copy of binary data, because a request may be sent later. Undefined for other values. */
function bytesOf(value) {
  if (value instanceof ArrayBuffer) return Buffer.from(value.slice(0));
  if (!(value instanceof Uint8Array || value instanceof DataView)) return undefined;
  return Buffer.from(new Uint8Array(value.buffer, value.byteOffset, value.byteLength));
}

/** JSON.stringify would write these as {}. */
const OPAQUE = [Map, Set, WeakMap, WeakSet, Promise, RegExp];

/** JSON.parse and JSON.stringify have no bigints, so these pass through them as strings that begin with this. */
const BIGINT = randomUUID();
const MARKED = new RegExp(`"${BIGINT}(-?\\d+)"`, "g");

/** Like JSON.parse, but an integer that a number cannot hold becomes a bigint. */
function parseJson(text) {
  // A reviver is many times slower, and few texts need it.
  if (!/(?<![.\d"])\d{16}/.test(text)) return JSON.parse(text);
  let isQuoted = false;
  const marked = text.replace(/\\.|"|-?\d[\d.eE+-]*/g, token => {
    if (token === '"') isQuoted = !isQuoted;
    return isQuoted || !/^-?\d+$/.test(token) || Number.isSafeInteger(+token) ? token : `"${BIGINT}${token}"`;
  });
  const isMarked = value => typeof value === "string" && value.startsWith(BIGINT);
  return JSON.parse(marked, (_, value) => (isMarked(value) ? BigInt(value.slice(BIGINT.length)) : value));
}

/** The replacer for values inside of arrays and objects. */
function jsonForm(key, value) {
  const bytes = bytesOf(this[key]);
  if (bytes) return `\\x${bytes.toString("hex")}`;
  const opaque = OPAQUE.find(type => value instanceof type);
  if (opaque) throw new TypeError(`a parameter cannot be or contain a ${opaque.name}`);
  if (ArrayBuffer.isView(value)) return Array.from(value);
  if (typeof value === "bigint") return BIGINT + value;
  return typeof value === "number" && !Number.isFinite(value) ? String(value) : value;
}

function textForm(value) {
  if (value instanceof Date) return value.toISOString();
  if (typeof value === "object") return JSON.stringify(value, jsonForm).replace(MARKED, "$1");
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

const KEY_OPTIONS = ["passphrase", "passphrase_file", "key_file", "key_command"];

/** An unset variable or a promise must not give a plain directory, or become a passphrase. */
function checkKeyOptions(options) {
  for (const [name, value] of Object.entries(options)) {
    const isText = typeof value === "string" && value !== "";
    if (KEY_OPTIONS.includes(name) && !isText) throw new TypeError(`${name} must be a string that is not empty`);
  }
}

module.exports = { checkKeyOptions, cValues, parseJson, rowDecoder };
