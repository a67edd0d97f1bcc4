// The result of one request, read by the calling thread, which blocks meanwhile.
"use strict";

const { DONE, VALUES_AS_TEXT, library, call } = require("../library.js");

class Cursor {
  /** Names and types. */
  columns;
  /** The command tag and the number of rows, once the request has succeeded. */
  command;
  count;
  /** Undefined once the request has ended. */
  #result;
  #onEnd;
  #batches = [];
  /** The next row of the first batch. */
  #at = 0;
  /** What `drain` has met, for the reader. */
  #failure;

  /** Sends a request. `onEnd` gets "done", "failed" or "abandoned" when the connection is free again. */
  constructor(connection, name, given, onEnd) {
    const handle = [0];
    call(name, connection, ...given, handle);
    [this.#result, this.#onEnd] = [handle[0], onEnd];
  }

  /** Waits for the next rows, or for the end. */
  fetch() {
    const rows = [null];
    let status;
    try {
      status = call("result_json", this.#result, VALUES_AS_TEXT, rows);
    } catch (error) {
      this.#end("failed");
      throw error;
    }
    this.columns ??= JSON.parse(library().result_columns(this.#result) ?? "[]");
    if (status !== DONE) return void this.#batches.push(JSON.parse(rows[0]));
    this.command = library().result_command(this.#result);
    this.count = Number(library().result_count(this.#result));
    this.#end("done");
  }

  #end(how) {
    library().result_free(this.#result);
    this.#result = undefined;
    this.#onEnd?.(how);
  }

  /** The next row as texts and nulls; undefined at the end. */
  next() {
    if (this.#batches.length === 0 && this.#result) this.fetch();
    const [batch] = this.#batches;
    if (!batch && this.#failure) throw this.#failure;
    const row = batch?.[this.#at++];
    if (this.#at === batch?.length) [this.#at] = [0, this.#batches.shift()];
    return row;
  }

  /** Waits for the end, and returns the remaining rows. */
  all() {
    const rows = [];
    for (let row; (row = this.next());) rows.push(row);
    return rows;
  }

  /** Keeps the remaining rows in memory, so that the connection can take another request. */
  drain() {
    try {
      while (this.#result) this.fetch();
    } catch (error) {
      this.#failure = error;
    }
  }

  /** Cancels the request if it still runs. */
  close() {
    this.#batches = [];
    if (this.#result) this.#end("abandoned");
  }
}

module.exports = { Cursor };
