// The people who share the selected note. This part uses plain SQL and a live query, so it needs a connection.

import { db, replica, user } from "./database.js";
import { $, element, selectedId, whileSelected } from "./page.js";

function chip({ note, person, accepted }) {
  const onclick = () => db.query("DELETE FROM shares WHERE note = $1 AND person = $2", [note, person]);
  if (person === user) return element("button", { className: "quiet", onclick }, "Leave");
  const text = accepted ? person : `${person} (invited)`;
  return element("button", { className: "tag", ariaLabel: `Stop sharing with ${person}`, onclick }, `${text} ×`);
}

whileSelected((id) =>
  db
    .live("SELECT note, person, accepted FROM shares WHERE note = $1 ORDER BY person", [id])
    .subscribe(({ rows }) => $("people").replaceChildren(...rows.map(chip))),
);

$("share").onsubmit = async (event) => {
  event.preventDefault();
  const [note, person] = [selectedId(), $("share").person.value.trim()];
  if (person === user) throw new Error("This note is yours already.");
  // A new note must reach the server before a row can refer to it.
  await replica.sync();
  await db.query("INSERT INTO shares (note, person) VALUES ($1, $2) ON CONFLICT DO NOTHING", [note, person]);
  $("share").reset();
};
