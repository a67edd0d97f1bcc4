// The list of notes: all of them, or the hits of a search.

import { addNote, isMine, notes, replica } from "./database.js";
import { $, element, selectedId } from "./page.js";
import { search } from "./search.js";

const SAMPLES = {
  "Quarterly taxes": "Send the last two invoices, and move the rent out of the savings account.",
  "Lentil soup": "Fry an onion, add red lentils and stock, and cook for 20 minutes. Good with bread.",
  "Vet on Thursday": "The kitten keeps sneezing. Ask about the second vaccine.",
  "Lisbon in May":
    "Flights are booked for the 14th, and we land at noon.\n\nStill to do:\n– find a hotel near Alfama\n– train tickets to Sintra\n– renew the passport",
};

/** The ids that the server has found. Without them, the replica is searched for the exact text. */
let hits;
let stopSearch;

const words = () => $("search").value.trim();
const editedAt = (note) => new Date(note.edited_at.replace(" ", "T").replace(/[+-]\d\d$/, "$&:00"));

function shownNotes() {
  if (hits) return hits.flatMap((id) => notes.get({ id }) ?? []);
  return notes.current
    .filter(({ title, body }) => `${title} ${body}`.toLowerCase().includes(words().toLowerCase()))
    .sort((a, b) => editedAt(b) - editedAt(a));
}

function item(note) {
  const day = editedAt(note).toLocaleDateString("en", { month: "short", day: "numeric" });
  return element(
    "a",
    { href: `#${note.id}`, ariaCurrent: note.id === selectedId() },
    element("b", {}, note.title || "Untitled"),
    isMine(note) ? element("small", {}, day) : element("small", { className: "tag" }, `from ${note.owner}`),
    element("p", {}, note.body.slice(0, 200)),
  );
}

const addSamples = () => Promise.all(Object.entries(SAMPLES).map(([title, body]) => addNote(title, body)));
const samplesButton = element("button", { onclick: addSamples }, "Add sample notes");

function render() {
  const shown = shownNotes();
  const how = !words() ? "" : hits ? " by words and meaning" : " with exactly this text";
  $("summary").textContent = `${shown.length} ${shown.length === 1 ? "note" : "notes"}${how}`;
  $("list").replaceChildren(...(notes.current.length > 0 ? shown.map(item) : [samplesButton]));
}

function restartSearch() {
  const show = (ids) => ((hits = ids), render());
  stopSearch?.();
  if (words() && isOnline) stopSearch = search(words(), show);
  else show();
}

let isOnline = false;
replica.status.subscribe(({ connection }) => {
  if (isOnline === (connection === "online")) return;
  isOnline = !isOnline;
  restartSearch();
});
notes.subscribe(render);
addEventListener("hashchange", render);
$("search").oninput = restartSearch;

$("new").onclick = async () => {
  $("search").value = "";
  restartSearch();
  location.hash = await addNote("", "");
};
