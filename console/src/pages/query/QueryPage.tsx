// The Query page: the editor above, and the outcome of the last run below.

import { CircleCheck, FileUp, Funnel, History, Play, Square, SquareTerminal } from "lucide-react";
import { useEffect, useRef, useState } from "react";
import { refresh } from "../../api/cache";
import { useCatalog } from "../../api/catalog";
import { CANCELLED, problemOf, type Problem } from "../../api/http";
import { streamQuery, type Streamed } from "../../api/query";
import { useSession, type Session } from "../../api/session";
import { count, duration, moment, plural } from "../../format";
import { chooseFile } from "../../shell/FileDrop";
import { go } from "../../shell/route";
import { splitStatements, type Span } from "../../sql/text";
import { Store, useStore } from "../../store";
import { Code } from "../../ui/Code";
import { Button, Choice, PageHead } from "../../ui/controls";
import { Dialog } from "../../ui/Dialog";
import type { EditorHandle, Mark } from "../../ui/Editor";
import { Empty, Note, ProblemNote } from "../../ui/states";
import {
  clearHistory,
  liveQuery,
  loadHistory,
  markOf,
  openIn,
  pendingRun,
  remember,
  withParameters,
  type Draft,
} from "./draft";
import { DraftEditor, RUN_KEYS, useDraft } from "./DraftEditor";
import { examples } from "./examples";
import { ResultView } from "./ResultView";

type Done = { state: "done"; start: number; ms: number; view?: "Chart" } & Streamed;
type Run =
  | { state: "running"; abort: AbortController; rows: number }
  | Done
  | { state: "failed"; problem: Problem; mark?: Mark };

const lastRun = new Store<Run | undefined>(undefined);

async function execute(session: Session, draft: Draft, selection: Span, view?: "Chart") {
  const spans = splitStatements(selection.sql).map(({ sql, from }) => ({ sql, from: from + selection.from }));
  // The statements are one transaction anyway.
  if (/^begin\W*$/i.test(spans[0]?.sql ?? "") && /^(commit|end)\W*$/i.test(spans.at(-1)!.sql))
    (spans.shift(), spans.pop());
  if (spans.length === 0 || lastRun.get()?.state === "running") return;
  if (spans.length === 1 && /^live\b/i.test(spans[0]!.sql)) {
    liveQuery.set(spans[0]!.sql);
    return go("events", { tab: "Live query" });
  }
  const [abort, start] = [new AbortController(), performance.now()];
  const entry = { sql: selection.sql, params: draft.params };
  lastRun.set({ state: "running", abort, rows: 0 });
  try {
    const statements = spans.map(({ sql }) => withParameters(sql, draft));
    const streamed = await streamQuery(statements, abort.signal, (rows) =>
      lastRun.set({ state: "running", abort, rows }),
    );
    lastRun.set({ state: "done", start, ms: performance.now() - start, view, ...streamed });
    remember(session, entry, streamed.results.at(-1)?.command ?? "stopped");
    if (streamed.results.some(({ command }) => !command?.startsWith("SELECT"))) void refresh();
  } catch (error) {
    const problem = abort.signal.aborted ? CANCELLED : problemOf(error);
    if (problem.hint?.includes("/v1/transactions"))
      problem.hint = "Each run is one transaction, which commits unless a statement fails.";
    lastRun.set({ state: "failed", problem, mark: markOf(problem, draft.sql, spans[(problem.statement ?? 1) - 1]) });
    remember(session, entry, problem.message);
  }
}

export default function QueryPage() {
  const session = useSession();
  const catalog = useCatalog().data;
  const [draft, setDraft] = useDraft();
  const [run, pending] = [useStore(lastRun), useStore(pendingRun)];
  const editor = useRef<EditorHandle>(null);
  const [showsHistory, setShowsHistory] = useState(false);
  const start = () => void execute(session, draft, editor.current!.selection());
  const explain = () => openIn("plan", draft);
  const mark = run?.state === "failed" ? run.mark : undefined;

  useEffect(() => {
    if (!pending || location.hash.startsWith("#/plan")) return;
    pendingRun.set(undefined);
    void execute(session, draft, { sql: draft.sql, from: 0 }, pending.view);
  }, [pending]);

  return (
    <>
      <PageHead title="Query">
        <Button className="push" variant="ghost" icon={History} label="History" onClick={() => setShowsHistory(true)}>
          <span className="wide-only">History</span>
        </Button>
        <Button icon={Funnel} onClick={explain}>
          Explain
        </Button>
        {run?.state === "running" ? (
          <Button variant="danger" icon={Square} onClick={() => run.abort.abort()}>
            Cancel
          </Button>
        ) : (
          <Button variant="primary" icon={Play} onClick={start}>
            Run{" "}
            <kbd className="wide-only" aria-hidden>
              {RUN_KEYS}
            </kbd>
          </Button>
        )}
      </PageHead>
      <DraftEditor ref={editor} onRun={start} onExplain={explain} mark={mark} />
      <div className="fill">
        {!run && (
          <Empty
            icon={SquareTerminal}
            title="Run a statement to see its result"
            actions={
              <>
                {catalog &&
                  examples(catalog).map(({ title, sql }) => (
                    <Button key={title} onClick={() => openIn("query", { sql })}>
                      <span className="ellipsis">{title}</span>
                    </Button>
                  ))}
                <Button icon={FileUp} onClick={chooseFile}>
                  Import a file
                </Button>
              </>
            }
          >
            Write SQL above, start from an example, or drop a CSV file anywhere.
          </Empty>
        )}
        {run?.state === "running" && (
          <Empty title="Running…">{run.rows > 0 && `${plural(run.rows, "row")} so far`}</Empty>
        )}
        {run?.state === "failed" && (
          <ProblemNote
            problem={run.problem}
            action={
              mark?.text === draft.sql && (
                <Button isSmall onClick={() => editor.current!.reveal(mark.offset)}>
                  Line {mark.text.slice(0, mark.offset).split("\n").length}
                </Button>
              )
            }
          />
        )}
        {run?.state === "done" && <Outcome key={run.start} run={run} />}
      </div>
      {showsHistory && <HistoryDialog onChoose={setDraft} onClose={() => setShowsHistory(false)} />}
    </>
  );
}

function Outcome({ run: { results, ms, isCut, view } }: { run: Done }) {
  const [at, setAt] = useState(results.length - 1);
  const result = results[at]!;
  const choice = results.length > 1 && (
    <Choice
      label="Statement"
      options={results.map(({ command }, at) => `${at + 1}: ${command ?? "stopped"}`)}
      value={at}
      onChange={setAt}
    />
  );
  return (
    <>
      {isCut && (
        <Note hue="amber">
          The console keeps only the first {count(results.at(-1)!.rows.length)} rows and has closed the request. Writes
          that it had not committed are rolled back.
        </Note>
      )}
      {result.notices?.slice(0, 20).map(({ message }, at) => (
        <Note key={at}>{message}</Note>
      ))}
      {result.columns.length > 0 ? (
        <ResultView
          key={at}
          result={result}
          status={`${plural(result.rows.length, "row")} · ${duration(ms)}`}
          firstView={view}
          extra={choice}
        />
      ) : (
        <Empty icon={CircleCheck} title={result.command ?? "Done"} actions={choice}>
          Done in {duration(ms)}.
        </Empty>
      )}
    </>
  );
}

function HistoryDialog({ onChoose, onClose }: { onChoose(draft: Draft): void; onClose(): void }) {
  const session = useSession();
  const [filter, setFilter] = useState("");
  const entries = loadHistory(session).filter(({ sql }) => sql.toLowerCase().includes(filter.toLowerCase()));
  return (
    <Dialog
      title="History"
      onClose={onClose}
      footer={
        <Button variant="danger" onClick={() => (clearHistory(session), onClose())}>
          Clear the history
        </Button>
      }
    >
      <input
        type="search"
        aria-label="Find a statement"
        placeholder="Find a statement"
        value={filter}
        onChange={(event) => setFilter(event.target.value)}
      />
      {entries.length === 0 && <Empty title="No statements">Those that you run are kept in this browser.</Empty>}
      {entries.map(({ sql, params, at, outcome }) => (
        <button key={sql} className="history-entry" onClick={() => (onChoose({ sql, params }), onClose())}>
          <Code sql={sql} lengthMax={300} />
          <small className="muted ellipsis">
            {moment(at)} · {outcome}
          </small>
        </button>
      ))}
    </Dialog>
  );
}
