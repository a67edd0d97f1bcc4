// An offline replica, shared by the tabs of an origin.
//
// Each tab has an engine and a view of the rows. All work on the engine is done in a *step*:
//
// 1. Take the replica's Web Lock. If another tab has committed since, load the engine again from the store.
// 2. Run the queued work, and commit its records with the next revision.
// 3. Show the changed rows, and broadcast them. Other tabs update their views and leave their engines alone.
//
// So nothing is shown or sent before it is durable, and a tab can close at any moment.

import type { Client } from "../client.js";
import { asDatabaseError, DatabaseError, type Problem } from "../error.js";
import { Observable } from "../observable.js";
import { checkIntegers, parameters, parseJson, randomHex, toJson, wrapped, type Row } from "../values.js";
import { compile, Engine } from "./engine.js";
import { Exchange } from "./exchange.js";
import { Leadership } from "./leadership.js";
import { Store } from "./store.js";
import { keyOf, Table, type Edit, type Writer } from "./table.js";
import type { Connection, Refusal, ReplicaStatus, Schema, Subscription } from "./types.js";

/** Beyond this many refusals that are not dismissed, the oldest are dropped. */
const REFUSALS_MAX = 1000;

export interface ReplicaOptions {
  /** Where `replica.wasm` is served. The default is beside the SDK's script. */
  wasmUrl?: string | URL;
}

type Changed = [table: string, key: Row, row: Row | null];

type Effects = [
  records: [string, string | null][],
  changed: Changed[],
  refused: { change: Refusal; refusal: Pick<Refusal, "code" | "message" | "detail"> }[],
  pending: number,
  unsent: number,
];

/** What a commit does to a view. Without `changed`, the subscriptions or schemas differ, and the view is made again. */
interface Commit {
  revision: number;
  changed?: Changed[];
  refused?: readonly Refusal[];
  pending: number;
  unsent: number;
}

type Broadcast = Commit | { connection: Connection["connection"]; problem?: Problem };

/** An engine, and the state of the store that it stands for. */
interface Loaded {
  engine: Engine;
  revision: number;
  /** The JSON of the subscriptions and their schemas. */
  tables: string;
  refused: readonly Refusal[];
}

interface Work {
  run(loaded: Loaded): unknown;
  resolve(value: any): void;
  reject(error: DatabaseError): void;
}

const schemasOf = (tables: string) =>
  new Map(parseJson<[{ table: string }, Schema | null][]>(tables).map(([{ table }, schema]) => [table, schema]));

const closed = () => new DatabaseError({ code: "08003", message: "the replica is closed" });

interface Write {
  table: string;
  row: Row;
  edit: Edit;
}

/** Copies its arguments, which the caller may change while the write waits. */
function writeOf(table: string, row: object, edit: Edit): Write {
  checkIntegers([row, edit]);
  [row, edit] = parseJson<[Row, Edit]>(toJson([row, edit]));
  return { table, row: wrapped(row), edit: { ...edit, set: edit.set && wrapped(edit.set) } };
}

function storeName({ http }: Client, name: string) {
  if (!name) throw new DatabaseError({ code: "22023", message: "a replica needs a name" });
  return JSON.stringify(["nodedb", http.base.href, http.database ?? "nodedb", name]);
}

/**
 * Opens the replica of that name, or creates it. It needs no connection, and syncs whenever it has one.
 * A replica belongs to the user of its first sync, so `name` must differ between users. Fails with 0A000 outside of a secure context.
 */
export async function openReplica(client: Client, name: string, options: ReplicaOptions = {}): Promise<Replica> {
  if (!navigator.locks) {
    const hint = "Serve the page over HTTPS or from localhost.";
    throw new DatabaseError({ code: "0A000", message: "a replica needs Web Locks, which this page lacks", hint });
  }
  const [stored, module] = [storeName(client, name), await compile(options.wasmUrl)];
  const replica = new Replica(client, stored, module, await Store.open(stored));
  await replica.start();
  return replica;
}

/** Closes a replica in all tabs, and deletes its rows and its unsent changes. */
export const deleteReplica = async (client: Client, name: string) => Store.delete(storeName(client, name));

export class Replica {
  /** The same in all tabs. */
  readonly status = new Observable<ReplicaStatus>({ connection: "connecting", pending: 0, refused: [] });

  readonly #client: Client;
  readonly #name: string;
  readonly #module: WebAssembly.Module;
  readonly #store: Store;
  readonly #channel: BroadcastChannel;
  readonly #leadership: Leadership;
  /** It exists while this tab leads. */
  #exchange?: Exchange;
  #loaded?: Loaded;
  #queue: Work[] = [];
  #isClosed = false;
  /** The tables that were passed to `subscribe` of this object. */
  readonly #subscribed = new Set<string>();
  #hasAskedToPersist = false;

  // The view.
  readonly #tables = new Map<string, Table<any>>();
  #shownRevision = -1;

  /** @internal */
  constructor(client: Client, name: string, module: WebAssembly.Module, store: Store) {
    this.#client = client;
    this.#name = name;
    this.#module = module;
    this.#store = store;
    this.#channel = new BroadcastChannel(name);
    this.#channel.onmessage = ({ data }) => this.#receive(data);
    this.#leadership = new Leadership(`${name} leader`, (isLeader) => this.#lead(isLeader));
    store.onDelete(() => this.close());
  }

  /** @internal */
  async start() {
    try {
      await this.#step(() => {});
    } catch (error) {
      this.close();
      throw error;
    }
    addEventListener("visibilitychange", this.#onVisible);
    this.#take();
  }

  /** A table by the name that its subscription has. It is empty without one. `R` is not checked against the rows. */
  table<R extends object = Row>(name: string): Table<R> {
    if (!this.#tables.has(name))
      this.#tables.set(name, new Table(async (row, edit) => this.#write([writeOf(name, row, edit)])));
    return this.#tables.get(name)!;
  }

  /**
   * Keeps a part of a synced table, and returns its local rows. It does not wait for the server.
   * The subscription is stored, replaces an earlier one of that table, and holds for all tabs.
   */
  async subscribe<R extends object = Row>(table: string, subscription: Subscription = {}): Promise<Table<R>> {
    const text = toJson({ ...subscription, table, params: parameters(subscription.params) });
    this.#subscribed.add(table);
    await this.#change(({ engine }) => engine.call("subscribe", text));
    this.#exchange?.pullAgain();
    return this.table(table);
  }

  /**
   * Stores the writes that `collect` makes as one transaction. All of them have their effect or none, here and on the
   * server. They are not visible before it returns.
   */
  async transaction(collect: (table: <R extends object = Row>(name: string) => Writer<R>) => unknown): Promise<void> {
    const writes: Write[] = [];
    let isOpen = true;
    const add = (name: string, row: object, edit: Edit) => {
      if (!isOpen) throw new DatabaseError({ code: "25P01", message: "the transaction has ended" });
      return Promise.resolve(writes.push(writeOf(name, row, edit)));
    };
    try {
      await collect((name) => new Table<any>((row, edit) => add(name, row, edit)));
    } finally {
      isOpen = false;
    }
    if (writes.length > 0) await this.#write(writes);
  }

  /** Discards the local rows of a table. Its unsent changes are still pushed. */
  async unsubscribe(table: string): Promise<void> {
    await this.#change(({ engine }) => engine.call("unsubscribe", table));
    this.#exchange?.pullAgain();
  }

  /**
   * Unsubscribes from the tables that this page has not passed to `subscribe`. Call it after the page's subscriptions:
   * an earlier version of the page may have stored one for a table that no longer exists, and then every pull fails.
   */
  async unsubscribeOthers(): Promise<void> {
    const removed = await this.#change(({ engine }) => {
      const others = [...schemasOf(engine.call("tables")).keys()].filter((table) => !this.#subscribed.has(table));
      for (const table of others) engine.call("unsubscribe", table);
      return others;
    });
    if (removed.length > 0) this.#exchange?.pullAgain();
  }

  /** Returns when the server has all earlier writes, and the replica has the server's rows. Fails with 08006 offline. */
  async sync(): Promise<void> {
    this.#take();
    if (!this.#exchange) throw closed();
    return this.#exchange.sync();
  }

  /** Removes a refusal from the status. */
  async dismiss({ number }: Pick<Refusal, "number">): Promise<void> {
    await this.#change((loaded) => (loaded.refused = loaded.refused.filter((other) => other.number !== number)));
  }

  /** Stops syncing in this tab. What is stored stays. Later calls fail with 08003. */
  close() {
    if (this.#isClosed) return;
    this.#isClosed = true;
    removeEventListener("visibilitychange", this.#onVisible);
    this.#exchange?.abort(closed());
    this.#leadership.resign();
    this.#channel.onmessage = null;
    this.#store.close();
    for (const table of this.#tables.values()) (table.reset(undefined, []), table.show());
    this.status.publish({ connection: "closed", pending: this.status.current.pending, refused: [] });
  }

  readonly #onVisible = () => document.hidden || this.#take();

  #take() {
    if (!this.#isClosed) this.#leadership.take();
  }

  #lead(isLeader: boolean) {
    this.#exchange?.stop();
    this.#exchange = undefined;
    if (!isLeader) return;
    const step = <T>(work: (engine: Engine) => T) => this.#step(({ engine }) => work(engine));
    this.#exchange = new Exchange(this.#client.http, this.#store, step, ({ connection, error }) => {
      this.#connect({ connection, error });
      this.#channel.postMessage({ connection, problem: error && { ...error, message: error.message } });
    });
  }

  #connect({ connection, error }: Connection) {
    const old = this.status.current;
    if (this.#isClosed || (old.connection === connection && old.error?.message === error?.message)) return;
    this.status.publish({ ...old, connection, error });
  }

  /** Asks the browser not to evict the store. It may ask the user, so nothing waits for it, and only a write causes it. */
  #persist() {
    if (this.#hasAskedToPersist) return;
    this.#hasAskedToPersist = true;
    // A worker lacks the method.
    navigator.storage?.persist?.().catch(() => {});
  }

  async #write(writes: Write[]): Promise<number> {
    this.#persist();
    const attempt = () =>
      this.#change(({ engine }) => {
        const schemas = schemasOf(engine.call("tables"));
        const keyed = writes.map(({ table, row, edit }) => {
          const schema = schemas.get(table);
          if (schema === undefined)
            throw new DatabaseError({ code: "42P01", message: `the replica has no subscription to "${table}"` });
          return schema && { table, key: keyOf(schema, row), edit };
        });
        return keyed.includes(null) ? null : Number(engine.call("edit", toJson(keyed)));
      });
    // Only the server knows the key columns.
    for (;;) {
      const number = await attempt();
      if (number !== null) return number;
      await this.sync();
    }
  }

  #change<T>(run: (loaded: Loaded) => T): Promise<T> {
    const done = this.#step(run);
    this.#take();
    return done;
  }

  /** Work that is queued while the lock is awaited shares one commit. */
  #step<T>(run: (loaded: Loaded) => T): Promise<T> {
    return new Promise((resolve, reject) => {
      if (this.#queue.push({ run, resolve, reject }) > 1) return;
      let batch: Work[] | undefined;
      navigator.locks
        .request(`${this.#name} step`, () => this.#runAll((batch = this.#queue.splice(0))))
        .catch((error) => {
          // The engine may be ahead of the store.
          this.#loaded = undefined;
          for (const { reject } of batch ?? this.#queue.splice(0))
            reject(this.#isClosed ? closed() : asDatabaseError(error));
        });
    });
  }

  async #runAll(batch: Work[]) {
    const loaded = await this.#load();
    const { engine, tables: oldTables, refused: oldRefused } = loaded;
    const results = batch.map(({ run, reject }) => {
      try {
        return run(loaded);
      } catch (error) {
        if (!(error instanceof DatabaseError)) throw error;
        return reject(error);
      }
    });
    const [records, changed, refusals, pending, unsent] = parseJson<Effects>(engine.call("effects"));
    if (refusals.length > 0) {
      const added = refusals.map(({ change: { table, op, key, set, add }, refusal }) => ({
        table,
        op,
        key,
        set,
        add,
        ...refusal,
      }));
      loaded.refused = [...loaded.refused, ...(added as Refusal[])].slice(-REFUSALS_MAX);
    }
    loaded.tables = engine.call("tables");
    const refused = loaded.refused === oldRefused ? undefined : loaded.refused;
    const isShown = this.#shownRevision === loaded.revision;
    let commit: Commit | undefined;
    if (records.length > 0 || refused) {
      await this.#store.commit(++loaded.revision, records, refused);
      commit = {
        revision: loaded.revision,
        changed: loaded.tables === oldTables ? changed : undefined,
        refused,
        pending,
        unsent,
      };
      this.#channel.postMessage(commit);
    }
    if (!isShown || (commit && !commit.changed)) this.#showAll(loaded, pending, unsent);
    else if (commit) this.#show(commit);
    batch.forEach(({ resolve }, at) => resolve(results[at]));
  }

  async #load(): Promise<Loaded> {
    const revision = await this.#store.revision();
    if (this.#loaded?.revision === revision) return this.#loaded;
    this.#loaded = undefined;
    const { records, refused } = await this.#store.read();
    const engine = new Engine(await WebAssembly.instantiate(this.#module));
    revision === 0 ? engine.call("create", randomHex(16)) : engine.call("load", JSON.stringify(records));
    // The new engine would ignore the reply to the present poll.
    this.#exchange?.pullAgain();
    return (this.#loaded = { engine, revision, tables: engine.call("tables"), refused });
  }

  #receive(message: Broadcast) {
    if ("connection" in message) {
      const { connection, problem } = message;
      if (!this.#exchange) this.#connect({ connection, error: problem && new DatabaseError(problem) });
    } else if (message.revision === this.#shownRevision + 1 && message.changed) this.#show(message);
    // If this fails, so does the next call, which reports it.
    else if (message.revision > this.#shownRevision) this.#step(() => {}).catch(() => {});
  }

  #show({ revision, changed = [], refused = this.status.current.refused, pending, unsent }: Commit) {
    const byTable = new Map<string, [Row, Row | null][]>();
    for (const [table, key, row] of changed) {
      if (!byTable.has(table)) byTable.set(table, []);
      byTable.get(table)!.push([key, row]);
    }
    for (const [table, changes] of byTable) this.table(table).apply(changes);
    this.#publish([...byTable.keys()], { revision, refused, pending, unsent });
  }

  #showAll({ engine, revision, tables, refused }: Loaded, pending: number, unsent: number) {
    if (this.#isClosed) return;
    const schemas = schemasOf(tables);
    const names = [...new Set([...schemas.keys(), ...this.#tables.keys()])];
    for (const name of names)
      this.table(name).reset(schemas.get(name) ?? undefined, parseJson(engine.call("rows", name)));
    this.#publish(names, { revision, refused, pending, unsent });
  }

  #publish(tables: string[], { revision, refused, pending, unsent }: Required<Omit<Commit, "changed">>) {
    if (this.#isClosed) return;
    this.#shownRevision = revision;
    for (const name of tables) this.table(name).show();
    const old = this.status.current;
    if (old.pending !== pending || old.refused !== refused) this.status.publish({ ...old, pending, refused });
    if (unsent > 0) this.#exchange?.pushSoon();
  }
}
