// Scenarios for the forms that create objects, for running as another user, and for searching with a model.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import type { Tab } from "./harness.ts";
import { checkAccessibility, node, scenario } from "./scenario.ts";

/** Fills the fields of the open dialog, submits it, and waits until it has closed. */
async function submit({ page, field }: Tab, values: Record<string, string> = {}) {
  for (const [label, value] of Object.entries(values)) await field(label).fill(value);
  await page.locator("dialog [type=submit]").click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

scenario(
  "forms make a table, a role, a policy and a token, and that role's code gains nothing from Run as",
  async (tab) => {
    const { page, visit, run, click, see, field, cell } = tab;
    await visit("schema?tab=Other objects");
    await click("New table");
    await submit(tab, { Name: "Diary", "Name of column 2": "owner" });
    await visit("access");
    await click("New role");
    await submit(tab, { Name: 'mal"lory', Password: "it's \\ hidden" });
    await node.sql(`GRANT UPDATE (owner) ON "Diary" TO "mal""lory"`);
    await click("Privileges");
    await see("only owner");
    await field("SELECT on Diary").check();
    await submit(tab);
    await click("Tokens");
    await click("New token");
    await field("Name").fill("deploy");
    await field("Rights").selectOption("restricted");
    await see("cannot be restricted");
    await field("Role").selectOption('mal"lory');
    await field("Name").focus();
    await page.keyboard.press("Enter");
    await see("ndbt_");
    await click("Done");
    await click("Drop deploy");
    await submit(tab);
    await click("End users");
    await see("There are no auth providers");
    await click("Policies");
    await click("New policy on Diary");
    await submit(tab, { Name: "own", "Condition for existing rows": "owner = coalesce(auth.uid(), current_user)" });
    await node.sql(
      `INSERT INTO "Diary" (owner) VALUES ('mal"lory'), ('zoë'), ('nodedb')`,
      `CREATE FUNCTION break_out() RETURNS text LANGUAGE plpgsql AS $$ DECLARE attempt text; BEGIN
       FOREACH attempt IN ARRAY ARRAY['RESET SESSION AUTHORIZATION', 'RESET ROLE', 'SELECT set_config(''role'', ''nodedb'', true)', 'ALTER ROLE "mal""lory" SUPERUSER'] LOOP
         BEGIN EXECUTE attempt; EXCEPTION WHEN OTHERS THEN NULL; END;
       END LOOP;
       RETURN session_user || ' sees ' || (SELECT string_agg(owner, ', ') FROM "Diary");
     END $$`,
    );
    await click("Read as a user: Diary");
    await submit(tab);
    await see(/^1 row .* as mal"lory/);
    await run("SELECT break_out()");
    await cell('mal"lory sees mal"lory').waitFor();
    await click("Run as");
    await field("As an end user, in a restricted session").check();
    await submit(tab, { Subject: "zoë" });
    await run("BEGIN; SELECT break_out(); ROLLBACK");
    await cell('mal"lory sees zoë').waitFor();
    // Without the header, the statement must not run as the login.
    await page.route("**/v1/*", (route) => route.continue({ headers: { "Content-Type": "application/json" } }));
    await click("Run");
    await see("so nothing was run");
    assert.deepEqual(await node.sql("SELECT rolname FROM pg_roles WHERE rolsuper"), [["nodedb"]]);
    assert.deepEqual(await node.sql("SHOW TOKENS"), []);
    assert.doesNotMatch(await page.evaluate(() => JSON.stringify(localStorage)), /hidden|ndbt_/);
  },
);

scenario("a search takes words for a model, corrects typing errors, and explains a missing row", async (tab) => {
  const { page, visit, click, see, field } = tab;
  const model = createServer(async (request, response) => {
    const { input } = (await json(request)) as { input: string[] };
    response.end(
      JSON.stringify({
        data: input.map((text, index) => ({ index, embedding: /cat|kitten/.test(text) ? [1, 0] : [0, 1] })),
      }),
    );
  });
  await once(model.listen(0, "127.0.0.1").unref(), "listening");
  await node.sql(
    "CREATE TABLE tips (id INT PRIMARY KEY, title TEXT)",
    "INSERT INTO tips VALUES (1, 'Memory profiler'), (2, 'A sneezing kitten')",
    "CREATE INDEX ON tips USING fulltext (title)",
  );
  await visit("schema?tab=Models");
  await click("New model");
  await field("Provider").selectOption("openai");
  await submit(tab, {
    Name: "toy",
    URL: `http://127.0.0.1:${(model.address() as AddressInfo).port}/`,
    Dimensions: "2",
  });
  await click("Embed a column");
  await field("Text").selectOption("tips.title");
  await submit(tab);
  await node.sql("WAIT FOR CONSUMER tips.meaning");
  await visit("search?table=public.tips&words=my cat is ill");
  await page.locator(".hit:first-child", { hasText: "kitten" }).waitFor();
  await field("Words").fill("memroy profiler");
  await page.keyboard.press("Enter");
  await click(/^Did you mean memory profiler/);
  await see("2 rows, best first");
  assert.match(page.url(), /tips&words=memory\+profiler$/);
  await field("Words").fill('"memory profiler"');
  await page.keyboard.press("Enter");
  await see("1 row, best first");
  await click("Missing a row?");
  await field("Find a row").fill("kit");
  await click("A sneezing kitten");
  await see("it fails a condition");
  await see(`text_search(tips, '"memory profiler"')`);
  await page.keyboard.press("Escape");
  for (const [words, found] of [
    ['my 27" cat is ill', "2 rows, best first"],
    ['it says "memory profiler" when I log in', "1 row, best first"],
    ['"memory profiler" or cat', "2 rows, best first"],
    ["my cat is ill -profiler", "1 row, best first"],
  ] as const) {
    await page.goto("about:blank");
    await visit(`search?table=public.tips&words=${encodeURIComponent(words)}`);
    await see(found);
  }
  await field("Words").fill("kitten");
  await field("Words only").click();
  await see("1 match");

  await node.sql(
    "CREATE TABLE hints (id INT PRIMARY KEY, title TEXT, body TEXT, v VECTOR(2) EMBED (title || ' ' || body) USING toy)",
    "INSERT INTO hints VALUES (1, 'Pets', 'Brush the cat')",
    "WAIT FOR CONSUMER hints.v",
  );
  await page.goto("about:blank");
  await visit("search?table=public.hints&words=kitten");
  await see("Brush the cat");

  model.close();
  model.closeAllConnections();
  await visit("search?table=public.tips&words=sneezing");
  await see("Only the words were searched");
  await see("1 match");
  tab.expectStatus(400);
  await node.sql("DROP TABLE tips, hints");
});

scenario("the Schema page shows masks", async ({ visit, see }) => {
  await node.sql("CREATE TABLE pins (id INT PRIMARY KEY, pin TEXT)", "ALTER TABLE pins ALTER pin SET MASK ('****')");
  await visit("schema?table=public.pins");
  await see("'****'");
  await node.sql("DROP TABLE pins");
});

scenario("the schema shows an embedded expression as it is written", async ({ visit, see }) => {
  await node.sql(
    "CREATE MODEL unreached WITH (url = 'https://model.invalid/', dimensions = 3)",
    "CREATE TABLE memos (id INT PRIMARY KEY, body TEXT, meaning VECTOR(3) EMBED (lower(body)) USING unreached)",
  );
  await visit("schema?table=public.memos");
  await see("EMBED (lower(body)) USING unreached");
  await node.sql("DROP TABLE memos", "DROP MODEL unreached");
});

scenario("a fork is created, renewed, reset and dropped", async (tab) => {
  const { visit, click, see, field } = tab;
  await visit("server?tab=Forks");
  await see("There are no forks");
  await click("New fork");
  await field("Name").fill("PR-42");
  await click("Create");
  await see("The fork is ready");
  await see(/^postgres:\/\/127\.0\.0\.1:\d+\/nodedb$/);
  await click("Done");
  await see(/^running$/);
  await checkAccessibility(tab);
  await click("Renew PR-42");
  await field("Valid for").fill("3");
  await see("Add a unit");
  assert.ok(await tab.page.locator("dialog [type=submit]").isDisabled());
  await submit(tab, { "Valid for": "3 days" });
  assert.deepEqual(await node.sql("SELECT expires_at > now() + interval '2 days' FROM ndb_forks"), [[true]]);
  await click("Reset PR-42");
  await click("Reset");
  await see("The fork is ready");
  await click("Done");
  await click("Drop PR-42");
  await submit(tab);
  await see("There are no forks");
});

scenario("a peer is created, shows its rows and a conflict, and is disabled and dropped", async (tab) => {
  const { visit, click, see, field } = tab;
  const table = `CREATE TABLE "Shared" (id INT PRIMARY KEY, body TEXT) WITH (sync = 'peers')`;
  await node.sql("CREATE DATABASE laptop", table, `INSERT INTO "Shared" VALUES (1, 'earlier')`);
  const later = `${table}; INSERT INTO "Shared" VALUES (1, 'later')`;
  execFileSync("psql", [`postgres://nodedb@${node.pg}/laptop`, "-qc", later]);
  await visit("server?tab=Peers");
  await see("There are no peers");
  await click("Show the key");
  // Only a build with the feature iroh has a key.
  await see(/^[0-9a-f]{64}$|a peer's key on this node/);
  tab.expectStatus(501);
  await click("New peer");
  await field('public."Shared"').check();
  await submit(tab, { Name: "My laptop", URL: `${node.url}/laptop` });
  await see(/^synced$/);
  await see('"earlier"');
  await checkAccessibility(tab);
  await click("Disable");
  await see(/^disabled$/);
  await click("Drop My laptop");
  await submit(tab);
  await see("There are no peers");
  await node.sql('DROP TABLE "Shared"', "DROP DATABASE laptop WITH (FORCE)");
});
