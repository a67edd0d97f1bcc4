// The console of a cluster with two Raft groups, through a node of group 1.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { launch, serveFromDisk } from "./harness.ts";

test("each Raft group has its own login, and one logout ends all", async (context) => {
  const folder = mkdtempSync(join(tmpdir(), "ndb-console-"));
  const options = ["--groups", "2", "--nodes", "1", "--dir", join(folder, "cluster")];
  const cluster = spawn(process.env.NDB ?? "../target/debug/ndb", ["cluster", "local", ...options], {
    stdio: ["ignore", "pipe", "ignore"],
  });
  const exited = once(cluster, "exit");
  context.after(async () => {
    cluster.kill("SIGINT");
    await exited;
    rmSync(folder, { recursive: true });
  });
  let url = "";
  for await (const line of createInterface(cluster.stdout)) {
    const ready = /^ready .* http=(\S+).* group=1$/.exec(line);
    if (!ready) continue;
    url = `http://${ready[1]}`;
    break;
  }
  cluster.stdout.resume();
  for (const body of ["CREATE DATABASE shop WITH raft_group = 1", "ALTER ROLE nodedb PASSWORD 'Lovelace'"]) {
    const headers = { "Content-Type": "application/sql" };
    const reply = await fetch(`${url}/v1/query`, { method: "POST", headers, body });
    assert.ok(reply.ok, await reply.text());
  }

  const browser = await launch();
  context.after(() => browser.close());
  const page = await browser.newPage({ viewport: { width: 1360, height: 860 } });
  page.setDefaultTimeout(Number(process.env.CONSOLE_TIMEOUT_MS ?? 60_000));
  await serveFromDisk(page);
  const see = (text: string | RegExp) => page.getByText(text).filter({ visible: true }).first().waitFor();
  const click = (name: string) => page.getByRole("button", { name, exact: true }).click();
  async function logIn() {
    await page.getByLabel("User", { exact: true }).fill("nodedb");
    await page.locator("input[name=password]").fill("Lovelace");
    await click("Log in");
  }
  async function choose(database: string) {
    await page.getByTitle("User and database").click();
    await page.getByRole("dialog").getByRole("combobox").selectOption(database);
  }

  await page.goto(`${url}/#/server`);
  await logIn();
  await see("in nodedb");
  await choose("shop");
  await see("needs its own login");
  await logIn();
  await see("in shop");
  await page.getByRole("group", { name: "Raft groups" }).getByText("healthy").nth(1).waitFor();
  await choose("nodedb");
  await see("in nodedb");
  await choose("shop");
  await see("in shop");
  assert.equal((await page.context().cookies()).length, 2);

  await page.getByTitle("User and database").click();
  await click("Log out");
  await see("Log in to NodeDB");
  assert.deepEqual(await page.context().cookies(), []);
});
