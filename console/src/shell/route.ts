// The address after `#`: a page, and names of what it shows. It never holds SQL, and what a page runs unasked can only read.

import { useSyncExternalStore } from "react";

function subscribe(listener: () => void) {
  addEventListener("hashchange", listener);
  return () => removeEventListener("hashchange", listener);
}

export function useRoute() {
  const hash = useSyncExternalStore(subscribe, () => location.hash);
  const [, page = "", search = ""] = /^#\/([a-z]*)\??(.*)/.exec(hash) ?? [];
  return { page, params: new URLSearchParams(search) };
}

export const href = (page: string, params?: Record<string, string>) =>
  `#/${page}${params ? `?${new URLSearchParams(params)}` : ""}`;

export function go(page: string, params?: Record<string, string>) {
  location.hash = href(page, params);
}
