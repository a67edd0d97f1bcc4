// Uses the generated code. A line that ends with "misuse" must not compile.
import assert from "node:assert/strict";
import { connect as open } from "@nodedb/node";
import { JSON_NULL, connect, ge, gt, lt, tables, type Database, type Driver } from "./schema";

export function misuse(db: Database) {
  db.notes.insert({ stars: 1 }); // misuse
  db.notes.insert({ title: 1 }); // misuse
  db.notes.insert({ title: "a", id: 1n }); // misuse
  db.notes.update({ id: 1n }, { title: null }); // misuse
  db.notes.get({ id: "1" }); // misuse
  db.notes.find({ where: { titel: "a" } }); // misuse
  db.notes.find({ where: { stars: gt("1") } }); // misuse
  db.notes.find({ orderBy: ["titel"] }); // misuse
  db.notes.find().then(rows => rows[0].body.length); // misuse
  db.titles.insert({ title: "a" }); // misuse
  db.class.get({}); // misuse
}

/** What a client over HTTP needs for the generated calls. */
function overHttp(url: string): Driver {
  let schema: object;
  const rawQuery = async (sql: string, params: unknown[]) => {
    const headers = { "Content-Type": "application/json" };
    const reply = await fetch(`${url}/v1/query`, { method: "POST", headers, body: JSON.stringify({ sql, params, schema }) });
    const json: any = await reply.json();
    if (!reply.ok) throw json;
    return json;
  };
  const expectSchema = async (given: object) => void ((schema = given), await rawQuery("SELECT 1", []));
  return { rawQuery, expectSchema, rawLive: () => assert.fail() };
}

async function use(db: Database) {
  const given = {
    title: "a", meaning: [1, 0.5], tags: ["x,y", null], extra: "text", picture: Uint8Array.of(0, 255), price: "1.50",
    weight: 0.1, due: "2024-02-29", mood: "calm", size: { width: 1, height: 2 }, refs: [2n ** 60n + 1n],
  };
  const note = await db.notes.insert(given);
  assert.deepEqual(note, { ...given, id: note.id, stars: 0, body: null });
  assert.ok(note.id > 2n ** 53n);
  assert.equal((await db.notes.update(note, { stars: 3 }))?.stars, 3);
  const found = await db.notes.find({ where: { stars: ge(1).and(lt(5)), body: null, weight: 0.1 }, orderBy: [["id", "desc"]], limit: 1 });
  assert.deepEqual(found, [await db.notes.get({ id: note.id })]);
  assert.equal(await db.titles.count({ title: "a" }), 1);
  for (const hostile of ["{}", '{"ne": ""}']) {
    assert.equal(await db.notes.count({ title: JSON.parse(hostile) }).catch(() => 0), 0);
  }
  await assert.rejects(db.notes.find({ where: { title: undefined } }), TypeError);
  assert.deepEqual([await db.notes.delete(note), await db.notes.delete(note)], [true, false]);
  const item = await db.shop_order_items_100.insert({ order: 1, type: "t", 'a"b\\ ${c}': true, größe: 2 });
  assert.ok(await db.shop_order_items_100.delete(item));
}

/** A row that is read and written again stays the same. */
async function roundTrip(db: Database) {
  const long = 2n ** 60n + 1n;
  const given = {
    id: 1, one: JSON_NULL, many: [JSON_NULL, null, { a: [long * long, ` ${long}`] }, "1", [1]],
    entry: { id: long, note: "1", price: "1.10" }, bytes: Uint8Array.of(7), grid: [[1n], [long]] as any,
  };
  const stored = await db.exact.insert({ ...given, bytes: given.bytes.buffer as any });
  assert.deepEqual([stored, await db.exact.update(stored, stored)], [given, given]);
  await db.exact.insert({ id: 2 });
  assert.deepEqual(await db.exact.find({ where: { one: JSON_NULL } }), [given]);
  assert.equal((await db.exact.find({ orderBy: [["id", "DESC" as any]] }))[0].id, 2);
  await assert.rejects(db.exact.find({ orderBy: [["id", "down" as any]] }), TypeError);
  for (const wrong of [{ bytes: "ab" }, { one: [new Map()] }, { one: NaN }]) {
    await assert.rejects(db.exact.update(stored, wrong as any), TypeError);
  }
  for (const id of [1, 2]) await db.exact.delete({ id });
}

async function main([url, http]: string[]) {
  const client = await open(url);
  const db = await connect(client);
  await use(db);
  await roundTrip(db);
  await use(await connect(overHttp(http)));
  await client.transaction(tx => use(tables(tx)));
  for await (const rows of db.class.live()) {
    if (rows.length > 0) break;
    await db.class.insert({});
  }
  await client.close();
}

void main(process.argv.slice(2));
