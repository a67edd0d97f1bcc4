// The versions of one row of a system-versioned table, newest first, with the changed fields marked.

import { useInfiniteQuery } from "@tanstack/react-query";
import type { Table } from "../../api/catalog";
import type { Value } from "../../api/json";
import { query } from "../../api/query";
import { cut, moment } from "../../format";
import { Parameters } from "../../sql/text";
import { valueText } from "../../sql/values";
import { Badge, Button } from "../../ui/controls";
import { Dialog } from "../../ui/Dialog";
import { List } from "../../ui/List";
import { ErrorNote, Loading } from "../../ui/states";
import { asText } from "./row";

const PAGE_VERSIONS = 50;
const HUES = { Inserted: "green", Updated: "blue", Deleted: "red", "Oldest kept": "grey" } as const;

/** A commit. Its number is text, because it does not fit a JavaScript number. */
interface Commit {
  number: string;
  time: string;
  role: string | null;
}

interface Version {
  start: Commit;
  end: Commit;
  values: (string | null)[];
}

interface Change extends Commit {
  kind: keyof typeof HUES;
  /** Missing for a deletion. */
  values?: Version["values"];
  /** The values that an update has replaced. */
  before?: Version["values"];
}

/** One page, and the version after it, which tells what the page's last one has changed. */
async function fetchVersions(table: Table, rowKey: Value[], last: string | null, signal: AbortSignal) {
  const parameters = new Parameters();
  const commits = ["row_start", "row_end"].map((name) => `${name}_commit::text AS "#${name}", ${name}, ${name}_role`);
  const values = table.columns.map((column) => `${asText(column)} AS "#value"`);
  const sql = `SELECT ${[...commits, ...values].join(", ")} FROM ${table.sql} FOR SYSTEM_TIME ALL
    WHERE ${parameters.equal(table.key, rowKey)} ${last ? `AND row_start_commit <= ${parameters.add(last)}` : ""}
    ORDER BY row_start_commit DESC LIMIT ${PAGE_VERSIONS + 1}`;
  const rows = (await query({ sql, params: parameters.values }, signal)).rows as string[][];
  const commit = ([number, time, role]: string[]) => ({ number, time, role }) as Commit;
  return rows.map((row): Version => ({ start: commit(row), end: commit(row.slice(3)), values: row.slice(6) }));
}

function changesOf(versions: Version[]): Change[] {
  return versions.slice(0, PAGE_VERSIONS).flatMap(({ start, values }, at): Change[] => {
    const older = versions[at + 1];
    if (!older) return [{ ...start, kind: "Oldest kept", values }];
    if (older.end.number === start.number) return [{ ...start, kind: "Updated", values, before: older.values }];
    return [
      { ...start, kind: "Inserted", values },
      { ...older.end, kind: "Deleted" },
    ];
  });
}

function Field({ change: { values, before }, at }: { change: Change; at: number }) {
  if (!values) return null;
  const text = cut(valueText(values[at]), 60);
  const title = cut(valueText(values[at]), 2000);
  if (before && before[at] !== values[at]) return <mark title={title}>{text || "(empty)"}</mark>;
  return (
    <span title={title} className={values[at] === null ? "muted" : undefined}>
      {text}
    </span>
  );
}

export function RowHistory({ table, rowKey, onClose }: { table: Table; rowKey: Value[]; onClose(): void }) {
  const history = useInfiniteQuery({
    queryKey: ["history", table.oid, valueText(rowKey)],
    gcTime: 0,
    initialPageParam: null as string | null,
    queryFn: ({ pageParam, signal }) => fetchVersions(table, rowKey, pageParam, signal),
    getNextPageParam: (versions) => versions[PAGE_VERSIONS]?.start.number,
  });
  const pages = history.data?.pages ?? [];
  // The row may have been deleted since the page was read.
  const end = pages[0]?.[0]?.end;
  const deletion: Change[] = end && end.time !== "infinity" ? [{ ...end, kind: "Deleted" }] : [];

  return (
    <Dialog
      title={`History of ${table.label}: ${table.key.map((name, at) => `${name} = ${rowKey[at]}`).join(", ")}`}
      size="large"
      onClose={onClose}
      footer={
        history.hasNextPage && (
          <Button isBusy={history.isFetchingNextPage} onClick={() => history.fetchNextPage()}>
            Show older versions
          </Button>
        )
      }
    >
      <ErrorNote error={history.error} onRetry={history.refetch} />
      {history.isLoading && <Loading />}
      {history.data && (
        <List<Change>
          label="Versions"
          rows={[...deletion, ...pages.flatMap(changesOf)]}
          empty="No version of this row is kept."
          columns={[
            {
              title: "Time",
              cell: ({ time, number }) => <span title={`${time}, commit ${number}`}>{moment(time)}</span>,
            },
            { title: "Role", cell: ({ role }) => role },
            { title: "Change", cell: ({ kind }) => <Badge hue={HUES[kind]}>{kind}</Badge> },
            ...table.columns.flatMap(({ name }, at) =>
              table.key.includes(name)
                ? []
                : { title: name, cell: (change: Change) => <Field change={change} at={at} /> },
            ),
          ]}
        />
      )}
    </Dialog>
  );
}
