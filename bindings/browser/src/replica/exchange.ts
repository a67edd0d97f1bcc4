// The two loops that talk to the server: one pushes local changes, and one pulls with long polls. Messages pass between
// the network and the engine as text. Lost, repeated and late messages are harmless, so every failure leads to a retry.

import { Backoff } from "../backoff.js";
import { asDatabaseError, connectionFailure, DatabaseError, isTransient } from "../error.js";
import type { Http } from "../http.js";
import type { Engine } from "./engine.js";
import type { Store } from "./store.js";
import type { Connection } from "./types.js";

/** How long the server holds a pull that has no news. Proxies end idle requests after 30 to 60 seconds. */
const WAIT_MS = 25_000;
/** A request fails if nothing arrives for this long, beyond its wait. */
const SILENCE_MS_MAX = 60_000;
/** More time for each earlier push of a round: the last push of a transaction applies all of its parts. */
const PART_MS_MAX = 10_000;

/** Runs `work` on the current engine, and returns when its effects are durable. */
export type Step = <T>(work: (engine: Engine) => T) => Promise<T>;

interface Waiter {
  resolve(): void;
  reject(error: DatabaseError): void;
}

/** The loops run from the construction until `stop`. */
export class Exchange {
  readonly #http: Http;
  readonly #store: Store;
  readonly #step: Step;
  readonly #report: (connection: Connection) => void;
  readonly #stop = new AbortController();
  /** Each ends the present wait of its loop. */
  #pollWait = new AbortController();
  #pushWait = new AbortController();
  readonly #waiters = new Set<Waiter>();
  #stopsWhenIdle = false;
  #lastPush: Promise<unknown> = Promise.resolve();
  #pushError?: DatabaseError;
  #pullError?: DatabaseError;
  /** The last token that has proved to be the owner's. */
  #checked?: { token?: string };

  constructor(http: Http, store: Store, step: Step, report: (connection: Connection) => void) {
    this.#http = http;
    this.#store = store;
    this.#step = step;
    this.#report = report;
    void this.#pullLoop();
    void this.#pushLoop();
  }

  /** Pushes what is written, and then pulls. Fails if a request does. */
  sync(): Promise<void> {
    this.pullAgain();
    return new Promise((resolve, reject) => this.#waiters.add({ resolve, reject }));
  }

  /** The present poll is outdated. */
  pullAgain() {
    this.#pollWait.abort();
  }

  /** There are unsent changes. This does not shorten the pause after a failure. */
  pushSoon() {
    if (!this.#pushError) this.#pushWait.abort();
  }

  /** Stops when no call of `sync` is left. */
  stop() {
    this.#stopsWhenIdle = true;
    if (this.#waiters.size === 0) [this.#stop, this.#pollWait, this.#pushWait].forEach((wait) => wait.abort());
  }

  #settle(waiters: Waiter[], error?: DatabaseError) {
    for (const waiter of waiters) {
      this.#waiters.delete(waiter);
      error ? waiter.reject(error) : waiter.resolve();
    }
    if (this.#stopsWhenIdle) this.stop();
  }

  /** Stops now. */
  abort(error: DatabaseError) {
    this.#stopsWhenIdle = true;
    this.#settle([...this.#waiters], error);
  }

  #reportConnection() {
    const error = this.#pullError ?? this.#pushError;
    if (this.#stop.signal.aborted) return;
    this.#report({ connection: !error ? "online" : isTransient(error) ? "offline" : "failed", error });
  }

  async #pullLoop() {
    const backoff = new Backoff();
    /** Pulls in a row that have not brought the copy up to date. The first pull must not wait either. */
    let misses = 1;
    while (!this.#stop.signal.aborted) {
      const { signal } = (this.#pollWait = new AbortController());
      const waiters = [...this.#waiters];
      const waitMs = misses > 0 || waiters.length > 0 ? 0 : WAIT_MS;
      try {
        if (waiters.length > 0) await this.#pushAll();
        const request = await this.#step((engine) => engine.call("pull_request", "", waitMs));
        const reply = await this.#post("pull", request, waitMs, waitMs > 0 ? signal : this.#stop.signal);
        if ((await this.#step((engine) => engine.call("pulled", reply))) !== "true") {
          if (++misses > 3) await backoff.pause(signal);
          continue;
        }
        // The server is back, so the other loop need not finish its pause.
        if (this.#pullError) this.#pushWait.abort();
        [misses, this.#pullError] = [0, undefined];
        backoff.reset();
        this.#reportConnection();
        this.#settle(waiters);
      } catch (error) {
        misses = 1;
        if (waitMs > 0 && signal.aborted) continue;
        this.#pullError = asDatabaseError(error);
        this.#reportConnection();
        this.#settle(waiters, this.#pullError);
        await backoff.pause(signal);
      }
    }
  }

  async #pushLoop() {
    const backoff = new Backoff();
    while (!this.#stop.signal.aborted) {
      const { signal } = (this.#pushWait = new AbortController());
      try {
        await this.#pushAll();
        backoff.reset();
        if (!signal.aborted) await new Promise((resolve) => signal.addEventListener("abort", resolve));
      } catch {
        // A write during the failed push has used up the signal.
        if (!this.#stop.signal.aborted) await backoff.pause((this.#pushWait = new AbortController()).signal);
      }
    }
  }

  /** Pushes until nothing is unsent. Calls run one after the other. */
  #pushAll(): Promise<void> {
    const push = async () => {
      const hadFailed = this.#pushError !== undefined;
      let parts = 0;
      try {
        for (let request: string; (request = await this.#step((engine) => engine.call("push_request")));) {
          const reply = await this.#post("push", request, parts++ * PART_MS_MAX, this.#stop.signal);
          await this.#step((engine) => engine.call("pushed", reply));
        }
      } catch (error) {
        this.#pushError = asDatabaseError(error);
        this.#reportConnection();
        throw this.#pushError;
      }
      if (!hadFailed) return;
      this.#pushError = undefined;
      this.#pushWait.abort();
      this.#reportConnection();
    };
    return (this.#lastPush = this.#lastPush.then(push, push));
  }

  /** Fails with 28000 if the token is another user's, who must not send these changes or fill this copy. */
  async #checkOwner(token: string | undefined, signal: AbortSignal) {
    if (this.#checked && this.#checked.token === token) return;
    const body = '{"sql":"SELECT session_user, auth.uid()"}';
    const { rows } = await this.#http.json<{ rows: [(string | null)[]] }>("v1/query", { body, signal, token });
    const user = rows[0].filter((part) => part !== null).join(":");
    const owner = await this.#store.ownerOr(user);
    if (owner !== user) {
      const hint = "Give the replica of each user another name.";
      throw new DatabaseError({ code: "28000", message: `the replica belongs to "${owner}", not to "${user}"`, hint });
    }
    this.#checked = { token };
  }

  async #post(route: "push" | "pull", body: string, waitMs: number, signal: AbortSignal): Promise<string> {
    signal.throwIfAborted();
    const connection = new AbortController();
    const drop = () => connection.abort();
    let timer = setTimeout(drop, waitMs + SILENCE_MS_MAX);
    signal.addEventListener("abort", drop);
    addEventListener("offline", drop);
    try {
      const response = await this.#http.withToken(connection.signal, async (token) => {
        await this.#checkOwner(token, connection.signal);
        return this.#http.send(`v1/sync/${route}`, { body, token, signal: connection.signal });
      });
      const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
      let text = "";
      for (let piece; !(piece = await reader.read().catch((cause) => Promise.reject(connectionFailure(cause)))).done;) {
        text += piece.value;
        clearTimeout(timer);
        timer = setTimeout(drop, SILENCE_MS_MAX);
      }
      return text;
    } finally {
      clearTimeout(timer);
      signal.removeEventListener("abort", drop);
      removeEventListener("offline", drop);
    }
  }
}
