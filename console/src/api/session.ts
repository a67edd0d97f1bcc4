// Who is logged in.

import { createContext, use } from "react";
import { groupLogins, hasToken, requestJson, restartWith, sessionHeaders } from "./http";

export interface Session {
  user: string;
  superuser: boolean;
  /** `none` on a server without passwords. */
  authentication: "session" | "none" | "password" | "token" | "certificate";
  database: string;
  /** The Raft group of the database, if the cluster has several. */
  raft_group?: number;
  version: string;
}

export const SessionContext = createContext<Session | null>(null);
export const useSession = () => use(SessionContext)!;

/** The present session, or `null` if the server asks for a login. */
export async function fetchSession(): Promise<Session | null> {
  const reply = await requestJson<Session | { user: null }>("/v1/session");
  if (reply.user !== null) return reply;
  // The token is stale. Without it, a server that has no passwords lets the user in.
  if (hasToken) restartWith(null);
  return null;
}

/** Whether the server lets a client without credentials in. A cookie does not count without the session's token. */
export async function admitsAnybody(): Promise<boolean> {
  const reply: Partial<Session> = await (await fetch("/v1/session")).json();
  return reply.authentication === "none";
}

export type Credentials = { user: string; password?: string } | { token: string };

export async function logIn(credentials: Credentials) {
  const reply = await requestJson<Session & { csrf_token: string }>("/v1/session", { json: credentials });
  restartWith(reply.csrf_token, reply.raft_group !== undefined);
}

export async function logOut() {
  // Without its token the cookie is worthless, so the logout holds even if the server does not answer.
  const sessions = groupLogins?.map((login) => sessionHeaders(login)) ?? [sessionHeaders()];
  await Promise.allSettled(sessions.map((headers) => fetch("/v1/session", { method: "DELETE", headers })));
  restartWith(null, false);
}
