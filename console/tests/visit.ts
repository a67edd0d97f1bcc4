// Logs in to a running server and opens every page of the console. `oracles/security/traps.py` runs it.
//   node tests/visit.ts URL USER PASSWORD TABLE

import { launch, serveFromDisk, TOUR } from "./harness.ts";

const [url, user, password, table] = process.argv.slice(2) as [string, string, string, string];
const browser = await launch();
const page = await browser.newPage();
page.setDefaultTimeout(120_000);
await serveFromDisk(page);

// Pages poll and keep streams open, so only queries count.
const running = new Set<unknown>();
page.on("request", (request) => request.url().endsWith("/v1/query") && running.add(request));
page.on("requestfinished", (request) => running.delete(request));
page.on("requestfailed", (request) => running.delete(request));

await page.goto(url);
await page.getByLabel("User", { exact: true }).fill(user);
await page.locator("input[type=password]").fill(password);
await page.locator("button[type=submit]").click();
await page.locator("input[type=password]").waitFor({ state: "detached" });
const tabs = [
  "data?view=Chart&",
  ...["Backups", "Forks", "Peers"].map((tab) => `server?tab=${tab}&`),
  ...["Diagram", "Models", "Other objects"].map((tab) => `schema?tab=${tab}&`),
  ...["Tokens", "Policies", "End users"].map((tab) => `access?tab=${tab}&`),
  ...["Streams", "Topics", "Consumers", "Schedules"].map((tab) => `events?tab=${tab}&`),
];
for (const address of [...Object.keys(TOUR).map((name) => `${name}?`), ...tabs]) {
  await page.goto(`${url}/#/${address}table=${table}`);
  do await page.waitForTimeout(400);
  while (running.size > 0);
}
await browser.close();
