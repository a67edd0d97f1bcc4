// The tables with their foreign keys, and with the keys of property graphs as dashed lines.

import { graphlib, layout } from "@dagrejs/dagre";
import { useMemo } from "react";
import type { Catalog } from "../../api/catalog";
import { useRecords } from "../../api/query";
import { cut } from "../../format";
import { href } from "../../shell/route";
import { Loaded } from "../../ui/states";
import { boxAround, Viewport } from "../../ui/Viewport";
import "./diagram.css";

const [WIDTH, HEAD, LINE, GAP, LINES_MAX] = [230, 34, 22, 36, 14];

/** From a column of one table to a column of another: object ids, and numbers of columns. */
interface Link {
  source: number;
  target: number;
  from: number;
  to: number;
  isGraph?: boolean;
}

function arrange({ tables, graphs }: Catalog, foreignKeys: Link[]) {
  const graphKeys = graphs
    .flatMap(({ edges }) => edges)
    .flatMap(({ table, source, destination }) =>
      [source, destination].map(({ columns, vertex, references }) => ({
        source: table.oid,
        target: vertex.table.oid,
        isGraph: true,
        from: table.columns.find(({ name }) => name === columns[0])?.number ?? 0,
        to: vertex.table.columns.find(({ name }) => name === references[0])?.number ?? 0,
      })),
    );
  const boxes = new Map(
    tables.map((table) => [
      table.oid,
      { table, x: 0, y: 0, width: WIDTH, height: HEAD + 8 + LINE * Math.min(table.columns.length, LINES_MAX + 1) },
    ]),
  );
  const links: Link[] = [...foreignKeys, ...graphKeys].filter(
    ({ source, target }) => boxes.has(source) && boxes.has(target),
  );
  const linked = new Set(links.flatMap(({ source, target }) => [source, target]));
  const graph = new graphlib.Graph().setGraph({ rankdir: "LR", ranksep: 100, nodesep: GAP });
  linked.forEach((oid) => graph.setNode(String(oid), boxes.get(oid)!));
  links.forEach(({ source, target }) => source !== target && graph.setEdge(String(source), String(target), {}));
  if (linked.size > 0) layout(graph);
  // The other tables fill columns below.
  const top = Math.max(0, ...[...linked].map((oid) => boxes.get(oid)!.y + boxes.get(oid)!.height / 2 + GAP));
  const bottoms = Array.from({ length: Math.max(3, Math.ceil(Math.sqrt(tables.length))) }, () => top);
  for (const box of [...boxes.values()].filter(({ table }) => !linked.has(table.oid))) {
    const column = bottoms.indexOf(Math.min(...bottoms));
    Object.assign(box, { x: WIDTH / 2 + column * (WIDTH + GAP), y: bottoms[column]! + box.height / 2 });
    bottoms[column]! += box.height + GAP;
  }
  const anchor = (oid: number, column: number, side: number) => {
    const { table, x, y, height } = boxes.get(oid)!;
    const line = Math.min(
      LINES_MAX,
      table.columns.findIndex(({ number }) => number === column),
    );
    return [x + (side * WIDTH) / 2, y - height / 2 + HEAD + 4 + LINE * (line + 0.5)] as const;
  };
  const paths = links.map(({ source, target, from, to, isGraph }) => {
    const side = source === target ? 1 : -1;
    const [[x1, y1], [x2, y2]] = [anchor(source, from, 1), anchor(target, to, side)];
    return {
      isGraph,
      d: `M${x1} ${y1}C${x1 + 50} ${y1} ${x2 + 50 * side} ${y2} ${x2} ${y2}m${7 * side} -4l${-7 * side} 4l${7 * side} 4`,
    };
  });
  const all = [...boxes.values()];
  return {
    paths,
    boxes: all,
    box: boxAround(
      all.flatMap(({ x, y, height }) => [-0.5, 0.5].map((side) => [x + side * WIDTH, y + side * height] as const)),
    ),
  };
}

export default function Diagram({ catalog }: { catalog: Catalog }) {
  const keys = useRecords<Link>({
    sql: `SELECT conrelid AS source, confrelid AS target, conkey[1] AS "from", confkey[1] AS "to" FROM pg_constraint WHERE contype = 'f'`,
  });
  const { boxes, paths, box } = useMemo(() => arrange(catalog, keys.data ?? []), [catalog, keys.data]);
  return (
    <Loaded query={keys}>
      {() => (
        <Viewport label="Diagram of the keys" box={box} fitScaleMax={1.1}>
          {({ transform }) => (
            <svg className="diagram">
              <g transform={transform.toString()}>
                {paths.map(({ d, isGraph }, at) => (
                  <path key={at} d={d} data-graph={isGraph}>
                    <title>{isGraph ? "Key of a property graph" : "Foreign key"}</title>
                  </path>
                ))}
                {boxes.map(({ table, x, y, height }) => (
                  <a key={table.oid} href={href("schema", { table: table.sql })} aria-label={table.label}>
                    <g transform={`translate(${x - WIDTH / 2} ${y - height / 2})`}>
                      <rect width={WIDTH} height={height} rx={8} />
                      <line x2={WIDTH} y1={HEAD} y2={HEAD} />
                      <text className="name" x={12} y={22}>
                        {cut(table.label, 26)}
                      </text>
                      {table.columns.slice(0, LINES_MAX).map(({ name, type }, at) => (
                        <g key={name} transform={`translate(0 ${HEAD + 19 + LINE * at})`}>
                          <text x={12} className={table.key.includes(name) ? "key" : undefined}>
                            {cut(name, 18)}
                          </text>
                          <text x={WIDTH - 12} className="type">
                            {cut(type, 14)}
                          </text>
                        </g>
                      ))}
                      {table.columns.length > LINES_MAX && (
                        <text className="type" x={WIDTH - 12} y={height - 11}>
                          {table.columns.length - LINES_MAX} more
                        </text>
                      )}
                    </g>
                  </a>
                ))}
              </g>
            </svg>
          )}
        </Viewport>
      )}
    </Loaded>
  );
}
