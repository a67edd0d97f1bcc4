// Random programs over the calls that better-sqlite3 and node:sqlite share. A seed decides the program, whatever it gets back.
"use strict";

const { inspect } = require("node:util");

const TEXTS = ["", "a", "b", "it's", "?", ":a", "é😀", "1", 'q"', "a;b", "\\", "--"];

function randomProgram(seed, steps, db, show) {
  let state = Math.imul(seed, 0x9e3779b1) || 1;
  const below = count => ((state ^= state << 13), (state ^= state >>> 17), (state ^= state << 5), (state >>> 0) % count);
  const pick = all => all[below(all.length)];
  const orNull = value => (below(8) === 0 ? null : value);
  const VALUES = {
    id: () => below(40),
    n: () => orNull(pick([below(20) - 2, below(20), 2 ** 40 + below(3), BigInt(below(9))])),
    f: () => orNull(pick([below(1000) / 8, below(100) / 10, below(5)])),
    s: () => orNull(pick(TEXTS)),
    b: () => orNull(Uint8Array.from({ length: below(3) }, () => below(256))),
    flag: () => orNull(below(2)),
    small: () => below(6),
  };

  /** Each {kind} becomes a placeholder of a random form, or a literal. */
  function statement(template) {
    const [named, positional] = [{}, []];
    const sql = template.replace(/\{(\w+)\}/g, (_, kind) => {
      const value = VALUES[kind]();
      const form = pick(["?", "?", ":", "@", "$", "literal"]);
      if (form === "literal" && typeof value === "string") return `'${value.replaceAll("'", "''")}'`;
      if (form === "literal" || form === "?") return positional.push(value) && "?";
      const name = `p${Object.keys(named).length}`;
      named[name] = value;
      return form + name;
    });
    const noise = () => pick([" ", " ", " ", " ", "\n", " /* ? ' */ ", " -- :x ;\n"]);
    return [sql.replace(/ /g, noise) + pick(["", ";"]), named, ...positional];
  }

  const condition = () =>
    pick([
      () => "id={id}", () => "id IN ({id},{id}, {id})", () => "n > {n}", () => "n <= {f}", () => "f = {f}", () => "f < {n}",
      () => "s = {s}", () => "s||{s} = {s}", () => "b = {b}", () => "flag = {flag}", () => "id BETWEEN {id} AND {id}",
      () => "{n} IS NULL", () => "{s} IS NOT NULL", () => "coalesce(n, {n}) <> {n}", () => "length(s) = {small}", () => "id + {id} > {id}",
      () => "substr(s, 1, {small}) = {s}", () => `(${condition()} ${pick(["AND", "OR"])} NOT ${condition()})`,
    ])();
  const row = "({id}, {n}, {f}, {s}, {b}, {flag})";
  // Each write can break only one kind of constraint, because the order of the checks differs.
  const write = () =>
    pick([
      () => `INSERT INTO t VALUES ${row}`,
      () => `INSERT INTO t VALUES ${row}, ${row} ON CONFLICT DO NOTHING`,
      () => `INSERT INTO t VALUES ${row} ON CONFLICT (id) DO UPDATE SET n = {n}, s = excluded.s`,
      () => "INSERT INTO child VALUES ({id}, {id}, 0) ON CONFLICT DO NOTHING",
      () => `UPDATE t SET n = {n}, flag = {flag} WHERE ${condition()}`,
      () => "UPDATE child SET k = {n} WHERE id < {id}",
      () => `DELETE FROM t WHERE id < {id} AND ${condition()}`,
      () => "DELETE FROM child WHERE parent > {id}",
    ])();
  const query = () =>
    pick([
      () => `SELECT * FROM t WHERE ${condition()} ORDER BY id`,
      () => `SELECT id, {s} AS x, {f} AS y, ${condition()} AS z FROM t ORDER BY id DESC LIMIT {small} OFFSET {small}`,
      () => `SELECT count(*) AS c, sum(n) AS total, max(f) AS most FROM t WHERE ${condition()}`,
      () => "SELECT c.id, k, s FROM child c JOIN t ON t.id = parent WHERE k >= {n} ORDER BY c.id",
    ])();
  const READS = [(own, given) => own.all(...given), (own, given) => own.get(...given), (own, given) => [...own.iterate(...given)]];
  const isInTransaction = () => db.inTransaction ?? db.isTransaction;

  db.exec(`CREATE TABLE t (id INTEGER PRIMARY KEY, n BIGINT, f DOUBLE PRECISION, s TEXT, b BYTEA, flag BOOLEAN);
           CREATE TABLE child (id INTEGER PRIMARY KEY, parent INTEGER REFERENCES t, k BIGINT NOT NULL CHECK (k >= 0))`);
  for (let step = 0; step < steps; step++) {
    const kind = below(10);
    if (kind < 2) {
      let sql = pick(["BEGIN", "BEGIN IMMEDIATE", "COMMIT", "ROLLBACK", "SAVEPOINT a", "SAVEPOINT b", "ROLLBACK TO a", "RELEASE b"]);
      // In SQLite a savepoint also begins a transaction.
      if (sql.startsWith("SAVEPOINT") && !isInTransaction()) sql = "BEGIN";
      show(sql, () => [void db.exec(sql), isInTransaction()]);
    } else {
      const [sql, ...given] = statement(kind < 6 ? write() : query());
      const read = pick(READS);
      const run = own => {
        const { changes, lastInsertRowid } = own.run(...given);
        // After a failed insert, SQLite has the id of the row that it has undone.
        return [changes, changes > 0 && /^INSERT/.test(sql) && !/UPDATE/.test(sql) ? lastInsertRowid : undefined];
      };
      show(`${sql} ${inspect(given, { breakLength: Infinity })}`, () => (kind < 6 ? run(db.prepare(sql)) : read(db.prepare(sql), given)));
    }
  }
  for (const table of ["t", "child"]) show(table, () => db.prepare(`SELECT * FROM ${table} ORDER BY id`).all());
  db.close();
}

module.exports = { randomProgram };
