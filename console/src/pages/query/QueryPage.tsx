// The Query page: tabs, each with an editor and the outcome of its last run, beside the saved queries and the tables.

import {
  Bookmark,
  CircleCheck,
  FileUp,
  Funnel,
  History,
  PanelLeft,
  Play,
  Square,
  SquareTerminal,
  UserRound,
} from "lucide-react";
import { useEffect, useRef, useState } from "react";
import { useCatalog } from "../../api/catalog";
import { identityName } from "../../api/identity";
import type { Value } from "../../api/json";
import { useSession } from "../../api/session";
import { count, cut, duration, moment, plural } from "../../format";
import { chooseFile } from "../../shell/FileDrop";
import { go, href, isTextList, jsonParam, listParam, useRoute } from "../../shell/route";
import { ShareButton } from "../../shell/ShareButton";
import { useStore } from "../../store";
import { Code } from "../../ui/Code";
import { Button, Choice, PageHead } from "../../ui/controls";
import { Dialog } from "../../ui/Dialog";
import type { EditorHandle } from "../../ui/Editor";
import { DialogButton } from "../../ui/StatementDialog";
import { Empty, Note, ProblemNote } from "../../ui/states";
import { RunAsDialog } from "../access/RunAsDialog";
import { clearHistory, loadHistory, mayStore, withParameters } from "./draft";
import { DraftEditor, RightsBar, RUN_KEYS, useDraft } from "./DraftEditor";
import { examples } from "./examples";
import { Library } from "./Library";
import { ResultView } from "./ResultView";
import { runs, runTab, type Done } from "./run";
import { SaveDialog } from "./SaveDialog";
import { TabBar } from "./TabBar";
import { openIn, openTab, pendingRun, workspace } from "./tabs";

/** For a chart, a result up to this size is sent back to the server. The query of a larger one runs again. */
const SENT_ROWS_MAX = 5000;

/** Moves the query of a shared link from the address into a tab that can only read. It does not run the query. */
function useSharedQuery() {
  const { params } = useRoute();
  const sql = params.get("sql");
  useEffect(() => {
    if (!sql) return;
    const values = jsonParam(params, "params");
    pendingRun.set(undefined);
    openTab(
      { sql, params: isTextList(values) ? values : [], chart: jsonParam(params, "chart"), readOnly: "link" },
      cut(params.get("name") ?? "", 60),
    );
    location.replace(href("query"));
  }, [sql]);
}

export default function QueryPage() {
  const session = useSession();
  const catalog = useCatalog().data;
  const [draft, editDraft] = useDraft();
  const { id, name } = useStore(workspace).active;
  const [run, pending] = [useStore(runs)[id], useStore(pendingRun)];
  const editor = useRef<EditorHandle>(null);
  const start = () => void runTab(session, id, draft, editor.current!.selection());
  const explain = () => (pendingRun.set("plan"), go("plan"));
  const mark = run?.state === "failed" ? run.mark : undefined;
  const library = (onDone = () => {}) => (
    <Library runAs={draft.runAs} onInsert={(text) => (onDone(), editor.current!.insert(text))} onOpened={onDone} />
  );

  useSharedQuery();
  useEffect(() => {
    if (pendingRun.get() !== "query") return;
    pendingRun.set(undefined);
    void runTab(session, id, draft, { sql: draft.sql, from: 0 });
  }, [pending]);

  return (
    <>
      <PageHead title="Query">
        <span className="row push tools">
          <DialogButton
            className="library-button"
            variant="ghost"
            icon={PanelLeft}
            label="Saved queries and tables"
            dialog={(onClose) => (
              <Dialog title="Saved queries and tables" onClose={onClose}>
                {library(onClose)}
              </Dialog>
            )}
          />
          <DialogButton
            variant="ghost"
            icon={History}
            label="History"
            dialog={(onClose) => <HistoryDialog onClose={onClose} />}
          >
            <span className="wide-only">History</span>
          </DialogButton>
          <DialogButton
            variant="ghost"
            icon={Bookmark}
            label="Save"
            disabled={!draft.sql}
            dialog={(onClose) => <SaveDialog draft={draft} onClose={onClose} />}
          >
            <span className="wide-only">Save</span>
          </DialogButton>
          <ShareButton
            page="query"
            params={{
              name,
              sql: draft.sql,
              params: listParam(withParameters(draft.sql, draft).params!),
              chart: JSON.stringify(draft.chart),
            }}
            refusal={
              mayStore(draft) ? undefined : "This text is too long or may hold a credential, so it gets no link."
            }
          />
          {session.superuser && (
            <DialogButton
              variant="ghost"
              icon={UserRound}
              label="Run as"
              dialog={(onClose) => (
                <RunAsDialog first={draft.runAs} onChoose={(runAs) => editDraft({ runAs })} onClose={onClose} />
              )}
            >
              <span className="wide-only">Run as</span>
            </DialogButton>
          )}
        </span>
        <Button icon={Funnel} label="Explain" onClick={explain}>
          <span className="wide-only">Explain</span>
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
      <div className="split">
        <aside className="picker" aria-label="Saved queries and tables">
          {library()}
        </aside>
        <div className="fill">
          <TabBar />
          <RightsBar />
          <DraftEditor ref={editor} onRun={start} onExplain={explain} mark={mark} />
          {!run && (
            <Empty
              icon={SquareTerminal}
              title="Run a statement to see its result"
              actions={
                <>
                  {catalog &&
                    examples(catalog).map(({ title, ...example }) => (
                      <Button key={title} onClick={() => openIn("query", { ...example, runAs: draft.runAs }, title)}>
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
      </div>{" "}
    </>
  );
}

function Outcome({ run: { results, ms, isCut, statements, rights, isRolledBack } }: { run: Done }) {
  const [at, setAt] = useState(results.length - 1);
  const result = results[at]!;
  const isPart = isCut && at === results.length - 1;
  const canRunAgain = statements.length === 1 && /^(select|with|table|values|\()/i.test(statements[0]!.sql);
  const source = (rows: Value[][]) =>
    canRunAgain && (isPart || rows.length > SENT_ROWS_MAX)
      ? { statement: statements[0]!, rights }
      : isPart
        ? undefined
        : { rows };
  const user = rights.runAs ? ` as ${identityName(rights.runAs)}` : "";
  const choice = results.length > 1 && (
    <Choice
      label="Statement"
      options={results.map((_, at) => `${at + 1}: ${cut(statements[at]!.sql.replace(/\s+/g, " "), 60)}`)}
      value={at}
      onChange={setAt}
    />
  );
  const warning = isCut && (
    <Note hue="amber">
      The console keeps only the first {count(results.at(-1)!.rows.length)} rows and has closed the request. Writes that
      it had not committed are rolled back.
    </Note>
  );
  return (
    <>
      {result.columns.length === 0 && warning}
      {isRolledBack && <Note>The transaction was rolled back.</Note>}
      {result.notices?.slice(0, 20).map(({ message }, at) => (
        <Note key={at}>{message}</Note>
      ))}
      {result.columns.length > 0 ? (
        <ResultView
          key={at}
          result={result}
          status={`${isPart ? "The first " : ""}${plural(result.rows.length, "row")} · ${duration(ms)}${user}`}
          source={source}
          warning={warning}
          extra={choice}
        />
      ) : (
        <Empty icon={CircleCheck} title={result.command ?? "Done"} actions={choice}>
          Done in {duration(ms) + user}.
        </Empty>
      )}
    </>
  );
}

function HistoryDialog({ onClose }: { onClose(): void }) {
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
      {entries.map(({ at, outcome, ...draft }) => (
        <button key={draft.sql} className="history-entry" onClick={() => (openTab(draft), onClose())}>
          <Code sql={draft.sql} lengthMax={300} />
          <small className="muted ellipsis">
            {moment(at)} · {outcome}
            {draft.runAs && ` · as ${identityName(draft.runAs)}`}
          </small>
        </button>
      ))}
    </Dialog>
  );
}
