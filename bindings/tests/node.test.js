// The Node.js package, with embedded nodes and with a server.
"use strict";

const assert = require("node:assert/strict");
const fs = require("node:fs");
const path = require("node:path");
const { after, before, beforeEach, describe, test } = require("node:test");
const { connect, DatabaseError } = require("../node");
const { program, scratch, serve } = require("./support.js");

for (const where of ["embedded", "memory", "remote"]) {
  describe(where, () => {
    let db, server;
    const one = async (...statement) => Object.values((await db.query(...statement)).rows[0])[0];

    before(async () => {
      if (where === "remote") server = await serve(where);
      db = await connect(server?.url ?? (where === "memory" ? ":memory:" : path.join(scratch, where)));
      for (const sql of fs.readFileSync(path.join(__dirname, "packages.sql"), "utf8").trim().split("\n")) await db.query(sql);
      await db.query("CREATE TABLE t (id INT PRIMARY KEY, n INT)");
    });
    beforeEach(() => db.query("DELETE FROM t"));
    after(async () => {
      await db?.close();
      await server?.kill();
    });

    test("the question", async () => {
      const { rows } = await db.query(
        `SELECT id, name FROM packages
         WHERE tenant_id = $1 AND text_match(packages, $2) AND ST_DWithin(location, ST_Point($3, $4), 1500000)
         ORDER BY embedding <=> $5 LIMIT 10`,
        [42, "(memory OR performance) AND (debug* OR profil* OR analy*)", 13.4, 52.5, Float32Array.of(1, 0)],
      );
      assert.deepEqual(rows, [{ id: 1n, name: "valgrind" }, { id: 2n, name: "heaptrack" }, { id: 6n, name: "sysprof" }]);
    });

    test("a parameter is sent as it was at the call, or refused", async () => {
      const bytes = Uint8Array.of(1, 2);
      const sent = [bytes, bytes.buffer, new DataView(bytes.buffer)].map(value => one("SELECT $1::bytea::text", [value]));
      bytes.fill(0);
      assert.deepEqual(await Promise.all(sent), Array(3).fill("\\x0102"));
      assert.equal(await one("SELECT $1::bigint", [2 ** 62]), 2n ** 62n);
      for (const value of [new Map(), { inner: Promise.resolve() }]) await assert.rejects(one("SELECT $1::jsonb", [value]), TypeError);
    });

    test("a role is set only where it applies to every request", async () => {
      await db.query("CREATE ROLE low");
      for (const sql of ["SET ROLE low", "/* a */ -- b\nSET ROLE low", "SELECT set_config('role', 'low', false)"]) {
        await assert.rejects(db.query(sql), TypeError);
      }
      const asLow = db.transaction(async transaction => {
        await transaction.query("SET ROLE low");
        await transaction.query("TABLE t");
      });
      await assert.rejects(asLow, { code: "42501" });
    });

    test("values come back as they were", async () => {
      for (const [type, value] of [
        ["bool", false], ["int", -1], ["bigint", 2n ** 63n - 1n], ["float8", NaN], ["real", 0.5], ["numeric", "1.50"],
        ["text", ""], ["text", "é😀\n"], ["bytea", Buffer.of(0, 255)], ["bytea", Buffer.of()], ["text", null],
        ["timestamptz", new Date(1e12 + 120)], ["timestamptz", "infinity"], ["date", "2024-02-29"],
        ["jsonb", { a: [1, null] }], ["vector", [1, 0.5]], ["bigint[]", [2n ** 60n + 1n, null]],
        ["jsonb", { a: [-(2n ** 70n) - 1n, 2 ** 53 - 1, 0.1], '\\" 12345678901234567': " 12345678901234567\\" }],
        ["text[]", ["a,b", "NULL"]], ["bytea[]", [Buffer.of(1)]], ["timestamptz[]", [new Date(0)]],
      ]) {
        assert.deepEqual(await one(`SELECT $1::${type}`, [value]), value, type);
      }
      await assert.rejects(db.query("SELECT $1", [undefined]), TypeError);
      await assert.rejects(db.query("SELECT 1\0 + 1"), TypeError);
    });

    test("errors", async () => {
      await assert.rejects(db.query("SELECT nme FROM packages"), { name: "DatabaseError", code: "42703", position: 8 });
      await assert.rejects(db.query("INSERT INTO t VALUES (1), (1)"), DatabaseError);
    });

    test("files are tables, for a superuser", async () => {
      const at = fs.mkdtempSync(path.join(scratch, "files-"));
      fs.writeFileSync(`${at}/a-1.csv`, "id,name\n1,one\n");
      fs.writeFileSync(`${at}/a-2.csv`, "name,id\ntwo,2\n");
      await db.query(`CREATE TABLE named AS SELECT * FROM '${at}/a-*.csv'`);
      assert.equal((await db.query(`COPY named TO '${at}/b.parquet'`)).rowCount, 2);
      const { rows } = await db.query(`SELECT id, name FROM '${at}/b.parquet' ORDER BY id`);
      assert.deepEqual(rows, [{ id: 1n, name: "one" }, { id: 2n, name: "two" }]);

      await db.query("CREATE ROLE no_files");
      await db.query("GRANT ALL ON named TO no_files");
      for (const sql of [
        `SELECT * FROM '${at}/a-1.csv'`, `SELECT * FROM '${at}/b.parquet'`,
        `COPY named FROM '${at}/b.parquet'`, `COPY named TO '${at}/c.parquet'`,
      ]) {
        const asOther = db.transaction(async transaction => {
          await transaction.query("SET ROLE no_files");
          await transaction.query(sql);
        });
        await assert.rejects(asOther, { code: "42501", message: /must be superuser/ }, sql);
      }
      assert.deepEqual(fs.readdirSync(at).sort(), ["a-1.csv", "a-2.csv", "b.parquet"]);
    });

    test("native requests", async () => {
      assert.equal(await db.put("t", [{ id: 1, n: 1 }, { n: 4, id: 2 }]), 2);
      assert.deepEqual(await db.get("t", [2], ["n"]), [{ n: 4 }]);
      assert.deepEqual(await db.search({ from: "t", where: ["<", "n", "$1"] }, [2]), [{ id: 1, n: 1 }]);
      assert.equal(await db.delete("t", [1, 9]), 1);
    });

    test("more transactions wait for a lock than the thread pool has threads", async () => {
      await db.query("INSERT INTO t VALUES (1, 0)");
      const add = async tx => {
        const { rows } = await tx.query("SELECT n FROM t WHERE id = 1 FOR UPDATE");
        await tx.query("UPDATE t SET n = $1", [rows[0].n + 1]);
        return tx;
      };
      const [ended] = await Promise.all(Array.from({ length: 12 }, () => db.transaction(add)));
      await assert.rejects(ended.query("SELECT 1"), { code: "25P01" });
      await assert.rejects(db.transaction(async tx => { await add(tx); throw new RangeError(); }), RangeError);
      assert.equal(await one("SELECT n FROM t"), 12);
    });

    test("a conflict runs the transaction again", async () => {
      await db.query("INSERT INTO t VALUES (1, 0)");
      let runs = 0;
      await db.transaction(async tx => {
        await tx.query("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ");
        await tx.query("SELECT n FROM t");
        if (++runs === 1) await db.query("UPDATE t SET n = 10");
        await tx.query("UPDATE t SET n = n + 1");
      });
      assert.deepEqual([runs, await one("SELECT n FROM t")], [2, 11]);
    });

    test("streams", async () => {
      for await (const { x } of db.stream("SELECT * FROM generate_series(1, 100000000000) g (x)")) {
        if (x === BigInt(await one("SELECT 3"))) break;
      }
      const failing = db.stream("SELECT 1 / (9000 - x) FROM generate_series(1, 9000) g (x)");
      await assert.rejects(async () => { for await (const _ of failing); }, { code: "22012" });
    });

    test("cancel", async () => {
      const [running, waiting] = [new AbortController(), new AbortController()];
      const sleeping = db.query("SELECT pg_sleep(3600)", [], running);
      const behind = db.query("INSERT INTO t VALUES (1, 0)", [], waiting);
      waiting.abort();
      await assert.rejects(behind, { name: "AbortError" });
      running.abort();
      await assert.rejects(sleeping, { code: "57014" });
      assert.equal(await one("SELECT count(*) FROM t"), 0n);
    });

    test("live queries", async () => {
      const writes = ["INSERT INTO t VALUES (1, 10), (2, 20)", "UPDATE t SET n = 1 WHERE id = 2", "DELETE FROM t WHERE id = 2"];
      const seen = [];
      for await (const { rows } of db.live("LIVE SELECT id, n FROM t WHERE n < $1 ORDER BY n", [100])) {
        seen.push(rows.map(row => row.id));
        if (writes.length === 0) break;
        await db.query(writes.shift());
      }
      assert.deepEqual(seen, [[], [1, 2], [2, 1], [1]]);
      const live = db.live("LIVE SELECT id FROM t");
      assert.deepEqual((await live.next()).value.changes, [{ kind: "enter", id: 1, row: { id: 1 } }]);
      const pending = live.next();
      live.close();
      assert.equal((await pending).done, true);
      await assert.rejects(db.live("LIVE SELECT * FROM absent").next(), { code: "42P01" });
    });
  });
}

test("what was acknowledged survives a kill, and close ends what waits", async () => {
  const data = path.join(scratch, "killed");
  const writer = program(`(async () => {
    const db = await require(PACKAGE).connect(${JSON.stringify(data)});
    await db.query("CREATE TABLE t (id INT PRIMARY KEY)");
    for (let id = 0; ; id++) console.log(String(await db.put("t", [{ id }])));
  })()`);
  for (let count = 0; count < 20; count++) assert.equal(await writer.line(), "1");
  writer.child.kill("SIGKILL");
  await writer.exited;

  const db = await connect(data, { cores: 1 });
  const live = db.live("LIVE SELECT id FROM t WHERE id < 20");
  assert.equal((await live.next()).value.rows.length, 20);
  const waiting = [live.next(), db.query("SELECT pg_sleep(3600)").catch(error => error.code)];
  await db.close();
  assert.deepEqual(await Promise.all(waiting), [{ done: true, value: undefined }, "08003"]);
});

test("a passphrase encrypts a directory", async () => {
  const data = path.join(scratch, "encrypted");
  const passphrase = "open = sesame";
  for (const wrong of [undefined, null, "", Promise.resolve(passphrase), Buffer.from(passphrase)]) {
    await assert.rejects(connect(data, { passphrase: wrong }), TypeError);
    await assert.rejects(connect(data, { key_file: wrong }), TypeError);
  }
  const first = await connect(data, { passphrase });
  await first.query("CREATE TABLE t AS SELECT 'secret' AS word");
  await first.close();
  await assert.rejects(connect(data), { code: "28000" });
  await assert.rejects(connect(data, { passphrase: "open barley" }), { code: "28P01" });
  const again = await connect(data, { passphrase });
  assert.deepEqual((await again.query("SELECT word FROM t")).rows, [{ word: "secret" }]);
  await again.close();
});
