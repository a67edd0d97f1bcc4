#!/usr/bin/env python3
"""What cold partitions cost: the CPU time of aggregates, a store with a long latency, and commits without a store.

    python3 benches/cold.py --ndb target/release/ndb [--rows 5000000] [--only aggregates latency commits]

`aggregates` compares a cold table with a local columnar one, and with DuckDB on the same files. The other two start
SeaweedFS, whose program `weed` must be on the PATH. Needs `pip install duckdb psycopg`.
"""

import argparse
import contextlib
import os
import signal
import statistics
import threading
import time

import duckdb
import psycopg

from harness import process_cpu_seconds

# isort: split
# `harness` has put the oracles on the path.
from lake.growth import Series, midnight
from lake.trial import Lake, LazyStore

ROWS = """
    SELECT timestamp '2026-01-01' + n * interval '10 ms' AS seen, 'host-' || abs(hashint4(n)) % 20 AS host,
           abs(hashint4(n + 1)) % 10000 AS client, abs(hashint4(n + 2)) % 100000 / 1000::float8 AS elapsed
    FROM generate_series({}, {}) n"""
QUESTIONS = {
    "filtered count": "SELECT count(*) FROM {} WHERE elapsed > 40",
    "20 groups": "SELECT host, count(*), max(elapsed) FROM {} GROUP BY 1",
    "10,000 groups": "SELECT count(*), sum(n), max(e) FROM (SELECT count(*) n, max(elapsed) e FROM {} GROUP BY client) g",
    "by hour": "SELECT date_trunc('hour', seen), count(*), min(elapsed) FROM {} GROUP BY 1",
}
DELAY_S = 0.03


def cpu_of(pid, connection, query):
    before = process_cpu_seconds(pid)
    rows = connection.execute(query).fetchall()
    return process_cpu_seconds(pid) - before, sorted(rows)


def wait_until_idle(pid):
    """Rows are converted to columns in the background."""
    while True:
        before = process_cpu_seconds(pid)
        time.sleep(2)
        if process_cpu_seconds(pid) - before < 0.1:
            return


def serve(lake, cores=None, **tablespace):
    server = lake.serve("--memory", "2GB")
    server.restart(cores or os.cpu_count())
    connection = lake.connect()
    lake.create_tablespace(connection, **tablespace)
    return server, connection


def aggregates(lake):
    (server, connection), rows = serve(lake), lake.options.rows
    for table in "near", "far":
        connection.execute(f"CREATE TABLE {table} WITH (engine = 'columnar') AS {ROWS.format(1, 0)}")
        for first in range(0, rows, 500_000):
            connection.execute(f"INSERT INTO {table} {ROWS.format(first + 1, min(first + 500_000, rows))}")
    connection.execute("ALTER TABLE far SET TABLESPACE lake")
    wait_until_idle(server.pid)
    files = [url.removeprefix("file://") for url in lake.files() if url.endswith(".parquet")]
    duck = duckdb.connect()
    sides = [(server.pid, connection, "far"), (server.pid, connection, "near")]
    sides.append((os.getpid(), duck, f"read_parquet({files})"))
    print(f"| {rows:,} rows, ms of CPU | cold | local columnar | ratio | DuckDB {duckdb.__version__} | ratio |")
    print("|---|---|---|---|---|---|")
    for name, query in QUESTIONS.items():
        rounds = [[cpu_of(pid, own, query.format(table)) for pid, own, table in sides] for _ in range(7)]
        assert all(answer == rounds[0][0][1] for turn in rounds for _, answer in turn), name
        cold, local, peer = (statistics.median(cpu for cpu, _ in side) * 1000 for side in zip(*rounds))
        print(
            f"| {name} | {cold:.0f} | {local:.0f} | {cold / local:.2f} | {peer:.0f} | {cold / peer:.2f} |", flush=True
        )


def latency(lake):
    server, connection = serve(lake, in_bucket=True)
    series = Series(lake, connection, 1)
    series.load(midnight(400), 365, 200)
    series.maintain()
    print("| a scan of 365 partitions | requests | seconds | with 30 ms more for each request |\n|---|---|---|---|")
    seconds = {}
    for delay_s in 0, DELAY_S:
        lake.proxy.after_request = lambda *_: time.sleep(delay_s)
        server.restart()
        series.connection = lake.connect()
        for turn in "after a start", "again":
            lake.proxy.requests.clear()
            started = time.monotonic()
            series.check()
            seconds.setdefault(turn, [len(lake.proxy.requests)]).append(time.monotonic() - started)
    for turn, (requests, near, far) in seconds.items():
        print(f"| {turn} | {requests} | {near:.2f} | {far:.2f} |", flush=True)


def commits(lake):
    """Two servers with the same table take short turns. On one, a cold query and a refresh wait for the store."""
    sides, is_over, turns = [], threading.Event(), range(lake.options.turns)
    for in_bucket in False, True:
        server, connection = serve(lake, 2, in_bucket=in_bucket)
        series = Series(lake, connection, 3)
        series.load(midnight(9), 10, 100)
        series.maintain()
        connection.execute("ALTER TABLE readings SET (iceberg = on)")
        sides.append(connection)

    def repeat(connection, statement):
        while not is_over.wait(0.1):
            with contextlib.suppress(psycopg.Error):
                connection.execute(statement)

    def seconds(connection):
        started = time.monotonic()
        for _ in range(5):
            connection.execute("INSERT INTO readings VALUES (now(), 1, 1, '')")
        return time.monotonic() - started

    waiting = [(lake.connect(), statement) for statement in ("SELECT sum(value) FROM readings", "REFRESH ICEBERG")]
    lake.stack.callback(server.kill)
    lake.stack.callback(is_over.set)
    lake.store.process.send_signal(signal.SIGSTOP)
    lake.stack.callback(lake.store.process.send_signal, signal.SIGCONT)
    for arguments in waiting:
        threading.Thread(target=repeat, args=arguments, daemon=True).start()
    for kind in "hangs", "drops connections":
        plain, stopped = map(statistics.fmean, zip(*([seconds(side) for side in sides] for _ in turns)))
        print(f"with a store that {kind}: {5 / stopped:.0f} commits a second, {plain / stopped:.1%} of the rate")
        lake.proxy.faults, lake.proxy.share = ["lost request"], 1
        lake.store.process.send_signal(signal.SIGCONT)


def main():
    parts = {part.__name__: part for part in (aggregates, latency, commits)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--rows", type=int, default=5_000_000)
    parser.add_argument("--turns", type=int, default=1000, help="of five commits on each server")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--only", nargs="+", choices=parts, default=list(parts))
    options = parser.parse_args()
    with contextlib.ExitStack() as outer:
        store = LazyStore("weed", outer)
        for name in options.only:
            with contextlib.ExitStack() as stack:
                parts[name](Lake(options, store, stack, name, 0))


if __name__ == "__main__":
    main()
