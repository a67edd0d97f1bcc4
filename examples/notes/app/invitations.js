// The notes that other people offer to the user. Anybody can send any number, so each statement has a limit.

import { db } from "./database.js";
import { $, element } from "./page.js";

const INVITATIONS = `
  SELECT owner, count(*)::int AS count, min(note::text) AS note
  FROM (SELECT owner, note FROM shares WHERE person = auth.uid() AND NOT accepted LIMIT 1000) AS pending
  GROUP BY owner ORDER BY count, owner LIMIT 3`;

const DECLINE = `
  DELETE FROM shares WHERE person = auth.uid() AND owner = $1 AND note = ANY (ARRAY(
    SELECT note FROM shares WHERE person = auth.uid() AND NOT accepted AND owner = $1 LIMIT 5000))`;

function invitation({ owner, count, note }) {
  const accept = () => db.query("UPDATE shares SET accepted = true WHERE person = auth.uid() AND note = $1", [note]);
  async function decline() {
    while ((await db.query(DECLINE, [owner])).rowCount > 0);
  }
  return element(
    "div",
    { className: "invitation row" },
    element(
      "p",
      {},
      element("b", {}, owner),
      ` wants to share ${count === 1 ? "a note" : `${count < 100 ? count : "many"} notes`}.`,
    ),
    element("button", { onclick: accept }, count === 1 ? "Accept" : "Accept one"),
    element("button", { className: "quiet", onclick: decline }, count === 1 ? "Decline" : "Decline all"),
  );
}

db.live(INVITATIONS).subscribe(({ rows }) => $("invitations").replaceChildren(...rows.map(invitation)));
