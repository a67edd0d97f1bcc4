// One table of a replica: its rows in the memory of a tab, and the writes.

import { DatabaseError } from "../error.js";
import { Observable } from "../observable.js";
import { decoderOf, toJson, unwrapped, type Row } from "../values.js";
import type { Refusal, Schema } from "./types.js";

export interface Edit {
  op: Refusal["op"];
  set?: object;
  add?: object;
}

/** Stores an edit of the row whose key is in `row`. Returns the number of the change. */
type Write = (row: object, edit: Edit) => Promise<number>;

/** The writes of a table within a transaction of a replica. */
export type Writer<R extends object = Row> = {
  [Name in "insert" | "update" | "increment" | "delete"]: (...parts: Parameters<Table<R>[Name]>) => void;
};

/** The key columns of a row. Fails with 23502 if one has no value. */
export function keyOf(schema: Schema, row: object): Row {
  const entries = schema.key.map((column) => {
    const value = (row as Row)[column];
    if (value !== undefined && value !== null) return [column, value];
    const hint = "The client makes the keys of a synced table, for example with crypto.randomUUID().";
    throw new DatabaseError({ code: "23502", message: `the key column "${column}" has no value`, column, hint });
  });
  return Object.fromEntries(entries);
}

/**
 * The local rows of a table with the pending changes, in the order of their keys as JavaScript compares them.
 *
 * A write returns the number of its change once that is durable in the browser. It does not wait for the server, except
 * for the first pull of the table. A `key` is any object with the columns of the primary key, such as the row.
 */
export class Table<R extends object = Row> extends Observable<readonly R[]> {
  readonly #write: Write;
  #schema?: Schema;
  #decoders = new Map<string, (value: unknown) => unknown>();
  /** By the JSON of their keys, in the order of `current`. */
  #rows = new Map<string, Row>();

  /** @internal */
  constructor(write: Write) {
    super([]);
    this.#write = write;
  }

  get(key: Partial<R>): R | undefined {
    return this.#schema && (this.#rows.get(toJson(keyOf(this.#schema, key))) as R | undefined);
  }

  /** Fails with 23505 if the replica has that key. Defaults appear when the row has come back from the server. */
  insert(row: Partial<R>): Promise<number> {
    return this.#write(row, { op: "insert", set: row });
  }

  /** Sets columns. Pass only those that have changed, so that others merge. Fails with P0002 if the row is not there. */
  update(key: Partial<R>, values: Partial<R>): Promise<number> {
    return this.#write(key, { op: "update", set: values });
  }

  /** Adds to counters. The additions of all replicas count. */
  increment(key: Partial<R>, amounts: { [Name in keyof R]?: number | bigint }): Promise<number> {
    return this.#write(key, { op: "update", add: amounts });
  }

  delete(key: Partial<R>): Promise<number> {
    return this.#write(key, { op: "delete" });
  }

  /** @internal Replaces all rows. */
  reset(schema: Schema | undefined, rows: Row[]) {
    this.#schema = schema;
    this.#decoders = new Map(schema?.columns.map(({ name, type }) => [name, decoderOf(type)]));
    this.#rows.clear();
    this.apply(rows.map((row) => [row, row]));
  }

  /** @internal Takes keys with their new rows, or with null. The caller then calls `show`. */
  apply(changes: [key: Row, row: Row | null][]) {
    const schema = this.#schema;
    if (!schema) return;
    let hasNewKey = false;
    for (const [key, row] of changes) {
      const id = toJson(Object.fromEntries(schema.key.map((column) => [column, key[column]])));
      hasNewKey ||= row !== null && !this.#rows.has(id);
      row ? this.#rows.set(id, this.#decode(row)) : this.#rows.delete(id);
    }
    const compare = ([, a]: [string, any], [, b]: [string, any]) => {
      for (const column of schema.key) if (a[column] !== b[column]) return a[column] < b[column] ? -1 : 1;
      return 0;
    };
    if (hasNewKey) this.#rows = new Map([...this.#rows].sort(compare));
  }

  /** @internal */
  show() {
    this.publish([...this.#rows.values()] as R[]);
  }

  #decode(row: Row): Row {
    const entries = Object.entries(row).map(([name, value]) => {
      try {
        return [name, this.#decoders.get(name)!(unwrapped(value))];
      } catch {
        // A pending change can have any column and value, until the server refuses it.
        return [name, value];
      }
    });
    return Object.fromEntries(entries);
  }
}
