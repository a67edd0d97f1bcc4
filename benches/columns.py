#!/usr/bin/env python3
"""Telemetry in a columnar table beside DuckDB, or in a row table beside PostgreSQL: size, filters and groupings.

DuckDB runs inside this process, NodeDB and PostgreSQL as servers. Both are asked in turn, and their answers compared. CPU
is that of all threads and processes.

    python3 benches/columns.py --ndb target/release/ndb --telemetry telemetry.parquet --peer duckdb [--rounds 5]

Needs `pip install duckdb psycopg`; for PostgreSQL initdb and postgres of version 15. As root it starts PostgreSQL as the
user `postgres`.
"""

import argparse
import math
import os
import resource
import statistics
import tempfile
import time

import duckdb
import psycopg

from peer_postgres import MeasuredServer, cpu_seconds, measured_postgres

# A question is repeated for so many seconds in one measurement.
SECONDS_MIN = 0.5
COLUMNS = (
    "ts timestamp, qname text, qtype text, rcode text, resolver text, client_ip text, cached boolean, "
    "elapsed_ms double precision"
)
QUESTIONS = [
    ("filtered count", "SELECT count(*) FROM t WHERE elapsed_ms > 40"),
    ("count of ten minutes", "SELECT count(*) FROM t WHERE ts >= '2023-11-15 03:00:00' AND ts < '2023-11-15 03:10:00'"),
    ("20 groups", "SELECT resolver, count(*), avg(elapsed_ms) FROM t GROUP BY resolver"),
    ("10,000 groups", "SELECT client_ip, count(*), max(elapsed_ms) FROM t GROUP BY client_ip"),
    ("50,000 groups", "SELECT qname, count(*), sum(elapsed_ms) FROM t GROUP BY qname"),
    ("by hour", "SELECT date_trunc('hour', ts) AS hour, count(*), avg(elapsed_ms) FROM t GROUP BY 1"),
]


def own_cpu():
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return usage.ru_utime + usage.ru_stime


class Client:
    """A connection to NodeDB or PostgreSQL."""

    def __init__(self, server):
        self.server, self.name = server, server.name
        self.connection = psycopg.connect(
            host="127.0.0.1", port=server.port, user=server.user, dbname=server.database, autocommit=True
        )

    def cpu(self):
        return cpu_seconds(self.server.pid)

    def ask(self, text):
        return self.connection.execute(text).fetchall()

    def load(self, path, options=""):
        self.connection.execute(f"CREATE TABLE t ({COLUMNS}){options}")
        with open(path, "rb") as file, self.connection.cursor().copy("COPY t FROM STDIN (FORMAT csv)") as copy:
            while piece := file.read(1 << 20):
                copy.write(piece)


class Duck:
    name = "DuckDB"

    def __init__(self, folder):
        self.path = os.path.join(folder, "t.duckdb")
        self.connection = duckdb.connect(self.path)

    def load(self, path):
        self.connection.execute(f"CREATE TABLE t ({COLUMNS})")
        self.connection.execute(f"COPY t FROM '{path}' (FORMAT csv, HEADER false)")
        self.connection.execute("CHECKPOINT")

    def cpu(self):
        return own_cpu()

    def ask(self, text):
        return self.connection.execute(text).fetchall()


def measured(peer, text):
    """CPU seconds, seconds and the rows in their order."""
    cpu, began = peer.cpu(), time.monotonic()
    times = 0
    while time.monotonic() - began < SECONDS_MIN:
        rows = peer.ask(text)
        times += 1
    took, cpu = time.monotonic() - began, peer.cpu() - cpu
    return cpu / times, took / times, sorted(rows)


def are_same(rows, others):
    """Floating-point numbers may differ in their last digits, as they are added up in another order."""
    return len(rows) == len(others) and all(
        math.isclose(one, other, rel_tol=1e-9) if isinstance(one, float) else one == other
        for row, other_row in zip(rows, others)
        for one, other in zip(row, other_row)
    )


def compare(own, peer, rounds):
    print(f"| question | NodeDB, ms CPU | {peer.name}, ms CPU | ratio | NodeDB, ms | {peer.name}, ms |")
    print("|---|---|---|---|---|---|")
    for title, text in QUESTIONS:
        runs = []
        for _ in range(rounds):
            pair = measured(own, text), measured(peer, text)
            if not are_same(pair[0][2], pair[1][2]):
                raise SystemExit(f"other answers than {peer.name}'s: {text}")
            runs.append([pair[0][0], pair[1][0], pair[0][1], pair[1][1]])
        cpu, peer_cpu, took, peer_took = (statistics.median(column) * 1000 for column in zip(*runs))
        print(
            f"| {title} | {cpu:.0f} | {peer_cpu:.0f} | {cpu / peer_cpu:.2f} | {took:.0f} | {peer_took:.0f} |",
            flush=True,
        )


def loaded(peer, path, *options):
    cpu, began = peer.cpu(), time.monotonic()
    peer.load(path, *options)
    print(f"{peer.name} loaded in {time.monotonic() - began:.1f} s, {peer.cpu() - cpu:.1f} s CPU", flush=True)


def wait_until_idle(peer):
    """Rows are checkpointed, and become columns, in the background."""
    while True:
        before = peer.cpu()
        time.sleep(3)
        if peer.cpu() - before < 0.1:
            return


def size_at_rest(server):
    """Bytes that the files take once the server has stopped, which makes a checkpoint."""
    server.stop()
    paths = [os.path.join(root, name) for root, _, names in os.walk(server.data_dir) for name in names]
    return sum(os.stat(path).st_blocks * 512 for path in paths)


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--telemetry", required=True)
    parser.add_argument("--peer", choices=["duckdb", "postgres"], required=True)
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    servers = [MeasuredServer(args.ndb)]
    try:
        with tempfile.TemporaryDirectory() as folder:
            path = os.path.join(folder, "t.csv")
            duckdb.execute(f"COPY (FROM '{args.telemetry}') TO '{path}' (FORMAT csv, HEADER false)")
            own = Client(servers[0])
            if args.peer == "duckdb":
                peer = Duck(folder)
                loaded(own, path, " WITH (engine = 'columnar')")
                loaded(peer, path)
            else:
                servers.append(measured_postgres())
                peer = Client(servers[1])
                loaded(own, path)
                loaded(peer, path)
                peer.connection.execute("VACUUM ANALYZE t")
            wait_until_idle(own)
            compare(own, peer, args.rounds)
            if args.peer == "duckdb":
                own.connection.close()
                ours, theirs = size_at_rest(servers[0]), os.path.getsize(peer.path)
                print(f"{ours / 1e6:.0f} MB with the log, {peer.name} {theirs / 1e6:.0f} MB: {ours / theirs:.2f}")
    finally:
        for server in servers:
            server.close()


if __name__ == "__main__":
    main()
