// The synchronous API, judged by node:sqlite and by better-sqlite3. NODEDB_TEST_SEED and NODEDB_TEST_ROUNDS choose the random programs.
"use strict";

const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const path = require("node:path");
const builtin = require("node:sqlite");
const { test } = require("node:test");
const Database = require("../node/sqlite.js");
const Better = require("../node/node_modules/better-sqlite3/lib/index.js");
const { randomProgram } = require("./sqlite/random.js");
const script = require("./sqlite/script.js");
const { isDeno, program, scratch, serve } = require("./support.js");

const [SEED, ROUNDS] = [Number(process.env.NODEDB_TEST_SEED ?? 1), Number(process.env.NODEDB_TEST_ROUNDS ?? 1)];

/** Runs `work` on both libraries, and compares their transcripts. */
function same(ours, theirs, work, label = "") {
  const [found, wanted] = [ours, theirs].map(library => {
    const { lines, show } = script.transcript();
    work(library, show);
    return lines;
  });
  const differences = wanted.flatMap((line, at) => (line === found[at] ? [] : [`SQLite: ${line}\nours:   ${found[at]}`]));
  assert.ok(differences.length === 0 && found.length === wanted.length, `${label}\n${differences.slice(0, 20).join("\n\n")}`);
}

// Deno's node:sqlite has fewer calls than that of Node.js, and other errors for misuse.
const whole = ({ DatabaseSync }, show) => [new DatabaseSync(":memory:")].forEach(db => (script.common(db, show), db.close()));
test("one script gives equal output on node:sqlite", () => same(Database, builtin, isDeno ? whole : script.builtin));
test("one script gives equal output on better-sqlite3", () => same(Database, Better, script.better));

test("random programs give equal output", () => {
  for (let seed = SEED; seed < SEED + ROUNDS; seed++) {
    same(
      Database.DatabaseSync,
      builtin.DatabaseSync,
      (Class, show) => randomProgram(seed, 300, new Class(":memory:"), show),
      `seed ${seed}`,
    );
    same(Database, Better, (Class, show) => randomProgram(-seed, 300, new Class(":memory:"), show), `seed ${seed}`);
  }
});

test("every member of both libraries works, or is refused with 0A000", () => {
  const members = object => {
    const names = [];
    for (let own = object; ![null, Object.prototype, Function.prototype].includes(own); own = Object.getPrototypeOf(own)) {
      names.push(...Object.getOwnPropertyNames(own), ...(Object.hasOwn(own, Symbol.dispose) ? [Symbol.dispose] : []));
    }
    return names.filter(name => !["arguments", "caller", "default"].includes(name));
  };
  const objects = (Class, module) => {
    const [db, sync] = [new Class(":memory:"), new module.DatabaseSync(":memory:")];
    const [statement, syncStatement] = [db.prepare("SELECT 1"), sync.prepare("SELECT 1")];
    const iterator = statement.iterate();
    iterator.return();
    return {
      Class,
      db,
      statement,
      iterator,
      transaction: db.transaction(() => {}),
      module,
      sync,
      syncStatement,
      tags: sync.createTagStore(),
    };
  };
  const [ours, theirs] = [objects(Database, Database), objects(Better, builtin)];
  for (const kind in theirs)
    assert.deepEqual(
      members(theirs[kind]).filter(name => !(name in ours[kind])),
      [],
      kind,
    );
  for (const [kind, names] of Object.entries({
    db: "function aggregate table loadExtension serialize",
    statement: "expand",
    module: "Session",
    sync: "function aggregate createModule loadExtension enableLoadExtension serialize deserialize createSession applyChangeset setAuthorizer limits",
    syncStatement: "stat resetStats",
  })) {
    for (const name of names.split(" ")) assert.throws(() => ours[kind][name](true), { sqlstate: "0A000", hint: /./ }, name);
  }
  for (const sql of ["PRAGMA foreign_keys = OFF", "PRAGMA key = 'a'", "LIVE SELECT 1"]) {
    assert.throws(() => ours.db.exec(sql), { sqlstate: "0A000" });
  }
  assert.throws(() => new Database(":memory:", { passphrase: "a" }), TypeError);
  assert.throws(() => new Database.DatabaseSync(":memory:", { passphrase: "a" }), { sqlstate: "0A000" });
  for (const { db, sync } of [ours, theirs]) [db, sync].forEach(own => own.close());
});

test("PostgreSQL's operators, quotes and types", () => {
  using db = new Database();
  const values = (sql, ...given) =>
    db
      .prepare(sql)
      .raw()
      .get(...given);
  db.exec(`CREATE TABLE d (id SERIAL PRIMARY KEY, data JSONB, a INT[], first JSONB, v VECTOR(2));
    CREATE FUNCTION f(n INT) RETURNS INT LANGUAGE sql BEGIN ATOMIC SELECT CASE WHEN $1 > 0 THEN 1 END; END;
    CREATE FUNCTION g() RETURNS TEXT LANGUAGE plpgsql AS $body$ BEGIN RETURN '?;'; END $body$`);
  const added = db
    .prepare("INSERT INTO d (data, a, first, v) VALUES (?, ?, '[]', ?)")
    .run('{"k": 1}', "{5,6,7}", Float32Array.of(1, 0.5));
  assert.deepEqual(added, { changes: 1, lastInsertRowid: 1 });
  const json =
    "SELECT data ? 'k', data ? ?, data??, data ?| ARRAY[:k], data ?& ARRAY['z'], data @? '$.k', data@>?, first ? 'a' FROM d";
  assert.deepEqual(values(json, "k", "z", "{}", { k: "k" }), [1, 1, 0, 1, 0, 1, 1, 0]);
  assert.deepEqual(values("SELECT a[2:id+1], a[:at], a<@a, @ -2, ?::int, ?||'b' FROM d", { at: 3 }, "4", "a"), [
    "{6}",
    7,
    1,
    2,
    4,
    "ab",
  ]);
  assert.deepEqual(values(String.raw`SELECT E'\'?', '\', $$?$$, /* /* ? */ ? */ $2, $1, f(n := 1), g()`, 1, 2), [
    "'?",
    "\\",
    "?",
    2,
    1,
    1,
    "?;",
  ]);
  assert.deepEqual(values("SELECT data, v, v <-> ?, DATE '2024-02-29', 1.50 FROM d", Float32Array.of(1, 0.5)), [
    '{"k": 1}',
    "[1,0.5]",
    0,
    "2024-02-29",
    1.5,
  ]);
  db.exec(String.raw`CREATE COLLECTION c; INSERT INTO c {id:"a", first:true, x:"a;\"?"}`);
  assert.deepEqual(values("SELECT first::text, x::text LIKE '%a;%?%' FROM c"), ["true", 1]);
  const names = sql =>
    db
      .prepare(sql)
      .columns()
      .map(({ name, type }) => `${name} ${type}`);
  assert.deepEqual(names("UPDATE d AS x SET a = ? FROM d y WHERE y.id = x.id RETURNING x.id, y.data"), [
    "id INTEGER",
    "data JSONB",
  ]);
  assert.deepEqual(names("INSERT INTO public.d (a) VALUES (?) RETURNING a"), ["a INTEGER[]"]);
  assert.ok(db.explain("QUERY PLAN SELECT * FROM d WHERE id = ? OR id = :id").length > 0);
  assert.throws(() => db.prepare("SELECT nme FROM d"), { code: "SQLITE_ERROR", sqlstate: "42703", position: 8 });
});

test("a number that must be text does not change the other values", () => {
  using db = new Database();
  db.exec(`CREATE TABLE t (id INT PRIMARY KEY, code TEXT, d JSONB, b BYTEA); INSERT INTO t VALUES (1, '5', '[4,5]');
    CREATE COLLECTION c`);
  const many = Array.from({ length: 1000 }, (_, at) => at);
  const cases = [
    [1, "SELECT count(*) FROM t WHERE code = ? AND ? < ?", 5, 9, 10],
    [9, "SELECT ? FROM t WHERE code = ?", 9, 5],
    [9, "SELECT ? FROM t WHERE code = ? AND id < ?", 9, 5, 1.5],
    [9, `SELECT ? FROM t WHERE code IN (${many.map(() => "?")})`, 9, ...many],
    [2 ** 32, "SELECT ? * ? FROM t WHERE code = ? AND ? + ? > 0", 2 ** 16, 2 ** 16, 5, 1, 2],
    [null, "SELECT d ->> ? FROM t WHERE code = ?", 2 ** 40, 5],
    ["5", "SELECT d ->> ? FROM t WHERE code = ?", 1, 5],
    ["a1", "SELECT concat(?, ?, ?) FROM t WHERE code = ?", "a", 1, null, 5],
    ['{"n": 1}', "UPDATE t SET d = jsonb_build_object('n', ?) WHERE code = ? RETURNING d", 1, 5],
    ["7", "UPDATE t SET d = ? WHERE ? + ? > 0 RETURNING d", 7, 1, 2],
    ["007", "UPDATE t SET code = CASE WHEN id = 0 THEN ? ELSE ? END RETURNING code", 1, "007"],
    ["007", "UPDATE t SET code = coalesce(?, ?) RETURNING code", "007", 1],
    ["007", "UPDATE t SET code = (SELECT ? WHERE false UNION ALL SELECT ?) RETURNING code", 1, "007"],
    ["1", "SELECT coalesce(?, ?)", 1, "a"],
    [4, "UPDATE t SET b = ? RETURNING length(b)", String.raw`a\\b`],
    [1, "UPDATE t SET id = length(?) RETURNING id", Buffer.of(255)],
    [
      "number string",
      "INSERT INTO c (id, n, s) VALUES (?, ?, ?) RETURNING jsonb_typeof(document->'n') || ' ' || jsonb_typeof(document->'s')",
      "a",
      1,
      "007",
    ],
    [1, "SELECT count(*) FROM c WHERE n = ? AND s = ?", 1, "007"],
    [1, "SELECT coalesce(count(*), 0) FROM c WHERE n = ? AND s = ?", 1, "007"],
  ];
  // The second round uses the encodings that the first has found.
  for (let round = 0; round < 2; round++) {
    db.exec("BEGIN");
    for (const [wanted, sql, ...values] of cases) assert.equal(db.prepare(sql).pluck().get(values), wanted, sql);
    db.exec("UPDATE t SET code = '5', d = '[4,5]'; DELETE FROM c; COMMIT");
  }
  for (const sql of ["UPDATE t SET code = ?", "INSERT INTO t (id, code) VALUES (2, 'a'), (3, ?)"]) {
    assert.throws(() => db.prepare(sql).run(Buffer.from("A")), { code: "SQLITE_MISMATCH" }, sql);
  }
});

test("the last row id of every kind of table", () => {
  const data = path.join(scratch, "kinds");
  using db = new Database(data);
  using other = new Database(data);
  for (const [definition, id] of [
    [`("Key ?" INT PRIMARY KEY)`, 7],
    ["(id TEXT PRIMARY KEY)", 0],
    ["(id INT)", 0],
    ["(id INT, b INT DEFAULT 1, PRIMARY KEY (id, b))", 0],
    ["(id BIGINT PRIMARY KEY) WITH (engine = 'columnar')", 7],
    ["(id SMALLINT PRIMARY KEY)", 7],
  ]) {
    db.exec(`DROP TABLE IF EXISTS "T"; CREATE TABLE "T" ${definition}`);
    assert.deepEqual(db.prepare('INSERT INTO "T" VALUES (?)').run(7), { changes: 1, lastInsertRowid: id }, definition);
  }
  other.exec('ALTER TABLE "T" RENAME id TO renamed');
  assert.equal(db.prepare('INSERT INTO "T" VALUES (?)').run(8).lastInsertRowid, 8);
  db.exec(
    "CREATE TABLE p (id INT PRIMARY KEY) PARTITION BY HASH (id); CREATE TABLE p0 PARTITION OF p FOR VALUES WITH (MODULUS 1, REMAINDER 0)",
  );
  for (const changed of [3, 3])
    assert.equal(db.prepare("INSERT INTO p VALUES (?) ON CONFLICT (id) DO UPDATE SET id = 3").run(changed).lastInsertRowid, 3);
});

test("the last row id is right under a policy, and throws if the role may not read it", () => {
  using db = new Database();
  db.exec(`CREATE TABLE notes (id INT PRIMARY KEY); CREATE TABLE inbox (id INT PRIMARY KEY); CREATE ROLE author;
    GRANT SELECT, INSERT ON notes TO author; GRANT INSERT ON inbox TO author; ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
    CREATE POLICY low ON notes USING (id < 10) WITH CHECK (id < 20); SET ROLE author`);
  const insert = (table, id) => db.prepare(`INSERT INTO ${table} VALUES (?)`).run(id);
  assert.equal(insert("notes", 7).lastInsertRowid, 7);
  for (const table of ["notes", "inbox"]) {
    const outcome = insert(table, 15);
    assert.equal(outcome.changes, 1);
    assert.throws(() => outcome.lastInsertRowid, { code: "SQLITE_AUTH" }, table);
  }
  assert.throws(() => insert("notes", 25), { code: "SQLITE_AUTH" });
  db.exec("RESET ROLE");
  assert.deepEqual(db.prepare("SELECT id FROM notes UNION ALL SELECT id FROM inbox ORDER BY id").pluck().all(), [7, 15, 15]);
});

test("a query that is left early is cancelled, and its transaction goes on", () => {
  using db = new Database();
  db.exec(`CREATE TABLE t (id INT PRIMARY KEY);
    CREATE FUNCTION add(n INT) RETURNS SETOF INT LANGUAGE sql AS 'INSERT INTO t VALUES (n); SELECT generate_series(1, 100000)'`);
  const endless = db.prepare("SELECT * FROM generate_series(1, 100000000000)").pluck();
  const work = id => {
    db.prepare("INSERT INTO t VALUES (?)").run(id);
    assert.equal(endless.get(), 1);
    for (const n of endless.iterate()) if (n === 20000) break;
    assert.throws(() => [...db.prepare("SELECT 1 / (30000 - x) FROM generate_series(1, 30000) g (x)").iterate()], {
      sqlstate: "22012",
    });
    db.prepare("SELECT * FROM add(?)").get(id + 1);
  };
  work(1);
  db.transaction(work)(3);
  assert.deepEqual(db.prepare("SELECT id FROM t ORDER BY id").pluck().all(), [1, 2, 3, 4]);
});

test("two connections lose no update", () => {
  const data = path.join(scratch, "two");
  using a = new Database(data, { timeout: 20 });
  using b = new Database(data, { timeout: 20 });
  a.exec("CREATE TABLE t (id INT PRIMARY KEY, n INT); INSERT INTO t VALUES (1, 0)");
  const add = (db, meanwhile) => () => {
    const n = db.prepare("SELECT n FROM t").pluck().get();
    meanwhile?.();
    db.prepare("UPDATE t SET n = ?").run(n + 1);
  };
  assert.throws(a.transaction(add(a, add(b))), { code: "SQLITE_BUSY_SNAPSHOT" });
  a.transaction(add(a, () => assert.throws(b.transaction(add(b)).immediate, { code: "SQLITE_BUSY" }))).immediate();
  b.transaction(add(b)).exclusive();
  using reader = new Database(data, { readonly: true });
  assert.equal(reader.prepare("SELECT n FROM t").pluck().get(), 3);
  assert.throws(add(reader), { code: "SQLITE_READONLY" });
  assert.throws(reader.transaction(add(reader)), { code: "SQLITE_READONLY" });
});

test("a commit survives a kill, and a backup restores", async () => {
  const [data, backup, restored] = ["sync-killed", "sync-backup", "sync-restored"].map(name => path.join(scratch, name));
  const writer = program(`const db = require(PACKAGE + "/sqlite.js")(${JSON.stringify(data)}, { settings: { cores: 2 } });
    db.exec("CREATE TABLE t (id INT PRIMARY KEY)");
    const pair = db.transaction(id => db.exec("INSERT INTO t VALUES (" + id + "); INSERT INTO t VALUES (-" + id + ")"));
    for (let id = 1; ; id++) require("node:fs").writeSync(1, pair(id) && "done\\n");`);
  for (let count = 0; count < 10; count++) assert.equal(await writer.line(), "done");
  writer.child.kill("SIGKILL");
  await writer.exited;
  const check = db => assert.deepEqual(db.prepare("SELECT count(*) >= 20, sum(id) FROM t").raw().get(), [1, 0]);
  using db = new Database(data, { fileMustExist: true, settings: { cores: 4 } });
  check(db);
  await db.backup(backup);
  execFileSync(process.env.NDB, ["restore", backup, "--data-dir", restored], { stdio: "pipe" });
  using copy = new Database(restored, { settings: { cores: 1 } });
  check(copy);
});

test("a server's URL works too", async () => {
  const server = await serve("sync-remote");
  using db = new Database(server.url);
  try {
    db.exec("CREATE TABLE t (id SERIAL PRIMARY KEY); BEGIN");
    assert.equal(db.prepare("INSERT INTO t DEFAULT VALUES").run().lastInsertRowid, 1);
  } finally {
    await server.kill();
  }
  assert.throws(() => db.exec("COMMIT"), { code: "SQLITE_IOERR" });
});
