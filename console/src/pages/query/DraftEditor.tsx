// The editor of the shared draft, with a field for each parameter.

import { useMemo, type Ref } from "react";
import { useCatalog } from "../../api/catalog";
import { useSession } from "../../api/session";
import { parameterCount } from "../../sql/text";
import { useStore } from "../../store";
import { Editor, type EditorHandle, type Mark } from "../../ui/Editor";
import { draft, editDraft, firstDraft, type Draft } from "./draft";
import "./query.css";

export function useDraft(): [Draft, (draft: Draft) => void] {
  const session = useSession();
  const catalog = useCatalog().data;
  const first = useMemo(() => firstDraft(session, catalog), [session, catalog]);
  return [useStore(draft) ?? first, (next) => editDraft(session, next)];
}

export const RUN_KEYS = /Mac|iP/.test(navigator.platform) ? "⌘ Enter" : "Ctrl Enter";

export function DraftEditor(props: { onRun(): void; onExplain(): void; mark?: Mark; ref: Ref<EditorHandle> }) {
  const [{ sql, params }, setDraft] = useDraft();
  const count = useMemo(() => parameterCount(sql), [sql]);
  const values = Array.from({ length: count }, (_, at) => (params[at] === undefined ? "" : params[at]));
  const set = (at: number, value: string | null) => setDraft({ sql, params: values.with(at, value) });
  return (
    <div className="draft">
      <Editor
        label="SQL"
        hint="Write SQL. Ctrl-Space completes names."
        value={sql}
        onChange={(sql) => setDraft({ sql, params })}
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
