// The content of a tab, which the Query and Plan pages share, and the history. The history is kept per user and database.

import type { Problem } from "../../api/http";
import type { Rights, Statement } from "../../api/query";
import type { Session } from "../../api/session";
import { parameterCount, type Span } from "../../sql/text";
import { load, save, Store } from "../../store";
import type { Mark } from "../../ui/Editor";

export interface Draft extends Rights {
  sql: string;
  /** The values of `$1`, `$2`, … as text, or NULL. */
  params: (string | null)[];
  /** The settings of a chart, if the result is shown as one. They may come from a link, or be those of other columns. */
  chart?: unknown;
}

export interface HistoryEntry extends Draft {
  at: number;
  outcome: string;
}

/** The live query that the Events page follows. */
export const liveQuery = new Store<string | undefined>(undefined);

const HISTORY_MAX = 100;
const STORED_CHARACTERS_MAX = 50_000;

export const keyOf = (name: string, { user, database }: Session) => `${name}.${JSON.stringify([user, database])}`;

/** Statements that may hold a credential are never stored or put into a link. */
export const mayStore = (draft: Draft) =>
  !/\b(password|secret|api_key)\b|ndbt_|:\/\/[^\s/]+@/i.test(draft.sql) &&
  JSON.stringify(draft).length < STORED_CHARACTERS_MAX;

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
