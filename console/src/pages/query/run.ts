// Runs the statements of a tab. Each tab has its own run, which goes on while another tab or page is shown.

import { refresh } from "../../api/cache";
import { CANCELLED, problemOf, type Problem } from "../../api/http";
import { streamQuery, type Rights, type Statement, type Streamed } from "../../api/query";
import type { Session } from "../../api/session";
import { go } from "../../shell/route";
import { splitStatements, type Span } from "../../sql/text";
import { Store } from "../../store";
import type { Mark } from "../../ui/Editor";
import { liveQuery, markOf, remember, withParameters, type Draft } from "./draft";
import { workspace } from "./tabs";

export interface Done extends Streamed {
  state: "done";
  start: number;
  ms: number;
  statements: Statement[];
  rights: Rights;
  isRolledBack: boolean;
}

type Run =
  | { state: "running"; abort: AbortController; rows: number }
  | Done
  | { state: "failed"; problem: Problem; mark?: Mark };

/** The last run of each tab, by the tab's id. */
export const runs = new Store<Record<string, Run>>({});

const isOpen = (id: string) => workspace.get().tabs.some((tab) => tab.id === id);

// Closing a tab cancels its statement and frees its rows.
workspace.subscribe(() => {
  for (const [id, run] of Object.entries(runs.get())) {
    if (isOpen(id)) continue;
    if (run.state === "running") run.abort.abort();
    delete runs.get()[id];
  }
});

/** Removes `BEGIN` and `COMMIT` or `ROLLBACK` around a script, because a run is one transaction anyway. */
function unwrap(spans: Span[]) {
  const begin = /^(?:begin(?:\s+(?:work|transaction))?|start\s+transaction)\b\s*(.*)$/is.exec(spans[0]?.sql ?? "");
  const end = /^(?:commit|end|(rollback|abort))(?:\s+(?:work|transaction))?$/i.exec(spans.at(-1)?.sql ?? "");
  if (!begin || !end) return { spans, isRolledBack: false };
  const modes = begin[1] ? [{ ...spans[0]!, sql: `SET TRANSACTION ${begin[1]}` }] : [];
  return { spans: [...modes, ...spans.slice(1, -1)], isRolledBack: !!end[1] };
}

export async function runTab(session: Session, id: string, draft: Draft, selection: Span) {
  const { spans, isRolledBack } = unwrap(
    splitStatements(selection.sql).map(({ sql, from }) => ({ sql, from: from + selection.from })),
  );
  if (spans.length === 0 || runs.get()[id]?.state === "running") return;
  const report = (run: Run) => isOpen(id) && runs.set({ ...runs.get(), [id]: run });
  if (spans.length === 1 && /^live\b/i.test(spans[0]!.sql)) {
    if (draft.runAs)
      return report({
        state: "failed",
        problem: { message: "the console cannot follow a live query as another user" },
      });
    liveQuery.set(spans[0]!.sql);
    return go("events", { tab: "Live query" });
  }
  const [abort, start] = [new AbortController(), performance.now()];
  const entry = { ...draft, sql: selection.sql };
  const onRows = (rows: number) => report({ state: "running", abort, rows });
  onRows(0);
  try {
    const statements = spans.map(({ sql }) => withParameters(sql, draft));
    const streamed = await streamQuery(statements, { rights: draft, isRolledBack, signal: abort.signal, onRows });
    report({
      state: "done",
      start,
      ms: performance.now() - start,
      statements,
      rights: draft,
      isRolledBack,
      ...streamed,
    });
    remember(session, entry, streamed.results.at(-1)?.command ?? "stopped");
    if (streamed.results.some(({ command }, at) => !command?.startsWith("SELECT") || /^create\b/i.test(spans[at]!.sql)))
      void refresh();
  } catch (error) {
    const problem = abort.signal.aborted ? CANCELLED : problemOf(error);
    if (problem.hint?.includes("/v1/transactions"))
      problem.hint = "Each run is one transaction. It can start with BEGIN if it ends with COMMIT or ROLLBACK.";
    report({ state: "failed", problem, mark: markOf(problem, draft.sql, spans[(problem.statement ?? 1) - 1]) });
    remember(session, entry, problem.message);
  }
}
