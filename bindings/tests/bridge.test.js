// The bridge between Electron's processes, over MessageChannels. Electron itself does not run: `asMain` imitates its MessagePortMain.
"use strict";

const assert = require("node:assert/strict");
const { EventEmitter, once } = require("node:events");
const fs = require("node:fs");
const path = require("node:path");
const { after, before, beforeEach, describe, test } = require("node:test");
const vm = require("node:vm");
const { Worker } = require("node:worker_threads");
const { host } = require("../node/electron.js");
const { connect: open } = require("../node/index.js");
const { LIMITS, VERSION } = require("../node/lib/bridge/port.js");
const { connect } = require("../node/renderer.js");
const { PACKAGE, eventually, scratch, serve } = require("./support.js");

/** An emitter without addEventListener, whose events have `data` and `ports`, and which delivers nothing before `start`. */
function asMain(port) {
  const main = new EventEmitter();
  port.addEventListener("close", () => main.emit("close"));
  return Object.assign(main, {
    start() {
      port.addEventListener("message", ({ data, ports }) => main.emit("message", { data, ports }));
      port.start();
    },
    postMessage: message => port.postMessage(message),
    close: () => port.close(),
  });
}

const column = (name, type, more) => ({ name, type, nullable: false, default: false, generated: false, ...more });
const schemaWith = type => ({
  tables: [
    {
      schema: "public",
      name: "notes",
      key: ["id"],
      columns: [column("id", "integer"), column("body", type, { nullable: true })],
    },
  ],
});

describe("the bridge", () => {
  let db;
  const one = async (own, ...statement) => Object.values((await own.query(...statement)).rows[0])[0];
  const sessions = async () => Number(await one(db, "SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'"));

  /** A host, and the renderer's end of its port. */
  async function hosted(sub = "ada", adapt = asMain) {
    const { port1, port2 } = new MessageChannel();
    return { served: await host(db, adapt(port1), { role: "app", claims: { sub } }), port: port2 };
  }

  /** A renderer that writes the messages itself. `call` confirms the reply, and `post` does not. */
  async function hostile(sub) {
    const { served, port } = await hosted(sub);
    const [replies, waiting] = [[], new Map()];
    port.addEventListener("message", ({ data }) => (waiting.get(data.id) ?? (reply => replies.push(reply)))(data));
    port.start();
    let id = 0;
    const post = (...message) => (port.postMessage([++id, ...message]), id);
    const call = async (...message) => {
      const reply = await new Promise(resolve => waiting.set(post(...message), resolve));
      port.postMessage([reply.receipt]);
      return reply;
    };
    await call("hello", VERSION, null);
    return { served, port, post, call, replies };
  }

  before(async () => {
    db = await open(":memory:");
    for (const sql of [
      "CREATE ROLE app",
      "CREATE TABLE notes (id INT PRIMARY KEY, body TEXT, owner TEXT DEFAULT auth.uid())",
      "ALTER TABLE notes ENABLE ROW LEVEL SECURITY",
      "CREATE POLICY own ON notes USING (owner = auth.uid())",
      "CREATE TABLE secrets AS SELECT 'marked' AS word",
      "GRANT ALL ON notes, secrets TO app",
      "ALTER ROLE app BUDGET (requests_per_second = 'unlimited', statement_timeout = '10min', transaction_timeout = '10min')",
    ]) {
      await db.query(sql);
    }
  });
  beforeEach(() => db.query("DELETE FROM notes"));
  after(() => db.close());

  for (const [kind, adapt] of [
    ["MessagePortMain", asMain],
    ["MessagePort", port => port],
  ]) {
    test(`requests, transactions, streams and live queries over a ${kind}`, async () => {
      await using ada = await connect((await hosted("ada", adapt)).port, { schema: schemaWith("text") });
      await using bob = await connect((await hosted("bob", adapt)).port);
      const live = ada.live("LIVE SELECT body FROM notes WHERE id < $1 ORDER BY id", [3]);
      assert.deepEqual((await live.next()).value.rows, []);
      assert.equal(await bob.put("notes", [{ id: 1, body: "his" }]), 1);
      await ada.transaction(tx => tx.put("notes", [{ id: 2, body: "hers" }]));
      assert.deepEqual((await live.next()).value.rows, [{ body: "hers" }]);
      assert.deepEqual(await ada.get("notes", [1, 2], ["body"]), [{ body: "hers" }]);
      assert.deepEqual(await ada.search({ from: "notes", where: ["<", "id", "$1"], columns: ["id"] }, [9]), [{ id: 2 }]);
      assert.equal(await ada.delete("notes", [1]), 0);
      await assert.rejects(ada.query("INSERT INTO notes VALUES (2)"), { name: "DatabaseError", code: "23505" });
      for (const [type, value] of [
        ["bigint", 2n ** 62n],
        ["bytea", Buffer.of(0, 255)],
        ["timestamptz", new Date(5)],
        ["jsonb", { a: [1] }],
        ["bool", true],
      ]) {
        assert.deepEqual(await one(ada, `SELECT $1::${type}`, [value]), value);
      }
      let count = 0;
      for await (const _ of ada.stream("SELECT repeat('x', 100) FROM generate_series(1, 20000)")) count++;
      assert.equal(count, 20000);
      const stop = new AbortController();
      const waiting = ada.transaction(async tx => {
        await tx.query("SELECT * FROM notes FOR UPDATE");
        const blocked = ada.query("UPDATE notes SET body = 'late'", [], stop);
        await eventually(() =>
          one(db, "SELECT count(*) > 0 FROM pg_stat_activity WHERE query LIKE 'UPDATE%late%' AND state = 'active'"),
        );
        stop.abort();
        await blocked;
      });
      await assert.rejects(waiting, { code: "57014" });
    });
  }

  test("a busy renderer waits for its turn, and stays connected", async () => {
    await using ada = await connect((await hosted()).port);
    const add = id => ada.transaction(tx => tx.put("notes", [{ id }]));
    await Promise.all(Array.from({ length: 3 * LIMITS.sessions }, (_, id) => add(id)));
    const lives = Array.from({ length: 2 * LIMITS.calls }, () => ada.live("LIVE SELECT id FROM notes"));
    const outcomes = await Promise.all(
      lives.map(live =>
        live.next().then(
          ({ value }) => value.rows.length,
          error => error.code,
        ),
      ),
    );
    assert.deepEqual(
      outcomes,
      lives.map((_, at) => (at < LIMITS.liveQueries ? 3 * LIMITS.sessions : "53300")),
    );
    const large = "x".repeat(LIMITS.pendingBytes * 0.75);
    const lengths = [1, 2, 3].map(() => ada.transaction(tx => one(tx, "SELECT length($1)", [large])));
    assert.deepEqual(await Promise.all(lengths), Array(3).fill(large.length));
    await assert.rejects(ada.query("SELECT $1", ["x".repeat(LIMITS.requestBytes)]), { code: "54000" });
    for (const row of ["repeat('x', 9000000)", "repeat(chr(1), 4000000)"])
      await assert.rejects(ada.query(`SELECT ${row}`), { code: "54000" });
    await assert.rejects(
      ada.query("SELECT repeat('x', 1000000)::int"),
      ({ code, message }) => code === "22P02" && message.length < 5000,
    );
    assert.equal((await one(ada, "SELECT repeat('x', 7000000)")).length, 7000000);
  });

  test("a wrong schema is refused, at the start and after a change", async () => {
    const wrong = await hosted();
    await assert.rejects(connect(wrong.port, { schema: schemaWith("integer") }), {
      code: "55N02",
      table: "notes",
      column: "body",
    });
    assert.equal((await wrong.served.closed).code, "55N02");
    await using ada = await connect((await hosted()).port, { schema: schemaWith("text") });
    await db.query("ALTER TABLE notes RENAME body TO words");
    try {
      for (const work of [ada.query("SELECT 1"), ada.transaction(() => {}), ada.live("LIVE SELECT id FROM notes").next()].map(
        own => own.catch(error => error),
      )) {
        assert.equal((await work).code, "55N02");
      }
    } finally {
      await db.query("ALTER TABLE notes RENAME words TO body");
    }
  });

  test("a renderer gets no superuser", async () => {
    const hostAs = (own, options) => host(own, new MessageChannel().port1, options);
    await assert.rejects(hostAs(db), TypeError);
    await assert.rejects(hostAs(db, { role: "nodedb" }), { code: "28000" });
    await assert.rejects(hostAs(db, { role: "absent" }), { code: "22023" });
    const server = await serve("bridge-remote");
    try {
      await using remote = await open(server.url);
      await assert.rejects(hostAs(remote, { role: "app" }), { code: "0A000" });
    } finally {
      await server.kill();
    }

    const { port1, port2 } = new MessageChannel();
    await host(db, port1, { role: "app", claims: { role: "nodedb", sub: "ada" } });
    await using ada = await connect(port2);
    const file = path.join(scratch, "stolen.parquet");
    for (const sql of [
      "SET ROLE nodedb",
      "RESET ROLE",
      "SET SESSION AUTHORIZATION nodedb",
      "RESET SESSION AUTHORIZATION",
      "DISCARD ALL",
      "RESET ALL",
      "SELECT set_config('role', 'nodedb', false)",
      `SET request.jwt.claims = '{"sub": "bob"}'`,
      "ALTER ROLE app SUPERUSER",
      "CREATE TOKEN t VALID FOR '1 day'",
      "CREATE TABLE own (a INT)",
      "DO 'BEGIN END'",
      "TABLE secrets",
      "TABLE pg_authid",
      "TABLE pg_stat_activity",
      "SELECT * FROM '/etc/passwd.csv'",
      `COPY notes TO '${file}'`,
      `BACKUP TO '${file}'`,
    ]) {
      await assert.rejects(ada.rawQuery(sql, []), { code: "42501" }, sql);
      await assert.rejects(
        ada.transaction(tx => tx.query(sql)),
        { code: "42501" },
        sql,
      );
    }
    for (const work of [
      () => ada.live("LIVE SELECT * FROM secrets").next(),
      () => ada.search({ from: "secrets" }),
      () => ada.stream("TABLE secrets").next(),
    ]) {
      await assert.rejects(work, { code: "42501" });
    }
    const who = "SELECT current_user || session_user || auth.uid()";
    assert.deepEqual([await one(ada, who), await ada.transaction(tx => one(tx, who))], ["appappada", "appappada"]);
    await db.query("ALTER ROLE app SUPERUSER");
    try {
      await assert.rejects(ada.query("TABLE secrets"), { code: /28000|08006|58030/ });
    } finally {
      await db.query("ALTER ROLE app NOSUPERUSER");
    }
  });

  /** Leaves a transaction with a lock, a statement that waits for it, and a live query. Resolves to their outcomes. */
  async function occupy(ada) {
    const live = ada.live("LIVE SELECT id FROM notes");
    await live.next();
    const { promise, resolve } = Promise.withResolvers();
    ada.transaction(tx =>
      tx
        .put("notes", [{ id: 1 }])
        .then(resolve)
        .then(() => new Promise(() => {})),
    );
    await promise;
    return [
      live.next().then(step => step.done),
      ada.transaction(tx => tx.put("notes", [{ id: 1 }])).catch(error => error.code),
    ];
  }

  async function assertCleanedUp(served) {
    await served.closed;
    await eventually(async () => (await sessions()) === 0);
    // It would wait for the lock, or find the row.
    await db.query("INSERT INTO notes VALUES (1)");
  }

  for (const closer of ["port", "host", "renderer"]) {
    test(`closing the ${closer} ends its transactions and live queries`, async () => {
      const { served, port } = await hosted();
      const ada = await connect(port);
      const outcomes = await occupy(ada);
      await { port, host: served, renderer: ada }[closer].close();
      await assertCleanedUp(served);
      assert.deepEqual(await Promise.all(outcomes), [true, "08003"]);
    });
  }

  test("a renderer in another thread is terminated", async () => {
    const { served, port } = await hosted();
    const file = path.join(scratch, "renderer.cjs");
    fs.writeFileSync(
      file,
      `const { parentPort } = require("node:worker_threads");
      parentPort.once("message", async port => {
        await (${occupy})(await require(${JSON.stringify(PACKAGE + "/renderer.js")}).connect(port));
        parentPort.postMessage("occupied");
      });`,
    );
    const worker = new Worker(file);
    worker.postMessage(port, [port]);
    await once(worker, "message");
    assert.ok((await sessions()) >= 3);
    await worker.terminate();
    await assertCleanedUp(served);
  });

  test("closing the host's connection closes its ports", async () => {
    const own = await open(":memory:", { cores: 1 });
    await own.query("CREATE ROLE app");
    const { port1, port2 } = new MessageChannel();
    const served = await host(own, port1, { role: "app" });
    const renderer = await connect(port2);
    await own.close();
    await served.closed;
    await assert.rejects(renderer.query("SELECT 1"), { code: "08003" });
  });

  test("a message that is invalid or too large ends the connection", async () => {
    const cyclic = [];
    cyclic.push(cyclic);
    const start = (...more) => [9, "start", 0, ...more];
    for (const [code, message] of [
      ...[
        null,
        "text",
        {},
        [],
        ["a guessed receipt"],
        [1, "open"],
        [9.5, "open"],
        [9, "constructor"],
        [9, "hello", VERSION, null],
        start("connect_as", "{}", [], []),
        start("__proto__", "", [], []),
        start("query", {}, [], []),
        start("query", "", [], cyclic),
        start("query", "", [], [1]),
        start("query", "", [], Array(2 ** 32 - 1)),
        start("query", "", [], [{ length: 1 }]),
        Object.assign([9, "open"], { ballast: "x" }),
        start("query", "", Object.assign([], { ballast: "x" }), []),
      ].map(own => ["08P01", own]),
      ...[
        start("query", "x".repeat(LIMITS.requestBytes + 1), [], []),
        start("query", "", [], [new Uint8Array(LIMITS.requestBytes + 1).subarray(0, 1)]),
        start("put", "notes", ["x".repeat(1000)], Array(LIMITS.values).fill(null)),
        start(
          "search",
          JSON.stringify({ from: "notes", where: ["in", "id", ...Array(9).fill("$1")] }),
          [],
          ["x".repeat(1 << 20)],
        ),
      ].map(own => ["54000", own]),
    ]) {
      const { served, port } = await hostile();
      port.postMessage(message);
      assert.equal((await served.closed).code, code, require("node:util").inspect(message, { maxStringLength: 30 }));
      port.close();
    }
    // Both messages arrive at once.
    const main = Object.assign(new EventEmitter(), { start() {}, postMessage() {}, close() {} });
    const flooded = await host(db, main, { role: "app" });
    main.emit("message", { data: [1, "hello", VERSION, null] });
    for (const id of [2, 3])
      main.emit("message", { data: [id, "start", 0, "query", "x".repeat(LIMITS.pendingBytes * 0.75), [], []] });
    assert.match((await flooded.closed).message, /too many large/);

    const { served, port } = await hosted();
    port.postMessage([1, "open"]);
    assert.match((await served.closed).message, /greeting/);
    port.close();
  });

  test("a renderer cannot take more than its limits", async () => {
    const { served, port, post, call, replies } = await hostile("mallory");
    const ids = [0];
    while (ids.length < LIMITS.sessions) ids.push((await call("open")).id);
    assert.equal((await call("open")).error.code, "53300");
    const escaped = `{"from": "notes", "where": ["in", "id"${', "\\u00241"'.repeat(9)}]}`;
    assert.equal((await call("start", 0, "search", escaped, [], ["x".repeat(1 << 20)])).error.code, "54000");
    assert.equal((await call("start", 0, "query", "a\0", [], [])).error.code, "22023");

    // While it confirms nothing, it gets one large reply. The calls after them are answered.
    const results = [];
    for (const session of ids.slice(0, 3))
      results.push((await call("start", session, "query", "SELECT repeat('x', 5000000)", [], [])).id);
    assert.equal((await call("start", 0, "ping", "", [], [])).error.code, "55006");
    for (const result of results) post("next", result);
    await eventually(() => replies.length > 0);
    for (let count = 0; count < 20; count++) await call("cancel", 0);
    assert.equal(replies.length, 1);
    port.postMessage([replies[0].receipt]);
    await eventually(() => replies.length === 2);

    for (let count = 0; count < 10 * LIMITS.calls; count++) post("cancel", 0);
    assert.match((await served.closed).message, /too many messages/);
    await eventually(async () => (await sessions()) === 0);
    port.close();
  });

  test("a renderer is held to its budget", async () => {
    await using own = await open(":memory:");
    await own.query("CREATE TABLE n AS SELECT 1 AS id");
    await own.query("GRANT ALL ON n TO PUBLIC");
    await own.query("GRANT RESTRICTED ACCESS ON n");
    const window = async role => {
      const { port1, port2 } = new MessageChannel();
      await host(own, port1, { role }).catch(error => (port2.close(), Promise.reject(error)));
      return connect(port2);
    };
    const limited = async (limit, value) => {
      await own.query(`CREATE ROLE ${limit}`);
      await own.query(`ALTER ROLE ${limit} BUDGET (${limit} = '${value}')`);
      return window(limit);
    };
    for (const [limit, value, work] of [
      ["rows_returned", 5, ada => ada.query("SELECT generate_series(1, 10)")],
      ["sessions", 1, async () => (await window("sessions")).query("SELECT 1")],
      ["live_queries", 1, ada => Promise.all([1, 2].map(() => ada.live("LIVE SELECT id FROM n").next()))],
      ["requests_per_second", 1, ada => Promise.all(Array.from({ length: 50 }, () => ada.query("SELECT 1")))],
    ]) {
      await assert.rejects(work(await limited(limit, value)), { code: "53N01", message: new RegExp(limit) }, limit);
    }

    // The main process gets the row's lock when the idle transaction is ended.
    const ada = await limited("transaction_timeout", "2s");
    await own.query("SET lock_timeout = '60s'");
    await assert.rejects(
      ada.transaction(async tx => {
        await tx.query("UPDATE n SET id = 2");
        await own.query("UPDATE n SET id = id + 10");
      }),
    );
    assert.equal(await one(own, "SELECT id FROM n"), 11);
    assert.equal(await ada.transaction(tx => one(tx, "SELECT id FROM n")), 11);
  });

  test("the renderer's module needs nothing of Node.js", async () => {
    const context = vm.createContext({ crypto, setTimeout });
    const loaded = new Map();
    const load = file => {
      if (!loaded.has(file)) {
        const module = {};
        const require = name => (assert.match(name, /^\./), load(path.join(path.dirname(file), name)));
        vm.runInContext(`(require, module) => {${fs.readFileSync(file, "utf8")}}`, context)(require, module);
        loaded.set(file, module.exports);
      }
      return loaded.get(file);
    };
    const ada = await load(path.join(PACKAGE, "renderer.js")).connect((await hosted()).port);
    assert.deepEqual([...(await ada.transaction(tx => one(tx, "SELECT '\\x0102'::bytea")))], [1, 2]);
    await ada.close();
  });
});
