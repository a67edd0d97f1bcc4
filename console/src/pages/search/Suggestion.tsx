// Corrects typing errors. The candidates come from fuzzy searches, so they are words of rows that the user may read.
// A correction is offered only if a row has all of its words.

import { useQuery } from "@tanstack/react-query";
import type { Table } from "../../api/catalog";
import { query } from "../../api/query";
import { quoteName } from "../../sql/text";
import { Button } from "../../ui/controls";
import { fieldsOf, MARK_END, MARK_START } from "./search";

const [WORDS_MAX, ROWS_MAX] = [8, 50];
/** Not the parts of a contraction, such as "can't". */
const WORD = /(?<![\p{L}\p{M}\d'’])[\p{L}\p{M}\d]{3,}(?![\p{L}\p{M}\d'’])/gu;
const MARKED = new RegExp(`(?<=${MARK_START})[^${MARK_END}]+`, "g");

/** The word itself if a row has it, and otherwise the most frequent of the nearest words. */
async function correct(table: Table, word: string, signal: AbortSignal): Promise<string> {
  const fragments = fieldsOf(table).texts.map(
    (name) => `highlight(${quoteName(name)}, $1, '${MARK_START}', '${MARK_END}', 1)`,
  );
  const sql = `SELECT ${fragments} FROM ${table.sql} WHERE text_match(${quoteName(table.name)}, $1) LIMIT ${ROWS_MAX}`;
  for (const edits of word.length > 4 ? ["", "~1", "~2"] : ["", "~1"]) {
    const { rows } = await query({ sql, params: [word.toLowerCase() + edits] }, signal);
    if (rows.length === 0) continue;
    const found = Map.groupBy(rows.join().toLowerCase().match(MARKED) ?? [], String);
    return (edits && [...found].sort(([, a], [, b]) => b.length - a.length)[0]?.[0]) || word;
  }
  return word;
}

export function Suggestion({ table, words, onChoose }: { table: Table; words: string; onChoose(words: string): void }) {
  const { data } = useQuery({
    queryKey: ["suggestion", table.oid, words],
    async queryFn({ signal }) {
      const corrected = await Promise.all(
        (words.match(WORD) ?? []).slice(0, WORDS_MAX).map((word) => correct(table, word, signal)),
      );
      const text = words.replace(WORD, (word) => corrected.shift() ?? word);
      const sql = `SELECT 1 FROM ${table.sql} WHERE text_search(${quoteName(table.name)}, $1) LIMIT 1`;
      return text !== words && (await query({ sql, params: [text] }, signal)).rows.length > 0 ? text : words;
    },
  });
  return (
    data &&
    data !== words && (
      <Button isSmall onClick={() => onChoose(data)}>
        <span className="ellipsis">
          Did you mean <b>{data}</b>?
        </span>
      </Button>
    )
  );
}
