// Notes that several machines share without a server. Each program has its own embedded node.
import { createInterface } from "node:readline";
import { connect } from "@nodedb/node";

const [directory = "notes-data", relay] = process.argv.slice(2);
await using db = await connect(directory, { memory: "512MB", peer_lookup: "lan", peer_relay: relay ?? "none" });

await db.query(`CREATE TABLE IF NOT EXISTS notes (
  id UUID PRIMARY KEY DEFAULT gen_random_uuid(),
  body TEXT NOT NULL,
  written TIMESTAMPTZ DEFAULT now()
) WITH (sync = 'peers')`);
await db.query("CREATE INDEX IF NOT EXISTS notes_text ON notes USING fulltext (body) WITH (analyzer = 'english')");

const rows = async (sql, ...params) => (await db.query(sql, params)).rows;
console.log("key", (await rows("SELECT ndb_peer_key() AS key"))[0].key);

const commands = {
  add: body => db.query("INSERT INTO notes (body) VALUES ($1)", [body]),
  remove: body => db.query("DELETE FROM notes WHERE body = $1", [body]),
  async search(words) {
    const found = await rows("SELECT body FROM notes WHERE text_match(notes, $1) ORDER BY written", words);
    console.log("found", JSON.stringify(found.map(note => note.body)));
  },
  async peer(text) {
    // A definition takes no parameters, so its parts are checked here.
    const [, name, key] = /^(\w+) +([0-9a-f]{64})$/.exec(text) ?? [];
    if (!key) throw new Error("usage: peer NAME KEY");
    await db.query(`CREATE PEER "${name}" KEY '${key}' FOR TABLE notes`);
  },
  async peers() {
    for (const peer of await rows("SELECT name, path, last_error FROM ndb_peers ORDER BY name")) {
      console.log(`${peer.name}: ${peer.last_error ?? peer.path ?? "connecting"}`);
    }
  },
};

// The live query reports the notes of this machine and those of its peers alike.
const live = db.live("LIVE SELECT id, body FROM notes ORDER BY written");
const printing = (async () => {
  for await (const { changes } of live) {
    for (const { kind, row } of changes) console.log({ enter: "+", change: "~", leave: "-" }[kind], row.body);
  }
})();

for await (const line of createInterface({ input: process.stdin })) {
  const [, name, rest] = /^\s*(\S*)\s*(.*?)\s*$/.exec(line);
  if (Object.hasOwn(commands, name)) await commands[name](rest).catch(error => console.log(error.message));
  else console.log("commands:", Object.keys(commands).join(", "));
}
live.close();
await printing;
