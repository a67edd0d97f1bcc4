// Starts all that the example needs: NodeDB with the migrations, an identity provider, a model, and a server of static files.
// README.md lists the options.

import { execFileSync, spawn } from "node:child_process";
import { generateKeyPairSync, randomBytes } from "node:crypto";
import { once } from "node:events";
import { existsSync, mkdirSync, openSync, readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { dirname, extname, join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { parseArgs } from "node:util";
import { serve } from "./http.js";
import { identityProvider } from "./identity.js";
import { DIMENSIONS, model } from "./model.js";

const EXAMPLE = resolve(import.meta.dirname, "..");
const DATA = join(EXAMPLE, ".data");
const SDK = resolve(EXAMPLE, "../../bindings/browser");
const BUILDS = ["release", "debug"].map((profile) => resolve(EXAMPLE, "../../target", profile, "ndb"));
const NDB = process.env.NDB ?? BUILDS.find(existsSync) ?? "ndb";
const AUDIENCE = "notes";
const LOCAL_MODEL = "sentence-transformers/all-MiniLM-L6-v2";
const TYPES = {
  ".html": "text/html",
  ".css": "text/css",
  ".js": "text/javascript",
  ".svg": "image/svg+xml",
  ".wasm": "application/wasm",
};

const { values: options } = parseArgs({
  options: {
    port: { type: "string", default: "8000" },
    "token-seconds": { type: "string", default: "300" },
    issuer: { type: "string" },
    "stand-in-model": { type: "boolean" },
    "model-url": { type: "string" },
    model: { type: "string", default: "stand-in" },
  },
});

/** The ports follow `--port`. With 0 the system chooses all of them. */
const port = (offset) => Number(options.port) && Number(options.port) + offset;
const literal = (text) => `'${text.replaceAll("'", "''")}'`;

/** The content of a file in the data folder. The first start creates it. */
function secret(name, create) {
  const path = join(DATA, name);
  if (!existsSync(path)) writeFileSync(path, create(), { mode: 0o600 });
  return readFileSync(path, "utf8");
}

/** Builds the SDK if it is missing or older than its TypeScript sources. */
function buildSdk() {
  const changedAt = (...path) => statSync(join(SDK, ...path), { throwIfNoEntry: false })?.mtimeMs ?? 0;
  const builtAt = changedAt("dist/replica.wasm") && changedAt("dist/index.js");
  if (readdirSync(join(SDK, "src"), { recursive: true }).every((file) => changedAt("src", file) <= builtAt)) return;
  console.log("Building the browser SDK. This takes about a minute, and later starts skip it.");
  for (const words of [["ci"], ["run", "build"]]) execFileSync("npm", words, { cwd: SDK, stdio: "inherit" });
}

/** Serves `app/`, the SDK below `/sdk/`, and the addresses of the services as `/config.js`. */
function staticFile({ pathname }, config) {
  const file = pathname.startsWith("/sdk/")
    ? join(SDK, "dist", pathname.slice("/sdk/".length))
    : join(EXAMPLE, "app", pathname === "/" ? "index.html" : pathname);
  const headers = { "Content-Type": TYPES[extname(file)] ?? "text/plain", "Cache-Control": "no-cache" };
  if (pathname === "/config.js")
    return new Response(`export default ${JSON.stringify(config, null, 2)};\n`, { headers });
  return existsSync(file) ? new Response(readFileSync(file), { headers }) : new Response("not found", { status: 404 });
}

/** Starts NodeDB and returns its addresses. This program and the server end together. */
async function startDatabase(site) {
  const flags = {
    "data-dir": join(DATA, "database"),
    "superuser-password-file": join(DATA, "password"),
    "http-allow-origin": site,
    "outbound-allow": "127.0.0.1",
    "http-port": port(3),
    "native-port": port(4),
    "pg-port": port(5),
    cores: 1,
  };
  const log = join(DATA, "server.log");
  const words = Object.entries(flags).flatMap(([name, value]) => [`--${name}`, String(value)]);
  const server = spawn(NDB, ["serve", ...words], { stdio: ["ignore", "pipe", openSync(log, "w")], detached: true });
  await once(server, "spawn").catch(() => {
    throw new Error(`cannot run ${NDB}: build it with "cargo build --release", or set NDB to its path`);
  });
  server.on("exit", () => {
    if (!server.killed) console.error(`NodeDB has stopped:\n${readFileSync(log, "utf8").slice(-2000)}`);
    process.exit(server.killed ? 0 : 1);
  });
  for (const event of ["SIGINT", "SIGTERM", "SIGHUP", "exit"]) process.on(event, () => server.killed || server.kill());
  const [ready] = await once(createInterface(server.stdout), "line");
  return Object.fromEntries(ready.split(" ").map((word) => word.split("=")));
}

/** Returns the addresses of the identity provider, as OpenID Connect names them. Without `--issuer` it starts the stand-in. */
async function provider(site) {
  if (options.issuer) {
    const url = `${options.issuer.replace(/\/$/, "")}/.well-known/openid-configuration`;
    const reply = await fetch(url).catch(() => Response.error());
    if (!reply.ok) throw new Error(`cannot read ${url}`);
    return reply.json();
  }
  const key = secret("identity.pem", () =>
    generateKeyPairSync("ec", { namedCurve: "P-256" }).privateKey.export({ type: "pkcs8", format: "pem" }),
  );
  const tokenSeconds = Number(options["token-seconds"]);
  const issuer = await serve(port(1), identityProvider({ key, site, audience: AUDIENCE, tokenSeconds }));
  return {
    issuer,
    jwks_uri: `${issuer}/keys`,
    authorization_endpoint: `${issuer}/authorize`,
    token_endpoint: `${issuer}/token`,
  };
}

/** Returns the statements that define the model. By default the server runs it. */
async function modelSql() {
  if (!options["stand-in-model"] && !options["model-url"]) {
    console.log("The first start downloads a model of 90 MB. Without a network, add --stand-in-model.");
    return `CREATE MODEL IF NOT EXISTS notes_model WITH (provider = 'local', model = '${LOCAL_MODEL}');`;
  }
  const url = literal(options["model-url"] ?? `${await serve(port(2), model)}/v1/embeddings`);
  return `
    CREATE MODEL IF NOT EXISTS notes_model WITH (url = ${url}, dimensions = ${DIMENSIONS});
    ALTER MODEL notes_model SET (url = ${url}, model = ${literal(options.model)});`;
}

/** The statements that differ between development and production, and so are in no migration. */
const environmentSql = ({ issuer, jwks_uri }, modelStatements) => `
  DO $$ BEGIN CREATE ROLE notes_user; EXCEPTION WHEN duplicate_object THEN NULL; END $$;
  ALTER ROLE notes_user BUDGET (statement_timeout = '5s', requests_per_second = 100, live_queries = 20);
  CREATE AUTH PROVIDER IF NOT EXISTS login
    ISSUER ${literal(issuer)} AUDIENCE '${AUDIENCE}' JWKS ${literal(jwks_uri)} ROLES (notes_user);
  ALTER AUTH PROVIDER login ISSUER ${literal(issuer)} JWKS ${literal(jwks_uri)};
  ${modelStatements}`;

async function start() {
  buildSdk();
  mkdirSync(DATA, { recursive: true, mode: 0o700 });
  const password = secret("password", () => randomBytes(12).toString("hex"));

  let config;
  const site = await serve(port(0), ({ url }) =>
    config ? staticFile(url, config) : new Response("starting", { status: 503 }),
  );
  const login = await provider(site);
  const modelStatements = await modelSql();
  const { http, native } = await startDatabase(site);

  const url = `ndb://nodedb:${password}@${native}`;
  const ndb = (...words) => execFileSync(NDB, words, { env: { ...process.env, NODEDB_URL: url }, stdio: "pipe" });
  ndb("sql", "-c", environmentSql(login, modelStatements));
  process.stdout.write(ndb("migrate", "up", "--dir", join(EXAMPLE, "migrations")));

  config = {
    database: `http://${http}`,
    authorizeUrl: login.authorization_endpoint,
    tokenUrl: login.token_endpoint,
    clientId: AUDIENCE,
  };
  const path = NDB.includes("/") ? ` PATH="${resolve(dirname(NDB))}:$PATH"` : "";
  console.log(`
Notes     ${site}
Console   http://${http}  (user nodedb, password ${password})
For ndb   export NODEDB_URL=${url}${path}

Ready. Ctrl-C stops everything.`);
}

await start().catch((error) => {
  console.error(
    error.code === "EADDRINUSE"
      ? `port ${error.port} is in use: choose others, as in "npm start -- --port 9000"`
      : error.message,
  );
  process.exit(1);
});
