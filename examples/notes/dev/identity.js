// An identity provider for development: OAuth 2's authorization code flow with PKCE, and ES256 tokens.
// It asks for no password, so anybody can be anybody. Never use it with real data.

import { createHash, createHmac, createPublicKey, randomUUID, sign } from "node:crypto";

const PEOPLE = ["ada", "bob", "cleo"];
const CODE_MS = 60_000;

const sha256 = (text) => createHash("sha256").update(text).digest("base64url");
const encode = (json) => Buffer.from(JSON.stringify(json)).toString("base64url");

const loginPage = (site) => `<!doctype html>
<html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1">
<title>Development login</title><link rel="icon" href="${site}/icon.svg"><link rel="stylesheet" href="${site}/style.css">
<main class="welcome">
  <h1>Who are you today?</h1>
  <p>This identity provider is for development. It asks for no password.</p>
  <form method="post" class="row">
    ${PEOPLE.map((name) => `<button class="primary" name="user" value="${name}">${name}</button>`).join("")}
  </form>
  <form method="post" class="row">
    <input name="user" aria-label="Another name" placeholder="Another name" maxlength="40" required><button>Continue</button>
  </form>
</main>`;

/** Returns a request handler. `key` is a private P-256 key as PEM, and `site` the origin of the only client. */
export function identityProvider({ key, site, audience, tokenSeconds }) {
  const jwk = createPublicKey(key).export({ format: "jwk" });
  const kid = sha256(jwk.x);
  const codes = new Map();
  const json = (body, status = 200) =>
    Response.json(body, { status, headers: { "Access-Control-Allow-Origin": site } });
  // A refresh token is a signed name, so it stays valid after a restart.
  const refreshToken = (user) => `${createHmac("sha256", key).update(user).digest("hex")}.${user}`;

  function accessToken(issuer, user) {
    const claims = { iss: issuer, aud: audience, sub: user, exp: Math.ceil(Date.now() / 1000) + tokenSeconds };
    const signed = `${encode({ alg: "ES256", typ: "JWT", kid })}.${encode(claims)}`;
    return `${signed}.${sign("sha256", Buffer.from(signed), { key, dsaEncoding: "ieee-p1363" }).toString("base64url")}`;
  }

  function authorize(query, user) {
    if (query.get("redirect_uri") !== `${site}/`) throw new Error("unknown redirect_uri");
    if (!user) return new Response(loginPage(site), { headers: { "Content-Type": "text/html" } });
    const code = randomUUID();
    codes.set(code, { user, challenge: query.get("code_challenge") });
    setTimeout(() => codes.delete(code), CODE_MS);
    return Response.redirect(`${site}/?${new URLSearchParams({ code, state: query.get("state") })}`, 303);
  }

  /** The user whose code or refresh token a request has, if it is valid. */
  function userOf({ grant_type, refresh_token = "", code, code_verifier = "" }) {
    if (grant_type === "refresh_token") {
      const user = refresh_token.slice(refresh_token.indexOf(".") + 1);
      return refresh_token === refreshToken(user) ? user : undefined;
    }
    const login = codes.get(code);
    codes.delete(code);
    return login?.challenge === sha256(code_verifier) ? login.user : undefined;
  }

  return ({ url, body }) => {
    const form = Object.fromEntries(new URLSearchParams(body));
    if (url.pathname === "/keys") return json({ keys: [{ ...jwk, kid, alg: "ES256", use: "sig" }] });
    if (url.pathname === "/authorize") return authorize(url.searchParams, form.user?.trim());
    if (url.pathname !== "/token") return json({ error: "not_found" }, 404);
    const user = userOf(form);
    if (!user) return json({ error: "invalid_grant" }, 400);
    return json({
      token_type: "Bearer",
      access_token: accessToken(url.origin, user),
      expires_in: tokenSeconds,
      refresh_token: refreshToken(user),
    });
  };
}
