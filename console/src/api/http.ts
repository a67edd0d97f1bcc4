// Requests to the server's public HTTP API, with the login session and the chosen database.

import { load, save } from "../store";
import { parseJson, toJson } from "./json";

/** An error or a notice of the server. `position` counts characters from 1, and `statement` statements from 1. */
export interface Problem {
  code?: string;
  message: string;
  detail?: string;
  hint?: string;
  context?: string;
  level?: string;
  position?: number;
  statement?: number;
}

export class Failure extends Error {
  constructor(readonly problem: Problem) {
    super(problem.message);
  }
}

export const UNREACHABLE: Problem = {
  message: "the connection to the server failed",
  hint: "Check that the server is running, and try again.",
};

/** A statement is cancelled by aborting its request, which also stops rows that are under way. */
export const CANCELLED: Problem = {
  code: "57014",
  message: "the statement was cancelled",
  detail: "Its writes are rolled back, unless it was already committing.",
};

export const problemOf = (error: unknown): Problem =>
  error instanceof Failure ? error.problem : { message: error instanceof Error ? error.message : String(error) };

// Both are read once. Changing either reloads the page, so nothing of one user or database is shown under another.
const token = load<string | null>("token", null);
const database = load<string | null>("database", null);

/** A login session belongs to one Raft group. `database` is one of that group's databases. */
export interface Login {
  token: string;
  database: string | null;
}

/** The login sessions of this browser in a cluster with several Raft groups. It is `null` for any other server. */
export const groupLogins = load<Login[] | null>("logins", null);
const otherLogins = groupLogins?.filter((login) => login.token !== token) ?? [];

/**
 * Stores the session's CSRF token, or forgets it, and starts again. With several Raft groups the console stays in its
 * database, and keeps the sessions of the other groups.
 */
export function restartWith(next: string | null, hasGroups = groupLogins !== null) {
  save("logins", hasGroups ? [...otherLogins, ...(next ? [{ token: next, database }] : [])] : null);
  if (!hasGroups) save("database", null);
  save("token", next);
  location.reload();
}

/** Whether the Raft group of a database does not know the session of a token. */
async function isUnknownIn(name: string | null, token: string) {
  try {
    const reply = await fetch("/v1/session", { headers: sessionHeaders({ token, database: name }) });
    return (await reply.json()).user === null;
  } catch {
    return false;
  }
}

/** Starts again in another database, with the session of its Raft group. Without one, the login form is shown. */
export async function switchDatabase(name: string | null) {
  const present = token ? [groupLogins?.find((login) => login.token === token) ?? { token, database }] : [];
  const logins = [...present, ...otherLogins];
  let next = null;
  for (const login of logins) {
    if (await isUnknownIn(name, login.token)) continue;
    next = login.token;
    break;
  }
  if (next !== token) save("logins", logins);
  save("database", name);
  save("token", next);
  location.reload();
}

/** The name of the chosen database, or `null` for the default one. */
export const chosenDatabase = database;
export const hasToken = token !== null;

// The cookie is shared by all tabs, so they follow a login or logout in one of them.
addEventListener("storage", (event) => event.key === "nodedb.token" && location.reload());

export const sessionHeaders = (login = { token, database }): Record<string, string> => ({
  ...(login.token && { "X-CSRF-Token": login.token }),
  // A header carries bytes, so the name is sent as UTF-8.
  ...(login.database && { Database: String.fromCharCode(...new TextEncoder().encode(login.database)) }),
});

/** The failure that a reply with an error status stands for. An expired session leads to the login form. */
export function failureOf(status: number, body: string, isOfSession = true): Failure {
  let problem: Problem;
  try {
    problem = JSON.parse(body);
  } catch {
    problem = { message: `the server answered with status ${status}` };
  }
  if (status === 401 && problem.code === "28000" && token && isOfSession) restartWith(null);
  return new Failure(problem);
}

export interface RequestOptions {
  method?: string;
  json?: unknown;
  headers?: Record<string, string>;
  signal?: AbortSignal;
}

/** Sends a request, by default a POST if it has a body. Throws a `Failure` unless the status is 2xx. */
export async function request(path: string, { method, json, headers, signal }: RequestOptions = {}): Promise<Response> {
  const hasBody = json !== undefined;
  const response = await fetch(path, {
    method: method ?? (hasBody ? "POST" : "GET"),
    headers: { ...sessionHeaders(), ...(hasBody && { "Content-Type": "application/json" }), ...headers },
    body: hasBody ? toJson(json) : undefined,
    signal,
  }).catch((error) => {
    throw signal?.aborted ? error : new Failure(UNREACHABLE);
  });
  if (!response.ok) throw failureOf(response.status, await response.text(), !headers?.Authorization);
  return response;
}

export const requestJson = async <T>(path: string, options?: RequestOptions) =>
  parseJson<T>(await (await request(path, options)).text());

/** The body of a reply as pieces of text. Leaving the loop closes the connection. */
export async function* pieces(response: Response): AsyncGenerator<string> {
  const reader = response.body!.getReader();
  const decoder = new TextDecoder();
  try {
    for (;;) {
      const { done, value } = await reader.read().catch(() => Promise.reject(new Failure(UNREACHABLE)));
      if (done) return;
      yield decoder.decode(value, { stream: true });
    }
  } finally {
    reader.cancel().catch(() => {});
  }
}
