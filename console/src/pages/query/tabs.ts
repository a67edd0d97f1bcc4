// The tabs of the editor and the saved queries. The browser keeps them for each user and database, and its windows share them.

import type { Statement } from "../../api/query";
import type { Session } from "../../api/session";
import { go } from "../../shell/route";
import { valueText } from "../../sql/values";
import { load, onStored, save, Store } from "../../store";
import { keyOf, mayStore, type Draft } from "./draft";

export interface Tab {
  id: string;
  name: string;
  /** Missing until the first tab is edited. That tab shows the demo's example meanwhile. */
  draft?: Draft;
}

export interface SavedQuery {
  name: string;
  draft: Draft;
}

export const EMPTY: Draft = { sql: "", params: [] };

export const workspace = new Store<{ tabs: Tab[]; active: Tab }>(undefined!);
export const savedQueries = new Store<SavedQuery[]>([]);

/** Set by `openIn`: this page runs the active tab at once. */
export const pendingRun = new Store<"query" | "plan" | undefined>(undefined);

let session: Session;

const show = (tabs: Tab[], id: string) =>
  workspace.set({ tabs, active: tabs.find((tab) => tab.id === id) ?? tabs[0]! });
const isPrivate = ({ draft }: Tab) => !!draft && !mayStore(draft);

/** Reads what the browser has stored for a session, and follows the changes of other windows. */
export function restoreWorkspace(current: Session) {
  session = current;
  const stored = () => load<Tab[]>(keyOf("tabs", session), [{ id: "first", name: "Query 1" }]);
  const readSaved = () => savedQueries.set(load(keyOf("saved", session), []));
  show(stored(), load(keyOf("tab", session), ""));
  readSaved();
  onStored(keyOf("saved", session), readSaved);
  onStored(keyOf("tabs", session), () => {
    const { tabs, active } = workspace.get();
    show(
      stored().map((tab) => tabs.find((own) => own.id === tab.id && isPrivate(own)) ?? tab),
      active.id,
    );
  });
}

function update(tabs: Tab[], id: string) {
  show(tabs, id);
  save(
    keyOf("tabs", session),
    tabs.map((tab) => (isPrivate(tab) ? { ...tab, draft: { ...tab.draft, ...EMPTY } } : tab)),
  );
  save(keyOf("tab", session), id);
}

export const selectTab = (id: string) => update(workspace.get().tabs, id);

/** Changes the active tab. */
export function editTab(part: Partial<Tab>) {
  const { tabs, active } = workspace.get();
  update(tabs.with(tabs.indexOf(active), { ...active, ...part }), active.id);
}

function newTab(others: Tab[], draft: Draft, name?: string): Tab {
  const number = Math.max(0, ...others.map(({ name }) => Number(/^Query (\d+)$/.exec(name)?.[1] ?? 0))) + 1;
  return { id: Math.random().toString(36).slice(2), name: name || `Query ${number}`, draft };
}

/** Shows a draft in the tab that has it already, or else in a new one. */
export function openTab(draft: Draft, name?: string) {
  const { tabs } = workspace.get();
  const same = draft.sql && tabs.find((tab) => JSON.stringify(tab.draft) === JSON.stringify(draft));
  if (same) return selectTab(same.id);
  const tab = newTab(tabs, draft, name);
  update([...tabs, tab], tab.id);
}

export function closeTab(id: string) {
  const { tabs, active } = workspace.get();
  const at = tabs.findIndex((tab) => tab.id === id);
  const rest = tabs.length > 1 ? tabs.toSpliced(at, 1) : [newTab([], EMPTY)];
  update(rest, active.id === id ? rest[Math.max(0, at - 1)]!.id : active.id);
}

/** Opens a statement in a tab, and runs it on `page`. */
export function openIn(
  page: "query" | "plan",
  { params = [], ...rest }: Statement & Omit<Draft, "params">,
  name?: string,
) {
  openTab({ ...rest, params: params.map((value) => (value === null ? null : valueText(value))) }, name);
  pendingRun.set(page);
  go(page);
}

/** Saves a query under a name, or deletes that query if there is no `draft`. Throws if the browser cannot store it. */
export function saveQuery(name: string, draft?: Draft) {
  const others = savedQueries.get().filter((query) => query.name !== name);
  const all = draft ? [...others, { name, draft }].sort((a, b) => a.name.localeCompare(b.name)) : others;
  if (!save(keyOf("saved", session), all)) throw new Error("the browser's storage is full or blocked");
  savedQueries.set(all);
}
