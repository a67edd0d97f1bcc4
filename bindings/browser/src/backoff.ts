// The pauses between attempts to reach the server.

const PAUSE_MS_MIN = 100;
const PAUSE_MS_MAX = 10_000;

export class Backoff {
  #failures = 0;

  reset() {
    this.#failures = 0;
  }

  /**
   * Waits about twice as long as the last time. The time is partly random, so that clients do not return all at once.
   * The pause ends early when the browser comes online or `signal` is aborted.
   */
  pause(signal: AbortSignal): Promise<void> {
    const longest = Math.min(PAUSE_MS_MIN * 2 ** this.#failures++, PAUSE_MS_MAX);
    return new Promise((resolve) => {
      const end = () => {
        clearTimeout(timer);
        removeEventListener("online", online);
        signal.removeEventListener("abort", end);
        resolve();
      };
      const online = () => (this.reset(), end());
      const timer = setTimeout(end, signal.aborted ? 0 : (longest * (1 + Math.random())) / 2);
      addEventListener("online", online);
      signal.addEventListener("abort", end);
    });
  }
}
