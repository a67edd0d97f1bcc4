"""The recall of approximate vector search, compared with exact answers from numpy.

    python -m search.vectors --ndb PATH [--rows 20000] [--queries 300] [--replacements 5] [--recall 0.98]
        [--dimensions 1536] [--distribution far] [--then noise]

The vectors are those of `--vectors`, or the embeddings of the atlas. Where more are needed, each is a mix of a real one
and one of its neighbours. Queries are mixed from real vectors that are not in the table. Filters allow
0.1 to 100 % of the rows, at random or correlated with the vectors: the rows that lie furthest in one direction.

`--dimensions` cuts the vectors, or widens them by random features. `--distribution` makes them harder: `far` from the
origin, with many `duplicates`, in a few tight `clusters`, or `noise` without any structure. With `--then`, all rows are
finally replaced by those of another distribution, and the very next queries are measured.

The filters are measured after a build that was killed and begun again, after each row was replaced several times, and
after kill -9 while rows were being linked. Every answer must have as many rows as exist, rows that satisfy the filter,
and exact distances. The mean recall must be at most one point below the target. With --cost, the server's CPU time must
be at most 1.5 times that of the exact scan; that needs a release build and a quiet machine.

Exit code 0 when everything held. The last line says "vectors: N passed N failed".
"""

import argparse
import os
import re
import shutil
import struct
import sys
import tempfile
import threading
import time

import numpy as np
import psycopg
import pyarrow.parquet as pq

from testbed.outside_data import atlas_file
from testbed.server import Server

K = 10
PERCENTS = [0.1, 1, 10, 30, 80, 100]
HELD_OUT = 1000
COPY_ROWS = 5000
# A filter is `column < n`, over a rank of the rows from 0 to this.
RANKS = 100_000
INDEX = "CREATE INDEX items_v ON items USING hnsw (v vector_cosine_ops) WITH (m = {0.m}, ef_construction = {0.ef_construction})"


class Embeddings:
    """Real embeddings, and any number of vectors that are distributed like them."""

    def __init__(self, real, seed, dimensions=None):
        self.random = np.random.default_rng(seed)
        real = unit(self.random.permutation(real[:, :dimensions]))
        if (dimensions or 0) > real.shape[1]:
            real = unit(np.sin(real @ self.random.standard_normal((real.shape[1], dimensions), dtype=np.float32)))
        self.held_out, self.real = real[:HELD_OUT], real[HELD_OUT:]

    @staticmethod
    def of_atlas(data, seed, dimensions=None):
        column = pq.read_table(atlas_file(data, "packages"), columns=["embedding"])["embedding"]
        flat = column.combine_chunks().flatten().to_numpy(zero_copy_only=False)
        return Embeddings(flat.reshape(len(column), -1).astype(np.float32), seed, dimensions)

    def mixed(self, count, of):
        """Each lies between one of `of` and the nearest of 16 others, with some noise."""
        parts = []
        for at in range(0, count, 2000):
            first = of[self.random.integers(len(of), size=min(2000, count - at))]
            others = of[self.random.integers(len(of), size=(len(first), 16))]
            nearest = others[np.arange(len(first)), np.einsum("nd,nkd->nk", first, others).argmax(axis=1)]
            noise = unit(self.random.standard_normal(first.shape, dtype=np.float32))
            parts.append(unit(first + self.random.random((len(first), 1), dtype=np.float32) * nearest + 0.2 * noise))
        return np.concatenate(parts) if parts else of[:0]

    def rows(self, count):
        return np.concatenate([self.real[:count], self.mixed(max(0, count - len(self.real)), self.real)])

    def queries(self, count):
        return self.mixed(count, self.held_out)


def unit(vectors):
    return vectors / np.linalg.norm(vectors, axis=1, keepdims=True)


def duplicated(source, vectors):
    """A tenth are copies of one vector, and half are copies of 200 others."""
    chance = source.random.random((len(vectors), 1))
    copies = source.real[source.random.integers(1, 201, size=len(vectors))]
    return np.where(chance < 0.1, source.real[0], np.where(chance < 0.6, copies, vectors))


# Each changes vectors of an `Embeddings`, for rows and for queries.
DISTRIBUTIONS = {
    "plain": lambda _, vectors: vectors,
    "far": lambda source, vectors: unit(vectors - 10 * source.real[1]),
    "duplicates": duplicated,
    "clusters": lambda source, vectors: unit(vectors + 10 * source.real[source.random.integers(8, size=len(vectors))]),
    "noise": lambda source, vectors: unit(source.random.standard_normal(vectors.shape, dtype=np.float32)),
}


def binary(vector):
    """A vector in pgvector's binary form."""
    return struct.pack(">HH", len(vector), 0) + vector.astype(">f4").tobytes()


def send_vectors_as_binary(connection):
    oid = connection.execute("SELECT pg_typeof('[1]'::vector)::oid").fetchone()[0]
    members = {"oid": oid, "format": psycopg.pq.Format.BINARY, "dump": lambda _, vector: binary(vector)}
    connection.adapters.register_dumper(np.ndarray, type("VectorDumper", (psycopg.adapt.Dumper,), members))


def copy(connection, table, integers, vectors):
    """Loads rows of some `int` columns and a vector."""
    for at in range(0, len(vectors), COPY_ROWS):
        data = [b"PGCOPY\n\xff\r\n\0" + bytes(8)]
        for numbers, vector in zip(integers[at : at + COPY_ROWS].tolist(), vectors[at : at + COPY_ROWS]):
            data.append(struct.pack(">h", len(numbers) + 1) + b"".join(struct.pack(">ii", 4, n) for n in numbers))
            data.append(struct.pack(">i", 4 + 4 * len(vector)) + binary(vector))
        with connection.cursor().copy(f"COPY {table} FROM STDIN (FORMAT BINARY)") as stream:
            stream.write(b"".join(data) + b"\xff\xff")


class Run:
    def __init__(self, options, folder):
        self.options, self.folder = options, folder
        if options.vectors:
            self.source = Embeddings(np.load(options.vectors).astype(np.float32), options.seed, options.dimensions)
        else:
            self.source = Embeddings.of_atlas(options.data, options.seed, options.dimensions)
        self.random = self.source.random
        self.distribution = options.distribution
        self.vectors = self.distributed(self.source.rows(options.rows))
        self.direction = self.source.real[0]
        self.heights = np.sort(-self.vectors @ self.direction)
        self.ranks = {"random": self.random.integers(RANKS, size=options.rows), "correlated": self.rank(self.vectors)}
        self.passed = self.failed = 0
        self.server = None

    def distributed(self, vectors):
        return DISTRIBUTIONS[self.distribution](self.source, vectors)

    def queries(self, count):
        return self.distributed(self.source.queries(count))

    def rank(self, vectors):
        places = np.searchsorted(self.heights, -vectors @ self.direction)
        return np.minimum(places * RANKS // len(self.heights), RANKS - 1)

    def start(self, cores):
        self.server = Server(self.options.ndb, f"{self.folder}/data", cores, self.options.serve)
        self.db = self.connect()

    def connect(self):
        db = psycopg.connect(self.server.url(role="postgres"), autocommit=True, sslmode="disable")
        send_vectors_as_binary(db)
        return db

    def check(self, holds, what):
        self.passed, self.failed = self.passed + bool(holds), self.failed + (not holds)
        if not holds:
            print(f"FAILED {what}", flush=True)

    def put(self, table, ids):
        integers = np.stack([ids, self.ranks["random"][ids], self.ranks["correlated"][ids]], axis=1)
        copy(self.db, table, integers, self.vectors[ids])

    def load(self):
        columns = f"(id int PRIMARY KEY, random int, correlated int, v vector({self.vectors.shape[1]}))"
        self.db.execute(f"CREATE TABLE items {columns}; CREATE TABLE incoming {columns}")
        self.db.execute("CREATE INDEX ON items (random); CREATE INDEX ON items (correlated)")
        self.put("items", np.arange(len(self.vectors)))

    def kill_a_build(self):
        """Kills the server once SHOW JOBS says that a tenth of the index is built."""

        def build(db):
            try:
                db.execute(INDEX.format(self.options))
            except psycopg.OperationalError:
                pass

        thread = threading.Thread(target=build, args=[self.connect()])
        thread.start()
        seen = False
        while thread.is_alive() and not seen:
            time.sleep(0.02)
            jobs = self.db.cursor(row_factory=psycopg.rows.dict_row).execute("SHOW JOBS")
            seen = any(job["state"] == "running" and job["done"] * 10 > len(self.vectors) for job in jobs)
        self.server.kill()
        thread.join()
        self.check(seen, "the build showed no progress")

    def replace(self, ids, by_update):
        self.vectors[ids] = self.distributed(self.source.mixed(len(ids), self.source.real))
        self.ranks["correlated"][ids] = self.rank(self.vectors[ids])
        if by_update:
            self.put("incoming", ids)
            self.db.execute("UPDATE items SET v = n.v, correlated = n.correlated FROM incoming n WHERE n.id = items.id")
            self.db.execute("TRUNCATE incoming")
        else:
            self.db.execute("DELETE FROM items WHERE id = ANY(%s::int[])", [ids.tolist()])
            self.put("items", ids)
        newest = "SELECT v <=> %(v)s FROM items ORDER BY v <=> %(v)s LIMIT 1"
        self.db.execute("SET hnsw.ef_search = 40")
        distance = self.db.execute(newest, {"v": self.vectors[ids[-1]]}).fetchone()[0]
        self.db.execute("RESET hnsw.ef_search")
        return distance < 1e-5

    def replace_all(self, times):
        """In pieces, each after the last is linked. Else the server would discard the graph and build a new one."""
        found = []
        for turn in range(times):
            for at, ids in enumerate(np.array_split(self.random.permutation(len(self.vectors)), 20)):
                found.append(self.replace(ids, by_update=(turn + at) % 2))
                self.wait_until_linked()
        self.check(np.mean(found) >= 0.9, f"{np.mean(found):.0%} of the new rows were found at once")

    def change_distribution(self, distribution):
        """The efforts that were measured on the old rows must not be used for the new ones."""
        self.distribution = distribution
        self.heights = np.sort(-self.queries(5000) @ self.direction)
        self.replace_all(1)
        self.db.execute(f"SET vector_recall = {self.options.recall}")
        for where, bound in [("", RANKS), (f"WHERE random < {RANKS * 8 // 10}", RANKS * 8 // 10)]:
            queries, what = self.queries(30), f"the first queries of {distribution} {where}"
            recall = self.recall(self.ask(where, queries)[0], queries, self.ranks["random"] < bound, what)
            # So few queries vary by more than a point.
            self.check(recall >= self.options.recall - 0.03, f"{what}: recall {recall:.3f}")
        self.measure(f"after all rows were replaced by {distribution}")

    def plan(self, query, where=""):
        sql = f"EXPLAIN ANALYZE SELECT id FROM items {where} ORDER BY v <=> %s LIMIT {K}"
        return "\n".join(line for (line,) in self.db.execute(sql, [query]))

    def is_linked(self):
        """Whether every shard uses its lists or graph. Up to 1 % of the rows may wait for the next sweep."""
        self.db.execute("SET hnsw.ef_search = 1")
        plan = self.plan(self.vectors[0])
        self.db.execute("RESET hnsw.ef_search")
        waiting = sum(map(int, re.findall(r"(\d+) rows not yet linked", plan)))
        return "scan of" not in plan and waiting <= len(self.vectors) // 100

    def wait_until_linked(self):
        deadline = time.monotonic() + 600
        while not self.is_linked():
            if time.monotonic() > deadline:
                raise SystemExit(f"the rows are not linked:\n{self.plan(self.vectors[0])}")
            # Each test is a search, which takes longer in a large table.
            time.sleep(0.05 + len(self.vectors) / 200_000)

    def ask(self, where, queries):
        """The answers, and the server's CPU seconds."""
        sql = f"SELECT id, v <=> %(v)s FROM items {where} ORDER BY v <=> %(v)s LIMIT {K}"
        before = self.server.cpu_seconds()
        answers = [self.db.execute(sql, {"v": query}, prepare=True).fetchall() for query in queries]
        return answers, self.server.cpu_seconds() - before

    def recall(self, answers, queries, allowed, what):
        ids, recalls, is_right = np.flatnonzero(allowed), [], True
        wanted = min(K, len(ids))
        for answer, distances in zip(answers, 1 - queries @ self.vectors.T):
            found, given = [id for id, _ in answer], [distance for _, distance in answer]
            is_right &= len(set(found)) == wanted and allowed[found].all() and given == sorted(given)
            is_right &= np.allclose(given, distances[found], atol=1e-5)
            if wanted:
                kth = np.partition(distances[ids], wanted - 1)[wanted - 1]
                recalls.append(np.mean(distances[found] <= kth + 1e-6))
        self.check(is_right, f"{what}: an answer is short, or has a wrong row or distance")
        return np.mean(recalls or [1])

    def measure(self, title):
        print(f"{title}\n  filter            recall  index  CPU of exact  plan", flush=True)
        count, target = self.options.queries, self.options.recall
        filters = [(column, percent) for column in self.ranks for percent in self.options.percents if percent < 100]
        for column, percent in [*filters, ("random", 100)]:
            what, bound = f"{column} {percent:g} %", int(percent * RANKS / 100)
            where = f"WHERE {column} < {bound}" if percent < 100 else ""
            allowed, queries = self.ranks[column] < bound, self.queries(count)
            self.db.execute(f"SET vector_recall = {target}")
            # The first samples are taken with other queries than those that are measured.
            self.ask(where, self.queries(count))
            answers, seconds = self.ask(where, queries)
            plans = [self.plan(query, where) for query in queries[:10]]
            self.db.execute("SET vector_recall = 1")
            some = queries if self.options.cost else queries[:20]
            exact, exact_seconds = self.ask(where, some)
            self.check(self.recall(exact, some, allowed, what) == 1, f"{title}, {what}: vector_recall = 1 is not exact")
            recall = self.recall(answers, queries, allowed, what)
            self.check(recall >= target - 0.01, f"{title}, {what}: recall {recall:.3f}")
            cost = seconds / len(queries) / (exact_seconds / len(some))
            self.check(cost <= 1.5 or not self.options.cost, f"{title}, {what}: {cost:.2f} times the exact scan")
            walks = np.mean([bool(re.search(r"(walk|list search) of", plan)) for plan in plans])
            shown = re.search(r"ef_search [^\n]*recall [\d.]+", "".join(plans))
            print(
                f"  {what:17} {recall:.3f}   {walks:4.0%}   {cost:.2f}          {shown[0] if shown else ''}", flush=True
            )
        self.db.execute("RESET vector_recall")
        # With --cost the choice is judged by its cost: near 100,000 rows a walk and a scan cost the same.
        self.check(walks > 0 or self.options.cost, f"{title}: no query without a filter used the lists or the graph")
        self.check(self.db.execute("SELECT * FROM ndb_vector_recall").fetchall(), "ndb_vector_recall is empty")
        self.check(not self.db.execute("CHECK COLLECTION items").fetchall(), f"{title}: CHECK COLLECTION")

    def run(self):
        self.start(2)
        self.load()
        self.kill_a_build()
        self.start(2)
        before = self.server.cpu_seconds()
        self.db.execute(INDEX.format(self.options))
        print(f"built in {self.server.cpu_seconds() - before:.1f} s of CPU time")
        self.check(self.is_linked(), "CREATE INDEX ended before its rows were linked")
        self.measure("after a killed build")
        if self.options.replacements:
            self.replace_all(self.options.replacements)
            self.measure(f"after {self.options.replacements} replacements of all rows")
        self.replace(self.random.permutation(len(self.vectors))[: len(self.vectors) // 5], by_update=True)
        self.db.execute("CHECKPOINT")
        self.server.kill()
        self.start(1)
        self.wait_until_linked()
        self.measure("after kill -9 while rows were linked, on one core")
        if self.options.then:
            self.change_distribution(self.options.then)
        self.server.stop()
        self.start(4)
        self.check(self.is_linked(), "a start lost the lists or the graph")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--data", default=os.environ.get("NODEDB_TEST_DATA"))
    parser.add_argument("--vectors", help="a numpy file of real embeddings, as benches/embed_sentences.py makes it")
    parser.add_argument("--serve", default=["--shards", "4"], type=str.split, help="more arguments of ndb serve")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--rows", type=int, default=20_000, help="at least 11,000 with the default m, or all queries scan"
    )
    parser.add_argument("--dimensions", type=int, help="fewer than 64 are indexed by a graph, and others by lists")
    parser.add_argument("--distribution", choices=DISTRIBUTIONS, default="plain")
    parser.add_argument("--then", choices=DISTRIBUTIONS)
    parser.add_argument("--m", type=int, default=16)
    parser.add_argument("--ef-construction", type=int, default=64)
    parser.add_argument("--queries", type=int, default=300)
    parser.add_argument("--percents", default=PERCENTS, type=lambda text: [float(p) for p in text.split(",")])
    parser.add_argument("--replacements", type=int, default=5)
    parser.add_argument("--recall", type=float, default=0.98)
    parser.add_argument("--cost", action="store_true")
    options = parser.parse_args()
    folder = tempfile.mkdtemp(prefix="ndb-vectors-")
    run = Run(options, folder)
    try:
        run.run()
    finally:
        if run.server:
            run.server.kill()
        shutil.rmtree(folder, ignore_errors=True)
    print(f"vectors: {run.passed} passed {run.failed} failed")
    sys.exit(1 if run.failed else 0)


if __name__ == "__main__":
    main()
