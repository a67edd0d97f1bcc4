// The Plan page: one scan as a funnel, what each core did for it, and the tree of the whole statement.

import { Funnel as FunnelIcon, Pencil, Play, Square } from "lucide-react";
import { useEffect, useRef, useState } from "react";
import { useCatalog } from "../../api/catalog";
import { problemOf, type Problem } from "../../api/http";
import { toJson } from "../../api/json";
import { queryAndRollBack } from "../../api/query";
import { count, duration, plural, sum } from "../../format";
import { inCatalog, splitStatements } from "../../sql/text";
import { Store, useStore } from "../../store";
import { Code } from "../../ui/Code";
import { Bar, Button, Card, CopyButton, Figures, PageHead } from "../../ui/controls";
import type { EditorHandle, Mark } from "../../ui/Editor";
import { List, type ListColumn } from "../../ui/List";
import { Empty, Loading, Note, ProblemNote } from "../../ui/states";
import { markOf, withParameters, type Draft } from "../query/draft";
import { DraftEditor, RightsBar, useDraft } from "../query/DraftEditor";
import { examples } from "../query/examples";
import { pendingRun, workspace } from "../query/tabs";
import { Funnel } from "./Funnel";
import {
  cpuOf,
  engineOf,
  lookOf,
  mainScan,
  nodesOf,
  stagesOf,
  type Core,
  type Plan,
  type PlanNode,
  type Stage,
} from "./plan";
import "./plan.css";

interface Analysis {
  sql: string;
  running?: AbortController;
  plan?: Plan;
  problem?: Problem;
  mark?: Mark;
}

const lastAnalysis = new Store<Analysis | undefined>(undefined);

// A plan belongs to one tab and one user. Analyze must not run another statement than the one that is shown.
const subjectOf = ({ active } = workspace.get()) => JSON.stringify([active.id, active.draft?.runAs]);
let subject = subjectOf();
workspace.subscribe(() => {
  if (subject === subjectOf()) return;
  subject = subjectOf();
  lastAnalysis.get()?.running?.abort();
  lastAnalysis.set(undefined);
});

/** Explains the statement at the cursor. With `isRun` it is executed, and its writes are rolled back. */
async function analyze(draft: Draft, cursor: number, isRun: boolean, qualify = (sql: string) => sql) {
  const spans = splitStatements(draft.sql);
  const span = spans.findLast(({ from }) => from <= cursor) ?? spans[0];
  if (!span) return;
  const own = /^explain\s+(\([^)]*\)\s*|analy[sz]e\s+|verbose\s+)*/i.exec(span.sql)?.[0].length ?? 0;
  const sql = span.sql.slice(own);
  const prefix = `EXPLAIN (${isRun ? "ANALYZE, " : ""}FORMAT JSON) `;
  const running = new AbortController();
  lastAnalysis.get()?.running?.abort();
  lastAnalysis.set({ sql, running });
  try {
    const { rows } = await queryAndRollBack(withParameters(prefix + qualify(sql), draft), draft, running.signal);
    const plan = (rows[0]![0] as unknown as Plan[])[0];
    if (!plan?.Plan) throw new Error("this statement has no plan to draw");
    if (!running.signal.aborted) lastAnalysis.set({ sql, plan });
  } catch (error) {
    const problem = problemOf(error);
    if (!running.signal.aborted)
      lastAnalysis.set({ sql, problem, mark: markOf(problem, draft.sql, { sql, from: span.from + own }, prefix) });
  }
}

export default function PlanPage() {
  const [draft] = useDraft();
  const catalog = useCatalog().data;
  const analysis = useStore(lastAnalysis);
  const editor = useRef<EditorHandle>(null);
  const [isEditing, setIsEditing] = useState(false);
  const showsEditor = isEditing || !analysis || !!analysis.problem;
  const start = (isRun = true) => void analyze(draft, editor.current?.cursor() ?? 0, isRun);

  // Only a statement that the user has asked for runs by itself, or the demo's example, which can only read.
  useEffect(() => {
    const isExample = catalog?.isDemo && draft.sql === examples(catalog)[0]!.sql;
    if (pendingRun.get() === "plan") start();
    else if (isExample && !analysis) void analyze({ ...draft, readOnly: "generated" }, 0, true, inCatalog);
    pendingRun.set(undefined);
  }, [catalog]);

  return (
    <>
      <PageHead title="Plan">
        <Button className="push" title="Shows the plan without running the statement" onClick={() => start(false)}>
          Plan only
        </Button>
        {analysis?.running ? (
          <Button
            variant="danger"
            icon={Square}
            onClick={() => (analysis.running!.abort(), lastAnalysis.set(undefined))}
          >
            Cancel
          </Button>
        ) : (
          <Button variant="primary" icon={Play} onClick={() => start()}>
            Analyze
          </Button>
        )}
      </PageHead>
      <RightsBar />
      {showsEditor ? (
        <DraftEditor ref={editor} onRun={start} onExplain={start} mark={analysis?.mark} />
      ) : (
        <button className="plan-statement" title="Edit the statement" onClick={() => setIsEditing(true)}>
          <span className="ellipsis">
            <Code sql={analysis.sql} lengthMax={400} />
          </span>
          <Pencil />
        </button>
      )}
      {!analysis && (
        <Empty icon={FunnelIcon} title="See how a statement finds its rows">
          Each condition gives a set of rows, and the cores intersect the sets. Analyze runs the statement, measures
          each step, and rolls back what it wrote.
        </Empty>
      )}
      {analysis?.running && <Loading />}
      {analysis?.problem && <ProblemNote problem={analysis.problem} />}
      {analysis?.plan && <PlanView plan={analysis.plan} />}
    </>
  );
}

const fetchedBy = (scan?: PlanNode) => sum(scan?.Cores?.map((core) => core["Rows Fetched"]) ?? []);

function PlanView({ plan }: { plan: Plan }) {
  const root = plan.Plan;
  const scans = nodesOf(root).filter((node) => node.Set !== undefined);
  const [scan, setScan] = useState(() => mainScan(scans));
  const top = useRef<HTMLDivElement>(null);
  const stages = scan ? stagesOf(scan, root) : [];
  const cores = scans.flatMap((scan) => scan.Cores ?? []);
  const others = scans.filter((other) => other !== scan && other.Cores);
  const ms = plan["Execution Time"];
  const choose = (node: PlanNode) => (setScan(node), top.current!.scrollIntoView({ block: "nearest" }));
  return (
    <div className="page-body plan">
      {ms !== undefined && (
        <Figures
          figures={{
            "Execution time": duration(ms),
            "Rows in the answer": count(plan.Rows ?? 0),
            ...(cores.length > 0 && {
              [`CPU on ${plural(new Set(cores.map(({ Core }) => Core)).size, "core")}`]: duration(
                sum(scans.map(cpuOf)),
              ),
              "Fetched by this scan": count(fetchedBy(scan)),
              ...(others.length > 0 && {
                [`By ${plural(others.length, "other scan")}`]: count(sum(others.map(fetchedBy))),
              }),
            }),
          }}
        />
      )}
      {sum(scans.map(fetchedBy)) > (plan.Rows ?? 0) && (
        <small className="muted">
          Scans fetch more rows than the answer has: each core sends its own best rows, and graph patterns, joins and
          subqueries read theirs. The tree below has the number for each scan.
        </small>
      )}
      <div ref={top}>
        {scan ? (
          <Card
            title={headline(scan, stages)}
            aside={
              scan.Cores && <small>One strand for each core. The band's width follows the cube root of the rows.</small>
            }
          >
            <Funnel stages={stages} cores={scan.Cores ?? []} />
            {!scan.Cores && (
              <Note>
                {ms === undefined
                  ? "The statement was not run, so there are no sizes. Analyze measures them."
                  : "This scan has no sizes. They are withheld under a row policy, and not measured for what a write reads."}
              </Note>
            )}
          </Card>
        ) : (
          <Note>This statement combines no sets. It reads rows by their keys, or reads no table.</Note>
        )}
      </div>
      <div className="columns">
        {scan?.Cores && <CoreTable cores={scan.Cores} stages={stages} />}
        <Card title="The whole statement" aside={<CopyButton text={() => toJson([plan], 2)}>Copy JSON</CopyButton>}>
          <div className="plan-tree" tabIndex={0} role="group" aria-label="Steps">
            <ul>
              <Step node={root} root={root} chosen={scan} cpuMax={Math.max(...scans.map(cpuOf))} onChoose={choose} />
            </ul>
          </div>
        </Card>
      </div>
    </div>
  );
}

function headline(scan: PlanNode, stages: Stage[]): string {
  const [first, last] = [stages[0]!, stages.at(-1)!];
  if (first.rows === undefined || last.rows === undefined || last.isBound) return scan.Title;
  if (stages.length === 1) return `All ${plural(first.rows, "row")} of ${first.text} are read`;
  return `From ${plural(first.rows, "row")} of ${first.text} to ${count(last.rows)}, in ${plural(stages.length - 1, "step")}`;
}

function CoreTable({ cores, stages }: { cores: Core[]; stages: Stage[] }) {
  const cpuMax = Math.max(...cores.map((core) => core["CPU Time"])) || 1;
  const partsOf = (core: Core) => {
    const parts = stages.map(({ hue, title, onCore }) => ({ hue, title, ms: onCore(core).ms }));
    const rest = {
      hue: "grey" as const,
      title: "Ranking and fetching",
      ms: core["CPU Time"] - sum(parts.map(({ ms }) => ms)),
    };
    return [...parts, rest].map(({ hue, title, ms }) => ({
      hue,
      share: ms / cpuMax,
      title: `${title}: ${duration(ms)}`,
    }));
  };
  const stageColumn = ({ title, hue, isBound, onCore }: Stage): ListColumn<Core> => ({
    title: title.endsWith("rank") || title === "Limit" ? "Fetched" : title,
    style: "number",
    cell(core) {
      const { rows, ms } = onCore(core);
      return (
        <span className="core-cell" data-hue={hue}>
          <b>{rows === undefined ? "–" : `${isBound ? "≤ " : ""}${count(rows)}`}</b>
          <small>{ms > 0 && duration(ms)}</small>
        </span>
      );
    },
  });
  return (
    <Card title="On each core" aside={<small>Rows left, and CPU time</small>}>
      <List
        label="Cores"
        rows={cores}
        columns={[
          { title: "Core", cell: (core) => core.Core },
          ...stages.map(stageColumn),
          {
            title: "CPU",
            cell: (core) => (
              <span className="core-cell core-time" title={core.Ranking}>
                <b>{duration(core["CPU Time"])}</b>
                <Bar parts={partsOf(core)} />
              </span>
            ),
          },
        ]}
      />
    </Card>
  );
}

interface StepProps {
  node: PlanNode;
  root: PlanNode;
  chosen?: PlanNode;
  cpuMax: number;
  onChoose(node: PlanNode): void;
}

function Step({ node, ...shared }: StepProps) {
  const { root, chosen, cpuMax, onChoose } = shared;
  const engines = [
    ...(node.Sources ?? []).map((source) => engineOf(source, node, root)),
    ...(node.Ranking?.Engine ? [node.Ranking.Engine] : []),
  ];
  // The main part of a statement comes before its subqueries.
  const children = node.Plans.toSorted(
    (a, b) => Number(a["Node Type"] === "InitPlan") - Number(b["Node Type"] === "InitPlan"),
  );
  return (
    <li>
      {node.Set === undefined ? (
        <div className="plan-step" title={node.Details.join("\n")}>
          {node.Title}
          <code className="ellipsis muted">{node.Details[0]?.replace(/^[\w ]+: /, "")}</code>
        </div>
      ) : (
        <button
          className="plan-step"
          aria-pressed={node === chosen}
          title={node.Details.join("\n")}
          onClick={() => onChoose(node)}
        >
          <b className="ellipsis">{node.Title}</b>
          {engines.map(lookOf).map(({ hue, title }, at) => (
            <i key={at} className="dot" data-hue={hue} title={title} />
          ))}
          {node.Cores && (
            <>
              <small className="push muted">
                {plural(fetchedBy(node), "row")} · {duration(cpuOf(node))}
              </small>
              <Bar parts={[{ share: cpuOf(node) / (cpuMax || 1), hue: "indigo" }]} />
            </>
          )}
        </button>
      )}
      {children.length > 0 && (
        <ul>
          {children.map((child, at) => (
            <Step key={at} node={child} {...shared} />
          ))}
        </ul>
      )}
    </li>
  );
}
