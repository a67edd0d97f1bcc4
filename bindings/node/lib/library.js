// Loads libnodedb.so with koffi. The declarations follow nodedb.h. Handles are numbers to JavaScript.
"use strict";

const fs = require("node:fs");
const path = require("node:path");
const koffi = require("koffi");

const [OK, ERROR, DONE, TIMEOUT] = [0, 1, 2, 3];
const [UNTIL_ROWS, UNTIL_END] = [0, 1];
const BIGINT_AS_STRING = 1;
const KIND = { NULL: 0, BOOL: 1, TEXT: 4, BYTES: 5 };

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

class DatabaseError extends Error {
  constructor({ message, ...fields }) {
    super(message);
    for (const [name, value] of Object.entries(fields)) if (value) this[name] = value;
  }
}
DatabaseError.prototype.name = "DatabaseError";

const out = type => koffi.out(koffi.pointer(type));
const [handle, text, texts, error] = ["uintptr_t", "const char *", "const char **", out("void *")];
const values = [koffi.pointer(Value), "size_t"];
const request = (...parameters) => ["int", [handle, ...parameters, out(handle), error]];
const SIGNATURES = {
  error_free: ["void", ["void *"]],
  connect: ["int", [text, texts, out(handle), error]],
  connect_again: request(),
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
  const fields = koffi.decode(pointer, Failure);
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

/** The same on the thread pool, for connecting and closing. */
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

module.exports = { OK, DONE, TIMEOUT, UNTIL_ROWS, UNTIL_END, BIGINT_AS_STRING, KIND };
Object.assign(module.exports, { DatabaseError, library, call, callAside });
