// Requests to the HTTP API: the address, the credentials, and errors as `DatabaseError`.

import { asDatabaseError, connectionFailure, DatabaseError, type Problem } from "./error.js";
import { parseJson } from "./values.js";

const TOKEN_WAIT_MS_MAX = 30_000;

export interface ClientOptions {
  /** The server's HTTP address, such as `https://db.example.com`. It may have a path, and be relative to the page. */
  url: string | URL;
  /**
   * An access token or a JWT. A function is called before each request and connection. After the server has refused
   * its token, it is called with `renew`, and should return the new token from then on.
   */
  token?: string | ((options: { renew: boolean }) => string | Promise<string>);
  /** The default is `nodedb`. */
  database?: string;
}

export interface Request {
  method?: "GET" | "POST" | "DELETE";
  /** JSON text. */
  body?: string;
  headers?: Record<string, string | undefined>;
  signal?: AbortSignal;
  /** In place of the current one. It is not renewed. */
  token?: string;
}

export class Http {
  readonly base: URL;
  readonly #options: ClientOptions;
  /** Requests that fail together share one renewal: a provider may accept a refresh token only once. */
  #renewal?: { refused?: string; token: Promise<string | undefined> };

  constructor(options: ClientOptions) {
    this.#options = options;
    this.base = new URL(options.url, globalThis.location?.href);
    this.base.pathname = this.base.pathname.replace(/\/?$/, "/");
  }

  get database() {
    return this.#options.database;
  }

  /** The current token. Fails with 08001 if its function fails or takes too long, or if `signal` is aborted first. */
  async token(signal?: AbortSignal, renew = false): Promise<string | undefined> {
    const { token } = this.#options;
    if (typeof token !== "function") return token;
    let giveUp = () => {};
    const timeout = new Promise<never>(
      (_, reject) => (giveUp = () => reject(new Error("the token function has not returned"))),
    );
    const timer = setTimeout(giveUp, signal?.aborted ? 0 : TOKEN_WAIT_MS_MAX);
    signal?.addEventListener("abort", giveUp);
    try {
      // Without a token, a server that has no password would run the request as the superuser.
      return (await Promise.race([token({ renew }), timeout])) ?? "";
    } catch (error) {
      // The function usually asks another server, so its failure is worth another attempt.
      throw asDatabaseError(error, "08001");
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", giveUp);
    }
  }

  /** Runs `attempt` with the current token, and once more with a renewed one if the server does not let it in. */
  async withToken<T>(signal: AbortSignal | undefined, attempt: (token?: string) => Promise<T>): Promise<T> {
    const token = await this.token(signal);
    try {
      return await attempt(token);
    } catch (error) {
      // Only 28P01 proves that nothing has run.
      const { code, status } = asDatabaseError(error);
      if (code !== "28P01" || status !== 401 || typeof this.#options.token !== "function") throw error;
      if (!this.#renewal || this.#renewal.refused !== token)
        this.#renewal = { refused: token, token: this.token(undefined, true) };
      const renewal = this.#renewal;
      try {
        const renewed = await renewal.token;
        if (renewed === token) throw error;
        return await attempt(renewed);
      } catch (error) {
        if (this.#renewal === renewal && /^(28P01|08001)$/.test(asDatabaseError(error).code)) this.#renewal = undefined;
        throw error;
      }
    }
  }

  /** The address of a WebSocket. Browsers cannot set headers for one, so it carries the credentials. */
  async socketUrl(path: string, signal: AbortSignal): Promise<URL> {
    const url = new URL(path, this.base.href.replace(/^http/, "ws"));
    const token = await this.token(signal);
    if (token !== undefined) url.searchParams.set("access_token", token);
    if (this.database) url.searchParams.set("database", this.database);
    return url;
  }

  /** Sends a request, by default a POST. Fails unless the status is 2xx. */
  send(path: string, request: Request = {}): Promise<Response> {
    if (request.token !== undefined) return this.#sendOnce(path, request);
    return this.withToken(request.signal, (token) => this.#sendOnce(path, { ...request, token }));
  }

  async #sendOnce(path: string, { method = "POST", body, headers, signal, token }: Request): Promise<Response> {
    const all = Object.entries({
      Authorization: token === undefined ? undefined : `Bearer ${token}`,
      // A header carries bytes, so the name is sent as UTF-8.
      Database: this.database && String.fromCharCode(...new TextEncoder().encode(this.database)),
      "Content-Type": body && "application/json",
      ...headers,
    }).filter((header): header is [string, string] => header[1] !== undefined);
    let checked: Headers;
    try {
      checked = new Headers(all);
    } catch {
      // The browser's message could show the token.
      throw new DatabaseError({ code: "22023", message: "the token or the idempotency key has an invalid character" });
    }
    const response = await fetch(new URL(path, this.base), { method, headers: checked, body, signal }).catch(broken);
    if (response.ok) return response;
    throw new DatabaseError(problemOf(response.status, await response.text().catch(broken)));
  }

  async json<T>(path: string, request?: Request): Promise<T> {
    const text = await (await this.send(path, request)).text().catch(broken);
    try {
      return parseJson<T>(text);
    } catch (error) {
      // The login page of a public network answers like this.
      throw connectionFailure(error);
    }
  }
}

function broken(cause: unknown): never {
  throw connectionFailure(cause);
}

function problemOf(status: number, body: string): Problem {
  try {
    const problem = JSON.parse(body);
    if (typeof problem.code === "string") return problem;
  } catch {
    // The reply is a proxy's.
  }
  const code = status >= 500 || status === 408 || status === 429 ? "08006" : "08P01";
  return { code, status, message: `the server answered with status ${status}` };
}
