// Uses each module of the packaged @nodedb/node by its name. It must compile, and run in Node.js and in Deno.
import assert from "node:assert/strict";
import { connect } from "@nodedb/node";
import { host } from "@nodedb/node/electron";
import { connect as connectRenderer, DatabaseError } from "@nodedb/node/renderer";
import Database, { DatabaseSync, SqliteError } from "@nodedb/node/sqlite";

const better: Database.Database = new Database(":memory:", { settings: { cores: 1 } });
const double = better.prepare<[number], { n: number }>("SELECT ? * 2 AS n");
const n: number | undefined = better.transaction((given: number) => double.get(given)?.n).immediate(2);
assert.equal(n, 4);
assert.throws(() => better.exec("SELEC"), (error: unknown) => error instanceof SqliteError && error.sqlstate === "42601");

const sync: DatabaseSync = new DatabaseSync(":memory:");
assert.equal(sync.prepare("SELECT :a + ? AS n").get({ a: 1 }, 2)?.n, 3);

const db = await connect(":memory:");
await db.query("CREATE ROLE app");
const { port1, port2 } = new MessageChannel();
const served = await host(db, port1, { role: "app", claims: { sub: "ada" } });
await assert.rejects((await connectRenderer(port2)).query("RESET ROLE"), DatabaseError);
await served.close();

export function misuse() {
  // @ts-expect-error
  double.get("2");
  // @ts-expect-error
  better.function("f", () => 1);
  // @ts-expect-error
  host(db, port1, {});
}
