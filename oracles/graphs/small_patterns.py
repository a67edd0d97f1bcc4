"""Enumerates the graph patterns that start from given vertices, and compares them with PostgreSQL's joins.

    python -m graphs.small_patterns --ndb PATH --ref CONNINFO [--seed 1] [--cores 4] [--schemas 40] [--patterns 60]

A schema is a choice of key types, foreign keys, and the key and the sharding of the edges. A pattern is a choice of hops,
a start, a condition and a query around it. Each pattern must have a plan for the small executor. It runs with several
values: prepared, as text, and in the general executor. The same statements run again under row policies, in a
SERIALIZABLE transaction that has moved edges, and after kill -9.
"""

import argparse
import itertools
import os
import random
import re
import sys

import psycopg

from testbed.server import Server

VERTICES = 30
# The type of a vertex's key, and that of an edge's ends.
TYPES = [("bigint", "bigint"), ("int", "int"), ("int", "bigint"), ("bigint", "smallint"), ("text", "text")]
TYPES += [("varchar(9)", "text"), ("text", "varchar(9)"), ("uuid", "uuid"), ("numeric", "numeric")]
ENDS = ["NOT NULL REFERENCES v", "REFERENCES v", ""]
# The end of the definition of the edges. PostgreSQL does not get what is between « and ».
PLACEMENTS = [", PRIMARY KEY (id))", ") «WITH (shard_by = 'src')»", ", UNIQUE (id)) «WITH (shard_by = 'dst')»"]
PLACEMENTS += [", PRIMARY KEY (src, id)) «WITH (shard_by = 'src')»", ") «WITH (shard_by = 'src, w')»"]
ARROWS = {
    "-[{}]->": "SELECT src, dst, w FROM e",
    "<-[{}]-": "SELECT dst, src, w FROM e",
    "-[{}]-": "SELECT src, dst, w FROM e UNION ALL SELECT dst, src, w FROM e WHERE src <> dst",
}
# The bounds of each hop. None stands for a single edge.
HOPS = [
    [None],
    [None] * 2,
    [None] * 3,
    [(1, 1)],
    [(1, 2)],
    [(1, 3)],
    [(0, 2)],
    [(2, 2)],
    [None, (0, 1)],
    [(1, 2), None],
]
HOPS += [[(0, 1), (1, 1)]]
# A condition in the pattern, and the FROM clause around the pattern. $1 and $2 are keys.
STARTS = [
    *(
        (start, "{}")
        for start in ["a.id = $1", "b.id = $1", "a.id IN ($1, $2)", "a.id = $1 AND b.id = $2", "a.twin = $1"]
    ),
    ("true", "(SELECT * FROM {} WHERE first = $1) m"),
    ("a.id = o.dst", "(SELECT m.* FROM e o, LATERAL {} WHERE o.src = $1) m"),
    ("true", "(SELECT m.* FROM e o JOIN {} ON last = o.dst WHERE o.src = $1) m"),
]
CONDITIONS = ["true", "true", "true", "b.n > 0", "a.id <> b.id", "b.id > $2", "a.n <= b.n", "a.id = b.id"]
QUERIES = [
    "SELECT last FROM {}",
    "SELECT * FROM {}",
    "SELECT count(*) FROM {}",
    "SELECT count(DISTINCT last) FROM {}",
    "SELECT DISTINCT first, last FROM {}",
    "SELECT last FROM {} ORDER BY last DESC LIMIT 3",
    "SELECT n, last FROM {} ORDER BY n, last LIMIT 4",
    "SELECT last, min(hops), count(*) FROM {} GROUP BY last",
    "SELECT count(*) FROM (SELECT FROM {} LIMIT 3) few",
    "SELECT EXISTS (SELECT FROM {})",
    "SELECT n FROM v WHERE id IN (SELECT last FROM {})",
]
COLUMNS = "a.id AS first, b.id AS last, b.n"


def statements(draw):
    """Draws a pattern, and returns its statement for NodeDB and for PostgreSQL."""
    hops, (start, around), arrow = draw.choice(HOPS), draw.choice(STARTS), draw.choice(list(ARROWS))
    names, has_weight = ["a", *"xy"[: len(hops) - 1], "b"], draw.random() < 0.3
    is_shortest = len(hops) == 1 and hops[0] and draw.random() < 0.3
    pattern, joins = "ANY SHORTEST (a)" if is_shortest else "(a)", "v a"
    for at, (bounds, left, right) in enumerate(zip(hops, names, names[1:])):
        low, high = bounds or (1, 1)
        pattern += arrow.format(f"e{at} WHERE e{at}.w > 0" if has_weight else "")
        pattern += (f"{{{low},{high}}}" if bounds else "") + f"({right})"
        walks = (
            f"WITH RECURSIVE p (id, hops) AS (SELECT {left}.id, 0 UNION ALL SELECT v.id, hops + 1 FROM p, v, "
            f"({ARROWS[arrow]}) s (l, r, w) WHERE l = p.id AND r = v.id AND hops < {high} AND w >= {int(has_weight)}) "
            f"SELECT {'DISTINCT ON (id)' if is_shortest else ''} * FROM p WHERE hops >= {low} ORDER BY id, hops"
        )
        joins += f" CROSS JOIN LATERAL ({walks}) h{at} JOIN v {right} ON {right}.id = h{at}.id"
        arrow = draw.choice([arrow, *ARROWS]) if len(hops) < 3 else draw.choice(list(ARROWS)[:2])
    query, where = draw.choice(QUERIES).format(around), f"WHERE {start} AND {draw.choice(CONDITIONS)}"
    length = " + ".join(f"h{at}.hops" for at in range(len(hops)))
    return (
        query.format(f"GRAPH_TABLE (g MATCH p = {pattern} {where} COLUMNS ({COLUMNS}, path_length(p) AS hops)) m"),
        query.format(f"(SELECT {COLUMNS}, {length} AS hops FROM {joins} {where}) m"),
    )


class Trial:
    def __init__(self, server, reference, reader, draw):
        self.server, self.reference, self.reader, self.draw = server, reference, reader, draw
        self.checks = self.failures = 0
        self.connect()
        self.own.execute(f"CREATE ROLE {reader}")

    def connect(self):
        self.own = psycopg.connect(self.server.url(), autocommit=True, cursor_factory=psycopg.RawCursor)

    def both(self, script):
        for sql in script.split(";"):
            self.own.execute(re.sub("[«»]", "", sql))
            self.reference.execute(re.sub("«.*?»", "", sql, flags=re.S))

    def expect(self, is_right, message):
        self.checks += 1
        if not is_right:
            self.failures += 1
            print(f"{self.schema}\n  {message}", flush=True)

    def key(self, number):
        of = self.schema[0][0]
        return number if "int" in of or of == "numeric" else f"{number:032}" if of == "uuid" else f"k{number:02}"

    def create(self):
        (key, end), constraint, placement = self.schema
        vertex = lambda: repr(self.key(self.draw.randrange(VERTICES + (0 if constraint else 3))))
        target = lambda: "NULL" if "NOT NULL" not in constraint and self.draw.random() < 0.1 else vertex()
        vertices = ", ".join(f"({self.key(n)!r}, {self.key(n)!r}, {n % 5})" for n in range(VERTICES))
        edges = ", ".join(f"({n}, {vertex()}, {target()}, {n % 4})" for n in range(3 * VERTICES))
        self.both(f"""CREATE TABLE v (id {key} PRIMARY KEY, twin {key} UNIQUE, n int);
            CREATE TABLE e (id int, src {end} {constraint}, dst {end} {constraint}, w int{placement};
            INSERT INTO v VALUES {vertices}; INSERT INTO e VALUES {edges}; GRANT SELECT ON v, e TO {self.reader};
            CREATE POLICY seen ON v USING (n <> 3); CREATE POLICY seen ON e USING (id % 7 <> 0);
            ALTER TABLE v {self.draw.choice(["ENABLE", "ENABLE", "DISABLE"])} ROW LEVEL SECURITY;
            ALTER TABLE e ENABLE ROW LEVEL SECURITY; ANALYZE v, e;
            «CREATE PROPERTY GRAPH g VERTEX TABLES (v)
                EDGE TABLES (e SOURCE KEY (src) REFERENCES v (id) DESTINATION KEY (dst) REFERENCES v (id)
                    PROPERTIES (w))»""")

    def compare(self, own, theirs, runs):
        rows = lambda cursor: cursor.fetchall() if "ORDER BY" in own else sorted(cursor.fetchall())
        for _ in range(runs):
            keys = [self.key(self.draw.randrange(VERTICES + 2)) for _ in range(1 + ("$2" in own))]
            text, wanted = (re.sub(r"\$(\d)", lambda at: repr(keys[int(at[1]) - 1]), sql) for sql in (own, theirs))
            expected = rows(self.reference.execute(wanted))
            for cursor in (self.own.execute(own, keys, prepare=True), self.own.execute(text, prepare=False)):
                self.expect((found := rows(cursor)) == expected, f"{text}\n  {found}\n  PostgreSQL: {expected}")
        return text

    def run(self, schema, count):
        self.schema = schema
        self.create()
        pairs = [statements(self.draw) for _ in range(count)]
        for pair in pairs:
            text = self.compare(*pair, 5)
            self.expect(self.own.execute(f"EXPLAIN {text}").fetchone() == ("Small Executor",), f"not small: {text}")
        move = "UPDATE e SET src = dst, dst = src WHERE id % 3 = 0 AND dst IS NOT NULL"
        for begin, end in [
            ("«SET small_executor = off»", "«RESET small_executor»"),
            (f"SET ROLE {self.reader}", "RESET ROLE"),
            (f"BEGIN ISOLATION LEVEL SERIALIZABLE; {move}", "COMMIT"),
        ]:
            self.both(begin)
            for pair in pairs:
                self.compare(*pair, 1)
            self.both(end)
        self.server.restart(self.server.cores)
        self.connect()
        for pair in pairs[::4]:
            self.compare(*pair, 1)
        self.both("«DROP PROPERTY GRAPH g»; DROP TABLE e, v")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--ref", required=True, help="a superuser's connection string for PostgreSQL")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--cores", type=int, default=4)
    parser.add_argument("--schemas", type=int, default=40)
    parser.add_argument("--patterns", type=int, default=60, help="for each schema")
    options = parser.parse_args()
    draw, name = random.Random(options.seed), f"small_patterns_{os.getpid()}"
    with psycopg.connect(options.ref, autocommit=True) as admin, Server(options.ndb, cores=options.cores) as server:
        admin.execute(f"CREATE ROLE {name}")
        admin.execute(f"CREATE DATABASE {name}")
        try:
            reference = psycopg.connect(options.ref, dbname=name, autocommit=True, options="-c jit=off")
            trial = Trial(server, reference, name, draw)
            for schema in draw.sample(list(itertools.product(TYPES, ENDS, PLACEMENTS)), options.schemas):
                trial.run(schema, options.patterns)
        finally:
            admin.execute(f"DROP DATABASE {name} (FORCE)")
            admin.execute(f"DROP ROLE {name}")
    print(f"small patterns: {trial.checks - trial.failures} passed {trial.failures} failed")
    return trial.failures > 0


if __name__ == "__main__":
    sys.exit(main())
