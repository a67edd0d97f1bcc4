/// <reference types="node" />
import type { ConnectOptions } from "./index.js";

/**
 * A synchronous connection with the calls of better-sqlite3. The SQL dialect is PostgreSQL's. Each call blocks its thread.
 * The named exports, such as `DatabaseSync`, have the calls of node:sqlite.
 */
declare const Database: {
  /** Opens a data directory, a server's URL, or a new database in memory for ":memory:" and by default. */
  new (location?: string, options?: Database.Options): Database;
  (location?: string, options?: Database.Options): Database;
  prototype: Database;
  SqliteError: typeof SqliteError;
  DatabaseSync: typeof DatabaseSync;
  /** The class of node:sqlite, which has both names there. */
  Database: typeof DatabaseSync;
  StatementSync: typeof StatementSync;
  Statement: typeof StatementSync;
  /** Makes a backup, which `ndb restore` turns into a data directory. It resolves to 0, because no pages are counted. */
  backup(database: DatabaseSync, destination: string | URL): Promise<number>;
};

interface Database extends Disposable {
  readonly name: string;
  readonly open: boolean;
  readonly inTransaction: boolean;
  readonly readonly: boolean;
  readonly memory: boolean;
  /** Checks one statement. Its placeholders are `?`, `?1`, `$1`, `:name`, `@name` and `$name`. */
  prepare<P extends unknown[] | {} = unknown[], R = unknown>(source: string): Prepared<P extends unknown[] ? P : [P], R>;
  /** Runs the statements of a script, up to the first that fails. */
  exec(source: string): this;
  /** Returns a function that runs `work` in a serializable transaction, or under a savepoint if one is open already. */
  transaction<F extends (...given: any[]) => unknown>(work: F): Database.Transaction<F>;
  /** Runs journal_mode, synchronous, foreign_keys, busy_timeout, user_version or table_info. `simple` returns the first value. */
  pragma(source: string, options?: { simple?: boolean }): unknown;
  /** Returns the lines of the statement's plan. */
  explain(source: string): Record<string, unknown>[];
  /** Makes a backup, which `ndb restore` turns into a data directory. No pages are counted. */
  backup(destination: string): Promise<{ totalPages: number; remainingPages: number }>;
  /** Makes statements that are prepared later return integers as bigints. */
  defaultSafeIntegers(isOn?: boolean): this;
  /** Allows writes while an iterator is open. */
  unsafeMode(isOn?: boolean): this;
  close(): this;
}

interface Prepared<P extends unknown[], R> {
  readonly database: Database;
  readonly source: string;
  /** Whether the statement returns rows. */
  readonly reader: boolean;
  readonly readonly: boolean;
  /** Whether an iterator of the statement is open. */
  readonly busy: boolean;
  run(...parameters: P): Database.RunResult;
  /** Returns the first row. */
  get(...parameters: P): R | undefined;
  all(...parameters: P): R[];
  /** Yields rows as they arrive. Leaving the loop cancels the query. */
  iterate(...parameters: P): IterableIterator<R>;
  /** Fixes the parameters of all later runs. */
  bind(...parameters: P): this;
  /** Makes each row its first value. */
  pluck(isOn?: boolean): this;
  /** Makes each row an array. */
  raw(isOn?: boolean): this;
  /** Makes integers bigints. Otherwise those beyond 2^53 are rounded. */
  safeIntegers(isOn?: boolean): this;
  columns(): Database.ColumnDefinition[];
}

declare class SqliteError extends Error {
  constructor(message: string, code: string);
  /** SQLite's name for the error, such as "SQLITE_CONSTRAINT_UNIQUE". */
  code: string;
  /** The server's code, such as "23505". It is "0A000" for a call that is not supported. */
  sqlstate?: string;
  detail?: string;
  hint?: string;
  table?: string;
  column?: string;
  constraint?: string;
}

type Input = null | undefined | boolean | number | bigint | string | ArrayBuffer | ArrayBufferView;
type Inputs = Input[] | [named: Record<string, Input>, ...positional: Input[]];
type OutputRow = Record<string, null | number | bigint | string | Uint8Array>;

/** A synchronous connection with the calls of node:sqlite. The SQL dialect is PostgreSQL's. */
declare class DatabaseSync implements Disposable {
  /** Opens a data directory, a server's URL, or a new database in memory for ":memory:". */
  constructor(location: string | Uint8Array | URL, options?: Database.DatabaseSyncOptions);
  readonly isOpen: boolean;
  readonly isTransaction: boolean;
  open(): void;
  close(): void;
  /** Runs the statements of a script, up to the first that fails. */
  exec(sql: string): void;
  /** Checks one statement. Its placeholders are `?`, `?1`, `$1`, `:name`, `@name` and `$name`. */
  prepare(sql: string, options?: Database.PrepareOptions): StatementSync;
  /** Returns tags for template literals, which keep up to `capacity` statements. */
  createTagStore(capacity?: number): Database.SQLTagStore;
  /** The absolute path of the data directory, or null if there is none. */
  location(name?: string): string | null;
  enableDefensive(isOn: boolean): void;
  [Symbol.dispose](): void;
}

declare class StatementSync implements Disposable {
  private constructor();
  readonly sourceSQL: string;
  /** The source with the values of the last run in place of its placeholders, for logs. */
  readonly expandedSQL: string;
  run(...parameters: Inputs): { changes: number | bigint; lastInsertRowid: number | bigint };
  /** Returns the first row. */
  get(...parameters: Inputs): OutputRow | undefined;
  all(...parameters: Inputs): OutputRow[];
  /** Yields rows as they arrive. Leaving the loop cancels the query. */
  iterate(...parameters: Inputs): IteratorObject<OutputRow>;
  columns(): Database.ColumnDefinition[];
  setAllowBareNamedParameters(isOn: boolean): void;
  setAllowUnknownNamedParameters(isOn: boolean): void;
  /** Makes integers bigints. Otherwise one beyond 2^53 throws. */
  setReadBigInts(isOn: boolean): void;
  setReturnArrays(isOn: boolean): void;
  close(): void;
  [Symbol.dispose](): void;
}

type Instances = { better: Database; error: SqliteError; database: DatabaseSync; statement: StatementSync };

declare namespace Database {
  interface CommonOptions {
    /** How long a statement waits for a lock before it fails with SQLITE_BUSY, in milliseconds. The default is 5000. */
    timeout?: number;
    /** The settings of the embedded node, such as its memory and its passphrase. */
    settings?: ConnectOptions;
  }

  interface Options extends CommonOptions {
    readonly?: boolean;
    fileMustExist?: boolean;
    /** Gets each statement with its values, before it runs. */
    verbose?: (sql: string) => void;
  }

  interface PrepareOptions {
    readBigInts?: boolean;
    returnArrays?: boolean;
    allowBareNamedParameters?: boolean;
    allowUnknownNamedParameters?: boolean;
  }

  interface DatabaseSyncOptions extends CommonOptions, PrepareOptions {
    open?: boolean;
    readOnly?: boolean;
    enableForeignKeyConstraints?: true;
    defensive?: boolean;
  }

  interface RunResult {
    changes: number;
    /** The integer primary key of the last inserted row, or 0 if its table has no such key. */
    lastInsertRowid: number | bigint;
  }

  /** A result does not name the table or the column that a value comes from. */
  interface ColumnDefinition {
    name: string;
    type: string;
    column: null;
    table: null;
    database: null;
  }

  /** `immediate` and `exclusive` first wait for the other transactions of these two kinds. */
  type Transaction<F extends (...given: any[]) => unknown = (...given: any[]) => unknown> = F &
    Record<"default" | "deferred" | "immediate" | "exclusive", F> & { database: Instances["better"] };

  interface SQLTagStore {
    run(parts: TemplateStringsArray, ...values: Input[]): ReturnType<StatementSync["run"]>;
    get(parts: TemplateStringsArray, ...values: Input[]): OutputRow | undefined;
    all(parts: TemplateStringsArray, ...values: Input[]): OutputRow[];
    iterate(parts: TemplateStringsArray, ...values: Input[]): IteratorObject<OutputRow>;
    clear(): void;
    readonly size: number;
    readonly capacity: number;
    readonly db: DatabaseSync;
  }

  type Database = Instances["better"];
  type Statement<P extends unknown[] | {} = unknown[], R = unknown> = Prepared<P extends unknown[] ? P : [P], R>;
  type SqliteError = Instances["error"];
  type DatabaseSync = Instances["database"];
  type StatementSync = Instances["statement"];
}

export = Database;
