// The address after `#`: a page, and what it shows. Anybody can write an address, so pages check its parts.
// SQL in an address never runs unasked, and what a page does run unasked can only read.

import { useSyncExternalStore } from "react";

function subscribe(listener: () => void) {
  addEventListener("hashchange", listener);
  return () => removeEventListener("hashchange", listener);
}

export const useRoute = () => parse(useSyncExternalStore(subscribe, () => location.hash));

function parse(hash: string) {
  const [, page = "", search = ""] = /^#\/([a-z]*)\??(.*)/.exec(hash) ?? [];
  return { page, params: new URLSearchParams(search) };
}

/** Empty values are left out of an address. */
type Params = Record<string, string | undefined>;

export function href(page: string, params: Params = {}) {
  const search = new URLSearchParams(Object.entries(params).filter((entry): entry is [string, string] => !!entry[1]));
  return `#/${page}${search.size ? `?${search}` : ""}`;
}

export function go(page: string, params?: Params) {
  location.hash = href(page, params);
}

/** Changes some parameters of the present address. */
export function amend(changes: Params) {
  const { page, params } = parse(location.hash);
  go(page, { ...Object.fromEntries(params), ...changes });
}

/** The JSON in a parameter, or `undefined` if it is missing or malformed. */
export function jsonParam(params: URLSearchParams, name: string): unknown {
  try {
    return JSON.parse(params.get(name) ?? "");
  } catch {
    return undefined;
  }
}

/** A list as a parameter. */
export const listParam = (list: unknown[]) => (list.length ? JSON.stringify(list) : undefined);

export const isTextList = (value: unknown): value is (string | null)[] =>
  Array.isArray(value) && value.every((item) => item === null || typeof item === "string");
