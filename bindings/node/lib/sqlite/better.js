// The classes of better-sqlite3. Misuse throws the same kinds of errors as it does there.
"use strict";

const fs = require("node:fs");
const path = require("node:path");
const { DatabaseError } = require("../error.js");
const { Engine } = require("./engine.js");
const { HINTS, translate, translating, unsupported } = require("./errors.js");
const { StatementText } = require("./text.js");
const { literalOf, rowDecoder, snapshot } = require("./values.js");

class SqliteError extends Error {
  constructor(message, code) {
    if (typeof code !== "string") throw new TypeError("Expected second argument to be a string");
    super(message);
    this.code = code;
  }
}
SqliteError.prototype.name = "SqliteError";

function convert(error) {
  const { name, fields } = translate(error);
  return Object.assign(new SqliteError(error.message, name), fields);
}
const translated = translating(convert);

function expect(value, type, what = "first argument") {
  if (typeof value !== type) throw new TypeError(`Expected ${what} to be a ${type}`);
  return value;
}
const flag = (options, name) => name in options && expect(options[name], "boolean", `the "${name}" option`);
const toggle = given => given.length === 0 || expect(given[0], "boolean");
const parsed = sql => StatementText.all(sql).next().value;
const busy = () => new TypeError("This database connection is busy executing a query");
const [COMMIT, ROLLBACK] = ["COMMIT", "ROLLBACK"].map(parsed);
const [SAVEPOINT, RELEASE, ROLLBACK_TO] = ["SAVEPOINT", "RELEASE", "ROLLBACK TO"].map(verb => parsed(`${verb} nodedb_nested`));

/** What a database and its statements share. */
class Shared {
  /** Undefined once the database is closed. */
  engine;
  verbose;
  iterators = 0;
  isUnsafe = false;
  hasSafeIntegers = false;

  /** The engine, for a statement that writes unless `isReading`. */
  use(isReading) {
    if (!this.engine) throw new TypeError("The database connection is not open");
    if (this.iterators > 0 && !isReading && !this.isUnsafe) throw busy();
    return this.engine;
  }

  log(text, values = []) {
    this.verbose?.call(
      undefined,
      text.expanded(index => literalOf(values[index])),
    );
  }

  run(text) {
    const engine = this.use();
    this.log(text);
    translated(() => engine.run(text));
  }
}

function bindable(value) {
  if (typeof value === "bigint" && BigInt.asIntN(64, value) !== value) throw new RangeError("The bound bigint is too big");
  const fits =
    value === null || ["undefined", "number", "bigint", "string"].includes(typeof value) || ArrayBuffer.isView(value);
  if (!fits) throw new TypeError("SQLite3 can only bind numbers, strings, bigints, buffers, and null");
  return snapshot(value);
}

/** One value for each of `names`. Arrays are flattened, and one plain object has the named values. */
function valuesOf(names, given) {
  const isNamed = value =>
    value?.constructor === Object || (value && typeof value === "object" && !Object.getPrototypeOf(value));
  const [named, ...more] = given.filter(isNamed);
  if (more.length > 0) throw new TypeError("You cannot specify named parameters in two different objects");
  const positional = given
    .filter(value => !isNamed(value))
    .flatMap(value => (Array.isArray(value) ? [...value] : [value]))
    .map(bindable);
  // Without an object, ?1 and $1 take their values by position.
  const isPositional = name => name === undefined || (!named && /^.\d+$/.test(name));
  const count = names.filter(isPositional).length;
  if (positional.length > count) throw new RangeError("Too many parameter values were provided");
  if (!named && count < names.length) throw new TypeError("Missing named parameters");
  const left = positional.values();
  const values = names.map(name => {
    if (isPositional(name)) return left.next().value;
    if (!Object.hasOwn(named, name.slice(1))) throw new RangeError(`Missing named parameter "${name.slice(1)}"`);
    return bindable(named[name.slice(1)]);
  });
  if (positional.length < count) throw new RangeError("Too few parameter values were provided");
  return values;
}

class Statement {
  #shared;
  #text;
  /** The values of `bind`. */
  #bound;
  /** "object", "pluck" or "raw". */
  #mode = "object";
  #hasSafeIntegers;
  #isBusy = false;

  constructor(database, shared, source) {
    const engine = shared.use(true);
    const [text, more] = StatementText.all(expect(source, "string"));
    if (!text) throw new RangeError("The supplied SQL string contains no statements");
    if (more) throw new RangeError("The supplied SQL string contains more than one statement");
    [this.#shared, this.#text, this.#hasSafeIntegers] = [shared, text, shared.hasSafeIntegers];
    const reader = translated(() => engine.prepare(text));
    const readonly = text.isReadOnly || (text.verb === "pragma" && reader);
    for (const [name, value] of Object.entries({ reader, readonly, source, database })) {
      Object.defineProperty(this, name, { value, enumerable: true });
    }
    Object.defineProperty(this, "busy", { get: () => this.#isBusy, enumerable: true });
  }

  #checkIdle() {
    if (this.#isBusy) throw new TypeError("This statement is busy executing a query");
  }

  #checkReader(method) {
    if (!this.reader) throw new TypeError(`The ${method}() method is only for statements that return data`);
  }

  /** Returns the engine, and the values for one run. */
  #begin(given, wantsRows) {
    if (wantsRows && !this.reader) throw new TypeError("This statement does not return data. Use run() instead");
    const engine = this.#shared.use(wantsRows && this.readonly);
    this.#checkIdle();
    if (this.#bound && given.length > 0) throw new TypeError("This statement already has bound parameters");
    const values = this.#bound ?? valuesOf(this.#text.names, given);
    this.#shared.log(this.#text, values);
    return [engine, values];
  }

  #integer(digits) {
    return this.#hasSafeIntegers ? BigInt(digits) : Number(digits);
  }

  #decoder(columns) {
    const decode = rowDecoder(columns, { integer: digits => this.#integer(digits), blob: hex => Buffer.from(hex, "hex") });
    if (this.#mode === "raw") return decode;
    if (this.#mode === "pluck") return row => decode(row)[0];
    return row => Object.fromEntries(decode(row).map((value, at) => [columns[at].name, value]));
  }

  run(...given) {
    const [engine, values] = this.#begin(given, false);
    translated(() => engine.run(this.#text, values));
    return engine.outcome(this.#text.isWrite ? engine.changes : 0, digits => this.#integer(digits), translated);
  }

  get(...given) {
    const [engine, values] = this.#begin(given, true);
    const { columns, row } = translated(() => engine.first(this.#text, values));
    return row && this.#decoder(columns)(row);
  }

  all(...given) {
    const [engine, values] = this.#begin(given, true);
    return translated(() => {
      const cursor = engine.open(this.#text, values);
      return cursor.all().map(this.#decoder(cursor.columns));
    });
  }

  iterate(...given) {
    const [engine, values] = this.#begin(given, true);
    let [cursor, decode, isOver] = [undefined, undefined, false];
    this.#isBusy = true;
    this.#shared.iterators++;
    const end = () => {
      if (!isOver) {
        [isOver, this.#isBusy] = [true, false];
        this.#shared.iterators--;
        translated(() => cursor?.close());
      }
      return { value: undefined, done: true };
    };
    const next = () => {
      try {
        const row = isOver ? undefined : translated(() => (cursor ??= engine.open(this.#text, values)).next());
        return row ? { value: (decode ??= this.#decoder(cursor.columns))(row), done: false } : end();
      } catch (error) {
        end();
        throw error;
      }
    };
    return Object.assign(Object.create(Iterator.prototype), { statement: this, next, return: end });
  }

  bind(...given) {
    if (this.#bound) throw new TypeError("The bind() method can only be invoked once per statement object");
    this.#shared.use(true);
    this.#checkIdle();
    this.#bound = valuesOf(this.#text.names, given);
    return this;
  }

  #switch(mode, given) {
    this.#checkReader(mode);
    this.#checkIdle();
    this.#mode = toggle(given) ? mode : this.#mode === mode ? "object" : this.#mode;
    return this;
  }

  pluck(...given) {
    return this.#switch("pluck", given);
  }

  raw(...given) {
    return this.#switch("raw", given);
  }

  expand(...given) {
    this.#checkReader("expand");
    if (toggle(given))
      throw convert(unsupported("expand()", "A result does not name the table of a column. Give the columns aliases."));
    return this;
  }

  safeIntegers(...given) {
    this.#checkIdle();
    this.#hasSafeIntegers = toggle(given);
    return this;
  }

  columns() {
    this.#checkReader("columns");
    const columns = translated(() => this.#shared.use(true).columns(this.#text));
    return columns.map(({ name, type }) => ({ name, column: null, table: null, database: null, type: type.toUpperCase() }));
  }

  toString() {
    return this.#bound ? this.#text.expanded(index => literalOf(this.#bound[index])) : this.source;
  }
}

const OPTIONS = ["readonly", "fileMustExist", "timeout", "verbose", "settings"];

class Database {
  #shared = new Shared();

  constructor(name, options) {
    [name, options] = [name ?? "", options ?? {}];
    if (Buffer.isBuffer(name))
      throw convert(unsupported("opening a serialized database", "Use ndb import for a file of SQLite."));
    const location = expect(name, "string").trim() || ":memory:";
    expect(options, "object", "second argument");
    // An option that is ignored, such as a misspelled passphrase, could leave the data unprotected.
    const unknown = Object.keys(options).find(key => !OPTIONS.includes(key) && options[key] !== undefined);
    if (unknown) throw new TypeError(`Unknown option "${unknown}": the options are ${OPTIONS.join(", ")}`);
    const { timeout = 5000, verbose, settings } = options;
    const [isReadOnly, mustExist, isMemory] = [
      flag(options, "readonly"),
      flag(options, "fileMustExist"),
      location === ":memory:",
    ];
    if (isReadOnly && isMemory) throw new TypeError("In-memory/temporary databases cannot be readonly");
    if (!Number.isInteger(timeout) || timeout < 0)
      throw new TypeError('Expected the "timeout" option to be a positive integer');
    if (timeout >= 2 ** 31) throw new RangeError('Option "timeout" cannot be greater than 2147483647');
    if (!/^file:|:\/\//.test(location) && !fs.existsSync(path.dirname(location))) {
      throw new TypeError("Cannot open database because the directory does not exist");
    }
    const shared = this.#shared;
    shared.verbose = verbose && expect(verbose, "function", 'the "verbose" option');
    shared.engine = translated(() => new Engine(location, { isReadOnly, mustExist, timeout, settings }));
    const getters = {
      name: () => name,
      open: () => Boolean(shared.engine),
      inTransaction: () => shared.engine?.inTransaction ?? false,
      readonly: () => isReadOnly,
      memory: () => isMemory,
    };
    for (const [key, get] of Object.entries(getters)) Object.defineProperty(this, key, { get, enumerable: true });
  }

  prepare(source) {
    return new Statement(this, this.#shared, source);
  }

  exec(source) {
    expect(source, "string");
    const engine = this.#shared.use();
    for (const text of StatementText.all(source)) {
      this.#shared.verbose?.call(undefined, text.sql);
      translated(() => engine.run(text));
    }
    return this;
  }

  transaction(work) {
    expect(work, "function");
    const shared = this.#shared;
    const wrap = mode => {
      const begin = parsed(`BEGIN ${mode}`.trim());
      return function (...given) {
        const isNested = shared.use().inTransaction;
        shared.run(isNested ? SAVEPOINT : begin);
        try {
          const value = work.apply(this, given);
          if (typeof value?.then === "function") throw new TypeError("Transaction function cannot return a promise");
          shared.run(isNested ? RELEASE : COMMIT);
          return value;
        } catch (error) {
          // An iterator that `work` has left open must not prevent this.
          for (const text of isNested ? [ROLLBACK_TO, RELEASE] : [ROLLBACK]) {
            if (shared.engine?.inTransaction) translated(() => (shared.log(text), shared.engine.run(text)));
          }
          throw error;
        }
      };
    };
    const forms = { default: wrap(""), deferred: wrap("DEFERRED"), immediate: wrap("IMMEDIATE"), exclusive: wrap("EXCLUSIVE") };
    for (const form of Object.values(forms)) Object.assign(form, forms, { database: this });
    return forms.default;
  }

  pragma(source, options) {
    const isSimple = flag(expect(options ?? {}, "object", "second argument"), "simple");
    const statement = this.prepare(`PRAGMA ${expect(source, "string")}`);
    if (statement.reader) return isSimple ? statement.pluck().get() : statement.all();
    statement.run();
    return isSimple ? undefined : [];
  }

  explain(source) {
    const statement = this.prepare(`EXPLAIN ${expect(source, "string").replace(/^\s*query\s+plan\b/i, "")}`);
    const { names } = parsed(statement.source);
    const named = Object.fromEntries(names.filter(Boolean).map(name => [name.slice(1), null]));
    return statement.all(
      names.filter(name => !name),
      named,
    );
  }

  async backup(destination, options) {
    if (!expect(destination, "string").trim()) throw new TypeError("Backup filename cannot be an empty string");
    if ((options?.attached ?? "main") !== "main") throw convert(unsupported("an attached database"));
    await this.#shared
      .use(true)
      .backup(destination.trim())
      .catch(error => {
        throw error instanceof DatabaseError ? convert(error) : error;
      });
    return { totalPages: 0, remainingPages: 0 };
  }

  defaultSafeIntegers(...given) {
    this.#shared.hasSafeIntegers = toggle(given);
    return this;
  }

  unsafeMode(...given) {
    this.#shared.isUnsafe = toggle(given);
    return this;
  }

  close() {
    const { engine, iterators } = this.#shared;
    if (iterators > 0) throw busy();
    this.#shared.engine = undefined;
    translated(() => engine?.close());
    return this;
  }

  [Symbol.dispose]() {
    this.close();
  }

  [Symbol.for("nodejs.util.inspect.custom")]() {
    return Object.assign(new (class Database {})(), this);
  }
}

const REFUSED = {
  function: "function",
  aggregate: "aggregate",
  table: "table",
  loadExtension: "extension",
  serialize: "serialize",
};
for (const [name, hint] of Object.entries(REFUSED)) {
  const value = () => {
    throw convert(unsupported(`${name}()`, HINTS[hint]));
  };
  Object.defineProperty(Database.prototype, name, { value, writable: true, configurable: true });
}

module.exports = { Database, SqliteError };
