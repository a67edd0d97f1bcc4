// The editor of the active tab, with a field for each parameter.

import { Lock, UserRound } from "lucide-react";
import { useMemo, type Ref } from "react";
import { useCatalog } from "../../api/catalog";
import { identityName } from "../../api/identity";
import { parameterCount } from "../../sql/text";
import { useStore } from "../../store";
import { Button } from "../../ui/controls";
import { Editor, type EditorHandle, type Mark } from "../../ui/Editor";
import type { Draft } from "./draft";
import { examples } from "./examples";
import { editTab, EMPTY, workspace } from "./tabs";
import "./query.css";

/** The draft of the active tab, and a function that changes parts of it. */
export function useDraft(): [Draft, (part: Partial<Draft>) => void] {
  const catalog = useCatalog().data;
  const draft =
    useStore(workspace).active.draft ?? (catalog?.isDemo ? { ...EMPTY, sql: examples(catalog)[0]!.sql } : EMPTY);
  return [draft, (part) => editTab({ draft: { ...draft, ...part } })];
}

/** Says that the active tab runs with other rights than the login's. */
export function RightsBar() {
  const [{ runAs, readOnly }, edit] = useDraft();
  return (
    <>
      {runAs && (
        <div className="rights" data-hue="violet">
          <UserRound />
          <span>
            This tab runs as <b>{identityName(runAs)}</b>.
          </span>
          <Button isSmall onClick={() => edit({ runAs: undefined })}>
            Run as myself
          </Button>
        </div>
      )}
      {readOnly && (
        <div className="rights" data-hue={readOnly === "link" ? "amber" : "grey"}>
          <Lock />
          <span>
            {readOnly === "link" && "This text came from a link or a file. Read all of it before you run it. "}This tab
            can only read.
          </span>
          <Button isSmall onClick={() => edit({ readOnly: undefined })}>
            Allow writes
          </Button>
        </div>
      )}
    </>
  );
}

export const RUN_KEYS = /Mac|iP/.test(navigator.platform) ? "⌘ Enter" : "Ctrl Enter";

export function DraftEditor(props: { onRun(): void; onExplain(): void; mark?: Mark; ref: Ref<EditorHandle> }) {
  const [{ sql, params }, setDraft] = useDraft();
  const count = useMemo(() => parameterCount(sql), [sql]);
  const values = Array.from({ length: count }, (_, at) => (params[at] === undefined ? "" : params[at]));
  const set = (at: number, value: string | null) => setDraft({ params: values.with(at, value) });
  return (
    <div className="draft">
      <Editor
        key={useStore(workspace).active.id}
        label="SQL"
        hint="Write SQL. Ctrl-Space completes names."
        value={sql}
        onChange={(sql) => setDraft({ sql })}
        {...props}
      />
      {count > 0 && (
        <div className="toolbar parameters">
          {values.map((value, at) => (
            <span key={at} className="inline-field">
              <code>${at + 1}</code>
              <input
                className="mono"
                aria-label={`Parameter ${at + 1}`}
                value={value ?? ""}
                disabled={value === null}
                onChange={(event) => set(at, event.target.value)}
                onKeyDown={({ key }) => key === "Enter" && props.onRun()}
              />
              <label className="inline-field">
                <input
                  type="checkbox"
                  checked={value === null}
                  onChange={(event) => set(at, event.target.checked ? null : "")}
                />
                <small>NULL</small>
              </label>
            </span>
          ))}
        </div>
      )}
    </div>
  );
}
