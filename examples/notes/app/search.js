// Hybrid search: one ranking by words and one by meaning, fused in a live query.

import { db } from "./database.js";

const TYPING_PAUSE_MS = 250;

// Every note has some distance, so the condition drops those that are far away. Adjust 0.75 to your model.
const SEARCH = `
  SELECT id FROM notes
  WHERE text_search(notes, $1) OR meaning <=> $2 < 0.75
  ORDER BY rrf(text_search_score(notes, $1), meaning <=> $2) DESC
  LIMIT 20`;

/** Calls `show` with the ids of the hits, now and after each change, or with nothing if the search fails. Returns a function that stops. */
export function search(words, show) {
  let [isStopped, unsubscribe] = [false];
  async function start() {
    // The live query runs again after each write. With the vector as a parameter, the model is called only once.
    const [{ vector }] = (await db.query("SELECT embed('notes_model', $1) AS vector", [words])).rows;
    if (isStopped) return;
    unsubscribe = db.live(SEARCH, [words, vector]).subscribe(({ status, rows }) => {
      if (status !== "connecting") show(status === "live" ? rows.map(({ id }) => id) : undefined);
    });
  }
  const timer = setTimeout(() => start().catch(() => isStopped || show()), TYPING_PAUSE_MS);
  return () => {
    isStopped = true;
    clearTimeout(timer);
    unsubscribe?.();
  };
}
