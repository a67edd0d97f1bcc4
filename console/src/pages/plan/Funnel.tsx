// The picture of a scan: a band of rows that each engine narrows, with one strand for each core.

import { useId } from "react";
import { count, percent, sum } from "../../format";
import { Badge } from "../../ui/controls";
import type { Core, Stage } from "./plan";

const STRANDS_MAX = 16;

/** The borders between the strands at the end of a stage, from 0 to 100. */
function borders(stage: Stage, at: number, total: number | undefined, cores: Core[]): number[] {
  // The cube root keeps five rows of a million visible. Without sizes the band only shows the order.
  const height =
    stage.rows === undefined || total === undefined
      ? 96 * 0.72 ** at
      : Math.max(0.8, 96 * Math.cbrt(Math.min(1, stage.rows / (total || 1))));
  const rows =
    cores.length > 0 && cores.length <= STRANDS_MAX ? cores.map((core) => stage.onCore(core).rows ?? 0) : [1];
  const weights = sum(rows) > 0 ? rows : rows.map(() => 1);
  return [0, ...weights].map((_, strand) => 50 - height / 2 + (height * sum(weights.slice(0, strand))) / sum(weights));
}

export function Funnel({ stages, cores }: { stages: Stage[]; cores: Core[] }) {
  const id = useId();
  const ends = stages.map((stage, at) => borders(stage, at, stages[0]!.rows, cores));
  return (
    <div className="funnel-scroll" tabIndex={0} role="group" aria-label="Stages of the scan">
      <ol className="funnel">
        {stages.map(({ title, hue, icon, text, facts, rows, isBound }, at) => {
          const [before, from, to] = [stages[at - 1], ends[at - 1] ?? ends[0]!, ends[at]!];
          return (
            <li key={at} data-hue={hue}>
              <div className="funnel-count">
                <Badge hue={hue} icon={icon}>
                  {title}
                </Badge>
                {rows !== undefined && (
                  <p>
                    <b>
                      {isBound && "≤ "}
                      {count(rows)}
                    </b>
                    <small>
                      {!before
                        ? "rows"
                        : before.rows && !isBound && rows <= before.rows
                          ? `${percent(rows / before.rows)} kept`
                          : ""}
                    </small>
                  </p>
                )}
              </div>
              <svg className="funnel-band" viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden>
                <linearGradient id={`${id}${at}`} gradientUnits="userSpaceOnUse" x1={0} x2={55}>
                  <stop style={{ stopColor: `var(--${before?.hue ?? hue})` }} />
                  <stop offset={1} style={{ stopColor: `var(--${hue})` }} />
                </linearGradient>
                <g fill={`url(#${id}${at})`}>
                  {to.slice(1).map((d, strand) => {
                    const [a, b, c] = [from[strand], from[strand + 1], to[strand]];
                    return (
                      <path
                        key={strand}
                        opacity={strand % 2 ? 0.68 : 0.92}
                        d={`M0 ${a}C36 ${a} 34 ${c} 70 ${c}H100V${d}H70C34 ${d} 36 ${b} 0 ${b}Z`}
                      />
                    );
                  })}
                </g>
              </svg>
              <div className="funnel-text">
                <code title={text}>{text}</code>
                {facts.map((fact) => (
                  <small key={fact}>{fact}</small>
                ))}
              </div>
            </li>
          );
        })}
      </ol>
    </div>
  );
}
