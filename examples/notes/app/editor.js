// The selected note. It is read from the replica and written to it, so it works alike with and without a connection.

import { isMine, notes } from "./database.js";
import { $, selectedId } from "./page.js";

const FIELDS = ["title", "body"];

/** The id of the note whose text the fields have. */
let id;
/** The number of edits that the replica has not stored yet. The fields are newer than the replica meanwhile. */
let writing = 0;

function render() {
  const isOther = id !== selectedId();
  id = selectedId();
  const note = notes.get({ id });
  $("note").hidden = !note;
  $("nothing").hidden = !!note;
  if (!note || (writing > 0 && !isOther)) return;
  $("owner").textContent = isMine(note) ? "Your note" : `Shared by ${note.owner}`;
  $("share").hidden = $("delete").hidden = !isMine(note);
  for (const name of FIELDS) {
    const { value, selectionStart, selectionEnd } = $(name);
    if (value === note[name]) continue;
    $(name).value = note[name];
    $(name).setSelectionRange(selectionStart, selectionEnd);
  }
  if (isOther && !note.title) $("title").focus();
}

for (const name of FIELDS) {
  $(name).oninput = async () => {
    writing++;
    try {
      // Only this field is written, so somebody else's change of the other field is kept.
      await notes.update({ id }, { [name]: $(name).value, edited_at: new Date() });
    } finally {
      writing--;
    }
    render();
  };
}

$("delete").onclick = () => confirm("Delete this note for everybody?") && notes.delete({ id });

notes.subscribe(render);
addEventListener("hashchange", render);
