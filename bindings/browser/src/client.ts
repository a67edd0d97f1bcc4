// The client: statements, batches, transactions and live queries.

import { DatabaseError, type Problem } from "./error.js";
import { Http, type ClientOptions } from "./http.js";
import { LiveQuery, LiveSocket } from "./live.js";
import { parameters, randomHex, rowDecoderOf, toJson, type Column, type Row } from "./values.js";

/** After a cancellation, the reply is awaited for so long. Then the connection is closed, which also stops the statement. */
const CANCEL_WAIT_MS = 10_000;
/** A cancellation can arrive before its statement, so it is repeated. */
const CANCEL_REPEAT_MS = 100;

export interface Statement {
  sql: string;
  /** The values of `$1`, `$2`, … */
  params?: readonly unknown[];
}

export interface QueryOptions {
  /** Cancels the statement. The call then fails with 57014, or succeeds if the statement had already committed. */
  signal?: AbortSignal;
  /** The server ends the statement after this time with 57014. */
  timeoutMs?: number;
  /** Refuses every effect with 25006. */
  readOnly?: boolean;
  /** A request that is repeated with the same key runs once, and returns its first result. */
  idempotencyKey?: string;
}

export interface Result<R = Row> {
  rows: R[];
  columns: Column[];
  /** The command tag, such as `UPDATE 3`. */
  command: string;
  /** The number of rows that were returned or written. */
  rowCount: number;
  notices: (Problem & { level: string })[];
}

type RawResult = { rows: unknown[][]; command: string };

/** What the code of `ndb generate --lang ts` needs. Rows are the arrays of the HTTP API. */
export interface Driver {
  /** Checks the schema now and with each later statement. A mismatch fails with 55N02, and names the `column`. */
  expectSchema(schema: object): Promise<void>;
  rawQuery(sql: string, params: unknown[]): Promise<RawResult>;
  /** Fails with 25001 in a transaction. */
  rawLive(sql: string, params: unknown[]): AsyncIterable<unknown[][]>;
}

/** The statements of `Client.transaction`. The server runs them one at a time. */
export interface Transaction extends Driver {
  query<R = Row>(
    sql: string,
    params?: readonly unknown[],
    options?: Pick<QueryOptions, "signal" | "timeoutMs">,
  ): Promise<Result<R>>;
}

type Reply = Pick<Result, "columns" | "command"> & Partial<Pick<Result, "notices">> & { rows: unknown[][] };

function resultOf<R>({ columns, rows, command, notices = [] }: Reply): Result<R> {
  const rowCount = Number(/ (\d+)$/.exec(command)?.[1] ?? rows.length);
  return { rows: rows.map(rowDecoderOf<R>(columns)), columns, command, rowCount, notices };
}

const encoded = ({ sql, params }: Statement) => ({ sql, params: parameters(params) });

const cancelled = () => new DatabaseError({ code: "57014", message: "canceling statement due to user request" });

/** A client of one database. It holds no connection, except while a live query runs. Calls fail with `DatabaseError`. */
export class Client implements Driver {
  /** @internal */
  readonly http: Http;
  readonly #socket: LiveSocket;
  #schema?: object;

  /** Sends no request, so it also works offline. */
  constructor(options: ClientOptions) {
    this.http = new Http(options);
    this.#socket = new LiveSocket(this.http);
  }

  /** Runs one statement in a transaction of its own. `R` is not checked against the result. */
  async query<R = Row>(sql: string, params?: readonly unknown[], options?: QueryOptions): Promise<Result<R>> {
    return resultOf(await this.#run<Reply>(encoded({ sql, params }), options));
  }

  /** Runs statements as one transaction, in one request. An error names the failed `statement`. */
  async batch(statements: readonly Statement[], options?: QueryOptions): Promise<Result[]> {
    if (statements.length === 0) return [];
    const { results } = await this.#run<{ results: Reply[] }>({ statements: statements.map(encoded) }, options);
    return results.map(resultOf<Row>);
  }

  /** Runs `work` in a transaction. Commits when it returns, and rolls back when it throws. */
  async transaction<T>(work: (transaction: Transaction) => Promise<T>): Promise<T> {
    const { transaction } = await this.http.json<{ transaction: string }>("v1/transactions");
    const headers = { Transaction: transaction };
    try {
      const value = await work({
        query: async (sql, params, options) =>
          resultOf(await this.#run<Reply>(encoded({ sql, params }), options, headers)),
        expectSchema: (schema) => this.expectSchema(schema),
        rawQuery: (sql, params) => this.#run(encoded({ sql, params }), {}, headers),
        rawLive() {
          throw new DatabaseError({ code: "25001", message: "a live query cannot run in a transaction" });
        },
      });
      await this.http.json("v1/transactions/commit", { headers });
      return value;
    } catch (error) {
      // If this fails too, the server rolls back when the transaction has been idle for a minute.
      await this.http.json("v1/transactions/rollback", { headers }).catch(() => {});
      throw error;
    }
  }

  /** A `SELECT` whose result stays up to date, also over lost connections. It starts with its first subscriber. */
  live<R = Row>(sql: string, params?: readonly unknown[]): LiveQuery<R> {
    return new LiveQuery(this.#socket, sql, params);
  }

  async expectSchema(schema: object): Promise<void> {
    await this.#run({ sql: "SELECT 1", schema });
    this.#schema = schema;
  }

  rawQuery(sql: string, params: unknown[]): Promise<RawResult> {
    return this.#run(encoded({ sql, params }));
  }

  rawLive(sql: string, params: unknown[]): AsyncIterable<unknown[][]> {
    return {
      [Symbol.asyncIterator]: () => {
        const query = new LiveQuery<unknown[]>(this.#socket, sql, params, () => (values) => values);
        const updates = query[Symbol.asyncIterator]() as Required<AsyncIterator<unknown[][]>>;
        // A WebSocket takes no schema, so a request checks it before the first rows are returned.
        let checked: Promise<unknown> | undefined;
        const check = () => this.#run({ sql: "SELECT 1" }).catch((error) => (updates.return(), Promise.reject(error)));
        return {
          next: async () => (await (checked ??= this.#schema && check()), updates.next()),
          return: updates.return,
        };
      },
    };
  }

  async #run<T>(request: object, options: QueryOptions = {}, more?: Record<string, string>): Promise<T> {
    const { signal, timeoutMs, readOnly, idempotencyKey } = options;
    if (signal?.aborted) throw cancelled();
    const body = toJson({ schema: this.#schema, ...request, timeout_ms: timeoutMs, read_only: readOnly });
    const id = signal && randomHex(16);
    const headers = { ...more, "Idempotency-Key": idempotencyKey, "Query-Id": id };
    const connection = new AbortController();
    const cancel = async () => {
      // A read has no outcome to wait for.
      if (readOnly) return connection.abort();
      setTimeout(() => connection.abort(), CANCEL_WAIT_MS);
      while (!connection.signal.aborted) {
        try {
          return await this.http.send(`v1/queries/${id}`, { method: "DELETE", signal: connection.signal });
        } catch {
          await new Promise((resolve) => setTimeout(resolve, CANCEL_REPEAT_MS));
        }
      }
    };
    signal?.addEventListener("abort", cancel);
    try {
      return await this.http.json<T>("v1/query", { body, headers, signal: connection.signal });
    } catch (error) {
      throw readOnly && signal?.aborted ? cancelled() : error;
    } finally {
      signal?.removeEventListener("abort", cancel);
      connection.abort();
    }
  }
}

/** Makes a client, and checks the address, the token and the database with one request. */
export async function connect(options: ClientOptions): Promise<Client> {
  const client = new Client(options);
  await client.query("SELECT 1");
  return client;
}
