// The tabs about what acts on events. Statements name a consumer by its id, which needs no quoting.

import { useMutation } from "@tanstack/react-query";
import { CalendarClock, Inbox, Webhook } from "lucide-react";
import { useState } from "react";
import { refresh } from "../../api/cache";
import type { Value } from "../../api/json";
import { execute, useRecords } from "../../api/query";
import { count, duration, moment } from "../../format";
import type { Hue } from "../../shell/theme";
import { valueSummary } from "../../sql/values";
import { Code } from "../../ui/Code";
import { Badge, Button, Card } from "../../ui/controls";
import { List } from "../../ui/List";
import { Empty, ErrorNote, Loaded } from "../../ui/states";

const EVERY_MS = 2000;
const STATES: Record<string, Hue> = {
  waiting: "green",
  succeeded: "green",
  running: "blue",
  retrying: "amber",
  stopped: "red",
  failed: "red",
};

interface Consumer {
  id: number;
  kind: string;
  name: string;
  state: string;
  lag: number | null;
  events: number;
  failures: number;
  dead_letters: number;
  last_error: string | null;
}

const useAlter = () =>
  useMutation({
    mutationFn: (what: string) => execute({ sql: `ALTER CONSUMER ${what}` }),
    onSuccess: () => void refresh(),
  });

export function Consumers() {
  const alter = useAlter();
  const groups = useRecords<{ name: string; lag: number }>(
    { sql: "SELECT name, sum(lag)::bigint AS lag FROM ndb_consumer_groups GROUP BY 1" },
    EVERY_MS,
  ).data;
  const behind = ({ kind, name }: Consumer) => kind === "group" && groups?.find((group) => group.name === name)?.lag;
  return (
    <Loaded query={useRecords<Consumer>({ sql: "SELECT * FROM ndb_consumers ORDER BY name" }, EVERY_MS)}>
      {(rows) =>
        rows.length === 0 ? (
          <Empty icon={Inbox} title="You own no consumers" example="CREATE CONSUMER GROUP billing ON TOPIC sales">
            Async triggers, consumer groups, schedules and webhooks appear here with their lag.
          </Empty>
        ) : (
          <div className="page-body">
            <ErrorNote error={alter.error} />
            <Card title="Consumers">
              <List
                label="Consumers"
                rows={rows}
                rowKey={({ id }) => id}
                columns={[
                  { title: "Name", cell: ({ name }) => <b>{name}</b> },
                  { title: "Kind", cell: ({ kind }) => kind },
                  { title: "State", cell: ({ state }) => <Badge hue={STATES[state]}>{state}</Badge> },
                  {
                    title: "Lag",
                    style: "number",
                    cell: (row) =>
                      `${duration((row.lag ?? 0) * 1000)}${behind(row) ? ` · ${count(behind(row) as number)} behind` : ""}`,
                  },
                  { title: "Events", style: "number", cell: ({ events }) => count(events) },
                  { title: "Failures", style: "number", cell: ({ failures }) => count(failures) },
                  { title: "Last error", style: "wide", cell: ({ last_error }) => last_error },
                  {
                    title: "",
                    cell: ({ id, state }) => (
                      <Button isSmall onClick={() => alter.mutate(`${id} ${state === "paused" ? "RESUME" : "PAUSE"}`)}>
                        {state === "paused" ? "Resume" : "Pause"}
                      </Button>
                    ),
                  },
                ]}
              />
            </Card>
            {rows
              .filter(({ dead_letters }) => dead_letters > 0)
              .map((consumer) => (
                <DeadLetters key={consumer.id} consumer={consumer} />
              ))}
          </div>
        )
      }
    </Loaded>
  );
}

function DeadLetters({ consumer }: { consumer: Consumer }) {
  const alter = useAlter();
  const [doomed, setDoomed] = useState<number>();
  const letters = useRecords<{ id: number; failed_at: string; attempts: number; error: string; event: Value }>(
    { sql: `SHOW DEAD LETTERS FOR ${consumer.id}` },
    EVERY_MS,
  );
  return (
    <Card
      title={`Dead letters of ${consumer.name}`}
      aside={
        <Button isSmall isBusy={alter.isPending} onClick={() => alter.mutate(`${consumer.id} RETRY DEAD LETTERS`)}>
          Retry all {count(consumer.dead_letters)}
        </Button>
      }
    >
      <ErrorNote error={alter.error ?? alter.data?.notices?.[0]?.message} />
      <Loaded query={letters}>
        {(rows) => (
          <List
            label="Dead letters"
            rows={rows.slice(0, 100)}
            rowKey={({ id }) => id}
            columns={[
              { title: "Failed", cell: ({ failed_at }) => moment(failed_at) },
              { title: "Attempts", style: "number", cell: ({ attempts }) => attempts },
              { title: "Error", style: "wide", cell: ({ error }) => error },
              { title: "Event", style: "wide", cell: ({ event }) => <code>{valueSummary(event)}</code> },
              {
                title: "",
                cell: ({ id }) => (
                  <span className="row">
                    <Button isSmall onClick={() => alter.mutate(`${consumer.id} RETRY DEAD LETTERS (${id})`)}>
                      Retry
                    </Button>
                    <Button
                      isSmall
                      variant="danger"
                      onBlur={() => setDoomed(undefined)}
                      onClick={() =>
                        doomed === id ? alter.mutate(`${consumer.id} DISCARD DEAD LETTERS (${id})`) : setDoomed(id)
                      }
                    >
                      {doomed === id ? "Really discard" : "Discard"}
                    </Button>
                  </span>
                ),
              },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function Schedules() {
  const runs = useRecords<Record<string, string>>(
    { sql: "SELECT * FROM ndb_schedule_runs ORDER BY scheduled_at DESC LIMIT 30" },
    EVERY_MS,
  );
  return (
    <Loaded query={useRecords<Record<string, string>>({ sql: "SHOW SCHEDULES" }, EVERY_MS)}>
      {(rows) =>
        rows.length === 0 ? (
          <Empty
            icon={CalendarClock}
            title="You own no schedules"
            example="CREATE SCHEDULE nightly CRON '30 2 * * *' AS CALL close_day()"
          />
        ) : (
          <div className="page-body">
            <Card title="Schedules">
              <List
                label="Schedules"
                rows={rows}
                columns={[
                  { title: "Name", cell: ({ name }) => <b>{name}</b> },
                  { title: "When", cell: ({ timing }) => <Code sql={timing!} /> },
                  { title: "Next run", cell: ({ next_run }) => next_run && moment(next_run) },
                  {
                    title: "Statement",
                    style: "wide",
                    cell: ({ statement }) => <Code sql={statement!} lengthMax={300} />,
                  },
                ]}
              />
            </Card>
            <Card title="Latest runs">
              <Loaded query={runs}>
                {(rows) => (
                  <List
                    label="Runs"
                    rows={rows}
                    empty="Nothing has run yet."
                    columns={[
                      { title: "Due", cell: ({ scheduled_at }) => moment(scheduled_at!) },
                      { title: "Schedule", cell: ({ schedule }) => schedule },
                      { title: "Status", cell: ({ status }) => <Badge hue={STATES[status!]}>{status}</Badge> },
                      { title: "Result", style: "wide", cell: ({ result }) => result },
                    ]}
                  />
                )}
              </Loaded>
            </Card>
          </div>
        )
      }
    </Loaded>
  );
}

export function Webhooks() {
  const consumers =
    useRecords<Consumer>({ sql: "SELECT * FROM ndb_consumers WHERE kind = 'webhook'" }, EVERY_MS).data ?? [];
  const consumerOf = (name?: string) => consumers.find((consumer) => consumer.name === name);
  return (
    <Loaded query={useRecords<Record<string, string>>({ sql: "SHOW WEBHOOKS" }, EVERY_MS)}>
      {(rows) =>
        rows.length === 0 ? (
          <Empty
            icon={Webhook}
            title="You own no webhooks"
            example="CREATE WEBHOOK shipping ON TOPIC outbox URL 'https://example.org/' SECRET 'whsec_…'"
          />
        ) : (
          <div className="page-body">
            <Card title="Webhooks">
              <List
                label="Webhooks"
                rows={rows}
                columns={[
                  { title: "Name", cell: ({ name }) => <b>{name}</b> },
                  { title: "Source", cell: ({ kind, source }) => `${kind} ${source}` },
                  {
                    title: "State",
                    cell: ({ name }) => (
                      <Badge hue={STATES[consumerOf(name)?.state ?? ""]}>{consumerOf(name)?.state}</Badge>
                    ),
                  },
                  { title: "URL", style: "wide", cell: ({ url }) => <code>{url}</code> },
                  { title: "Last error", style: "wide", cell: ({ name }) => consumerOf(name)?.last_error },
                ]}
              />
            </Card>
            {consumers
              .filter(({ dead_letters }) => dead_letters > 0)
              .map((consumer) => (
                <DeadLetters key={consumer.id} consumer={consumer} />
              ))}
          </div>
        )
      }
    </Loaded>
  );
}
