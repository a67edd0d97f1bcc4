// Chooses the tab that talks to the server, with a Web Lock. The tab in use takes the lead, because browsers suspend
// the others. Two leaders at once would only waste requests.

export class Leadership {
  readonly #lock: string;
  readonly #onChange: (isLeader: boolean) => void;
  #isLeader = false;
  /** Aborting it releases the lock, or ends the wait for it. */
  #request?: AbortController;

  constructor(lock: string, onChange: (isLeader: boolean) => void) {
    this.#lock = lock;
    this.#onChange = onChange;
  }

  take() {
    if (!this.#isLeader) void this.#hold(true);
  }

  resign() {
    this.#request?.abort();
    this.#set(false);
  }

  #set(isLeader: boolean) {
    if (isLeader !== this.#isLeader) this.#onChange((this.#isLeader = isLeader));
  }

  async #hold(steal: boolean) {
    this.#request?.abort();
    const { signal } = (this.#request = new AbortController());
    const released = new Promise((resolve) => signal.addEventListener("abort", resolve));
    this.#set(steal);
    try {
      await navigator.locks.request(this.#lock, steal ? { steal } : { signal }, () => {
        if (!signal.aborted) this.#set(true);
        return released;
      });
    } catch (error) {
      // Another tab has taken the lock. This one follows it when it closes.
      if (!signal.aborted && (error as Error).name === "AbortError") void this.#hold(false);
    }
  }
}
