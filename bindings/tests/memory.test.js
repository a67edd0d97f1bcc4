// In-memory databases, and their folders in /dev/shm. Other programs may have such folders at the same time.
"use strict";

const assert = require("node:assert/strict");
const { randomBytes } = require("node:crypto");
const fs = require("node:fs");
const path = require("node:path");
const { test } = require("node:test");
const { connect } = require("../node/index.js");
const { program, scratch } = require("./support.js");

const PREFIX = "/dev/shm/nodedb-memory-";

/** The folders that a process has open. */
function foldersOf(pid) {
  const target = name => {
    try {
      return fs.readlinkSync(`/proc/${pid}/fd/${name}`);
    } catch {
      return "";
    }
  };
  return fs
    .readdirSync(`/proc/${pid}/fd`)
    .map(target)
    .filter(found => found.startsWith(PREFIX) && found.length === PREFIX.length + 32);
}

/** A process with a database, which exits without closing it when its input ends. */
async function holder() {
  const own = program(`require(PACKAGE + "/index.js").connect(":memory:", { cores: 1 }).then(async db => {
    await db.query("CREATE TABLE t AS SELECT 1 AS a");
    console.log("ready");
    process.stdin.on("end", async () => console.log(String((await db.query("INSERT INTO t VALUES (2)")).rowCount))).resume();
  })`);
  assert.equal(await own.line(), "ready");
  return { ...own, folder: foldersOf(own.child.pid)[0] };
}

const another = async () => (await connect(":memory:", { cores: 1 })).close();

test("each database is new and private, and ends with its connection", async () => {
  const [a, b] = await Promise.all([connect(":memory:"), connect(":memory:")]);
  await a.query("CREATE TABLE t (id INT)");
  await assert.rejects(b.query("TABLE t"), { code: "42P01" });
  const folders = [...new Set(foldersOf(process.pid))];
  assert.deepEqual(
    folders.map(folder => fs.statSync(folder).mode & 0o777),
    [0o700, 0o700],
  );
  await Promise.all([a.close(), b.close()]);
  await assert.rejects(connect(":memory:", { database: "absent" }), { code: "3D000" });
  assert.deepEqual([folders.filter(fs.existsSync), foldersOf(process.pid)], [[], []]);
});

test("the folder of a dead process is removed, and that of a live one stays", async () => {
  const [dead, alive] = await Promise.all([holder(), holder()]);
  dead.child.kill("SIGKILL");
  await dead.exited;
  await Promise.all([another(), another(), another()]);
  assert.deepEqual([fs.existsSync(dead.folder), fs.existsSync(alive.folder)], [false, true]);
  alive.child.stdin.end();
  assert.deepEqual([await alive.line(), await alive.exited], ["1", [0, null]]);
  assert.equal(fs.existsSync(alive.folder), false);
});

test("links and the folders of other users are left alone", async () => {
  const [link, abandoned, foreign] = [0, 1, 2].map(() => PREFIX + randomBytes(16).toString("hex"));
  const precious = path.join(scratch, "precious");
  fs.mkdirSync(precious);
  fs.writeFileSync(`${precious}/file`, "");
  const isRoot = process.getuid() === 0;
  try {
    fs.symlinkSync(precious, link);
    // They get their names when they are complete, because any process may remove an abandoned folder.
    for (const folder of [abandoned, foreign]) fs.mkdirSync(`${folder}.new`, 0o700);
    fs.symlinkSync(precious, `${abandoned}.new/data`);
    if (isRoot) fs.chownSync(`${foreign}.new`, 65534, 65534);
    for (const folder of [abandoned, foreign]) fs.renameSync(`${folder}.new`, folder);
    await another();
    assert.deepEqual([`${link}/file`, abandoned, foreign].map(fs.existsSync), [true, false, isRoot]);
  } finally {
    fs.unlinkSync(link);
    for (const own of [abandoned, foreign]) fs.rmSync(own, { recursive: true, force: true });
  }
});
