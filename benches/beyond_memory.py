#!/usr/bin/env python3
"""Ten times the memory limit of rows with ordered, text, place and vector indexes.

    python3 benches/beyond_memory.py --ndb target/release/ndb --atlas DIR [--memory-mb 256] [--times 10]

The packages are repeated, each time with other vectors and places and a word of their own. They are loaded with
COPY, asked, changed, and asked again after kill -9. Every answer is compared with one computed here. Printed
are the time of each step and the most memory that the server has had. The exit status is 1 when an answer is
wrong or that memory is above the limit. Needs psycopg, pyarrow and numpy.
"""

import argparse
import os
import re
import struct
import sys
import tempfile
import time

import numpy as np
import psycopg
import pyarrow.parquet

from harness import Server

# Drivers encrypt the connection if the server can; the figures are for plain ones.
os.environ["PGSSLMODE"] = "disable"

TABLE = """CREATE TABLE p (id BIGINT PRIMARY KEY, rank BIGINT, body TEXT, location GEOMETRY, embedding VECTOR(384))
WITH (engine = '{}')"""
INDEXES = [
    "CREATE INDEX ON p (rank)",
    "CREATE INDEX ON p USING fulltext (body) WITH (analyzer = 'simple')",
    "CREATE INDEX ON p USING rtree (location)",
    "CREATE INDEX ON p USING hnsw (embedding vector_l2_ops)",
]
WORD = "chess"
# The keys of a COPY stay in memory until it ends.
COPY_ROWS = 100_000


class Rows:
    def __init__(self, atlas, size):
        table = pyarrow.parquet.read_table(f"{atlas}/packages.parquet")
        self.texts = [f"{a} {b}" for a, b in zip(table["summary"].to_pylist(), table["description"].to_pylist())]
        base = table["embedding"].combine_chunks().flatten().to_numpy().reshape(-1, 384).astype(np.float32)
        self.row_bytes = 8 + 8 + 21 + 1536 + sum(map(len, self.texts)) // len(self.texts)
        count = size // self.row_bytes + 1
        random = np.random.default_rng(1)
        self.ids = np.arange(count)
        self.alive = np.ones(count, bool)
        self.ranks = random.permutation(count)
        self.places = random.random((count, 2)) * 100
        self.vectors = random.standard_normal((count, 384), np.float32)
        self.vectors *= 0.01
        for first in range(0, count, len(base)):
            self.vectors[first : first + len(base)] += base[: count - first]
        self.has_word = np.resize([WORD in re.findall(r"[^\W_]+", text.lower()) for text in self.texts], count)

    def load(self, connection):
        for first in range(0, len(self.ids), COPY_ROWS):
            self.copy(connection, self.ids[first : first + COPY_ROWS])

    def copy(self, connection, ids):
        with connection.cursor().copy("COPY p FROM STDIN (FORMAT binary)") as copy:
            pieces = [b"PGCOPY\n\xff\r\n\0" + bytes(8)]
            for n in ids.tolist():
                text = f"{self.texts[n % len(self.texts)]} row{n}".encode()
                pieces += [
                    struct.pack(">hiqiqi", 5, 8, n, 8, self.ranks[n], len(text)),
                    text,
                    struct.pack(">iBIddihh", 21, 0, 1, *self.places[n], 1540, 384, 0),
                    self.vectors[n].astype(">f4").tobytes(),
                ]
                if len(pieces) > 200:
                    copy.write(b"".join(pieces))
                    pieces = []
            copy.write(b"".join(pieces) + b"\xff\xff")

    def change(self, connection):
        """Rows all over the table, so that nearly each changes other pages."""
        connection.execute("DELETE FROM p WHERE rank < 10000")
        self.alive &= self.ranks >= 10000
        connection.execute(f"UPDATE p SET body = '{WORD}' WHERE rank < 15000")
        self.has_word |= self.ranks < 15000

    def questions(self):
        """Name, what follows `SELECT id FROM p`, and the right answer."""

        def first(order, allowed=True, count=10):
            ids = self.ids[self.alive & allowed]
            return ids[np.argsort(order[ids], kind="stable")][:count].tolist()

        probe = self.vectors[77]
        far = np.concatenate([((part - probe) ** 2).sum(1) for part in np.array_split(self.vectors, 100)])
        away = np.hypot(*(self.places - 50).T)
        nearest = f"ORDER BY embedding <-> '{probe.tolist()}' LIMIT 10"
        centre = "'POINT(50 50)'::geometry"
        return [
            (
                "a range",
                "WHERE rank BETWEEN 20000 AND 20099 ORDER BY id",
                first(self.ids, self.ranks // 100 == 200, None),
            ),
            ("the first ten in an order", "ORDER BY rank LIMIT 10", first(self.ranks)),
            (
                "a rare word",
                "WHERE text_match(body, 'row777')",
                first(self.ids, (self.ids == 777) & (self.alive.all() | (self.ranks >= 15000))),
            ),
            ("a word", f"WHERE text_match(body, '{WORD}') ORDER BY id", first(self.ids, self.has_word, None)),
            ("a circle", f"WHERE ST_DWithin(location, {centre}, 1) ORDER BY id", first(self.ids, away <= 1, None)),
            ("nearest places", f"ORDER BY location <-> {centre} LIMIT 10", first(away)),
            ("nearest vectors", nearest, first(far)),
            (
                "word, circle and nearest vectors",
                f"WHERE text_match(body, '{WORD}') AND ST_DWithin(location, {centre}, 20) {nearest}",
                first(far, self.has_word & (away <= 20)),
            ),
        ]


class Run:
    def __init__(self, args, folder):
        self.args, self.folder, self.is_right = args, folder, True
        self.start()

    def start(self):
        settings = ["--memory", f"{self.args.memory_mb}MB", *self.args.serve_args.split()]
        self.server = Server(self.args.ndb, f"{self.folder}/data", options=settings)
        self.connection = psycopg.connect(self.server.url(role="bench"), autocommit=True)
        self.connection.execute("SET vector_recall = 1")

    def step(self, name, work, expected=None):
        begin = time.perf_counter()
        is_right = work() == expected
        seconds, peak = time.perf_counter() - begin, self.server.status("VmHWM") / 1024
        print(f"| {name}{'' if is_right else ': WRONG'} | {seconds:.3f} | {peak:.0f} |", flush=True)
        self.is_right &= is_right and peak <= self.args.memory_mb

    def column(self, statement):
        cursor = self.connection.execute(statement)
        return [row[0] for row in cursor] if cursor.description else []

    def ask(self, rows):
        for name, text, answer in rows.questions():
            self.step(name, lambda: self.column(f"SELECT id FROM p {text}"), answer)

    def index(self):
        for statement in INDEXES:
            self.column(statement)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--atlas", required=True)
    parser.add_argument("--memory-mb", type=int, default=256)
    parser.add_argument("--times", type=float, default=10)
    parser.add_argument("--engine", default="document_strict")
    parser.add_argument("--index-later", action="store_true", help="build the indexes after the load")
    parser.add_argument("--serve-args", default="")
    args = parser.parse_args()
    rows = Rows(args.atlas, int(args.times * args.memory_mb) << 20)
    print(f"| {len(rows.ids):,} rows of {rows.row_bytes:,} bytes | seconds | most memory, MiB |\n|---|---|---|")
    with tempfile.TemporaryDirectory() as folder:
        run = Run(args, folder)
        try:
            run.column(TABLE.format(args.engine))
            steps = [("indexes", run.index), ("load", lambda: rows.load(run.connection))]
            for name, work in reversed(steps) if args.index_later else steps:
                run.step(name, work)
            run.step("count", lambda: run.column("SELECT count(*) FROM p"), [len(rows.ids)])
            run.ask(rows)
            run.step("10,000 deletions and 5,000 updates", lambda: rows.change(run.connection))
            run.server.kill()
            run.step("start after kill -9", run.start)
            run.ask(rows)
            run.step("CHECK COLLECTION", lambda: run.column("CHECK COLLECTION p"), [])
        finally:
            run.server.kill()
    sys.exit(0 if run.is_right else 1)


if __name__ == "__main__":
    main()
