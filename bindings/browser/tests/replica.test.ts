// The offline replica: storage, tabs and failures. `guide.test.ts` has the merge of two pages.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, afterEach, before, beforeEach, test } from "node:test";
import { brotliCompressSync, gzipSync } from "node:zlib";
import type { Page } from "playwright-core";
import type { Replica, Subscription, Table } from "../src/index.js";
import { bundle, start, type World } from "./harness.ts";

declare global {
  var replica: Replica, tasks: Table<{ id: number; title: string; votes: number }>;
}

let world: World;
before(async () => {
  world = await start();
  await world.sql("CREATE ROLE worker LOGIN");
});
after(() => world.stop());
beforeEach(() =>
  world.sql(
    `CREATE TABLE tasks (id INT PRIMARY KEY, title TEXT UNIQUE, votes INT NOT NULL DEFAULT 0)
       WITH (sync = true, sync_counters = 'votes')`,
    "INSERT INTO tasks VALUES (1, 'first', 0)",
    "GRANT ALL ON tasks TO worker",
  ),
);
afterEach(async () => {
  await world.closeDevices();
  await world.sql("DROP TABLE tasks");
  assert.deepEqual(world.exceptions.splice(0), []);
});

async function open(page: Page, subscription?: Subscription) {
  await page.evaluate(async (subscription) => {
    window.replica = await sdk.openReplica(db, "test");
    window.tasks = await replica.subscribe("tasks", subscription);
  }, subscription);
  return page;
}

async function device(subscription?: Subscription) {
  const device = await world.device(await world.tokenOf("worker"));
  const page = await open(await device.tab(), subscription);
  await sync(page);
  return { ...device, page };
}

/** Waits until the replica has reconnected by itself, and is up to date. */
const sync = (page: Page) =>
  page.evaluate(async () => {
    await replica.status.until(({ connection }) => connection === "online");
    await replica.sync();
  });
const rowsOf = (page: Page) => page.evaluate(() => tasks.current.map(({ id, title, votes }) => [id, title, votes]));
const stored = () => world.sql("SELECT id, title, votes FROM tasks ORDER BY id");
const hasVotes = (page: Page, votes: number) =>
  page.evaluate((votes) => tasks.until(([first]) => first?.votes === votes).then(() => {}), votes);
const vote = (page: Page, times = 1) =>
  page.evaluate(async (times) => {
    while (times--) await tasks.increment({ id: 1 }, { votes: 1 });
  }, times);

test("the first write asks the browser not to evict the replica", async () => {
  const { page } = await device();
  const asked = await page.evaluate(async () => {
    let count = 0;
    // The user never answers.
    navigator.storage.persist = () => (count++, new Promise(() => {}));
    await tasks.increment({ id: 1 }, { votes: 1 });
    await tasks.increment({ id: 1 }, { votes: 1 });
    return count;
  });
  assert.equal(asked, 1);
});

test("values are the same while pending, after a pull and in a query", async () => {
  await world.sql(
    `CREATE TABLE kinds (part TEXT, id BIGINT, bytes BYTEA, ratio FLOAT8, exact NUMERIC, doc JSONB, v VECTOR(2), list BIGINT[],
       PRIMARY KEY (part, id)) WITH (sync = true)`,
  );
  const page = await (await world.device()).tab();
  const row = {
    part: 'ü"',
    id: 2n ** 62n + 1n,
    bytes: new Uint8Array([0, 200]),
    ratio: 0.1 + 0.2,
    exact: "1.50",
    doc: { a: [1, "x", null] },
    v: [1, 0.5],
    list: [1n, 2n ** 60n + 1n],
  };
  const seen = await page.evaluate(async (row) => {
    const replica = await sdk.openReplica(db, "kinds");
    const kinds = await replica.subscribe("kinds");
    await kinds.insert(row);
    const pending = kinds.get(row);
    await replica.sync();
    return [pending, ...kinds.current, ...(await db.query("SELECT * FROM kinds")).rows];
  }, row);
  assert.deepEqual(seen, [row, row, row]);
});

test("an integer beyond 64 bits is refused, not rounded", async () => {
  const { page } = await device();
  const code = await page.evaluate(() => tasks.delete({ id: (10n ** 20n + 1n) as never }).catch((error) => error.code));
  assert.equal(code, "22003");
});

test("wrong writes fail at once, or are taken back", async () => {
  const { page, setOffline, tab } = await device();
  const other = await tab();
  await setOffline(true);
  const codes = await page.evaluate(async () => {
    const failures = await Promise.all([
      failure(tasks.insert({ id: 1 })),
      failure(tasks.insert({ title: "no key" })),
      failure(tasks.delete({ id: 9 })),
      failure(tasks.update({ id: 1 }, { id: 2 })),
      failure(tasks.increment({ id: 1 }, { votes: 0.5 })),
      failure(replica.table("other").insert({ id: 1 })),
      failure(tasks.insert({ id: 2, title: "first" })),
      failure(tasks.insert({ id: 3, title: "third" })),
      failure(tasks.update({ id: 1 }, { nothing: 1 } as never)),
      failure(replica.sync()),
    ]);
    await replica.status.until(({ connection }) => connection === "offline");
    return failures.map(({ code }) => code);
  });
  assert.deepEqual(codes, ["23505", "23502", "P0002", "22023", "22023", "42P01", "none", "none", "none", "08006"]);
  await setOffline(false);
  await sync(page);
  assert.deepEqual(await rowsOf(page), [
    [1, "first", 0],
    [3, "third", 0],
  ]);
  await open(other);
  const refused = await other.evaluate(() =>
    replica.status.current.refused.map(({ op, key, code }) => [op, key, code]),
  );
  assert.deepEqual(refused, [
    ["insert", { id: 2 }, "23505"],
    ["update", { id: 1 }, "42703"],
  ]);
});

test("a transaction is stored and merged whole or not at all", async () => {
  const { page } = await device();
  const seen = await page.evaluate(async () => {
    const large = (title: string) =>
      replica.transaction((table) => {
        for (let id = 2; id < 300; id++) table("tasks").insert({ id });
        table("tasks").insert({ id: 300, title });
      });
    await large("first");
    await replica.sync();
    const refused = [tasks.current.length, replica.status.current.refused.length];
    const { code } = await failure(
      replica.transaction((table) => (table("tasks").delete({ id: 1 }), table("tasks").delete({ id: 9 }))),
    );
    await large("last");
    await replica.sync();
    return [refused, code, tasks.current.length];
  });
  assert.deepEqual(seen, [[1, 299], "P0002", 300]);
  assert.equal((await stored()).length, 300);
});

test("documents that a message cannot hold arrive unchanged", async () => {
  await world.sql("CREATE TABLE papers (id INT PRIMARY KEY, doc JSONB) WITH (sync = true)");
  const page = await (await world.device()).tab();
  const texts = [
    '{"$serde_json::private::RawValue":"1"}',
    '[{"$serde_json::private::Number":"1"}]',
    '{"$json":"1"}',
    "[".repeat(200) + "]".repeat(200),
  ];
  const seen = await page.evaluate(async (texts) => {
    const replica = await sdk.openReplica(db, "papers");
    const papers = await replica.subscribe("papers");
    for (const [id, text] of texts.entries()) await papers.insert({ id, doc: JSON.parse(text) });
    await replica.sync();
    const { rows } = await db.query("SELECT doc FROM papers ORDER BY id");
    return [papers.current, rows].map((all) => all.map(({ doc }) => JSON.stringify(doc)));
  }, texts);
  assert.deepEqual(seen, [texts, texts]);
});

test("a subscription selects rows and columns, and can change", async () => {
  await world.sql("INSERT INTO tasks VALUES (2, 'unwanted', 5), (10, 'unwanted too', 6)");
  const { page, proxy } = await device({ where: "votes >= $1", params: [5], columns: ["votes"] });
  const current = () => page.evaluate(() => tasks.current);
  assert.deepEqual(await current(), [
    { id: 2, votes: 5 },
    { id: 10, votes: 6 },
  ]);
  await world.sql("UPDATE tasks SET votes = 7 - votes");
  await hasVotes(page, 7);
  assert.deepEqual(await current(), [{ id: 1, votes: 7 }]);
  assert.doesNotMatch(proxy.received, /unwanted/);
  await page.evaluate(() => replica.subscribe("tasks").then(() => tasks.until((rows) => rows.length === 3)));
  assert.deepEqual(await rowsOf(page), await stored());
  await page.evaluate(() => replica.unsubscribe("tasks"));
  assert.deepEqual(await current(), []);
});

test("a page ends the subscriptions that its earlier version has stored", async () => {
  const { page } = await device();
  await page.evaluate(() => replica.subscribe("dropped").then(() => replica.close()));
  await open(page);
  assert.equal(await page.evaluate(() => replica.sync().catch(({ code }) => code)), "42P01");
  await vote(page);
  await page.evaluate(() => replica.unsubscribeOthers());
  await sync(page);
  assert.deepEqual([await rowsOf(page), await stored()], [[[1, "first", 1]], [[1, "first", 1]]]);
});

test("a lost reply, a killed server and many changes count once", async () => {
  const { page, proxy, setOffline } = await device();
  proxy.loseReplyTo = /^POST \/v1\/sync\/push/;
  await vote(page);
  await page.evaluate(() => replica.status.until(({ pending }) => pending === 0));
  assert.equal(proxy.loseReplyTo, undefined);
  await setOffline(true);
  // More than one push holds.
  await page.evaluate(() => Promise.all(Array.from({ length: 300 }, () => tasks.increment({ id: 1 }, { votes: 1 }))));
  await setOffline(false);
  await world.restart();
  await page.evaluate(() => replica.status.until(({ pending }) => pending === 0));
  assert.deepEqual([await rowsOf(page), await stored()], [[[1, "first", 301]], [[1, "first", 301]]]);
});

test("tabs share writes offline, and one goes on when the others close", async () => {
  const { page, tab, setOffline } = await device();
  const tabs = [page, await open(await tab()), await open(await tab())];
  await setOffline(true);
  await Promise.all(tabs.map((page) => vote(page, 5)));
  await Promise.all(tabs.map((page) => hasVotes(page, 15)));
  await vote(tabs[2]!);
  await tabs[2]!.close();
  await tabs[1]!.close();
  await setOffline(false);
  await page.evaluate(() =>
    replica.status.until(({ pending, connection }) => pending === 0 && connection === "online"),
  );
  assert.deepEqual(await stored(), [[1, "first", 16]]);

  const leader = await open(await tab());
  await world.sql("UPDATE tasks SET votes = 20");
  await Promise.all([hasVotes(page, 20), hasVotes(leader, 20)]);
  const locks = await page.evaluate(() => navigator.locks.query());
  assert.equal(locks.held!.filter(({ name }) => name!.endsWith("leader")).length, 1);

  await leader.evaluate(() => sdk.deleteReplica(db, "test"));
  const code = await page.evaluate(async () => (await failure(tasks.delete({ id: 1 }))).code);
  assert.deepEqual([code, await rowsOf(page), await page.evaluate(() => indexedDB.databases())], ["08003", [], []]);
});

test("four tabs of two devices converge after random writes, reloads and failures", async () => {
  let seed = Number(process.env.NODEDB_TEST_SEED ?? 1);
  const random = (below: number) => (seed = (seed * 48271) % 2147483647) % below;
  const devices = [await device(), await device()];
  const tabs = devices.map(({ page }) => page);
  for (const { tab } of devices) tabs.push(await open(await tab()));
  const write = (page: Page, [id, kind, title]: number[]) =>
    page.evaluate(
      async ([id, kind, title]) => {
        const values = { id, title: `title ${title}` };
        const done =
          kind === 0 ? tasks.delete({ id }) : tasks.get({ id }) ? tasks.update({ id }, values) : tasks.insert(values);
        // Another tab can have inserted or deleted the row.
        const { code } = await failure(done);
        if (!["none", "23505", "P0002"].includes(code)) throw new Error(code);
        await tasks.increment({ id: 1 }, { votes: 1 });
      },
      [id, kind, title],
    );
  const rounds = 12;
  for (let round = 0; round < rounds; round++) {
    const [{ proxy, setOffline, context }, event] = [devices[random(2)]!, random(4)];
    await Promise.all([
      ...tabs.map((page) => write(page, [2 + random(3), random(4), random(5)])),
      event === 0 ? proxy.cut() : setOffline(event === 1),
    ]);
    if (event === 2) proxy.loseReplyTo = /^POST \/v1\/sync/;
    if (event === 3) {
      const page = context.pages()[random(2)]!;
      await page.reload();
      await open(page);
    }
  }
  for (const { proxy, setOffline } of devices) await ((proxy.loseReplyTo = undefined), setOffline(false));
  // After the first pass the server has all changes.
  for (const page of [...tabs, ...tabs]) await sync(page);
  const rows = await stored();
  assert.deepEqual(rows[0], [1, "first", rounds * tabs.length]);
  for (const page of tabs) assert.deepEqual(await rowsOf(page), rows);
});

test("a write that cannot be stored is neither shown nor sent", async () => {
  const { page } = await device();
  const code = await page.evaluate(async () => {
    const { put } = IDBObjectStore.prototype;
    IDBObjectStore.prototype.put = () => {
      throw new DOMException("full", "QuotaExceededError");
    };
    const { code } = await failure(tasks.increment({ id: 1 }, { votes: 100 }));
    IDBObjectStore.prototype.put = put;
    return code;
  });
  assert.equal(code, "53100");
  await vote(page);
  await page.evaluate(() => replica.status.until(({ pending }) => pending === 0));
  assert.deepEqual([await rowsOf(page), await stored()], [[[1, "first", 1]], [[1, "first", 1]]]);
});

test("an error of the server is shown, and changes wait until it is over", async () => {
  const { page } = await device();
  await world.sql("ALTER ROLE worker NOLOGIN");
  await vote(page);
  const status = await page.evaluate(async () => {
    const { error, pending } = await replica.status.until(
      ({ connection, error }) => connection === "failed" && error!.status === 401,
    );
    return [error!.code.slice(0, 2), pending];
  });
  assert.deepEqual(status, ["28", 1]);
  await world.sql("ALTER ROLE worker LOGIN");
  await page.evaluate(() =>
    replica.status.until(({ pending, connection }) => pending === 0 && connection === "online"),
  );
  assert.deepEqual(await stored(), [[1, "first", 1]]);
});

test("a replica syncs only as its first user, and survives a token function that hangs", async () => {
  const [{ tab }, own, foreign] = [await world.device(), await world.tokenOf("worker"), await world.tokenOf("nodedb")];
  const page = await tab();
  const outcomes = await page.evaluate(
    async ([own, foreign]) => {
      let token = () => Promise.resolve(own!);
      window.replica = await sdk.openReplica(new sdk.Client({ url: address, token: () => token() }), "test");
      window.tasks = await replica.subscribe("tasks");
      await replica.sync();
      token = async () => foreign!;
      await tasks.increment({ id: 1 }, { votes: 1 });
      const { code } = await failure(replica.sync());
      const { rows } = await db.query("SELECT votes FROM tasks");
      await new Promise<void>((isAsked) => (token = () => new Promise(() => isAsked())));
      token = async () => own!;
      dispatchEvent(new Event("offline"));
      await replica.status.until(({ pending }) => pending === 0);
      return [code, rows[0]!.votes];
    },
    [own, foreign],
  );
  assert.deepEqual([outcomes, await stored()], [["28000", 0], [[1, "first", 1]]]);
});

test("a React page follows a replica", async () => {
  const { page, setOffline } = await device();
  await page.addScriptTag({ type: "module", content: bundle(readFileSync("tests/board.tsx", "utf8")) });
  await setOffline(true);
  await page.getByText("offline 0: 0").click();
  await page.getByText("offline 1: 1").waitFor();
  await world.sql("INSERT INTO tasks VALUES (2, 'second', 7)");
  await setOffline(false);
  await page.getByText("online 0: 1,7").waitFor();
});

test("the SDK is small, and a change reaches a second browser", async (context) => {
  const files = ["index.js", "react.js", "replica.wasm"].map((name) => readFileSync(`dist/${name}`));
  const size = (compress: (file: Buffer) => Buffer) => files.reduce((sum, file) => sum + compress(file).length, 0);
  const [gzip, brotli] = [size((file) => gzipSync(file, { level: 9 })), size(brotliCompressSync)];
  context.diagnostic(`${gzip} bytes with gzip, ${brotli} with Brotli`);
  assert.ok(brotli < 100_000);

  // The times are only reported, because they depend on the machine's load.
  const [writer, reader] = [(await device()).page, (await device()).page];
  const arrivals = await reader.evaluateHandle(async () => {
    const arrivals: Record<string, number[]> = { replica: [], "live query": [] };
    const live = db.live<{ votes: number }>("SELECT votes FROM tasks WHERE id = 1");
    tasks.subscribe(([row]) => (arrivals.replica![row!.votes] ??= Date.now()));
    live.subscribe(({ rows: [row] }) => row && (arrivals["live query"]![row.votes] ??= Date.now()));
    await live.until(({ status }) => status === "live");
    return { arrivals, live };
  });
  const starts = [0];
  for (let votes = 1; votes <= 21; votes++) {
    starts.push(await writer.evaluate(async () => [Date.now(), await tasks.increment({ id: 1 }, { votes: 1 })][0]!));
    await hasVotes(reader, votes);
    await arrivals.evaluate(
      ({ live }, votes) => live.until(({ rows }) => rows[0]!.votes === votes).then(() => {}),
      votes,
    );
    await writer.evaluate(() => replica.status.until(({ pending }) => pending === 0));
  }
  for (const [kind, times] of Object.entries(await arrivals.evaluate(({ arrivals }) => arrivals))) {
    const delays = times
      .map((time, at) => time - starts[at]!)
      .slice(1)
      .sort((a, b) => a - b);
    context.diagnostic(`from a write to another browser's ${kind}: median ${delays[10]} ms, longest ${delays[20]} ms`);
  }
});
