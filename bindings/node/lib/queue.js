// The order of a session's requests. It uses nothing of Node.js, so a renderer can load it.
"use strict";

/** A subclass has `start`, which sends a request at once and returns its result. */
class QueuedSession {
  #queue = Promise.resolve();

  /** Runs a request after those before it, and resolves to all of its answer. */
  run(name, given = [], signal) {
    let isStarted = false;
    const done = this.#queue.then(async () => {
      isStarted = true;
      const result = this.start(name, given, signal);
      try {
        await result.end?.();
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
}

module.exports = { QueuedSession };
