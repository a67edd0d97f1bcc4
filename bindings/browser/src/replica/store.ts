// A replica's database in IndexedDB: the engine's records, the refusals, its owner, and a revision that counts the commits.

import { asDatabaseError } from "../error.js";
import type { Refusal } from "./types.js";

const [RECORDS, STATE] = ["records", "state"];

const failure = (error: DOMException | null) =>
  asDatabaseError(
    new Error(`the browser's storage failed: ${error?.message || error?.name}`, { cause: error }),
    error?.name === "QuotaExceededError" ? "53100" : "58030",
  );

const resultOf = <T>(request: IDBRequest<T>) =>
  new Promise<T>((resolve, reject) => {
    request.onsuccess = () => resolve(request.result);
    request.onerror = () => reject(failure(request.error));
  });

export class Store {
  readonly #database: IDBDatabase;

  private constructor(database: IDBDatabase) {
    this.#database = database;
  }

  static async open(name: string): Promise<Store> {
    const request = indexedDB.open(name, 1);
    request.onupgradeneeded = () => [RECORDS, STATE].forEach((store) => request.result.createObjectStore(store));
    return new Store(await resultOf(request));
  }

  static async delete(name: string) {
    await resultOf(indexedDB.deleteDatabase(name));
  }

  /** Calls `listener` when a tab or the browser is about to delete the database. */
  onDelete(listener: () => void) {
    this.#database.onversionchange = this.#database.onclose = listener;
  }

  close() {
    this.#database.close();
  }

  /** 0 before the first commit. */
  async revision(): Promise<number> {
    return (await resultOf(this.#database.transaction(STATE).objectStore(STATE).get("revision"))) ?? 0;
  }

  /** The user to whom the replica belongs. The first call makes that `user`. */
  ownerOr(user: string): Promise<string> {
    return new Promise((resolve, reject) => {
      const transaction = this.#database.transaction(STATE, "readwrite");
      const stored = transaction.objectStore(STATE).get("owner");
      stored.onsuccess = () => stored.result ?? transaction.objectStore(STATE).put(user, "owner");
      transaction.oncomplete = () => resolve(stored.result ?? user);
      transaction.onabort = () => reject(failure(transaction.error));
    });
  }

  async read(): Promise<{ records: [string, string][]; refused: Refusal[] }> {
    const transaction = this.#database.transaction([RECORDS, STATE]);
    const [names, texts, refused = []] = await Promise.all([
      resultOf(transaction.objectStore(RECORDS).getAllKeys()),
      resultOf(transaction.objectStore(RECORDS).getAll()),
      resultOf(transaction.objectStore(STATE).get("refused")),
    ]);
    return { records: names.map((name, at) => [name as string, texts[at]]), refused };
  }

  /** Atomic and durable. A record without a text is deleted. Without `refused`, the stored list stays. */
  commit(revision: number, records: [string, string | null][], refused?: readonly Refusal[]): Promise<void> {
    return new Promise((resolve, reject) => {
      const transaction = this.#database.transaction([RECORDS, STATE], "readwrite", { durability: "strict" });
      transaction.oncomplete = () => resolve();
      transaction.onabort = () => reject(failure(transaction.error));
      try {
        const [store, state] = [transaction.objectStore(RECORDS), transaction.objectStore(STATE)];
        for (const [name, text] of new Map(records)) text === null ? store.delete(name) : store.put(text, name);
        if (refused) state.put(refused, "refused");
        state.put(revision, "revision");
        transaction.commit();
      } catch (error) {
        reject(failure(error as DOMException));
        transaction.abort();
      }
    });
  }
}
