// Runs the code of `docs/guides/browser.md` as it stands there. Only the server's address is replaced.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, afterEach, before, test } from "node:test";
import type { Page } from "playwright-core";
import { bundle, start, type World } from "./harness.ts";

const guide = readFileSync("../../docs/guides/browser.md", "utf8").replaceAll('"http://127.0.0.1:6480"', "address");
const block = (info: string) => guide.split(`\`\`\`${info}\n`)[1]!.split("```")[0]!;

let world: World;
before(async () => {
  world = await start();
  await world.sql(...block("sql").split(";\n").slice(0, -1));
  world.files.set("/notes/", block("html index.html"));
  for (const name of ["notes.js", "cache.js"]) world.files.set(`/notes/${name}`, block(`js ${name}`));
});
after(() => world.stop());
afterEach(async () => {
  await world.closeDevices();
  await world.sql("DELETE FROM notes");
  assert.deepEqual(world.exceptions.splice(0), []);
});

async function run(script: string) {
  const page = await (await world.device()).tab();
  await page.evaluate((token) => (localStorage.token = token), await world.tokenOf("ada", "RESTRICTED"));
  const printed: string[] = [];
  page.on("console", (message) => message.type() === "log" && printed.push(message.text()));
  world.files.set("/script.js", bundle(script));
  await page.evaluate('import("/script.js").then(() => {})');
  return { page, printed };
}

test("the queries print what their comments say", async () => {
  const script = block("js queries.js");
  const { printed } = await run(script);
  assert.deepEqual(
    printed,
    Array.from(script.matchAll(/; \/\/ (.*)/g), (comment) => comment[1]),
  );
});

test("the React component follows the table", async () => {
  const { page } = await run(`${block("jsx search.jsx")}
    import { createRoot } from "react-dom/client";
    createRoot(document.getElementById("root")).render(<Popular least={2} />);`);
  await world.sql(
    "INSERT INTO notes (id, title, likes) VALUES (gen_random_uuid(), 'Liked', 2), (gen_random_uuid(), 'Not', 1)",
  );
  await page.getByText("Liked").waitFor();
  assert.deepEqual(await page.getByRole("listitem").allTextContents(), ["Liked"]);
});

async function openNotes(user: string) {
  const [device, token] = [await world.device(), await world.tokenOf(user, "RESTRICTED")];
  device.context.on("dialog", (dialog) => dialog.accept(token));
  const page = await device.tab("/notes/");
  await page.evaluate(() => navigator.serviceWorker.ready.then(() => {}));
  await state(page, "online, 0 pending");
  return { ...device, page };
}

const state = (page: Page, text: string) => page.getByText(text, { exact: true }).waitFor();

/** Waits until the page has these notes, each as "title|text|likes". */
const shows = (page: Page, ...notes: string[]) =>
  page.waitForFunction((expected) => {
    const values = (form: Element) =>
      ["title", "body", "likes"].map((name) => (form as any).elements[name].value).join("|");
    return Array.from(document.querySelectorAll("li form"), values).sort().join() === expected;
  }, notes.toSorted().join());

test("two pages edit the same notes offline, come back and converge", async () => {
  await world.sql(
    "INSERT INTO notes (id, owner, shared, title) VALUES (gen_random_uuid(), 'ada', false, 'Secret diary')",
  );
  const [ada, bob] = [await openNotes("ada"), await openNotes("bob")];
  const titles = ["Fields", "Same", "Counter", "Deleted", "Refused"];
  for (const title of titles) {
    await ada.page.getByLabel("New note").fill(title);
    await ada.page.getByRole("button", { name: "Add" }).click();
  }
  const fresh = titles.map((title) => `${title}||0`);
  await shows(bob.page, ...fresh);
  await state(ada.page, "online, 0 pending");
  const ids = Object.fromEntries(await world.sql("SELECT title, id FROM notes"));
  const note = (page: Page, title: string) => page.locator(`[id="${ids[title]}"]`);
  const click = (page: Page, title: string, name: string) => note(page, title).getByRole("button", { name }).click();
  async function type(page: Page, title: string, label: string, text: string) {
    await note(page, title).getByLabel(label).fill(text);
    await note(page, title).getByLabel(label).blur();
  }

  await Promise.all([ada.setOffline(true), bob.setOffline(true)]);
  await type(ada.page, "Fields", "Title", "Fields of Ada");
  await type(ada.page, "Same", "Text", "earlier");
  await click(ada.page, "Counter", "Like");
  await click(ada.page, "Counter", "Like");
  await click(ada.page, "Deleted", "Delete");
  await type(ada.page, "Secret diary", "Text", "Secret entry");
  await state(ada.page, "offline, 6 pending");
  await type(bob.page, "Refused", "Title", "A title that is much too long");
  await type(bob.page, "Fields", "Text", "of Bob");
  await type(bob.page, "Same", "Text", "later");
  await click(bob.page, "Counter", "Like");
  await type(bob.page, "Deleted", "Text", "too late");
  await state(bob.page, "offline, 5 pending");

  world.isSiteDown = true;
  await bob.page.reload();
  await state(bob.page, "offline, 5 pending");
  await shows(
    bob.page,
    "Fields|of Bob|0",
    "Same|later|0",
    "Counter||1",
    "Deleted|too late|0",
    "A title that is much too long||0",
  );
  world.isSiteDown = false;

  // The later write arrives first, so the order of arrival cannot be what decides.
  await bob.setOffline(false);
  await state(bob.page, "online, 0 pending");
  await ada.setOffline(false);
  const merged = ["Counter||3", "Fields of Ada|of Bob|0", "Refused||0", "Same|later|0"];
  await shows(bob.page, ...merged);
  await shows(ada.page, ...merged, "Secret diary|Secret entry|0");
  await state(ada.page, "online, 0 pending");
  const stored = await world.sql("SELECT concat_ws('|', title, body, likes) FROM notes WHERE shared ORDER BY title");
  assert.deepEqual(stored.flat(), merged);
  const lost = await ada.page.evaluate(async () => {
    const { Client } = await import("./dist/index.js" as string);
    const client = new Client({ url: address, token: localStorage.token });
    return (await client.query("SELECT column_name, value FROM ndb_sync_conflicts WHERE value = '\"earlier\"'")).rows;
  });
  assert.deepEqual(lost, [{ column_name: "body", value: "earlier" }]);

  assert.equal(await ada.page.getByText("Taken back").count(), 0);
  await bob.page.reload();
  await bob.page.getByRole("button", { name: /^Taken back: .*check constraint/ }).click();
  await bob.page.getByText("Taken back").waitFor({ state: "detached" });

  // A note that becomes private leaves the other page, and nothing of it arrives there afterwards.
  await note(ada.page, "Same").getByLabel("Shared").click();
  await type(ada.page, "Same", "Text", "Secret now");
  await click(ada.page, "Counter", "Like");
  await shows(bob.page, "Counter||4", "Fields of Ada|of Bob|0", "Refused||0");
  const hidden = new RegExp(`Secret|${ids["Secret diary"]}`);
  assert.match(ada.proxy.received, hidden);
  assert.doesNotMatch(bob.proxy.received, hidden);
});
