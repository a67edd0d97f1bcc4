// Latencies and the age of the backups, from readings of the metrics. The view `ndb_backups` has the backups' locations.

import type { ReactNode } from "react";
import { useRecords } from "../../api/query";
import { bytes, count, duration, moment } from "../../format";
import { Badge, Card } from "../../ui/controls";
import { List } from "../../ui/List";
import { Empty, ErrorNote } from "../../ui/states";
import { durations, select, total, type Reading } from "./metrics";

const HISTOGRAMS = {
  Statements: "statement_seconds",
  "Disk syncs": "fsync_seconds",
  "Lock waits": "lock_wait_seconds",
};
// The thresholds of the alert rules.
const [BACKUP_AGE_MS_MAX, ARCHIVE_LAG_MS_MAX] = [26 * 3600e3, 300e3];

const quantile = ({ events, quantileMs }: ReturnType<typeof durations>, share: number) =>
  events ? duration(quantileMs(share)) : "–";

export function Latency({ now, since }: { now: Reading; since: Reading }) {
  const rows = Object.entries(HISTOGRAMS).map(([title, name]) => ({
    title,
    all: durations(now, undefined, name),
    recent: durations(now, since, name),
  }));
  return (
    <Card title="Latency" aside={`since ${moment(total(now, "start_timestamp_seconds") * 1000)}`}>
      <List
        label="Latency"
        rows={rows}
        columns={[
          { title: "Of", cell: ({ title }) => title },
          { title: "Count", style: "number", cell: ({ all }) => count(all.events) },
          { title: "Median", style: "number", cell: ({ all }) => quantile(all, 0.5) },
          { title: "p99", style: "number", cell: ({ all }) => quantile(all, 0.99) },
          { title: "Recent p99", style: "number", cell: ({ recent }) => quantile(recent, 0.99) },
        ]}
      />
    </Card>
  );
}

const BACKUPS_EVERY_MS = 5000;

/** A period that can be restored. An archive that has not worked since the server's start has none. */
interface Period {
  location: string | null;
  is_archive: boolean;
  bytes: number | null;
  restorable_from: string | null;
  restorable_to: string | null;
}

function Locations({ periods }: { periods: Period[] }) {
  // A location with several periods is named once.
  const rows = periods.map((period, at) => ({
    ...period,
    isFirst: period.location === null || period.location !== periods[at - 1]?.location,
  }));
  return (
    <List
      label="Locations"
      rows={rows}
      stacks
      columns={[
        {
          title: "Location",
          style: "wide",
          cell: ({ isFirst, location, is_archive }) =>
            isFirst ? (
              <span>
                <code>{location ?? "hidden"}</code> {is_archive && <Badge hue="indigo">archive</Badge>}
              </span>
            ) : (
              <span className="muted">after a gap</span>
            ),
        },
        { title: "Size", style: "number", cell: (row) => row.isFirst && (row.bytes === null ? "–" : bytes(row.bytes)) },
        {
          title: "Can restore",
          style: "number",
          cell: ({ restorable_from, restorable_to }) =>
            restorable_from && restorable_to ? (
              <span className="lines">
                <span>from {moment(restorable_from)}</span>
                <span>to {moment(restorable_to)}</span>
              </span>
            ) : (
              <Badge hue="amber">not written since the start</Badge>
            ),
        },
      ]}
    />
  );
}

export function Backups({ now, aside }: { now: Reading; aside?: ReactNode }) {
  const periods = useRecords<Period>(
    { sql: "SELECT * FROM ndb_backups ORDER BY is_archive DESC, location, restorable_from" },
    BACKUPS_EVERY_MS,
  );
  const storedMs = total(now, "last_backup_timestamp_seconds") * 1000;
  const ageMs = Math.max(0, Date.now() - storedMs);
  const rows = [
    ...(storedMs ? [{ title: `Stored up to ${moment(storedMs)}`, ms: ageMs, msMax: BACKUP_AGE_MS_MAX }] : []),
    ...select(now, "archive_lag_seconds")
      .filter(({ value }) => value > 0)
      .map(({ value }) => ({ title: "Continuous archive", ms: value * 1000, msMax: ARCHIVE_LAG_MS_MAX })),
  ];
  return (
    <Card title="Backups" aside={aside}>
      {rows.length ? (
        <List
          label="Backups"
          rows={rows}
          columns={[
            { title: "Backup", cell: ({ title }) => title },
            { title: "Behind by", style: "number", cell: ({ ms }) => duration(ms) },
            {
              title: "State",
              cell: ({ ms, msMax }) => (
                <Badge hue={ms > msMax ? "red" : "green"}>{ms > msMax ? "overdue" : "recent"}</Badge>
              ),
            },
          ]}
        />
      ) : (
        <Empty title="No backup is known">Make one, schedule them, or turn on the continuous archive.</Empty>
      )}
      <ErrorNote error={periods.error} onRetry={periods.refetch} />
      {!!periods.data?.length && <Locations periods={periods.data} />}
      {periods.data?.length === 0 && storedMs > 0 && (
        <p className="padded muted">That backup is from before the server's start. The next one shows its location.</p>
      )}
    </Card>
  );
}
