// The Search page: words, a vector and a place in one statement, with facets and the reasons for each hit.

import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { CircleHelp, Funnel, Search, Sparkles } from "lucide-react";
import { useMemo, useState } from "react";
import { chooseTable, useCatalog, type Table } from "../../api/catalog";
import type { Value } from "../../api/json";
import { query, records, useRecords, type Statement } from "../../api/query";
import { count, plural } from "../../format";
import { go, useRoute } from "../../shell/route";
import { parseGeometry } from "../../sql/geometry";
import { quoteName } from "../../sql/text";
import { valueSummary } from "../../sql/values";
import { Code } from "../../ui/Code";
import { Badge, Button, Card, Chip, Choice, PageHead } from "../../ui/controls";
import { Dialog } from "../../ui/Dialog";
import { List } from "../../ui/List";
import { Empty, Loaded } from "../../ui/states";
import WorldMap from "../../ui/WorldMap";
import { openIn } from "../query/draft";
import { fieldsOf, MARK_END, MARK_START, searchStatement, type Criteria } from "./search";
import "./search.css";

const [HITS, HITS_MAX] = [20, 100];
const RADII = [10, 50, 250, 500, 1000, 1500, 5000];

type Hit = {
  "#title": string | null;
  "#texts": (string | null)[];
  "#key": string[];
  "#place": string | null;
  "#vector": string | null;
  "#total": number;
} & Record<`#facet${number}`, { value: Value; count: number }[] | null>;

const titleOf = (hit: Hit) => (hit["#title"] ?? "NULL").replaceAll(MARK_START, "").replaceAll(MARK_END, "");
const Marked = ({ text }: { text: string }) =>
  text
    .split(new RegExp(`[${MARK_START}${MARK_END}]`))
    .map((part, at) => (at % 2 ? <mark key={at}>{part}</mark> : part));

export default function SearchPage() {
  const catalog = useCatalog();
  const tables =
    catalog.data?.tables.filter((table) => {
      const { texts, vector, place } = fieldsOf(table);
      return texts.length > 0 || vector || place;
    }) ?? [];
  const table = chooseTable(tables, useRoute().params.get("table"));
  return (
    <>
      <PageHead title="Search">
        {table && (
          <Choice
            label="in"
            options={tables.map(({ label }) => label)}
            value={tables.indexOf(table)}
            onChange={(at) => go("search", { table: tables[at]!.sql })}
          />
        )}
      </PageHead>
      <Loaded query={catalog}>
        {() =>
          table ? (
            <TableSearch key={table.oid} table={table} />
          ) : (
            <Empty
              icon={Search}
              title="No table can be searched yet"
              example="CREATE INDEX ON notes USING fulltext (body)"
            >
              It needs a full-text index, a vector column or a geography column.
            </Empty>
          )
        }
      </Loaded>
    </>
  );
}

/** The columns that have few distinct values in the table's first rows. */
async function chooseFacets(table: Table): Promise<string[]> {
  const names = fieldsOf(table).facetable;
  if (names.length === 0) return [];
  const quoted = names.map(quoteName);
  const sql = `SELECT ${quoted.map((name) => `count(DISTINCT ${name})`).join(", ")}, count(*) FROM (SELECT ${quoted.join(", ")} FROM ${table.sql} LIMIT 500) s`;
  const counts = (await query({ sql })).rows[0] as number[];
  return names.filter((_, at) => counts[at]! > 1 && counts[at]! <= counts.at(-1)! * 0.6).slice(0, 3);
}

function TableSearch({ table }: { table: Table }) {
  const fields = fieldsOf(table);
  const [criteria, setCriteria] = useState<Criteria>({ words: "", facets: [], limit: HITS });
  const [words, setWords] = useState("");
  const [explained, setExplained] = useState<Hit>();
  const change = (part: Partial<Criteria>) => setCriteria({ ...criteria, limit: HITS, ...part });
  const { vector, circle } = criteria;
  const result = useQuery({
    queryKey: ["search", table.oid, searchStatement(table, criteria)],
    placeholderData: keepPreviousData,
    async queryFn({ signal, client }) {
      const facets = await client.fetchQuery({
        queryKey: ["facets", table.oid],
        queryFn: () => chooseFacets(table),
        staleTime: 60_000,
      });
      return { facets, hits: records<Hit>(await query(searchStatement(table, criteria, facets), signal)) };
    },
  });
  const { hits, facets = [] } = result.data ?? {};
  const shapes = useMemo(
    () =>
      (hits ?? []).flatMap((hit) => {
        const geometry = parseGeometry(hit["#place"] ?? "");
        return geometry ? [{ geometry, label: titleOf(hit) }] : [];
      }),
    [hits],
  );
  const pick = (longitude: number, latitude: number) =>
    change({
      circle: {
        longitude: Number(longitude.toFixed(3)),
        latitude: Number(latitude.toFixed(3)),
        kilometres: circle?.kilometres ?? 1000,
      },
    });
  const onEnter = (use: (text: string) => void) => (event: React.KeyboardEvent<HTMLInputElement>) => {
    if (event.key === "Enter" && event.currentTarget.value) (event.preventDefault(), use(event.currentTarget.value));
  };
  const total = hits?.[0]?.["#total"] ?? 0;

  return (
    <div className="page-body">
      <form className="row" role="search" onSubmit={(event) => (event.preventDefault(), change({ words }))}>
        {fields.texts.length > 0 && (
          <>
            <input
              className="search-words"
              type="search"
              aria-label="Words"
              placeholder={`Words in ${fields.texts.join(", ")}`}
              value={words}
              onChange={(event) => setWords(event.target.value)}
            />
            <Button type="submit" variant="primary" icon={Search} isBusy={result.isFetching}>
              Search
            </Button>
          </>
        )}
        {fields.vector && (
          <input
            className="search-near"
            aria-label="Vector"
            placeholder="Similar to [0.1, 0.7, …]"
            onKeyDown={onEnter((text) => change({ vector: { label: "the given vector", text } }))}
          />
        )}
        {fields.place && (
          <input
            className="search-near"
            aria-label="Longitude and latitude"
            placeholder="Near longitude, latitude"
            onKeyDown={onEnter((text) => {
              const [x, y] = text.split(/[ ,]+/).map(Number);
              if (Number.isFinite(x! + y!)) pick(x!, y!);
            })}
          />
        )}
      </form>
      {(vector || circle || criteria.facets.length > 0) && (
        <div className="row">
          {vector && <Chip text={`similar to ${vector.label}`} onRemove={() => change({ vector: undefined })} />}
          {criteria.facets.map(({ column, value }, at) => (
            <Chip
              key={at}
              text={`${column}: ${valueSummary(value)}`}
              onRemove={() => change({ facets: criteria.facets.toSpliced(at, 1) })}
            />
          ))}
          {circle && (
            <Chip
              text={`near ${circle.longitude}, ${circle.latitude}`}
              onRemove={() => change({ circle: undefined })}
            />
          )}
          {circle && (
            <Choice
              label="within"
              options={RADII.map((km) => `${count(km)} km`)}
              value={RADII.indexOf(circle.kilometres)}
              onChange={(at) => change({ circle: { ...circle, kilometres: RADII[at]! } })}
            />
          )}
        </div>
      )}
      <div className="search">
        <Card
          title={<span role="status">{hits ? plural(total, "match", "matches") : "Matches"}</span>}
          aside={
            <>
              <Button variant="ghost" isSmall onClick={() => openIn("query", searchStatement(table, criteria))}>
                Open as SQL
              </Button>
              <Button
                variant="ghost"
                isSmall
                icon={Funnel}
                onClick={() => openIn("plan", searchStatement(table, criteria))}
              >
                Show the plan
              </Button>
            </>
          }
        >
          <Loaded query={result}>
            {({ hits }) =>
              hits.length === 0 ? (
                <Empty icon={Search} title="Nothing matches">
                  Try other words, or remove a condition.
                </Empty>
              ) : (
                <ol>
                  {hits.map((hit, at) => (
                    <li key={at} className="hit">
                      <div className="row">
                        <b>
                          <Marked text={hit["#title"] ?? "NULL"} />
                        </b>
                        <span className="push">
                          {hit["#vector"] && (
                            <Button
                              variant="ghost"
                              isSmall
                              icon={Sparkles}
                              onClick={() => change({ vector: { label: titleOf(hit), text: hit["#vector"]! } })}
                            >
                              Similar
                            </Button>
                          )}
                          {table.key.length > 0 && (
                            <Button variant="ghost" isSmall icon={CircleHelp} onClick={() => setExplained(hit)}>
                              Why?
                            </Button>
                          )}
                        </span>
                      </div>
                      {hit["#texts"].map(
                        (text, at) =>
                          text && (
                            <p key={at} className={at ? "muted" : undefined}>
                              <Marked text={text} />
                            </p>
                          ),
                      )}
                    </li>
                  ))}
                  {hits.length < Math.min(total, HITS_MAX) && (
                    <li className="hit">
                      <Button onClick={() => change({ limit: criteria.limit + HITS })}>Show more</Button>
                    </li>
                  )}
                </ol>
              )
            }
          </Loaded>
        </Card>
        <div className="stack">
          {fields.place && (
            <Card title="Place" aside={<small>Click to search near a point</small>}>
              <WorldMap shapes={shapes} circle={circle} onPick={pick} />
            </Card>
          )}
          {facets.map(
            (column, at) =>
              hits?.[0] && (
                <Card key={column} title={column}>
                  <div className="facet">
                    {hits[0][`#facet${at}`]?.map(({ value, count: rows }, at) => (
                      <button
                        key={at}
                        onClick={() =>
                          change({
                            facets: [
                              ...criteria.facets.filter((other) => other.column !== column || other.value !== value),
                              { column, value },
                            ],
                          })
                        }
                      >
                        <span className="ellipsis">{valueSummary(value)}</span>
                        <span className="muted">{count(rows)}</span>
                      </button>
                    ))}
                  </div>
                </Card>
              ),
          )}
        </div>
      </div>
      {explained && (
        <Why hit={explained} search={searchStatement(table, criteria)} onClose={() => setExplained(undefined)} />
      )}
    </div>
  );
}

function Why({ hit, search: { sql, params = [] }, onClose }: { hit: Hit; search: Statement; onClose(): void }) {
  const key = hit["#key"].map((_, at) => `$${params.length + at + 1}`);
  const steps = useRecords<{
    step: string;
    expression: string | null;
    value: string | null;
    passed: boolean | null;
    rank: number | null;
  }>({
    sql: `EXPLAIN WHY ${key.length > 1 ? `(${key})` : key} ${sql}`,
    params: [...params, ...hit["#key"]],
  });
  return (
    <Dialog title={`Why ${titleOf(hit)} matches`} size="large" onClose={onClose}>
      <Loaded query={steps}>
        {(rows) => (
          <List
            label="Steps"
            rows={rows}
            columns={[
              { title: "Step", cell: ({ step }) => step },
              {
                title: "Passed",
                cell: ({ passed }) => (
                  <Badge hue={passed ? "green" : "red"}>{passed === null ? "NULL" : passed ? "yes" : "no"}</Badge>
                ),
              },
              { title: "Rank", style: "number", cell: ({ rank }) => rank },
              { title: "Expression", style: "wide", cell: ({ expression }) => <Code sql={expression ?? ""} /> },
              { title: "Value", style: "wide", cell: ({ value }) => value && valueSummary(value) },
            ]}
          />
        )}
      </Loaded>
    </Dialog>
  );
}
