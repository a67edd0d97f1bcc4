// State that outlives a page: a result stays while the user looks at another page, and one page can prepare another.

import { useSyncExternalStore } from "react";

export class Store<T> {
  private listeners = new Set<() => void>();
  constructor(private value: T) {}

  get = () => this.value;

  set = (value: T) => {
    this.value = value;
    this.listeners.forEach((listener) => listener());
  };

  subscribe = (listener: () => void) => {
    this.listeners.add(listener);
    return () => void this.listeners.delete(listener);
  };
}

export const useStore = <T>(store: Store<T>) => useSyncExternalStore(store.subscribe, store.get);

/** Reads JSON from the browser's storage. Gives `fallback` if it is missing, damaged or blocked. */
export function load<T>(key: string, fallback: T): T {
  try {
    return JSON.parse(localStorage.getItem(`nodedb.${key}`) ?? "null") ?? fallback;
  } catch {
    return fallback;
  }
}

/** Writes JSON to the browser's storage; `null` removes it. Returns whether that has worked. */
export function save(key: string, value: unknown) {
  try {
    if (value === null) localStorage.removeItem(`nodedb.${key}`);
    else localStorage.setItem(`nodedb.${key}`, JSON.stringify(value));
    return true;
  } catch {
    // The storage is full or blocked. The value then lasts as long as the page.
    return false;
  }
}

/** Calls `listener` when another window of the console has written `key`. */
export const onStored = (key: string, listener: () => void) =>
  addEventListener("storage", (event) => event.key === `nodedb.${key}` && listener());
