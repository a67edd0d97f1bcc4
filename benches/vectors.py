#!/usr/bin/env python3
"""Nearest neighbours: NodeDB and pgvector in turn through SQL, with usearch, hnswlib and hnsw_rs beside them.

Each builds an HNSW index (m 16, ef_construction 64) and answers the same queries for the top 10. NodeDB is asked for
the recall. The others get the least `ef` that reaches it. The table has the CPU time of the build and of one query, the
median of some rounds; for the servers that is the server's time.

    pip install -r oracles/requirements.txt pgserver usearch hnswlib
    python3 benches/vectors.py --ndb target/release/ndb --data DIR [--rows 100000] [--vectors FILE.npy]
    python3 benches/vectors.py --ndb target/release/ndb --data DIR --rows 1000000 --peers '' --serve-args '--memory 4GB'

The vectors are those of `--vectors` (see `embed_sentences.py`), or the 20,000 of the atlas. More are mixed from them, as
`oracles/search/vectors.py` describes; that program measures filters.
`--postgres` names a running server with pgvector to use instead of pgserver's.
"""

import argparse
import os
import shutil
import statistics
import subprocess
import tempfile
import time

import numpy as np
import psycopg

from harness import cpu_seconds
from peer_postgres import MeasuredServer

# isort: split
from search.vectors import Embeddings, copy, send_vectors_as_binary

K = 10
EFS = [10, 14, 20, 28, 40, 56, 80, 112, 160, 224, 320, 448, 640, 1000]
# Queries before the measured ones, from which NodeDB takes its first samples.
WARM_UP = 5000


class Sql:
    """A server. `pid`: the process that does the work."""

    def __init__(self, name, db, pid, vectors):
        self.name, self.db, self.cpu = name, db, lambda: cpu_seconds(pid)
        db.execute("CREATE EXTENSION IF NOT EXISTS vector")
        send_vectors_as_binary(db)
        db.execute(f"CREATE TABLE items (id int PRIMARY KEY, v vector({vectors.shape[1]}))")
        copy(db, "items", np.arange(len(vectors))[:, None], vectors)
        db.execute("CHECKPOINT")

    def build(self):
        self.db.execute("CREATE INDEX ON items USING hnsw (v vector_cosine_ops) WITH (m = 16, ef_construction = 64)")

    def search(self, queries, setting):
        self.db.execute(f"SET {setting}" if isinstance(setting, str) else f"SET hnsw.ef_search = {setting}")
        sql = f"SELECT id FROM items ORDER BY v <=> %s LIMIT {K}"
        return [[id for (id,) in self.db.execute(sql, [query], prepare=True)] for query in queries]


class Usearch:
    name, cpu = "usearch, in process", staticmethod(time.process_time)

    def __init__(self, vectors):
        from usearch.index import Index

        self.vectors = vectors
        self.index = Index(ndim=vectors.shape[1], metric="cos", dtype="f32", connectivity=16, expansion_add=64)

    def build(self):
        self.index.add(np.arange(len(self.vectors)), self.vectors, threads=1)

    def search(self, queries, ef):
        self.index.expansion_search = ef
        return self.index.search(queries, K, threads=1).keys


class Hnswlib:
    name, cpu = "hnswlib, in process", staticmethod(time.process_time)

    def __init__(self, vectors):
        import hnswlib

        self.vectors, self.index = vectors, hnswlib.Index("cosine", vectors.shape[1])
        self.index.init_index(len(vectors), M=16, ef_construction=64)

    def build(self):
        self.index.add_items(self.vectors, num_threads=1)

    def search(self, queries, ef):
        self.index.set_ef(ef)
        return self.index.knn_query(queries, K, num_threads=1)[0]


class HnswRs:
    """The program in `benches/hnsw_rs`, which cargo builds."""

    name = "hnsw_rs, behind a pipe"

    def __init__(self, vectors):
        manifest = os.path.join(os.path.dirname(os.path.abspath(__file__)), "hnsw_rs", "Cargo.toml")
        command = ["--quiet", "--release", "--manifest-path", manifest]
        subprocess.run(["cargo", "build", *command], check=True)
        self.process = subprocess.Popen(["cargo", "run", *command], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.vectors, self.cpu = vectors, lambda: cpu_seconds(self.process.pid)

    def ask(self, ef, vectors, words):
        self.process.stdin.write(np.array([ef, *vectors.shape], "<u4").tobytes() + vectors.astype("<f4").tobytes())
        self.process.stdin.flush()
        return np.frombuffer(self.process.stdout.read(4 * words), "<u4")

    def build(self):
        self.ask(0, self.vectors, 1)

    def search(self, queries, ef):
        return self.ask(ef, queries, K * len(queries)).reshape(-1, K)


def timed(system, work):
    before = system.cpu()
    result = work()
    return result, system.cpu() - before


def compare(ours, peers, vectors, source, args):
    queries, warm_up = source.queries(args.queries), source.queries(WARM_UP)
    if len(vectors) <= len(source.real):
        # Real rows get real queries. Those for the warm-up are others.
        queries, others = np.array_split(source.held_out, 2)
        queries, warm_up = queries[: args.queries], np.resize(others, warm_up.shape)
    kth = np.array([np.partition(vectors @ query, -K)[-K] for query in queries])

    def recall(answers):
        found = [
            vectors[np.asarray(ids, int)] @ query >= least - 1e-6 for ids, query, least in zip(answers, queries, kth)
        ]
        return sum(map(np.sum, found)) / K / len(queries)

    builds = {system: timed(system, system.build)[1] for system in [ours, *peers]}
    lines = [(ours, f"vector_recall = {args.recall}"), (ours, "vector_recall = 1")]
    ours.search(warm_up, lines[0][1])
    for peer in peers:
        lines.append((peer, next((ef for ef in EFS if recall(peer.search(queries, ef)) >= args.recall), EFS[-1])))
    rounds = [
        [timed(system, lambda: system.search(queries, setting)) for system, setting in lines]
        for _ in range(args.rounds)
    ]
    print(
        f"{len(vectors):,} vectors of {vectors.shape[1]} dimensions, {min(len(vectors), len(source.real)):,} of them real\n"
    )
    print(
        "| system | setting | recall | build, CPU s | query, CPU µs | ratio to the first |\n|---|---|---|---|---|---|"
    )
    for at, (system, setting) in enumerate(lines):
        seconds = statistics.median(one[at][1] for one in rounds)
        ratio = statistics.median(one[at][1] / one[0][1] for one in rounds)
        shown = setting if isinstance(setting, str) else f"ef {setting}"
        print(
            f"| {system.name} | {shown} | {recall(rounds[-1][at][0]):.3f} | {builds[system]:.1f} "
            f"| {seconds / len(queries) * 1e6:.0f} | {ratio:.2f} |"
        )


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--data", default=os.environ.get("NODEDB_TEST_DATA"), help="the folder that has data/atlas")
    parser.add_argument("--vectors", help="a numpy file of real embeddings; 1,000 of them are held out for queries")
    parser.add_argument("--rows", type=int, default=100_000)
    parser.add_argument("--queries", type=int, default=500)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--recall", type=float, default=0.95)
    parser.add_argument("--peers", default="pgvector,usearch,hnswlib,hnsw_rs")
    parser.add_argument("--postgres", help="connection string of an empty database on this machine")
    parser.add_argument("--serve-args", default="")
    args = parser.parse_args()
    source = (
        Embeddings(np.load(args.vectors).astype(np.float32), 1) if args.vectors else Embeddings.of_atlas(args.data, 1)
    )
    vectors = source.rows(args.rows)
    server, folder, postgres = (
        MeasuredServer(args.ndb, args.serve_args.split()),
        tempfile.mkdtemp(prefix="vectors-"),
        None,
    )
    try:
        db = psycopg.connect(server.url(role="bench"), autocommit=True)
        ours = Sql("NodeDB", db, server.pid, vectors)
        libraries = {"usearch": Usearch, "hnswlib": Hnswlib, "hnsw_rs": HnswRs}
        peers = [peer(vectors) for name, peer in libraries.items() if name in args.peers]
        if "pgvector" in args.peers:
            if not args.postgres:
                import pgserver

                postgres = pgserver.get_server(folder)
                postgres.psql("ALTER SYSTEM SET shared_buffers = '2GB'")
                postgres.cleanup()
                postgres = pgserver.get_server(folder)
            db = psycopg.connect(args.postgres or postgres.get_uri(), autocommit=True)
            # One process builds the whole graph in memory, which takes the least CPU time.
            db.execute(
                "SET maintenance_work_mem = '2GB'; SET max_parallel_maintenance_workers = 0; SET enable_seqscan = off"
            )
            peers.insert(0, Sql("pgvector", db, db.info.backend_pid, vectors))
            peers[0].name += (
                " " + db.execute("SELECT extversion FROM pg_extension WHERE extname = 'vector'").fetchone()[0]
            )
        compare(ours, peers, vectors, source, args)
    finally:
        server.close()
        if postgres:
            postgres.cleanup()
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main()
