// The questions of `oracles/search/help_desk.py` in the Search page. The server downloads a model, so `npm test` leaves
// this file out.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { quoteText } from "../src/sql/text.ts";
import { node, scenario } from "./scenario.ts";

const FOUND_MIN = 9;
const { tickets, questions }: Record<"tickets" | "questions", [string, string][]> = JSON.parse(
  readFileSync("../oracles/search/help_desk.json", "utf8"),
);

scenario("questions in everyday words find their ticket first", async ({ page, visit, field, click, see }) => {
  await visit("schema?tab=Models");
  await click("New model");
  await field("Name").fill("desk");
  await click("Create");
  await see("Embed a column");
  await node.sql(
    `CREATE TABLE tickets (id INT GENERATED ALWAYS AS IDENTITY PRIMARY KEY, title TEXT, body TEXT,
      whole TEXT GENERATED ALWAYS AS (title || ': ' || body) STORED, meaning VECTOR(384) EMBED (whole) USING desk)`,
    "CREATE INDEX ON tickets USING fulltext (title, body)",
    `INSERT INTO tickets (title, body) VALUES ${tickets.map((ticket) => `(${ticket.map(quoteText)})`)}`,
    "WAIT FOR CONSUMER tickets.meaning",
  );
  const missed = [];
  for (const [question, wanted] of questions) {
    await page.goto("about:blank");
    await visit(`search?table=public.tickets&words=${encodeURIComponent(question)}`);
    const found = await page.locator(".hit b").first().innerText();
    if (found !== wanted) missed.push(`"${question}" found "${found}"`);
    assert.equal(await field("Words").inputValue(), question);
    await page.waitForLoadState("networkidle");
    assert.equal(await page.getByText("Did you mean").count(), 0);
  }
  console.log(`${questions.length - missed.length} of ${questions.length}`, missed);
  assert.ok(questions.length - missed.length >= FOUND_MIN);
});
