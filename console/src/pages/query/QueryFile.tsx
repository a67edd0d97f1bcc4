// Exports the saved queries to a file, and imports such a file. A team keeps it in its repository.

import { useMutation } from "@tanstack/react-query";
import { Download, Upload } from "lucide-react";
import { useRef } from "react";
import { useSession, type Session } from "../../api/session";
import { isTextList } from "../../shell/route";
import { useStore } from "../../store";
import { Button } from "../../ui/controls";
import { saveFile } from "../../ui/download";
import { ErrorNote } from "../../ui/states";
import { mayStore, remember } from "./draft";
import { savedQueries, saveQuery, type SavedQuery } from "./tabs";

const QUERIES_MAX = 1000;

/** A query in the file. It has no rights, such as the user whom it runs as. */
const entryOf = ({ name, draft: { sql, params, chart } }: SavedQuery) => ({ name, sql, params, chart });

/** Anybody can write the file, so its queries can only read, like those of links. */
function parse(text: string): SavedQuery[] {
  const entries: unknown = JSON.parse(text);
  if (!Array.isArray(entries) || entries.length > QUERIES_MAX)
    throw new Error(`the file must be a list of at most ${QUERIES_MAX} queries`);
  return entries.map((entry, at) => {
    const { name, sql, params = [], chart } = entry ?? {};
    if (typeof name !== "string" || !name.trim() || typeof sql !== "string" || !isTextList(params))
      throw new Error(`entry ${at + 1} of the file is not a saved query`);
    const draft = { sql, params, chart, readOnly: "link" as const };
    if (!mayStore(draft)) throw new Error(`the query "${name}" is too long or may hold a credential`);
    return { name, draft };
  });
}

/** A query replaces a different one of the same name, which goes into the history. */
function add(session: Session, query: SavedQuery) {
  const old = savedQueries.get().find(({ name }) => name === query.name);
  if (old && JSON.stringify(entryOf(old)) === JSON.stringify(entryOf(query))) return;
  if (old) remember(session, old.draft, `replaced query ${old.name}`);
  saveQuery(query.name, query.draft);
}

export function QueryFile() {
  const session = useSession();
  const saved = useStore(savedQueries);
  const input = useRef<HTMLInputElement>(null);
  const importing = useMutation({
    mutationFn: async (file: File) => parse(await file.text()).forEach((query) => add(session, query)),
  });
  const exportAll = () => saveFile(new Blob([JSON.stringify(saved.map(entryOf), null, 2), "\n"]), "queries.json");
  return (
    <>
      <div className="query-file">
        <Button variant="ghost" isSmall icon={Upload} label="Import queries" onClick={() => input.current!.click()}>
          Import
        </Button>
        <Button
          variant="ghost"
          isSmall
          icon={Download}
          label="Export queries"
          disabled={!saved.length}
          onClick={exportAll}
        >
          Export
        </Button>
        <input
          ref={input}
          type="file"
          accept=".json"
          hidden
          onChange={({ target }) => {
            if (target.files?.[0]) importing.mutate(target.files[0]);
            target.value = "";
          }}
        />
      </div>
      <ErrorNote error={importing.error} />
    </>
  );
}
