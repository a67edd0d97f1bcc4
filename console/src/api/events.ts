// Server-sent events: change streams and live queries. `EventSource` cannot send the session's header, so this uses fetch.

import { createParser } from "eventsource-parser";
import { useEffect, useState } from "react";
import { Failure, pieces, problemOf, request, UNREACHABLE, type Problem } from "./http";
import { parseJson, type Value } from "./json";
import type { Column } from "./query";

const REPAINT_MS = 100;

/** Folds events into a value. `apply` returns false while the value is in the middle of an update. */
interface Follower<Event, T> {
  apply(event: Event): boolean;
  snapshot(): T;
}

export interface Feed<T> {
  value?: T;
  isOpen: boolean;
  problem?: Problem;
}

/** Follows the events of a resource while the component is shown. `sql`, if given, is posted to it. */
function useFeed<Event, T>(path: string, sql: string | undefined, start: () => Follower<Event, T>): Feed<T> {
  const [feed, setFeed] = useState<Feed<T>>({ isOpen: false });
  useEffect(() => {
    const abort = new AbortController();
    const follower = start();
    let [isWhole, isChanged] = [true, false];
    const publish = () => {
      if (!isChanged || !isWhole) return;
      isChanged = false;
      const value = follower.snapshot();
      setFeed((feed) => ({ ...feed, value }));
    };
    const timer = setInterval(publish, REPAINT_MS);
    const parser = createParser({
      onEvent({ event, data }) {
        if (event === "error") {
          const body = JSON.parse(data);
          throw new Failure(body.error ?? body);
        }
        isWhole = follower.apply(parseJson<Event>(data));
        isChanged = true;
      },
    });
    const follow = async () => {
      const response = await request(path, { json: sql === undefined ? undefined : { sql }, signal: abort.signal });
      setFeed({ isOpen: true });
      for await (const piece of pieces(response)) parser.feed(piece);
      throw new Failure(UNREACHABLE);
    };
    follow().catch((error) => {
      if (!abort.signal.aborted) setFeed((feed) => ({ ...feed, isOpen: false, problem: problemOf(error) }));
    });
    return () => {
      abort.abort();
      clearInterval(timer);
    };
  }, [path, sql, start]);
  return feed;
}

type Fields = Record<string, Value> | null;

/** An event of a change stream, in NodeDB's format or in Debezium's. */
export interface Change {
  op: string;
  before?: Fields;
  after?: Fields;
  key?: Fields;
  commit_ts?: bigint;
  table_name?: string;
  ts_ms?: number;
  source?: { table?: string };
}

export const CHANGES_KEPT = 200;

function newestChanges() {
  const changes: (Change & { number: number })[] = [];
  let number = 0;
  return {
    apply(change: Change) {
      if (changes.push({ ...change, number: ++number }) > CHANGES_KEPT) changes.shift();
      return true;
    },
    snapshot: () => changes.toReversed(),
  };
}

/** The newest events of a change stream, newest first. Without `since` it begins at the oldest retained event. */
export const useChanges = (stream: string, since?: bigint) =>
  useFeed(
    `/v1/streams/${encodeURIComponent(stream)}/events${since ? `?since=${since}` : ""}`,
    undefined,
    newestChanges,
  );

interface LiveRow {
  id: number;
  row: Value[];
}

type LiveEvent = { more?: boolean } & (
  | { event: "rows"; columns: Column[]; rows: LiveRow[] }
  | ({ event: "enter" | "change"; after?: number } & LiveRow)
  | { event: "leave"; id: number }
);

function liveResult() {
  let columns: Column[] = [];
  let rows: LiveRow[] = [];
  const totals = { enter: 0, change: 0, leave: 0 };
  const fresh = new Set<Value[]>();
  const indexOf = (id: number) => rows.findIndex((row) => row.id === id);
  return {
    apply(event: LiveEvent) {
      if (event.event === "rows") ({ columns, rows } = event);
      else {
        totals[event.event]++;
        const at = event.event === "enter" ? rows.length : indexOf(event.id);
        rows.splice(at, 1);
        if (event.event !== "leave") {
          rows.splice(event.after === undefined ? at : indexOf(event.after) + 1, 0, event);
          fresh.add(event.row);
        }
      }
      return !event.more;
    },
    snapshot() {
      const changed = new Set(fresh);
      fresh.clear();
      return { columns, rows: rows.map(({ row }) => row), changed, totals: { ...totals } };
    },
  };
}

/** The present result of a live query. `changed` has the rows of its latest update. */
export const useLiveQuery = (sql: string) => useFeed("/v1/live", sql, liveResult);
