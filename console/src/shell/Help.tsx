// Help for the present page. The guides are not part of the binary, so it names their files.

import { Code } from "../ui/Code";
import { Dialog } from "../ui/Dialog";

interface Topic {
  tips: string[];
  sql: string;
  /** Names of files in `docs/guides/`. */
  guides: string[];
}

const TOPICS: Record<string, Topic> = {
  Query: {
    tips: [
      "Ctrl-Enter runs the selection, or everything. Ctrl-Shift-Enter shows the plan, and Ctrl-Space completes a name.",
      "A run is one transaction. To try a write, put it between BEGIN and ROLLBACK.",
      "$1, $2, … get fields below the editor. Tabs and saved queries are kept in this browser.",
    ],
    sql: "BEGIN;\nDELETE FROM notes WHERE title = $1 RETURNING *;\nROLLBACK;",
    guides: ["getting-started", "statements", "transactions"],
  },
  Plan: {
    tips: [
      "Analyze runs the statement of the active tab and rolls it back.",
      "The band starts with all rows of a table, and each condition narrows it. A red step reads row by row, so an index may help.",
    ],
    sql: "CREATE INDEX ON notes (owner);",
    guides: ["question", "monitoring"],
  },
  Data: {
    tips: [
      "A double click or F2 edits a cell, and Enter opens the whole row. Editing needs a primary key.",
      "The chart, the profile and the export cover all rows that pass the filters. Drop a file anywhere to import it.",
    ],
    sql: "ALTER TABLE notes ADD PRIMARY KEY (id);",
    guides: ["importing", "history"],
  },
  Schema: {
    tips: [
      "Each form shows its SQL first, so you can copy it into a migration.",
      "A change of a table has a preview, which counts the rows that would fail.",
    ],
    sql: "EXPLAIN ALTER TABLE notes ALTER title SET NOT NULL;",
    guides: ["changing-tables", "migrations", "embeddings"],
  },
  Search: {
    tips: [
      "If a model computes the table's vectors, ask in your own words. Rows rank by their words and their meaning.",
      'Otherwise a hit has all the words, as it does if you write "a phrase" in quotes, or -word to exclude one.',
    ],
    sql: "SELECT title FROM notes\nORDER BY rrf(meaning <=> embed('model', $1), text_search_score(notes, $1)) DESC\nLIMIT 10;",
    guides: ["text", "vector", "hybrid-search", "embeddings"],
  },
  Graph: {
    tips: [
      "A double click or Enter adds the neighbours of a vertex. Zoom in to see more labels.",
      "The arrow keys move the picture, + and - zoom, and 0 shows all.",
    ],
    sql: "SELECT * FROM GRAPH_TABLE (social\n  MATCH (a WHERE a.name = 'Ada')-[]->{1,3}(b) COLUMNS (b.name));",
    guides: ["graph", "graph-algorithms"],
  },
  Events: {
    tips: [
      "A change stream has every write of a table. A live query keeps one result up to date.",
      "An event that a consumer cannot process becomes a dead letter, which you can retry.",
    ],
    sql: "CREATE CHANGE STREAM note_changes ON notes;",
    guides: ["streams", "live", "topics", "consumers"],
  },
  Access: {
    tips: [
      "A role needs a privilege on a table. With row-level security, a policy must also allow the row.",
      "Policies do not apply to superusers, so test them with Run as this user.",
    ],
    sql: "GRANT SELECT ON notes TO app_user;\nALTER TABLE notes ENABLE ROW LEVEL SECURITY;\nCREATE POLICY own ON notes USING (owner = auth.uid());",
    guides: ["users", "privileges", "end-users", "notes-app"],
  },
  Server: {
    tips: [
      "Load and sizes need a superuser or a member of pg_monitor.",
      "The server keeps a day of history until it stops. For more, let Prometheus read /metrics.",
    ],
    sql: "SELECT * FROM ndb_space ORDER BY bytes DESC;",
    guides: ["monitoring", "backups", "troubleshooting"],
  },
};

export function Help({ page, onClose }: { page: string; onClose(): void }) {
  const { tips, sql, guides } = TOPICS[page]!;
  return (
    <Dialog title={`Help: ${page}`} onClose={onClose}>
      {tips.map((tip) => (
        <p key={tip}>{tip}</p>
      ))}
      <pre className="statement">
        <Code sql={sql} />
      </pre>
      <dl className="properties">
        <div>
          <dt>Guides, in docs/guides/ of NodeDB's sources</dt>
          <dd>{["console", ...guides].map((name) => `${name}.md`).join(", ")}</dd>
        </div>
        <div>
          <dt>SQL</dt>
          <dd>
            NodeDB follows{" "}
            <a href="https://www.postgresql.org/docs/15/sql.html" target="_blank" rel="noreferrer">
              PostgreSQL 15's manual
            </a>
            . In <code>ndb sql</code>, <code>\h</code> shows the syntax that it adds.
          </dd>
        </div>
        <div>
          <dt>HTTP</dt>
          <dd>
            <a href="/openapi.json" target="_blank">
              This server's OpenAPI description
            </a>
          </dd>
        </div>
      </dl>
    </Dialog>
  );
}
