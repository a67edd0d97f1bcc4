#!/usr/bin/env python3
"""The top ten by vector, by text score and by fusion, under filters: NodeDB and PostgreSQL in turn.

    python3 benches/hybrid.py --ndb target/release/ndb --postgres BIN [--rows 1000000] [--plot hybrid.svg]

BIN has the programs of a PostgreSQL with pgvector 0.8 and PostGIS. The plot needs matplotlib.

The data is mixed from real data: each row joins the texts of two Debian packages, and its 384 dimensions are a weighted
sum of their embeddings. Places and tenants are random. `topic` follows the first principal component of the embeddings,
so a filter on it is correlated with them. A filter uses an ordered index, then also a spatial and a text index. The
table shows the share of rows that it really keeps.

Recall is measured against each server's own exact answer. pgvector uses iterative scans, and gets the least effort that
reaches the target, or else searches exactly. PostgreSQL has no BM25, so it ranks by the simpler `ts_rank`. CPU time is that
of all of a server's processes, so beside the writer it includes the writes. Commits are durable on both servers.
Each round repeats the same queries, so their pages are in memory. `vectors.py` asks many more.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import itertools
import json
import math
import os
import pathlib
import re
import statistics
import tempfile
import threading
import time

import numpy as np
import psycopg

from harness import Postgres, Server, cpu_seconds, record

# isort: split
from cross_engine import atlas

VALUES = 100_000  # of tenants and of topics
WRITE_BATCH = 50
EFFORTS = [10, 20, 40, 70, 100, 150, 250, 400, 650, 1000]
COMMON_WORDS = ["package", "library", "file", "data", "tool", "support", "provide", "use"]
COLUMNS = "id int PRIMARY KEY, tenant int, topic int, body text, place geometry(Point), embedding vector(384)"
COPY = "COPY items (id, tenant, topic, body, place, embedding) FROM STDIN"
INDEXES = ["btree (tenant)", "btree (topic)", "gist (place)", "hnsw (embedding vector_cosine_ops)"]
DISTANCE = "embedding <=> %(vector)s::vector"

Case = collections.namedtuple("Case", "ranking percent engines column")
Figures = collections.namedtuple("Figures", "recall cpu_ms p50_ms p99_ms")


class Data:
    """Generates rows and questions from the atlas."""

    def __init__(self, folder):
        self.folder, self.packages = folder, atlas.read_packages(folder)
        self.vectors = np.array([row["embedding"] for row in self.packages])
        self.axis = np.linalg.eigh(np.cov(self.vectors.T)).eigenvectors[:, -1]
        self.topics = np.sort(self.mixed(np.random.default_rng(0), VALUES)[1] @ self.axis)

    def mixed(self, random, count):
        """Pairs of packages (count × 2) and their mixed unit vectors (count × 384)."""
        pairs = random.integers(len(self.vectors), size=(count, 2))
        vectors = self.vectors[pairs[:, 0]] + random.uniform(0.3, 0.8, (count, 1)) * self.vectors[pairs[:, 1]]
        return pairs, vectors / np.linalg.norm(vectors, axis=1, keepdims=True)

    def lines(self, first, count):
        """Rows in the text format of COPY. The same arguments give the same rows."""
        random, lines = np.random.default_rng([1, first]), []
        for key, (a, b), vector in zip(itertools.count(first), *self.mixed(random, count)):
            body = re.sub(r"[\s\\]+", " ", f"{self.packages[b]['summary']}. {self.packages[a]['description']}")
            topic = min(np.searchsorted(self.topics, vector @ self.axis), VALUES - 1)
            place = f"POINT({random.random()} {random.random()})"
            lines.append(f"{key}\t{random.integers(VALUES)}\t{topic}\t{body}\t{place}\t{vector.round(5).tolist()}\n")
        return "".join(lines)

    def questions(self):
        """Pairs of a vector that is in no row, and up to three words of the package nearest to it."""
        for vector in atlas.read_questions(self.folder):
            nearest = self.packages[np.argmax(self.vectors @ vector)]
            words = re.findall("[a-z]{4,}", f"{nearest['summary']} {nearest['description']}".lower())
            yield str(vector.tolist()), words[:3]


class System:
    """A server with the table. A subclass has its dialect."""

    def __init__(self, server):
        self.server, self.rows, self.common_share, self.write_rate = server, 0, None, None
        self.db = self.connect()

    def connect(self):
        return psycopg.connect(self.server.url(), autocommit=True, sslmode="disable")

    def processes(self):
        pid = self.server.pid
        return [pid, *pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]

    def cpu_since(self, before):
        """The CPU seconds of each living process, less those in `before`."""
        now = {}
        for pid in self.processes():
            with contextlib.suppress(OSError):
                now[pid] = cpu_seconds(pid) - before.get(pid, 0)
        return now

    def append(self, db, lines):
        with db.cursor().copy(COPY) as copy:
            copy.write(lines)
        self.rows += lines.count("\n")

    def prepare(self, data, rows):
        """Loads and indexes the table, unless an earlier run has left it. The rows of that run's writer are deleted."""
        if self.db.execute("SELECT to_regclass('items')").fetchone()[0]:
            self.db.execute(f"DELETE FROM items WHERE id >= {rows}")
            self.rows = rows
        else:
            self.db.execute(self.schema)
            for first in range(0, rows, 10_000):
                self.append(self.db, data.lines(first, min(10_000, rows - first)))
            self.build()
        self.common_share = self.share(self.has_common_word())

    def build(self):
        for index in [*INDEXES, self.text_index]:
            before, began = self.cpu_since({}), time.perf_counter()
            self.db.execute(f"CREATE INDEX ON items USING {index}")
            cpu_s = sum(self.cpu_since(before).values())
            print(f"{self.name}, {index}: {time.perf_counter() - began:.1f} s, {cpu_s:.1f} s of CPU", flush=True)
        self.db.execute("VACUUM ANALYZE items")
        self.db.execute("CHECKPOINT")

    def print_sizes(self):
        maps = (pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in self.processes())
        memory_kb = sum(int(re.search(r"Pss: +(\d+)", text)[1]) for text in maps)
        blocks = sum(path.stat().st_blocks for path in pathlib.Path(self.server.data_dir).rglob("*"))
        print(f"{self.name}: {memory_kb >> 10} MiB of memory, {blocks >> 11} MiB on disk with the log")

    def share(self, condition):
        return self.db.execute(f"SELECT count(*) FROM items WHERE {condition}").fetchone()[0] / self.rows

    def has_common_word(self):
        return self.matches.format(f"'{self.either.join(COMMON_WORDS)}'")

    def condition(self, case):
        share, terms = case.percent / 100, []
        if case.engines == 3:
            share /= self.common_share
            terms.append(self.has_common_word())
        if case.engines >= 2:
            share = math.sqrt(share)
            terms.append(f"ST_DWithin(place, ST_Point(0.5, 0.5), {math.sqrt(share / math.pi)})")
        if case.engines >= 1:
            terms.append(f"{case.column} < {round(share * VALUES)}")
        return " AND ".join(terms) or "true"

    def statement(self, case, distance):
        rows = f"FROM items WHERE {self.condition(case)}"
        matching = f"{rows} AND {self.matches.format('%(words)s')}"
        return {
            "vector": f"SELECT id {rows} ORDER BY {distance} LIMIT 10",
            "text": f"SELECT id {matching} ORDER BY {self.score} DESC, id LIMIT 10",
            "fusion": self.fusion.format(rows=rows, matching=matching, distance=distance, score=self.score),
        }[case.ranking]

    def ask(self, case, effort, questions):
        """The ids of each answer, the seconds that each took, and the CPU seconds of all. No effort means exact."""
        sql, answers, seconds = self.statement(case, self.set_effort(effort)), [], []
        before = self.cpu_since({})
        for vector, words in questions:
            began = time.perf_counter()
            rows = self.db.execute(sql, {"vector": vector, "words": self.either.join(words)}, prepare=True)
            answers.append([key for (key,) in rows])
            seconds.append(time.perf_counter() - began)
        return answers, seconds, sum(self.cpu_since(before).values())

    @contextlib.contextmanager
    def writing(self, data, rate):
        """Inserts `rate` rows a second meanwhile, or as many as the server takes."""
        is_done = threading.Event()

        def write():
            with self.connect() as db:
                began, first = time.perf_counter(), self.rows
                while not is_done.wait(max(0, began + (self.rows - first) / rate - time.perf_counter())):
                    self.append(db, data.lines(self.rows, WRITE_BATCH))
                self.write_rate = (self.rows - first) / (time.perf_counter() - began)
                print(f"{self.name} took {self.write_rate:.0f} writes a second")

        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            writer = pool.submit(write)
            try:
                yield
            finally:
                is_done.set()
            writer.result()


class NodeDB(System):
    name, either = "NodeDB", " OR "
    schema, text_index = f"CREATE TABLE items ({COLUMNS})", "fulltext (body)"
    matches, score = "text_match(items, {})", "bm25_score(items, %(words)s)"
    # By ranks alone, like the query of the peer.
    fusion = "SELECT id {rows} ORDER BY rrf({distance}, {score}, strength => false) DESC LIMIT 10"

    def set_effort(self, effort):
        self.db.execute(f"SET vector_recall = {effort or 1}")
        return DISTANCE


class Peer(System):
    name, either = "PostgreSQL", " | "
    schema = f"""CREATE EXTENSION vector; CREATE EXTENSION postgis;
        CREATE TABLE items ({COLUMNS}, words tsvector GENERATED ALWAYS AS (to_tsvector('english', body)) STORED)
            WITH (toast_tuple_target = 8160)"""
    text_index = "gin (words)"
    matches, score = "words @@ to_tsquery('english', {})", "ts_rank(words, to_tsquery('english', %(words)s))"
    fusion = """WITH near AS (SELECT id, {distance} AS value {rows} ORDER BY 2 LIMIT 100),
            best AS (SELECT id, {score} AS value {matching} ORDER BY 2 DESC, id LIMIT 100)
        SELECT id FROM (SELECT id, row_number() OVER (ORDER BY value, id) AS place FROM near
            UNION ALL SELECT id, row_number() OVER (ORDER BY value DESC, id) FROM best) ranked
        GROUP BY id ORDER BY sum(1::float8 / (60 + place)) DESC, id LIMIT 10"""

    def set_effort(self, effort):
        if not effort:
            return f"({DISTANCE}) + 0"
        self.db.execute(f"SET hnsw.ef_search = {effort}; SET hnsw.max_scan_tuples = {max(20_000, 500 * effort)}")
        return DISTANCE


def recall(answers, exact):
    wanted = sum(map(len, exact))
    return sum(len({*a} & {*b}) for a, b in zip(answers, exact)) / wanted if wanted else 1


def figures(rounds, exact=None):
    """Summarises results of `System.ask`. Without exact answers the recall is NaN."""
    answers, seconds, cpu_s = zip(*rounds)
    found = statistics.mean(recall(own, exact) for own in answers) if exact else math.nan
    return Figures(found, 1e3 * statistics.median(cpu_s) / len(seconds[0]), *1e3 * np.percentile(seconds, [50, 99]))


def tune(peer, case, questions, options):
    """The peer's exact answers, and its least effort that reaches the recall. A later run reads them from a file."""
    file = options.folder / f"{'-'.join(map(str, [*case, len(questions), options.recall]))}.json"
    if not file.exists():
        exact = peer.ask(case, None, questions)[0]
        efforts = [] if case.ranking == "text" else EFFORTS
        enough = (own for own in efforts if recall(peer.ask(case, own, questions)[0], exact) >= options.recall)
        file.write_text(json.dumps([exact, next(enough, None)]))
    return json.loads(file.read_text())


def compare(ours, peer, case, questions, options):
    """The effort and the figures of each system."""
    exact, efforts = {ours: ours.ask(case, None, questions)[0]}, {ours: options.recall}
    exact[peer], efforts[peer] = tune(peer, case, questions, options)
    # NodeDB tunes itself, by sampling the recall of its first queries.
    ours.ask(case, options.recall, options.all_questions)
    # The first round warms the caches.
    rounds = [[system.ask(case, efforts[system], questions) for system in exact] for _ in range(1 + options.rounds)]
    return efforts, [figures(own, exact[system]) for system, own in zip(exact, zip(*rounds[1:]))]


def filter_name(case):
    kind = "correlated" if case.column == "topic" else "random"
    return f"{case.percent} %, {kind}, engines: {case.engines}" if case.engines else "none"


def print_row(case, share, ours, peer):
    pairs = " | ".join("" if math.isnan(a) else f"{a:.3g}; {b:.3g}" for a, b in zip(ours, peer))
    print(
        f"| {case.ranking} | {filter_name(case)} | {share:.2%} | {pairs} | {ours.cpu_ms / peer.cpu_ms:.2f} |",
        flush=True,
    )


def print_header(title):
    print(
        f"\n{title} (NodeDB; PostgreSQL)\n\n| ranking | filter | rows | recall | CPU ms | p50 ms | p99 ms | CPU ratio |"
    )
    print("|---" * 8 + "|")


def plot(results, options):
    from matplotlib.figure import Figure

    figure = Figure(figsize=(11, 6), layout="constrained")
    figure.suptitle(f"Top ten of {options.rows:,} rows at recall {options.recall}")
    for axes, ranking in zip(
        figure.subplots(1, len(options.rankings), sharey=True, squeeze=False)[0], options.rankings
    ):
        cases = [case for case in results if case.ranking == ranking]
        for at, name in enumerate([NodeDB.name, Peer.name]):
            axes.scatter([results[case][at].cpu_ms for case in cases], [*map(filter_name, cases)], label=name)
        axes.set(title=ranking, xscale="log", xlabel="CPU time of a query, ms")
    figure.axes[0].legend()
    figure.savefig(options.plot)


def run(ours, peer, options):
    data, systems = Data(options.data), (ours, peer)
    for system in systems:
        system.prepare(data, options.rows)
    options.all_questions = list(data.questions())
    questions, efforts, results = options.all_questions[: options.queries], {}, {}
    filters = [(100, 0, None), *itertools.product(options.percents, (1, 2, 3), ("tenant", "topic"))]
    print_header("Without writes")
    for case in (Case(ranking, *own) for ranking in options.rankings for own in filters):
        efforts[case], results[case] = compare(ours, peer, case, questions, options)
        print_row(case, ours.share(ours.condition(case)), *results[case])
    print()
    for ranking in options.rankings:
        ratios = [a.cpu_ms / b.cpu_ms for case, (a, b) in results.items() if case.ranking == ranking]
        record(**{ranking: statistics.geometric_mean(ratios)})
        print(
            f"{ranking}: CPU ratio {statistics.geometric_mean(ratios):.2f} (geometric mean), at most {max(ratios):.2f}"
        )
    for system in systems:
        system.print_sizes()
    if options.plot:
        plot(results, options)
    if options.writes:
        busy = collections.defaultdict(list)
        for system in systems:
            with system.writing(data, options.writes):
                for case in results:
                    busy[case].append(figures([system.ask(case, efforts[case][system], questions)]))
        print_header("Beside the writer")
        for case in busy:
            print_row(case, ours.share(ours.condition(case)), *busy[case])
        record(writes=[system.write_rate for system in systems])
        for ranking in options.rankings:
            p50s_ms = [[own.p50_ms for own in busy[case]] for case in busy if case.ranking == ranking]
            record(**{f"{ranking}_ms": [statistics.geometric_mean(of_system) for of_system in zip(*p50s_ms)]})


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--postgres", required=True, metavar="BIN")
    parser.add_argument("--data", help="the folder of the test data; see oracles/README.md#test-data")
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--rankings", nargs="+", default=["vector", "text", "fusion"])
    parser.add_argument("--percents", nargs="+", type=float, default=[10, 1, 0.1], help="each at most 50")
    parser.add_argument("--queries", type=int, default=40)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--recall", type=float, default=0.95)
    parser.add_argument("--writes", type=int, default=1000, help="rows a second; 0 skips that part")
    parser.add_argument("--memory", default="4GB")
    parser.add_argument("--plot", metavar="FILE")
    parser.add_argument("--keep", metavar="DIR", help="keep the data and the tuning there for later runs")
    options = parser.parse_args()
    os.environ["PATH"] = os.path.abspath(options.postgres) + os.pathsep + os.environ["PATH"]
    # Parallel workers end with their statement, so their CPU time could not be read.
    settings = ["max_parallel_workers=0", "jit=off", "random_page_cost=1.1", "work_mem=64MB"]
    settings += ["hnsw.iterative_scan=strict_order", "max_wal_size=2GB"]
    # A generic plan would parse the text query again for each row.
    settings += ["plan_cache_mode=force_custom_plan"]
    settings += [f"shared_buffers={options.memory}", f"maintenance_work_mem={options.memory}"]
    initdb = ["--encoding=UTF8", "--locale=C.UTF-8"]
    with tempfile.TemporaryDirectory() as temporary:
        options.folder = pathlib.Path(f"{options.keep}/{options.rows}" if options.keep else temporary)
        options.folder.mkdir(parents=True, exist_ok=True)
        with (
            Server(options.ndb, options.folder / "nodedb", options=["--memory", options.memory]) as server,
            Postgres(options.folder / "postgres", settings, initdb) as postgres,
        ):
            run(NodeDB(server), Peer(postgres), options)


if __name__ == "__main__":
    main()
