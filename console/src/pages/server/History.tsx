// The load of up to a day. The server keeps only counters, so the browser stores samples of them while the Server page is
// open. The difference of two samples is the true average between them, however far apart they are.

import { useEffect, useState } from "react";
import { useSession } from "../../api/session";
import { duration, moment, percent, rounded } from "../../format";
import { load, save } from "../../store";
import { Card, Segments } from "../../ui/controls";
import { select, total, type Reading } from "./metrics";

const SPANS = { "10 minutes": 600e3, Hour: 3600e3, Day: 86400e3 };
const SAMPLE_EVERY_MS = 5000;
/** An old sample is dropped if it is closer to the previous one than this share of its age. */
const RESOLUTION = 1 / 120;

/** `start` is the start time of the server, at which its counters were zero. */
type Sample = Record<"ms" | "start" | "statements" | "rows" | "statementSeconds" | "coreSeconds", number>;

/** Each computes a value from the growth per second of the counters. */
const SERIES: Record<
  string,
  [value: (rate: (counter: keyof Sample) => number) => number, format: (value: number) => string]
> = {
  "Statements per second": [(rate) => rate("statements"), rounded],
  "Rows written per second": [(rate) => rate("rows"), rounded],
  "Mean time of a statement": [
    (rate) => (rate("statements") ? (1000 * rate("statementSeconds")) / rate("statements") : 0),
    duration,
  ],
  "Load of the cores": [(rate) => rate("coreSeconds"), percent],
};

const sampleOf = (reading: Reading): Sample => ({
  ms: reading.seconds * 1000,
  start: total(reading, "start_timestamp_seconds"),
  statements: total(reading, "statements_total"),
  rows: total(reading, "rows_written_total"),
  statementSeconds: total(reading, "statement_seconds_sum"),
  coreSeconds: total(reading, "turn_seconds_sum") / (select(reading, "rows").length || 1),
});

/** Appends `latest`, and thins out the older samples. */
function extended(samples: Sample[], latest: Sample): Sample[] {
  const kept: Sample[] = [];
  for (const [at, sample] of samples.entries()) {
    const last = kept.at(-1);
    const gapMs = Math.max(SAMPLE_EVERY_MS, (latest.ms - sample.ms) * RESOLUTION);
    const isInSpan = sample.ms < latest.ms && (samples[at + 1] ?? latest).ms > latest.ms - SPANS.Day;
    if (isInSpan && (last?.start !== sample.start || sample.ms - last.ms >= gapMs)) kept.push(sample);
  }
  const zero = {
    ms: latest.start * 1000,
    start: latest.start,
    statements: 0,
    rows: 0,
    statementSeconds: 0,
    coreSeconds: 0,
  };
  const isRestarted = kept.at(-1)?.start !== latest.start && zero.ms > (kept.at(-1)?.ms ?? 0) && zero.ms < latest.ms;
  return [...kept, ...(isRestarted ? [zero] : []), latest];
}

export function History({ now }: { now: Reading }) {
  const key = `load.${useSession().user}`;
  const [span, setSpan] = useState<keyof typeof SPANS>("10 minutes");
  const samples = extended(load<Sample[]>(key, []), sampleOf(now));
  useEffect(() => void save(key, samples), [now]);
  const from = samples.at(-1)!.ms - SPANS[span];
  const intervals = samples
    .slice(1)
    .map((end, at) => ({ begin: samples[at]!, end }))
    .filter(({ begin, end }) => begin.start === end.start && end.ms > from);
  const x = ({ ms }: Sample) => Math.max(0, (ms - from) / SPANS[span]);
  return (
    <Card
      title="History"
      aside={
        <>
          <small>Time with this page closed is drawn as one average.</small>
          <Segments label="Span" options={["10 minutes", "Hour", "Day"]} value={span} onChange={setSpan} />
        </>
      }
    >
      <div className="history">
        {Object.entries(SERIES).map(([title, [valueOf, format]]) => {
          const values = intervals.map(({ begin, end }) =>
            valueOf((counter) => (1000 * Math.max(0, end[counter] - begin[counter])) / (end.ms - begin.ms)),
          );
          const peak = Math.max(0, ...values);
          return (
            <div key={title}>
              <small className="row">
                {title}
                <span className="push muted">peak {format(peak)}</span>
              </small>
              <svg viewBox="0 0 1 1" preserveAspectRatio="none" aria-hidden>
                {intervals.map(({ begin, end }, at) => (
                  <rect
                    key={end.ms}
                    x={x(begin)}
                    width={x(end) - x(begin)}
                    y={1 - (0.95 * values[at]!) / (peak || 1)}
                    height={1}
                  >
                    <title>{`${format(values[at]!)} from ${moment(begin.ms)} to ${moment(end.ms)}`}</title>
                  </rect>
                ))}
              </svg>
              <small className="row muted">
                {moment(from)}
                <span className="push">now</span>
              </small>
            </div>
          );
        })}
      </div>
    </Card>
  );
}
