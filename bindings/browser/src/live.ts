// Live queries. All those of a client share one WebSocket, because a browser opens only six HTTP/1.1 connections to a
// host. After a lost connection each query is sent again, and its new result replaces the old one in one step.

import { Backoff } from "./backoff.js";
import { asDatabaseError, connectionFailure, DatabaseError, isTransient, type Problem } from "./error.js";
import type { Http } from "./http.js";
import { Observable } from "./observable.js";
import { parameters, parseJson, rowDecoderOf, toJson, type Column } from "./values.js";

/** A connection that is silent for a whole period is asked for a sign of life, and dropped after another one. */
const HEARTBEAT_MS = 15_000;
/** The server closes the connection for a longer message. */
const MESSAGE_BYTES_MAX = 256 << 10;

export interface LiveState<R> {
  /** While it is `reconnecting`, the rows are the last known ones. `failed` is final, and has no rows. */
  status: "connecting" | "live" | "reconnecting" | "failed";
  /** The result at one moment. A row that has not changed keeps its identity while the connection lasts. */
  rows: readonly R[];
  columns: readonly Column[];
  /** Why it has failed, or is reconnecting. */
  error?: DatabaseError;
}

type Message = { query: number | null; more?: boolean } & (
  | { event: "rows"; columns: Column[]; rows: { id: number; row: unknown[] }[] }
  | { event: "enter" | "change"; id: number; row: unknown[]; after?: number }
  | { event: "leave"; id: number }
  | { event: "error"; error: Problem }
  | { event: "end" }
);

interface Link<R> {
  row: R;
  previous: Link<R>;
  next: Link<R>;
}

/** The rows of a result in their order: a circular list, so that each event takes constant time. */
class OrderedRows<R> {
  /** It has the id 0, which `after` gives for the first place. */
  readonly #head = {} as Link<R>;
  readonly #links = new Map([[0, this.#head]]);

  constructor() {
    this.#head.previous = this.#head.next = this.#head;
  }

  /** Without `after`, a new row comes last and a known row keeps its place. */
  put(id: number, row: R, after?: number) {
    const place = this.#links.get(id)?.previous ?? this.#head.previous;
    this.remove(id);
    const previous = after === undefined ? place : this.#links.get(after)!;
    const link = { row, previous, next: previous.next };
    previous.next = link.next.previous = link;
    this.#links.set(id, link);
  }

  remove(id: number) {
    const link = this.#links.get(id);
    if (!link) return;
    link.previous.next = link.next;
    link.next.previous = link.previous;
    this.#links.delete(id);
  }

  toArray(): R[] {
    const rows = [];
    for (let link = this.#head.next; link !== this.#head; link = link.next) rows.push(link.row);
    return rows;
  }
}

/** A query that runs on the server while it has subscribers. */
export class LiveQuery<R> extends Observable<LiveState<R>> {
  readonly #decoderOf: typeof rowDecoderOf<R>;
  #result?: { columns: Column[]; decode: (values: unknown[]) => R; rows: OrderedRows<R> };

  /** @internal */
  constructor(socket: LiveSocket, sql: string, params?: readonly unknown[], decoderOf = rowDecoderOf<R>) {
    const statement = { sql, params: parameters(params) };
    super({ status: "connecting", rows: [], columns: [] }, () => {
      if (this.current.status !== "connecting") this.publish({ status: "connecting", rows: [], columns: [] });
      return socket.add(this, statement);
    });
    this.#decoderOf = decoderOf;
  }

  /** Yields the rows now and after each change. A slow loop skips to the latest. Throws when the query fails. */
  [Symbol.asyncIterator](): AsyncIterator<readonly R[]> {
    // Not a generator, whose `return` would wait for the next change.
    let seen: readonly R[] | undefined;
    let isDone = false;
    const waiting: (() => void)[] = [];
    const wake = () => waiting.splice(0).forEach((resolve) => resolve());
    const unsubscribe = this.subscribe(wake);
    const end = async () => {
      isDone = true;
      unsubscribe();
      wake();
      return { done: true, value: undefined } as const;
    };
    const next = async (): Promise<IteratorResult<readonly R[]>> => {
      while (!isDone) {
        const { status, rows, error } = this.current;
        if (status === "live" && rows !== seen) return { value: (seen = rows) };
        if (status === "failed") throw (await end(), error);
        await new Promise<void>((resolve) => waiting.push(resolve));
      }
      return end();
    };
    return { next, return: end };
  }

  /** @internal */
  receive(message: Message) {
    if (message.event === "rows") {
      const { columns } = message;
      this.#result = { columns, decode: this.#decoderOf(columns), rows: new OrderedRows() };
    }
    const { columns, decode, rows } = this.#result!;
    if (message.event === "rows") for (const { id, row } of message.rows) rows.put(id, decode(row));
    else if (message.event === "leave") rows.remove(message.id);
    else if ("row" in message) rows.put(message.id, decode(message.row), message.after);
    if (!message.more) this.publish({ status: "live", rows: rows.toArray(), columns });
  }

  /** @internal */
  interrupt(error: DatabaseError) {
    this.publish({
      ...this.current,
      status: this.current.status === "connecting" ? "connecting" : "reconnecting",
      error,
    });
  }

  /** @internal */
  fail(error: DatabaseError) {
    this.publish({ status: "failed", rows: [], columns: [], error });
  }
}

interface Subscriber {
  receive(message: Message): void;
  interrupt(error: DatabaseError): void;
  fail(error: DatabaseError): void;
}

/** The connection of a client's live queries. It is open while there is a query. */
export class LiveSocket {
  readonly #http: Http;
  /** By their names on the connection. `isAwaited`: the first rows have not come yet. */
  readonly #queries = new Map<number, { query: Subscriber; message: string; isAwaited?: boolean }>();
  #lastName = 0;
  #running?: AbortController;
  #open?: WebSocket;

  constructor(http: Http) {
    this.#http = http;
  }

  /** Starts a query. Returns a function that ends it. */
  add(query: Subscriber, statement: object): () => void {
    const name = ++this.#lastName;
    try {
      const message = toJson({ subscribe: name, ...statement });
      if (new TextEncoder().encode(message).length > MESSAGE_BYTES_MAX)
        throw new DatabaseError({
          code: "54000",
          message: "a live query with its parameters can have at most 256 KiB",
        });
      this.#queries.set(name, { query, message, isAwaited: true });
      this.#open?.send(message);
      if (!this.#running) void this.#run((this.#running = new AbortController()).signal);
    } catch (error) {
      query.fail(asDatabaseError(error, "22023"));
    }
    return () => this.#remove(name);
  }

  #remove(name: number) {
    if (!this.#queries.delete(name)) return;
    this.#open?.send(toJson({ unsubscribe: name }));
    // React ends a query and starts its successor in one step. That keeps the connection.
    queueMicrotask(() => {
      if (this.#queries.size > 0) return;
      this.#running?.abort();
      this.#running = undefined;
    });
  }

  #fail(name: number, error: DatabaseError) {
    const entry = this.#queries.get(name);
    this.#remove(name);
    entry?.query.fail(error);
  }

  async #run(signal: AbortSignal) {
    const backoff = new Backoff();
    while (!signal.aborted) {
      const error = await this.#connect(signal, backoff).catch(asDatabaseError);
      if (signal.aborted) return;
      for (const [name, { query }] of [...this.#queries])
        if (isTransient(error)) query.interrupt(error);
        else this.#fail(name, error);
      await backoff.pause(signal);
    }
  }

  /** Serves one connection, and returns why it has ended. */
  async #connect(signal: AbortSignal, backoff: Backoff): Promise<DatabaseError> {
    const url = await this.#http.socketUrl("v1/live", signal);
    signal.throwIfAborted();
    const socket = new WebSocket(url);
    let wasRefused = true;
    const error = await new Promise<DatabaseError>((resolve) => {
      const end = (error: DatabaseError) => {
        clearInterval(heartbeat);
        removeEventListener("offline", lose);
        signal.removeEventListener("abort", lose);
        socket.onopen = socket.onmessage = socket.onclose = null;
        socket.close();
        if (this.#open === socket) this.#open = undefined;
        resolve(error);
      };
      const lose = () => end(connectionFailure());
      let silentPeriods = 0;
      const heartbeat = setInterval(() => {
        // The server answers in order, so it is silent while it computes the first rows of a query.
        if (this.#open && [...this.#queries.values()].some(({ isAwaited }) => isAwaited)) return;
        if (++silentPeriods > 2) lose();
        // Scripts cannot see the server's pings. It answers this message for any name.
        else if (silentPeriods === 2) this.#open?.send('{"unsubscribe":0}');
      }, HEARTBEAT_MS);
      addEventListener("offline", lose);
      signal.addEventListener("abort", lose);
      socket.onclose = lose;
      socket.onopen = () => {
        [this.#open, wasRefused] = [socket, false];
        for (const entry of this.#queries.values()) {
          entry.isAwaited = true;
          socket.send(entry.message);
        }
      };
      socket.onmessage = ({ data }) => {
        silentPeriods = 0;
        const message = parseJson<Message>(data);
        // The next connection tells whether an error of this one lasts: it may have a renewed token.
        if (message.query === null) return lose();
        const entry = this.#queries.get(message.query);
        if (!entry) return;
        entry.isAwaited = false;
        if (message.event === "error") {
          const error = new DatabaseError(message.error);
          // The token has expired.
          if (error.code === "28000") return lose();
          return isTransient(error) ? end(error) : this.#fail(message.query, error);
        }
        try {
          entry.query.receive(message);
        } catch (error) {
          this.#fail(message.query, asDatabaseError(error));
        }
        if (message.event === "rows" && ![...this.#queries.values()].some(({ isAwaited }) => isAwaited))
          backoff.reset();
      };
    });
    // A browser does not say why a WebSocket was refused. A plain request fails with the reason.
    if (wasRefused) await this.#http.send("v1/query", { body: '{"sql":"SELECT 1"}', signal });
    return error;
  }
}
