// Requests as another user. They get a session of that user. `SET ROLE` would not do: a view, a policy or a trigger that the
// user has written could reset the role, and go on with the rights of the console's login (invariant S3).

import { quoteName } from "../sql/text";
import { requestJson } from "./http";
import { parseJson, toJson } from "./json";

export interface Identity {
  role: string;
  /** A JSON object with the claims of an end user, whose session is restricted. Without it the session is the role's own login. */
  claims?: string;
}

export type Headers = Record<string, string>;

export function identityName({ role, claims }: Identity) {
  if (!claims) return role;
  const { sub } = parseJson<{ sub?: string }>(claims);
  return sub ? `${sub} (${role})` : `${role} (restricted)`;
}

const toAscii = (json: string) =>
  json.replace(/[^ -~]/g, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`);

const run = (sql: string) => requestJson<{ rows: string[][] }>("/v1/query", { json: { sql } });

/** Calls `send` with the headers that make a request one of `identity`. Only a superuser can do that. */
export async function withIdentity<T>(
  identity: Identity | undefined,
  send: (headers: Headers) => Promise<T>,
): Promise<T> {
  if (!identity) return send({});
  const { role, claims } = identity;
  // A proxy may drop a header, and the leader of a cluster may be too old to know it.
  async function sendChecked(headers: Headers) {
    const session = await requestJson<{ user: string | null; restricted?: boolean }>("/v1/session", { headers });
    if (session.user !== role || (claims && !session.restricted))
      throw new Error(`the server did not start a session of ${role}, so nothing was run`);
    return send(headers);
  }
  if (claims) return sendChecked({ "Run-As": toAscii(toJson({ ...parseJson<object>(claims), role })) });
  const token = `console_${Math.random().toString(36).slice(2)} FOR ${quoteName(role)}`;
  const { rows } = await run(`CREATE TOKEN ${token} VALID FOR '10 minutes'`);
  try {
    return await sendChecked({ Authorization: `Bearer ${rows[0]![0]}` });
  } finally {
    // If this fails, the token expires. Its secret was only in this function.
    await run(`DROP TOKEN IF EXISTS ${token}`).catch(() => {});
  }
}
