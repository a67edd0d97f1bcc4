// Loads libnodedb.so with koffi. The declarations follow nodedb.h. Handles are numbers to JavaScript.
"use strict";

const fs = require("node:fs");
const path = require("node:path");
const koffi = require("koffi");
const { DatabaseError } = require("./error.js");

const [OK, ERROR, DONE, TIMEOUT] = [0, 1, 2, 3];
const [UNTIL_ROWS, UNTIL_END] = [0, 1];
const [BIGINT_AS_STRING, VALUES_AS_TEXT] = [1, 2];
const KIND = { NULL: 0, BOOL: 1, INT: 2, DOUBLE: 3, TEXT: 4, BYTES: 5 };

const TEXTS = ["code", "message", "detail", "hint", "context", "table", "column", "constraint"];
const Failure = koffi.struct({ ...Object.fromEntries(TEXTS.map(name => [name, "const char *"])), position: "uint32_t" });
const Value = koffi.struct({
  kind: "int",
  integer: "int64_t",
  real: "double",
  data: "const void *",
  length: "size_t",
  type_name: "const char *",
});

const out = type => koffi.out(koffi.pointer(type));
const [handle, text, texts, error] = ["uintptr_t", "const char *", "const char **", out("void *")];
const values = [koffi.pointer(Value), "size_t"];
const request = (...parameters) => ["int", [handle, ...parameters, out(handle), error]];
const SIGNATURES = {
  error_free: ["void", ["void *"]],
  connect: ["int", [text, texts, out(handle), error]],
  connect_again: request(),
  connect_as: request(text),
  close: ["int", [handle, error]],
  descriptor: ["int", [handle, out("int"), error]],
  query: request(text, ...values),
  live: request(text, ...values),
  search: request(text, ...values),
  delete: request(text, ...values),
  get: request(text, texts, ...values),
  put: request(text, texts, ...values),
  begin: request(),
  commit: request(),
  rollback: request(),
  ping: request(),
  expect_schema: request(text),
  result_wait: ["int", [handle, "int", "int", error]],
  result_json: ["int", [handle, "int", out(text), error]],
  result_columns: [text, [handle]],
  result_command: [text, [handle]],
  result_notices: [text, [handle]],
  result_count: ["int64_t", [handle]],
  result_cancel: ["void", [handle]],
  result_free: ["void", [handle]],
};

let functions;

/** The functions of the file that NODEDB_LIBRARY names, or else of the one in this package, or else of the system's. */
function library() {
  if (functions) return functions;
  const own = path.join(__dirname, "..", "libnodedb.so");
  let loaded;
  try {
    loaded = koffi.load(process.env.NODEDB_LIBRARY || (fs.existsSync(own) ? own : "libnodedb.so"));
  } catch (cause) {
    throw new Error("cannot load libnodedb.so: set NODEDB_LIBRARY to its path", { cause });
  }
  const declared = Object.entries(SIGNATURES).map(([name, types]) => [name, loaded.func(`ndb_${name}`, ...types)]);
  return (functions = Object.fromEntries(declared));
}

function checked(status, [pointer]) {
  if (status !== ERROR) return status;
  // One by one: koffi 3.5 crashes in Deno 2.8 when it decodes a whole struct.
  const field = ({ name, offset, type }) => [name, koffi.decode(pointer, offset, type)];
  const fields = Object.fromEntries(Object.values(koffi.type(Failure).members).map(field));
  library().error_free(pointer);
  throw new DatabaseError(fields);
}

/** C would cut a string at NUL. */
function checkStrings(given) {
  for (const item of given) {
    if (typeof item === "string" && item.includes("\0")) throw new TypeError("a statement or a name cannot contain NUL");
    if (Array.isArray(item)) checkStrings(item);
  }
}

/** Calls a function that takes an error last and does not wait. Returns its status, or throws the error. */
function call(name, ...given) {
  checkStrings(given);
  const failure = [null];
  return checked(library()[name](...given, failure), failure);
}

/** koffi refuses more than 256 calls on the thread pool. */
const ASIDE_MAX = 64;
const asideWaiting = [];
let asideCount = 0;

/** The same on the thread pool, for calls that wait or compute. */
async function callAside(name, ...given) {
  checkStrings(given);
  const failure = [null];
  if (asideCount++ >= ASIDE_MAX) await new Promise(resolve => asideWaiting.push(resolve));
  try {
    const status = await new Promise((resolve, reject) =>
      library()[name].async(...given, failure, (thrown, status) => (thrown ? reject(thrown) : resolve(status))),
    );
    return checked(status, failure);
  } finally {
    asideCount--;
    asideWaiting.shift()?.();
  }
}

const NULL = { kind: KIND.NULL, integer: 0, real: 0, data: null, length: 0, type_name: null };

/** The ndb_value of null, a boolean, a number, a bigint, a Uint8Array, or a string with an optional SQL type. */
function cValue(value, type = null) {
  if (value === null) return NULL;
  if (typeof value === "boolean") return { ...NULL, kind: KIND.BOOL, integer: Number(value) };
  if (typeof value === "bigint") return { ...NULL, kind: KIND.INT, integer: value };
  if (typeof value === "number") return { ...NULL, kind: KIND.DOUBLE, real: value };
  const [kind, data] = typeof value === "string" ? [KIND.TEXT, Buffer.from(value)] : [KIND.BYTES, value];
  return { ...NULL, kind, data, length: data.length, type_name: type };
}

const KEY_OPTIONS = ["passphrase", "passphrase_file", "key_file", "key_command"];

/** The options of ndb_connect. */
function cOptions(options) {
  for (const [name, value] of Object.entries(options)) {
    // An unset variable or a promise must not give a plain directory, or become a passphrase.
    const isText = typeof value === "string" && value !== "";
    if (KEY_OPTIONS.includes(name) && !isText) throw new TypeError(`${name} must be a string that is not empty`);
  }
  const pairs = Object.entries(options).filter(([, value]) => value !== undefined);
  return [...pairs.map(pair => pair.join("=")), null];
}

module.exports = { OK, DONE, TIMEOUT, UNTIL_ROWS, UNTIL_END, BIGINT_AS_STRING, VALUES_AS_TEXT };
Object.assign(module.exports, { library, call, callAside, cOptions, cValue });
