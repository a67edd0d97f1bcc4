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

/** Stores the session's CSRF token, or forgets it, and starts again. */
export function restartWith(token: string | null) {
  save("token", token);
  save("database", null);
  location.reload();
}

export function switchDatabase(name: string | null) {
  save("database", name);
  location.reload();
}

export const hasToken = token !== null;
export const hasOtherDatabase = database !== null;

// The cookie is shared by all tabs, so they follow a login or logout in one of them.
addEventListener("storage", (event) => event.key === "nodedb.token" && location.reload());

export const sessionHeaders = (): Record<string, string> => ({
  ...(token && { "X-CSRF-Token": token }),
  // A header carries bytes, so the name is sent as UTF-8.
  ...(database && { Database: String.fromCharCode(...new TextEncoder().encode(database)) }),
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
