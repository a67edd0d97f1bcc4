"""Measures the figures of docs/guides/sizing.md: disk and memory for each row, and memory for each connection.

Each table gets a new server with two cores. An index is measured as the growth that its creation causes.
"""

import argparse
import contextlib

import psycopg

from harness import Server

CONNECTIONS = 500
BATCH_ROWS = 2_000
NARROW = "(id bigint PRIMARY KEY, n bigint, label text)"
NARROW_VALUES = "i, (random() * 1e12)::bigint, md5(i::text)"
READINGS = "(time timestamptz, sensor text, value float8)"
READING_VALUES = "'2026-01-01'::timestamptz + i * interval '1 s', 'sensor ' || i % 100, round(random() * 1000) / 10"
# A word's frequency is about inverse to its rank, as in a natural language.
WORDS = "concat_ws(' ', " + ", ".join(["left(md5((20000 ^ random())::int::text), 6)"] * 40) + ")"
VECTOR = "ARRAY[" + ", ".join(["random() - 0.5"] * 384) + "]::vector"

# A name, the number of rows, the definition, the values of row i, and an index.
TABLES = [
    ("narrow rows", 500_000, NARROW, NARROW_VALUES, "(n)"),
    ("system-versioned", 200_000, f"{NARROW} WITH SYSTEM VERSIONING", NARROW_VALUES, None),
    (
        "documents",
        200_000,
        "(id bigint PRIMARY KEY, document jsonb) WITH (engine = 'document')",
        "i, {n: (random() * 1e12)::bigint, label: md5(i::text)}",
        None,
    ),
    ("readings as rows", 500_000, READINGS, READING_VALUES, None),
    ("readings as columns", 500_000, f"{READINGS} WITH (engine = 'columnar')", READING_VALUES, None),
    ("texts", 50_000, "(id bigint PRIMARY KEY, body text)", f"i, {WORDS}", "USING fulltext (body)"),
    (
        "points",
        200_000,
        "(id bigint PRIMARY KEY, place geography(point))",
        "i, ST_Point(random() * 30, random() * 60)",
        "USING rtree (place)",
    ),
    ("vectors", 20_000, "(id bigint PRIMARY KEY, v vector(384))", f"i, {VECTOR}", "USING hnsw (v vector_cosine_ops)"),
]


def metric(server, name):
    """The sum of all series of a metric."""
    lines = server.get("/metrics", 30).splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith((f"{name} ", f"{name}{{")))


def sizes(server, db):
    """The used bytes of the store, the bytes of its files, and those of the buffer pool."""
    # The pause lets rows become columns. The second checkpoint frees the blocks that the first has replaced.
    for statement in ("SELECT pg_sleep(3)", "CHECKPOINT", "CHECKPOINT"):
        db.execute(statement)
    files = metric(server, "ndb_store_bytes")
    return files - metric(server, "ndb_store_free_bytes"), files, metric(server, "ndb_buffer_pool_bytes")


def report(name, rows, before, after):
    used, files, pool = ((new - old) / rows for old, new in zip(before, after))
    print(f"{name:36} {rows:7} rows, bytes each: {used:5.0f} on disk, {files:5.0f} in files, {pool:5.0f} in memory")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ndb", default="target/release/ndb")
    ndb = parser.parse_args().ndb
    start = lambda: Server(ndb, cores=2, options=["--memory", "2GB", "--shards", "4"])
    for name, rows, definition, values, index in TABLES:
        with start() as server, psycopg.connect(server.url(), autocommit=True) as db:
            db.execute(f"CREATE TABLE t {definition}")
            empty = sizes(server, db)
            for first in range(0, rows, BATCH_ROWS):
                db.execute(f"INSERT INTO t SELECT {values} FROM generate_series({first}, {first + BATCH_ROWS - 1}) i")
            loaded = sizes(server, db)
            report(name, rows, empty, loaded)
            if index:
                db.execute(f"CREATE INDEX ON t {index}")
                report(f"  {index}", rows, loaded, sizes(server, db))
    with start() as server, contextlib.ExitStack() as connections:
        idle_kb = server.status("VmRSS")
        for _ in range(CONNECTIONS):
            connections.enter_context(psycopg.connect(server.url(), autocommit=True)).execute("SELECT 1")
        each_kb = (server.status("VmRSS") - idle_kb) / CONNECTIONS
        print(f"an empty server: {idle_kb / 1024:.0f} MB; an idle connection with TLS: {each_kb:.0f} kB")


if __name__ == "__main__":
    main()
