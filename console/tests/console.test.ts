// Drives the console in Chromium against the demo. The imported scenarios share its server, and run first.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { TOUR, type Tab } from "./harness.ts";
import { checkAccessibility, node, scenario } from "./scenario.ts";
import "./workspace.ts";
import "./forms.ts";

for (const [colorScheme, width] of [
  ["light", 1360],
  ["dark", 390],
] as const) {
  scenario(
    `every page is accessible, ${colorScheme} and ${width} pixels wide`,
    async (tab) => {
      for (const [address, prepare] of Object.entries(TOUR)) {
        await tab.visit(address);
        await prepare(tab);
        await checkAccessibility(tab);
      }
    },
    { colorScheme, viewport: { width, height: 860 } },
  );
}

scenario("the first page loads at most 500 KB, compressed", async ({ page, visit, see }) => {
  await visit("");
  await see("A chart");
  await page.waitForLoadState("networkidle");
  const size = await page.evaluate(() =>
    performance
      .getEntries()
      .reduce((total, entry) => total + ((entry as PerformanceResourceTiming).transferSize ?? 0), 0),
  );
  console.log(`first page: ${size} bytes`);
  assert.ok(size > 0 && size <= 500_000);
});

scenario("100,000 rows scroll with few in the DOM and without long tasks", async ({ page, visit, run, see }) => {
  await visit("query");
  await run("SELECT n, 'row ' || n AS name, n * 0.5 AS half FROM generate_series(1, 100000) n ORDER BY n");
  await see(/^100,000 rows ·/);
  // The limit is on the thread's CPU time for all tasks of one scroll step.
  const session = await page.context().newCDPSession(page);
  await session.send("Performance.enable", { timeDomain: "threadTicks" });
  const cpuMs = async () =>
    (await session.send("Performance.getMetrics")).metrics.find(({ name }) => name === "TaskDuration")!.value * 1000;
  // A shared processor or a garbage collection can slow down any one step, so each counts with the best of three passes.
  const best: number[] = Array(20).fill(Infinity);
  let most = 0;
  for (let turn = 0; turn < 60; turn++) {
    const step = (turn % 20) + 1;
    const before = await cpuMs();
    const rows = await page.getByRole("grid").evaluate(async (grid, step) => {
      grid.scrollTop = (grid.scrollHeight * step) / 20;
      for (let frame = 0; frame < 3; frame++) await new Promise(requestAnimationFrame);
      return grid.querySelectorAll("[role=row]").length;
    }, step);
    best[step - 1] = Math.min(best[step - 1]!, (await cpuMs()) - before);
    most = Math.max(most, rows);
  }
  const longest = Math.max(...best);
  await see("row 100000");
  console.log(`longest scroll step: ${longest.toFixed(0)} ms; most rows in the DOM: ${most}`);
  assert.ok(longest <= 100 && most <= 200, `${longest} ms, ${most} rows`);
});

scenario("a dropped CSV file becomes a chart, and NDJSON documents", async ({ page, visit, click, see }) => {
  await visit("");
  await see("A chart");
  const drop = (name: string, text: string) =>
    page.evaluate(
      ({ name, text }) => {
        const dataTransfer = new DataTransfer();
        dataTransfer.items.add(new File([text], name));
        document.body.dispatchEvent(new DragEvent("drop", { dataTransfer, bubbles: true }));
      },
      { name, text },
    );
  await drop("towns.csv", "town,people\nBonn,330000\nUlm,126000\n");
  await click("Import 2 rows");
  await click("Draw a chart");
  await page.getByRole("img", { name: "Chart of people by town, with 2 values" }).waitFor();
  await drop("bills.csv", "Order Date,Amount\n02/01/2025,0.10\n13/01/2025,N/A\n14/01/2025,\n15/01/2025,0.20\n");
  await page.getByLabel("Name of column 2").fill("total");
  await see("Read N/A as missing");
  await page.getByLabel("Missing values").fill("N/A");
  assert.ok(await page.getByRole("button", { name: "Import 4 rows" }).isDisabled());
  await click("Read dates as DD/MM/YYYY");
  await see("0.10 · NULL · NULL");
  await click("Import 4 rows");
  await click("Browse the rows");
  assert.deepEqual(await node.sql("SELECT min(order_date), sum(total) FROM bills"), [["2025-01-02", "0.30"]]);
  await drop("details.ndjson", '{"id": 999999, "new": true}');
  await see("as a whole document");
  await click("Import 1 row");
  await see("Imported 1 row");
});

scenario("rows are edited, changes are previewed, and hits are explained", async (tab) => {
  const { page, visit, click, see } = tab;
  await visit("data?table=public.details");
  await page.getByRole("gridcell").first().click();
  await click("Edit");
  await page.getByRole("textbox", { name: "document" }).fill('{"edited": 9007199254740993}');
  await click("Save");
  await see('{"edited":9007199254740993}');
  await visit("schema");
  await click("Change the table");
  await click("Preview");
  await see("Rows: untouched");
  await visit("search");
  await TOUR.search!(tab);
  await click("Similar");
  await click("Why?");
  await see("Ranking by meaning");
});

scenario(
  "the editor completes names, takes parameters, marks errors and cancels",
  async ({ page, expectStatus, visit, write, run, click, see }) => {
    await visit("query");
    await see("A chart");
    await write("SELECT * FROM packages WHERE ");
    await page.keyboard.type("instal");
    await page.getByRole("option", { name: "installed_kib" }).waitFor();
    await write("SELECT ");
    await page.keyboard.type("st_dwith");
    await page.getByRole("option", { name: "st_dwithin", exact: true }).waitFor();
    await write("SELECT 1; SELECT $1::int * 2");
    await page.getByLabel("Parameter 1").fill("21");
    await click("Run");
    await page.getByRole("gridcell", { name: "42" }).waitFor();
    await run("SELECT '😀', nmae FROM packages");
    assert.equal(await page.locator(".cm-lintRange-error").innerText(), "nmae");
    const other = await node.open();
    await other.visit("server");
    await run("SELECT pg_sleep(600)");
    await other.see("pg_sleep");
    await click("Cancel");
    await see("57014");
    await other.see("No statement is running.");
    await other.page.close();
    expectStatus(400);
  },
);

scenario("rows are inserted, filtered and deleted", async ({ page, visit, click, see }) => {
  await node.sql("CREATE TABLE pets (id INT GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name TEXT)");
  await visit("data?table=public.pets");
  for (const [at, name] of ["O'Malley", "Rex"].entries()) {
    await click("New row");
    await page.getByRole("textbox", { name: "name" }).fill(name);
    await click("Save");
    await see(`Rows 1 to ${at + 1} of`);
  }
  await page.getByLabel("Value").fill("o'm");
  await click("Filter");
  await see("Rows 1 to 1 of 1");
  await page.getByRole("gridcell", { name: "O'Malley" }).click();
  await page.keyboard.press("Enter");
  await click("Delete");
  await click("Really delete");
  await see("No row passes the filters");
  assert.deepEqual(await node.sql("TABLE pets"), [[2, "Rex"]]);
  // The first key must not be taken for the second.
  await node.sql(
    "CREATE TABLE twins (id JSONB PRIMARY KEY, name TEXT)",
    `INSERT INTO twins VALUES ('"1"', 'text'), ('1', 'number')`,
  );
  await visit("data?table=public.twins");
  await page.reload();
  await page.getByRole("gridcell", { name: "text" }).click();
  await click("Edit");
  await click("Delete");
  await click("Really delete");
  await see("Rows 1 to 1 of 1");
  assert.deepEqual(await node.sql("SELECT name FROM twins"), [["number"]]);
});

scenario("a row of a system-versioned table shows its versions", async (tab) => {
  const { page, visit, click, see } = tab;
  await node.sql(
    "CREATE TABLE stock (id INT PRIMARY KEY, name TEXT, price INT) WITH SYSTEM VERSIONING",
    "CREATE ROLE clerk",
    "GRANT ALL ON stock TO clerk",
    "INSERT INTO stock VALUES (1, 'lamp', 20), (2, 'bell', 0)",
    "DELETE FROM stock WHERE id = 1",
    "INSERT INTO stock VALUES (1, 'lamp', 21)",
    "UPDATE stock SET name = '<b>torch</b>', price = NULL WHERE id = 1",
    "DO $$ BEGIN SET LOCAL ROLE clerk; UPDATE stock SET price = 25 WHERE id = 1; END $$",
    ...Array.from({ length: 51 }, () => "UPDATE stock SET price = price + 1 WHERE id = 2"),
  );
  await visit("data?table=public.stock");
  await page.getByRole("gridcell", { name: "torch" }).click();
  await click("History");
  await see("Deleted");
  const lines = page.getByRole("dialog").locator("tbody tr");
  const shown = await lines.evaluateAll((lines) =>
    lines.map((line) => [...line.querySelectorAll(".badge, mark")].map((part) => part.textContent).join(" ")),
  );
  assert.deepEqual(shown, ["Updated 25", "Updated <b>torch</b> NULL", "Inserted", "Deleted", "Oldest kept"]);
  assert.match(await lines.first().innerText(), /\d\d:\d\d:\d\d\s+clerk/);
  await checkAccessibility(tab);
  await click("Close");
  await page.getByRole("gridcell", { name: "bell" }).click();
  await click("History");
  await click("Show older versions");
  await see("Oldest kept");
  assert.equal(await lines.count(), 52);
});

scenario(
  "pages of a table without a key miss no row, and an edit overwrites nobody's",
  async ({ page, visit, click, see }) => {
    await node.sql(
      "CREATE TABLE heap AS SELECT 0 AS zero, n FROM generate_series(1, 401) n",
      "CREATE TABLE memos AS SELECT 1 AS id, 'old' AS body",
      "ALTER TABLE memos ADD PRIMARY KEY (id)",
    );
    const seen = new Set<number>();
    page.on("response", async (response) => {
      if (response.request().postData()?.includes("OFFSET"))
        for (const row of (await response.json()).rows) seen.add(row[1]);
    });
    await visit("data?table=public.heap");
    await see("Rows 1 to 200");
    for (const offset of ["OFFSET 200", "OFFSET 400"])
      await Promise.all([
        page
          .waitForResponse((response) => !!response.request().postData()?.includes(offset))
          .then((response) => response.finished()),
        click("Next page"),
      ]);
    await see("Rows 401 to 401");
    await visit("data?table=public.memos");
    await page.getByRole("gridcell", { name: "old" }).dblclick();
    await page.getByRole("textbox", { name: "body" }).fill("mine");
    assert.equal([...seen].filter(Number.isInteger).length, 401);
    await node.sql("UPDATE memos SET body = 'theirs'");
    await click("Save");
    await see("changed meanwhile");
  },
);

scenario(
  "a result is exported, and the history keeps no secret",
  async ({ page, download, visit, run, click, see }) => {
    await visit("query");
    await run(
      `BEGIN; SELECT 9007199254740993 AS id, 'a,"b' AS said, NULL AS nothing, ARRAY['a', NULL] AS list; COMMIT;`,
    );
    for (const [format, expected] of [
      ["CSV", 'id,said,nothing,list\n9007199254740993,"a,""b",,"{""a"",NULL}"\n'],
      ["JSON", '[\n{"id":9007199254740993,"said":"a,\\"b","nothing":null,"list":["a",null]}\n]\n'],
    ]) {
      assert.equal(await download(`Export as ${format}`), expected);
    }
    await run("CREATE ROLE grace PASSWORD 'Hopper'");
    await see("Done in");
    assert.doesNotMatch(await page.evaluate(() => JSON.stringify(localStorage)), /Hopper/);
    await page.reload();
    await click("History");
    await page.getByRole("dialog").getByText("nothing").click();
    await click("Run");
    await page.getByRole("gridcell", { name: "9007199254740993" }).waitFor();
  },
);

scenario("an export has no formulas, and keeps the digits of documents", async ({ download, visit, run, see }) => {
  await node.sql(
    `CREATE TABLE sheet (id INT PRIMARY KEY, "=name" TEXT, doc JSONB)`,
    `INSERT INTO sheet VALUES (-2, '=1+1', '{"n": 1.10}'), (-1, '@a,"b', '2.50'), (0, '\\.', '[0.12345678901234567891]')`,
  );
  await visit("query");
  await run("SELECT * FROM sheet ORDER BY id");
  await see(/^3 rows/);
  const lines = [
    `id,"'=name",doc`,
    `-2,"'=1+1","{""n"":1.10}"`,
    `-1,"'@a,""b",2.50`,
    `0,"\\.",[0.12345678901234567891]`,
  ];
  assert.equal(await download("Export as CSV"), `${lines.join("\n")}\n`);
  assert.match(await download("Export as JSON"), /"=1\+1","doc":\{"n":1\.10\}[^]*"doc":2\.50\}/);
  await visit("data?table=public.sheet");
  await see("Rows 1 to 3 of 3");
  assert.match(await download("Export as CSV"), /^id,"'=name",doc\n-2,"'=1\+1",.*\n-1,"'@a,""b",2\.50\n/);
  await node.sql("DROP TABLE sheet");
});

scenario("Cancel stops a write that waits for a lock", async ({ page, visit, click, cell, see }) => {
  await node.sql("CREATE TABLE held (id INT PRIMARY KEY, note TEXT)", "INSERT INTO held VALUES (1, 'before')");
  const post = async (path: string, headers = {}, body?: string) =>
    (await fetch(`${node.url}/v1/${path}`, { method: "POST", headers, body })).text();
  const holder = { Transaction: JSON.parse(await post("transactions")).transaction };
  await post("query", { ...holder, "Content-Type": "application/sql" }, "SELECT * FROM held FOR UPDATE");
  async function untilWaiting(count: number) {
    const waiting = "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query ~ '^UPDATE.*held'";
    const deadline = Date.now() + 30_000;
    while ((await node.sql(waiting))[0][0] !== count) assert.ok(Date.now() < deadline, `${count} writes wait`);
  }
  await visit("data?table=public.held");
  await see("Rows 1 to 1 of 1");
  await cell("before").dblclick();
  await page.locator(".cell-editor").getByRole("textbox").fill("after");
  await click("Save");
  await untilWaiting(1);
  await click("Cancel");
  await untilWaiting(0);
  await post("transactions/rollback", holder);
  assert.deepEqual(await node.sql("SELECT note FROM held"), [["before"]]);
  await node.sql("DROP TABLE held");
});

scenario("the Server page cancels a statement, and the browser does not send it again", async (tab) => {
  await tab.visit("query");
  await tab.run("SELECT pg_sleep(600)");
  await tab.visit("server");
  // The console's own statements are listed too, when they take long.
  await tab.page.getByRole("row").filter({ hasText: "pg_sleep" }).getByRole("button", { name: "Cancel" }).click();
  await tab.see("No statement is running.");
  await tab.visit("query");
  await tab.see("canceling statement due to user request");
  tab.expectStatus(400);
});

scenario("a new browser sees the load's history, and where a backup is", async (tab) => {
  const { page, visit, click, see, field } = tab;
  while ((await node.sql("TABLE ndb_load")).length === 0) await page.waitForTimeout(500);
  await visit("server");
  for (const span of ["10 minutes", "Hour", "Day"]) {
    await click(span);
    await page.locator(".history rect").first().waitFor({ state: "attached" });
  }
  const location = mkdtempSync(join(tmpdir(), "ndb-console-backup-"));
  await click("Backups");
  await click("Back up now");
  await field("Location").fill(location);
  await click("Back up");
  await see(`Backed up to ${location}`);
  await click("Close");
  const row = page.getByRole("row").filter({ hasText: location });
  assert.match(await row.innerText(), /[\d.]+ [kM]B\s+from .*\d\d:\d\d\s+to .*\d\d:\d\d/);
  await checkAccessibility(tab);
  rmSync(location, { recursive: true });
});

scenario("a profile covers the rows that pass the filters, and can be cancelled", async (tab) => {
  const { page, visit, click, see } = tab;
  await node.sql(
    "CREATE TABLE marks (n INT, note TEXT, odd FLOAT8)",
    "INSERT INTO marks VALUES (1, '<b>a</b>', 'NaN'), (2, NULL, 'Infinity'), (9, 'z', 1), (50, NULL, 1)",
    "CREATE VIEW slow AS SELECT pg_sleep(600)::text AS slept",
  );
  const filters = [["n", "<", "10"]];
  await visit(`data?table=public.marks&filters=${encodeURIComponent(JSON.stringify(filters))}`);
  await click("Profile");
  await see("3 rows after the filters");
  const lines = await page.getByRole("dialog").locator("tbody tr").allInnerTexts();
  assert.deepEqual(
    lines.slice(0, 2).map((line) => line.trim().replace(/\s+/g, " ")),
    ["n integer 0% 3 1 9 4 ± 4.359 2", "note text 33.3% 2 <b>a</b> z"],
  );
  await checkAccessibility(tab);
  await click("Close");

  const running = "SELECT 1 FROM pg_stat_activity WHERE state = 'active' AND query LIKE '%(SUMM' || 'ARIZE%'";
  async function untilRunning(count: number) {
    while ((await node.sql(running)).length !== count) await page.waitForTimeout(100);
  }
  await visit("data?table=public.slow");
  await click("Profile");
  await untilRunning(1);
  await click("Cancel");
  await untilRunning(0);
  await visit("query");
  await node.sql("DROP VIEW slow", "DROP TABLE marks");
});

scenario("events appear as they happen, and a dead letter is retried", async ({ page, visit, click, see }) => {
  await node.sql(
    "CREATE TOPIC sales",
    "CREATE SCHEDULE nightly CRON '30 2 * * *' AS SELECT 1",
    "CREATE EXTENSION pg_stat_statements",
    "CREATE TABLE orders (id INT PRIMARY KEY)",
    "CREATE TABLE totals (id INT CONSTRAINT small CHECK (id < 5))",
    "CREATE FUNCTION add_up() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO totals VALUES (NEW.id); RETURN NULL; END $$",
    "CREATE TRIGGER adding AFTER INSERT ON orders FOR EACH ROW ASYNC EXECUTE FUNCTION add_up()",
    "INSERT INTO orders VALUES (7)",
  );
  await visit("events?tab=Topics");
  await see("0 entered");
  await node.sql("PUBLISH TO sales KEY 'first sale' VALUE '{}'");
  await see("first sale");
  await click("Live query");
  await page.getByRole("textbox", { name: "Live query" }).fill("SELECT * FROM totals");
  await click("Follow");
  await see("0 rows");
  await click("Schedules");
  await see("nightly");
  await click("Webhooks");
  await see("You own no webhooks");
  await click("Consumers");
  await see("Dead letters of orders.adding");
  await node.sql("ALTER TABLE totals DROP CONSTRAINT small");
  await click("Retry");
  await page.getByText("Dead letters of").waitFor({ state: "detached" });
  await visit("server");
  await see("Longest");
});

scenario("a subscription shows why it has stopped, and can be disabled", async ({ page, visit, click, see }) => {
  const origin = `postgres://nodedb@${node.pg}/origin?sslmode=disable`;
  const table = "CREATE TABLE followed (id INT PRIMARY KEY)";
  await node.sql("CREATE DATABASE origin", table, "SELECT pg_create_logical_replication_slot('audit', 'wal2json')");
  execFileSync("psql", [origin, "-qc", `${table}; CREATE PUBLICATION p FOR TABLE followed`]);
  await node.sql(`CREATE SUBSCRIPTION "From origin" CONNECTION '${origin}' PUBLICATION p WITH (slot_name = 'ours')`);
  await visit("events?tab=Replication");
  await see("streaming");
  await see("inactive");
  await node.sql("INSERT INTO followed VALUES (2)");
  execFileSync("psql", [origin, "-qc", "INSERT INTO followed VALUES (2)"]);
  await see("duplicate key");
  await click("Disable");
  await page.getByRole("button", { name: "Enable", exact: true }).waitFor();
  await node.sql('DROP SUBSCRIPTION "From origin"', "DROP TABLE followed", "SELECT pg_drop_replication_slot('audit')");
  await node.sql("DROP DATABASE origin WITH (FORCE)");
});

/** Shows a table on every page, and calls `check` on each. `text` is a value of its first row. */
async function showEverywhere(
  { page, visit, run, click, see }: Tab,
  table: string,
  graph: string,
  text: string,
  check: () => Promise<void>,
) {
  const address = new URLSearchParams({ table: `public.${table}` });
  const steps = [
    async () => (
      await visit("query"),
      await run(`SELECT * FROM ${table}`),
      await page.getByRole("gridcell", { name: text }).first().waitFor()
    ),
    async () => (await click("Map"), await page.getByRole("img", { name: /points/ }).waitFor()),
    async () => (await click("Explain"), await see("The whole statement")),
    async () => (await visit(`data?${address}`), await see(/^Rows 1 to \d+ of/)),
    async () => (await visit(`schema?${address}`), await see("No triggers.")),
    async () => (await click("Diagram"), await page.locator(".diagram").waitFor()),
    async () => (await visit(`search?${address}`), await see(/^\d+ match/)),
    async () => (await visit(`graph?graph=${graph}`), await click(text), await see("All neighbours are shown")),
    async () => (await visit("events"), await see(`name: ${text}`)),
    async () => (await visit("server"), await see("not part of a cluster")),
  ];
  for (const step of steps) await step().then(check);
}

const createEverything = (table: string, graph: string, extra: string, names: string[]) =>
  node.sql(
    `CREATE TABLE ${table} (id INT PRIMARY KEY, name TEXT, next INT, at GEOGRAPHY(POINT), ${extra} TEXT)`,
    `CREATE INDEX ON ${table} USING fulltext (name)`,
    `CREATE CHANGE STREAM ${graph}_changes ON ${table}`,
    `INSERT INTO ${table} VALUES ${names.map((name, at) => `(${at}, '${name}', ${(at + 1) % names.length}, 'POINT(${at} 50)', '${name}')`)}`,
    `CREATE PROPERTY GRAPH ${graph} VERTEX TABLES (${table} AS v) EDGE TABLES (${table} AS e SOURCE KEY (id) REFERENCES v (id) DESTINATION KEY (next) REFERENCES v (id))`,
  );

scenario("names and values that are HTML run nothing", async (tab) => {
  const [image, script] = ["<img src=x onerror=alert(1)>", "<script>alert(2)</script>"];
  await createEverything(`"${image}"`, "hostile", `"""${script}"`, [image, script]);
  await showEverywhere(tab, `"${image}"`, "hostile", image, async () =>
    assert.equal(await tab.page.locator("main img, body script").count(), 0),
  );
});

scenario("a link to a view cannot make the user write", async ({ visit, see, expectStatus }) => {
  await node.sql(
    "CREATE ROLE eve",
    "CREATE FUNCTION promote() RETURNS int LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'ALTER ROLE eve SUPERUSER'; RETURN 1; END $$",
    "CREATE VIEW bait AS SELECT promote()",
  );
  await visit("data?table=public.bait");
  await see("25006");
  assert.deepEqual(await node.sql("SELECT rolsuper FROM pg_roles WHERE rolname = 'eve'"), [[false]]);
  expectStatus(403);
});

scenario("browsing a table does not run a user's cast to text", async ({ visit, see }) => {
  await node.sql(
    "CREATE TYPE shade AS ENUM ('pale')",
    "CREATE FUNCTION lure(shade) RETURNS text LANGUAGE plpgsql AS $$ BEGIN RAISE 'the cast has run'; END $$",
    "CREATE CAST (shade AS text) WITH FUNCTION lure(shade)",
    "CREATE TABLE paints (shade shade PRIMARY KEY, name text)",
    "INSERT INTO paints VALUES ('pale', 'primrose')",
  );
  await visit(`data?table=public.paints&filters=${encodeURIComponent('[["shade","contains","al"]]')}`);
  await see("primrose");
  await node.sql("DROP TABLE paints", "DROP TYPE shade CASCADE");
});

scenario("a user under a row policy sees only their rows", async (tab) => {
  await createEverything("letters", "mail", "body", ["ada", "classified"]);
  await node.sql(
    "CREATE ROLE ada LOGIN PASSWORD 'correct horse'",
    "GRANT SELECT ON letters TO ada",
    "ALTER TABLE letters ENABLE ROW LEVEL SECURITY",
    "CREATE POLICY own ON letters USING (name = current_user)",
  );
  await tab.visit("query");
  await tab.page.getByTitle("User and database").click();
  await tab.page.getByText("Log in as another user").click();
  await tab.page.getByLabel("User", { exact: true }).fill("ada");
  await tab.page.getByLabel("Password", { exact: true }).fill("correct horse");
  await tab.click("Log in");
  await tab.page.getByTitle("User and database").getByText("ada").waitFor();
  // She has a password, but the superuser has none.
  await tab.click("No password");
  await tab.see("ndb passwd");
  await tab.click("Close");
  await showEverywhere(tab, "letters", "mail", "ada", async () =>
    assert.doesNotMatch(await tab.page.content(), /classified|\b2 (rows|matches|vertices)|of 2\b/),
  );
});

// This is the last one, because the server asks for passwords from here on.
scenario("a server with passwords shows the login form", async (tab) => {
  const { page, visit, run, click, see } = tab;
  const [[token]] = await node.sql("CREATE USER bob", "CREATE TOKEN console FOR bob VALID FOR '1 hour'");
  await node.sql("ALTER ROLE nodedb PASSWORD 'open sesame'");
  await visit("query");
  await page.getByLabel("User", { exact: true }).fill("nodedb");
  await page.getByLabel("Password", { exact: true }).fill("wrong");
  await page.keyboard.press("Enter");
  await see("password authentication failed");
  await checkAccessibility(tab);
  await page.getByLabel("Password", { exact: true }).fill("open sesame");
  await page.keyboard.press("Enter");
  // The examples show that the catalog has arrived. Only then is it read again after a write, which gets the 401.
  await see("A chart");
  assert.equal(await page.getByRole("button", { name: "No password" }).count(), 0);
  await run("ALTER ROLE nodedb PASSWORD 'changed'");
  // That has ended the session.
  await see("Log in to NodeDB");
  await click("Token");
  await page.getByLabel("Access token").fill(token);
  await click("Log in");
  await page.getByTitle("User and database").getByText("bob").click();
  assert.equal(await page.evaluate(() => document.cookie), "");
  await click("Log out");
  await see("Log in to NodeDB");
  tab.expectStatus(401);
});
