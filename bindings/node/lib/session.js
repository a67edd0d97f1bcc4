// One connection of the library, driven by the event loop.
//
// No thread waits for a request. The library makes a socket readable when a result has progressed, and the waiting
// results are then asked again. So any number of requests can wait, for locks or for changes.
"use strict";

const net = require("node:net");
const { OK, DONE, UNTIL_ROWS, UNTIL_END, BIGINT_AS_STRING, library, call, callAside, cValue } = require("./library.js");
const { QueuedSession } = require("./queue.js");
const { Parameters, parseJson } = require("./values.js");

const cArguments = item => (item instanceof Parameters ? [item.values.map(value => cValue(value)), item.values.length] : [item]);

class Session extends QueuedSession {
  #handle;
  #socket;
  #waiting = [];

  /** `name` is connect, connect_again or connect_as. */
  static async open(name, ...given) {
    const handle = [0];
    await callAside(name, ...given, handle);
    try {
      return new Session(handle[0]);
    } catch (error) {
      await callAside("close", handle[0]);
      throw error;
    }
  }

  constructor(handle) {
    super();
    const descriptor = [0];
    call("descriptor", handle, descriptor);
    this.#handle = handle;
    this.#socket = new net.Socket({ fd: descriptor[0], readable: true, writable: false });
    for (const event of ["data", "close", "error"]) this.#socket.on(event, () => this.wake());
    // Only a request that waits keeps the process alive.
    this.#socket.unref();
  }

  again() {
    return Session.open("connect_again", this.#handle);
  }

  /** Opens the restricted session of an end user. */
  as(claims) {
    return Session.open("connect_as", this.#handle, JSON.stringify(claims));
  }

  wake() {
    this.#socket.unref();
    for (const resolve of this.#waiting.splice(0)) resolve();
  }

  progress() {
    this.#socket.ref();
    return new Promise(resolve => this.#waiting.push(resolve));
  }

  /** Sends a request at once. */
  start(name, given, signal) {
    signal?.throwIfAborted();
    const handle = [0];
    call(name, this.#handle, ...given.flatMap(cArguments), handle);
    return new Result(this, handle[0], signal);
  }

  async close() {
    try {
      await callAside("close", this.#handle);
    } finally {
      this.#socket.destroy();
    }
  }
}

class Result {
  #session;
  #handle;
  #signal;
  cancel = () => library().result_cancel(this.#handle);

  constructor(session, handle, signal) {
    [this.#session, this.#handle, this.#signal] = [session, handle, signal];
    signal?.addEventListener("abort", this.cancel);
  }

  async wait(until) {
    while (call("result_wait", this.#handle, until, 0) !== OK) await this.#session.progress();
  }

  /** Waits for the end of the request, and keeps all its rows meanwhile. */
  end() {
    return this.wait(UNTIL_END);
  }

  /** The next rows as arrays of JSON values, with bigints as strings; undefined at the end. */
  async batch() {
    await this.wait(UNTIL_ROWS);
    const rows = [null];
    return call("result_json", this.#handle, BIGINT_AS_STRING, rows) === DONE ? undefined : parseJson(rows[0]);
  }

  /** The rows that have arrived, as JSON that the thread pool writes; undefined at the end. Do not free the result meanwhile. */
  async textAside() {
    const rows = [null];
    return (await callAside("result_json", this.#handle, BIGINT_AS_STRING, rows)) === DONE ? undefined : rows[0];
  }

  columns() {
    return JSON.parse(library().result_columns(this.#handle) ?? "[]");
  }

  outcome() {
    const { result_command, result_count, result_notices } = library();
    return {
      command: result_command(this.#handle),
      rowCount: Number(result_count(this.#handle)),
      notices: JSON.parse(result_notices(this.#handle) ?? "[]"),
    };
  }

  /** Cancels the request if it still runs. */
  free() {
    this.#signal?.removeEventListener("abort", this.cancel);
    library().result_free(this.#handle);
  }
}

module.exports = { Session };
