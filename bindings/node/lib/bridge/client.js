// The renderer's end of a port: sessions and results that live in the host. It uses nothing of Node.js.
"use strict";

const { DatabaseError, closed } = require("../error.js");
const { QueuedSession } = require("../queue.js");
const { Parameters, parseJson } = require("../values.js");
const { LIMITS, VERSION, Semaphore, listen, requestBytes } = require("./port.js");

/** Calls to the host, which are sent in their order. */
class Channel {
  /** The sessions beside the main one. */
  sessions = new Semaphore(LIMITS.sessions - 1);
  #port;
  #lastId = 0;
  /** The calls that have no reply yet, by their ids, and those of them that are not sent. */
  #calls = new Map();
  #unsent = [];
  /** The size of the requests that are sent and have no reply. */
  #pendingBytes = 0;
  #failure;

  constructor(port) {
    this.#port = port;
    listen(
      port,
      ({ data }) => this.#receive(data),
      () => this.end(closed()),
    );
  }

  /** Returns the call's id, and a promise of its value. */
  call(name, ...given) {
    // It throws for a request at which the host would end the connection.
    const bytes = name === "start" ? requestBytes(...given.slice(1)) : 0;
    const [id, call] = [++this.#lastId, { ...Promise.withResolvers(), bytes }];
    if (this.#failure) {
      call.reject(this.#failure);
    } else {
      this.#calls.set(id, call);
      this.#unsent.push([id, name, ...given]);
      this.#send();
    }
    return { id, done: call.promise };
  }

  #send() {
    while (this.#unsent.length > 0 && this.#calls.size - this.#unsent.length < LIMITS.calls) {
      const { bytes } = this.#calls.get(this.#unsent[0][0]);
      if (this.#pendingBytes + bytes > LIMITS.pendingBytes) return;
      this.#pendingBytes += bytes;
      this.#port.postMessage(this.#unsent.shift());
    }
  }

  #receive({ id, receipt, value, error }) {
    if (id === undefined) return this.end(new DatabaseError(error));
    if (this.#failure) return;
    this.#port.postMessage([receipt]);
    const call = this.#calls.get(id);
    this.#calls.delete(id);
    this.#pendingBytes -= call.bytes;
    this.#send();
    if (error) call.reject(new DatabaseError(error));
    else call.resolve(value);
  }

  end(failure) {
    this.#failure ??= failure;
    for (const call of this.#calls.values()) call.reject(this.#failure);
    this.#calls.clear();
    this.#unsent = [];
    this.#port.close();
  }
}

class RemoteSession extends QueuedSession {
  #channel;
  #id;

  /** Greets the host, and resolves to the main session. */
  static async open(port, schema) {
    const text = schema === undefined ? null : JSON.stringify(schema);
    requestBytes("expect_schema", text ?? "", [], []);
    const channel = new Channel(port);
    await channel.call("hello", VERSION, text).done;
    return new RemoteSession(channel, 0);
  }

  constructor(channel, id) {
    super();
    [this.#channel, this.#id] = [channel, id];
  }

  /** Waits while the port has all its sessions. */
  async again() {
    await this.#channel.sessions.acquire();
    const { id, done } = this.#channel.call("open");
    try {
      await done;
    } catch (error) {
      this.#channel.sessions.release();
      throw error;
    }
    return new RemoteSession(this.#channel, id);
  }

  start(name, given, signal) {
    signal?.throwIfAborted();
    const [text = ""] = given;
    const columns = given.find(Array.isArray)?.slice(0, -1) ?? [];
    const values = given.find(item => item instanceof Parameters)?.values ?? [];
    const isName = item => typeof item === "string" && !item.includes("\0");
    if (![text, ...columns].every(isName)) throw new TypeError("a statement or a name must be a string without NUL");
    return new RemoteResult(this.#channel, this.#channel.call("start", this.#id, name, text, columns, values), signal);
  }

  async close() {
    await this.#channel.call("close", this.#id).done.catch(() => {});
    if (this.#id !== 0) this.#channel.sessions.release();
  }
}

class RemoteResult {
  #channel;
  #id;
  #started;
  #signal;
  #columns;
  #outcome;
  #isFreed = false;
  #cancel = () => this.#tell("cancel");

  constructor(channel, { id, done }, signal) {
    [this.#channel, this.#id, this.#started, this.#signal] = [channel, id, done, signal];
    // `batch` reports a failure.
    done.catch(() => {});
    signal?.addEventListener("abort", this.#cancel);
  }

  #tell(name) {
    this.#channel.call(name, this.#id).done.catch(() => {});
  }

  /** The next rows as arrays of JSON values; undefined at the end. */
  async batch() {
    const [, { columns, rows, outcome }] = await Promise.all([this.#started, this.#channel.call("next", this.#id).done]);
    this.#columns ??= columns;
    this.#outcome = outcome;
    return rows && parseJson(rows);
  }

  columns() {
    return this.#columns;
  }

  outcome() {
    return this.#outcome;
  }

  /** Cancels the request if it still runs. */
  free() {
    this.#signal?.removeEventListener("abort", this.#cancel);
    if (!this.#isFreed) this.#tell("free");
    this.#isFreed = true;
  }
}

module.exports = { RemoteSession };
