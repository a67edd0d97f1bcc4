/** An integer that a number cannot hold is a bigint. */
export type Json = null | boolean | number | bigint | string | Json[] | { [name: string]: Json };

class JsonNull {
  toJSON() {
    return null;
  }
}

/** The document `null` in a json or jsonb column. A plain null is SQL's NULL. */
export const JSON_NULL = new JsonNull();

/** What the calls need from a client. Those for Node.js and for browsers both have it. */
export interface Driver {
  expectSchema(schema: object): Promise<void>;
  rawQuery(sql: string, params: unknown[]): Promise<{ rows: unknown[][]; command: string }>;
  rawLive(sql: string, params: unknown[]): AsyncIterable<unknown[][]>;
}

/** Presents the schema. Rejects with the code 55N02, and the column named, if the database no longer fits it. */
export async function connect(driver: Driver): Promise<Database> {
  await driver.expectSchema(SCHEMA);
  return tables(driver);
}

/** Only the functions below make one, so data from outside, such as parsed JSON, is always a value and never an operator. */
class Comparison<T> {
  readonly #terms: [operator: string, value: T][];

  constructor(...terms: [string, T][]) {
    this.#terms = terms;
  }

  terms(): readonly [string, T][] {
    return this.#terms;
  }

  and<U>(other: Comparison<U>): Comparison<T | U> {
    return new Comparison<T | U>(...this.#terms, ...other.#terms);
  }
}
export type { Comparison };

/** With null it is IS NOT NULL. */
export const ne = <T,>(value: T) => new Comparison(["<>", value]);
export const lt = <T,>(value: T) => new Comparison(["<", value]);
export const le = <T,>(value: T) => new Comparison(["<=", value]);
export const gt = <T,>(value: T) => new Comparison([">", value]);
export const ge = <T,>(value: T) => new Comparison([">=", value]);

/** All of its conditions must hold. A plain value means equality, and null means IS NULL. */
export type Where<R> = { [C in keyof R]?: R[C] | Comparison<R[C]> };

export interface Query<R> {
  where?: Where<R>;
  orderBy?: (keyof R | [keyof R, "asc" | "desc"])[];
  limit?: number;
  offset?: number;
}

export interface Reads<R> {
  find(query?: Query<R>): Promise<R[]>;
  count(where?: Where<R>): Promise<number>;
  /** The rows now, and again after each change. */
  live(query?: Query<R>): AsyncIterable<R[]>;
}

export interface Gets<R, K> {
  get(key: K): Promise<R | undefined>;
}

export interface Inserts<R, I> {
  /** Resolves to the row as it was stored. */
  insert(row: I): Promise<R>;
}

export interface Updates<R, K, I> {
  update(key: K, changes: Partial<I>): Promise<R | undefined>;
  /** Resolves to whether there was such a row. */
  delete(key: K): Promise<boolean>;
}

/** JSON.parse and JSON.stringify have no bigints, so these pass through them as strings that begin with this. */
const BIGINT = `bigint${Math.random()}${Math.random()}:`;

function parseJson(text: string) {
  let isQuoted = false;
  const marked = text.replace(/\\.|"|-?\d[\d.eE+-]*/g, token => {
    if (token === '"') isQuoted = !isQuoted;
    return isQuoted || !/^-?\d+$/.test(token) || Number.isSafeInteger(+token) ? token : `"${BIGINT}${token}"`;
  });
  const revive = (_: string, value: unknown) =>
    typeof value === "string" && value.startsWith(BIGINT) ? BigInt(value.slice(BIGINT.length)) : value;
  return JSON.parse(marked, marked === text ? undefined : revive) ?? JSON_NULL;
}

function toJson(value: unknown) {
  const text = JSON.stringify(value, (_, part) => {
    if (typeof part === "bigint") return BIGINT + part;
    // JSON.stringify would write a Map or an ArrayBuffer as {}, and NaN as null.
    const isLost = typeof part === "number" ? !Number.isFinite(part) : part?.[Symbol.toStringTag] !== undefined;
    if (isLost) throw new TypeError(`JSON cannot hold ${String(part)}`);
    return part;
  });
  return text.replace(new RegExp(`"${BIGINT}(-?\\d+)"`, "g"), "$1");
}

function toHex(value: unknown) {
  const bytes = value instanceof ArrayBuffer ? new Uint8Array(value) : value;
  if (!(bytes instanceof Uint8Array)) throw new TypeError("a bytea must be a Uint8Array");
  return "\\x" + Array.from(bytes, byte => byte.toString(16).padStart(2, "0")).join("");
}

function direction(word: string) {
  if (!/^(asc|desc)$/i.test(word)) throw new TypeError(`a direction must be "asc" or "desc", not "${word}"`);
  return word;
}

/** For each kind of value: to its form in JSON, and back. */
const CODECS = {
  plain: [(value: any) => value, (json: any) => json],
  bigint: [String, BigInt],
  float: [String, Number],
  json: [toJson, parseJson],
  bytes: [toHex, (json: string) => Uint8Array.from(json.slice(2).match(/../g) ?? [], pair => parseInt(pair, 16))],
} as const;

type Field = [name: string, codec: keyof typeof CODECS, isArray: boolean];

function convert(value: any, [, codec, isArray]: Field, way: 0 | 1): unknown {
  const one = (item: any) => (item === null ? null : CODECS[codec][way](item));
  // An inner array is a further dimension, unless it is a document.
  const nested = (item: any): unknown => (Array.isArray(item) && (codec !== "json" || way) ? item.map(nested) : one(item));
  return isArray && value !== null ? value.map(nested) : one(value);
}

function calls(driver: Driver, table: string, key: string[], fields: Field[]): any {
  const quoted = (name: string) => `"${name.replace(/"/g, '""')}"`;
  const field = (name: string) => {
    const found = fields.find(([known]) => known === name);
    if (!found) throw new TypeError(`${table} has no column ${quoted(name)}`);
    return found;
  };
  const column = (name: string) => `t.${quoted(field(name)[0])}`;
  // As text, long integers are exact, and the document null differs from NULL.
  const columns = fields
    .map(([name, codec, isArray]) => column(name) + (codec !== "bigint" && codec !== "json" ? "" : isArray ? "::text[]" : "::text"))
    .join(", ");
  const decode = (rows: unknown[][]) =>
    rows.map(row => Object.fromEntries(fields.map((of, at) => [of[0], convert(row[at], of, 1)])));
  const rows = async (sql: string, params: unknown[]) => decode((await driver.rawQuery(sql, params)).rows);
  const given = (row: object) => Object.entries(row).filter(([, value]) => value !== undefined);
  const bind = (params: unknown[], name: string, value: unknown) => `$${params.push(convert(value, field(name), 0))}`;

  const where = (params: unknown[], conditions: object = {}) => {
    const terms = Object.entries(conditions).flatMap(([name, condition]) => {
      const comparison: Comparison<unknown> = condition instanceof Comparison ? condition : new Comparison(["=", condition]);
      return comparison.terms().map(([operator, value]) => {
        // To leave it out would widen the query.
        if (value === undefined) throw new TypeError(`the condition on ${quoted(name)} is undefined`);
        if (value === null && operator === "=") return `${column(name)} IS NULL`;
        if (value === null && operator === "<>") return `${column(name)} IS NOT NULL`;
        return `${column(name)} ${operator} ${bind(params, name, value)}`;
      });
    });
    return terms.length ? ` WHERE ${terms.join(" AND ")}` : "";
  };
  const hasKey = (params: unknown[], values: any) => {
    if (!key.length) throw new TypeError(`${table} has no primary key`);
    return where(params, Object.fromEntries(key.map(name => [name, values[name]])));
  };
  const select = (query: Query<Record<string, unknown>> = {}): [string, unknown[]] => {
    const params: unknown[] = [];
    let sql = `SELECT ${columns} FROM ${table} AS t${where(params, query.where)}`;
    const order = (query.orderBy ?? []).map(by =>
      typeof by === "string" ? column(by) : `${column(by[0])} ${direction(by[1])}`,
    );
    if (order.length) sql += ` ORDER BY ${order.join(", ")}`;
    if (query.limit !== undefined) sql += ` LIMIT $${params.push(query.limit)}`;
    if (query.offset !== undefined) sql += ` OFFSET $${params.push(query.offset)}`;
    return [sql, params];
  };
  const get = async (values: object, params: unknown[] = []) =>
    (await rows(`SELECT ${columns} FROM ${table} AS t${hasKey(params, values)}`, params))[0];

  return {
    get: (values: object) => get(values),
    find: async (query?: object) => rows(...select(query)),
    async count(conditions?: object) {
      const params: unknown[] = [];
      const reply = await driver.rawQuery(`SELECT count(*) FROM ${table} AS t${where(params, conditions)}`, params);
      return Number(reply.rows[0]?.[0]);
    },
    live: (query?: object): AsyncIterable<unknown> => ({
      // Not a generator, whose return() would wait for the next update.
      [Symbol.asyncIterator]() {
        const [sql, params] = select(query);
        const updates = driver.rawLive(`LIVE ${sql}`, params)[Symbol.asyncIterator]();
        return {
          next: () => updates.next().then(step => (step.done ? step : { done: false, value: decode(step.value) })),
          return: async () => (await updates.return?.(), { done: true, value: undefined }),
        };
      },
    }),
    async insert(row: object) {
      const params: unknown[] = [];
      const names = given(row).map(([name]) => quoted(name));
      const values = given(row).map(([name, value]) => bind(params, name, value));
      const source = names.length ? `(${names.join(", ")}) VALUES (${values.join(", ")})` : "DEFAULT VALUES";
      const [stored] = await rows(`INSERT INTO ${table} AS t ${source} RETURNING ${columns}`, params);
      if (!stored) throw new Error("no row was inserted");
      return stored;
    },
    async update(values: object, changes: object) {
      const params: unknown[] = [];
      const set = given(changes).map(([name, value]) => `${quoted(name)} = ${bind(params, name, value)}`);
      if (!set.length) return get(values);
      const sql = `UPDATE ${table} AS t SET ${set.join(", ")}${hasKey(params, values)} RETURNING ${columns}`;
      return (await rows(sql, params))[0];
    },
    async delete(values: object) {
      const params: unknown[] = [];
      const reply = await driver.rawQuery(`DELETE FROM ${table} AS t${hasKey(params, values)}`, params);
      return reply.command !== "DELETE 0";
    },
  };
}
