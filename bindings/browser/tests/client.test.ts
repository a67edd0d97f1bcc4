// Queries and live queries, in a page of another origin than the server's.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { readFileSync } from "node:fs";
import { after, afterEach, before, test } from "node:test";
import type { WebSocket } from "playwright-core";
import type { LiveQuery, Row } from "../src/index.js";
import { bundle, start, type World } from "./harness.ts";

declare global {
  var live: LiveQuery<Row>, seen: string[];
}

let world: World;
before(async () => (world = await start()));
after(() => world.stop());
afterEach(async () => {
  await world.closeDevices();
  assert.deepEqual(world.exceptions.splice(0), []);
});

const open = async (token?: string) => (await world.device(token)).tab();

test("values keep their types in both directions", async () => {
  const page = await open();
  const row = await page.evaluate(async () => {
    const { rows } = await db.query(
      `SELECT $1::bigint AS big, $2::bigint[] AS bigs, $3::text AS text, $4::bytea AS bytes, $5::float8 AS float,
         $6::jsonb AS json, $7::vector AS vector, $8::numeric AS exact, $9::timestamptz AS time, $10::int AS nothing,
         7 AS "__proto__"`,
      [
        2n ** 63n - 1n,
        [1n, null, -(2n ** 60n) - 1n],
        '\'; "ü" 12345678901234567890',
        new Uint8Array([0, 255]),
        -Infinity,
        { list: [1, 2n ** 60n + 1n] },
        new Float32Array([1, 0.5]),
        10n ** 30n,
        new Date(0),
        null,
      ],
    );
    return Object.entries(rows[0]!);
  });
  assert.deepEqual(row, [
    ["big", 2n ** 63n - 1n],
    ["bigs", [1n, null, -(2n ** 60n) - 1n]],
    ["text", '\'; "ü" 12345678901234567890'],
    ["bytes", new Uint8Array([0, 255])],
    ["float", -Infinity],
    ["json", { list: [1, 2n ** 60n + 1n] }],
    ["vector", [1, 0.5]],
    ["exact", String(10n ** 30n)],
    ["time", "1970-01-01 00:00:00+00"],
    ["nothing", null],
    ["__proto__", 7],
  ]);
});

test("errors have their SQLSTATE", async () => {
  const device = await world.device();
  const page = await device.tab();
  const [syntax, token, missing, database, readOnly, timeout] = await page.evaluate(() =>
    Promise.all([
      failure(db.query("SELECT nothing")),
      failure(sdk.connect({ url: address, token: "wrong" })),
      failure(sdk.connect({ url: address, token: () => undefined as never })),
      failure(sdk.connect({ url: address, database: "nö" })),
      failure(db.query("CREATE TABLE never (id INT)", [], { readOnly: true })),
      failure(db.query("SELECT pg_sleep(50)", [], { timeoutMs: 10 })),
    ]),
  );
  assert.deepEqual([syntax.code, syntax.position, syntax.status], ["42703", 8, 400]);
  assert.deepEqual([token.status, missing.status], [401, 401]);
  assert.deepEqual([database.code, readOnly.code, timeout.code], ["3D000", "25006", "57014"]);
  await device.setOffline(true);
  assert.equal((await page.evaluate(() => failure(db.query("SELECT 1")))).code, "08006");
});

test("batches and transactions are atomic, and a key makes a retry safe", async () => {
  await world.sql("CREATE TABLE items (id INT PRIMARY KEY)");
  const device = await world.device();
  const page = await device.tab();
  const outcomes = await page.evaluate(async () => {
    const add = (id: number) => ({ sql: "INSERT INTO items VALUES ($1)", params: [id] });
    const batch = await failure(db.batch([add(1), add(1)]));
    const counts = (await db.batch([add(2), add(3)])).map(({ rowCount }) => rowCount);
    const thrown = await failure(
      db.transaction(async ({ query }) => {
        await query("DELETE FROM items");
        throw new Error("mine");
      }),
    );
    const deleted = await db.transaction(({ query }) => query("DELETE FROM items WHERE id = $1", [3]));
    return [batch.code, batch.statement, batch.constraint, counts, thrown.message, deleted.rowCount];
  });
  assert.deepEqual(outcomes, ["23505", 2, "items_pkey", [1, 1], "mine", 1]);
  device.proxy.loseReplyTo = /max\(id\)/;
  await page.evaluate(async () => {
    const add = () => db.query("INSERT INTO items SELECT max(id) + 1 FROM items", [], { idempotencyKey: "once" });
    await add().catch(add);
  });
  assert.deepEqual(await world.sql("SELECT id FROM items ORDER BY id"), [[2], [3]]);
});

test("a signal cancels a statement at any moment", async () => {
  const page = await open();
  const codes = await page.evaluate(async () => {
    const sleep = (signal: AbortSignal, readOnly = false) =>
      failure(db.query("SELECT pg_sleep(500)", [], { signal, readOnly }));
    const [early, late] = [new AbortController(), new AbortController()];
    const running = sleep(late.signal);
    const count =
      "SELECT count(*) AS n FROM pg_stat_activity WHERE query LIKE 'SELECT pg_sleep(500)%' AND state = 'active'";
    while ((await db.query(count)).rows[0]!.n === 0n);
    late.abort();
    const all = [running, sleep(AbortSignal.abort()), sleep(early.signal), sleep(early.signal, true)];
    early.abort();
    const failures = await Promise.all(all);
    while ((await db.query(count)).rows[0]!.n !== 0n);
    return failures.map(({ code }) => code);
  });
  assert.deepEqual(codes, ["57014", "57014", "57014", "57014"]);
});

test("live queries equal their queries after random writes, and more than six run at once", async () => {
  await world.sql("CREATE TABLE points (id INT PRIMARY KEY, score INT)");
  const page = await open();
  await page.evaluate(async () => {
    const queries = Array.from({ length: 8 }, (_, n) => `SELECT * FROM points ORDER BY score, id LIMIT ${n + 2}`);
    queries.push("SELECT * FROM points WHERE score < 5");
    const lives = queries.map((sql) => db.live<{ id: number }>(sql));
    for (const live of lives) live.subscribe(() => {});
    let seed = 1;
    const random = (below: number) => (seed = (seed * 48271) % 2147483647) % below;
    const put = "INSERT INTO points VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET score = $2";
    for (let round = 0; round < 8; round++) {
      const puts = Array.from({ length: 4 }, () => ({ sql: put, params: [random(12), random(10)] }));
      await db.batch([...puts, { sql: "DELETE FROM points WHERE id = $1", params: [random(12)] }]);
      const results = await db.batch(queries.map((sql) => ({ sql })));
      for (const [at, live] of lives.entries()) {
        const text = (rows: readonly any[]) => JSON.stringify(at < 8 ? rows : rows.toSorted((a, b) => a.id - b.id));
        await live.until(({ rows }) => text(rows) === text(results[at]!.rows));
      }
    }
  });
});

test("a live query resumes after a lost connection and a restart, and shows only whole transactions", async () => {
  await world.sql(
    "CREATE TABLE accounts (id INT PRIMARY KEY, money INT)",
    "INSERT INTO accounts VALUES (1, 5), (2, 5)",
  );
  const device = await world.device();
  const page = await device.tab();
  await page.evaluate(() => {
    [window.live, window.seen] = [db.live("SELECT money FROM accounts"), []];
    live.subscribe(
      ({ rows }) =>
        rows.length &&
        seen.push(
          rows
            .map(({ money }) => money)
            .sort()
            .join(),
        ),
    );
  });
  const reaches = (status: string, money: number) =>
    page.evaluate(
      ([status, money]) =>
        live.until((now) => now.status === status && now.rows.some((row) => row.money === money)).then(() => {}),
      [status, money],
    );
  const transfer = () => world.sql("UPDATE accounts SET money = money + 2 * id - 3");
  await reaches("live", 5);
  await transfer();
  await reaches("live", 4);
  await device.setOffline(true);
  await reaches("reconnecting", 4);
  await transfer();
  await device.setOffline(false);
  await reaches("live", 3);
  await world.restart();
  await transfer();
  await reaches("live", 2);
  assert.deepEqual([...new Set(await page.evaluate(() => seen))], ["5,5", "4,6", "3,7", "2,8"]);
});

test("a live query ends with a lasting error, and the others go on", async () => {
  await world.sql(
    "CREATE TABLE news (id INT PRIMARY KEY)",
    "CREATE ROLE reader LOGIN",
    "GRANT SELECT ON news TO reader",
  );
  const page = await open(await world.tokenOf("reader"));
  const codes = await page.evaluate(async () => {
    const end = async (query: LiveQuery<Row>) => {
      for await (const _ of query);
    };
    (window.live = db.live("SELECT * FROM news")).subscribe(() => {});
    const failures = await Promise.all([
      failure(end(db.live("SELECT * FROM nowhere"))),
      failure(end(db.live("SELECT $1::text", ["x".repeat(300_000)]))),
      failure(end(new sdk.Client({ url: address, token: "wrong" }).live("SELECT 1"))),
    ]);
    const updates = live[Symbol.asyncIterator]();
    await updates.next();
    const [waiting] = await Promise.all([updates.next(), updates.return!()]);
    if (!waiting.done) throw new Error("the iterator has not ended");
    return failures.map(({ code }) => code.replace(/^28.*/, "28"));
  });
  assert.deepEqual(codes, ["42P01", "54000", "28"]);
  await world.sql("REVOKE SELECT ON news FROM reader");
  assert.equal(
    await page.evaluate(async () => (await live.until(({ status }) => status === "failed")).error!.code),
    "42501",
  );
});

test("a live query continues with a renewed token", async () => {
  await world.sql(
    "CREATE TABLE ticks (id INT PRIMARY KEY)",
    "CREATE ROLE renewer LOGIN",
    "GRANT SELECT ON ticks TO renewer",
  );
  const tokens = [
    (await world.sql("CREATE TOKEN first FOR renewer VALID FOR '1 day'"))[0]![0],
    await world.tokenOf("renewer"),
  ];
  const page = await open();
  await page.evaluate(async ([first, second]) => {
    let token = first;
    window.live = new sdk.Client({ url: address, token: async () => token }).live("SELECT * FROM ticks");
    live.subscribe(() => {});
    await live.until(({ status }) => status === "live");
    token = second;
    await db.query("DROP TOKEN first FOR renewer");
    await db.query("INSERT INTO ticks VALUES (1)");
    await live.until(({ rows }) => rows.length === 1);
  }, tokens);
});

test("requests, live queries and replicas renew a refused JWT", async () => {
  const [first, second] = ["1".repeat(32), "2".repeat(32)];
  const encode = (part: object) => Buffer.from(JSON.stringify(part)).toString("base64url");
  const sign = (sub: string, secret: string) => {
    const signed = `${encode({ alg: "HS256" })}.${encode({ iss: "i", aud: "a", sub, exp: Math.ceil(Date.now() / 1000) + 3600 })}`;
    return `${signed}.${createHmac("sha256", secret).update(signed).digest("base64url")}`;
  };
  await world.sql(
    "CREATE ROLE visitor",
    `CREATE AUTH PROVIDER login ISSUER 'i' AUDIENCE 'a' SECRET '${first}' ROLES (visitor)`,
    "CREATE TABLE diary (id INT PRIMARY KEY, owner TEXT) WITH (sync = true)",
    "ALTER TABLE diary ENABLE ROW LEVEL SECURITY",
    "CREATE POLICY own ON diary USING (owner = auth.uid())",
    "GRANT ALL ON diary TO visitor",
  );
  const page = await open();
  const tokens = [sign("ada", "wrong"), sign("ada", first), sign("ada", second), sign("bob", second)];
  const outcome = await page.evaluate(
    async ({ tokens, second }) => {
      let renewals = 0;
      const client = new sdk.Client({ url: address, token: ({ renew }) => tokens[renew ? ++renewals : renewals]! });
      await Promise.all([1, 2, 3].map(() => client.query("SELECT 1")));
      const live = client.live("SELECT * FROM diary");
      const stop = live.subscribe(() => {});
      await live.until(({ status }) => status === "live");
      const replica = await sdk.openReplica(client, "diary");
      await replica.subscribe("diary");
      await replica.sync();
      await db.query(`ALTER AUTH PROVIDER login SECRET '${second}'`);
      await db.query("INSERT INTO diary VALUES (1, 'ada'), (2, 'bob')");
      await replica.sync();
      const { rows } = await live.until(({ rows }) => rows.length > 0);
      stop();
      return [rows, renewals++, (await failure(replica.sync())).message];
    },
    { tokens, second },
  );
  assert.deepEqual(outcome, [
    [{ id: 1, owner: "ada" }],
    2,
    'the replica belongs to "visitor:ada", not to "visitor:bob"',
  ]);
});

test("a page of an allowed origin has a login session", async () => {
  await world.sql("CREATE USER guest PASSWORD 'secret'");
  const page = await open();
  const { rows } = await page.evaluate(async () => {
    const post = async (path: string, body: object, more = {}) => {
      const headers = { "Content-Type": "application/json", ...more };
      return (
        await fetch(address + path, { method: "POST", credentials: "include", headers, body: JSON.stringify(body) })
      ).json();
    };
    const session = await post("/v1/session", { user: "guest", password: "secret" });
    return post("/v1/query", { sql: "SELECT current_user" }, { "X-CSRF-Token": session.csrf_token });
  });
  assert.deepEqual(rows, [["guest"]]);
});

test("the hooks follow writes and parameters, and stop with their component", async () => {
  await world.sql(
    "CREATE TABLE offers (title TEXT PRIMARY KEY, price INT)",
    "INSERT INTO offers VALUES ('tea', 4), ('coffee', 6)",
  );
  const page = await open();
  const sockets: WebSocket[] = [];
  page.on("websocket", (socket) => sockets.push(socket));
  await page.addScriptTag({ type: "module", content: bundle(readFileSync("tests/shop.tsx", "utf8")) });
  const see = (...texts: string[]) => Promise.all(texts.map((text) => page.getByText(text, { exact: true }).waitFor()));
  await see("followed: live tea", "fetched: done tea");
  await world.sql("INSERT INTO offers VALUES ('water', 1)");
  await see("followed: live water tea", "fetched: done tea");
  await page.getByRole("button").click();
  await see("fetched: done water tea");
  await page.getByRole("textbox").fill("9");
  await see("followed: live water tea coffee", "fetched: done water tea coffee");
  assert.equal(sockets.length, 1);
  await Promise.all([sockets[0]!.waitForEvent("close"), page.getByRole("textbox").fill("")]);
  await page.getByRole("textbox").fill("cheap");
  await see("followed: failed 22P02", "fetched: failed 22P02");
});

test("a generated client runs, and is refused when its schema no longer fits", async () => {
  await world.sql("CREATE TABLE books (id BIGINT PRIMARY KEY, title TEXT)");
  world.files.set("/books.js", bundle(world.generate("books"), "ts"));
  const page = await open();
  const [rows, ...failures] = await page.evaluate(async () => {
    const { connect, tables } = await import("/books.js" as string);
    const { books } = await connect(db);
    await db.transaction((transaction) => tables(transaction).books.insert({ id: 2n ** 60n + 1n, title: "Emma" }));
    const first = async () => {
      for await (const rows of books.live()) return rows;
    };
    const rows = await first();
    await db.query("ALTER TABLE books ALTER title TYPE INT USING 1");
    const calls = [books.find(), first(), connect(new sdk.Client({ url: address }))];
    return [rows, ...(await Promise.all(calls.map(failure))).map(({ code, column }) => `${code} ${column}`)];
  });
  assert.deepEqual(rows, [{ id: 2n ** 60n + 1n, title: "Emma" }]);
  assert.deepEqual(failures, ["55N02 title", "55N02 title", "55N02 title"]);
});
