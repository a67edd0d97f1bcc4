// The tabs that show events as they happen.

import { Play, Radio, Square } from "lucide-react";
import { useState } from "react";
import { CHANGES_KEPT, useChanges, useLiveQuery, type Change, type Feed } from "../../api/events";
import { useRecords } from "../../api/query";
import { bytes, cut, moment, plural } from "../../format";
import type { Hue } from "../../shell/theme";
import { quoteName } from "../../sql/text";
import { valueSummary, valueText } from "../../sql/values";
import { useStore } from "../../store";
import { Badge, Button, Choice } from "../../ui/controls";
import { Editor } from "../../ui/Editor";
import { Grid } from "../../ui/Grid";
import { List } from "../../ui/List";
import { Empty, Loaded, ProblemNote } from "../../ui/states";
import { liveQuery } from "../query/draft";

/** A commit timestamp is milliseconds since 1970, followed by a counter of so many bits. */
const COUNTER_BITS = 16n;
const WINDOWS: [string, number][] = [
  ["ten minutes ago", 600_000],
  ["now", 1000],
  ["the oldest event", Infinity],
];
const OPERATIONS: Record<string, Hue> = { i: "green", c: "green", u: "blue", d: "red" };

const State = ({ feed }: { feed: Feed<unknown> }) => (
  <Badge hue={feed.isOpen ? "green" : "grey"} icon={Radio}>
    {feed.isOpen ? "live" : feed.problem ? "ended" : "connecting"}
  </Badge>
);

export function Streams() {
  const streams = useRecords<{ name: string; created_ts: bigint; now: number }>({
    sql: "SELECT name, created_ts, (extract(epoch FROM now()) * 1000)::bigint AS now FROM ndb_streams WHERE has_any_column_privilege(relid, 'SELECT') OR acl IS NOT NULL ORDER BY name",
  });
  const [[at, window], setChoice] = useState([0, 0]);
  const choose = (choice: [number, number]) => (setChoice(choice), void streams.refetch());
  return (
    <Loaded query={streams}>
      {(rows) => {
        const stream = rows[at] ?? rows[0];
        if (!stream)
          return (
            <Empty
              icon={Radio}
              title="There are no change streams"
              example="CREATE CHANGE STREAM order_changes ON orders"
            >
              A stream has every committed change of its tables. They appear here as they happen.
            </Empty>
          );
        const since = BigInt(Math.max(0, stream.now - WINDOWS[window!]![1])) << COUNTER_BITS;
        return (
          <>
            <div className="toolbar">
              <Choice
                label="Stream"
                options={rows.map(({ name }) => name)}
                value={at!}
                onChange={(at) => choose([at, window!])}
              />
              <Choice
                label="from"
                options={WINDOWS.map(([name]) => name)}
                value={window!}
                onChange={(window) => choose([at!, window])}
              />
            </div>
            <Changes
              key={`${stream.name} ${since}`}
              stream={stream.name}
              since={since > stream.created_ts ? since : undefined}
            />
          </>
        );
      }}
    </Loaded>
  );
}

/** The fields of a row, or for an update those that have changed. */
function difference({ before, after }: Change): string {
  const text = (value: Parameters<typeof valueSummary>[0]) => cut(valueSummary(value), 60);
  const fields = Object.entries(after ?? before ?? {});
  if (!before || !after) return fields.map(([name, value]) => `${name}: ${text(value)}`).join(", ");
  return fields
    .filter(([name, value]) => valueText(value) !== valueText(before[name]))
    .map(([name, value]) => `${name}: ${text(before[name])} → ${text(value)}`)
    .join(", ");
}

function Changes({ stream, since }: { stream: string; since?: bigint }) {
  const feed = useChanges(stream, since);
  return (
    <div className="page-body">
      <div className="row muted">
        <State feed={feed} /> The newest {CHANGES_KEPT} events are kept.
      </div>
      {feed.problem && <ProblemNote problem={feed.problem} />}
      <div className="card">
        <List
          label="Changes"
          rows={feed.value ?? []}
          rowKey={({ number }) => number}
          empty="Waiting for a change."
          columns={[
            {
              title: "Time",
              cell: (change) => moment(change.ts_ms ?? Number(BigInt(change.commit_ts ?? 0) >> COUNTER_BITS)),
            },
            { title: "Operation", cell: ({ op }) => <Badge hue={OPERATIONS[op[0]!]}>{op}</Badge> },
            { title: "Table", cell: (change) => change.table_name ?? change.source?.table },
            { title: "Key", cell: ({ key }) => key && <code>{cut(valueText(key), 40)}</code> },
            { title: "Change", style: "wide", cell: (change) => <code>{cut(difference(change), 400)}</code> },
          ]}
        />
      </div>
    </div>
  );
}

export function Topics() {
  const topics = useRecords<{ schema_name: string; name: string; partitions: number; messages: number; bytes: number }>(
    { sql: "SHOW TOPICS" },
    3000,
  );
  const [at, setAt] = useState(0);
  return (
    <Loaded query={topics}>
      {(rows) => {
        const topic = rows[at] ?? rows[0];
        if (!topic)
          return (
            <Empty
              icon={Radio}
              title="There are no topics"
              example={"CREATE TOPIC sales;\nPUBLISH TO sales VALUE '{\"cents\": 250}'"}
            >
              A topic is a durable log of messages.
            </Empty>
          );
        const sql = `SELECT published_at, partition, "offset", key, value FROM ${quoteName(topic.schema_name)}.${quoteName(topic.name)} ORDER BY 1 DESC, 3 DESC LIMIT 200`;
        return (
          <>
            <div className="toolbar">
              <Choice label="Topic" options={rows.map(({ name }) => name)} value={at} onChange={setAt} />
              <span className="muted">
                {plural(topic.messages ?? 0, "message")} · {bytes(topic.bytes ?? 0)} ·{" "}
                {plural(topic.partitions, "partition")}
              </span>
            </div>
            <LiveRows key={sql} sql={sql} />
          </>
        );
      }}
    </Loaded>
  );
}

export function LiveQuery() {
  const followed = useStore(liveQuery);
  const [sql, setSql] = useState(followed ?? "");
  const start = () => liveQuery.set(sql.trim() || undefined);
  return (
    <>
      <div className="padded row">
        <div className="card fill">
          <Editor
            label="Live query"
            hint="SELECT * FROM orders WHERE amount > 100"
            value={sql}
            onChange={setSql}
            onRun={start}
          />
        </div>
        {followed === sql.trim() ? (
          <Button icon={Square} onClick={() => liveQuery.set(undefined)}>
            Stop
          </Button>
        ) : (
          <Button variant="primary" icon={Play} onClick={start}>
            Follow
          </Button>
        )}
      </div>
      {followed ? (
        <LiveRows key={followed} sql={followed} />
      ) : (
        <Empty icon={Radio} title="Follow the result of a query">
          Rows enter, change and leave as soon as a transaction commits.
        </Empty>
      )}
    </>
  );
}

function LiveRows({ sql }: { sql: string }) {
  const feed = useLiveQuery(sql);
  const { value } = feed;
  return (
    <div className="fill">
      <div className="toolbar muted">
        <State feed={feed} />
        {value &&
          `${plural(value.rows.length, "row")} · ${value.totals.enter} entered, ${value.totals.change} changed, ${value.totals.leave} left`}
      </div>
      {feed.problem && <ProblemNote problem={feed.problem} />}
      {value && <Grid label="Live rows" columns={value.columns} rows={value.rows} changed={value.changed} />}
    </div>
  );
}
