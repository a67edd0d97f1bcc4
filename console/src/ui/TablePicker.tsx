import { Braces, ChartSpline, Columns3, Eye, Grid3x3, KeyRound, Radio, Table2, type LucideIcon } from "lucide-react";
import { useState } from "react";
import type { Table } from "../api/catalog";
import { go, href } from "../shell/route";

const ENGINES: Record<string, [LucideIcon, string]> = {
  document: [Braces, "documents"],
  kv: [KeyRound, "key-value"],
  columnar: [Columns3, "columnar"],
  timeseries: [ChartSpline, "time series"],
  array: [Grid3x3, "array"],
  view: [Eye, "view"],
  "materialized view": [Eye, "materialized"],
  topic: [Radio, "topic"],
};

export const engineOf = (table: Table) => ENGINES[table.engine] ?? ([Table2, "table"] as const);

/** The tables as links to `page`: a list on a wide screen, and a drop-down list on a narrow one. */
export function TablePicker({ page, tables, chosen }: { page: string; tables: Table[]; chosen: Table }) {
  const [filter, setFilter] = useState("");
  const shown = tables.filter(({ label }) => label.toLowerCase().includes(filter.toLowerCase()));
  return (
    <>
      <nav className="picker" aria-label="Tables">
        <input
          type="search"
          aria-label="Find a table"
          placeholder="Find a table"
          value={filter}
          onChange={(event) => setFilter(event.target.value)}
        />
        <ul>
          {shown.map((table) => {
            const [Icon, engine] = engineOf(table);
            return (
              <li key={table.oid}>
                <a
                  href={href(page, { table: table.sql })}
                  aria-current={table === chosen || undefined}
                  title={table.label}
                >
                  <Icon />
                  <span className="ellipsis">{table.label}</span>
                  {engine !== "table" && <small className="push">{engine}</small>}
                </a>
              </li>
            );
          })}
        </ul>
        {shown.length === 0 && <small className="muted">No table has such a name.</small>}
      </nav>
      <select
        className="picker-select"
        aria-label="Table"
        value={chosen.sql}
        onChange={(event) => go(page, { table: event.target.value })}
      >
        {tables.map(({ oid, sql, label }) => (
          <option key={oid} value={sql}>
            {label}
          </option>
        ))}
      </select>
    </>
  );
}
