// Running SQL: short statements of the console itself, and the user's statements with streamed results.

import { useQuery } from "@tanstack/react-query";
import { inCatalog } from "../sql/text";
import { Failure, pieces, request, requestJson, UNREACHABLE, type Problem } from "./http";
import { withIdentity, type Headers, type Identity } from "./identity";
import { parseJson, type Value } from "./json";

export interface Column {
  name: string;
  type: string;
}

export interface Rows {
  columns: Column[];
  rows: Value[][];
}

export interface Result extends Rows {
  command?: string;
  notices?: Problem[];
}

export interface Statement {
  sql: string;
  params?: Value[];
}

/** What a user's statement may do. The default is all that the login may. */
export interface Rights {
  runAs?: Identity;
  /** Why the statement can only read: its text has come from a link or a file, or the console has generated it. */
  readOnly?: "link" | "generated";
}

/** Marks the console's own statements, so that the Server page can leave them out. */
export const OWN_MARK = "/* console */";

/** The mark follows the first word, because the server drops a comment before that. */
const withMark = (sql: string) => sql.replace(/^\s*\w+/, `$& ${OWN_MARK}`);

/** A statement of the console itself, as it is sent. */
export const marked = (sql: string) => withMark(inCatalog(sql));

/** Reads, and can have no effect. Pages do this unasked, and a view or a policy may call another user's function. */
export const query = ({ sql, params }: Statement, signal?: AbortSignal) =>
  requestJson<Result>("/v1/query", { json: { sql: marked(sql), params, read_only: true }, signal });

/** Runs a statement that the user has asked for with a button. */
export const execute = ({ sql, params }: Statement, signal?: AbortSignal) =>
  requestJson<Result>("/v1/query", { json: { sql: marked(sql), params }, signal });

/** Runs a statement that the user has typed. Its names follow the user's search path. */
export const executeTyped = (sql: string, signal: AbortSignal) =>
  requestJson<Result>("/v1/query", { json: { sql: withMark(sql) }, signal });

/** Runs the statements of a form as one transaction, exactly as the form shows them. Returns the last result. */
export async function executeAll(texts: string[], signal: AbortSignal): Promise<Result> {
  const statements = texts.map((sql) => ({ sql }));
  // Some statements, such as BACKUP, cannot be in a list.
  if (statements.length === 1) return requestJson<Result>("/v1/query", { json: statements[0], signal });
  return (await requestJson<{ results: Result[] }>("/v1/query", { json: { statements }, signal })).results.at(-1)!;
}

/** Reads with a statement that contains the user's text. It can have no effect. */
export const queryTyped = (statement: Statement, rights: Rights | undefined, signal: AbortSignal) =>
  withIdentity(rights?.runAs, (headers) =>
    requestJson<Result>("/v1/query", { json: { ...statement, read_only: true }, headers, signal }),
  );

/** Reads as `query` does, and returns the rows as the server's CSV. */
export const queryCsv = async ({ sql, params }: Statement) =>
  (
    await request("/v1/query", { json: { sql: marked(sql), params, read_only: true }, headers: { Accept: "text/csv" } })
  ).text();

/** Rows as objects, by the names of their columns. */
export const records = <T>({ columns, rows }: Rows) =>
  rows.map((row) => Object.fromEntries(columns.map(({ name }, at) => [name, row[at]])) as T);

/** The rows of a statement as objects, read again every `everyMs` while the page is visible. */
export const useRecords = <T>(statement: Statement, everyMs?: number) =>
  useQuery({
    queryKey: ["records", statement],
    queryFn: async ({ signal }) => records<T>(await query(statement, signal)),
    refetchInterval: everyMs,
  });

/** Calls `send` with the headers of a transaction that is always rolled back. */
async function rolledBack<T>(identity: Headers, send: (headers: Headers) => Promise<T>): Promise<T> {
  const { transaction } = await requestJson<{ transaction: string }>("/v1/transactions", {
    method: "POST",
    headers: identity,
  });
  const headers = { ...identity, Transaction: transaction };
  try {
    return await send(headers);
  } finally {
    // If this fails, the server rolls back when the transaction has been idle for a minute.
    await request("/v1/transactions/rollback", { method: "POST", headers }).catch(() => {});
  }
}

/** Runs a statement, and keeps none of its writes. */
export const queryAndRollBack = (statement: Statement, rights: Rights, signal: AbortSignal) =>
  rights.readOnly
    ? queryTyped(statement, rights, signal)
    : withIdentity(rights.runAs, (identity) =>
        rolledBack(identity, (headers) => requestJson<Result>("/v1/query", { json: statement, headers, signal })),
      );

/** Browsers cannot scroll much further than so many rows, and a tab has limited memory. */
const ROWS_MAX = 500_000;
const CHARACTERS_MAX = 200_000_000;

type Line = Value[] | { columns?: Column[]; end?: Pick<Result, "command" | "notices">; error?: Problem };

export interface Streamed {
  results: Result[];
  /** The request was stopped because its rows exceed what the console keeps. */
  isCut: boolean;
}

interface StreamOptions {
  rights: Rights;
  isRolledBack: boolean;
  signal: AbortSignal;
  /** Gets the number of rows received. */
  onRows(rows: number): void;
}

/** Runs statements as one transaction. */
export function streamQuery(statements: Statement[], options: StreamOptions): Promise<Streamed> {
  const { rights, isRolledBack } = options;
  const send = (headers: Headers) => stream(statements, headers, options);
  return withIdentity(rights.runAs, (identity) =>
    isRolledBack && !rights.readOnly ? rolledBack(identity, send) : send(identity),
  );
}

async function stream(statements: Statement[], headers: Headers, { rights, signal, onRows }: StreamOptions) {
  const response = await request("/v1/query", {
    json: {
      ...(statements.length === 1 ? statements[0] : { statements }),
      ...(rights.readOnly && { read_only: true }),
    },
    headers: { ...headers, Accept: "application/x-ndjson" },
    signal,
  });
  const results: Result[] = [];
  let current: Result = { columns: [], rows: [] };
  let [rest, rows, characters] = ["", 0, 0];
  for await (const piece of pieces(response)) {
    const lines = piece.split("\n");
    lines[0] = rest + lines[0];
    rest = lines.pop()!;
    for (const text of lines) {
      const line = parseJson<Line>(text);
      if (Array.isArray(line)) {
        if (rows++ === ROWS_MAX) return { results: [...results, current], isCut: true };
        current.rows.push(line);
      } else if (line.error) throw new Failure(line.error);
      else if (line.columns) current.columns = line.columns;
      else {
        results.push({ ...current, ...line.end });
        current = { columns: [], rows: [] };
      }
    }
    characters += piece.length;
    if (characters > CHARACTERS_MAX) return { results: [...results, current], isCut: true };
    onRows(rows);
  }
  // A list of statements ends with one more line, for its commit.
  if (results.length < statements.length + Number(statements.length > 1 && !headers.Transaction))
    throw new Failure(UNREACHABLE);
  return { results: results.slice(0, statements.length), isCut: false };
}
