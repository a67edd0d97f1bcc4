// The classes of node:sqlite. Misuse throws errors with the same codes as it does there.
"use strict";

const path = require("node:path");
const { fileURLToPath } = require("node:url");
const { DatabaseError } = require("../error.js");
const { Engine } = require("./engine.js");
const { HINTS, translate, translating, unsupported } = require("./errors.js");
const { StatementText } = require("./text.js");
const { literalOf, rowDecoder, snapshot } = require("./values.js");

/** Only this module can construct statements and reach a database's engine. */
const INTERNAL = Symbol("internal");

function convert(error) {
  const { number, text, fields } = translate(error);
  return Object.assign(new Error(error.message), { code: "ERR_SQLITE_ERROR", errcode: number, errstr: text }, fields);
}
const translated = translating(convert);

const coded = (Type, code, message) => Object.assign(new Type(message), { code });
const invalidState = message => coded(Error, "ERR_INVALID_STATE", message);
const record = entries => Object.setPrototypeOf(Object.fromEntries(entries), null);

function expect(value, type, name) {
  if (typeof value !== type || value === null)
    throw coded(TypeError, "ERR_INVALID_ARG_TYPE", `The "${name}" argument must be a ${type}.`);
  return value;
}

function locationOf(given) {
  const location =
    given instanceof URL ? fileURLToPath(given) : given instanceof Uint8Array ? Buffer.from(given).toString() : given;
  return expect(location, "string", "path");
}

/** Returns `defaults`, overridden by the options of the same names. */
function flags(options, defaults) {
  const one = ([name, value]) => [
    name,
    options[name] === undefined ? value : expect(options[name], "boolean", `options.${name}`),
  ];
  return Object.fromEntries(Object.entries(defaults).map(one));
}

function refuse(target, hints) {
  for (const [name, hint] of Object.entries(hints)) {
    const value = () => {
      throw convert(unsupported(`${name}()`, hint));
    };
    Object.defineProperty(target, name, { value, writable: true, configurable: true });
  }
}

function bindable(value, index) {
  if (value instanceof ArrayBuffer) return snapshot(new Uint8Array(value));
  if (typeof value === "bigint" && BigInt.asIntN(64, value) !== value) {
    throw coded(TypeError, "ERR_INVALID_ARG_VALUE", "BigInt value is too large to bind.");
  }
  if (value === null || ArrayBuffer.isView(value) || !["object", "function", "symbol"].includes(typeof value))
    return snapshot(value);
  throw coded(TypeError, "ERR_INVALID_ARG_TYPE", `Provided value cannot be bound to SQLite parameter ${index + 1}.`);
}

class StatementSync {
  #database;
  #engine;
  #source;
  #text;
  #flags;
  #returnsRows;
  /** Those of the last run. */
  #values = [];
  /** The state of the last iterator. A new run invalidates it. */
  #iteration;
  #isClosed = false;

  constructor(key, database, source, options) {
    if (key !== INTERNAL) throw coded(Error, "ERR_ILLEGAL_CONSTRUCTOR", "Illegal constructor");
    [this.#database, this.#engine, this.#source, this.#flags] = [database, database[INTERNAL], source, options];
    const [text, more] = StatementText.all(source);
    if (!text) throw coded(TypeError, "ERR_INVALID_ARG_VALUE", "The SQL query contains no statements.");
    // node:sqlite would drop the others in silence.
    if (more) throw convert(unsupported("preparing more than one statement", "Use exec()."));
    this.#text = text;
    this.#returnsRows = translated(() => this.#engine.prepare(text));
  }

  #check() {
    if (this.#isClosed || !this.#database.isOpen || this.#database[INTERNAL] !== this.#engine) {
      throw invalidState("statement has been finalized");
    }
  }

  #reset() {
    this.#check();
    translated(() => this.#iteration?.cursor?.close());
    this.#iteration = undefined;
  }

  #indexOf(key) {
    const { names } = this.#text;
    if (names.includes(key) || !this.#flags.allowBareNamedParameters) return names.indexOf(key);
    const [first, second] = names.filter(name => name?.slice(1) === key);
    if (second)
      throw invalidState(
        `Cannot create bare named parameter '${key}' because of conflicting names '${first}' and '${second}'.`,
      );
    return first ? names.indexOf(first) : -1;
  }

  /** Returns the values for one run. A parameter without a value is NULL. */
  #bind(given) {
    this.#reset();
    const [{ names }, [first]] = [this.#text, given];
    const values = names.map(() => null);
    const isNamed = first && typeof first === "object" && !ArrayBuffer.isView(first) && !(first instanceof ArrayBuffer);
    for (const [key, value] of isNamed ? Object.entries(first) : []) {
      const index = this.#indexOf(key);
      if (index >= 0) values[index] = bindable(value, index);
      else if (!this.#flags.allowUnknownNamedParameters) throw invalidState(`Unknown named parameter '${key}'`);
    }
    const places = names.keys().filter(index => names[index] === undefined || /^.\d+$/.test(names[index]));
    for (const value of given.slice(isNamed ? 1 : 0)) {
      const index = places.next().value;
      const bound = bindable(value, index ?? names.length);
      if (index === undefined) throw convert(new DatabaseError({ code: "42P02", message: "column index out of range" }));
      values[index] = bound;
    }
    return (this.#values = values);
  }

  #integer(digits) {
    if (this.#flags.readBigInts) return BigInt(digits);
    if (Number.isSafeInteger(Number(digits))) return Number(digits);
    throw coded(RangeError, "ERR_OUT_OF_RANGE", `Value is too large to be represented as a JavaScript number: ${digits}`);
  }

  #decoder(columns) {
    const decode = rowDecoder(columns, { integer: digits => this.#integer(digits), blob: hex => Uint8Array.fromHex(hex) });
    return this.#flags.returnArrays ? decode : row => record(decode(row).map((value, at) => [columns[at].name, value]));
  }

  run(...given) {
    const values = this.#bind(given);
    translated(() => this.#engine.run(this.#text, values));
    // The statement has taken effect, so a large key must not fail it.
    const integer = digits =>
      this.#flags.readBigInts || !Number.isSafeInteger(Number(digits)) ? BigInt(digits) : Number(digits);
    return this.#engine.outcome(integer(this.#engine.changes), integer, translated);
  }

  get(...given) {
    const values = this.#bind(given);
    const { columns, row } = translated(() => this.#engine.first(this.#text, values));
    return row && this.#decoder(columns)(row);
  }

  all(...given) {
    const values = this.#bind(given);
    return translated(() => {
      const cursor = this.#engine.open(this.#text, values);
      return cursor.all().map(this.#decoder(cursor.columns));
    });
  }

  iterate(...given) {
    const values = this.#bind(given);
    const own = (this.#iteration = {});
    const step = (done, value) => record(Object.entries({ done, value }));
    const end = () => {
      if (this.#iteration === own) this.#reset();
      own.isOver = true;
      return step(true, null);
    };
    const next = () => {
      this.#check();
      if (own.isOver) return end();
      if (this.#iteration !== own) throw invalidState("iterator was invalidated");
      const row = translated(() => (own.cursor ??= this.#engine.open(this.#text, values)).next());
      return row ? step(false, (own.decode ??= this.#decoder(own.cursor.columns))(row)) : end();
    };
    return Object.assign(Object.create(Iterator.prototype), { next, return: end });
  }

  columns() {
    this.#check();
    const columns = this.#returnsRows ? translated(() => this.#engine.columns(this.#text)) : [];
    return columns.map(({ name, type }) =>
      record(Object.entries({ column: null, database: null, name, table: null, type: type.toUpperCase() })),
    );
  }

  get sourceSQL() {
    this.#check();
    return this.#source;
  }

  get expandedSQL() {
    this.#check();
    return this.#text.expanded(index => literalOf(this.#values[index]));
  }

  #set(name, value) {
    this.#check();
    this.#flags[name] = expect(value, "boolean", name);
  }

  setAllowBareNamedParameters(isOn) {
    this.#set("allowBareNamedParameters", isOn);
  }

  setAllowUnknownNamedParameters(isOn) {
    this.#set("allowUnknownNamedParameters", isOn);
  }

  setReadBigInts(isOn) {
    this.#set("readBigInts", isOn);
  }

  setReturnArrays(isOn) {
    this.#set("returnArrays", isOn);
  }

  close() {
    this.#reset();
    this.#isClosed = true;
  }

  [Symbol.dispose]() {
    this.#iteration?.cursor?.close();
    this.#isClosed = true;
  }
}
refuse(StatementSync.prototype, { stat: "Use EXPLAIN ANALYZE.", resetStats: "Use EXPLAIN ANALYZE." });

/** Runs tagged templates, and keeps the statements that were used last. */
class SQLTagStore {
  #database;
  #capacity;
  #statements = new Map();

  constructor(database, capacity) {
    [this.#database, this.#capacity] = [database, capacity];
  }

  #use(method, parts, values) {
    if (!Array.isArray(parts)) throw coded(TypeError, "ERR_INVALID_ARG_TYPE", "First argument must be an array of strings.");
    const sql = parts.join("?");
    const statement = (this.#database.isOpen && this.#statements.get(sql)) || this.#database.prepare(sql);
    this.#statements.delete(sql);
    this.#statements.set(sql, statement);
    if (this.#statements.size > this.#capacity) this.#statements.delete(this.#statements.keys().next().value);
    return statement[method]({}, ...values);
  }

  run = (parts, ...values) => this.#use("run", parts, values);
  get = (parts, ...values) => this.#use("get", parts, values);
  all = (parts, ...values) => this.#use("all", parts, values);
  iterate = (parts, ...values) => this.#use("iterate", parts, values);

  clear() {
    this.#statements.clear();
  }

  get size() {
    return this.#statements.size;
  }

  get capacity() {
    return this.#capacity;
  }

  get db() {
    return this.#database;
  }
}

const STATEMENT_FLAGS = {
  readBigInts: false,
  returnArrays: false,
  allowBareNamedParameters: true,
  allowUnknownNamedParameters: false,
};
const DATABASE_FLAGS = { open: true, readOnly: false, defensive: true };
/** The options that can only have their default. */
const FIXED = {
  enableForeignKeyConstraints: true,
  enableDoubleQuotedStringLiterals: false,
  allowExtension: false,
  limits: undefined,
};

class DatabaseSync {
  #location;
  #options;
  #flags;
  #engine;
  #absolute;

  constructor(location, options = {}) {
    this.#location = locationOf(location) || ":memory:";
    const { timeout = 5000, settings, ...others } = expect(options, "object", "options");
    for (const [name, value] of Object.entries(others)) {
      // An option that is ignored, such as a misspelled passphrase, could leave the data unprotected.
      const isKnown = name in STATEMENT_FLAGS || name in DATABASE_FLAGS || value === undefined || value === FIXED[name];
      if (!isKnown) throw convert(unsupported(`the option ${name}`));
    }
    if (!Number.isInteger(timeout))
      throw coded(TypeError, "ERR_INVALID_ARG_TYPE", 'The "options.timeout" argument must be an integer.');
    const { open, readOnly } = flags(options, DATABASE_FLAGS);
    this.#flags = flags(options, STATEMENT_FLAGS);
    this.#options = { isReadOnly: readOnly, timeout: Math.max(timeout, 0), settings };
    if (open) this.open();
  }

  get [INTERNAL]() {
    if (!this.#engine) throw invalidState("database is not open");
    return this.#engine;
  }

  open() {
    if (this.#engine) throw invalidState("database is already open");
    this.#engine = translated(() => new Engine(this.#location, this.#options));
    this.#absolute = this.#engine.isMemory || this.#location.includes("://") ? null : path.resolve(this.#location);
  }

  close() {
    const engine = this[INTERNAL];
    this.#engine = undefined;
    translated(() => engine.close());
  }

  get isOpen() {
    return Boolean(this.#engine);
  }

  get isTransaction() {
    return this[INTERNAL].inTransaction;
  }

  get limits() {
    throw convert(unsupported("limits", "The limits are those of the node."));
  }

  exec(sql) {
    const engine = this[INTERNAL];
    for (const text of StatementText.all(expect(sql, "string", "sql"))) translated(() => engine.run(text));
  }

  prepare(sql, options = {}) {
    void this[INTERNAL];
    return new StatementSync(
      INTERNAL,
      this,
      expect(sql, "string", "sql"),
      flags(expect(options, "object", "options"), this.#flags),
    );
  }

  createTagStore(capacity = 1000) {
    void this[INTERNAL];
    return new SQLTagStore(this, expect(capacity, "number", "maxSize"));
  }

  location(name = "main") {
    void this[INTERNAL];
    return expect(name, "string", "dbName") === "main" ? this.#absolute : null;
  }

  /** SQL cannot damage the files in either mode. */
  enableDefensive(isOn) {
    expect(isOn, "boolean", "active");
  }

  enableLoadExtension(isOn) {
    if (expect(isOn, "boolean", "allow")) throw convert(unsupported("loading extensions", HINTS.extension));
  }

  setAuthorizer(callback) {
    if (callback !== null) throw convert(unsupported("setAuthorizer()", "Use roles, privileges and row policies."));
  }

  [Symbol.dispose]() {
    if (this.#engine) this.close();
  }
}
const CHANGES = "Use a change stream, or offline sync.";
refuse(DatabaseSync.prototype, {
  function: HINTS.function,
  aggregate: HINTS.aggregate,
  createModule: HINTS.table,
  loadExtension: HINTS.extension,
  serialize: HINTS.serialize,
  deserialize: "Use ndb import for a file of SQLite.",
  createSession: CHANGES,
  applyChangeset: CHANGES,
});

async function backup(database, destination, { source = "main", target = "main" } = {}) {
  if (!(database instanceof DatabaseSync))
    throw coded(TypeError, "ERR_INVALID_ARG_TYPE", 'The "sourceDb" argument must be a database.');
  if (source !== "main" || target !== "main") throw convert(unsupported("an attached database"));
  await database[INTERNAL].backup(locationOf(destination)).catch(error => {
    throw error instanceof DatabaseError ? convert(error) : error;
  });
  return 0;
}

/** It can be imported, but not constructed. */
function Session() {
  throw convert(unsupported("a session of changes", CHANGES));
}

module.exports = { DatabaseSync, Session, StatementSync, backup };
