#!/usr/bin/env python3
"""A long run on data of ten times the memory, with kill -9 at intervals. It shows what grows with time.

TPC-C runs on all warehouses. Beside it run text and vector searches on a changing table, an async trigger, an incremental
view, schema changes, and the archive into a local folder. The run fails unless:

* TPC-C's consistency conditions hold, no acknowledged commit is lost, and the consumers agree with their tables;
* a restore from the archive has all new orders and payments;
* the process stays within `--memory` and a tenth, and each start takes at most 10 s;
* memory, disk per row and the time to start are at most a fifth worse in the last third than in the second.

    python3 benches/long_run.py --ndb target/release/ndb [--minutes 45] [--plot docs/images/long-run.svg]

Needs psycopg, matplotlib for the plot, and free space of four times the data.
"""

import argparse
import collections
import contextlib
import functools
import pathlib
import random
import re
import statistics
import subprocess
import sys
import tempfile
import threading
import time

import psycopg

import tpcc
from harness import Server

START_S_MAX, SAMPLE_S, DOCUMENTS = 10, 5, 50_000
# Starts that differ by less than this count as equal.
START_NOISE_S = 1
WAREHOUSE_TABLES = "warehouse stock district customer history orders new_order order_line".split()
VECTOR = "ARRAY(SELECT sin(({0}) %% 500 * d) + sin(({0}) * d) / 4 FROM generate_series(1, 64) d)::vector"
BODY = "concat_ws(' ', 'w' || ({0}) %% 1000, 'x' || ({0}) %% 37, md5(({0})::text))"
CONSUMERS = """
CREATE TABLE paid (w int PRIMARY KEY, amount numeric);
INSERT INTO paid SELECT w_id, w_ytd FROM warehouse;
CREATE FUNCTION add_payment() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN UPDATE paid SET amount = amount + NEW.h_amount WHERE w = NEW.h_w_id; RETURN NULL; END $$;
CREATE TRIGGER paying AFTER INSERT ON history FOR EACH ROW ASYNC EXECUTE FUNCTION add_payment();
CREATE MATERIALIZED VIEW topics WITH (incremental) AS SELECT topic, count(*) AS n FROM documents GROUP BY topic
"""
# Each can be repeated after a kill.
SCHEMA_CHANGES = [
    "ALTER TABLE item ADD COLUMN IF NOT EXISTS i_rank int DEFAULT 1",
    "CREATE INDEX IF NOT EXISTS by_price ON item (i_price)",
    "CREATE TABLE IF NOT EXISTS cheap AS SELECT i_id, i_name FROM item WHERE i_price < 10",
    "DROP INDEX IF EXISTS by_price",
    "ALTER TABLE item DROP COLUMN IF EXISTS i_rank",
    "DROP TABLE IF EXISTS cheap",
]


def disk_bytes(folder):
    total = 0
    for path in pathlib.Path(folder).rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_blocks * 512
    return total


def load(server, data_bytes):
    """Loads one warehouse, and copies it until the store has `data_bytes`."""
    tpcc.load(argparse.Namespace(foreign_keys=False), tpcc.Scale(1, 1), server)
    with psycopg.connect(server.url(), autocommit=True) as db:
        templates, warehouses = {}, 1
        for table in WAREHOUSE_TABLES:
            names = [column.name for column in db.execute(f"SELECT * FROM {table} LIMIT 0").description]
            columns = ", ".join("'@'" if name.endswith("w_id") else name for name in names)
            with db.cursor().copy(f"COPY (SELECT {columns} FROM {table}) TO STDOUT") as copy:
                templates[table] = b"".join(bytes(piece) for piece in copy)
        while disk_bytes(f"{server.data_dir}/store") < data_bytes:
            warehouses += 1
            for table, rows in templates.items():
                with db.cursor().copy(f"COPY {table} FROM STDIN") as copy:
                    copy.write(rows.replace(b"@", b"%d" % warehouses))
        db.execute("CREATE TABLE documents (id int PRIMARY KEY, topic int, body text, v vector(64))")
        for index in "(topic)", "USING fulltext (body)", "USING hnsw (v vector_l2_ops)":
            db.execute(f"CREATE INDEX ON documents {index}")
        rows = f"SELECT i, i %% 500, {BODY}, {VECTOR} FROM generate_series(%s::int, %s::int) i".format("i")
        for first in range(0, DOCUMENTS, 2000):
            db.execute(f"INSERT INTO documents {rows}", (first, first + 1999))
        db.execute(CONSUMERS)


def count_rows(server, table):
    with psycopg.connect(server.url()) as db:
        return db.execute(f"SELECT count(*) FROM {table}").fetchone()[0]


def count_transactions(server, scale):
    """The new orders and the payments that the database has committed since its load."""
    loaded = len(scale.warehouses) * len(tpcc.DISTRICTS) * scale.customers
    return {"new_order": count_rows(server, "orders") - loaded, "payment": count_rows(server, "history") - loaded}


class Clients:
    """Threads that connect again after a kill. Any other error ends the run."""

    def __init__(self, server, scale, terminals, think_s):
        self.server, self.scale, self.is_over, self.starts = server, scale, threading.Event(), 0
        self.is_up, self.errors, self.latencies = threading.Event(), [], collections.defaultdict(list)
        self.counts, self.changes = [collections.Counter() for _ in range(terminals)], 0
        self.is_up.set()
        work = [("TPC-C", think_s, functools.partial(self.transact, counts)) for counts in self.counts]
        work += [("search", 0.1, self.search), ("edit", 0.1, self.edit), ("schema change", 20, self.change_schema)]
        self.threads = [threading.Thread(target=self.repeat, args=one, daemon=True) for one in work]
        for thread in self.threads:
            thread.start()

    def repeat(self, kind, pause_s, step):
        while self.is_up.wait() and not self.is_over.is_set():
            starts = self.starts
            try:
                with psycopg.connect(self.server.url(), autocommit=kind != "TPC-C") as db:
                    db.adapters.register_dumper(int, psycopg.types.numeric.Int4BinaryDumper)
                    while not self.is_over.wait(pause_s):
                        began = time.monotonic()
                        step(db)
                        self.latencies[kind].append(time.monotonic() - began)
            except Exception as error:
                is_disconnected = isinstance(error, RuntimeError | psycopg.OperationalError)
                if not is_disconnected or (self.is_up.is_set() and starts == self.starts):
                    self.errors.append(f"{kind}: {error!r}")
                    self.is_over.set()

    def transact(self, counts, db):
        tpcc.Terminal(db, self.scale, random.randrange(1 << 30)).transact(random.getrandbits(64), counts)

    def search(self, db):
        n = random.randrange(1000)
        query = "SELECT body FROM documents WHERE text_match(body, %s) ORDER BY bm25_score(body, %s) DESC LIMIT 10"
        assert [body.split()[0] for [body] in db.execute(query, [f"w{n}"] * 2)] == [f"w{n}"] * 10
        query = f"SELECT topic FROM documents WHERE topic < 100 ORDER BY v <-> {VECTOR.format('%(n)s')} LIMIT 10"
        assert [topic < 100 for [topic] in db.execute(query, {"n": n})] == [True] * 10

    def edit(self, db):
        change = f"UPDATE documents SET topic = {{0}} %% 500, body = {BODY}, v = {VECTOR} WHERE id = %(id)s"
        db.execute(change.format("%(n)s"), {"n": random.randrange(10**6), "id": random.randrange(DOCUMENTS)})

    def change_schema(self, db):
        db.execute(SCHEMA_CHANGES[self.changes % len(SCHEMA_CHANGES)])
        self.changes += 1

    def kill_server(self):
        self.is_up.clear()
        self.server.restart()
        self.starts += 1
        self.is_up.set()

    def stop(self):
        self.is_over.set()
        for thread in self.threads:
            thread.join()


def p99_ms(seconds):
    return sorted(seconds)[len(seconds) * 99 // 100] * 1000


def watch(server, clients, args):
    """Takes samples and kills the server until the time is over. Returns pairs of a minute and a value for each figure."""
    figures, began, seen = collections.defaultdict(list), time.monotonic(), 0
    while not clients.is_over.wait(SAMPLE_S) and (minute := (time.monotonic() - began) / 60) < args.minutes:
        sample = {"memory, MiB": server.status("VmRSS") / 1024, "peak": server.status("VmHWM") / 1024}
        if rows := sum(map(int, re.findall(r"^ndb_rows\S* (\d+)", server.get("/metrics"), re.M))):
            sample["disk per row, bytes"] = disk_bytes(server.data_dir) / rows
        if recent := clients.latencies["TPC-C"][seen:]:
            sample["TPC-C p99, ms"], seen = p99_ms(recent), seen + len(recent)
        if minute >= (clients.starts + 1) * args.kill_minutes:
            clients.kill_server()
            sample["start, s"] = server.ready_s
            print(f"minute {minute:.0f}:", "; ".join(f"{name} {n:.1f}" for name, n in sample.items()), flush=True)
        for name, value in sample.items():
            figures[name].append((minute, value))
    return figures


def check_data(server, clients, before):
    acknowledged, found = sum(clients.counts, collections.Counter(before)), count_transactions(server, clients.scale)
    for kind, count in found.items():
        # A kill can come between a commit and its answer.
        if not 0 <= count - acknowledged[kind] <= clients.starts * len(clients.counts):
            yield f"{kind} was committed {count} times, and acknowledged {acknowledged[kind]} times"
    with psycopg.connect(server.url(), autocommit=True) as db:
        for consumer, derived, source in [
            ("history.paying", "paid", "SELECT w_id, w_ytd FROM warehouse"),
            ("topics", "topics", "SELECT topic, count(*) FROM documents GROUP BY 1"),
        ]:
            db.execute(f"WAIT FOR CONSUMER {consumer}")
            if sorted(db.execute(f"SELECT * FROM {derived}")) != sorted(db.execute(source)):
                yield f"{derived} differs from its source"
        for table in "documents", "orders":
            yield from map(str, db.execute(f"CHECK COLLECTION {table}"))
    tpcc.check(clients.scale, server, found)


def check_archive(server, scale, archive):
    """Stops the server, which stores the rest of its log, and compares it with a copy from the archive."""
    expected = count_transactions(server, scale)
    server.stop()
    with Server(server.ndb, options=server.options[:2], is_started=False) as copy:
        began = time.monotonic()
        subprocess.run([server.ndb, "restore", archive, "--data-dir", copy.data_dir], check=True)
        copy.start()
        print(f"an archive of {disk_bytes(archive) >> 20} MiB serves after {time.monotonic() - began:.0f} s")
        if (found := count_transactions(copy, scale)) != expected:
            yield f"the archive has {found} instead of {expected}"


def check_figures(figures, args):
    for name, limit in ("peak", args.memory_mb * 1.1), ("start, s", START_S_MAX):
        worst = max((value for _, value in figures[name]), default=0)
        print(f"{name}: at most {worst:.1f}, with a limit of {limit:.0f}")
        if worst > limit:
            yield f"{name} exceeds its limit"
    for name, noise in ("memory, MiB", 0), ("disk per row, bytes", 0), ("start, s", START_NOISE_S):
        thirds = [[value for minute, value in figures[name] if minute * 3 // args.minutes == n] for n in (1, 2)]
        if all(thirds):
            second, last = map(statistics.mean, thirds)
            print(f"{name}: {second:.1f} in the second third, {last:.1f} in the last")
            if last > max(second * 1.2, second + noise):
                yield f"{name} grows"


def plot(figures, path):
    import matplotlib.pyplot as plt

    plt.rcParams["svg.fonttype"] = "none"
    names = ["memory, MiB", "disk per row, bytes", "start, s", "TPC-C p99, ms"]
    figure, axes = plt.subplots(2, 2, figsize=(9, 5), sharex=True, layout="constrained")
    for name, axis in zip(names, axes.flat, strict=True):
        axis.plot(*zip(*figures[name], strict=True), "o" if name == "start, s" else "-", linewidth=1)
        axis.set(title=name, ylim=(0, axis.get_ylim()[1] * 1.1))
    figure.supxlabel("minutes")
    figure.savefig(path)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--minutes", type=float, default=45)
    parser.add_argument("--kill-minutes", type=float, default=7, help="the time between two kills")
    parser.add_argument("--memory-mb", type=int, default=512)
    parser.add_argument("--factor", type=float, default=10, help="the size of the data, in multiples of the memory")
    parser.add_argument("--terminals", type=int, default=4)
    parser.add_argument("--think-ms", type=float, default=50, help="the pause of a terminal between two transactions")
    parser.add_argument("--data-dir", help="keeps the data there, and skips the load if it exists")
    parser.add_argument("--no-archive", action="store_true")
    parser.add_argument("--plot")
    args = parser.parse_args()
    is_loaded = args.data_dir and pathlib.Path(args.data_dir).exists()
    options = ["--memory", f"{args.memory_mb}MB"]
    with tempfile.TemporaryDirectory() as archive, Server(args.ndb, args.data_dir, options=options) as server:
        if not is_loaded:
            load(server, args.factor * args.memory_mb * 2**20)
        scale = tpcc.Scale(count_rows(server, "warehouse"), 1)
        before = count_transactions(server, scale)
        peak = server.status("VmHWM") / 1024
        print(
            f"{len(scale.warehouses)} warehouses, {disk_bytes(server.data_dir) >> 20} MiB; peak {peak:.0f}", flush=True
        )
        server.options += [] if args.no_archive else ["--archive", archive]
        server.restart()
        clients = Clients(server, scale, args.terminals, args.think_ms / 1000)
        figures = watch(server, clients, args)
        clients.stop()
        for kind, seconds in clients.latencies.items():
            median = statistics.median(seconds) * 1000
            print(f"{kind}: {len(seconds):,} times, median {median:.0f} ms, p99 {p99_ms(seconds):.0f} ms", flush=True)
        if args.plot:
            plot(figures, args.plot)
        problems = clients.errors or list(check_data(server, clients, before))
        figures["peak"] += [(0, peak), (args.minutes, server.status("VmHWM") / 1024)]
        problems += check_figures(figures, args)
        if not problems and not args.no_archive:
            problems += check_archive(server, scale, archive)
    print("\n".join(problems) or "all checks hold")
    return bool(problems)


if __name__ == "__main__":
    sys.exit(main())
