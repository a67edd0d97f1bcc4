// A profile of a table's columns, from `SUMMARIZE`. It reads every row, so it runs only on request. Closing cancels it.

import { useQuery } from "@tanstack/react-query";
import { query, records, type Statement } from "../../api/query";
import { count, cut, percent, plural } from "../../format";
import { Bar, Button } from "../../ui/controls";
import { Dialog } from "../../ui/Dialog";
import { List } from "../../ui/List";
import { Empty, Loaded } from "../../ui/states";

/** The least and the greatest value may be long texts. */
const [FETCHED_LENGTH_MAX, SHOWN_LENGTH_MAX] = [300, 22];

/** A number that is not finite arrives as text. */
type Statistic = number | string | null;

type Summary = Record<"column_name" | "column_type", string> &
  Record<"min" | "max", string | null> &
  Record<"avg" | "std" | "q25" | "q50" | "q75", Statistic> &
  Record<"approx_unique" | "count" | "null_share", number>;

const digits = new Intl.NumberFormat("en", { maximumSignificantDigits: 4 });

function shown(value: Statistic) {
  if (typeof value !== "number") return value;
  const size = Math.abs(value);
  if (size >= 1e15 || (size > 0 && size < 1e-4)) return value.toExponential(3);
  return size >= 1000 ? count(value) : digits.format(value);
}

const extreme = (text: string | null) =>
  text !== null && <span title={text}>{cut(text, SHOWN_LENGTH_MAX) || <i className="muted">empty</i>}</span>;

/** A box plot from the least to the greatest value. The box holds the middle half of the values. */
function Spread({ summary: { min, max, q25, q50, q75 } }: { summary: Summary }) {
  const [least, width] = [Number(min), Number(max) - Number(min)];
  if (q50 === null || !Number.isFinite(width) || width === 0) return null;
  const x = (value: Statistic) => (Number(value) - least) / width;
  const label = `Quartiles: ${[q25, q50, q75].map(shown).join("; ")}`;
  return (
    <svg className="spread" viewBox="0 0 1 1" preserveAspectRatio="none" role="img" aria-label={label}>
      <title>{label}</title>
      <path d="M0 .5H1M0 .25V.75M1 .25V.75" />
      <rect x={x(q25)} width={x(q75) - x(q25)} height={1} />
      <path className="median" d={`M${x(q50)} 0V1`} />
    </svg>
  );
}

interface Props {
  title: string;
  /** The query whose result is summarized. */
  source: Statement;
  isFiltered: boolean;
  onClose(): void;
}

export function Profile({ title, source, isFiltered, onClose }: Props) {
  const sql = `SELECT column_name, column_type, left(min, ${FETCHED_LENGTH_MAX}) AS min, left(max, ${FETCHED_LENGTH_MAX}) AS max,
      approx_unique, avg, std, q25, q50, q75, count, null_percentage::float8 / 100 AS null_share
    FROM (SUMMARIZE ${source.sql}) AS summary`;
  const profile = useQuery({
    queryKey: ["profile", source],
    gcTime: 0,
    refetchOnReconnect: false,
    queryFn: async ({ signal }) => records<Summary>(await query({ ...source, sql }, signal)),
  });
  const rows = profile.data?.[0]?.count;
  return (
    <Dialog
      title={`Profile of ${title}`}
      size="large"
      onClose={onClose}
      footer={
        profile.isPending ? (
          <>
            <span className="muted">Reading all rows…</span>
            <Button className="push" onClick={onClose}>
              Cancel
            </Button>
          </>
        ) : (
          !!rows && (
            <span className="muted">
              {plural(rows, "row")}
              {isFiltered && " after the filters"}. The numbers of distinct values are estimates.
            </span>
          )
        )
      }
    >
      <Loaded query={profile}>
        {(summaries) =>
          rows ? (
            <List
              label="Columns"
              rows={summaries}
              stacks
              columns={[
                {
                  title: "Column",
                  cell: ({ column_name, column_type }) => (
                    <span className="lines">
                      <b title={column_name}>{cut(column_name, SHOWN_LENGTH_MAX)}</b>
                      <small className="muted">{column_type}</small>
                    </span>
                  ),
                },
                {
                  title: "NULL",
                  style: "number",
                  cell: ({ null_share }) => (
                    <span className="lines">
                      {percent(null_share)}
                      <Bar parts={[{ hue: "amber", share: null_share }]} />
                    </span>
                  ),
                },
                { title: "Distinct", style: "number", cell: ({ approx_unique }) => count(approx_unique) },
                { title: "Least", cell: ({ min }) => extreme(min) },
                { title: "Greatest", cell: ({ max }) => extreme(max) },
                {
                  title: "Mean",
                  style: "number",
                  cell: ({ avg, std }) =>
                    avg !== null && (
                      <span className="lines">
                        {shown(avg)}
                        {std !== null && (
                          <small className="muted" title="Standard deviation">
                            ± {shown(std)}
                          </small>
                        )}
                      </span>
                    ),
                },
                {
                  title: "Median",
                  style: "number",
                  cell: (summary) =>
                    summary.q50 !== null && (
                      <span className="lines">
                        {shown(summary.q50)}
                        <Spread summary={summary} />
                      </span>
                    ),
                },
              ]}
            />
          ) : (
            <Empty title={isFiltered ? "No row passes the filters" : "No rows"} />
          )
        }
      </Loaded>
    </Dialog>
  );
}
