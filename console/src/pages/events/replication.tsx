// The tab about logical replication: the subscriptions of this database, and the slots that others read.

import { useMutation } from "@tanstack/react-query";
import { refresh } from "../../api/cache";
import { execute } from "../../api/query";
import { count, duration } from "../../format";
import type { Hue } from "../../shell/theme";
import { quoteName } from "../../sql/text";
import { Badge, Button } from "../../ui/controls";
import { RecordsCard } from "../../ui/RecordsCard";
import { ErrorNote } from "../../ui/states";

const EVERY_MS = 2000;
const STATES: Record<string, Hue> = {
  streaming: "green",
  active: "green",
  copying: "blue",
  retrying: "amber",
  disabled: "amber",
  stopped: "red",
  lost: "red",
};

interface Subscription {
  name: string;
  source: string | null;
  state: string;
  tables: number;
  tables_copied: number;
  changes: number;
  lag: number | null;
  last_error: string | null;
  last_hint: string | null;
}

interface Slot {
  slot_name: string;
  plugin: string;
  state: string;
  lag: number | null;
}

const lagCell = ({ lag }: { lag: number | null }) => (lag === null ? "–" : duration(lag * 1000));
const stateCell = ({ state }: { state: string }) => <Badge hue={STATES[state]}>{state}</Badge>;

export function Replication() {
  const alter = useMutation({
    mutationFn: ({ name, state }: Subscription) =>
      execute({ sql: `ALTER SUBSCRIPTION ${quoteName(name)} ${state === "disabled" ? "ENABLE" : "DISABLE"}` }),
    onSuccess: () => void refresh(),
  });
  return (
    <div className="page-body">
      <ErrorNote error={alter.error} />
      <RecordsCard<Subscription>
        everyMs={EVERY_MS}
        title="Subscriptions"
        empty="You see no subscription in this database. ndb import URL --follow creates one."
        statement={{ sql: "SELECT * FROM ndb_subscription_status ORDER BY name" }}
        rowKey={({ name }) => name}
        stacks
        columns={[
          { title: "Name", cell: ({ name }) => <b>{name}</b> },
          { title: "Source", cell: ({ source }) => <code>{source}</code> },
          { title: "State", cell: stateCell },
          { title: "Copied", style: "number", cell: (row) => `${count(row.tables_copied)} of ${count(row.tables)}` },
          { title: "Changes", style: "number", cell: ({ changes }) => count(changes) },
          { title: "Lag", style: "number", cell: lagCell },
          {
            title: "Last error",
            style: "wide",
            cell: ({ last_error, last_hint }) => (
              <span className="lines">
                <span>{last_error}</span>
                <span className="muted">{last_hint}</span>
              </span>
            ),
          },
          {
            title: "",
            cell: (row) => (
              <Button isSmall onClick={() => alter.mutate(row)}>
                {row.state === "disabled" ? "Enable" : "Disable"}
              </Button>
            ),
          },
        ]}
      />
      <RecordsCard<Slot>
        everyMs={EVERY_MS}
        title="Replication slots"
        empty="This database has no replication slot."
        statement={{
          sql: `SELECT slot_name, plugin, lag, CASE WHEN wal_status = 'lost' THEN 'lost' WHEN active THEN 'active' ELSE 'inactive' END AS state
              FROM pg_replication_slots LEFT JOIN ndb_consumers ON kind = 'slot' AND name = slot_name
              WHERE database = current_database() ORDER BY slot_name`,
        }}
        rowKey={({ slot_name }) => slot_name}
        columns={[
          { title: "Name", style: "wide", cell: ({ slot_name }) => <b>{slot_name}</b> },
          { title: "Plugin", cell: ({ plugin }) => plugin },
          { title: "State", cell: stateCell },
          { title: "Lag", style: "number", cell: lagCell },
        ]}
      />
    </div>
  );
}
