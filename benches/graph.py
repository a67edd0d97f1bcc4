#!/usr/bin/env python3
"""A graph with skewed degrees: PageRank beside igraph, and neighbourhoods and shortest paths beside PostgreSQL, in turn.

    python3 benches/graph.py --ndb target/release/ndb [--edges 1000000] [--starts 200] [--rounds 5] [--text-keys] [--kuzu]
    python3 benches/graph.py --ndb target/release/ndb --hops [--shard-by-source]

There are ten edges for each vertex, and both ends of an edge are drawn from a power law. Both servers have foreign keys
and indexes on (source, destination) and on the reverse. Times are CPU times of all threads and processes, medians over
the rounds, and all answers are compared.

* PageRank: NodeDB reads its tables, ranks, and returns the ten best. igraph builds its graph from a list of pairs that is
  already in memory, and ranks it. With --text-keys the pairs are names.
* Neighbourhoods and paths: the sum over random starts, with prepared statements. Each target can be reached from its
  start. PostgreSQL has fresh statistics and a visibility map, and runs without JIT and parallel workers. It gets two
  recursive queries for each question, and the cheaper one counts.
* --hops measures only the neighbourhoods of one and of three hops, in about a minute, and needs no igraph. PostgreSQL
  also gets a plain query without recursion, and the cheapest form counts.

Needs initdb and postgres of PostgreSQL 15, and `pip install psycopg numpy igraph`; for --kuzu also `kuzu`.
"""

import argparse
import functools
import os
import statistics
import tempfile
import time

# Idle threads of OpenMP spin, which would count as CPU time of igraph.
os.environ["OMP_NUM_THREADS"] = os.environ["OPENBLAS_NUM_THREADS"] = "1"

import numpy as np
import psycopg

from harness import record
from peer_postgres import MeasuredServer, cpu_seconds, measured_postgres

# The clock of a process ticks every 10 ms, so short work is repeated for this long.
MEASURED_S_MIN = 0.5

PROPERTY_GRAPH = """CREATE PROPERTY GRAPH g VERTEX TABLES (vertex)
    EDGE TABLES (edge SOURCE KEY (src) REFERENCES vertex (id) DESTINATION KEY (dst) REFERENCES vertex (id))"""
NEIGHBOURS = (
    "SELECT count(DISTINCT id) FROM GRAPH_TABLE (g MATCH (a WHERE a.id = %(start)s)-[]->{1,HOPS}(b) COLUMNS (b.id))"
)
SHORTEST = """SELECT hops FROM GRAPH_TABLE (g
    MATCH p = ANY SHORTEST (a WHERE a.id = %(start)s)-[]->+(b WHERE b.id = %(target)s) COLUMNS (path_length(p) AS hops))"""

# The usual form: one row for each vertex and depth. LIMIT ends the recursion at the first path.
BY_ROWS = """WITH RECURSIVE walk (id, depth) AS (
    SELECT dst, 1 FROM edge WHERE src = %(start)s
    UNION SELECT dst, depth + 1 FROM walk JOIN edge ON src = id WHERE GOES_ON) """
# A breadth-first search: one row for each depth, with its new vertices and all so far.
BY_LEVELS = """WITH RECURSIVE walk (depth, frontier, seen) AS (
    SELECT 0, ARRAY[%(start)s::KEY], ARRAY[]::KEY[]
    UNION ALL SELECT depth + 1, found, seen || found FROM walk, LATERAL (
        SELECT ARRAY(SELECT dst FROM edge WHERE src = ANY (frontier) EXCEPT SELECT unnest(seen)) AS found OFFSET 0) next
    WHERE GOES_ON) """
PG_NEIGHBOURS = [
    BY_ROWS.replace("GOES_ON", "depth < HOPS") + "SELECT count(*) FROM (SELECT DISTINCT id FROM walk) ids",
    BY_LEVELS.replace("GOES_ON", "depth < HOPS") + "SELECT max(cardinality(seen)) FROM walk",
]
PG_PLAIN = {
    1: "SELECT count(DISTINCT dst) FROM edge WHERE src = %(start)s",
    3: """WITH one AS (SELECT dst FROM edge WHERE src = %(start)s),
        two AS (SELECT dst FROM edge WHERE src IN (TABLE one))
        SELECT count(*) FROM (TABLE one UNION TABLE two UNION SELECT dst FROM edge WHERE src IN (TABLE two)) ids""",
}
PG_SHORTEST = [
    BY_ROWS.replace("GOES_ON", "true") + "SELECT depth FROM walk WHERE id = %(target)s LIMIT 1",
    BY_LEVELS.replace("GOES_ON", "%(target)s <> ALL (frontier)") + "SELECT max(depth) FROM walk",
]
KUZU_NEIGHBOURS = "MATCH (a:vertex {id: $start})-[:edge*1..HOPS]->(b:vertex) RETURN count(DISTINCT b.id)"
KUZU_SHORTEST = "MATCH (a:vertex {id: $start})-[e:edge* SHORTEST 1..30]->(b:vertex {id: $target}) RETURN length(e)"


def draw_edges(count, random):
    """Distinct pairs without loops. The degrees follow a power law with the exponent 2.5."""
    vertices = count // 10
    shares = np.arange(1, vertices + 1) ** (-2 / 3)
    pairs = random.permutation(vertices)[random.choice(vertices, (2 * count, 2), p=shares / shares.sum())]
    pairs = random.permutation(np.unique(pairs[pairs[:, 0] != pairs[:, 1]], axis=0))
    return vertices, pairs[:count].tolist()


def load_tables(server, key_type, keys, edges, edge_options=""):
    db = psycopg.connect(host="127.0.0.1", port=server.port, user=server.user, dbname=server.database, autocommit=True)
    db.execute(f"CREATE TABLE vertex (id {key_type} PRIMARY KEY)")
    db.execute(f"CREATE TABLE edge (src {key_type} NOT NULL, dst {key_type} NOT NULL) {edge_options}")
    for table, rows in [("vertex", [f"{key}\n" for key in keys]), ("edge", [f"{a}\t{b}\n" for a, b in edges])]:
        for start in range(0, len(rows), 100_000):
            with db.cursor().copy(f"COPY {table} FROM STDIN") as copy:
                copy.write("".join(rows[start : start + 100_000]))
    for column in ["src", "dst"]:
        db.execute(f"ALTER TABLE edge ADD FOREIGN KEY ({column}) REFERENCES vertex")
    return db


def load(server, key_type, keys, edges, edge_options=""):
    db = load_tables(server, key_type, keys, edges, edge_options)
    theirs = ["CREATE INDEX ON edge (src, dst)", "CREATE INDEX ON edge (dst, src)", "VACUUM ANALYZE", "SET jit = off"]
    theirs += ["SET max_parallel_workers_per_gather = 0", "SET work_mem = '256MB'", "SET random_page_cost = 1.1"]
    for sql in ([PROPERTY_GRAPH] if isinstance(server, MeasuredServer) else theirs) + ["CHECKPOINT"]:
        db.execute(sql)
    return db


def load_kuzu(folder, is_text, keys, edges):
    import kuzu

    db = kuzu.Connection(kuzu.Database(os.path.join(folder, "graph")), num_threads=1)
    db.execute(f"CREATE NODE TABLE vertex (id {'STRING' if is_text else 'INT64'}, PRIMARY KEY (id))")
    db.execute("CREATE REL TABLE edge (FROM vertex TO vertex)")
    for table, rows in [("vertex", [f"{key}\n" for key in keys]), ("edge", [f"{a},{b}\n" for a, b in edges])]:
        with open(path := os.path.join(folder, f"{table}.csv"), "w") as file:
            file.writelines(rows)
        db.execute(f"COPY {table} FROM '{path}' (header = false)")
    return db


def measure(clock, work):
    """The CPU seconds of one run, and its answer."""
    before, started, runs = clock(), time.monotonic(), 0
    while not runs or time.monotonic() - started < MEASURED_S_MIN:
        answer, runs = work(), runs + 1
    return (clock() - before) / runs, answer


def in_turn(contenders, rounds):
    """The median time of each (clock, work). Fails unless they agree."""
    results = [[measure(*contender) for contender in contenders] for _ in range(rounds)]
    answers = [answer for _, answer in results[0]]
    if any(answer != answers[0] for answer in answers):
        raise SystemExit(f"the answers differ: {[answer[:10] for answer in answers]}")
    return [statistics.median(seconds for seconds, _ in column) for column in zip(*results)], answers[0]


def pagerank(options, clock, db, keys, edges):
    import igraph

    def peer():
        if options.text_keys:
            graph = igraph.Graph.TupleList(edges, directed=True)
            return [graph.vs[at]["name"] for at in np.argsort(graph.pagerank())[:-11:-1]]
        return np.argsort(igraph.Graph(len(keys), edges, directed=True).pagerank())[:-11:-1].tolist()

    own = lambda: [row[0] for row in db.execute("SELECT key FROM pagerank('g') ORDER BY rank DESC LIMIT 10")]
    (ours, theirs), _ = in_turn([(clock, own), (time.process_time, peer)], options.rounds)
    print("| | NodeDB | igraph | ratio |\n|---|---|---|---|")
    print(
        f"| PageRank, reading included | {ours * 1000:.0f} ms | {theirs * 1000:.0f} ms | {ours / theirs:.2f} |\n",
        flush=True,
    )


def one_and_three_hops(rounds, own, theirs, starts):
    """`own` and `theirs` are the clock and the connection of each server."""
    print("| CPU time of a statement | mean answer | NodeDB | PostgreSQL, plain | recursive | ratio |")
    print("|---|---|---|---|---|---|")
    for hops, plain in PG_PLAIN.items():
        some = starts if hops == 1 else starts[: max(1, len(starts) // 5)]

        def contender(server, text):
            (clock, db), sql = server, text.replace("HOPS", str(hops))
            return clock, lambda: [db.execute(sql, {"start": one}, prepare=True).fetchone()[0] for one in some]

        contenders = [contender(own, NEIGHBOURS), contender(theirs, plain), contender(theirs, PG_NEIGHBOURS[0])]
        times, answers = in_turn(contenders, rounds)
        each_us = [seconds / len(some) * 1e6 for seconds in times]
        record(**{f"hops_{hops}_us": [each_us[0], min(each_us[1:])]})
        cells = " | ".join(f"{us:,.0f} µs" for us in each_us)
        print(f"| within {hops} | {statistics.mean(answers):.1f} | {cells} | {times[0] / min(times[1:]):.2f} |")


def draw_pairs(count, vertices, pairs, keys, random):
    import igraph

    graph, found = igraph.Graph(vertices, pairs, directed=True), []
    while len(found) < count:
        start = int(random.integers(vertices))
        reached = sorted(set(graph.subcomponent(start, "out")) - {start})
        if reached:
            found.append({"start": keys[start], "target": keys[reached[random.integers(len(reached))]]})
    return found


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--edges", type=int, default=1_000_000)
    parser.add_argument("--starts", type=int, default=200, help="0: only PageRank")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--text-keys", action="store_true")
    parser.add_argument("--kuzu", action="store_true")
    parser.add_argument("--hops", action="store_true")
    parser.add_argument("--shard-by-source", action="store_true")
    options = parser.parse_args()
    random = np.random.default_rng(options.seed)
    vertices, pairs = draw_edges(options.edges, random)
    key_type = "text" if options.text_keys else "bigint"
    keys = [f"vertex-{n}" if options.text_keys else n for n in range(vertices)]
    edges = [(keys[a], keys[b]) for a, b in pairs]
    print(
        f"{vertices} vertices, {len(edges)} edges, largest degree {np.bincount(np.ravel(pairs)).max()}, {key_type} keys\n"
    )
    servers = [MeasuredServer(options.ndb)]
    clock = lambda server: functools.partial(cpu_seconds, server.pid)
    try:
        own = load(servers[0], key_type, keys, edges, "WITH (shard_by = 'src')" if options.shard_by_source else "")
        if not options.hops:
            pagerank(options, clock(servers[0]), own, keys, edges)
        if not options.starts:
            return
        servers.append(measured_postgres())
        theirs = load(servers[1], key_type, keys, edges)
        if options.hops:
            starts = [keys[at] for at in random.integers(vertices, size=options.starts)]
            return one_and_three_hops(options.rounds, (clock(servers[0]), own), (clock(servers[1]), theirs), starts)
        folder = tempfile.TemporaryDirectory(prefix="peer-kuzu-")
        kuzu = options.kuzu and load_kuzu(folder.name, options.text_keys, keys, edges)
        starts = draw_pairs(options.starts, vertices, pairs, keys, random)
        questions = [
            (f"distinct neighbours within {n}", n, NEIGHBOURS, PG_NEIGHBOURS, KUZU_NEIGHBOURS) for n in (1, 2, 3)
        ]
        print(
            f"| {len(starts)} starts | mean answer | NodeDB | PostgreSQL (slower form) | ratio | Kùzu |\n|---|---|---|---|---|---|"
        )
        for name, hops, sql, forms, cypher in questions + [("shortest path", 0, SHORTEST, PG_SHORTEST, KUZU_SHORTEST)]:
            filled = lambda text: text.replace("HOPS", str(hops)).replace("KEY", key_type)
            ask = lambda db, text: lambda: [db.execute(filled(text), one, prepare=True).fetchone()[0] for one in starts]
            contenders = [(clock(servers[0]), ask(own, sql))] + [
                (clock(servers[1]), ask(theirs, form)) for form in forms
            ]
            if kuzu:
                used = [{k: v for k, v in one.items() if f"${k}" in cypher} for one in starts]
                contenders.append(
                    (time.process_time, lambda: [kuzu.execute(filled(cypher), one).get_next()[0] for one in used])
                )
            times, answers = in_turn(contenders, options.rounds)
            ours, (best, other) = times[0] * 1000, sorted(seconds * 1000 for seconds in times[1:3])
            last = f"{times[3] * 1000:.0f} ms" if kuzu else ""
            cells = [
                name,
                f"{statistics.mean(answers):.1f}",
                f"{ours:.0f} ms",
                f"{best:.0f} ms ({other:.0f} ms)",
                f"{ours / best:.2f}",
                last,
            ]
            print(f"| {' | '.join(cells)} |", flush=True)
    finally:
        for server in servers:
            server.close()


if __name__ == "__main__":
    main()
