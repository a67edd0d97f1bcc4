"""Random GRAPH_TABLE patterns over random graphs, against PostgreSQL and networkx.

The graph has vertices with integer, text and composite keys, and edges with and without keys and foreign keys. It has
loops, parallel edges, and edges to missing vertices. PostgreSQL answers a pattern as joins of recursive queries. networkx
answers the selectors of walks, also on larger graphs. Where a selector may choose any path, the path is validated.

Patterns run as the owner and under row policies, and in a transaction that has its own writes and an old snapshot.
"""

import argparse
import collections
import functools
import math
import os
import random
import re
import shutil
import sys
import tempfile
from dataclasses import dataclass, field

import networkx
import psycopg

from testbed.server import Server

# The columns of each vertex table's key, and the vertex tables of each edge table.
VERTICES = {"p": ["pid"], "t": ["tid"], "c": ["cx", "cy"]}
EDGES = {"pp": "pp", "safe": "pp", "pt": "pt", "tp": "tp", "tt": "tt", "pc": "pc", "cp": "cp"}
KEYLESS = ["tp", "tt"]
SHARED_LABELS = {"plain": ["p", "t"], "inside": ["pp", "safe", "tt"]}
TYPES = {"pid": "int", "tid": "text", "cx": "numeric(10, 0)", "cy": "text"}
# Patterns with more rows are drawn again.
ROWS_MAX = 1500
# Integers that can be parameters: compared with a property, or a bound of a quantifier.
PARAMETERS = re.compile(r"(\.\w+ [=<>]+ |\{\d,|\{)(\d+)(?! -)")


def labels_of(table):
    return [table, *(label for label, tables in SHARED_LABELS.items() if table in tables)]


def ends_of(table, prefix):
    return [f"{prefix}{column}" for column in VERTICES[EDGES[table][prefix == "d"]]]


def schema(reader, engine, is_sharded=False):
    """The tables of both servers. `is_sharded` places the edges by their source."""
    for table, key in VERTICES.items():
        columns = ", ".join(f"{column} {TYPES[column]}" for column in key)
        yield f"CREATE TABLE {table} (uid int, n int, {columns}, PRIMARY KEY ({', '.join(key)})){engine}"
    for table in EDGES:
        types = TYPES | {"pid": {"safe": "int REFERENCES p", "pp": "bigint"}.get(table, "int"), "cx": "numeric"}
        columns = ", ".join(f"{column} {types[column[1:]]}" for prefix in "sd" for column in ends_of(table, prefix))
        key = "" if table in KEYLESS else "UNIQUE NOT NULL" if is_sharded else "PRIMARY KEY"
        yield f"CREATE TABLE {table} (eid int {key}, w int, {columns}){engine}"
        if is_sharded:
            yield f"ALTER TABLE {table} SET (shard_by = '{', '.join(ends_of(table, 's'))}')"
    for table in [*VERTICES, *EDGES]:
        yield f"GRANT ALL ON {table} TO {reader}"
        yield f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY"
        seen = (
            "eid % 7 <> 0"
            if table in EDGES
            else "uid NOT IN (SELECT generate_series(0, 9000, 6))"
            if table == "t"
            else "uid % 6 <> 0"
        )
        yield f"CREATE POLICY seen ON {table} USING ({seen})"


def property_graph():
    def labels(table, properties):
        shared = "uid, n" if table in VERTICES else "eid, w"
        return " ".join(
            f"LABEL {label} PROPERTIES ({properties if label == table else shared})" for label in labels_of(table)
        )

    def end(table, prefix):
        vertex = EDGES[table][prefix == "d"]
        return f"KEY ({', '.join(ends_of(table, prefix))}) REFERENCES {vertex} ({', '.join(VERTICES[vertex])})"

    vertices = [f"{table} {labels(table, ', '.join(['uid', 'n', *key]))}" for table, key in VERTICES.items()]
    edges = [
        f"{table} {'' if table in KEYLESS else 'KEY (eid)'} "
        f"SOURCE {end(table, 's')} DESTINATION {end(table, 'd')} {labels(table, 'eid, w')}"
        for table in EDGES
    ]
    return f"CREATE PROPERTY GRAPH g VERTEX TABLES ({', '.join(vertices)}) EDGE TABLES ({', '.join(edges)})"


def reference_views(reader):
    """All visible vertices, and the edges between them. `shown` is the key as paths show it."""

    def shown(columns):
        return f"{columns[0]}::text" if len(columns) == 1 else f"ROW({', '.join(columns)})::text"

    def vertex(table, key):
        columns = ", ".join(f"{column if column in key else 'NULL'}::{of} AS {column}" for column, of in TYPES.items())
        return f"SELECT uid, n, {columns}, {shown(key)} AS shown, ARRAY{labels_of(table)} AS labels FROM {table}"

    def edge(table):
        joins = "".join(
            f" JOIN {vertex} {prefix} ON ({', '.join(ends_of(table, prefix))}) = ({', '.join(f'{prefix}.{c}' for c in VERTICES[vertex])})"
            for prefix, vertex in zip("sd", EDGES[table])
        )
        key = ends_of(table, "s") + ends_of(table, "d") if table in KEYLESS else ["eid"]
        return f"SELECT eid, w, s.uid AS s, d.uid AS d, {shown(key)} AS shown, ARRAY{labels_of(table)} AS labels FROM {table}{joins}"

    yield "CREATE VIEW vertex WITH (security_invoker) AS " + " UNION ALL ".join(
        vertex(*item) for item in VERTICES.items()
    )
    yield "CREATE VIEW edge WITH (security_invoker) AS " + " UNION ALL ".join(map(edge, EDGES))
    yield f"GRANT SELECT ON vertex, edge TO {reader}"


class Rows:
    """Draws the rows of a graph with about `size` vertices in each table."""

    def __init__(self, draw, size):
        self.draw, self.size, self.edges = draw, size, 0

    def key(self, table, number):
        return {"p": f"{number}", "t": f"'v{number}'", "c": f"{number // 2}, 'k{number % 2}'"}[table]

    def vertices(self):
        for at, table in enumerate(VERTICES):
            rows = [
                f"({3 * number + at}, {self.draw.choice([0, 1, 2, 3, 'NULL'])}, {self.key(table, number)})"
                for number in range(self.size)
            ]
            yield f"INSERT INTO {table} VALUES {', '.join(rows)}"

    def end(self, table, vertex):
        """Some keys are NULL or have no vertex, and low keys have more edges."""
        if self.draw.random() < 0.03:
            return ", ".join(["NULL"] * len(VERTICES[vertex]))
        number = min(self.draw.randrange(self.size + 1), self.draw.randrange(2 * self.size))
        return self.key(vertex, number % self.size if table == "safe" else number)

    def more_edges(self, share):
        for table, ends in EDGES.items():
            rows = []
            for _ in range(max(1, round(self.size * share * (1.3 if ends[0] == ends[1] else 0.5)))):
                self.edges += 1
                rows.append(
                    f"({self.edges}, {self.draw.randrange(6)}, {self.end(table, ends[0])}, {self.end(table, ends[1])})"
                )
            yield f"INSERT INTO {table} VALUES {', '.join(rows)}"

    def changes(self):
        yield f"DELETE FROM t WHERE uid % 5 = {self.draw.randrange(5)}"
        yield f"DELETE FROM pp WHERE eid % 4 = {self.draw.randrange(4)}"
        yield f"UPDATE safe SET spid = dpid, dpid = spid WHERE eid % 3 = {self.draw.randrange(3)}"
        yield f"INSERT INTO p VALUES ({3 * self.size}, 1, {self.size})"
        yield from self.more_edges(0.15)


@dataclass
class Element:
    name: str
    labels: list
    # Conditions with {} for the variable.
    conditions: list = field(default_factory=list)

    def text(self):
        condition = " AND ".join(c.format(self.name) for c in self.conditions)
        return (
            self.name
            + (f" IS {' | '.join(self.labels)}" if self.labels else "")
            + (f" WHERE {condition}" if condition else "")
        )

    def test(self, alias):
        labels = [f"{alias}.labels && ARRAY{self.labels}"] if self.labels else []
        return " AND ".join(labels + [c.format(alias) for c in self.conditions]) or "true"


@dataclass
class Hop:
    edge: Element
    arrow: str
    # None, or the least and the most edges; the most may be None.
    bounds: tuple | None
    is_abbreviated: bool = False

    def text(self, draw, cost):
        before, after = {"->": ("-", "->"), "<-": ("<-", "-"), "-": draw.choice([("-", "-"), ("<-", "->")])}[self.arrow]
        text = self.arrow if self.is_abbreviated else f"{before}[{self.edge.text()}{cost}]{after}"
        if not self.bounds:
            return text
        low, high = self.bounds
        short = {(0, None): "*", (1, None): "+", (low, low): f"{{{low}}}", (0, high or -1): f"{{,{high}}}"}.get(
            self.bounds
        )
        return text + (short if short and draw.random() < 0.7 else f"{{{low},{'' if high is None else high}}}")

    def steps(self):
        """The edges from left to right. A loop matches an undirected pattern once."""
        forward = f"SELECT eid, w, shown, s AS l, d AS r FROM es e WHERE {self.edge.test('e')}"
        backward = f"SELECT eid, w, shown, d AS l, s AS r FROM es e WHERE {self.edge.test('e')}"
        return {"->": forward, "<-": backward, "-": f"{forward} UNION ALL {backward} AND s <> d"}[self.arrow]

    def paths(self, name, mode):
        """A WITH query of this hop's paths: their ends, vertices, edges and cost."""
        low, high = self.bounds or (1, 1)
        guard = {"WALK": "true", "TRAIL": "eid <> ALL (ids)", "ACYCLIC": "s.r <> h.l AND s.r <> ALL (uids)"}[mode]
        return (
            f"{name}_all (l, r, uids, ids, keys, edge_keys, cost) AS ("
            "SELECT uid, uid, '{}'::int[], '{}'::int[], '{}'::text[], '{}'::text[], 0 FROM vs UNION ALL "
            "SELECT h.l, s.r, uids || s.r, ids || eid, keys || v.shown, edge_keys || s.shown, cost + w "
            f"FROM {name}_all h JOIN ({self.steps()}) s ON s.l = h.r JOIN vs v ON v.uid = s.r "
            f"WHERE {guard} AND cardinality(ids) < {99 if high is None else high}), "
            f"{name} AS MATERIALIZED (SELECT * FROM {name}_all WHERE cardinality(ids) >= {low})"
        )


@dataclass
class Path:
    name: str
    mode: str
    vertices: list
    hops: list
    selector: str = ""

    def text(self, draw):
        cost = f" COST {self.hops[0].edge.name}.w" if self.selector == "ANY CHEAPEST" else ""
        mode = "" if self.mode == "WALK" and draw.random() < 0.8 else self.mode
        rest = "".join(f"{hop.text(draw, cost)}({vertex.text()})" for hop, vertex in zip(self.hops, self.vertices[1:]))
        return f"{self.name} = {self.selector} {mode} ({self.vertices[0].text()}){rest}"


class Patterns:
    """Draws patterns. Most of them follow the tables, so that they have rows."""

    def __init__(self, draw, size):
        self.draw, self.size = draw, size
        self.tables, self.count = {}, 0

    def chance(self, probability):
        return self.draw.random() < probability

    def labels(self, table, others):
        return self.draw.choice(
            [[table], [table], [table], labels_of(table)[-1:], [table, self.draw.choice(list(others))], []]
        )

    def vertex(self, table, selective):
        draw, number = self.draw, self.draw.randrange(self.size)
        known = [name for name, own in self.tables.items() if own == table]
        if known and self.chance(0.15):
            return Element(draw.choice(known), [])
        name = f"v{len(self.tables)}"
        self.tables[name] = table
        key = {"p": f"{{}}.pid = {number}", "t": f"{{}}.tid = 'v{number}'", "c": f"{{}}.cx = {number // 2}"}[table]
        few = [
            key,
            key,
            f"{{}}.uid IN ({', '.join(str(draw.randrange(3 * self.size)) for _ in range(draw.choice([4, 30])))})",
        ]
        some = ["{}.n < 2", "{}.n IS NOT NULL", "{}.uid IN (SELECT uid FROM p WHERE n > 0)", "{}.uid % 2 = 0"]
        conditions = [draw.choice(few)] if self.chance(selective) else [draw.choice(some)] if self.chance(0.3) else []
        return Element(name, self.labels(table, VERTICES), conditions)

    def hop(self, left, bounds):
        """An edge pattern from a vertex table, and the table that it leads to."""
        arrow, self.count = self.draw.choice(["->", "->", "<-", "-"]), self.count + 1
        sides = {"->": [0], "<-": [1], "-": [0, 1]}[arrow]
        fitting = [(table, ends[1 - side]) for table, ends in EDGES.items() for side in sides if ends[side] == left]
        table, right = self.draw.choice(fitting + 2 * [pair for pair in fitting if pair[1] == left])
        conditions = [self.draw.choice(["{}.w > 0", "{}.w <> 2", "{}.eid % 5 <> 1"])] if self.chance(0.25) else []
        edge = Element(f"e{self.count}", self.labels(table, EDGES), conditions)
        return Hop(edge, arrow, bounds), right

    def bounds(self, is_endless):
        low = self.draw.choice([0, 1, 1, 1, 2, 3])
        return low, None if is_endless and self.chance(0.5) else max(low, self.draw.choice([1, 2, 3, 3, 4]))

    def path(self, name, hops, selector="", mode=None, selective=0.4):
        mode, table = mode or self.draw.choice(["WALK", "WALK", "TRAIL", "ACYCLIC"]), self.draw.choice("pppttc")
        shared = self.tables and self.chance(0.8) and self.draw.choice(list(self.tables))
        table = self.tables[shared] if shared else table
        path = Path(name, mode, [Element(shared, []) if shared else self.vertex(table, selective)], [], selector)
        for _ in range(hops):
            is_quantified = selector or self.chance(0.5)
            hop, table = self.hop(table, self.bounds(mode != "WALK" or selector) if is_quantified else None)
            # There are too many long trails.
            if (
                mode != "WALK"
                and hop.bounds
                and hop.bounds[1] is None
                and (hop.arrow == "-" or len(hop.edge.labels) != 1)
            ):
                hop.bounds = (hop.bounds[0], 4)
            hop.is_abbreviated = not (selector or hop.edge.labels or hop.edge.conditions) and self.chance(0.6)
            path.hops.append(hop)
            path.vertices.append(self.vertex(table, selective / 2))
        return path


START = "WITH RECURSIVE vs AS MATERIALIZED (SELECT * FROM vertex), es AS MATERIALIZED (SELECT * FROM edge)"


def reference_query(paths, condition, columns):
    """A pattern as joins. The paths of a hop have the name of its edge variable."""
    queries, tables, terms = [START], {}, [condition]
    for path in paths:
        for vertex in path.vertices:
            tables[vertex.name] = f"vs {vertex.name}"
            terms.append(vertex.test(vertex.name))
        for hop, left, right in zip(path.hops, path.vertices, path.vertices[1:]):
            name = tables[hop.edge.name] = hop.edge.name
            queries.append(hop.paths(name, path.mode))
            terms.append(f"{name}.l = {left.name}.uid AND {name}.r = {right.name}.uid")
        if path.mode != "WALK":
            items = (
                joined(path, "ids", "'{}'::int[]")
                if path.mode == "TRAIL"
                else joined(path, "uids", f"ARRAY[{path.vertices[0].name}.uid]")
            )
            terms.append(f"(SELECT count(*) = count(DISTINCT x) FROM unnest({items}) x)")
    return f"{', '.join(queries)} SELECT {columns} FROM {', '.join(tables.values())} WHERE {' AND '.join(terms)}"


def joined(path, array, first):
    return " || ".join([first, *(f"{hop.edge.name}.{array}" for hop in path.hops)])


def values_of(paths, tables):
    """What COLUMNS can show, for NodeDB and for PostgreSQL."""
    for name, table in tables.items():
        yield from [(f"{name}.{column}",) * 2 for column in ["uid", "n", *VERTICES[table][:1] * 3]]
    for path in paths:
        yield f"path_length({path.name})", f"cardinality({joined(path, 'ids', 'ARRAY[]::int[]')})"
        yield f"vertices({path.name})::text[]", joined(path, "keys", f"ARRAY[{path.vertices[0].name}.shown]")
        yield f"edges({path.name})::text[]", joined(path, "edge_keys", "ARRAY[]::text[]")
        for name, hop in ((hop.edge.name, hop) for hop in path.hops if not hop.is_abbreviated):
            yield (f"coalesce(sum({name}.w), 0)" if hop.bounds else f"{name}.w"), f"{name}.cost"
            yield (f"array_agg({name}.eid)" if hop.bounds else f"ARRAY[{name}.eid]"), f"nullif({name}.ids, '{{}}')"


# Queries around the matches, which have the columns `first` and `c0`. `o.x` is the column of an outer query.
OUTER = "generate_series(0, 9) o (x)"
FORMS = [
    *["SELECT * FROM {}"] * 4,
    *["SELECT DISTINCT * FROM {}"] * 2,
    "SELECT DISTINCT c0 FROM {}",
    "SELECT count(*), count(c0) FROM {}",
    "SELECT count(DISTINCT c0) FROM {}",
    "SELECT count(*) FROM (SELECT FROM {} LIMIT 7) few",
    "SELECT * FROM {} WHERE first < 4",
    "SELECT EXISTS (SELECT FROM {})",
    f"SELECT x FROM {OUTER} WHERE x IN (SELECT first FROM {{}})",
    f"SELECT x FROM {OUTER} WHERE NOT EXISTS (SELECT FROM {{}} WHERE first = x)",
    f"SELECT * FROM {OUTER} JOIN {{}} ON first = x",
]
LATERAL_FORMS = [
    f"SELECT * FROM {OUTER}, LATERAL {{}}",
    f"SELECT * FROM {OUTER} LEFT JOIN LATERAL {{}} ON true",
    f"SELECT x, (SELECT count(DISTINCT c0) FROM {{}}) FROM {OUTER}",
    f"SELECT x FROM {OUTER} WHERE EXISTS (SELECT FROM {{}})",
]


class Run:
    def __init__(self, options):
        self.options, self.draw = options, random.Random(options.seed)
        self.counts, self.failed = collections.Counter(), 0

    def both(self, statements):
        for sql in statements:
            self.db.execute(sql)
            self.reference.execute(sql)

    def ask(self, sql):
        """The rows from NodeDB. Half of the statements have their integers as parameters."""
        executor = self.options.small_executor or self.draw.choice(["on", "off", "auto"])
        self.db.execute(f"SET small_executor = {executor}")
        self.db.execute(f"SET seek_plans = {('off', 'on')[len(sql) % 2]}")
        parameters = []
        if self.draw.random() < 0.5:

            def parameter(found):
                parameters.append(int(found[2]))
                return f"{found[1]}${len(parameters)}"

            sql = PARAMETERS.sub(parameter, sql)
        self.sql = f"{sql}  -- {parameters}, small_executor = {executor}"
        return psycopg.RawCursor(self.db).execute(sql, parameters).fetchall()

    def judge(self, oracle, expected, found):
        expected, found = (collections.Counter(map(repr, rows)) for rows in (expected, found))
        self.counts[oracle] += 1
        self.counts["with rows"] += bool(expected)
        if expected != found:
            self.fail(f"missing: {list(expected - found)[:4]}\n  extra: {list(found - expected)[:4]}")

    def fail(self, what):
        self.failed += 1
        print(f"{self.state}: {self.sql}\n  {what}", flush=True)

    def pattern(self, size):
        """Any pattern without a selector."""
        draw, patterns = self.draw, Patterns(self.draw, size)
        paths = [patterns.path("p0", draw.choice([0, 1, 1, 1, 1, 2, 2, 3]))]
        if len(paths[0].hops) < 3 and patterns.chance(0.25):
            paths.append(patterns.path("p1", 1))
        a, b = (draw.choice(list(patterns.tables)) for _ in range(2))
        condition = draw.choice(["true"] * 5 + [f"{a}.uid <> {b}.uid", f"{a}.n = {b}.n", f"{a}.uid < 5 OR {b}.n = 1"])
        form = draw.choice(FORMS)
        if patterns.chance(0.15):
            form = draw.choice(LATERAL_FORMS)
            for vertex in draw.choices(paths[0].vertices, k=draw.randint(1, 2)):
                vertex.conditions = [draw.choice(["{}.uid = o.x", "{}.uid = 9 - o.x"])]
        values = list(values_of(paths, patterns.tables))
        chosen = [(f"{a}.uid",) * 2] + draw.choices(values, k=draw.randint(1, 2))
        own, theirs = (
            ", ".join(f"{pair[side]} AS {name}" for pair, name in zip(chosen, ["first", "c0", "c1"])) for side in (0, 1)
        )
        query = form.replace("{}", f"({reference_query(paths, f'({condition})', theirs)}) m")
        expected = self.reference.execute(f"SELECT * FROM ({query}) q LIMIT {ROWS_MAX + 1}").fetchall()
        if len(expected) <= ROWS_MAX:
            where = "" if condition == "true" else f" WHERE {condition}"
            match = f"GRAPH_TABLE (g MATCH {', '.join(path.text(draw) for path in paths)}{where} COLUMNS ({own})) m"
            self.judge("PostgreSQL", expected, self.ask(form.replace("{}", match)))

    def selection(self, size, is_large):
        """A pattern with a selector. On a large graph it may also ask for the distinct ends of all walks."""
        draw, patterns = self.draw, Patterns(self.draw, size)
        selector = draw.choice(["ANY SHORTEST", "ALL SHORTEST", "ANY CHEAPEST"])
        path = patterns.path("p", 1, selector, "WALK" if is_large else None, 1 if is_large else 0.7)
        (hop,), (a, b) = path.hops, (vertex.name for vertex in path.vertices)
        steps = self.reference.execute(f"{START} SELECT eid, w, l, r FROM ({hop.steps()}) s").fetchall()
        if path.mode == "WALK":
            oracle, best = "networkx", self.best_walks(path, steps)
        else:
            oracle, best = "PostgreSQL", self.best_paths(path)
        if is_large and hop.bounds[1] is not None and patterns.chance(0.4):
            path.selector = ""
            found = self.ask(
                f"SELECT DISTINCT * FROM GRAPH_TABLE (g MATCH {path.text(draw)} COLUMNS ({a}.uid AS a, {b}.uid AS b))"
            )
            return self.judge(oracle, list(best), found)
        score = "path_cost(p)::int" if selector == "ANY CHEAPEST" else "path_length(p)"
        edges = (
            f", coalesce(array_agg({hop.edge.name}.eid), '{{}}')" if patterns.chance(0.3 if is_large else 0.7) else ""
        )
        found = self.ask(
            f"SELECT * FROM GRAPH_TABLE (g MATCH {path.text(draw)} COLUMNS ({a}.uid, {b}.uid, {score}{edges}))"
        )
        if selector == "ALL SHORTEST":
            expected = [
                (*ends, score, ids)[: 3 + bool(edges)] for ends, (score, paths) in best.items() for ids in paths()
            ]
            return self.judge(oracle, expected, found)
        self.judge(oracle, [(*ends, score) for ends, (score, _) in best.items()], [row[:3] for row in found])
        if edges and (wrong := [row for row in found if not is_valid(path, steps, *row)]):
            self.fail(f"no such path: {wrong[:4]}")

    def best_paths(self, path):
        """For each pair of ends, the least length or cost, and a function that lists the edges of these paths."""
        a, b = (vertex.name for vertex in path.vertices)
        score = "cost" if path.selector == "ANY CHEAPEST" else "cardinality(ids)"
        found = collections.defaultdict(lambda: collections.defaultdict(list))
        for left, right, value, ids in self.reference.execute(
            reference_query([path], "true", f"{a}.uid, {b}.uid, {score}, ids")
        ):
            found[left, right][value].append(ids)
        return {ends: (min(paths), paths[min(paths)].copy) for ends, paths in found.items()}

    def best_walks(self, path, steps):
        """The same for walks. The graph has a copy for each length that the bounds tell apart, and a node for each edge."""
        (low, high), is_cheapest = path.hops[0].bounds, path.selector == "ANY CHEAPEST"
        lefts, rights = (
            [uid for (uid,) in self.reference.execute(f"SELECT uid FROM vertex v WHERE {end.test('v')}")]
            for end in path.vertices
        )
        graph, layers = networkx.DiGraph(), range((low if high is None else high) + 1)
        graph.add_nodes_from((left, 0) for left in lefts)
        for layer in layers if high is None else layers[:-1]:
            for eid, w, left, right in steps:
                graph.add_edge((left, layer), (eid, left, layer), weight=w if is_cheapest else 1)
                graph.add_edge((eid, left, layer), (right, min(layer + 1, layers[-1])), weight=0)
        graph.add_edges_from((((right, layer), right) for right in rights for layer in layers[low:]), weight=0)
        best, is_cycle = {}, path.vertices[0].name == path.vertices[1].name
        for left in lefts:
            before, lengths = networkx.dijkstra_predecessor_and_distance(graph, (left, 0))
            for right in (right for right in rights if right in lengths and (left == right or not is_cycle)):
                best[left, right] = lengths[right], functools.partial(edges_to, before, right)
        return best

    def questions(self, size, count):
        is_large = size > 10
        for role in ["NONE", self.reader]:
            self.both([f"SET ROLE {role}"])
            self.state = f"{self.round}, role {role}"
            goal = self.judged() + count // 2
            while self.judged() < goal and self.failed < self.options.failures:
                self.db.execute("SAVEPOINT question" if self.in_transaction else "")
                try:
                    self.selection(size, is_large) if is_large or self.draw.random() < 0.35 else self.pattern(size)
                except psycopg.Error as error:
                    # Too many combinations of tables.
                    if error.sqlstate != "54001":
                        self.fail(f"{error.sqlstate} {error}")
                    self.counts["refused"] += 1
                    self.db.execute("ROLLBACK TO question" if self.in_transaction else "")
        self.both(["RESET ROLE"])

    def judged(self):
        return self.counts["PostgreSQL"] + self.counts["networkx"]

    def graph(self, name, size, count):
        """Fills the tables, and asks outside and inside of a transaction."""
        rows = Rows(self.draw, size)
        self.both([f"DELETE FROM {table}" for table in [*EDGES, *VERTICES]])
        self.both([*rows.vertices(), *rows.more_edges(1)])
        self.reference.execute("ANALYZE " + ", ".join([*EDGES, *VERTICES]))
        if self.draw.random() < 0.5:
            self.db.execute("CHECKPOINT")
        self.round, self.in_transaction = name, False
        self.questions(size, count // 2)
        self.both([f"BEGIN ISOLATION LEVEL {self.draw.choice(['REPEATABLE READ', 'SERIALIZABLE'])}", *rows.changes()])
        with self.connect() as other:
            other.execute(
                "DELETE FROM pt WHERE eid % 2 = 0; DELETE FROM c WHERE uid % 4 = 0; UPDATE tt SET stid = 'v0' WHERE eid % 3 = 0"
            )
        self.round, self.in_transaction = f"{name}, in a transaction", True
        self.questions(size, count // 2)
        self.both(["ROLLBACK"])

    def connect(self):
        return psycopg.connect(self.server.url(), autocommit=True)

    def run(self, name, engine, count):
        self.db = self.connect()
        for sql in [
            f"CREATE ROLE {self.reader}",
            *schema(self.reader, f" WITH (engine = '{engine}')", self.options.sharded),
            property_graph(),
        ]:
            self.db.execute(sql)
        self.db.execute("SET statement_timeout = '60s'")
        graphs = max(2, count // 80)
        for number in range(graphs):
            size = self.options.large if number % 4 == 1 else self.draw.randint(3, 5)
            self.graph(f"{name}, graph {number}", size, 4 * math.ceil(count / graphs / 4))


def edges_to(before, node):
    """The edges of each shortest path to a node of `best_walks`, given the predecessors of all nodes."""
    own = [node[0]] if isinstance(node, tuple) and len(node) == 3 else []
    return [path + own for earlier in before[node] for path in edges_to(before, earlier)] or [[]]


def is_valid(path, steps, left, right, score, ids):
    """Whether these edges are a path of the pattern with this length or cost."""
    known = {(eid, start): (end, w) for eid, w, start, end in steps}
    (low, high), vertices, cost = path.hops[0].bounds, [left], 0
    for eid in ids:
        if (eid, vertices[-1]) not in known:
            return False
        end, w = known[eid, vertices[-1]]
        vertices.append(end)
        cost += w if path.selector == "ANY CHEAPEST" else 1
    distinct = {"WALK": [], "TRAIL": ids, "ACYCLIC": vertices}[path.mode]
    return (vertices[-1], cost, len(set(distinct))) == (right, score, len(distinct)) and low <= len(ids) <= (
        len(ids) if high is None else high
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--ref", required=True, help="a connection string of PostgreSQL, for a superuser")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--patterns", type=int, default=5000, help="for all servers together")
    parser.add_argument("--large", type=int, default=60, help="vertices in each table of the large graphs")
    parser.add_argument(
        "--servers", default="1:document_strict,2:columnar,4:document_strict", help="cores and engine of each"
    )
    parser.add_argument("--small-executor", choices=["on", "off", "auto"], help="default: drawn for each statement")
    parser.add_argument("--sharded", action="store_true", help="place the edges by their source")
    parser.add_argument("--failures", type=int, default=5, help="stop after so many")
    options = parser.parse_args()
    run, servers = Run(options), options.servers.split(",")
    run.reader = database = f"graph_patterns_{os.getpid()}"
    folder, admin = tempfile.mkdtemp(prefix="ndb-graph-"), psycopg.connect(options.ref, autocommit=True)
    admin.execute(f"CREATE ROLE {run.reader}")
    admin.execute(f"CREATE DATABASE {database}")
    try:
        run.reference = psycopg.connect(options.ref, dbname=database, autocommit=True, prepare_threshold=None)
        for sql in ["SET jit = off", *schema(run.reader, ""), *reference_views(run.reader)]:
            run.reference.execute(sql)
        for at, (cores, engine) in enumerate(server.split(":") for server in servers):
            run.server = Server(options.ndb, f"{folder}/data-{at}", cores)
            try:
                run.run(f"{cores} cores, {engine}", engine, math.ceil(options.patterns / len(servers)))
            finally:
                run.server.kill()
    finally:
        shutil.rmtree(folder, ignore_errors=True)
        admin.execute(f"DROP DATABASE {database} WITH (FORCE)")
        admin.execute(f"DROP ROLE {run.reader}")
    print(f"seed {options.seed}: " + ", ".join(f"{count} {what}" for what, count in sorted(run.counts.items())))
    print(f"patterns: {max(0, run.judged() - run.failed)} passed {run.failed} failed")
    sys.exit(1 if run.failed else 0)


if __name__ == "__main__":
    main()
