// The lists beside the editor: saved queries, and tables with their columns.

import { Bookmark, ChevronDown, ChevronRight, Play, Trash2 } from "lucide-react";
import { useState } from "react";
import { readable, shortName, useCatalog, type Table } from "../../api/catalog";
import type { Identity } from "../../api/identity";
import { useSession } from "../../api/session";
import { quoteName } from "../../sql/text";
import { useStore } from "../../store";
import { Button } from "../../ui/controls";
import { remember } from "./draft";
import { QueryFile } from "./QueryFile";
import { openIn, openTab, savedQueries, saveQuery } from "./tabs";

interface Props {
  /** The user as whom the rows of a table are shown. */
  runAs?: Identity;
  /** Puts a name into the editor. */
  onInsert(text: string): void;
  /** Called after a tab was opened. */
  onOpened(): void;
}

export function Library(props: Props) {
  const session = useSession();
  const [filter, setFilter] = useState("");
  const matches = (name: string) => name.toLowerCase().includes(filter.toLowerCase());
  const saved = useStore(savedQueries).filter(({ name }) => matches(name));
  const tables = useCatalog().data?.tables.filter(
    ({ label, columns }) => matches(label) || columns.some(({ name }) => matches(name)),
  );
  return (
    <div className="library">
      <input
        type="search"
        aria-label="Find a query, a table or a column"
        placeholder="Find"
        value={filter}
        onChange={(event) => setFilter(event.target.value)}
      />
      <h2>Saved queries</h2>
      {saved.length === 0 && <small className="muted">{filter ? "None matches." : "None yet."}</small>}
      {saved.map(({ name, draft }) => (
        <div key={name} className="entry">
          <button onClick={() => (openTab(draft, name), props.onOpened())}>
            <Bookmark />
            <span className="ellipsis">{name}</span>
          </button>
          <Button
            variant="ghost"
            isSmall
            icon={Trash2}
            label={`Delete ${name}`}
            onClick={() => (remember(session, draft, `deleted query ${name}`), saveQuery(name))}
          />
        </div>
      ))}
      <QueryFile />
      <h2>Tables</h2>
      {tables?.length === 0 && <small className="muted">{filter ? "None matches." : "None yet."}</small>}
      {tables?.map((table) => (
        <TableEntry key={table.oid} table={table} {...props} />
      ))}
    </div>
  );
}

function TableEntry({ table, runAs, onInsert, onOpened }: Props & { table: Table }) {
  const [isOpen, setIsOpen] = useState(false);
  const list = table.may.select
    ? "*"
    : readable(table)
        .map(({ name }) => quoteName(name))
        .join(", ");
  const preview = { sql: `SELECT ${list} FROM ${shortName(table)} LIMIT 100`, runAs, readOnly: "generated" as const };
  return (
    <>
      <div className="entry">
        <button
          aria-expanded={isOpen}
          title={table.label}
          onClick={() => setIsOpen(!isOpen)}
          onDoubleClick={() => onInsert(shortName(table))}
        >
          {isOpen ? <ChevronDown /> : <ChevronRight />}
          <span className="ellipsis">{table.label}</span>
        </button>
        <Button
          variant="ghost"
          isSmall
          icon={Play}
          label={`Show rows of ${table.label}`}
          onClick={() => (openIn("query", preview, table.label), onOpened())}
        />
      </div>
      {isOpen &&
        readable(table).map(({ name, type }) => (
          <div key={name} className="entry column">
            <button title={`Insert ${name}`} onClick={() => onInsert(quoteName(name))}>
              <span className="ellipsis">{name}</span>
              <small className="ellipsis muted">{type}</small>
            </button>
          </div>
        ))}
    </>
  );
}
