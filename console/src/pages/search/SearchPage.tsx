// The Search page: words, a vector and a place in one statement, with facets and the reasons for each hit.

import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { CircleHelp, Funnel, Search, Sparkles } from "lucide-react";
import { useEffect, useMemo, useState } from "react";
import { chooseTable, useCatalog, type Table } from "../../api/catalog";
import { problemOf } from "../../api/http";
import type { Value } from "../../api/json";
import { query, records } from "../../api/query";
import { count, plural } from "../../format";
import { go, href, useRoute } from "../../shell/route";
import { ShareButton } from "../../shell/ShareButton";
import { parseGeometry } from "../../sql/geometry";
import { quoteName } from "../../sql/text";
import { valueSummary, valueText } from "../../sql/values";
import { Button, Card, Chip, Choice, PageHead } from "../../ui/controls";
import { CheckField } from "../../ui/fields";
import { DialogButton } from "../../ui/StatementDialog";
import { Empty, Loaded, Note } from "../../ui/states";
import WorldMap from "../../ui/WorldMap";
import { openIn } from "../query/tabs";
import { criteriaOf, HITS, HITS_MAX, isVector, paramsOf, type Criteria } from "./criteria";
import { fieldsOf, isHybrid, MARK_END, MARK_START, searchStatement } from "./search";
import { Suggestion } from "./Suggestion";
import { Why, type Explained } from "./Why";
import "./search.css";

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
  const name = useRoute().params.get("table");
  const table = chooseTable(tables, name);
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
        <span className="push" />
        <ShareButton page="search" params={{ table: name ?? table?.sql }} />
      </PageHead>
      <Loaded query={catalog}>
        {() =>
          table && name !== null && table.sql !== name ? (
            <Empty
              icon={Search}
              title={`There is no table ${name} that you can search`}
              actions={<Button onClick={() => go("search")}>Search {table.label}</Button>}
            />
          ) : table ? (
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
  const address = useRoute().params.toString();
  const criteria = useMemo(() => criteriaOf(new URLSearchParams(address)), [address]);
  const [words, setWords] = useState(criteria.words);
  const [similar, setSimilar] = useState(criteria.similar);
  useEffect(() => setWords(criteria.words), [criteria.words]);
  useEffect(() => setSimilar(criteria.similar), [criteria.similar]);
  const [explained, setExplained] = useState<Explained>();
  const change = (part: Partial<Criteria>) =>
    go("search", { table: table.sql, ...paramsOf({ ...criteria, limit: HITS, ...part }) });
  const { like, circle } = criteria;
  const byWords = { ...criteria, isWordsOnly: true };
  const findSimilar = (hit: Hit) =>
    change(table.key.length > 0 ? { like: [titleOf(hit), ...hit["#key"]], similar: "" } : { similar: hit["#vector"]! });
  const narrow = (column: string, value: string | null) =>
    change({
      facets: [...criteria.facets.filter((other) => other[0] !== column || other[1] !== value), [column, value]],
    });
  const result = useQuery({
    queryKey: ["search", table.oid, searchStatement(table, criteria)],
    placeholderData: keepPreviousData,
    async queryFn({ signal, client }) {
      const facets = await client.fetchQuery({
        queryKey: ["facets", table.oid],
        queryFn: () => chooseFacets(table),
        staleTime: 60_000,
      });
      const find = async (asked: Criteria) => records<Hit>(await query(searchStatement(table, asked, facets), signal));
      try {
        return { facets, hits: await find(criteria) };
      } catch (error) {
        // The model may be down, or the role may not use it.
        if (signal.aborted || !isHybrid(table, criteria) || isHybrid(table, byWords)) throw error;
        return { facets, hits: await find(byWords), modelProblem: problemOf(error) };
      }
    },
  });
  const { hits, facets = [], modelProblem } = result.data ?? {};
  const used = modelProblem ? byWords : criteria;
  const search = searchStatement(table, used);
  const open = (page: "query" | "plan") =>
    openIn(page, { ...search, readOnly: "generated" }, `Search in ${table.label}`);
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
  const isRanked = isHybrid(table, used) && total > 0;
  const found = isRanked ? `${plural(total, "row", "rows")}, best first` : plural(total, "match", "matches");
  const suggestion = fields.texts.length > 0 && (
    <Suggestion table={table} words={criteria.words} onChoose={(words) => change({ words })} />
  );

  return (
    <div className="page-body">
      <form
        className="row"
        role="search"
        onSubmit={(event) => (event.preventDefault(), change({ words, similar, like: similar ? undefined : like }))}
      >
        {(fields.texts.length > 0 || fields.model) && (
          <input
            className="search-words"
            type="search"
            aria-label="Words"
            placeholder={
              fields.model && !criteria.isWordsOnly ? "Ask in your own words" : `Words in ${fields.texts.join(", ")}`
            }
            value={words}
            onChange={({ target }) => (setWords(target.value), target.value || change({ words: "" }))}
          />
        )}
        {fields.model && fields.texts.length > 0 && (
          <CheckField
            label="Words only"
            value={criteria.isWordsOnly}
            onChange={(isWordsOnly) => change({ words, isWordsOnly })}
          />
        )}
        {fields.vector && (!fields.model || criteria.similar) && (
          <input
            className="search-near"
            type="search"
            aria-label="Similar to"
            placeholder="Similar to [0.1, 0.7, …]"
            value={similar}
            onChange={({ target }) => (setSimilar(target.value), target.value || change({ similar: "" }))}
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
        {(fields.texts.length > 0 || fields.vector) && (
          <Button type="submit" variant="primary" icon={Search}>
            Search
          </Button>
        )}
      </form>
      {modelProblem && (
        <Note hue="amber">Only the words were searched. The search by meaning failed: {modelProblem.message}.</Note>
      )}
      {criteria.similar.trim() && !isVector(criteria.similar) && !fields.model && (
        <Note hue="amber">
          The words in “Similar to” are not used, because no model computes the vectors of this table. Enter a vector,
          press Similar on a hit, or <a href={href("schema", { tab: "Models" })}>embed a column</a>.
        </Note>
      )}
      {(like || circle || criteria.facets.length > 0) && (
        <div className="row">
          {like && <Chip text={`similar to ${like[0]}`} onRemove={() => change({ like: undefined })} />}
          {criteria.facets.map(([column, value], at) => (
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
      <div className="search" aria-busy={result.isPlaceholderData}>
        <Card
          title={<span role="status">{hits ? found : "Matches"}</span>}
          aside={
            <>
              {isRanked && suggestion}
              {table.key.length > 0 && (
                <DialogButton
                  variant="ghost"
                  isSmall
                  icon={CircleHelp}
                  dialog={(onClose) => <Why table={table} search={search} onClose={onClose} />}
                >
                  Missing a row?
                </DialogButton>
              )}
              <Button variant="ghost" isSmall onClick={() => open("query")}>
                Open as SQL
              </Button>
              <Button variant="ghost" isSmall icon={Funnel} onClick={() => open("plan")}>
                Show the plan
              </Button>
            </>
          }
        >
          <Loaded query={result}>
            {({ hits }) =>
              hits.length === 0 ? (
                <Empty icon={Search} title="Nothing matches" actions={suggestion}>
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
                            <Button variant="ghost" isSmall icon={Sparkles} onClick={() => findSimilar(hit)}>
                              Similar
                            </Button>
                          )}
                          {table.key.length > 0 && (
                            <Button
                              variant="ghost"
                              isSmall
                              icon={CircleHelp}
                              onClick={() => setExplained({ title: titleOf(hit), key: hit["#key"] })}
                            >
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
                      <button key={at} onClick={() => narrow(column, value === null ? null : valueText(value))}>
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
      {explained && <Why table={table} hit={explained} search={search} onClose={() => setExplained(undefined)} />}
    </div>
  );
}
