// The connection to NodeDB, and the user's notes in the browser.

import config from "./config.js";
import { currentUser, token } from "./login.js";
import { Client, openReplica } from "./sdk/index.js";

export const user = currentUser();
export const db = new Client({ url: config.database, token });
export const replica = await openReplica(db, user);
export const notes = await replica.subscribe("notes", { columns: ["owner", "title", "body", "edited_at"] });

/** A new note gets its owner from the server, so it has none until it is synced. */
export const isMine = (note) => (note.owner ?? user) === user;

export async function addNote(title, body) {
  const id = crypto.randomUUID();
  await notes.insert({ id, title, body, edited_at: new Date() });
  return id;
}
