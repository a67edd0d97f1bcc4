// The statement in the editor, which the Query and Plan pages share, and its history. Both are kept per user and database.

import type { Catalog } from "../../api/catalog";
import type { Problem } from "../../api/http";
import type { Statement } from "../../api/query";
import type { Session } from "../../api/session";
import { go } from "../../shell/route";
import { parameterCount, type Span } from "../../sql/text";
import { valueText } from "../../sql/values";
import { load, save, Store } from "../../store";
import type { Mark } from "../../ui/Editor";
import { examples } from "./examples";

export interface Draft {
  sql: string;
  /** The values of `$1`, `$2`, … as text, or NULL. */
  params: (string | null)[];
}

export interface HistoryEntry extends Draft {
  at: number;
  outcome: string;
}

export const draft = new Store<Draft | undefined>(undefined);

/** Set by another page: the next page runs the draft at once, and shows this view of the result. */
export const pendingRun = new Store<{ view?: "Chart" } | undefined>(undefined);

/** The live query that the Events page follows. */
export const liveQuery = new Store<string | undefined>(undefined);

export function openIn(page: "query" | "plan", { sql, params = [] }: Statement, view?: "Chart") {
  draft.set({ sql, params: params.map((value) => (value === null ? null : valueText(value))) });
  pendingRun.set({ view });
  go(page);
}

const HISTORY_MAX = 100;
const STORED_CHARACTERS_MAX = 50_000;

const keyOf = (name: string, { user, database }: Session) => `${name}.${JSON.stringify([user, database])}`;

/** Statements that may hold a credential are never stored. */
const mayStore = (draft: Draft) =>
  !/\b(password|secret)\b/i.test(draft.sql) && JSON.stringify(draft).length < STORED_CHARACTERS_MAX;

export const firstDraft = (session: Session, catalog?: Catalog): Draft =>
  load(keyOf("draft", session), { sql: catalog?.isDemo ? examples(catalog)[0]!.sql : "", params: [] });

export function editDraft(session: Session, next: Draft) {
  draft.set(next);
  save(keyOf("draft", session), mayStore(next) ? next : null);
}

export const loadHistory = (session: Session) => load<HistoryEntry[]>(keyOf("history", session), []);

export const clearHistory = (session: Session) => save(keyOf("history", session), null);

export function remember(session: Session, entry: Draft, outcome: string) {
  if (!mayStore(entry)) return;
  const others = loadHistory(session).filter(({ sql }) => sql !== entry.sql);
  save(keyOf("history", session), [{ ...entry, outcome, at: Date.now() }, ...others].slice(0, HISTORY_MAX));
}

export const withParameters = (sql: string, { params }: Draft): Statement => ({
  sql,
  params: Array.from({ length: parameterCount(sql) }, (_, at) => (params[at] === undefined ? "" : params[at])),
});

/** Where an error is in the editor's `text`. `prefix` was sent before the statement. The server counts code points. */
export function markOf(problem: Problem, text: string, span?: Span, prefix = ""): Mark | undefined {
  if (!span || !problem.position || problem.position <= prefix.length) return undefined;
  const before = [...span.sql].slice(0, problem.position - 1 - prefix.length).join("");
  return { text, offset: span.from + before.length, message: problem.message };
}
