// SQL as text: tokens, the statements of a script, and quoting.

import type { Value } from "../api/json";

export interface Token {
  kind: "space" | "comment" | "string" | "name" | "word" | "parameter" | "number" | "symbol";
  text: string;
  from: number;
}

const PATTERNS: [Token["kind"], RegExp][] = [
  ["space", /\s+/y],
  ["comment", /--.*/y],
  ["string", /[eE]'(?:[^'\\]+|\\[^]|'')*'?|'(?:[^']+|'')*'?/y],
  ["string", /(\$(?:[\p{L}_][\p{L}\d_]*)?\$)[^]*?(?:\1|$)/uy],
  ["name", /"(?:[^"]+|"")*"?/y],
  ["parameter", /\$\d+/y],
  ["number", /\d+(?:\.\d+)?(?:e[+-]?\d+)?/iy],
  ["word", /[\p{L}_][\p{L}\d_$]*/uy],
];
/** Inside `{…}` a double-quoted text has JSON's escapes. */
const JSON_STRING: [Token["kind"], RegExp] = ["string", /"(?:[^"\\]+|\\[^])*"?/y];

function blockComment(sql: string, from: number): string {
  const marks = /\/\*|\*\//g;
  marks.lastIndex = from;
  for (let depth = 0, mark; (mark = marks.exec(sql));) {
    depth += mark[0] === "/*" ? 1 : -1;
    if (depth === 0) return sql.slice(from, marks.lastIndex);
  }
  return sql.slice(from);
}

function tokenAt(sql: string, from: number, isInObject: boolean): Token {
  if (sql.startsWith("/*", from)) return { kind: "comment", text: blockComment(sql, from), from };
  for (const [kind, pattern] of isInObject ? [JSON_STRING, ...PATTERNS] : PATTERNS) {
    pattern.lastIndex = from;
    const match = pattern.exec(sql);
    if (match) return { kind, text: match[0], from };
  }
  return { kind: "symbol", text: String.fromCodePoint(sql.codePointAt(from)!), from };
}

/** All tokens, whose texts add up to `sql`. An open quote or comment runs to the end. */
export function tokenize(sql: string): Token[] {
  const tokens = [];
  for (let from = 0, braces = 0; from < sql.length;) {
    const token = tokenAt(sql, from, braces > 0);
    braces += Number(token.text === "{") - Number(token.text === "}");
    from += token.text.length;
    tokens.push(token);
  }
  return tokens;
}

export const significant = (sql: string) => tokenize(sql).filter(({ kind }) => kind !== "space" && kind !== "comment");

/** A statement of a script. `from` is its offset there, in UTF-16 units. */
export interface Span {
  sql: string;
  from: number;
}

/** Splits at semicolons, except in parentheses and in `BEGIN ATOMIC … END`. */
export function splitStatements(script: string): Span[] {
  const spans: Span[] = [];
  let [first, last]: (Token | undefined)[] = [];
  let [parentheses, blocks] = [0, 0];
  const finish = () => {
    if (first && last) spans.push({ sql: script.slice(first.from, last.from + last.text.length), from: first.from });
    first = last = undefined;
  };
  for (const token of significant(script)) {
    const text = token.text.toUpperCase();
    if (text === ";" && parentheses <= 0 && blocks === 0) {
      finish();
      continue;
    }
    parentheses += Number(text === "(") - Number(text === ")");
    if (text === "ATOMIC" && last?.text.toUpperCase() === "BEGIN") blocks++;
    else if (blocks > 0) blocks += Number(text === "CASE") - Number(text === "END");
    first ??= token;
    last = token;
  }
  finish();
  return spans;
}

const PARAMETERS_MAX = 100;

/** The highest `$n` of the statements. In the definition of a routine or a prepared statement, `$n` is its own argument. */
export function parameterCount(script: string): number {
  const statements = splitStatements(script).filter(
    ({ sql }) => !/^(prepare|create\s+(or\s+replace\s+)?(function|procedure))\b/i.test(sql),
  );
  const tokens = statements.flatMap(({ sql }) => significant(sql)).filter(({ kind }) => kind === "parameter");
  return Math.min(
    PARAMETERS_MAX,
    tokens.reduce((highest, { text }) => Math.max(highest, Number(text.slice(1))), 0),
  );
}

/** Words that cannot be a name without quotes everywhere. */
const RESERVED = new Set(
  `all analyse analyze and any array as asc asymmetric authorization between binary both by case cast check collate collation
  column concurrently constraint create cross current_catalog current_date current_role current_schema current_time
  current_timestamp current_user default deferrable delete desc distinct do else end except exists explain false fetch for foreign
  freeze from full grant graph_table group having ilike in initially inner insert intersect interval into is isnull join lateral
  leading left like limit live localtime localtimestamp match natural not notnull null offset on only or order outer over overlaps
  placing primary references returning right select session_user set similar some stream symmetric table tablesample then to top
  topic trailing true union unique unset update user using values variadic verbose when where window with`.split(/\s+/),
);

export const isKeyword = (word: string) => RESERVED.has(word.toLowerCase());

export const quoteName = (name: string) =>
  /^[a-z_][a-z0-9_]*$/.test(name) && !RESERVED.has(name) ? name : `"${name.replaceAll('"', '""')}"`;

/** A literal, for statements that take no parameters. */
export const quoteText = (text: string) => `${text.includes("\\") ? "E" : ""}'${text.replace(/['\\]/g, "$&$&")}'`;

export const unquoteName = ({ kind, text }: Token) =>
  kind === "name" ? text.slice(1, -1).replaceAll('""', '"') : text;

/** Collects the parameters of a statement while its text is built. */
export class Parameters {
  readonly values: Value[] = [];

  /** Returns the placeholder. A `bigint` is sent as text, which the server converts. */
  add = (value: Value) => `$${this.values.push(typeof value === "bigint" ? String(value) : value)}`;

  /** `a = $1 AND b = $2`, with `prefix` before each column. */
  equal = (columns: string[], values: Value[], prefix = "") =>
    columns.map((column, at) => `${prefix}${quoteName(column)} = ${this.add(values[at] ?? null)}`).join(" AND ");
}

/** A pattern for `LIKE` that finds `text` anywhere. */
export const containing = (text: string) => `%${text.replace(/[\\%_]/g, "\\$&")}%`;

/** Words of the grammar that stand directly before a parenthesis. */
const NOT_CALLS = ["coalesce", "extract", "greatest", "least", "nullif", "varying"];

/** Gives each call and each system table the schema `pg_catalog`, so that no object on the search path can take its place. */
export function inCatalog(sql: string): string {
  const tokens = tokenize(sql);
  const named = tokens.map(({ kind, text }, at) => {
    const [word, before, after] = [-2, -1, 1].map((step) => tokens[at + step]?.text ?? "") as [string, string, string];
    const isCall = after === "(" && before !== ":" && !NOT_CALLS.includes(text.toLowerCase());
    const isTable = /^(pg|ndb)_/.test(text) && after !== "." && ["FROM", "JOIN"].includes(word);
    return kind === "word" && before !== "." && (isCall || isTable) ? `pg_catalog.${text}` : text;
  });
  return named.join("");
}
