// Converts parameters, and the values of results from their forms in JSON. It needs nothing of Node.js, so a renderer can load it.
"use strict";

/** A copy of binary data, because a request may be sent later. Undefined for other values. */
function bytesOf(value) {
  if (value instanceof ArrayBuffer) return new Uint8Array(value.slice(0));
  if (!(value instanceof Uint8Array || value instanceof DataView)) return undefined;
  return new Uint8Array(value.buffer, value.byteOffset, value.byteLength).slice();
}

/** JSON.stringify would write these as {}. */
const OPAQUE = [Map, Set, WeakMap, WeakSet, Promise, RegExp];

/** JSON.parse and JSON.stringify have no bigints, so these pass through them as strings that begin with this. */
const BIGINT = crypto.getRandomValues(new Uint8Array(16)).toHex();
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
  if (bytes) return `\\x${bytes.toHex()}`;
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

/** The parameters of a request, as they were at the call. Most become text, which takes the type that it meets in the statement. */
class Parameters {
  /** Each is null, a boolean, a string or a Uint8Array. */
  values;

  constructor(given = []) {
    if (!Array.isArray(given)) throw new TypeError("the parameters must be an array");
    const isPlain = value => value === null || typeof value === "boolean";
    this.values = Array.from(given, value => (isPlain(value) ? value : (bytesOf(value) ?? textForm(value))));
  }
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
  ["bytea", text => globalThis.Buffer?.from(text.slice(2), "hex") ?? Uint8Array.fromHex(text.slice(2))],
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

module.exports = { Parameters, parseJson, rowDecoder, textForm };
