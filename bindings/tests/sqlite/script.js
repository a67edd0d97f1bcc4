// Scripts that must print the same on our synchronous API and on SQLite. Their SQL is in both dialects.
"use strict";

const { inspect } = require("node:util");

/**
 * Returns the lines so far, and a function that adds what `work` returns or throws. The messages of the server are its own. Deno's
 * node:sqlite has another order of keys than that of Node.js, and some of its errors lack their number.
 */
function transcript() {
  const lines = [];
  const show = (label, work) => {
    let outcome;
    try {
      outcome = inspect(work(), { depth: 5, sorted: Boolean(globalThis.Deno), breakLength: Infinity, maxArrayLength: Infinity });
    } catch (error) {
      outcome = `throws ${error.name} ${error.code} ${globalThis.Deno ? "" : [error.errcode, error.errstr]}`;
    }
    lines.push(`${label}: ${outcome}`);
  };
  return { lines, show };
}

const SCHEMA = `
  -- A comment; with a semicolon and a ?
  CREATE TABLE people (id INTEGER PRIMARY KEY NOT NULL, name TEXT NOT NULL UNIQUE, age INTEGER CHECK (age >= 0), height REAL, is_admin BOOLEAN);
  CREATE TABLE pets (id INTEGER PRIMARY KEY, owner INTEGER REFERENCES people, name TEXT DEFAULT 'a;b', photo BYTEA);;
  /* ; */ INSERT INTO people VALUES (1, 'Ada', 36, 1.65, TRUE)`;

/** The calls that both libraries have. */
function common(db, show) {
  const run = (sql, ...values) => show(sql, () => db.prepare(sql).run(...values));
  const all = (sql, ...values) => show(sql, () => db.prepare(sql).all(...values));
  const exec = sql => show(sql, () => [void db.exec(sql), db.inTransaction ?? db.isTransaction]);
  exec(SCHEMA);
  run("INSERT INTO people VALUES (?, ?, ?, ?, ?)", 7, "Bob", 41, 1.8, 0);
  run("INSERT INTO people (id, name, age) VALUES (:id, @name, $age)", { id: 3, name: "C'é😀 ? :x", age: null });
  run("INSERT INTO people (id, name) VALUES (20, 'x'), (10, 'y'), (15, 'z') -- the last one counts");
  run("INSERT INTO people (id, name) VALUES (20, 'w') ON CONFLICT (id) DO UPDATE SET name = excluded.name");
  run("INSERT INTO people (id, name) VALUES (20, 'v') ON CONFLICT DO NOTHING");
  run("WITH next AS (SELECT max(id) + 1 AS id FROM people) INSERT INTO people (id, name) SELECT id, ? FROM next", "n");
  run("INSERT INTO pets (id, owner, photo) VALUES (?, ?, ?)", 2 ** 30, 1, Uint8Array.of(0, 255));
  all("INSERT INTO pets (id, photo) VALUES (?, ?) RETURNING name, id", 5n, new Uint8Array());
  run("UPDATE people SET age = coalesce(age, 0) + ? WHERE id > ?", 1, 5);
  run("SELECT 1");
  run("DELETE FROM people WHERE id = ?", -1);
  all("SELECT * FROM people ORDER BY id LIMIT ? OFFSET ?", 3, 1);
  all("SELECT * FROM pets ORDER BY id");
  all("SELECT count(*) AS n, sum(id) AS total, avg(id) AS mean, min(id) > 5 AS is_large FROM pets");
  all("SELECT name FROM people WHERE height = ? OR is_admin = ? ORDER BY id", 1.8, 1);
  all("SELECT id FROM people WHERE age > ? AND id IN (?, ?) AND name LIKE ? || '%' ORDER BY id", 36.5, 1, 7, "B");
  for (const id of [null, 7]) all("SELECT count(*) AS n FROM people WHERE :id IS NULL OR id = :id", { id });
  for (const name of [null, "Ada"]) all("SELECT count(*) AS n FROM people WHERE ? IS NULL OR name = ?", name, name);
  all("SELECT ? AS a, ? AS b, ? AS c, ? AS d, ? AS e", 1, 0.1, "1", null, Uint8Array.of(1));
  all("SELECT ? * ? AS a, substr(?, ?, ?) AS b, ? AS c", 100000, 100000.5, "abcdef", 2, 3, 4);
  all("SELECT ? * ? AS a, ? - 1 AS b", 100000, 100000, 0.25);
  for (const quotient of [
    "? / 2", "7 / ?", "7 / -?", "-? / 2", "? * 5 / 2", "? * -5 / 2", "(? + 2) / 2", "7 / (1 + ?)", "coalesce(?, 1) / 2", "7 / abs(?)",
    "? * length('abc') / 2", "CASE WHEN 1 = 1 THEN ? ELSE 0 END / 2", "? + 7 / 2", "7 / 2 * ?", "CAST(? AS INTEGER) / 2", "? % 2 / 2",
    "round(10 / ?, 2)", "substr('abcdef', ? / 2)", "length(substr('abcdef', 1, ?)) / 2", "1.5 = ? / 2", "(SELECT ?) / 2",
  ]) {
    for (const value of [3, 3n]) all(`SELECT ${quotient} AS a`, value);
  }
  all("SELECT ? / ? AS a", 3, 2);
  all("SELECT id / :n AS a, substr(name, :n) AS b FROM people WHERE name <> :other GROUP BY id, id / :n ORDER BY id", { n: 2, other: 5 });
  all(`SELECT '?' AS "?", ':a' AS "@b""?", /* ? */ ? AS c -- :d`, 1);
  all("SELECT CASE ? WHEN ? THEN ? ELSE ? END AS a, ? BETWEEN ? AND ? AS b", 1, 2, "x", "y", 2, 1, 3);
  all("SELECT concat(?, ?, ?, ?) AS a, ? AS b", "a", null, 3n, "c", 4);
  all("SELECT 1 AS a, 2 AS a, ? AS b, ? AS c", -Infinity, 1e300);
  show("get", () => [1, 99].map(id => db.prepare("SELECT name FROM people WHERE id = ?").get(id)));
  show("iterate", () => [...db.prepare("SELECT id FROM people WHERE id < ? ORDER BY id").iterate(9)]);
  show("a query in a loop", () => {
    const pets = db.prepare("SELECT count(*) AS n FROM pets WHERE owner = ?");
    return Array.from(db.prepare("SELECT id FROM people ORDER BY id").iterate(), ({ id }) => pets.get(id).n);
  });
  for (const sql of ["SELECT id, name AS x FROM people LIMIT ?", "DELETE FROM pets WHERE id = ? RETURNING name, owner AS o"]) {
    show("columns", () => db.prepare(sql).columns().map(({ name }) => name));
  }
  for (const sql of ["SELEC 1", "SELECT * FROM absent", "SELECT absent FROM people WHERE id = ?", "SELECT 'a", "CREATE TABLE (", "DROP TABLE pets"]) {
    show(sql, () => void db.prepare(sql));
  }

  for (const begin of ["BEGIN", "BEGIN IMMEDIATE TRANSACTION"]) {
    exec(begin);
    exec("BEGIN");
    run("INSERT INTO people (id, name) VALUES (?, ?)", 100 + begin.length, begin);
    run("INSERT INTO people (id, name) VALUES (1, 'again')");
    run("INSERT INTO people (id, name) VALUES (50, 'Ada')");
    run("INSERT INTO people (id, name) VALUES (50, NULL)");
    run("UPDATE people SET age = -1");
    run("INSERT INTO pets (id, owner) VALUES (9, 999)");
    run("DELETE FROM people WHERE id = 1");
    exec("SAVEPOINT s; CREATE TABLE later (id INTEGER PRIMARY KEY); INSERT INTO later VALUES (4); ROLLBACK TO s; RELEASE s");
    for (const sql of ["DROP TABLE", "DROP TABLE pets"]) show(sql, () => void db.prepare(sql));
    exec("RELEASE absent");
    exec("SELECT * FROM later");
    exec("COMMIT wrongly");
    exec(begin === "BEGIN" ? "ROLLBACK" : "COMMIT");
    all("SELECT id, name FROM people WHERE id >= 50");
  }
  exec("COMMIT");
  exec("ROLLBACK");
  exec("INSERT INTO pets (id) VALUES (30); INSERT INTO pets (id) VALUES (30); INSERT INTO pets (id) VALUES (31)");
  all("SELECT id FROM pets ORDER BY id");
  exec("PRAGMA foreign_keys = ON; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA cache_size = -2000");
  all("PRAGMA user_version");
  exec("PRAGMA user_version = 3; BEGIN; PRAGMA user_version = 4; ROLLBACK");
  for (const name of ["user_version", "foreign_keys", "journal_mode", "busy_timeout = 70", "table_info(people)"]) all(`PRAGMA ${name}`);
}

const ODD_VALUES = [undefined, NaN, -0, 2n ** 63n, new Date(0), () => 1, Symbol("s"), Int16Array.of(1)];

/** The calls of better-sqlite3, and their misuse. */
function better(Database, show) {
  const logged = [];
  const db = Database(":memory:", { verbose: sql => logged.push(sql) });
  common(db, show);
  const people = () => db.prepare("SELECT id, name FROM people WHERE id < ? ORDER BY id");
  show("properties", () => [db, people(), db instanceof Database, new Database.SqliteError("a", "B").code]);
  for (const sql of ["BEGIN", "DELETE FROM pets RETURNING id", "CREATE TABLE z (a INT)", "PRAGMA foreign_keys = 1", "VALUES (1)"]) {
    show(sql, () => db.prepare(sql).reader);
  }
  show("modes", () => [people().pluck().all(4), people().raw().all(4), people().raw().pluck(false).get(4), people().pluck().pluck(false).get(4)]);
  show("safe integers", () => [people().safeIntegers().get(4), db.prepare("SELECT 9007199254740993 AS n").safeIntegers().get()]);
  show("default", () => [db.defaultSafeIntegers().prepare("INSERT INTO pets (id) VALUES (40)").run(), db.defaultSafeIntegers(false).open]);
  show("bind", () => [people().bind(2).all(), String(db.prepare("SELECT ?, :a").bind("it's", { a: null }))]);
  show("mixed", () => db.prepare("SELECT ? AS a, :n AS b, ? AS c, ?4 AS d").get([1], { n: 2, 4: 5, more: 0 }, 3));
  show("pragma", () => [db.pragma("user_version", { simple: true }), db.pragma("user_version = 5"), db.pragma("user_version")]);
  show("verbose", () => [logged.splice(0).length > 0, db.prepare("SELECT ? AS a").get("x"), db.transaction(() => {})(), logged]);
  for (const value of [...ODD_VALUES, true, {}, []]) show("value", () => db.prepare("SELECT ? AS a").get(value));
  for (const misuse of [
    () => people().get(), () => people().get(1, 2), () => people().bind(1).get(1), () => people().bind(1).bind(1), () => people().pluck(1),
    () => db.prepare("SELECT :a").get(), () => db.prepare("SELECT :a").get({ b: 1 }), () => db.prepare("SELECT :a").get({ a: 1 }, {}),
    () => db.prepare("DELETE FROM pets").get(), () => db.prepare("DELETE FROM pets").raw(), () => db.prepare("DELETE FROM pets").columns(),
    () => db.prepare(" -- nothing"), () => db.prepare("SELECT 1; SELECT 2"), () => db.prepare(1), () => db.exec(), () => db.transaction(),
    () => new Database(":memory:", { readonly: true }), () => new Database(":memory:", { timeout: -1 }), () => new Database({}),
    () => new Database(":memory:", { readOnly: true }), () => new Database("/absent/folder"), () => new Database("absent", { fileMustExist: true }),
  ]) {
    show(String(misuse), misuse);
  }

  const statement = people();
  const iterator = statement.iterate(9);
  show("open iterator", () => [iterator.next(), statement.busy, iterator.statement === statement, people().get(2)]);
  const write = () => db.prepare("DELETE FROM pets WHERE id = 40").run();
  for (const work of [write, () => statement.get(1), () => db.close(), () => db.exec("SELECT 1")]) show("while it is open", work);
  show("unsafe", () => [db.unsafeMode().open, write(), db.unsafeMode(false).open]);
  show("closed iterator", () => [iterator.next(), iterator.return(), iterator.next(), statement.busy]);

  const add = db.transaction(function (...ids) {
    for (const id of ids) db.prepare("INSERT INTO pets (id) VALUES (?)").run(id);
    return [this, db.inTransaction];
  });
  for (const [at, mode] of ["default", "deferred", "immediate", "exclusive"].entries()) show(mode, () => add[mode].call("self", 60 + at));
  show("fails", () => add(70, 60));
  show("nested", db.transaction(() => [add.call(1, 71), show("inner", () => add(72, 71)), add.immediate.call(2, 73)]));
  show("async", db.transaction(async () => add(74)));
  show("ended early", db.transaction(() => void db.exec("ROLLBACK")));
  show("after", () => [db.prepare("SELECT id FROM pets WHERE id BETWEEN 60 AND 99 ORDER BY id").pluck().all(), add.database === db]);
  show("close", () => db.close().close());
  for (const work of [() => statement.get(1), () => db.exec("SELECT 1"), () => add(1)]) show("closed", work);
}

/** The calls of Node.js's own node:sqlite, and their misuse. */
function builtin({ DatabaseSync, StatementSync }, show) {
  const db = new DatabaseSync(":memory:");
  common(db, show);
  const one = (options, sql = "SELECT :a AS a, ? AS b") => db.prepare(sql, options);
  show("properties", () => [db.isOpen, db.location(), one().sourceSQL, one().expandedSQL, one() instanceof StatementSync]);
  for (const given of [[], [{}], [{ a: 1 }, 2], [{ ":a": 1 }], [{ c: 1 }], [1, 2], [[1]]]) {
    for (const options of [{}, { allowBareNamedParameters: false }, { allowUnknownNamedParameters: true }, { returnArrays: true }]) {
      show(inspect([given, options]), () => one(options).get(...given));
    }
  }
  for (const setter of ["setAllowBareNamedParameters", "setAllowUnknownNamedParameters", "setReadBigInts", "setReturnArrays"]) {
    for (const value of [true, false, 1]) {
      const statement = one({}, "SELECT :a AS a, 2 AS b");
      show(setter, () => [statement[setter](value), statement.get({ a: "x" }), statement.all({ z: 1 })]);
    }
  }
  for (const value of [...ODD_VALUES, true, new ArrayBuffer(2), new DataView(new ArrayBuffer(1))]) show("value", () => one().get({}, value));
  for (const readBigInts of [false, true]) show("large", () => one({ readBigInts }, "SELECT 9007199254740993 AS n").get());
  show("run", () => one({ readBigInts: true }, "INSERT INTO pets (id) VALUES (40)").run());
  show("no rows", () => [one({}, "INSERT INTO pets (id) VALUES (41)").get(), one({}, "DELETE FROM pets WHERE id = 41").all()]);
  show("numbered", () => one({}, "SELECT ?3 AS a, ?1 AS b, ? AS c").get("x", "y", "z", "w"));
  show("ambiguous", () => one({}, "SELECT :a AS a, @a AS b").get({ a: 1 }));
  show("expanded", () => [one()].map(own => [own.get({ a: "it's" }, Uint8Array.of(10)), own.expandedSQL]));
  show("columns", () => one({}, "DELETE FROM pets").columns());

  const statement = one({}, "SELECT id FROM people ORDER BY id");
  const iterator = statement.iterate();
  show("iterator", () => [iterator.next(), one({}, "DELETE FROM pets WHERE id = 40").run(), iterator.next(), statement.get()]);
  show("invalidated", () => iterator.next());
  show("helpers", () => statement.iterate().drop(1).take(2).toArray());
  const tags = db.createTagStore(2);
  show("tags", () => [tags.run`INSERT INTO pets (id, name) VALUES (${42}, ${"'"})`, tags.get`SELECT name FROM pets WHERE id = ${42}`]);
  show("tags", () => [tags.all`SELECT ${1} AS a`, [...tags.iterate`SELECT ${2} AS a`], tags.size, tags.capacity, tags.db === db]);
  show("clear", () => [tags.clear(), tags.size]);
  for (const work of [
    () => db.open(), () => db.prepare(" "), () => db.prepare(1), () => db.exec(1), () => new StatementSync(), () => new DatabaseSync(),
    () => new DatabaseSync("absent", { readOnly: true }), () => new DatabaseSync(":memory:", { open: 1 }),
    () => new DatabaseSync(":memory:", { open: false }).isOpen, () => db.enableDefensive(true), () => db.setAuthorizer(null),
    () => [one()].map(own => [own.close(), own.get()]), () => db.close(), () => db.close(), () => db.isTransaction, () => statement.get(),
    () => db.open(), () => statement.get(), () => db.prepare("SELECT * FROM people"), () => [db[Symbol.dispose](), db.isOpen],
  ]) {
    show(String(work), work);
  }
}

module.exports = { better, builtin, common, transcript };
