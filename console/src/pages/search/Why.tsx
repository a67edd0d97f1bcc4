// `EXPLAIN WHY` in words, for a hit or for any other row of the table.

import { useState } from "react";
import { columnAsText, type Table } from "../../api/catalog";
import { useRecords, type Statement } from "../../api/query";
import { count, cut, rounded } from "../../format";
import { containing, quoteText, tokenize } from "../../sql/text";
import { valueText } from "../../sql/values";
import { Code } from "../../ui/Code";
import { Badge, Button } from "../../ui/controls";
import { Dialog } from "../../ui/Dialog";
import { List } from "../../ui/List";
import { Loaded, Note } from "../../ui/states";
import { fieldsOf } from "./search";

export interface Explained {
  title: string;
  key: string[];
}

interface Step {
  step: string;
  expression: string | null;
  value: string | null;
  passed: boolean | null;
  rank: number | null;
}

/** What an expression of a search is about, and what its value means. The first pattern that matches counts. */
const MEANINGS: [RegExp, about: string, value?: (value: string) => string][] = [
  [/^rrf\(/, "Both rankings together", (value) => `score ${value}, from the two ranks`],
  [/^text_search_score\(/, "Ranking by words", (value) => `relevance ${value}; more is better`],
  [/^text_search\(/, "Has the words"],
  [/^st_dwithin\(/i, "Is near the place"],
  [/^st_distance\(/i, "Ranking by place", (value) => `${value} m away`],
  [/ <[-=#]> /, "Ranking by meaning", (value) => `distance ${value}; less is more similar`],
  [/^/, "Has the chosen value"],
];

function describe({ expression, value, ...step }: Step, { params = [] }: Statement) {
  const plain = (expression ?? "").replaceAll("pg_catalog.", "");
  const [, about, explain] = MEANINGS.find(([pattern]) => pattern.test(plain))!;
  const literal = (parameter: string) => quoteText(cut(valueText(params[Number(parameter.slice(1)) - 1]), 50));
  return {
    ...step,
    about: plain ? about : "Order",
    sql: tokenize(plain)
      .map(({ kind, text }) => (kind === "parameter" ? literal(text) : text))
      .join(""),
    value: explain && Number.isFinite(Number(value ?? NaN)) ? explain(rounded(Number(value))) : cut(value ?? "", 160),
  };
}

function verdict(steps: Step[]) {
  const { passed, value, rank } = steps.at(-1)!;
  if (passed) return rank ? `This row is hit number ${count(rank)}.` : "This row is a hit.";
  if (value?.startsWith("excluded")) return "This row is missing because it fails a condition.";
  if (value?.startsWith("outside"))
    return `This row matches, but it comes after the hits that are shown${rank ? `, as number ${count(rank)}` : ""}.`;
  return `This row is missing: ${value}.`;
}

function Steps({ row, search }: { row: Explained; search: Statement }) {
  const { sql, params = [] } = search;
  const key = row.key.map((_, at) => `$${params.length + at + 1}`);
  const steps = useRecords<Step>({
    sql: `EXPLAIN WHY ${key.length > 1 ? `(${key})` : key} ${sql}`,
    params: [...params, ...row.key],
  });
  return (
    <Loaded query={steps}>
      {(rows) => (
        <>
          <Note hue={rows.at(-1)!.passed ? "green" : "amber"}>{verdict(rows)}</Note>
          <List
            label="Steps"
            rows={rows.slice(0, -1).map((step) => describe(step, search))}
            empty="There are no conditions or rankings to show."
            columns={[
              {
                title: "Step",
                style: "wide",
                cell: ({ about, sql }) => (
                  <>
                    <p>
                      <b>{about}</b>
                    </p>
                    <Code sql={sql} />
                  </>
                ),
              },
              {
                title: "Passed",
                cell: ({ passed }) => <Badge hue={passed ? "green" : "red"}>{passed ? "yes" : "no"}</Badge>,
              },
              { title: "Rank", style: "number", cell: ({ rank }) => rank && count(rank) },
              { title: "This row", style: "wide", cell: ({ value }) => value },
            ]}
          />
        </>
      )}
    </Loaded>
  );
}

function RowFinder({ table, onChoose }: { table: Table; onChoose(row: Explained): void }) {
  const [text, setText] = useState("");
  const { title } = fieldsOf(table);
  const [name, key] = [columnAsText(table, title), table.key.map((column) => columnAsText(table, column))];
  const found = useRecords<Explained>({
    sql: `SELECT coalesce(left(${name}, 80), 'NULL') AS title, ARRAY[${key}] AS key FROM ${table.sql}
      WHERE $2 <> '' AND (${name} ILIKE $1 OR $2 IN (${key})) ORDER BY $2 IN (${key}) DESC, length(${name}) LIMIT 8`,
    params: [containing(text), text],
  });
  return (
    <>
      <input
        type="search"
        aria-label="Find a row"
        placeholder={`The ${title} or the key of the row that you expected`}
        value={text}
        onChange={({ target }) => setText(target.value)}
      />
      <Loaded query={found}>
        {(rows) => (
          <div className="row">
            {rows.map((row, at) => (
              <Button key={at} isSmall onClick={() => onChoose(row)}>
                <span className="ellipsis">{row.title}</span>
              </Button>
            ))}
            {text && rows.length === 0 && <span className="muted">You can read no such row.</span>}
          </div>
        )}
      </Loaded>
    </>
  );
}

/** Without a `hit`, the user finds a row first. */
export function Why({
  table,
  hit,
  search,
  onClose,
}: {
  table: Table;
  hit?: Explained;
  search: Statement;
  onClose(): void;
}) {
  const [row, setRow] = useState(hit);
  return (
    <Dialog title={row ? `${row.title} in this search` : "Why is a row missing?"} size="large" onClose={onClose}>
      {!hit && <RowFinder table={table} onChoose={setRow} />}
      {row && <Steps row={row} search={search} />}
    </Dialog>
  );
}
