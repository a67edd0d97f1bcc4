// `EXPLAIN (FORMAT JSON)` as the server writes it, and the stages of a scan that the page draws. Times are in milliseconds.

import {
  Filter,
  Hash,
  KeyRound,
  ListOrdered,
  MapPin,
  Rows3,
  Sparkles,
  Split,
  Table2,
  TextSearch,
  Waypoints,
  type LucideIcon,
} from "lucide-react";
import { count, duration, plural, sum } from "../../format";
import type { Hue } from "../../shell/theme";

type SetTree = number | "All" | "Nothing" | { And?: SetTree[]; Or?: SetTree[]; Not?: SetTree; "Is Unknown"?: SetTree };

interface SourceWork {
  Source: number;
  Step?: number;
  Rows?: number;
  "Rows Kept"?: number;
  "CPU Time"?: number;
}

export interface Source extends SourceWork {
  Condition: string;
  Engine: string;
  "Index Name"?: string;
  Keys?: number;
}

export interface Core {
  Core: number;
  "Table Rows"?: number;
  "Set Rows"?: number;
  "Set Reused": boolean;
  Ranking?: string;
  "Rows Fetched": number;
  "CPU Time": number;
  Sources: SourceWork[];
}

/** Sizes and times are missing without `ANALYZE`, and under a row policy. */
export interface PlanNode {
  "Node Type": string;
  Title: string;
  Details: string[];
  Plans: PlanNode[];
  "Relation Name"?: string;
  Limit?: number;
  Set?: SetTree;
  Ranking?: { By: string; Engine?: string; "Index Name"?: string };
  Sources?: Source[];
  Cores?: Core[];
  "Table Rows"?: number;
  "Set Rows"?: number;
}

export interface Plan {
  Plan: PlanNode;
  Rows?: number;
  "Execution Time"?: number;
}

export interface Look {
  title: string;
  hue: Hue;
  icon: LucideIcon;
}

const ENGINES: Record<string, Look> = {
  btree: { title: "Ordered index", hue: "blue", icon: ListOrdered },
  fulltext: { title: "Full text", hue: "amber", icon: TextSearch },
  rtree: { title: "Spatial", hue: "green", icon: MapPin },
  hnsw: { title: "Vector", hue: "violet", icon: Sparkles },
  keys: { title: "Keys", hue: "teal", icon: KeyRound },
  graph: { title: "Graph", hue: "pink", icon: Waypoints },
  rows: { title: "Row by row", hue: "red", icon: Rows3 },
};

export const lookOf = (engine: string): Look => ENGINES[engine] ?? { title: engine, hue: "indigo", icon: Hash };

export const nodesOf = (node: PlanNode): PlanNode[] => [node, ...node.Plans.flatMap(nodesOf)];
export const cpuOf = (node: PlanNode) => sum(node.Cores?.map((core) => core["CPU Time"]) ?? []);

/** The scan that says most about the statement: the one with the most conditions and a ranking. */
export function mainScan(scans: PlanNode[]): PlanNode | undefined {
  const weight = (scan: PlanNode) =>
    (scan.Sources?.length ?? 0) + (scan.Ranking ? 2 : 0) - (scan.Cores?.[0]?.["Set Reused"] ? 9 : 0);
  return scans.toSorted((a, b) => weight(b) - weight(a) || cpuOf(b) - cpuOf(a))[0];
}

/**
 * The engine to show for a source. The plan does not say which subquery has computed a set of keys.
 * They count as a graph's if another part of the plan walks a graph and has found exactly so many rows.
 */
export function engineOf(source: Source, scan: PlanNode, root: PlanNode): string {
  const walks = root.Plans.filter((node) => node["Node Type"] === "InitPlan")
    .map(nodesOf)
    .filter((nodes) => !nodes.includes(scan) && nodes.some(({ Title }) => Title.startsWith("Graph Walk")));
  const isWalked =
    source.Keys &&
    source.Condition.includes("computed keys") &&
    walks.flat().some((node) => node["Set Rows"] === source.Keys);
  return isWalked ? "graph" : source.Engine;
}

export interface Stage extends Look {
  text: string;
  facts: string[];
  /** The rows that are left afterwards. */
  rows?: number;
  /** `rows` is only an upper bound. */
  isBound?: boolean;
  /** The rows that a core has left, and its time for this stage. */
  onCore(core: Core): { rows?: number; ms: number };
}

const operands = (set: SetTree): SetTree[] => (typeof set === "object" ? Object.values(set).flat() : []);
const numbersIn = (set: SetTree): number[] => (typeof set === "number" ? [set] : operands(set).flatMap(numbersIn));
const termsOf = (set: SetTree): SetTree[] =>
  typeof set === "object" && set.And ? set.And.flatMap(termsOf) : set === "All" ? [] : [set];

function describe(set: SetTree, sources: Source[], isNested = false): string {
  if (typeof set === "number") return sources[set - 1]!.Condition;
  if (typeof set === "string") return set === "All" ? "true" : "false";
  const parts = operands(set).map((part) => describe(part, sources, true));
  if (set.Not !== undefined) return `NOT ${parts[0]}`;
  if (set["Is Unknown"] !== undefined) return `${parts[0]} IS UNKNOWN`;
  const text = parts.join(set.Or ? " OR " : " AND ");
  return isNested ? `(${text})` : text;
}

/** At most so many of `before` rows pass. Sources count their own rows, so an overlap in an OR and NULLs under a NOT are unknown. */
function boundOf(set: SetTree, work: SourceWork[], before: number): number {
  const kept = (n: number) => work.find(({ Source }) => Source === n)?.["Rows Kept"];
  if (typeof set === "number") return Math.min(before, kept(set) ?? before);
  if (typeof set === "string") return set === "All" ? before : 0;
  if (typeof set.Not === "number") return Math.max(0, before - (kept(set.Not) ?? 0));
  const bounds = operands(set).map((part) => boundOf(part, work, before));
  return set.Or ? Math.min(before, sum(bounds)) : set.And ? Math.min(...bounds) : before;
}

/** The whole table, each term of the condition in the order of evaluation, and the ranking or limit. */
export function stagesOf(scan: PlanNode, root: PlanNode): Stage[] {
  const sources = scan.Sources ?? [];
  const isReused = scan.Cores?.some((core) => core["Set Reused"]);
  const stepOf = (term: SetTree) => Math.min(...numbersIn(term).map((n) => sources[n - 1]!.Step ?? Infinity));
  const terms = termsOf(scan.Set ?? "All").sort((a, b) => stepOf(a) - stepOf(b) || 0);
  const stages: Stage[] = [
    {
      title: "Table",
      hue: "grey",
      icon: Table2,
      text: scan["Relation Name"] ?? "",
      facts: [],
      rows: scan["Table Rows"],
      onCore: (core) => ({ rows: core["Table Rows"], ms: 0 }),
    },
  ];
  for (const term of terms) {
    const own = numbersIn(term).map((n) => sources[n - 1]!);
    const isLast = term === terms.at(-1);
    const previous = stages.at(-1)!;
    const kept = (work: SourceWork[], setRows?: number) =>
      (isLast ? setRows : undefined) ??
      (typeof term === "number" && !isReused ? work.find(({ Source }) => Source === term)?.["Rows Kept"] : undefined);
    const bound = (work: SourceWork[], before?: number, setRows = 0) =>
      before === undefined || isReused ? before : Math.max(setRows, boundOf(term, work, before));
    const timeOf = (work: SourceWork[]) =>
      sum(work.filter(({ Source }) => numbersIn(term).includes(Source)).map((part) => part["CPU Time"] ?? 0));
    const rows = kept(sources, scan["Set Rows"]);
    const facts = own.map((source) => source["Index Name"] ?? (source.Engine === "keys" ? "primary key" : "no index"));
    if (own[0]?.Keys) facts.push(`${plural(own[0].Keys, "key")} sent to the cores`);
    if (scan.Cores) facts.push(isReused ? "set of an earlier scan" : `${duration(timeOf(sources))} of CPU`);
    stages.push({
      ...(own.length === 1 ? lookOf(engineOf(own[0]!, scan, root)) : { title: "Combined", hue: "indigo", icon: Split }),
      text: describe(term, sources),
      facts: [...new Set(facts)],
      rows: rows ?? bound(sources, previous.rows, scan["Set Rows"]),
      isBound: rows === undefined,
      onCore: (core) => ({
        rows: kept(core.Sources, core["Set Rows"]) ?? bound(core.Sources, previous.onCore(core).rows, core["Set Rows"]),
        ms: timeOf(core.Sources),
      }),
    });
  }
  const { Ranking: ranking, Limit: limit } = scan;
  if (ranking || limit !== undefined) {
    const before = stages.at(-1)!.rows;
    const look = ranking
      ? lookOf(ranking.Engine ?? "rows")
      : ({ title: "Limit", hue: "indigo", icon: Filter } as const);
    stages.push({
      ...look,
      title: ranking ? `${look.title} rank` : look.title,
      text: ranking?.By ?? `LIMIT ${limit}`,
      facts: ranking
        ? [ranking["Index Name"] ?? "no index", ...(limit === undefined ? [] : [`keeps the best ${count(limit)}`])]
        : [],
      rows: before === undefined ? undefined : Math.min(before, limit ?? Infinity),
      onCore: (core) => ({ rows: core["Rows Fetched"], ms: 0 }),
    });
  }
  return stages;
}
