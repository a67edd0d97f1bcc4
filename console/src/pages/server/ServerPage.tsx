// The Server page: load, sizes, statements, jobs and nodes, and the tabs of backups, forks and peers.

import { useMutation } from "@tanstack/react-query";
import { refresh } from "../../api/cache";
import { execute, OWN_MARK, useRecords, type Statement } from "../../api/query";
import { useSession } from "../../api/session";
import { count, duration } from "../../format";
import { TabbedPage } from "../../shell/TabbedPage";
import { Code } from "../../ui/Code";
import { Badge, Button, Card } from "../../ui/controls";
import { RecordsCard } from "../../ui/RecordsCard";
import { Empty, ErrorNote, Note } from "../../ui/states";
import { BackupsTab } from "./BackupsTab";
import { ForksTab } from "./ForksTab";
import { Groups } from "./Groups";
import { Load } from "./Load";
import { PeersTab } from "./PeersTab";
import { Space, Tablespaces } from "./Space";
import "./server.css";

const EVERY_MS = 2000;
const OWN = [`%${OWN_MARK}%`];

/** A session that is idle in a transaction has no statement to cancel. */
const isIdle = (state: string) => state.startsWith("idle");

export default function ServerPage() {
  return (
    <TabbedPage title="Server" tabs={{ Overview, Backups: BackupsTab, Forks: ForksTab, Peers: PeersTab }}>
      <span className="muted push">NodeDB {useSession().version}</span>
    </TabbedPage>
  );
}

function Overview() {
  const { superuser } = useSession();
  const action = useMutation({
    mutationFn: (statement: Statement) => execute(statement),
    onSuccess: () => void refresh(),
  });
  const monitors = useRecords<{ may: boolean }>({ sql: "SELECT pg_has_role('pg_read_all_stats', 'USAGE') AS may" })
    .data?.[0]?.may;
  const measuring = useRecords<{ schema: string }>({
    sql: "SELECT extnamespace::regnamespace::text AS schema FROM pg_extension WHERE extname = 'pg_stat_statements'",
  }).data;
  return (
    <div className="page-body">
      {monitors && <Load />}
      {monitors && <Space />}
      {monitors && <Tablespaces />}
      {monitors === false && (
        <Note>Only superusers and members of pg_monitor see load, sizes and the statements of other roles.</Note>
      )}
      <ErrorNote error={action.error} />
      <RecordsCard<{ pid: number; usename: string; state: string; ms: number; query: string }>
        everyMs={EVERY_MS}
        title="Running statements"
        empty="No statement is running."
        statement={{
          sql: `SELECT pid, usename, CASE wait_event_type WHEN 'Lock' THEN 'waiting for a lock' ELSE state END AS state, query, (extract(epoch FROM now() - query_start) * 1000)::float8 AS ms FROM pg_stat_activity
              WHERE state <> 'idle' AND pid <> pg_backend_pid() AND NOT (usename = current_user AND query LIKE $1 AND query_start > now() - interval '2 seconds') ORDER BY query_start LIMIT 100`,
          params: OWN,
        }}
        columns={[
          { title: "Statement", style: "wide", cell: ({ query }) => <Code sql={query ?? ""} lengthMax={300} /> },
          { title: "User", cell: ({ usename }) => usename },
          { title: "State", cell: ({ state }) => <Badge hue={state === "active" ? "blue" : "amber"}>{state}</Badge> },
          { title: "For", style: "number", cell: ({ ms }) => duration(Math.max(0, ms)) },
          {
            title: "",
            style: "number",
            cell: ({ pid, state }) => (
              <Button
                isSmall
                variant="danger"
                onClick={() =>
                  action.mutate({
                    sql: isIdle(state) ? "SELECT pg_terminate_backend($1)" : "SELECT pg_cancel_backend($1)",
                    params: [pid],
                  })
                }
              >
                {isIdle(state) ? "End session" : "Cancel"}
              </Button>
            ),
          },
        ]}
      />
      {measuring?.[0] && (
        <RecordsCard<{ query: string; calls: number; mean: number; max: number; total: number }>
          everyMs={EVERY_MS}
          title="Slow statements"
          empty="No statement has been measured yet."
          statement={{
            sql: `SELECT query, calls, mean_exec_time AS mean, max_exec_time AS max, total_exec_time AS total FROM ${measuring[0].schema}.pg_stat_statements
                WHERE query NOT LIKE $1 AND query <> '<insufficient privilege>' ORDER BY mean DESC LIMIT 10`,
            params: OWN,
          }}
          columns={[
            { title: "Statement", style: "wide", cell: ({ query }) => <Code sql={query} lengthMax={300} /> },
            { title: "Calls", style: "number", cell: ({ calls }) => count(calls) },
            { title: "Mean", style: "number", cell: ({ mean }) => duration(mean) },
            { title: "Longest", style: "number", cell: ({ max }) => duration(max) },
            { title: "Total", style: "number", cell: ({ total }) => duration(total) },
          ]}
        />
      )}
      {measuring?.length === 0 && (
        <Card title="Slow statements">
          <Empty
            title="Statements are not measured"
            actions={
              superuser && (
                <Button onClick={() => action.mutate({ sql: "CREATE EXTENSION pg_stat_statements" })}>
                  Start measuring
                </Button>
              )
            }
          >
            The extension pg_stat_statements measures those of this database.
          </Empty>
        </Card>
      )}
      <div className="columns">
        <RecordsCard<{ kind: string; object: string; state: string; done: number; total: number; error: string | null }>
          everyMs={EVERY_MS}
          title="Jobs"
          empty="No index was built and no table was rewritten since the start."
          statement={{ sql: "SHOW JOBS" }}
          columns={[
            { title: "Job", cell: ({ kind, object }) => `${kind} ${object}` },
            {
              title: "State",
              cell: ({ state, error }) => (
                <Badge hue={error ? "red" : state === "done" ? "green" : "blue"}>{state}</Badge>
              ),
            },
            {
              title: "Progress",
              style: "number",
              cell: ({ done, total, error }) => error ?? `${count(done)} of ${count(total)}`,
            },
          ]}
        />
        <RecordsCard<{ id: number; role: string; http: string; lag_seconds: number | null; problem: string | null }>
          everyMs={EVERY_MS}
          title="Nodes"
          empty="This server is not part of a cluster."
          statement={{ sql: "SELECT * FROM ndb_nodes ORDER BY id" }}
          columns={[
            { title: "Node", cell: ({ id }) => String(id) },
            { title: "Role", cell: ({ role }) => <Badge hue={role === "leader" ? "indigo" : "grey"}>{role}</Badge> },
            { title: "Address", cell: ({ http }) => <code>{http}</code> },
            { title: "Lag", style: "number", cell: ({ lag_seconds }) => duration((lag_seconds ?? 0) * 1000) },
            {
              title: "Health",
              cell: ({ problem }) => <Badge hue={problem ? "red" : "green"}>{problem ?? "healthy"}</Badge>,
            },
          ]}
        />
        <Groups />
      </div>
    </div>
  );
}
