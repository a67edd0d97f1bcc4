"""The graph algorithms against the answers of LDBC Graphalytics and against NetworkX.

1. Graphalytics: every validation graph of BFS, WCC, SSSP, PageRank, CDLP and LCC. Undirected graphs are stored once with
   each edge in both directions, and once with one row for each edge.
2. The dependencies of the atlas data set, with text keys. Louvain's modularity must be within 2 % of NetworkX's.
3. Random graphs with loops, parallel edges, dangling and NULL keys, on several engines and with several types of keys:
   as they are, inside a transaction that has changed them, and under row policies. All servers must give identical rows.
4. Limits: a timeout, a cancellation, and a graph that does not fit into the statement's memory.
"""

import argparse
import collections
import math
import os
import random
import shutil
import sys
import tempfile
import threading
import time
import uuid
from pathlib import Path

import networkx as nx
import psycopg
import pyarrow.parquet as pq

from testbed import outside_data
from testbed.server import Server

KEY_TYPES = {
    "int": lambda n: n - 5,
    "bigint": lambda n: (n - 5) * 10**15,
    "text": lambda n: f"v'{n}é",
    "uuid": lambda n: uuid.UUID(int=n * 7919**7),
}
ENGINES = ["document_strict", "columnar", "kv"]
UNREACHED = {"9223372036854775807", "Infinity"}


def lines(path):
    return [line.split() for line in path.read_text().splitlines() if line.strip()]


def first_of(groups):
    """Each vertex with the smallest key of its group."""
    return {vertex: least for group in groups for least in [min(group)] for vertex in group}


def simple(graph, kind):
    """A multigraph without its loops, and with the lightest of parallel edges."""
    out = kind()
    out.add_nodes_from(graph)
    for a, b, weight in graph.edges(data="w"):
        if a != b and weight < out.get_edge_data(a, b, {"w": math.inf})["w"]:
            out.add_edge(a, b, w=weight)
    return out


def undirected(graph):
    out = nx.MultiGraph()
    out.add_nodes_from(graph)
    out.add_edges_from(graph.edges(data=True))
    return out


def propagated(graph, iterations):
    labels = {vertex: vertex for vertex in graph}
    for _ in range(iterations):
        counts = {v: collections.Counter(labels[other] for _, other in graph.edges(v)) for v in graph}
        labels = {
            v: min(seen, key=lambda label: (-seen[label], label), default=labels[v]) for v, seen in counts.items()
        }
    return labels


class Run:
    def __init__(self, options):
        self.options, self.passed, self.failed = options, 0, 0
        self.answers = {}

    def connect(self):
        return psycopg.connect(self.server.url(), autocommit=True, sslmode="disable")

    def check(self, is_right, what):
        self.passed += bool(is_right)
        self.failed += not is_right
        if not is_right:
            print(f"{self.case}: {what}"[:600])

    def ask(self, call, column, *parameters):
        """Key and value. Every server must return exactly what the first one has returned."""
        rows = self.db.execute(f"SELECT key, {column} FROM {call} ORDER BY key", parameters or None).fetchall()
        first = self.answers.setdefault((self.case, call, column, repr(parameters)), rows)
        if first is not rows:
            self.check(first == rows, f"{call} depends on the server")
        if len(dict(rows)) != len(rows):
            self.check(False, f"{call} repeats a key")
        return dict(rows)

    def compare(self, call, column, wanted, *parameters, tolerance=1e-9):
        got = self.ask(call, column, *parameters)
        same = lambda a, b: math.isclose(a, b, rel_tol=tolerance, abs_tol=1e-11) if isinstance(a, float) else a == b
        wrong = [
            k for k in got.keys() | wanted.keys() if k not in got or k not in wanted or not same(got[k], wanted[k])
        ]
        self.check(not wrong, f"{column} of {call}: {[(k, got.get(k), wanted.get(k)) for k in wrong[:3]]}")

    def create(self, key_type, vertices, edges, engine=ENGINES[0]):
        """The graph g. An edge is a source, a destination and a weight."""
        self.db.execute("DROP TABLE IF EXISTS v, e CASCADE")
        self.db.execute(f"CREATE TABLE v (id {key_type} PRIMARY KEY, n int) WITH (engine = '{engine}')")
        self.db.execute(
            f"CREATE TABLE e (n int PRIMARY KEY, a {key_type}, b {key_type}, w float8) WITH (engine = '{engine}')"
        )
        for table, rows in [
            ("v", [(key, n) for n, key in enumerate(vertices)]),
            ("e", [(n, *e) for n, e in enumerate(edges)]),
        ]:
            with self.db.cursor().copy(f"COPY {table} FROM STDIN") as copy:
                for row in rows:
                    copy.write_row(row)
        self.db.execute(
            "CREATE PROPERTY GRAPH g VERTEX TABLES (v) EDGE TABLES (e SOURCE KEY (a) REFERENCES v DESTINATION KEY (b) REFERENCES v)"
            + (" WITH (indexes = false)" if len(edges) > 1000 else "")
        )

    def graphalytics(self):
        folder = outside_data.find(
            self.options.data, "suites/graphalytics", "get the validation graphs of github.com/ldbc/ldbc_graphalytics"
        )
        if not folder:
            return
        for kind in ["dir", "undir"]:
            example = folder / f"example/example-{kind}ected"
            answers = {name: Path(f"{example}-{name.upper()}") for name in ["bfs", "wcc", "sssp", "pr", "cdlp", "lcc"]}
            self.validate(example, kind, answers, source={"dir": 1, "undir": 2}[kind], iterations=2)
            for name in answers:
                iterations = {"dir": 14, "undir": 26}[kind] if name == "pr" else 5
                self.validate(
                    folder / name / f"{kind}-input", kind, {name: folder / name / f"{kind}-output"}, 1, iterations
                )

    def validate(self, stem, kind, answers, source, iterations):
        if Path(f"{stem}.e").exists():
            vertices = {int(line[0]) for line in lines(Path(f"{stem}.v"))}
            edges = {(int(a), int(b), float(w)) for a, b, w in lines(Path(f"{stem}.e"))}
        else:
            vertices = {int(vertex) for line in lines(stem) for vertex in line}
            edges = {(int(line[0]), int(b), 1.0) for line in lines(stem) for b in line[1:]}
        forms = {"out": edges}
        if kind == "undir":
            both = edges | {(b, a, w) for a, b, w in edges}
            forms = {"out": both, "both": {(a, b, w) for a, b, w in both if a < b}}
        for direction, rows in forms.items():
            self.case, way = f"{stem.parent.name}/{stem.name} {direction}", f"direction => '{direction}'"
            self.create("bigint", sorted(vertices), sorted(rows))
            calls = {
                "bfs": (f"bfs('g', {source}, {way})", "depth", int),
                "wcc": ("wcc('g')", "component", int),
                "sssp": (f"sssp('g', {source}, weight => 'w', {way})", "distance", float),
                "pr": (f"pagerank('g', iterations => {iterations}, tolerance => 0, {way})", "rank", float),
                "cdlp": (f"label_propagation('g', iterations => {iterations})", "community", int),
                "lcc": (f"lcc('g', {way})", "coefficient", float),
            }
            for name, path in answers.items():
                call, column, parse = calls[name]
                wanted = {int(key): parse(value) for key, value in lines(path) if value not in UNREACHED}
                # The tolerance is that of the benchmark's own validation.
                self.compare(call, column, wanted, tolerance=1e-4)

    def ranks(self, graph, weight, sources=None, damping=0.85):
        jumps = sources and {vertex: int(vertex in sources) for vertex in graph}
        return nx.pagerank(graph, damping, jumps, max_iter=1000, tol=1e-15, nstart=jumps, weight=weight)

    def all_algorithms(self, graph, sources, directions):
        both, compare = undirected(graph), self.compare
        plain = simple(graph, nx.Graph)
        compare("wcc('g')", "component", first_of(nx.weakly_connected_components(graph)))
        compare("scc('g')", "component", first_of(nx.strongly_connected_components(graph)))
        compare("triangles('g')", "triangles", nx.triangles(plain))
        compare("lcc('g', direction => 'both')", "coefficient", nx.clustering(plain))
        compare("kcore('g')", "core", nx.core_number(plain))
        compare("label_propagation('g', iterations => 4)", "community", propagated(both, 4))
        for column in ["in_degree", "out_degree", "degree"]:
            compare("degree('g')", column, dict(getattr(graph, column)))
        for direction in directions:
            followed = {"out": graph, "in": graph.reverse(), "both": both}[direction]
            lightest = simple(followed, nx.Graph if direction == "both" else nx.DiGraph)
            way = f"direction => '{direction}'"
            layers = nx.bfs_layers(followed, sources)
            depths = {vertex: depth for depth, layer in enumerate(layers) for vertex in layer}
            compare(f"bfs('g', sources => %s, {way})", "depth", depths, sources)
            compare(
                f"bfs('g', %s, {way}, max_depth => 2)",
                "depth",
                nx.single_source_shortest_path_length(followed, sources[0], 2),
                sources[0],
            )
            distances = nx.multi_source_dijkstra_path_length(lightest, sources, weight="w")
            call = f"sssp('g', sources => %s, weight => 'w', {way})"
            compare(call, "distance", distances, sources)
            is_parent = lambda v, p: v in sources if p is None else distances[p] + lightest[p][v]["w"] == distances[v]
            self.check(
                all(is_parent(*pair) for pair in self.ask(call, "parent", sources).items()), f"parents of {call}"
            )
            for weight in [None, "w"]:
                options = way + (", weight => 'w'" if weight else "")
                exact = f"{options}, tolerance => 1e-14"
                compare(f"pagerank('g', {exact})", "rank", self.ranks(followed, weight), tolerance=1e-6)
                compare(
                    f"pagerank('g', sources => %s, damping => 0.7, {exact})",
                    "rank",
                    self.ranks(followed, weight, sources, 0.7),
                    sources,
                    tolerance=1e-6,
                )
                compare(f"closeness('g', {options})", "centrality", nx.closeness_centrality(lightest, distance=weight))
                if len(graph) > self.options.betweenness_vertices:
                    continue
                normalized = weight is None
                compare(
                    f"betweenness('g', {options}, normalized => {normalized})",
                    "centrality",
                    nx.betweenness_centrality(lightest, None, normalized, weight),
                )
        self.ask("louvain('g', weight => 'w')", "community")

    def atlas(self, count):
        table = pq.read_table(outside_data.atlas_file(self.options.data, "depends")).to_pylist()[:count]
        weights = {"depends": 1.0, "recommends": 2.0, "suggests": 4.0}
        edges = [(row["from_name"], row["to_name"], weights[row["kind"]]) for row in table]
        graph = nx.MultiDiGraph()
        graph.add_weighted_edges_from(edges, "w")
        self.case = f"atlas, {len(edges)} edges"
        self.create("text", list(graph), edges)
        sources = sorted(graph, key=lambda vertex: (-graph.out_degree(vertex), vertex))[:3]
        self.all_algorithms(graph, sources, self.options.atlas_directions.split(","))
        both = undirected(graph)
        for weight, call in [(None, "louvain('g')"), ("w", "louvain('g', weight => 'w')")]:
            groups = collections.defaultdict(set)
            for vertex, community in self.ask(call, "community").items():
                groups[community].add(vertex)
            own = nx.community.modularity(both, groups.values(), weight)
            theirs = nx.community.modularity(both, nx.community.louvain_communities(both, weight, seed=1), weight)
            print(f"{call} on {len(graph)} vertices: modularity {own:.4f}, NetworkX {theirs:.4f}")
            self.check(own >= 0.98 * theirs, f"the modularity of {call}")

    def random_graph(self, seed):
        draw = random.Random(seed)
        key_type = list(KEY_TYPES)[seed % len(KEY_TYPES)]
        key, count = KEY_TYPES[key_type], draw.randint(3, 40)
        vertices = [key(n) for n in draw.sample(range(count + 3), count)]
        end = lambda: None if draw.random() < 0.02 else key(int((count + 3) * draw.random() ** 1.5))
        edges = [(end(), end(), draw.randint(1, 8) / 2) for _ in range(draw.randint(0, 4 * count))]
        self.create(key_type, vertices, edges, ENGINES[seed // 2 % len(ENGINES)])
        state = ["committed", "in a transaction", "under policies"][seed % 3]
        self.case = f"seed {seed}, {state}"
        with self.db.transaction(force_rollback=True):
            if state != "committed":
                vertices = [vertex for n, vertex in enumerate(vertices) if n % 5 != 4]
                edges = [edge for n, edge in enumerate(edges) if n % 7 != 6]
            if state == "in a transaction":
                edges.append((vertices[0], vertices[1], 0.5))
                self.db.execute("DELETE FROM v WHERE mod(n, 5) = 4; DELETE FROM e WHERE mod(n, 7) = 6")
                self.db.execute("INSERT INTO e VALUES (-1, %s, %s, %s)", edges[-1])
            if state == "under policies":
                self.db.execute("CREATE ROLE reader; GRANT SELECT ON v, e TO reader")
                for table, condition in [
                    ("v", "mod(n, 5) <> 4"),
                    ("e", "n NOT IN (SELECT generate_series(6, 999, 7))"),
                ]:
                    self.db.execute(
                        f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON {table} USING ({condition})"
                    )
                self.db.execute("SET LOCAL ROLE reader")
            graph = nx.MultiDiGraph()
            graph.add_nodes_from(vertices)
            graph.add_weighted_edges_from([edge for edge in edges if edge[0] in vertices and edge[1] in vertices], "w")
            self.all_algorithms(graph, draw.sample(vertices, 2), [draw.choice(["out", "in", "both"])])

    def fails(self, code, sql):
        started = time.monotonic()
        try:
            self.db.execute(sql)
            self.check(False, f"{sql} has succeeded")
        except psycopg.Error as error:
            self.check(error.sqlstate == code and time.monotonic() - started < 300, f"{sql}: {error.sqlstate} {error}")

    def limits(self):
        self.case = "limits"
        self.create("int", range(3), [(0, 1, 1), (1, 2, 1), (2, 0, 1)])
        endless = "SELECT * FROM pagerank('g', iterations => 1000000000000000, tolerance => 0)"
        self.db.execute("SET statement_timeout = 100")
        self.fails("57014", endless)
        self.db.execute("RESET statement_timeout")
        threading.Timer(0.2, self.db.cancel).start()
        self.fails("57014", endless)
        before = self.server.cpu_seconds()
        time.sleep(0.3)
        self.check(self.server.cpu_seconds() - before < 0.1, "a cancelled algorithm goes on")
        self.db.execute("CREATE VIEW many AS SELECT 0 AS a, 1 AS b, 1::float8 AS w FROM generate_series(1, 1000000000)")
        self.db.execute(
            "CREATE PROPERTY GRAPH large VERTEX TABLES (v)"
            " EDGE TABLES (many KEY (a) SOURCE KEY (a) REFERENCES v DESTINATION KEY (b) REFERENCES v)"
        )
        self.fails("53200", "SELECT * FROM pagerank('large', weight => 'w')")
        self.compare("wcc('g')", "component", {0: 0, 1: 0, 2: 0})

    def on_server(self, cores, steps, extra=()):
        folder = tempfile.mkdtemp(prefix="ndb-graph-")
        self.server = Server(self.options.ndb, f"{folder}/data", cores, extra)
        try:
            with self.connect() as self.db:
                for step in steps:
                    started = time.monotonic()
                    step()
                    if self.options.times:
                        print(f"{self.case}: {time.monotonic() - started:.1f} s")
        finally:
            self.server.kill()
            shutil.rmtree(folder, ignore_errors=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--data", default=os.environ.get("NODEDB_TEST_DATA"))
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--graphs", type=int, default=120, help="random graphs for each server")
    parser.add_argument("--cores", default="1,2,4", help="one server for each; the first also gets the data sets")
    parser.add_argument(
        "--atlas-edges", default="2000,30000", help="a graph of the first so many edges, for each number"
    )
    parser.add_argument(
        "--betweenness-vertices",
        type=int,
        default=3000,
        help="larger graphs get no betweenness:\nNetworkX needs many minutes for the whole atlas",
    )
    parser.add_argument("--atlas-directions", default="out", help="of out, in and both")
    parser.add_argument("--times", action="store_true", help="print the time of each step")
    run = Run(options := parser.parse_args())
    graphs = [lambda seed=seed: run.random_graph(seed) for seed in range(options.seed, options.seed + options.graphs)]
    atlases = [lambda count=count: run.atlas(int(count)) for count in options.atlas_edges.split(",")]
    for at, cores in enumerate(options.cores.split(",")):
        run.on_server(cores, graphs + ([] if at else [run.graphalytics, *atlases]))
    run.on_server(1, [run.limits], ["--memory", "64MB"])
    print(f"algorithms: {run.passed} passed {run.failed} failed")
    sys.exit(1 if run.failed else 0)


if __name__ == "__main__":
    main()
