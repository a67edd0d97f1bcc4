// Logs in at the identity provider, by OAuth 2's authorization code flow with PKCE. NodeDB takes no part in this.

import config from "./config.js";

const client = { client_id: config.clientId, redirect_uri: new URL(".", location).href };
const stored = () => JSON.parse(localStorage.getItem("tokens"));

function claimsOf(jwt) {
  const bytes = atob(jwt.split(".")[1].replaceAll("-", "+").replaceAll("_", "/"));
  return JSON.parse(new TextDecoder().decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0))));
}

/** The subject of the stored token, which `auth.uid()` returns in SQL. It is also known offline. */
export const currentUser = () => stored() && claimsOf(stored().access_token).sub;

export async function logIn() {
  const [state, verifier] = [crypto.randomUUID(), crypto.randomUUID() + crypto.randomUUID()];
  sessionStorage.setItem(`verifier ${state}`, verifier);
  const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", new TextEncoder().encode(verifier)));
  const code_challenge = btoa(String.fromCharCode(...digest))
    .replaceAll("+", "-")
    .replaceAll("/", "_")
    .replace("=", "");
  const query = {
    ...client,
    response_type: "code",
    scope: "openid offline_access",
    state,
    code_challenge,
    code_challenge_method: "S256",
  };
  location.assign(`${config.authorizeUrl}?${new URLSearchParams(query)}`);
}

/** Fetches the tokens if the identity provider has just sent the browser back. */
export async function finishLogin() {
  const { code, state } = Object.fromEntries(new URLSearchParams(location.search));
  const code_verifier = sessionStorage.getItem(`verifier ${state}`);
  if (!code || !code_verifier) return;
  sessionStorage.removeItem(`verifier ${state}`);
  history.replaceState(null, "", client.redirect_uri);
  await fetchTokens({ grant_type: "authorization_code", code, code_verifier });
}

async function fetchTokens(grant) {
  const response = await fetch(config.tokenUrl, { method: "POST", body: new URLSearchParams({ ...client, ...grant }) });
  const reply = await response.json();
  // The replica is kept, so its unsent changes go out after the next login.
  if (reply.error === "invalid_grant") logOut();
  if (!response.ok) throw new Error(`The login has failed: ${reply.error}`);
  // A renewal must not undo a logout that has happened meanwhile.
  if (grant.code || stored()) localStorage.setItem("tokens", JSON.stringify({ ...stored(), ...reply }));
}

/** The access token. The SDK calls this before each request, and again with `renew` if the server has refused the token. */
export async function token({ renew }) {
  const old = stored().access_token;
  if (!renew) return old;
  // Some providers accept a refresh token only once, so one request of one tab renews it for all.
  return navigator.locks.request("tokens", async () => {
    const { access_token, refresh_token } = stored();
    if (access_token === old) await fetchTokens({ grant_type: "refresh_token", refresh_token });
    return stored().access_token;
  });
}

export function logOut() {
  localStorage.removeItem("tokens");
  location.assign(client.redirect_uri);
}
