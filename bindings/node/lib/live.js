// A live query as an async iterator of updates.
"use strict";

/** The columns before those of the query: event, row_id, after_id and more. */
const LEADING = 4;

const END = { done: true, value: undefined };

class Live {
  #result;
  #decoderOf;
  #shown;
  #signal;
  #updates = this.#read();
  #isClosed = false;
  #rows = new Map();
  /** The ids, once an event has had a place. Until then `#rows` is in order. */
  #order;

  /** `decoderOf` makes the function that converts a row, given the columns. `shown` gives what an update yields. */
  constructor(result, decoderOf, shown, signal) {
    [this.#result, this.#decoderOf, this.#shown, this.#signal] = [result, decoderOf, shown, signal];
  }

  #apply(kind, id, after, row) {
    if (after !== null) this.#order ??= [...this.#rows.keys()];
    if (this.#order && (kind === "leave" || after !== null)) {
      if (this.#rows.has(id)) this.#order.splice(this.#order.indexOf(id), 1);
      if (kind !== "leave") this.#order.splice(this.#order.indexOf(after) + 1, 0, id);
    }
    if (kind === "leave") {
      row = this.#rows.get(id);
      this.#rows.delete(id);
    } else {
      this.#rows.set(id, row);
    }
    return { kind, id, row };
  }

  async *#read() {
    let [decode, changes] = [undefined, []];
    for (let batch; (batch = await this.#result.batch()); ) {
      decode ??= this.#decoderOf(this.#result.columns().slice(LEADING));
      for (const [event, id, after, more, ...values] of batch) {
        const [kind, place] = event === "row" ? ["enter", null] : [event, after === null ? null : Number(after)];
        if (kind !== "ready") changes.push(this.#apply(kind, Number(id), place, decode(values)));
        if (more) continue;
        const rows = this.#order?.map(id => this.#rows.get(id)) ?? [...this.#rows.values()];
        yield this.#shown({ rows, changes: changes.splice(0) });
      }
    }
  }

  async next() {
    try {
      return this.#isClosed ? END : await this.#updates.next();
    } catch (error) {
      const isWanted = this.#isClosed || this.#signal?.aborted || error.code === "08003";
      this.close();
      if (isWanted) return END;
      throw error;
    }
  }

  close() {
    this.#isClosed = true;
    this.#result.free();
  }

  async return() {
    this.close();
    return END;
  }

  [Symbol.asyncIterator]() {
    return this;
  }
}

module.exports = { Live };
