#!/usr/bin/env python3
"""Point selects and durable inserts: NodeDB and PostgreSQL in turn, driven by pgbench.

Both servers run on this machine with fsync on and share its processors with the load generator,
so server CPU per operation stands beside throughput. Each workload runs in pairs (NodeDB, then
PostgreSQL); medians over the pairs are printed as a Markdown table.

    python3 benches/peer_postgres.py --ndb target/release/ndb [--pairs 5] [--seconds 8]

Needs initdb, postgres and pgbench of PostgreSQL 15; run as root it starts PostgreSQL as the
user `postgres`, which it must not run as root itself.
"""

import argparse
import os
import re
import statistics
import subprocess
import tempfile

from harness import Postgres, Server, pg_tool, record
from harness import tree_cpu_seconds as cpu_seconds

# psql and drivers encrypt the connection if the server can; the figures are for plain ones.
os.environ["PGSSLMODE"] = "disable"

ROWS = 100_000

SCHEMA = """CREATE TABLE bench (id BIGINT PRIMARY KEY, payload TEXT NOT NULL);
CREATE TABLE bench_insert (id BIGINT PRIMARY KEY, payload TEXT NOT NULL)"""
SELECT = f"\\set id random(1, {ROWS})\nSELECT payload FROM bench WHERE id = :id;\n"
INSERT = (
    "\\set id random(1, 9000000000000000)\n"
    "INSERT INTO bench_insert (id, payload) VALUES (:id, 'a payload of some forty characters in all');\n"
)


class MeasuredServer(Server):
    """NodeDB on a new data directory, with the attributes by which the benchmarks address PostgreSQL."""

    name, database, user = "NodeDB", "nodedb", "postgres"

    def __init__(self, binary, options=()):
        super().__init__(binary, options=options)

    @property
    def port(self):
        return str(self.address("pg")[1])


def measured_postgres(*settings, primary=None):
    """PostgreSQL on a new data directory, with the settings of all benchmarks."""
    return Postgres(settings=["shared_buffers=256MB", *settings], primary=primary)


def address(server):
    return ["-h", "127.0.0.1", "-p", server.port, "-U", server.user]


def psql(server, sql, stdin=None):
    subprocess.run(
        [pg_tool("psql"), *address(server), "-d", server.database, "-q", "-v", "ON_ERROR_STOP=1", "-c", sql],
        check=True,
        input=stdin,
        text=True,
        stdout=subprocess.DEVNULL,
    )


def lines(first, count):
    """Rows of the table `bench`, in the text format of COPY."""
    return "".join(f"{i}\tpayload number {i} of the benchmark\n" for i in range(first, first + count))


def prepare(server):
    psql(server, SCHEMA)
    for start in range(1, ROWS + 1, 10_000):
        psql(server, "COPY bench FROM STDIN", lines(start, 10_000))
    if server.name.startswith("Postgre"):
        psql(server, "VACUUM ANALYZE bench")


def bench(server, script, clients, seconds):
    with tempfile.NamedTemporaryFile("w", suffix=".sql") as f:
        f.write(script)
        f.flush()
        os.chmod(f.name, 0o644)
        before = cpu_seconds(server.pid)
        out = subprocess.run(
            [
                pg_tool("pgbench"),
                *address(server),
                "-n",
                "-M",
                "prepared",
                "-f",
                f.name,
                "-c",
                str(clients),
                "-j",
                "2",
                "-T",
                str(seconds),
                server.database,
            ],
            check=True,
            capture_output=True,
            text=True,
        ).stdout
        cpu = cpu_seconds(server.pid) - before
    rate = float(re.search(r"tps = ([\d.]+)", out).group(1))
    done = int(re.search(r"actually processed: (\d+)", out).group(1))
    latency = float(re.search(r"latency average = ([\d.]+)", out).group(1))
    return rate, cpu / max(done, 1) * 1e6, latency


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=8)
    parser.add_argument("--serve-args", default="", help="more arguments for ndb serve")
    args = parser.parse_args()
    servers = [MeasuredServer(args.ndb, args.serve_args.split()), measured_postgres()]
    try:
        for server in servers:
            prepare(server)
        print("| workload | server | per second | CPU µs per operation | mean latency ms |")
        print("|---|---|---|---|---|")
        for key, label, script, clients in [
            ("select", "point select, 16 connections", SELECT, 16),
            ("insert", "durable insert, 32 connections", INSERT, 32),
        ]:
            runs = {server.name: [] for server in servers}
            for _ in range(args.pairs):
                for server in servers:
                    runs[server.name].append(bench(server, script, clients, args.seconds))
            for name, rows in runs.items():
                rate, cpu, latency = (statistics.median(column) for column in zip(*rows))
                print(f"| {label} | {name} | {rate:,.0f} | {cpu:.1f} | {latency:.3f} |")
            record(**{key: [statistics.median(row[0] for row in rows) for rows in runs.values()]})
            ours, theirs = (runs[s.name] for s in servers)
            wall = statistics.median(a[0] / b[0] for a, b in zip(ours, theirs))
            cpu = statistics.median(b[1] / a[1] for a, b in zip(ours, theirs))
            print(f"| {label} | ratio, median of pairs | {wall:.2f} × | {cpu:.2f} × per CPU second | |", flush=True)
    finally:
        for server in servers:
            server.close()


if __name__ == "__main__":
    main()
