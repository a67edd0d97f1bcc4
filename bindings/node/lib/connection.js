// A connection, over sessions of the library or of a host behind a port. It uses nothing of Node.js, so a renderer can load it.
"use strict";

const { DatabaseError, closed } = require("./error.js");
const { Live } = require("./live.js");
const { Parameters, rowDecoder } = require("./values.js");

/** Sessions that are kept for later transactions and streams. */
const SPARES_MAX = 4;
/** How often a transaction runs before a conflict is reported. */
const RUNS_MAX = 10;
const CONFLICTS = ["40001", "40P01"];
const SETS_ROLE = /^(\s|--.*\n|\/\*([^*]|\*(?!\/))*\*\/)*set\s+(session\s+)?(role|session[\s_]+authorization)\b/i;
const CONFIGURES_ROLE = /\bset_config\s*\(\s*'(role|session_authorization)'\s*,[^,]*,\s*false\s*\)/i;

/** The name of the method by which a host uses a connection. */
const ATTACH = Symbol("attach");

const sleep = milliseconds => new Promise(resolve => setTimeout(resolve, milliseconds));

function statement(sql, params) {
  if (/^\s*live\b/i.test(sql)) throw new TypeError("a live query has no end: use live()");
  return [sql, new Parameters(params)];
}

function decoded(answer) {
  return { ...answer, rows: answer.rows.map(rowDecoder(answer.columns)) };
}

/** The requests of both a connection and a transaction. */
class Requests {
  #session;

  /** `session` gives the session, or throws if it can no longer be used. */
  constructor(session) {
    this.#session = session;
  }

  async query(sql, params, { signal } = {}) {
    return decoded(await this.#session().run("query", statement(sql, params), signal));
  }

  async get(table, keys, columns = []) {
    return decoded(await this.#session().run("get", [table, [...columns, null], new Parameters(keys)])).rows;
  }

  async put(table, rows) {
    if (rows.length === 0) return 0;
    const names = Object.keys(rows[0]);
    const isAlike = row => Object.keys(row).length === names.length && names.every(name => Object.hasOwn(row, name));
    if (!rows.every(isAlike)) throw new TypeError("the rows name different columns");
    const values = new Parameters(rows.flatMap(row => names.map(name => row[name])));
    return (await this.#session().run("put", [table, [...names, null], values])).rowCount;
  }

  async delete(table, keys) {
    return (await this.#session().run("delete", [table, new Parameters(keys)])).rowCount;
  }

  async search(query, params, { signal } = {}) {
    return decoded(await this.#session().run("search", [JSON.stringify(query), new Parameters(params)], signal)).rows;
  }

  async expectSchema(schema) {
    await this.#session().run("expect_schema", [JSON.stringify(schema)]);
  }

  async rawQuery(sql, params) {
    return this.#session().run("query", statement(sql, params));
  }

  rawLive() {
    throw new DatabaseError({ code: "25001", message: "a live query cannot run in a transaction" });
  }
}

class Connection extends Requests {
  #main;
  #spares = [];
  /** Those of transactions and streams, also the spare ones. */
  #others = new Set();
  #opening = new Set();
  /** The hosts, which end with this connection. */
  #attached = new Set();
  /** Changes when new sessions would differ from the older ones. */
  #generation = 0;
  #closing;

  constructor(main) {
    super(() => this.#open());
    this.#main = main;
  }

  #open() {
    if (this.#closing) throw closed();
    return this.#main;
  }

  async query(sql, params, options) {
    // Transactions and streams have sessions of their own, which would keep all rights.
    if (SETS_ROLE.test(sql) || CONFIGURES_ROLE.test(sql)) {
      throw new TypeError("SET ROLE would not apply to all requests: use it in transaction()");
    }
    return super.query(sql, params, options);
  }

  async #discard(session) {
    if (this.#others.delete(session)) await session.close();
  }

  /** A session of one's own, and the function that gives it back. */
  async #borrow() {
    const [main, generation] = [this.#open(), this.#generation];
    let session = this.#spares.pop();
    const isNew = !session;
    if (isNew) {
      const opening = main.again().then(opened => (this.#others.add(opened), opened));
      this.#opening.add(opening);
      session = await opening.finally(() => this.#opening.delete(opening));
    }
    const release = async () => {
      // It fails in a transaction and on a broken connection.
      const isReset = await session.run("query", statement("DISCARD ALL")).then(Boolean, () => false);
      const isKept = isReset && generation === this.#generation && this.#spares.length < SPARES_MAX;
      if (isKept) this.#spares.push(session);
      else await this.#discard(session);
    };
    return { session, release, isNew };
  }

  /** A session in which `first` has succeeded. A spare one may have been closed by the server. */
  async #borrowFor(...first) {
    for (;;) {
      const borrowed = await this.#borrow();
      try {
        await borrowed.session.run(...first);
        return borrowed;
      } catch (error) {
        await this.#discard(borrowed.session);
        if (borrowed.isNew) throw error;
      }
    }
  }

  async transaction(work) {
    for (let runs = 1; ; runs++) {
      const { session, release } = await this.#borrowFor("begin");
      let isOver = false;
      const transaction = new Requests(() => {
        if (isOver) throw new DatabaseError({ code: "25P01", message: "the transaction has ended" });
        return session;
      });
      try {
        const value = await work(transaction);
        isOver = true;
        await session.run("commit");
        return value;
      } catch (error) {
        isOver = true;
        // The first failure says more.
        await session.run("rollback").catch(() => {});
        if (!(error instanceof DatabaseError && CONFLICTS.includes(error.code)) || runs === RUNS_MAX) throw error;
      } finally {
        await release();
      }
      await sleep(Math.random() * 2 ** (runs + 1));
    }
  }

  async *stream(sql, params, { signal } = {}) {
    const given = statement(sql, params);
    const { session, release } = await this.#borrowFor("ping");
    let result, decode;
    try {
      result = session.start("query", given, signal);
      for (let batch; (batch = await result.batch()); ) {
        decode ??= rowDecoder(result.columns());
        for (const row of batch) yield decode(row);
      }
    } finally {
      result?.free();
      await release();
    }
  }

  live(sql, params, { signal } = {}) {
    const result = this.#open().start("live", [sql, new Parameters(params)], signal);
    return new Live(result, rowDecoder, update => update, signal);
  }

  rawLive(sql, params) {
    const result = this.#open().start("live", [sql, new Parameters(params)]);
    return new Live(result, () => row => row, update => update.rows);
  }

  async expectSchema(schema) {
    await super.expectSchema(schema);
    this.#generation++;
    await Promise.all(this.#spares.splice(0).map(session => this.#discard(session)));
  }

  /** Returns the main session. `host.close()` is called when this connection closes, unless `detach` was called. */
  [ATTACH](host) {
    const main = this.#open();
    this.#attached.add(host);
    return { main, detach: () => this.#attached.delete(host) };
  }

  close() {
    return (this.#closing ??= (async () => {
      await Promise.allSettled([...this.#attached].map(host => host.close()));
      await Promise.allSettled(this.#opening);
      await Promise.allSettled([...this.#others].map(session => this.#discard(session)));
      await this.#main.close();
    })());
  }

  [Symbol.asyncDispose]() {
    return this.close();
  }
}

module.exports = { Connection, ATTACH };
