// Scenarios for tabs, saved queries, links and charts.

import assert from "node:assert/strict";
import { test } from "node:test";
import { restoreSettings } from "../src/ui/chart/settings.ts";
import { timeTicks } from "../src/ui/chart/ticks.ts";
import { node, scenario } from "./scenario.ts";

scenario("tabs keep their results, a saved query returns, and a link can only read", async (tab) => {
  const { page, visit, run, write, click, see, field, cell } = tab;
  await node.sql("CREATE TABLE jars AS SELECT 'honey' AS filling");
  await visit("query");
  await run("BEGIN ISOLATION LEVEL SERIALIZABLE; DELETE FROM jars; SELECT count(*) || ' left' FROM jars; ROLLBACK");
  assert.match(await field("Statement").innerText(), /2: DELETE FROM jars/);
  await click("Show rows of jars");
  await cell("honey").waitFor();
  await click("Query 1");
  await cell("0 left").waitFor();
  await write("DELETE FROM jars WHERE filling = $1");
  await field("Parameter 1").fill("honey");
  await click("Save");
  await field("Name").fill("Eat");
  await page.keyboard.press("Enter");
  await click("Close Eat");
  await page.reload();
  await click("Eat");
  await click("Share");
  const link = await field("Link").inputValue();
  await page.goto(link.replace("database=nodedb", "database=other"));
  await see("This link is for the database other");
  await page.goto(link);
  await see("This text came from a link");
  await see("Run a statement to see its result");
  await click("Run");
  await see("25006");
  await click("Allow writes");
  await click("Run");
  await see("DELETE 1");
  tab.expectStatus(403);
});

scenario("saved queries travel in a file, and can then only read", async (tab) => {
  const { page, visit, write, click, see, field, download } = tab;
  async function upload(text: string) {
    const [chooser] = await Promise.all([page.waitForEvent("filechooser"), click("Import queries")]);
    await chooser.setFiles({ name: "queries.json", mimeType: "application/json", buffer: Buffer.from(text) });
  }
  await node.sql("CREATE TABLE pots AS SELECT 1 AS id");
  await visit("query");
  await write("DELETE FROM pots");
  await click("Save");
  await field("Name").fill("Empty");
  await page.keyboard.press("Enter");
  await click("Close Empty");
  const file = await download("Export queries");
  assert.deepEqual(JSON.parse(file), [{ name: "Empty", sql: "DELETE FROM pots", params: [] }]);
  await click("Delete Empty");
  await upload('[{"name": "Valid", "sql": "SELECT 1"}, null]');
  await see("entry 2 of the file is not a saved query");
  await upload(file);
  await click("Empty");
  assert.equal(await download("Export queries"), file);
  await click("Run");
  await see("25006");
  tab.expectStatus(403);
});

scenario("charts and exports have all rows, as the server groups them", async (tab) => {
  const { page, visit, run, click, see, field, download } = tab;
  await node.sql(`CREATE TABLE takings AS SELECT n AS id, date '2025-01-01' + n % 700 AS day, (ARRAY['east', 'west', NULL])[n % 3 + 1] AS region,
    n * 0.01 AS revenue FROM generate_series(1, 5100) n`);
  async function check(condition: string) {
    const expected = await node.sql(
      `SELECT to_char(day, 'YYYY-MM'), coalesce(region, 'NULL'), sum(revenue)::float8 FROM takings WHERE ${condition} GROUP BY 1, 2`,
    );
    assert.deepEqual((await download("Values")).trim().split("\n").slice(1).sort(), expected.map(String).sort());
  }
  await visit("query");
  // The first query runs again for its chart. The rows of the second are sent back.
  await run("TABLE takings");
  await click("Chart");
  await check("true");
  await run("SELECT date_trunc('month', day) AS month, region, sum(revenue) FROM takings GROUP BY 1, 2");
  await see("From 72 rows.");
  await check("true");
  assert.match(await download("Picture"), /^.PNG/);

  await visit("data?table=public.takings&view=Chart");
  await field("Value").fill("st");
  await page.keyboard.press("Enter");
  await see("From 3,400 rows.");
  assert.match(page.url(), /filters=/);
  await check("region IS NOT NULL");
  assert.equal((await download("Export as CSV")).trim().split("\n").length, 3401);
  await click("Open as SQL");
  await see("1,000 rows");
  await visit(`data?table=public.takings&filters=[["id", "IS NULL OR pg_sleep(600) IS NULL", ""]]`);
  await see("The filters of this link are not valid");
});

test("the settings of a chart follow their columns, and do not pass to others", () => {
  const stored = { type: "Bars", x: 0, measures: [1], split: -1, aggregate: "sum", period: "value", names: ["a", "b"] };
  const columns = (...names: string[]) => names.map((name) => ({ name, type: "integer" }));
  const { x, measures, split } = restoreSettings(stored, columns("b", "c", "a"))!;
  assert.deepEqual([x, measures, split], [2, [0], -1]);
  assert.equal(restoreSettings(stored, columns("a", "c")), undefined);
  assert.equal(restoreSettings({ ...stored, x: "0; DROP" }, columns("a", "b")), undefined);
});

test("the ticks of a monthly series are at the starts of months", () => {
  for (const length of [2, 3, 7, 12, 50])
    for (const countMax of [3, 12, 30]) {
      const months = Array.from({ length }, (_, month) => Date.UTC(2025, month + 1));
      const ticks = timeTicks(months, countMax);
      assert.ok(ticks.length >= 2 && ticks.length <= countMax + 1 && ticks.every((tick) => months.includes(tick)));
    }
});
