#!/usr/bin/env python3
"""A subscriber's cost and lag: NodeDB and PostgreSQL in turn follow the same PostgreSQL.

All servers run on this machine with fsync on. For the cost, each subscriber applies the same backlog while the other one
is disabled. The figure is rows for each second of the subscriber's processor time. For the lag, pgbench commits at a fixed
rate, and a probe measures the time from the end of its own commit until the subscriber shows it.

    python3 benches/replication.py --ndb target/release/ndb [--pairs 5] [--rows 40000] [--rate 1000] [--seconds 10]

Needs psycopg, and initdb, postgres and pgbench of PostgreSQL 15. `two_builds.py` shows whether tables without a slot have
become slower.
"""

import argparse
import concurrent.futures
import contextlib
import re
import statistics
import tempfile
import time

import psycopg

from peer_postgres import INSERT, MeasuredServer, cpu_seconds, measured_postgres, psql
from pgbench_postgres import pgbench

ACCOUNTS, CLIENTS = 100_000, 8
SCHEMA = """
CREATE TABLE bench_insert (id bigint PRIMARY KEY, payload text NOT NULL);
CREATE TABLE accounts (id bigint PRIMARY KEY, balance int NOT NULL, payload text);
CREATE TABLE marks (n bigint PRIMARY KEY)"""
UPDATE = f"\\set id random(1, {ACCOUNTS})\nUPDATE accounts SET balance = balance + 1 WHERE id = :id;\n"
LOAD = (
    "\\set id random(1, 9000000000000)\n"
    "INSERT INTO bench_insert SELECT :id * 1000::bigint + n, md5(n::text) FROM generate_series(0, 999) n;\n"
)
# For each workload: its script, and the rows of one commit.
WORKLOADS = {"one insert": (INSERT, 1), "one update": (UPDATE, 1), "1,000 inserts": (LOAD, 1000)}


def connect(server):
    return psycopg.connect(server.url(), autocommit=True)


def write(source, script, *limits):
    """Returns the output of pgbench."""
    with tempfile.NamedTemporaryFile("w", suffix=".sql") as file:
        file.write(script)
        file.flush()
        return pgbench(source, "-n", "-M", "prepared", "-f", file.name, "-c", str(CLIENTS), *map(str, limits))


def probe(source, subscriber, pause_s):
    """Commits a mark, and returns the seconds until the subscriber has it. Both arguments are connections."""
    n = time.monotonic_ns()
    source.execute("INSERT INTO marks VALUES (%s)", [n])
    committed = time.monotonic()
    while not subscriber.execute("SELECT 1 FROM marks WHERE n = %s", [n]).fetchone():
        assert time.monotonic() < committed + 600, "the subscription does not go on"
        time.sleep(pause_s)
    return time.monotonic() - committed


@contextlib.contextmanager
def following(source, server):
    """Enables the subscription, and lets it catch up. Yields `probe` for it."""
    with connect(source) as near, connect(server) as far:
        far.execute("ALTER SUBSCRIPTION s ENABLE")
        probe(near, far, 0.1)
        yield lambda pause_s: probe(near, far, pause_s)
        probe(near, far, 0.1)
        far.execute("ALTER SUBSCRIPTION s DISABLE")


def backlog_cpu_seconds(source, server):
    before = cpu_seconds(server.pid)
    with following(source, server):
        pass
    return cpu_seconds(server.pid) - before


def lags(source, server, args):
    """The lags in milliseconds, and the commits a second that pgbench has reached."""
    with following(source, server) as measure, concurrent.futures.ThreadPoolExecutor() as pool:
        writers, samples = pool.submit(write, source, UPDATE, "-R", args.rate, "-T", args.seconds), []
        while not writers.done():
            samples.append(1000 * measure(0.002))
            time.sleep(0.02)
    return samples, float(re.search(r"tps = ([\d.]+)", writers.result())[1])


def subscribe(source, server, slot):
    psql(server, SCHEMA)
    psql(server, f"CREATE SUBSCRIPTION s CONNECTION '{source.url()}' PUBLICATION p WITH (slot_name = '{slot}')")
    with following(source, server), connect(server) as connection:
        while connection.execute("SELECT 1 FROM pg_subscription_rel WHERE srsubstate <> 'r'").fetchone():
            time.sleep(0.1)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--rows", type=int, default=40_000, help="of one backlog")
    parser.add_argument("--rate", type=int, default=1000, help="commits a second while the lag is measured")
    parser.add_argument("--seconds", type=int, default=10)
    args = parser.parse_args()
    with (
        measured_postgres("wal_level=logical") as source,
        MeasuredServer(args.ndb, ["--outbound-allow", "127.0.0.1"]) as own,
        measured_postgres("wal_retrieve_retry_interval=100ms") as peer,
    ):
        servers = [own, peer]
        psql(source, f"{SCHEMA}; INSERT INTO accounts SELECT n, 0, md5(n::text) FROM generate_series(1, {ACCOUNTS}) n")
        psql(source, "CREATE PUBLICATION p FOR ALL TABLES")
        for at, server in enumerate(servers):
            subscribe(source, server, f"slot{at}")
        print("| each commit has | NodeDB, rows per CPU second | PostgreSQL | ratio |\n|---|---|---|---|")
        for name, (script, rows) in WORKLOADS.items():
            commits, pairs = max(1, args.rows // rows // CLIENTS), []
            for _ in range(args.pairs):
                write(source, script, "-t", commits)
                pairs.append([commits * CLIENTS * rows / backlog_cpu_seconds(source, server) for server in servers])
            ours, theirs = (statistics.median(figures) for figures in zip(*pairs))
            ratio = statistics.median(a / b for a, b in pairs)
            print(f"| {name} | {ours:,.0f} | {theirs:,.0f} | {ratio:.2f} × |", flush=True)
        print("\n| subscriber | commits a second | median lag, ms | p99 | longest |\n|---|---|---|---|---|")
        for server in servers:
            samples, rate = lags(source, server, args)
            marks = statistics.quantiles(samples, n=100, method="inclusive")
            print(f"| {server.name} | {rate:,.0f} | {marks[49]:.1f} | {marks[98]:.1f} | {max(samples):.1f} |")


if __name__ == "__main__":
    main()
