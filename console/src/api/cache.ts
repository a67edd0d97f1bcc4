import { QueryClient } from "@tanstack/react-query";

/** Keeps what pages have read. The server may be on this machine, so the browser's idea of being offline is ignored. */
export const cache = new QueryClient({
  defaultOptions: {
    queries: { retry: false, refetchOnWindowFocus: false, networkMode: "always", gcTime: 60_000 },
    mutations: { networkMode: "always" },
  },
});

/** Reads everything that is shown again, after a write. */
export const refresh = () => cache.invalidateQueries();
