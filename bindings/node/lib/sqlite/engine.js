// One blocking session that behaves as a connection of SQLite does. Both synchronous APIs are built on it.
//
// * A failed statement does not abort its transaction: in a transaction, each statement runs under a savepoint.
// * Transactions are serializable. Those that are IMMEDIATE or EXCLUSIVE also wait for each other, by an advisory lock.
// * An INSERT also returns its table's integer key, which gives the last row id.
// * The session has one request at a time. A cursor that is still open is read into memory before the next one.
"use strict";

const fs = require("node:fs");
const path = require("node:path");
const { DatabaseError } = require("../error.js");
const { call, cOptions, cValue } = require("../library.js");
const { Session } = require("../session.js");
const { Parameters } = require("../values.js");
const { Cursor } = require("./cursor.js");
const { unsupported } = require("./errors.js");
const { fit, undetermined } = require("./fit.js");
const { pragma } = require("./pragma.js");
const { asLiteral, asType, asWide, fixedTypes, inDivision, signatureOf, typesOf } = require("./values.js");

/** The statements, and the tables, of which the engine remembers what the server has said. */
const REMEMBERED_MAX = 1000;
const SAVEPOINT = "nodedb_statement";
const UNDO = [`ROLLBACK TO ${SAVEPOINT}`, `RELEASE ${SAVEPOINT}`];
const PREPARED = "nodedb_statement";
/** The key of the advisory lock of immediate transactions: "sqlite" in ASCII. */
const WRITER_LOCK = 0x73716c697465;
/** The errors of a statement whose parameters may fit with other types. */
const TYPE_ERRORS = ["42883", "42804", "42846", "42725", "42P08", "42P18"];
const TEXT_TYPES = ["text", "character varying", "character"];
const SQLITE_BEGIN = /^begin(?: (deferred|immediate|exclusive))?(?: transaction)?$/;

const INTEGER_KEY = `SELECT pg_catalog.quote_ident(a.attname)
  FROM pg_catalog.pg_constraint c JOIN pg_catalog.pg_attribute a ON a.attrelid = c.conrelid AND a.attnum = c.conkey[1]
  WHERE c.conrelid = pg_catalog.to_regclass($1) AND c.contype = 'p' AND cardinality(c.conkey) = 1 AND a.atttypid IN (20, 21, 23)`;

const NO_ROWS = { columns: [], next() {}, all: () => [], close() {} };

/** Closes the session of an engine that was dropped while it was open. */
const unreachable = new FinalizationRegistry(handle => call("close", handle));

function remember(map, key, compute) {
  if (map.has(key)) return map.get(key);
  const value = compute();
  if (map.size >= REMEMBERED_MAX) map.delete(map.keys().next().value);
  return map.set(key, value).get(key);
}

class Engine {
  isMemory;
  /** How long a statement waits for a lock, in milliseconds. */
  timeout;
  inTransaction = false;
  /** The rows that the last INSERT, UPDATE or DELETE has changed. */
  changes = 0;
  /** The digits of the integer key of the last inserted row. It is "0" if that row has no such key. */
  #lastRowId = "0";
  /** Whether the last statement has inserted a row whose key the role may not read. */
  #isRowIdHidden = false;
  #handle;
  /** The cursor whose request has not ended. */
  #running;
  #hasWriterLock = false;
  /** By the text of a statement: the types of its parameters, and the encodings that have fitted. */
  #descriptions = new Map();
  /** By the name of a table: its integer key, or undefined. */
  #keys = new Map();

  /** `settings` are the options of `connect`. */
  constructor(location, { isReadOnly, mustExist, timeout, settings = {} }) {
    this.isMemory = location === ":memory:";
    const isDirectory = !this.isMemory && !location.includes("://");
    if (/^file:/.test(location)) throw unsupported("a file: URI", "Specify the path of a data directory.");
    if (isDirectory && (mustExist || isReadOnly) && !fs.existsSync(path.join(location, "manifest"))) {
      throw new DatabaseError({ code: "58P01", message: `there is no data directory at ${location}` });
    }
    const handle = [0];
    call("connect", location, cOptions(settings), handle);
    [this.#handle] = handle;
    unreachable.register(this, this.#handle, this);
    try {
      this.setTimeout(timeout);
      if (isReadOnly) this.#request("SET default_transaction_read_only = on");
    } catch (error) {
      this.close();
      throw error;
    }
  }

  close() {
    unreachable.unregister(this);
    this.inTransaction = false;
    this.#running?.close();
    call("close", this.#handle);
  }

  setTimeout(milliseconds) {
    // For the server, 0 means no limit.
    this.query(`SET lock_timeout = ${Math.max(milliseconds, 1)}`);
    this.timeout = milliseconds;
  }

  /** Runs a statement of the engine's own, and returns its rows as texts. */
  query(sql, ...texts) {
    return this.#guarded(
      sql,
      texts.map(text => cValue(text)),
    ).all();
  }

  #send(name, given, onEnd) {
    this.#running?.drain();
    const cursor = new Cursor(this.#handle, name, given, how => {
      this.#running = undefined;
      onEnd?.(how);
    });
    (this.#running = cursor).fetch();
    return cursor;
  }

  #request(sql) {
    const cursor = this.#send("query", [sql, [], 0]);
    cursor.all();
    return cursor;
  }

  /** Asks the server for the state of the transaction. Returns whether that has failed. */
  #readState() {
    const { command } = this.#send("ping", []);
    this.inTransaction = command !== "";
    if (!this.inTransaction && this.#hasWriterLock) {
      this.#hasWriterLock = false;
      this.#request(`SELECT pg_catalog.pg_advisory_unlock(${WRITER_LOCK})`);
    }
    return command === "IN FAILED TRANSACTION";
  }

  /** Starts a statement. If it fails in a transaction, only its own work is undone. */
  #guarded(sql, values) {
    const given = [sql, values, values.length];
    if (!this.inTransaction) return this.#send("query", given);
    this.#request(`SAVEPOINT ${SAVEPOINT}`);
    let hasEnded = false;
    const onEnd = how => {
      hasEnded = true;
      if (!this.inTransaction) return;
      if (how !== "done" && this.#readState()) this.#request(`ROLLBACK TO ${SAVEPOINT}`);
      if (this.inTransaction) this.#request(`RELEASE ${SAVEPOINT}`);
    };
    try {
      return this.#send("query", given, onEnd);
    } catch (error) {
      // The library has refused to send it.
      if (!hasEnded) onEnd("failed");
      throw error;
    }
  }

  /** Begins a transaction. `mode` is "deferred", "immediate" or "exclusive". */
  begin(mode = "deferred") {
    if (this.inTransaction)
      throw new DatabaseError({ code: "25001", message: "cannot start a transaction within a transaction" });
    if (mode !== "deferred") {
      // Before the snapshot, which then has the writes of the last holder.
      this.#request(`SELECT pg_catalog.pg_advisory_lock(${WRITER_LOCK})`);
      this.#hasWriterLock = true;
    }
    this.#request("BEGIN ISOLATION LEVEL SERIALIZABLE");
    this.inTransaction = true;
  }

  #control({ verb, head, sql }) {
    const sqlite = SQLITE_BEGIN.exec(head);
    const begins = verb === "begin" || verb === "start";
    if (sqlite || (begins && this.inTransaction)) return this.begin(sqlite?.[1]);
    const commits = verb === "commit" || verb === "end";
    if (!this.inTransaction && (commits || verb === "rollback" || verb === "abort")) {
      throw new DatabaseError({
        code: "25P01",
        message: `cannot ${commits ? "commit" : "rollback"} - no transaction is active`,
      });
    }
    if (verb === "rollback" || verb === "abort") this.#forget();
    if (verb === "savepoint") {
      // The end of the guard would release the new savepoint too, so the first run only shows that it succeeds.
      this.query(sql);
      return void this.#request(sql);
    }
    // If the statement succeeds, it ends this savepoint too. A transaction that SET TRANSACTION has failed accepts none.
    const isGuarded = this.inTransaction && !this.#readState();
    if (isGuarded) this.#request(`SAVEPOINT ${SAVEPOINT}`);
    try {
      const { command } = this.#request(sql);
      if (commits && command === "ROLLBACK")
        throw new DatabaseError({ code: "25P02", message: "the transaction was rolled back" });
    } finally {
      if (this.#readState() && isGuarded) for (const undo of UNDO) this.#request(undo);
    }
  }

  /** The schema or the search path may have changed. */
  #forget() {
    this.#descriptions.clear();
    this.#keys.clear();
  }

  /** Checks a statement without running it. Returns whether it returns rows. */
  prepare(text) {
    if (text.verb === "live") throw unsupported("a live query in the synchronous API", "Use live() of connect().");
    if (text.verb === "pragma") return pragma(text).returnsRows;
    if (text.isQuery || text.isWrite) this.#describe(text);
    else if (!text.isControl) this.#checkSyntax(text);
    return text.returnsRows;
  }

  /** PREPARE takes only queries and writes. A failed transaction parses any statement, and then refuses to run it. */
  #checkSyntax(text) {
    const attempt = sql => {
      try {
        this.#request(sql);
      } catch (error) {
        return error;
      }
    };
    const [begin, ...ends] = this.inTransaction ? [`SAVEPOINT ${SAVEPOINT}`, ...UNDO] : ["BEGIN", "ROLLBACK"];
    this.#request(begin);
    const error = attempt("SELECT 1 / 0")?.code === "22012" && attempt(text.sql);
    for (const sql of ends) this.#request(sql);
    if (error?.code === "42601") throw error;
  }

  #describe(text) {
    const unknown = () => ({ types: [], fits: new Map() });
    if (!text.isQuery && !text.isWrite) return unknown();
    return remember(this.#descriptions, text.sql, () => {
      const prefix = `PREPARE ${PREPARED} AS `;
      try {
        this.query(prefix + text.sql);
      } catch (error) {
        if (text.indexes.length > 0 && TYPE_ERRORS.includes(error.code)) return unknown();
        if (error.position) error.position -= prefix.length;
        throw error;
      }
      try {
        const types = "SELECT unnest(parameter_types)::text FROM pg_catalog.pg_prepared_statements WHERE name = $1";
        return { ...unknown(), types: text.indexes.length > 0 ? this.query(types, PREPARED).flat() : [] };
      } finally {
        this.query(`DEALLOCATE ${PREPARED}`);
      }
    });
  }

  /** The names and types of the columns of a statement that returns rows. It does not run the statement. */
  columns(text) {
    const own = text.verb === "pragma" && !/=/.test(text.head) ? pragma(text).perform(this) : text;
    const probe = own.probe();
    if (!probe) throw unsupported("columns() of this kind of statement", "Read the names from a row.");
    const cursor = this.#guarded(probe, []);
    cursor.all();
    return cursor.columns;
  }

  /** Starts a statement, with one value for each of its `names`. Returns a cursor. Only a read-only query may still run. */
  open(text, values = []) {
    this.#isRowIdHidden = false;
    if (text.verb === "live" || text.verb === "pragma") {
      this.prepare(text);
      const query = pragma(text).perform(this);
      return query ? this.open(query) : NO_ROWS;
    }
    if (text.isControl) return (this.#control(text), NO_ROWS);
    // It is refused under a savepoint.
    if (/^set (local )?transaction/.test(text.head)) return this.#request(text.sql);
    if (text.isQuery && text.isReadOnly) return this.#bound(text, values);
    if (!text.isQuery && !text.isWrite && !text.isReadOnly) this.#forget();
    try {
      return this.#change(text, values);
    } catch (error) {
      if (error.code === "23505") error.isPrimaryKey = this.#isPrimaryKey(error);
      throw error;
    }
  }

  #isPrimaryKey({ table = "", constraint = "" }) {
    const found = `SELECT 1 FROM pg_catalog.pg_constraint c JOIN pg_catalog.pg_class r ON r.oid = c.conrelid
      WHERE c.contype = 'p' AND c.conname = $1 AND r.relname = $2`;
    return this.query(found, constraint, table).length > 0;
  }

  /** The error of a statement whose parameters have these types, if they do not fit. It does not run the statement. */
  #check(text, types) {
    try {
      this.query(`PREPARE ${PREPARED} AS ${text.withTypes(types)}`);
    } catch (error) {
      // A literal beside a parameter is read as the type of that parameter.
      if (TYPE_ERRORS.includes(error.code) || error.code.startsWith("22")) return error;
      throw error;
    }
    this.query(`DEALLOCATE ${PREPARED}`);
  }

  /**
   * Yields the ways to send the values, given the types that the server has inferred for their places. SQLite compares and assigns
   * any two values, so the next way is tried if the types do not fit.
   */
  *#encodings(text, values, inferred, fixed) {
    const typed = types => (value, at) => asType(value, inferred[at], types[at]);
    for (const encode of [asWide, asLiteral]) yield (value, at) => encode(value, inferred[at]);
    const choices = values.map((value, at) => typesOf(value, inferred[at]));
    if (text.isQuery || text.isWrite) {
      yield typed(fit({ choices, fixed, groups: text.groups(), check: types => this.#check(text, types) }));
    } else if (choices.filter(types => types.length > 0).length === 1) {
      // Other statements cannot be checked without running them, so it is not known which of several values does not fit.
      yield typed(fixed);
    }
  }

  /** Starts a statement with `suffix` after it, and with the first encoding of the values that fits. */
  #bound(text, all, suffix = "") {
    if (text.indexes.length === 0) return this.#guarded(text.sql + suffix, []);
    const values = text.indexes.map((index, at) => (text.divided.has(at) ? inDivision(all[index]) : all[index]) ?? null);
    const { types, fits } = this.#describe(text);
    // The server would store its hexadecimal form.
    if (values.some((value, at) => value instanceof Uint8Array && TEXT_TYPES.includes(types[at]) && text.isAssigned(at))) {
      throw new DatabaseError({ code: "42804", message: "cannot store a blob in a text column" });
    }
    const signature = signatureOf(values);
    const attempts = fits.has(signature) ? [fits.get(signature)] : [];
    const fixed = text.unifiesTypes ? fixedTypes(values, types) : [];
    const encodings = this.#encodings(text, values, types, fixed);
    for (let first; ;) {
      const attempt = attempts.pop() ?? {
        encode: encodings.next().value,
        texts: fixed.flatMap((type, at) => (type ? at + 1 : [])),
      };
      const { encode, texts } = attempt;
      if (!encode) throw first;
      try {
        const sql = texts.length > 0 ? text.withTexts(texts) : text.sql;
        const cursor = this.#guarded(sql + suffix, values.map(encode));
        remember(fits, signature, () => attempt);
        return cursor;
      } catch (error) {
        // An error with a context comes from a routine, which has already run.
        if (!TYPE_ERRORS.includes(error.code) || error.context) throw error;
        first ??= error;
        const untyped = undetermined(error);
        if (untyped && !texts.includes(untyped)) attempts.push({ encode, texts: [...texts, untyped] });
      }
    }
  }

  /** Runs a statement to its end, and notes what it has changed. With `isHidden`, an insert does not ask for its key. */
  #change(text, values, { mayRetry = true, isHidden = false } = {}) {
    const insertion = text.insertion();
    const findKey = () => this.query(INTEGER_KEY, insertion.table)[0]?.[0];
    const key = insertion && !isHidden ? remember(this.#keys, insertion.table, findKey) : undefined;
    const returned = insertion?.canUpdate ? `CASE WHEN xmax = 0 THEN ${key} END` : key;
    let cursor, rows;
    try {
      cursor = this.#bound(text, values, key && `${text.hasReturning ? "," : " RETURNING"} ${returned}`);
      rows = cursor.all();
    } catch (error) {
      if (text.isWrite) this.changes = 0;
      // Another session may have renamed the key, or may yet create the table.
      if (error.code === "42703" || error.code === "42P01") this.#keys.clear();
      if (key && mayRetry && error.code === "42703" && !error.context) return this.#change(text, values, { mayRetry: false });
      // A privilege or a policy may allow the insert, but not reading its key.
      if (key && error.code === "42501" && !error.context) return this.#change(text, values, { isHidden: true });
      throw error;
    }
    if (text.isWrite) this.changes = cursor.count;
    if (key) {
      const last = rows.map(row => row.pop()).findLast(id => id !== null) ?? this.#lastRowId;
      this.#lastRowId = /^-?\d+$/.test(last) ? last : "0";
    } else if (insertion && cursor.count > 0) {
      [this.#lastRowId, this.#isRowIdHidden] = ["0", isHidden];
    }
    const left = (key && !text.hasReturning ? [] : rows).values();
    const columns = key ? cursor.columns.slice(0, -1) : cursor.columns;
    return { columns, next: () => left.next().value, all: () => [...left], close() {} };
  }

  /**
   * The result of `run`. `integer` converts digits, and `translated` errors. The statement has taken effect, so a hidden row id
   * throws only when it is read.
   */
  outcome(changes, integer, translated) {
    if (!this.#isRowIdHidden) return { changes, lastInsertRowid: integer(this.#lastRowId) };
    const message = "the row was inserted, but the current role may not read its key";
    return {
      changes,
      get lastInsertRowid() {
        return translated(() => {
          throw new DatabaseError({ code: "42501", message });
        });
      },
    };
  }

  /** Runs a statement to its end, and discards its rows. */
  run(text, values) {
    for (const cursor = this.open(text, values); cursor.next(););
  }

  /** The columns and the first row of a statement. A query with many rows is cancelled. */
  first(text, values) {
    const cursor = this.open(text, values);
    const row = cursor.next();
    try {
      // A query with one row has then ended, and has committed what its functions have written.
      cursor.next();
    } finally {
      cursor.close();
    }
    return { columns: cursor.columns, row };
  }

  /** Makes a backup in a session of its own, without blocking. */
  async backup(destination) {
    const session = await Session.open("connect_again", this.#handle);
    try {
      const target = destination.includes("://") ? destination : path.resolve(destination);
      await session.run("query", [`BACKUP TO '${target.replaceAll("'", "''")}'`, new Parameters()]);
    } finally {
      await session.close();
    }
  }
}

module.exports = { Engine };
