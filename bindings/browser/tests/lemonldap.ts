// Follows docs/guides/identity-provider.md: `examples/notes/` logs in at a real LemonLDAP::NG.
// `LEMONLDAP_ROOT` is the folder into which its Debian packages are unpacked. `.ci/run identity_provider` provides it.

import assert from "node:assert/strict";
import { execFileSync, spawn, type ChildProcess } from "node:child_process";
import { once } from "node:events";
import { cpSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { createServer, type AddressInfo } from "node:net";
import { tmpdir, userInfo } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import type { Readable } from "node:stream";
import { after, test } from "node:test";
import type { Page } from "playwright-core";
import { launch, NDB } from "./harness.ts";

const packages = process.env.LEMONLDAP_ROOT!;
const root = mkdtempSync(join(tmpdir(), "ndb-lemonldap-"));
const guide = readFileSync("../../docs/guides/identity-provider.md", "utf8");
const children: ChildProcess[] = [];
process.on("exit", () => children.forEach((child) => child.kill()));

/** Returns what a program has printed up to a line that contains `mark`. */
async function printedUntil(output: Readable, mark: string) {
  let printed = "";
  for await (const line of createInterface(output)) if ((printed += `${line}\n`).includes(mark)) break;
  output.resume();
  assert.ok(printed.includes(mark), printed);
  return printed;
}

async function freePort() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  await once(server.close(), "close");
  return port;
}

/** Copies the default configuration into the test's folder, and returns the environment that selects it. */
function install() {
  const moved = (path: string) =>
    readFileSync(join(packages, path), "utf8")
      .replaceAll("/var/lib/lemonldap-ng", root)
      .replaceAll("/usr/share/lemonldap-ng", join(packages, "usr/share/lemonldap-ng"));
  for (const name of ["conf", "cache", "notifications", "sessions/lock", "psessions/lock"])
    mkdirSync(join(root, name), { recursive: true });
  writeFileSync(join(root, "lemonldap-ng.ini"), moved("etc/lemonldap-ng/lemonldap-ng.ini"));
  // No other server has to hear of changes.
  const defaults = JSON.parse(moved("var/lib/lemonldap-ng/conf/lmConf-1.json"));
  writeFileSync(join(root, "conf/lmConf-1.json"), JSON.stringify({ ...defaults, reloadUrls: {} }));
  const compiled = readdirSync(join(packages, "usr/lib"), { recursive: true, encoding: "utf8" })
    .filter((path) => /perl5\/[\d.]+$/.test(path))
    .map((path) => join(packages, "usr/lib", path));
  return {
    ...process.env,
    PATH: `${packages}/usr/bin:${process.env.PATH}`,
    PERL5LIB: [join(packages, "usr/share/perl5"), ...compiled].join(":"),
    LLNG_DEFAULTCONFFILE: join(root, "lemonldap-ng.ini"),
    LLNG_DEFAULTLOGGER: "Lemonldap::NG::Common::Logger::Std",
  };
}

const env = install();
const tool = (name: string, ...words: string[]) =>
  execFileSync(join(packages, "usr/share/lemonldap-ng/bin", name), words, { env, stdio: "pipe", encoding: "utf8" });
const issuer = `http://127.0.0.1:${await freePort()}`;

/** Loads the guide's file, with this test's addresses. */
function configure(site: string) {
  const text = /^```json notes.json\n(.*?)^```/ms.exec(guide)![1]!;
  const file = join(root, "notes.json");
  const local = text.replaceAll("https://auth.example.com", issuer).replace("example.com", "127.0.0.1");
  writeFileSync(file, local.replace("http://127.0.0.1:8000", site));
  const group = execFileSync("id", ["-gn"]).toString().trim();
  tool("lemonldap-ng-cli", `--user=${userInfo().username}`, `--group=${group}`, "-yes", "1", "merge", file);
}

/** Starts the portal, in place of a running one. So it has the newest configuration at once. */
let portal: ChildProcess | undefined;
async function startPortal() {
  if (portal?.kill()) await once(portal, "exit");
  const program = join(packages, "usr/share/lemonldap-ng/portal/htdocs/index.psgi");
  // The server has one process, so it must not wait long for a connection that Chromium has opened in advance.
  const words = ["--listen", new URL(issuer).host, "--timeout", "1", program];
  children.push((portal = spawn("plackup", words, { env, stdio: ["ignore", "ignore", "pipe"] })));
  await printedUntil(portal.stderr!, "Accepting connections");
}

// The example needs the provider for its start, and only then is the page's address known.
configure("http://127.0.0.1:8000");
tool("rotateOidcKeys");
await startPortal();
const folder = join(root, "examples/notes");
cpSync("../../examples/notes", folder, { recursive: true, filter: (path) => !path.endsWith(".data") });
symlinkSync(resolve(".."), join(root, "bindings"));
const example = spawn(process.execPath, ["dev/start.js", "--port", "0", "--stand-in-model", "--issuer", issuer], {
  cwd: folder,
  env: { ...process.env, NDB: resolve(NDB) },
  stdio: ["ignore", "pipe", "inherit"],
});
children.push(example);
const printed = await printedUntil(example.stdout, "Ready.");
const site = /^Notes +(\S+)/m.exec(printed)![1]!;
configure(site);
await startPortal();

const browser = await launch();
after(async () => {
  await browser.close();
  await Promise.all(children.map((child) => child.kill() && once(child, "exit")));
  rmSync(root, { recursive: true });
});

async function logIn(name: string, password: string) {
  const page = await browser.newPage();
  page.setDefaultTimeout(60_000);
  await page.goto(site);
  await page.getByRole("button", { name: "Log in" }).click();
  await page.locator("input[name=user]").fill(name);
  await page.locator("input[name=password]").fill(password);
  await page.locator("input[name=password]").press("Enter");
  return page;
}

const synced = (page: Page) => page.getByText("Synced").waitFor();
const rows = (page: Page, sql: string) =>
  page.evaluate(`import("/database.js").then(({ db }) => db.query(${JSON.stringify(sql)})).then((r) => r.rows)`);
const token = (page: Page, renew: boolean) =>
  page.evaluate<string>(`import("/login.js").then(({ token }) => token({ renew: ${renew} }))`);

test("the example creates the provider that the guide shows", () => {
  const sql = "SELECT issuer, audience, jwks FROM ndb_auth_providers";
  const url = /NODEDB_URL=(\S+)/.exec(printed)![1]!;
  const created = execFileSync(NDB, ["sql", "--url", url, "--format", "csv", "-c", sql]).toString().split("\n")[1];
  const shown = /ISSUER '(.*?)' AUDIENCE '(.*?)'\s+JWKS '(.*?)'/.exec(guide)!.slice(1).join();
  assert.equal(created, shown.replaceAll("https://auth.example.com", issuer));
});

test("a wrong password stays at the portal", async () => {
  const page = await logIn("dwho", "wrong");
  await page.locator("[trmsg='5']").waitFor({ state: "attached" });
  assert.equal(new URL(page.url()).origin, issuer);
});

test("each user has her own notes", async () => {
  const first = await logIn("dwho", "dwho");
  await synced(first);
  await rows(first, "INSERT INTO notes (id, title, body) VALUES (gen_random_uuid(), 'Tea', '')");
  assert.deepEqual(await rows(first, "SELECT owner, title FROM notes"), [{ owner: "dwho", title: "Tea" }]);
  const second = await logIn("rtyler", "rtyler");
  await synced(second);
  assert.deepEqual(await rows(second, "SELECT title FROM notes"), []);
});

test("a renewed token works, also with a new signing key", async () => {
  const page = await logIn("msmith", "msmith");
  await synced(page);
  const header = (jwt: string) => jwt.split(".")[0];
  const old = await token(page, false);
  tool("rotateOidcKeys");
  await startPortal();
  assert.notEqual(header(await token(page, true)), header(old));
  assert.deepEqual(await rows(page, "SELECT auth.uid() AS name"), [{ name: "msmith" }]);
});
