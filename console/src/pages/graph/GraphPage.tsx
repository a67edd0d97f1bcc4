// The Graph page: starts at a vertex of a property graph, and adds neighbours on request.

import { keepPreviousData, useMutation, useQuery } from "@tanstack/react-query";
import { Waypoints } from "lucide-react";
import { useMemo, useState } from "react";
import { useCatalog } from "../../api/catalog";
import { count, plural } from "../../format";
import { go, useRoute } from "../../shell/route";
import { hueAt } from "../../shell/theme";
import type { Graph } from "../../sql/graph";
import { kindOf, valueSummary } from "../../sql/values";
import { Badge, Button, Choice, PageHead } from "../../ui/controls";
import Network, { type Edge } from "../../ui/Network";
import { Empty, ErrorNote, Loaded } from "../../ui/states";
import { countNeighbours, findVertices, NEIGHBOURS_MAX, neighboursOf, propertiesOf, type Found } from "./neighbours";
import "./graph.css";

const VERTICES_MAX = 500;

/** `offset` is that of the next neighbours: 0 before the first expansion, and `null` when all are shown. */
type Shown = Found & { offset: number | null };

export default function GraphPage() {
  const catalog = useCatalog();
  const name = useRoute().params.get("graph");
  const graphs = catalog.data?.graphs ?? [];
  const graph = graphs.find((graph) => graph.name === name) ?? graphs[0];
  return (
    <>
      <PageHead title="Graph">
        {graph && (
          <Choice
            label="named"
            options={graphs.map(({ name }) => name)}
            value={graphs.indexOf(graph)}
            onChange={(at) => go("graph", { graph: graphs[at]!.name })}
          />
        )}
      </PageHead>
      <Loaded query={catalog}>
        {() =>
          graph ? (
            <Explorer key={graph.name} graph={graph} />
          ) : (
            <Empty
              icon={Waypoints}
              title="There is no property graph that you can read"
              example={
                "CREATE PROPERTY GRAPH social VERTEX TABLES (people)\n  EDGE TABLES (knows SOURCE KEY (a) REFERENCES people (id)\n    DESTINATION KEY (b) REFERENCES people (id))"
              }
            >
              A graph is a definition over ordinary tables.
            </Empty>
          )
        }
      </Loaded>
    </>
  );
}

function Explorer({ graph }: { graph: Graph }) {
  const [text, setText] = useState("");
  const [shown, setShown] = useState({ vertices: new Map<string, Shown>(), edges: new Map<string, Edge>() });
  const [selectedId, setSelectedId] = useState<string>();
  const selected = shown.vertices.get(selectedId ?? "");
  const starts = useQuery({
    queryKey: ["vertices", graph.name, text],
    queryFn: () => findVertices(graph, text),
    placeholderData: keepPreviousData,
  });
  const properties = useQuery({
    queryKey: ["vertex", graph.name, selectedId],
    queryFn: () => propertiesOf(selected!),
    enabled: !!selected,
  });
  const degree = useQuery({
    queryKey: ["degree", graph.name, selectedId],
    queryFn: () => countNeighbours(graph, selected!),
    enabled: !!selected,
  }).data;
  const joined = new Set(
    [...shown.edges.values()].flatMap(({ source, target }) =>
      source === selectedId ? [target] : target === selectedId ? [source] : [],
    ),
  );
  const expansion = useMutation({
    mutationFn: (vertex: Shown) => neighboursOf(graph, vertex, vertex.offset!),
    onSuccess({ neighbours, hasMore }, vertex) {
      setSelectedId(vertex.id);
      setShown((old) => {
        const [vertices, edges] = [new Map(old.vertices), new Map(old.edges)];
        vertices.set(vertex.id, { ...vertex, offset: hasMore ? vertex.offset! + NEIGHBOURS_MAX : null });
        for (const { vertex, edge } of neighbours) {
          if (!vertices.has(vertex.id)) vertices.set(vertex.id, { ...vertex, offset: 0 });
          edges.set(JSON.stringify(edge), edge);
        }
        return { vertices, edges };
      });
    },
  });
  const isFull = shown.vertices.size >= VERTICES_MAX;
  const expand = (vertex: Shown) => vertex.offset !== null && !isFull && expansion.mutate(vertex);
  const picture = useMemo(
    () => ({
      edges: [...shown.edges.values()],
      vertices: [...shown.vertices.values()].map(({ id, label, of, offset }) => ({
        id,
        label,
        isFilled: offset !== 0,
        hue: hueAt(graph.vertices.findIndex(({ alias }) => alias === of.alias)),
      })),
    }),
    [shown, graph],
  );

  return (
    <>
      <div className="toolbar">
        <input
          type="search"
          aria-label="Find a vertex"
          placeholder="Find a vertex"
          value={text}
          onChange={(event) => setText(event.target.value)}
        />
        <div className="starts">
          {starts.data?.map((vertex) => (
            <Button key={vertex.id} isSmall onClick={() => expand({ ...vertex, offset: 0 })}>
              <span className="ellipsis">{vertex.label}</span>
            </Button>
          ))}
          {starts.data?.length === 0 && <span className="muted">No vertex has such a name.</span>}
        </div>
        {shown.vertices.size > 0 && (
          <Button variant="ghost" onClick={() => setShown({ vertices: new Map(), edges: new Map() })}>
            Clear
          </Button>
        )}
      </div>
      <ErrorNote error={starts.error ?? expansion.error} />
      {shown.vertices.size === 0 ? (
        <Empty icon={Waypoints} title="Choose a vertex to start at">
          Then double-click a vertex, or press Enter on it, to add its neighbours.
        </Empty>
      ) : (
        <div className="split">
          <Network
            {...picture}
            selected={selectedId}
            onSelect={setSelectedId}
            onOpen={(id) => expand(shown.vertices.get(id)!)}
          />
          {selected && (
            <aside className="vertex stack" tabIndex={0} aria-label="Selected vertex">
              <small className="muted" role="status">
                {plural(picture.vertices.length, "vertex", "vertices")}, {plural(picture.edges.length, "edge")}
                {isFull && ". Clear the picture to go on."}
              </small>
              <div className="row">
                <h2 className="ellipsis">{selected.label}</h2>
                <Badge>{selected.of.alias}</Badge>
              </div>
              {degree !== undefined && (
                <p>
                  Showing {count(joined.size)} of {plural(degree, "neighbour")}
                </p>
              )}
              <Button
                variant="primary"
                disabled={selected.offset === null || isFull}
                isBusy={expansion.isPending}
                onClick={() => expand(selected)}
              >
                {selected.offset === null ? "All neighbours are shown" : selected.offset ? "More neighbours" : "Expand"}
              </Button>
              <Loaded query={properties}>
                {({ columns, rows }) => (
                  <dl className="properties">
                    {columns.map(({ name, type }, at) => (
                      <div key={name}>
                        <dt>{name}</dt>
                        <dd>{valueSummary(rows[0]?.[at], kindOf(type))}</dd>
                      </div>
                    ))}
                  </dl>
                )}
              </Loaded>
            </aside>
          )}
        </div>
      )}
    </>
  );
}
