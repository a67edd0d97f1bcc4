// One connection of the library, driven by the event loop.
//
// No thread waits for a request. The library makes a socket readable when a result has progressed, and the waiting
// results are then asked again. So any number of requests can wait, for locks or for changes.
"use strict";

const net = require("node:net");
const { OK, DONE, UNTIL_ROWS, UNTIL_END, BIGINT_AS_STRING, library, call, callAside } = require("./library.js");
const { parseJson } = require("./values.js");

class Session {
  #handle;
  #socket;
  #waiting = [];
  #queue = Promise.resolve();

  /** `name` is connect or connect_again. */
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
    call(name, this.#handle, ...given, handle);
    return new Result(this, handle[0], signal);
  }

  /** Runs a request after those before it, and resolves to all of its answer. */
  run(name, given = [], signal) {
    let isStarted = false;
    const done = this.#queue.then(async () => {
      isStarted = true;
      const result = this.start(name, given, signal);
      try {
        await result.wait(UNTIL_END);
        const batches = [];
        for (let batch; (batch = await result.batch()); ) batches.push(batch);
        return { rows: batches.flat(), columns: result.columns(), ...result.outcome() };
      } finally {
        result.free();
      }
    });
    this.#queue = done.catch(() => {});
    if (!signal) return done;
    return new Promise((resolve, reject) => {
      // Once it has started, the server decides whether it takes effect.
      const abort = () => isStarted || reject(signal.reason);
      if (signal.aborted) abort();
      signal.addEventListener("abort", abort);
      done.then(resolve, reject).finally(() => signal.removeEventListener("abort", abort));
    });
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
  #cancel = () => library().result_cancel(this.#handle);

  constructor(session, handle, signal) {
    [this.#session, this.#handle, this.#signal] = [session, handle, signal];
    signal?.addEventListener("abort", this.#cancel);
  }

  async wait(until) {
    while (call("result_wait", this.#handle, until, 0) !== OK) await this.#session.progress();
  }

  /** The next rows as arrays of JSON values, with bigints as strings; undefined at the end. */
  async batch() {
    await this.wait(UNTIL_ROWS);
    const rows = [null];
    return call("result_json", this.#handle, BIGINT_AS_STRING, rows) === DONE ? undefined : parseJson(rows[0]);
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
    this.#signal?.removeEventListener("abort", this.#cancel);
    library().result_free(this.#handle);
  }
}

module.exports = { Session };
