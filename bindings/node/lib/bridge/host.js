// The trusted end of a port: it runs a renderer's requests in restricted sessions.
//
// Nothing that arrives is trusted. A message that the renderer's own code would not send ends the connection. The work for a
// port is done in short turns, one at a time, and takes a bounded part of the thread. Rows pass as JSON text, which the thread
// pool writes and the renderer parses.
"use strict";

const { randomUUID } = require("node:crypto");
const { setImmediate: yieldToOthers, setTimeout: sleep } = require("node:timers/promises");
const { ATTACH } = require("../connection.js");
const { DatabaseError, closed } = require("../error.js");
const { UNTIL_ROWS } = require("../library.js");
const { Parameters } = require("../values.js");
const { LIMITS, VERSION, listen, requestBytes } = require("./port.js");

/** The part of the time that the turns of one port may take. */
const TIME_SHARE = 0.25;
/** A port pauses when it is this far beyond its share, in milliseconds. */
const BURST_MS = 50;
/** The runtime decodes a message before the host can measure that, at about this many bytes in a millisecond. */
const DECODED_BYTES_PER_MS = 500_000;
/** The longest text in an error, which can quote a value. */
const ERROR_TEXT_MAX = 4096;

/** The arguments of each request that a renderer may send. */
const REQUESTS = new Map([
  ...["begin", "commit", "rollback", "ping"].map(name => [name, () => []]),
  ["expect_schema", text => [text]],
  ...["query", "live", "delete"].map(name => [name, (text, _, values) => [text, values]]),
  ...["get", "put"].map(name => [name, (text, columns, values) => [text, [...columns, null], values]]),
  // Written anew, because an escape could hide the use of a parameter from `requestBytes`.
  ["search", (text, _, values) => [JSON.stringify(JSON.parse(text)), values]],
]);

const isId = Number.isSafeInteger;
const isText = value => typeof value === "string";
const isValue = value => value === null || typeof value === "boolean" || isText(value) || value instanceof Uint8Array;
// An array can have further properties, which no limit would count.
const isList = list => Array.isArray(list) && list.length <= LIMITS.values && Object.keys(list).length === list.length;
const listOf = fits => list => isList(list) && Array.from(list).every(fits);

/** The types of the arguments of each call. */
const CALLS = new Map([
  ["hello", [isId, schema => schema === null || isText(schema)]],
  ["open", []],
  ["start", [isId, name => REQUESTS.has(name), isText, listOf(isText), listOf(isValue)]],
  ...["close", "next", "cancel", "free"].map(name => [name, [isId]]),
]);

const violation = message => new DatabaseError({ code: "08P01", message });
const tooMany = (what, limit) =>
  new DatabaseError({ code: "53300", message: `too many ${what} for one port: the limit is ${limit}` });

/** The fields of an error, without a stack that shows the host's files. */
function fieldsOf(error) {
  const fields = { ...(error instanceof DatabaseError ? error : { code: "22023" }), message: error.message };
  return Object.fromEntries(
    Object.entries(fields).map(([name, value]) => [name, isText(value) ? value.slice(0, ERROR_TEXT_MAX) : value]),
  );
}

class Host {
  #port;
  #detach;
  /** By their ids. */
  #sessions = new Map();
  #results = new Map();
  /** The id of the last call. */
  #lastId = 0;
  /** The calls that have no reply yet, and the size of their requests. */
  #pending = 0;
  #pendingBytes = 0;
  /** The size of each reply that is not confirmed, by its receipt. */
  #unconfirmed = new Map();
  #onConfirmed = [];
  #turns;
  /** The moment at which this port's share will have paid for its turns. */
  #paidUntil = 0;
  #ending;
  #closed = Promise.withResolvers();

  static async open(connection, port, claims) {
    const host = new Host(connection, port, claims);
    await host.#turns;
    return host;
  }

  constructor(connection, port, claims) {
    this.#port = port;
    // At once, so that a close is not missed.
    listen(
      port,
      event => this.#receive(event),
      () => this.#end(),
    );
    this.#turns = (async () => {
      const { main, detach } = connection[ATTACH](this);
      this.#detach = detach;
      this.#sessions.set(0, await main.as(claims));
    })();
    this.#turns.catch(error => this.#end(error));
  }

  /** Resolves when the port's sessions have ended, to the error that ended them if there was one. */
  get closed() {
    return this.#closed.promise;
  }

  async close() {
    await this.#end();
  }

  [Symbol.asyncDispose]() {
    return this.close();
  }

  #end(error) {
    if (!this.#ending) {
      this.#ending = this.#turns
        .catch(() => {})
        .then(async () => {
          for (const id of [...this.#results.keys()]) this.#free(id);
          await Promise.allSettled([...this.#sessions.values()].map(session => session.close()));
          this.#detach?.();
          this.#closed.resolve(error);
        });
      this.#post({ error: fieldsOf(error ?? closed()) });
      this.#port.close();
      for (const resolve of this.#onConfirmed.splice(0)) resolve();
    }
    return this.#ending;
  }

  #post(message) {
    try {
      this.#port.postMessage(message);
    } catch {
      // The port is closed, and its event ends this host.
    }
  }

  #receive({ data, ports = [] }) {
    for (const port of ports) port.close();
    if (this.#ending) return;
    try {
      if (!isList(data) || ports.length > 0) throw violation("invalid message");
      if (data.length === 1) this.#confirm(data[0]);
      else this.#timed(() => this.#accept(data));
    } catch (error) {
      this.#end(error);
    }
  }

  #confirm(receipt) {
    if (!this.#unconfirmed.delete(receipt)) throw violation("invalid receipt");
    for (const resolve of this.#onConfirmed.splice(0)) resolve();
  }

  #accept(message) {
    const [id, name] = message;
    const types = CALLS.get(name);
    const fits = types?.length === message.length - 2 && types.every((is, at) => is(message[at + 2]));
    if (!fits || !isId(id) || id <= this.#lastId) throw violation("invalid message");
    if ((name === "hello") !== (this.#lastId === 0)) throw violation("the first message, and no other, must be a greeting");
    if (this.#pending + this.#unconfirmed.size >= LIMITS.calls) throw violation("too many messages without a receipt");
    this.#lastId = id;
    this.#pending++;
    this.#dispatch(id, name, message.slice(2)).then(
      value => this.#reply({ id, value }),
      error => this.#reply({ id, error: fieldsOf(error) }),
    );
  }

  #reply(reply) {
    if (this.#ending) return;
    const receipt = randomUUID();
    this.#pending--;
    this.#unconfirmed.set(receipt, reply.value?.rows?.length ?? 0);
    this.#timed(() => this.#post({ ...reply, receipt }));
  }

  /** It is not async, so that a request beyond a limit is not kept, and ends the connection. */
  #dispatch(id, name, given) {
    const [target] = given;
    switch (name) {
      case "hello":
        requestBytes("expect_schema", given[1] ?? "", [], []);
        return this.#turn(() => this.#greet(...given).catch(error => void this.#end(error)));
      case "open":
        return this.#turn(() => this.#open(id));
      case "close":
        return this.#turn(() => this.#closeSession(target));
      case "start":
        return this.#start(id, ...given);
      case "next":
        return this.#next(target);
      case "cancel":
        return this.#turn(() => this.#results.get(target)?.result.cancel());
      case "free":
        return this.#turn(() => this.#free(target));
    }
  }

  /** Charges the time of `work` to this port. */
  #timed(work) {
    const began = performance.now();
    try {
      return work();
    } finally {
      this.#charge(performance.now() - began);
    }
  }

  #charge(milliseconds) {
    this.#paidUntil = Math.max(this.#paidUntil, performance.now() - milliseconds) + milliseconds / TIME_SHARE;
  }

  /** Runs `work` after the turns before it. It must not wait for a lock or for the renderer. */
  #turn(work) {
    const done = this.#turns.then(async () => {
      const ahead = this.#paidUntil - performance.now();
      await (ahead > BURST_MS ? sleep(ahead - BURST_MS) : yieldToOthers());
      if (this.#ending) throw closed();
      return this.#timed(work);
    });
    this.#turns = done.catch(() => {});
    return done;
  }

  async #greet(version, schema) {
    if (version !== VERSION) throw violation(`the renderer speaks version ${version} of the protocol, and the host ${VERSION}`);
    if (schema !== null) await this.#sessions.get(0).run("expect_schema", [schema]);
  }

  async #open(id) {
    if (this.#sessions.size >= LIMITS.sessions) throw tooMany("sessions", LIMITS.sessions);
    this.#sessions.set(id, await this.#session(0).again());
  }

  #session(id) {
    if (!this.#sessions.has(id)) throw closed();
    return this.#sessions.get(id);
  }

  async #closeSession(id) {
    if (id === 0) return void this.#end();
    const session = this.#session(id);
    for (const [result, held] of this.#results) if (held.session === id) this.#free(result);
    this.#sessions.delete(id);
    await session.close();
  }

  #start(id, session, name, text, columns, values) {
    const bytes = requestBytes(name, text, columns, values);
    this.#charge(bytes / DECODED_BYTES_PER_MS);
    this.#pendingBytes += bytes;
    if (this.#pendingBytes > LIMITS.pendingBytes) throw violation("too many large messages without a reply");
    return this.#turn(() => {
      this.#pendingBytes -= bytes;
      const others = [...this.#results.values()];
      const isLive = name === "live";
      if (isLive && others.filter(other => other.name === "live").length >= LIMITS.liveQueries) {
        throw tooMany("live queries", LIMITS.liveQueries);
      }
      if (!isLive && others.some(other => other.name !== "live" && other.session === session)) {
        throw new DatabaseError({ code: "55006", message: "the connection is busy with another request" });
      }
      if (others.reduce((sum, other) => sum + other.bytes, bytes) > LIMITS.heldBytes) {
        throw new DatabaseError({ code: "53200", message: "too many large requests at once for one port" });
      }
      const given = REQUESTS.get(name)(text, columns, new Parameters(values));
      if (name === "search") requestBytes(name, given[0], columns, values);
      this.#results.set(id, { session, name, bytes, result: this.#session(session).start(name, given) });
    });
  }

  #held(id) {
    if (!this.#results.has(id)) throw new DatabaseError({ code: "34000", message: "the result does not exist" });
    return this.#results.get(id);
  }

  #free(id) {
    const held = this.#results.get(id);
    if (!held) return;
    this.#results.delete(id);
    held.result.free();
    // A call that waits for this result then fails.
    this.#sessions.get(held.session)?.wake();
  }

  #isCongested() {
    return !this.#ending && this.#unconfirmed.values().reduce((sum, bytes) => sum + bytes, 0) > LIMITS.unconfirmedBytes;
  }

  /** The next rows of a result, or its outcome. The first reply has the columns too. */
  async #next(id) {
    const held = await this.#turn(() => this.#held(id));
    if (held.isRead) throw violation("a result is read twice at once");
    held.isRead = true;
    try {
      await held.result.wait(UNTIL_ROWS);
      for (;;) {
        while (this.#isCongested()) await new Promise(resolve => this.#onConfirmed.push(resolve));
        const step = await this.#turn(() => !this.#isCongested() && this.#read(this.#held(id)));
        if (step) return step;
      }
    } finally {
      held.isRead = false;
    }
  }

  async #read(held) {
    const rows = await held.result.textAside();
    const columns = held.hasSentColumns ? undefined : held.result.columns();
    held.hasSentColumns = true;
    return rows === undefined ? { columns, outcome: held.result.outcome() } : { columns, rows };
  }
}

module.exports = { Host };
