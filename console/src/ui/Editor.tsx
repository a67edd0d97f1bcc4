// The SQL editor: CodeMirror with completion from the catalog, and a mark at the position of an error.

import {
  acceptCompletion,
  autocompletion,
  closeCompletion,
  closeBrackets,
  closeBracketsKeymap,
  insertBracket,
  type Completion,
  type CompletionContext,
} from "@codemirror/autocomplete";
import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { PostgreSQL, sql, SQLDialect, type SQLNamespace } from "@codemirror/lang-sql";
import { bracketMatching, HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { setDiagnostics } from "@codemirror/lint";
import { Compartment, EditorState } from "@codemirror/state";
import { EditorView, keymap, lineNumbers, placeholder } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { useQuery } from "@tanstack/react-query";
import { useEffect, useEffectEvent, useImperativeHandle, useLayoutEffect, useRef, type Ref } from "react";
import { useCatalog, type Table } from "../api/catalog";
import { query } from "../api/query";
import { quoteName, significant, unquoteName, type Span } from "../sql/text";
import "./editor.css";

// The library's own list for PostgreSQL has hundreds of common names of columns, such as `name` and `location`.
const KEYWORDS = `add after all alter analyze and any array as asc before begin between by call cascade case cast change check
  collection column columns commit conflict constraint consumer copy create cross cube current_date current_timestamp current_user
  default delete desc distinct do drop each edge else end except execute exists explain fetch filter for foreign from full function
  generated grant graph graph_table group grouping having identity if ilike in index inner insert intersect into is join key lateral
  left like limit live match materialized not nothing nulls offset on or order outer over partition policy primary procedure
  property publish recursive references rename replace returning returns revoke right rollup schedule schema select set shortest
  show stream table tables then to topic trigger truncate union unique update using values vertex view webhook when where why
  window with`;
const TYPES = `bigint bigserial boolean bytea char date double float8 geography geometry halfvec int integer interval json jsonb
  numeric precision real serial smallint text timestamp timestamptz uuid varchar vector`;
const words = (text: string) => text.replace(/\s+/g, " ");
const dialect = SQLDialect.define({
  ...PostgreSQL.spec,
  keywords: words(KEYWORDS),
  types: words(TYPES),
  doubleDollarQuotedStrings: true,
});

const highlighting = HighlightStyle.define([
  { tag: [tags.keyword, tags.null, tags.bool], class: "sql-keyword" },
  { tag: tags.string, class: "sql-string" },
  { tag: tags.special(tags.string), class: "sql-name" },
  { tag: tags.number, class: "sql-number" },
  { tag: tags.comment, class: "sql-comment" },
  { tag: tags.typeName, class: "sql-type" },
]);

const columnsOf = (table: Table): Completion[] =>
  table.columns.map(({ name, type }) => ({
    label: name,
    apply: quoteName(name),
    detail: type,
    type: "property",
    boost: 2,
  }));

function language(tables: Table[], functions: string[]) {
  const schema: Record<string, SQLNamespace> = {};
  const escaped = (name: string) => name.replaceAll(".", "\\.");
  for (const table of tables) {
    const self = { label: table.name, apply: quoteName(table.name), detail: table.engine, type: "class", boost: 1 };
    schema[`${escaped(table.schema)}.${escaped(table.name)}`] = { self, children: columnsOf(table) };
  }
  const calls = functions.map((label) => ({ label, type: "function", boost: -2 }));
  // The library completes columns only after `table.`. This adds those of every table that the text names.
  const unqualified = (context: CompletionContext) => {
    const word = context.matchBefore(/[\w.]*/)!;
    if (word.text.includes(".") || /^\d/.test(word.text) || (!word.text && !context.explicit)) return null;
    const tokens = significant(context.state.doc.toString());
    const current = tokens.find(({ from, text }) => from < context.pos && context.pos <= from + text.length);
    if (word.text && current?.kind !== "word") return null;
    const names = new Set(tokens.map(unquoteName));
    const columns = tables.filter(({ name }) => names.has(name)).flatMap(columnsOf);
    return { from: word.from, options: [...columns, ...calls], validFor: /^\w*$/ };
  };
  return [
    sql({ dialect, schema, defaultSchema: "public", upperCaseKeywords: true }),
    dialect.language.data.of({ autocomplete: unqualified }),
  ];
}

// `pg_proc` lacks the functions that work without their extension.
const fetchFunctions = async () =>
  (await query({ sql: "SELECT proname FROM pg_proc UNION SELECT name FROM ndb_functions" })).rows
    .map(([name]) => String(name))
    .filter((name) => /^\w+$/.test(name));

export interface EditorHandle {
  /** The selected text, or else all of it. */
  selection(): Span;
  cursor(): number;
  /** Replaces the selection. */
  insert(text: string): void;
  /** Puts the cursor at an offset. */
  reveal(offset: number): void;
}

/** An error at an offset of `text`. It is shown for as long as the editor has that text. */
export interface Mark {
  text: string;
  offset: number;
  message: string;
}

interface Props {
  label: string;
  value: string;
  onChange(value: string): void;
  /** Ctrl-Enter. */
  onRun(): void;
  /** Ctrl-Shift-Enter. */
  onExplain?(): void;
  hint?: string;
  mark?: Mark;
  ref?: Ref<EditorHandle>;
}

/** When Chromium replaces coloured text itself, it writes a `style` attribute, which the security policy forbids. */
const typeOverSelection = EditorView.domEventHandlers({
  beforeinput(event, view) {
    const selection = getSelection();
    const range = selection?.rangeCount ? selection.getRangeAt(0) : undefined;
    if (event.inputType !== "insertText" || !event.data || !range || range.collapsed) return false;
    const { from, to } = view.state.selection.main;
    // The editor learns of a new selection a moment after the browser, and knows the part that is scrolled out of the DOM.
    const replaced =
      from < to
        ? { from, to }
        : {
            from: view.posAtDOM(range.startContainer, range.startOffset),
            to: view.posAtDOM(range.endContainer, range.endOffset),
          };
    const insert = view.state.toText(event.data);
    view.dispatch(
      insertBracket(view.state, event.data) ?? {
        changes: { ...replaced, insert },
        selection: { anchor: replaced.from + insert.length },
        userEvent: "input.type",
        scrollIntoView: true,
      },
    );
    return true;
  },
});

const catalogPart = new Compartment();

export function Editor({ label, value, onChange, onRun, onExplain, hint = "", mark, ref }: Props) {
  const parent = useRef<HTMLDivElement>(null);
  const view = useRef<EditorView>(null!);
  const changed = useEffectEvent((text: string) => text !== value && onChange(text));
  const run = useEffectEvent(() => (onRun(), true));
  const explain = useEffectEvent(() => (onExplain?.(), true));
  const tables = useCatalog().data?.tables;
  const functions = useQuery({
    queryKey: ["functions"],
    queryFn: fetchFunctions,
    staleTime: "static",
    gcTime: 600_000,
  }).data;

  useLayoutEffect(() => {
    view.current = new EditorView({
      parent: parent.current!,
      doc: value,
      extensions: [
        EditorView.cspNonce.of(document.querySelector<HTMLMetaElement>("meta[name=csp-nonce]")!.content),
        EditorView.contentAttributes.of({ "aria-label": label, tabindex: "0" }),
        EditorView.updateListener.of((update) => update.docChanged && changed(update.state.doc.toString())),
        EditorState.tabSize.of(2),
        // Tab accepts a completion, and otherwise moves the focus.
        keymap.of([
          { key: "Mod-Enter", run: (view) => (closeCompletion(view), run()) },
          { key: "Mod-Shift-Enter", run: (view) => (closeCompletion(view), explain()) },
          { key: "Tab", run: acceptCompletion },
          ...closeBracketsKeymap,
          ...defaultKeymap,
          ...historyKeymap,
        ]),
        catalogPart.of(language([], [])),
        typeOverSelection,
        lineNumbers(),
        // A link could otherwise hide a statement beyond the right edge.
        EditorView.lineWrapping,
        history(),
        bracketMatching(),
        closeBrackets(),
        autocompletion({ icons: false }),
        placeholder(hint),
        syntaxHighlighting(highlighting),
      ],
    });
    return () => view.current.destroy();
  }, []);

  useEffect(() => {
    view.current.dispatch({ effects: catalogPart.reconfigure(language(tables ?? [], functions ?? [])) });
  }, [tables, functions]);

  useLayoutEffect(() => {
    const { doc } = view.current.state;
    if (doc.toString() !== value) view.current.dispatch({ changes: { from: 0, to: doc.length, insert: value } });
  }, [value]);

  const shownMark = mark?.text === value ? mark : undefined;
  useEffect(() => {
    const { state } = view.current;
    if (!shownMark) return view.current.dispatch(setDiagnostics(state, []));
    const from = Math.max(0, Math.min(shownMark.offset, state.doc.length - 1));
    const to = Math.min(state.wordAt(from + 1)?.to ?? from + 1, state.doc.length);
    view.current.dispatch(setDiagnostics(state, [{ from, to, severity: "error", message: shownMark.message }]), {
      effects: EditorView.scrollIntoView(from),
    });
  }, [shownMark]);

  useImperativeHandle(ref, () => ({
    selection() {
      const { state } = view.current;
      const { from, to, empty } = state.selection.main;
      return empty ? { sql: state.doc.toString(), from: 0 } : { sql: state.sliceDoc(from, to), from };
    },
    cursor: () => view.current.state.selection.main.head,
    insert(text) {
      view.current.dispatch(view.current.state.replaceSelection(text));
      view.current.focus();
    },
    reveal(offset) {
      view.current.dispatch({
        selection: { anchor: Math.min(offset, view.current.state.doc.length) },
        scrollIntoView: true,
      });
      view.current.focus();
    },
  }));

  return <div ref={parent} className="editor" />;
}
