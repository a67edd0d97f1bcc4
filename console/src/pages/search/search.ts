// Builds the statement of a search from its words, vector, place and facets.

import { columnAsText, readable, shortName, type Table, type TableColumn } from "../../api/catalog";
import { Parameters, quoteName, significant } from "../../sql/text";
import { kindOf } from "../../sql/values";
import { isVector, type Criteria } from "./criteria";

/** Characters for private use mark highlights, so that a text needs no escaping. */
export const [MARK_START, MARK_END] = ["\uE000", "\uE001"];

/** Whether a column is the text of an embedded vector, or a part of it. */
function isEmbedded(name: string, vector?: TableColumn) {
  const { source, isExpression } = vector?.embedding ?? {};
  return isExpression
    ? significant(source!).some(({ text }) => [name, quoteName(name)].includes(text))
    : name === source;
}

/** The columns by which a table can be searched. */
export function fieldsOf(table: Table) {
  const columns = readable(table);
  const ofKind = (...kinds: string[]) => columns.filter(({ type }) => kinds.includes(kindOf(type)));
  const texts = table.indexes.find(({ method }) => method === "fulltext")?.columns ?? [];
  const indexOf = (column?: string) =>
    table.indexes.find(({ method, columns }) => method === "hnsw" && columns[0] === column);
  // A vector with a model is preferred, because words can search it. Then one with an index is.
  const weight = ({ name, embedding }: TableColumn) => (embedding ? 2 : 0) + (indexOf(name) ? 1 : 0);
  const [vector] = ofKind("vector").sort((a, b) => weight(b) - weight(a));
  const index = indexOf(vector?.name);
  return {
    texts,
    /** The texts that a hit shows. */
    shown: texts.length > 0 ? texts : columns.map(({ name }) => name).filter((name) => isEmbedded(name, vector)),
    vector: vector?.name,
    model: vector?.embedding?.model,
    operator: /_l2_ops/.test(index?.definition ?? "") ? "<->" : /_ip_ops/.test(index?.definition ?? "") ? "<#>" : "<=>",
    place: columns.find(({ type }) => type.startsWith("geography"))?.name,
    title: (columns.find(({ name }) => /^(name|title)$/i.test(name)) ?? ofKind("text")[0] ?? columns[0]!).name,
    facetable: ofKind("text", "boolean", "array")
      .map(({ name }) => name)
      .filter((name) => !texts.includes(name))
      .slice(0, 20),
  };
}

/** Whether the words also rank by meaning. Then a hit need not have them. */
export function isHybrid(table: Table, { words, isWordsOnly, similar, like }: Criteria) {
  const { model, texts } = fieldsOf(table);
  return Boolean(model && words.trim() && !similar.trim() && !like && !(isWordsOnly && texts.length > 0));
}

/** A phrase starts a word and is closed. Any other quote, as in `27"`, is skipped. */
const TERM = /(?<![\p{L}\d])-?"[^"]+"|[^\s"]+/gu;

/** Returns a question without its stray quotes, and the part that every hit must satisfy: its phrases and `-words`. */
function parseQuestion(words: string) {
  const terms = words.match(TERM) ?? [];
  const isOr = (term = "") => term.toLowerCase() === "or";
  const groups: string[][] = [];
  terms.forEach((term, at) => {
    if (isOr(term)) return;
    if (isOr(terms[at - 1]) && groups.length > 0) groups.at(-1)!.push(term);
    else groups.push([term]);
  });
  const required = groups.filter((alternatives) => alternatives.every((term) => /^(-?"|-\p{L})/u.test(term)));
  return { ranked: terms.join(" "), required: required.map((alternatives) => alternatives.join(" or ")).join(" ") };
}

/** With `facets`, the statement has the columns that the page draws. Without, it is the plain search. */
export function searchStatement(table: Table, criteria: Criteria, facets?: string[]) {
  const { words, similar, like, circle: near, facets: chosen, limit } = criteria;
  const fields = fieldsOf(table);
  const { add, equal, values } = new Parameters();
  const name = quoteName(table.name);
  const circle = fields.place ? near : undefined;
  const { ranked, required } = isHybrid(table, criteria) ? parseQuestion(words) : { ranked: words, required: words };
  const text = fields.texts.length > 0 && ranked.trim() && add(ranked);
  const conditions = chosen.map(([column, value]) => {
    const isArray = table.columns.some(({ name, type }) => name === column && kindOf(type) === "array");
    return value === null
      ? `${quoteName(column)} IS NULL`
      : isArray
        ? `${add(value)} = ANY (${quoteName(column)})`
        : `${quoteName(column)} = ${add(value)}`;
  });
  const centre = circle && `ST_Point(${circle.longitude}, ${circle.latitude})`;
  const meaning = isHybrid(table, criteria) ? words : similar;
  if (text && required) conditions.unshift(`text_search(${name}, ${required === ranked ? text : add(required)})`);
  if (circle) conditions.push(`ST_DWithin(${quoteName(fields.place!)}, ${centre}, ${circle.kilometres * 1000})`);
  const score = text && `text_search_score(${name}, ${text})`;
  function target(column: string) {
    if (like && table.key.length > 0)
      return `(SELECT ${column} FROM ${table.sql} WHERE ${equal(table.key, like.slice(1))})`;
    if (isVector(meaning)) return add(meaning);
    return meaning.trim() && fields.model && `embed(${add(fields.model)}, ${add(meaning)})`;
  }
  const vector = fields.vector && target(quoteName(fields.vector));
  const distance = vector && `${quoteName(fields.vector!)} ${fields.operator} ${vector}`;
  const order =
    score && distance
      ? `rrf(${distance}, ${score}) DESC`
      : distance || (score && `${score} DESC`) || (circle && `ST_Distance(${quoteName(fields.place!)}, ${centre})`);
  const marked = (column: string) =>
    text && fields.texts.includes(column)
      ? `text_search_highlight(${quoteName(column)}, ${text}, '${MARK_START}', '${MARK_END}', 32)`
      : `left(${columnAsText(table, column)}, 220) || CASE WHEN length(${columnAsText(table, column)}) > 220 THEN '…' ELSE '' END`;
  const list = !facets
    ? [...new Set([...table.key, fields.title, ...fields.shown])].map(quoteName)
    : [
        `${marked(fields.title)} AS "#title"`,
        `ARRAY[${fields.shown
          .filter((column) => column !== fields.title)
          .map(marked)
          .join(", ")}]::text[] AS "#texts"`,
        `ARRAY[${table.key.map((column) => columnAsText(table, column)).join(", ")}]::text[] AS "#key"`,
        `${fields.place ? quoteName(fields.place) : "NULL"} AS "#place"`,
        `${fields.vector ? `${quoteName(fields.vector)}::text` : "NULL"} AS "#vector"`,
        `count(*) OVER () AS "#total"`,
        ...facets.map((column, at) => `facet(${quoteName(column)}, 6) OVER () AS "#facet${at}"`),
      ];
  const clauses = [
    `SELECT ${list.join(", ")}`,
    `FROM ${facets ? table.sql : shortName(table)}`,
    conditions.length > 0 && `WHERE ${conditions.join("\n  AND ")}`,
    order && `ORDER BY ${order}`,
    `LIMIT ${limit}`,
  ];
  return { sql: clauses.filter(Boolean).join("\n"), params: values };
}
