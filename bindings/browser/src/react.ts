// React hooks. This is an entry point of its own, so that only its users need React.

import { useCallback, useEffect, useMemo, useState, useSyncExternalStore } from "react";
import type { Client, DatabaseError, LiveState, Observable, Row } from "./index.js";
import { toJson } from "./values.js";

/** The current value of an observable. The component renders again when it changes. */
export function useObservable<T>(observable: Observable<T>): T {
  const current = () => observable.current;
  return useSyncExternalStore(observable.subscribe, current, current);
}

/** Follows a query while the component is mounted. `params` are compared by value. */
export function useLiveQuery<R = Row>(client: Client, sql: string, params?: readonly unknown[]): LiveState<R> {
  return useObservable(useMemo(() => client.live<R>(sql, params), [client, sql, toJson(params)]));
}

export interface QueryState<R> {
  status: "loading" | "done" | "failed";
  rows: readonly R[];
  error?: DatabaseError;
  /** Runs the query again. */
  refresh(): void;
}

const LOADING = { status: "loading", rows: [] } as const;

/**
 * Runs a query once, and again when `sql` or the values of `params` change. An outdated run is cancelled.
 * React may run it twice, so it is read-only.
 */
export function useQuery<R = Row>(client: Client, sql: string, params?: readonly unknown[]): QueryState<R> {
  const [round, setRound] = useState(0);
  const request = useMemo(() => ({ client, sql, params }), [client, sql, toJson(params), round]);
  const [answer, setAnswer] = useState<{ request: object; state: Omit<QueryState<R>, "refresh"> }>();
  useEffect(() => {
    const abort = new AbortController();
    const settle = (state: Omit<QueryState<R>, "refresh">) => abort.signal.aborted || setAnswer({ request, state });
    request.client.query<R>(request.sql, request.params, { signal: abort.signal, readOnly: true }).then(
      ({ rows }) => settle({ status: "done", rows }),
      (error) => settle({ status: "failed", rows: [], error }),
    );
    return () => abort.abort();
  }, [request]);
  const refresh = useCallback(() => setRound((round) => round + 1), []);
  return { ...(answer?.request === request ? answer.state : LOADING), refresh };
}
