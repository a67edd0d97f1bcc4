// A value that changes, in the form that React's `useSyncExternalStore` and Svelte's stores expect.

export class Observable<T> {
  #current: T;
  readonly #listeners = new Set<(value: T) => void>();
  readonly #start?: () => () => void;
  #stop?: () => void;

  /** @internal `start` runs with the first subscriber, and what it returns runs when the last one leaves. */
  constructor(initial: T, start?: () => () => void) {
    this.#current = initial;
    this.#start = start;
  }

  /** The latest value. It is replaced, never changed in place. */
  get current(): T {
    return this.#current;
  }

  /** Calls `listener` now and after each change. Returns a function that ends the subscription. */
  readonly subscribe = (listener: (value: T) => void): (() => void) => {
    // An exception of one listener must not reach the others, or the connection.
    const guarded = (value: T) => {
      try {
        listener(value);
      } catch (error) {
        reportError(error);
      }
    };
    if (this.#listeners.size === 0) this.#stop = this.#start?.();
    this.#listeners.add(guarded);
    guarded(this.#current);
    return () => {
      if (this.#listeners.delete(guarded) && this.#listeners.size === 0) this.#stop?.();
    };
  };

  /** Waits for a value that satisfies `test`, which may be the current one. */
  async until(test: (value: T) => unknown): Promise<T> {
    let unsubscribe = () => {};
    try {
      return await new Promise<T>(
        (resolve) => (unsubscribe = this.subscribe((value) => test(value) && resolve(value))),
      );
    } finally {
      unsubscribe();
    }
  }

  /** @internal */
  publish(value: T) {
    this.#current = value;
    for (const listener of [...this.#listeners]) if (this.#listeners.has(listener)) listener(this.#current);
  }
}
