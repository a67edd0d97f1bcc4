// The messages between a host and a renderer, their limits, and the three kinds of ports that carry them.
//
//   to the host      [id, "hello", VERSION, schema or null]       first, and only once. The first session has the id 0.
//                    [id, "open"]                                 a further session, which has this id
//                    [id, "close", session]
//                    [id, "start", session, name, text, columns, values]       a request, whose result has this id
//                    [id, "next" | "cancel" | "free", result]
//                    [receipt]                                    the reply with this receipt has arrived
//   to the renderer  { id, receipt, value } or { id, receipt, error }
//                    { error }                                    the host has ended the connection
//
// Ids ascend. A port has no backpressure, so the host keeps count of the calls whose replies are not confirmed. A receipt is
// random: a renderer cannot confirm what it has not read. This file uses nothing of Node.js.
"use strict";

const { DatabaseError } = require("../error.js");

const VERSION = 1;

/** The limits of one port. */
const LIMITS = {
  /** Calls whose replies are not confirmed. It exceeds the number of calls that can wait for a lock or a change. */
  calls: 128,
  /** The main session, and those of transactions and streams. */
  sessions: 8,
  liveQueries: 32,
  /** The values of one request. The host's thread copies each. */
  values: 10_000,
  /** The size of one request. A string counts with its length, and each value with ITEM_BYTES more. */
  requestBytes: 4 << 20,
  /** The requests without a reply. The runtime may decode all of them at a stretch. */
  pendingBytes: 4 << 20,
  /** The JSON of a search, which the host's thread parses. */
  searchBytes: 64 << 10,
  /** The requests that the host holds. */
  heldBytes: 32 << 20,
  /** The host sends no further rows while more than this is not confirmed. */
  unconfirmedBytes: 4 << 20,
};

const ITEM_BYTES = 100;

const tooLarge = message => new DatabaseError({ code: "54000", message });

/** The size of a request, with what the library copies more than once. Throws 54000 beyond a limit. */
function requestBytes(name, text, columns, values) {
  if (Math.max(columns.length, values.length) > LIMITS.values) {
    throw tooLarge(`too many values in one request: the limit is ${LIMITS.values}`);
  }
  if (name === "search" && text.length > LIMITS.searchBytes) {
    throw tooLarge(`the search is too large: the limit is ${LIMITS.searchBytes} bytes`);
  }
  // A message carries the whole buffer of a view.
  const size = value => ITEM_BYTES + (value?.buffer?.byteLength ?? value?.length ?? 0);
  const total = all => all.reduce((sum, value) => sum + size(value), 0);
  // Each row of a put has the names of the columns, and a search has a value for each use of it.
  const rows = name === "put" ? Math.ceil(values.length / Math.max(columns.length, 1)) : 1;
  const used = name === "search" ? Array.from(text.matchAll(/"\$\+?(\d+)"/g), ([, number]) => values[number - 1]) : [];
  const bytes = text.length + total(columns) * Math.max(rows, 1) + total(values) + total(used);
  if (bytes > LIMITS.requestBytes) throw tooLarge(`the request is too large: the limit is ${LIMITS.requestBytes} bytes`);
  return bytes;
}

/**
 * Listens to a MessagePort of the web or of Node.js, or to Electron's MessagePortMain, which is an event emitter. `receive` gets
 * an event with `data` and `ports`.
 */
function listen(port, receive, end) {
  const on = port?.addEventListener ?? port?.on;
  if (!on || !port.postMessage || !port.start) throw new TypeError("the port must be a MessagePort or a MessagePortMain");
  on.call(port, "message", receive);
  for (const event of ["close", "messageerror"]) on.call(port, event, () => end());
  port.start();
}

/** Lets a number of callers in at a time, in their order. */
class Semaphore {
  #free;
  #waiting = [];

  constructor(count) {
    this.#free = count;
  }

  async acquire() {
    if (this.#free-- <= 0) await new Promise(resolve => this.#waiting.push(resolve));
  }

  release() {
    this.#free++;
    this.#waiting.shift()?.();
  }
}

module.exports = { LIMITS, VERSION, Semaphore, listen, requestBytes };
