// The load of up to a day, from the view `ndb_load`.

import { useState } from "react";
import { useRecords } from "../../api/query";
import { duration, moment, percent, rounded } from "../../format";
import { Card, Segments } from "../../ui/controls";
import { ErrorNote } from "../../ui/states";

const EVERY_MS = 5000;
/** A narrower bar would be invisible. */
const WIDTH_MIN = 1 / 200;
/** In seconds. The intervals that end within one step are drawn as one bar. */
const SPANS = {
  "10 minutes": { length: 600, step: 5 },
  Hour: { length: 3600, step: 30 },
  Day: { length: 86400, step: 600 },
};

/** `age` is the number of seconds since the bar's end. The server computes it, because the browser's clock may differ. */
type Bar = Record<"age" | "seconds" | "statements" | "rows" | "timed" | "timed_seconds" | "core_seconds", number>;

const SERIES: Record<string, [value: (bar: Bar) => number, format: (value: number) => string]> = {
  "Statements per second": [(bar) => bar.statements / bar.seconds, rounded],
  "Rows written per second": [(bar) => bar.rows / bar.seconds, rounded],
  "Mean time of a statement": [(bar) => (bar.timed ? (1000 * bar.timed_seconds) / bar.timed : 0), duration],
  "Load of the cores": [(bar) => bar.core_seconds / bar.seconds, percent],
};

export function History() {
  const [span, setSpan] = useState<keyof typeof SPANS>("10 minutes");
  const { length, step } = SPANS[span];
  const history = useRecords<Bar>(
    {
      sql: `SELECT extract(epoch FROM now() - max(ended_at))::float8 AS age, sum(seconds) AS seconds,
          sum(statements)::float8 AS statements, sum(rows_written)::float8 AS rows, sum(client_statements)::float8 AS timed,
          sum(client_statement_seconds) AS timed_seconds, sum(core_load * seconds) AS core_seconds
        FROM ndb_load WHERE ended_at > now() - interval '${length} seconds'
        GROUP BY floor(extract(epoch FROM ended_at) / ${step}) ORDER BY age DESC`,
    },
    EVERY_MS,
  );
  const bars = history.data ?? [];
  const x = (age: number) => Math.max(0, 1 - age / length);
  const time = (age: number) => moment((history.dataUpdatedAt || Date.now()) - age * 1000);
  return (
    <Card
      title="History"
      aside={
        <>
          {history.data?.length === 0 && <small>The first sample is taken 10 seconds after the server's start.</small>}
          <Segments label="Span" options={["10 minutes", "Hour", "Day"]} value={span} onChange={setSpan} />
        </>
      }
    >
      <ErrorNote error={history.error} onRetry={history.refetch} />
      <div className="history">
        {Object.entries(SERIES).map(([title, [valueOf, format]]) => {
          const peak = Math.max(0, ...bars.map(valueOf));
          return (
            <div key={title}>
              <small className="row">
                {title}
                <span className="push muted">peak {bars.length ? format(peak) : "–"}</span>
              </small>
              <svg viewBox="0 0 1 1" preserveAspectRatio="none" aria-hidden>
                {bars.map((bar, at) => {
                  const [begin, end] = [bar.age + bar.seconds, bar.age];
                  const width = Math.max(WIDTH_MIN, x(end) - x(begin));
                  return (
                    <rect
                      key={at}
                      x={x(end) - width}
                      width={width}
                      y={1 - (0.95 * valueOf(bar)) / (peak || 1)}
                      height={1}
                    >
                      <title>{`${format(valueOf(bar))} from ${time(begin)} to ${time(end)}`}</title>
                    </rect>
                  );
                })}
              </svg>
              <small className="row muted">
                {time(length)}
                <span className="push">now</span>
              </small>
            </div>
          );
        })}
      </div>
    </Card>
  );
}
