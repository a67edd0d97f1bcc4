// What takes the disk, from the view `ndb_space`, and the tablespaces, from `ndb_file_sets`.

import { useRecords } from "../../api/query";
import { bytes, count, percent, sum } from "../../format";
import { hueAt } from "../../shell/theme";
import { Bar, Card } from "../../ui/controls";
import { List } from "../../ui/List";
import { Loaded } from "../../ui/states";

const [EVERY_MS, LARGEST_MAX] = [30_000, 8];

/** What is stored in tablespaces. It shows nothing on a server without such files. */
export function Tablespaces() {
  const sets = useRecords<{ database: string; kind: string; folders: number; size: number }>(
    {
      sql: `SELECT database, CASE WHEN state = 'writing' THEN 'Being written'
            WHEN state = 'released' AND inherited THEN 'Unused, and left to the original database'
            WHEN state = 'released' AND deleted_after IS NULL THEN 'Unused, and kept forever'
            WHEN state = 'released' THEN 'Unused, and waiting for deletion'
            WHEN purpose = 'cold' THEN 'Cold rows' ELSE 'Copies and metadata for Iceberg' END AS kind,
          count(*)::float8 AS folders, coalesce(sum(bytes), 0)::float8 AS size
        FROM ndb_file_sets GROUP BY 1, 2 ORDER BY size DESC`,
    },
    EVERY_MS,
  );
  if (!sets.data?.length) return null;
  return (
    <Card title="Tablespaces" aside={bytes(sum(sets.data.map(({ size }) => size)))}>
      <List
        label="Tablespaces"
        rows={sets.data}
        columns={[
          { title: "Used for", style: "wide", cell: ({ kind }) => kind },
          { title: "Database", cell: ({ database }) => database },
          { title: "Folders", style: "number", cell: ({ folders }) => count(folders) },
          { title: "Size", style: "number", cell: ({ size }) => bytes(size) },
        ]}
      />
    </Card>
  );
}

export function Space() {
  const kinds = useRecords<{ kind: string; size: number }>(
    { sql: "SELECT kind, sum(bytes)::float8 AS size FROM ndb_space WHERE bytes > 0 GROUP BY kind ORDER BY size DESC" },
    EVERY_MS,
  );
  const largest = useRecords<{ kind: string; database: string; name: string; size: number }>(
    {
      // Before its first checkpoint, a table has only unwritten pages.
      sql: `SELECT kind, database, name, (bytes + unwritten_bytes)::float8 AS size FROM ndb_space
        WHERE bytes + unwritten_bytes > 0 AND database IS NOT NULL AND name IS NOT NULL
        ORDER BY size DESC LIMIT ${LARGEST_MAX}`,
    },
    EVERY_MS,
  );
  const all = sum((kinds.data ?? []).map(({ size }) => size));
  return (
    <div className="columns">
      <Card title="Disk" aside={kinds.data && bytes(all)}>
        <Loaded query={kinds}>
          {(rows) => (
            <List
              label="Disk"
              rows={rows.map((row, at) => ({ ...row, hue: hueAt(at) }))}
              columns={[
                { title: "Used for", cell: ({ kind }) => kind },
                { title: "Size", style: "number", cell: ({ size }) => bytes(size) },
                {
                  title: "Share",
                  style: "wide",
                  cell: ({ size, hue }) => <Bar parts={[{ hue, share: size / all, title: percent(size / all) }]} />,
                },
              ]}
            />
          )}
        </Loaded>
      </Card>
      <Card title="Largest objects">
        <Loaded query={largest}>
          {(rows) => (
            <List
              label="Largest objects"
              rows={rows}
              empty="No table takes space yet."
              columns={[
                { title: "Name", style: "wide", cell: ({ name }) => name },
                { title: "Kind", cell: ({ kind }) => kind },
                { title: "Database", cell: ({ database }) => database },
                { title: "Size", style: "number", cell: ({ size }) => bytes(size) },
              ]}
            />
          )}
        </Loaded>
      </Card>
    </div>
  );
}
