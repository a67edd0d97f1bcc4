// Runs a copy of `examples/notes/` by its start script, and follows its tutorial as two users. The tests build on each other.
// With `NOTES_SCREENSHOTS=folder` they also write pictures. With `NOTES_REAL_MODEL=1` the server downloads its model.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { cpSync, existsSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { after, test } from "node:test";
import { launch, NDB } from "./harness.ts";

const root = mkdtempSync(join(tmpdir(), "ndb-notes-"));
const folder = join(root, "examples/notes");
cpSync("../../examples/notes", folder, { recursive: true, filter: (path) => !path.endsWith(".data") });
symlinkSync(resolve(".."), join(root, "bindings"));

const model = process.env.NOTES_REAL_MODEL ? [] : ["--stand-in-model"];
const example = spawn(process.execPath, ["dev/start.js", "--port", "0", ...model], {
  cwd: folder,
  env: { ...process.env, NDB: resolve(NDB) },
  stdio: ["ignore", "pipe", "inherit"],
});
const exit = once(example, "exit");
process.on("exit", () => example.kill());
const browser = await launch();
after(async () => {
  await browser.close();
  example.kill();
  await exit;
  rmSync(root, { recursive: true });
});
let printed = "";
for await (const line of createInterface(example.stdout)) if ((printed += `${line}\n`).includes("Ready.")) break;
const site = /^Notes +(\S+)/m.exec(printed)![1]!;

const tutorial = readFileSync("../../docs/guides/notes-app.md", "utf8");
const blocks = (text: string) =>
  [...text.matchAll(/^```\w+ (\S+)\n(.*?)^```/gms)].map(([, name, code]) => [name!, code!] as const);
const [reading, exercise] = tutorial.split("## Add comments") as [string, string];
const problems: string[] = [];

async function logIn(name: string, width: number, colorScheme: "light" | "dark") {
  const context = await browser.newContext({ viewport: { width, height: 620 }, colorScheme });
  context.setDefaultTimeout(60_000);
  context.on("weberror", (error) => problems.push(String(error.error().stack)));
  context.on("request", (request) => request.url().startsWith("http://127.0.0.1:") || problems.push(request.url()));
  const page = await context.newPage();
  page.on("dialog", (dialog) => dialog.accept());
  const user = {
    page,
    context,
    click: (name: string) => page.getByRole("button", { name, exact: true }).click(),
    fill: (label: string, text: string) => page.getByLabel(label, { exact: true }).fill(text),
    see: (text: string) => page.getByText(text).filter({ visible: true }).first().waitFor(),
    open: (name: string) => page.getByRole("link", { name }).click(),
    seeNote: (title: string, body: string) =>
      page.waitForFunction(
        (texts) =>
          [...document.querySelectorAll<HTMLInputElement>("#title, #body")].every(
            ({ value }, at) => value === texts[at],
          ),
        [title, body],
      ),
    /** Sends a statement with the user's token. Returns the number of rows, or the SQLSTATE. */
    attempt: (sql: string) =>
      page.evaluate(
        `import("/database.js").then(({ db }) => db.query(${JSON.stringify(sql)})).then((r) => r.rowCount, (e) => e.code)`,
      ),
    async picture(step: string) {
      if (process.env.NOTES_SCREENSHOTS)
        await page.screenshot({ path: `${process.env.NOTES_SCREENSHOTS}/${step}-${name}.png` });
    },
  };
  await page.goto(site);
  await user.click("Log in");
  await user.see("Who are you");
  await user.picture("login");
  await user.click(name);
  await user.see("Synced");
  return user;
}

const [ada, bob] = await Promise.all([logIn("ada", 1100, "light"), logIn("bob", 390, "dark")]);
const openNote = () => ada.page.url().split("#")[1];

test("the tutorial's excerpts are in the example", () => {
  const plain = (text: string) => text.replace(/\s+/g, " ");
  for (const [name, code] of blocks(reading)) {
    const path = ["app", "dev", "migrations"].map((part) => join(folder, part, name)).find(existsSync)!;
    assert.ok(plain(readFileSync(path, "utf8")).includes(plain(code)), code);
  }
});

test("a search finds notes by their meaning, and a shared note enters an open search", async () => {
  await ada.click("Add sample notes");
  await ada.fill("Search", "my cat is ill");
  await bob.fill("Search", "hotel for the trip");
  await ada.see("1 note by words and meaning");
  await ada.see("Vet on Thursday");
  await bob.see("0 notes by words and meaning");
  await ada.fill("Search", "");
  await ada.open("Lisbon");
  await ada.fill("Share with", "bob");
  await ada.click("Share");
  await ada.see("bob (invited)");
  await bob.click("Accept");
  await ada.see("bob ×");
  await bob.see("1 note by words and meaning");
  await Promise.all([ada.picture("shared"), bob.picture("shared")]);
  await bob.open("Lisbon");
  await bob.fill("Text", "<b>Pack light</b>");
  await ada.see("<b>Pack light</b>");
});

test("a user's own SQL gets no further than the page", async () => {
  for (const [sql, expected] of [
    ["SELECT * FROM notes", 1],
    ["DELETE FROM notes", 0],
    ["UPDATE notes SET owner = 'bob'", "42501"],
    [`INSERT INTO shares VALUES ('${openNote()}', 'cleo')`, "23503"],
    [`INSERT INTO shares VALUES ('${openNote()}', 'cleo', 'ada')`, "42501"],
    [`SELECT set_config('request.jwt.claims', '{"sub": "ada"}', true)`, "42501"],
  ] as const)
    assert.equal(await bob.attempt(sql), expected, sql);
});

test("nobody can add notes to another user's replica without consent", async () => {
  const invite = "INSERT INTO shares (note, person) SELECT id, 'ada' FROM notes WHERE owner = 'bob'";
  for (const [sql, expected] of [
    ["INSERT INTO notes (id) SELECT gen_random_uuid() FROM generate_series(1, 5)", 5],
    ["INSERT INTO shares (note, person, accepted) SELECT id, 'ada', true FROM notes WHERE owner = 'bob'", "42501"],
    [invite, 5],
    [`${invite} ON CONFLICT (note, person) DO UPDATE SET accepted = true`, "42501"],
    ["UPDATE shares SET accepted = true WHERE owner = 'bob'", 0],
    ["UPDATE shares SET person = 'cleo'", "42501"],
  ] as const)
    assert.equal(await bob.attempt(sql), expected, sql);
  await ada.see("bob wants to share 5 notes");
  await ada.picture("invited");
  assert.equal(await ada.attempt("SELECT FROM notes WHERE owner = 'bob'"), 0);
  await ada.click("Accept one");
  await ada.see("bob wants to share 4 notes");
  await ada.click("Decline all");
  await ada.page.getByText("wants to share").waitFor({ state: "detached" });
  assert.equal(await ada.attempt("SELECT FROM notes WHERE owner = 'bob'"), 1);
  assert.equal(await bob.attempt("DELETE FROM notes"), 5);
});

test("an offline edit survives a reload, and merges after the token is renewed", async () => {
  await bob.context.setOffline(true);
  await bob.fill("Text", "Written on the plane");
  await bob.see("Shared by ada");
  await bob.page.getByText("Offline, saved here").waitFor({ state: "attached" });
  // The server refuses a token with a damaged signature as it refuses an expired one.
  await bob.page.evaluate(
    () => (localStorage.tokens = localStorage.tokens.replace(/(access_token":"[^.]+\.[^.]+\.)..../, "$1AAAA")),
  );
  await bob.page.reload();
  await ada.fill("Title", "Lisbon in June");
  await bob.seeNote("Lisbon in May", "Written on the plane");
  await bob.context.setOffline(false);
  for (const user of [ada, bob]) await user.seeNote("Lisbon in June", "Written on the plane");
});

test("the tutorial adds tables with their policies, by migrations", async () => {
  for (const [name, code] of blocks(exercise))
    writeFileSync(join(folder, name.endsWith(".sql") ? "migrations" : "app", name), code);
  execFileSync("sh", ["-ec", `${/export .*/.exec(printed)![0]}\n${/```sh\n(.*?)```/s.exec(exercise)![1]}`], {
    cwd: folder,
  });
  const main = join(folder, "app/main.js");
  writeFileSync(
    main,
    readFileSync(main, "utf8").replace(/shares\.js.*/, `$&\n${exercise.match(/await import.*?;/g)!.join("")}`),
  );
  await Promise.all([ada.page.reload(), bob.page.reload()]);
  await bob.fill("Comment", "June suits me");
  await bob.click("Send");
  await ada.see("bob: June suits me");
  await ada.fill("Task", "Renew the passport");
  await ada.page.keyboard.press("Enter");
  const sync = () => ada.page.evaluate(`import("/database.js").then(({ replica }) => replica.sync())`);
  await ada.see("Renew the passport");
  // The list is drawn again when the row comes back, which could lose a click.
  await sync();
  await ada.page.getByLabel("Renew the passport").click();
  await sync();
  assert.deepEqual(await Promise.all([ada, bob].map((user) => user.attempt("SELECT FROM tasks WHERE done"))), [1, 0]);
  await Promise.all([ada.picture("comment"), bob.picture("comment")]);
  assert.equal(
    await bob.attempt(`INSERT INTO comments (note, author, body) VALUES ('${openNote()}', 'ada', '')`),
    "42501",
  );
});

test("the page says why it cannot sync, and recovers when the mistake is removed", async () => {
  await ada.page.evaluate(`import("/database.js").then(({ replica }) => void replica.subscribe("taks"))`);
  await ada.see('relation "taks" does not exist');
  await ada.page.reload();
  await ada.see("Synced");
});

test("the end of a share removes the note, and returns the text that was not synced", async () => {
  await bob.context.setOffline(true);
  await bob.fill("Text", "Too late");
  await ada.click("Stop sharing with bob");
  await ada.page.getByText("bob ×").waitFor({ state: "detached" });
  await bob.context.setOffline(false);
  await bob.page.getByRole("alert").getByText("Too late").waitFor();
  await bob.see("0 notes");
  await bob.picture("refused");
  assert.equal(await bob.attempt("SELECT * FROM comments"), 0);
  assert.equal(await bob.attempt(`INSERT INTO comments (note, body) VALUES ('${openNote()}', '')`), "42501");
});

test("notes are deleted and written, and a logout leaves nothing in the browser", async () => {
  await ada.click("Delete");
  await ada.click("New note");
  await ada.seeNote("", "");
  await ada.page.keyboard.type("Typed fast");
  await ada.see("Typed fast");
  await ada.see("Synced");
  assert.equal(await ada.attempt("SELECT FROM notes WHERE title IN ('Typed fast', 'Lisbon in June')"), 1);
  await ada.click("Log out");
  await ada.see("Log in");
  await ada.picture("welcome");
  assert.equal(await ada.page.evaluate(async () => localStorage.length + (await indexedDB.databases()).length), 0);
  assert.deepEqual(problems, []);
});
