/**
 * A string, a number or a bigint takes the type that it meets in the statement. An array or an object goes as JSON, which
 * fits arrays, vectors, json and rows.
 */
export type Parameter = null | boolean | number | bigint | string | Date | Uint8Array | Float32Array | object;

/**
 * bigint is a BigInt, timestamptz a Date, bytea a Buffer (in a renderer a Uint8Array), and JSON is parsed. Vectors and arrays are arrays. Other numbers
 * are numbers, but numeric is a string, like all remaining types.
 */
export type Row = Record<string, unknown>;

export interface Result<R = Row> {
  rows: R[];
  columns: { name: string; type: string }[];
  /** Such as "INSERT 0 1". */
  command: string;
  /** The rows that were returned or changed. */
  rowCount: number;
  notices: { level: string; code: string; message: string; detail?: string; hint?: string }[];
}

export interface RequestOptions {
  /** Cancels the request. It then rejects with the code 57014, or with the signal's reason if it had not begun. */
  signal?: AbortSignal;
}

/** The settings of an embedded node, as for `ndb serve`. A URL takes none. */
export interface ConnectOptions {
  database?: string;
  shards?: number;
  cores?: number;
  io?: "auto" | "uring" | "threads";
  /** Such as "1GB". */
  memory?: string;
  temp_file_limit?: string;
  checkpoint_log?: string;
  backup_log?: string;
  outbound_allow?: string;
  consumer_runners?: number;
  /** The UDP port for peers that are named by their key. 0 picks a free one. */
  peer_port?: number;
  /** The URLs of relays through which peers reach each other, separated by commas. */
  peer_relay?: string;
  /** Where peers find each other by their key: on the local network, or in the Mainline DHT. */
  peer_lookup?: "lan" | "dht" | "lan,dht";
  /** A file with the private key for peers, instead of the one that the database creates. */
  peer_key_file?: string;
  /** Opens an encrypted data directory, or encrypts a new one. Each of the next three options can take its place. */
  passphrase?: string;
  passphrase_file?: string;
  key_file?: string;
  key_command?: string;
  /** The key for backups. A directory with a passphrase needs it for `BACKUP`. */
  backup_key_file?: string;
}

/** A name and its arguments: conditions for "and", "or" and "not", otherwise columns, "*" for the table, and "$1". */
export type Condition = [string, ...(string | Condition)[]];

export interface Search {
  from: string;
  where?: Condition;
  columns?: string[];
  rank_by?: Condition;
  /** The name of a last column with the distance or the score of `rank_by`. */
  score?: string;
  order_by?: [string, "asc" | "desc"];
  limit?: number;
  offset?: number;
  count?: boolean;
}

export interface Update<R = Row> {
  /** The query's whole result at one moment, in its order. */
  rows: R[];
  /** The difference to the update before. In the first one every row enters. A row leaves with its last values. */
  changes: { kind: "enter" | "change" | "leave"; id: number; row: R }[];
}

/** It ends with `close`, with its signal, with its connection, or when its loop is left. */
export interface Live<R = Row> extends AsyncIterableIterator<Update<R>> {
  close(): void;
}

/** Requests run one after the other, in the order of the calls. */
export interface Requests {
  /** Runs one statement, with values for $1, $2 and so on. */
  query<R = Row>(sql: string, params?: Parameter[], options?: RequestOptions): Promise<Result<R>>;
  /** Reads rows by their primary key. */
  get<R = Row>(table: string, keys: Parameter[], columns?: string[]): Promise<R[]>;
  /** Inserts or replaces rows, which all name the same columns. The other columns get their defaults. */
  put(table: string, rows: Record<string, Parameter>[]): Promise<number>;
  /** Deletes rows by their primary key, and resolves to how many there were. */
  delete(table: string, keys: Parameter[]): Promise<number>;
  /** Runs a set query. */
  search<R = Row>(query: Search, params?: Parameter[], options?: RequestOptions): Promise<R[]>;

  /** For the code of `ndb generate`: presents its schema. */
  expectSchema(schema: object): Promise<void>;
  /** For the code of `ndb generate`: rows as arrays of JSON values. */
  rawQuery(sql: string, params: unknown[]): Promise<{ rows: unknown[][]; command: string }>;
  /** For the code of `ndb generate`: the whole result after each update. */
  rawLive(sql: string, params: unknown[]): AsyncIterable<unknown[][]>;
}

/** One session. Transactions, streams and live queries have their own, so a `SET` does not apply to them. */
export interface Connection extends Requests {
  /**
   * Commits when `work` resolves, and rolls back when it rejects. After a conflict (40001) or a deadlock (40P01) it runs
   * again, up to ten times, so it should change nothing outside of the transaction.
   */
  transaction<T>(work: (transaction: Requests) => T | Promise<T>): Promise<T>;
  /** Yields rows as they arrive. Leaving the loop cancels the statement. */
  stream<R = Row>(sql: string, params?: Parameter[], options?: RequestOptions): AsyncIterableIterator<R>;
  /** Starts a LIVE SELECT. */
  live<R = Row>(sql: string, params?: Parameter[], options?: RequestOptions): Live<R>;
  /** Ends all its sessions. The last connection to a data directory stops its node. */
  close(): Promise<void>;
  [Symbol.asyncDispose](): Promise<void>;
}

export class DatabaseError extends Error {
  private constructor();
  /** The SQLSTATE, such as "23505". */
  readonly code: string;
  readonly detail?: string;
  readonly hint?: string;
  readonly context?: string;
  readonly table?: string;
  readonly column?: string;
  readonly constraint?: string;
  /** The character of the statement, from 1. */
  readonly position?: number;
}

/**
 * Opens a data directory in this process, or connects to a URL such as ndb://user:password@host:6433/database. The location
 * ":memory:" is a new, empty database in memory, which ends with the connection.
 */
export function connect(location: string, options?: ConnectOptions): Promise<Connection>;
