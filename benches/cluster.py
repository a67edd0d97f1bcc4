#!/usr/bin/env python3
"""Durable inserts on three nodes, beside PostgreSQL with two standbys and quorum commit, in turn.

All servers run on this machine with fsync on, and pgbench connects to the leader or the primary with 32 clients. They
share the processors, so inserts for each CPU second of all three servers stand beside throughput. That time includes
what the replicas still do in the two seconds after a run.

    python3 benches/cluster.py --ndb target/release/ndb [--pairs 5] [--seconds 8]
    python3 benches/cluster.py --ndb target/release/ndb --before OLDER_NDB

With --before it compares a single node of two builds instead. Needs the programs of PostgreSQL 15; run as root it
starts PostgreSQL as the user `postgres`.
"""

import argparse
import contextlib
import re
import statistics
import subprocess
import time

from harness import LocalCluster, pg_tool
from peer_postgres import INSERT, MeasuredServer, address, cpu_seconds, measured_postgres, psql

CLIENTS = 32
NODES = 3
AFTER_RUN_S = 2
START_TIMEOUT_S = 120


def ask(server, sql):
    command = [pg_tool("psql"), *address(server), "-d", server.database, "-Atc", sql]
    return subprocess.run(command, capture_output=True, text=True).stdout.strip()


def wait_for(server, sql, expected):
    deadline = time.monotonic() + START_TIMEOUT_S
    while ask(server, sql) != expected:
        if time.monotonic() > deadline:
            raise SystemExit(f"{server.name}: {sql} did not give {expected}")
        time.sleep(0.2)


class Cluster:
    name, database, user = "NodeDB, three nodes", "nodedb", "nodedb"

    def __init__(self, stack, binary, size=NODES):
        nodes = stack.enter_context(LocalCluster(binary, size)).nodes
        self.pids = [int(node["pid"]) for node in nodes]
        self.port = nodes[0]["pg"].rsplit(":", 1)[1]
        wait_for(self, "SELECT count(*) FROM ndb_nodes WHERE role <> 'learner'", str(size))
        self.port = ask(self, "SELECT pg FROM ndb_nodes WHERE role = 'leader'").rsplit(":", 1)[1]

    def url(self):
        return f"postgresql://{self.user}@127.0.0.1:{self.port}/{self.database}?sslmode=disable"


class Standbys:
    name, database, user = "PostgreSQL 15, two standbys", "postgres", "postgres"

    def __init__(self, stack):
        quorum = "synchronous_standby_names=ANY 1 (one, two)"
        primary = stack.enter_context(measured_postgres(quorum, "cluster_name=primary"))
        self.port, self.pids = primary.port, [primary.pid]
        # A standby reports its cluster_name to the primary.
        for name in ("one", "two"):
            self.pids.append(stack.enter_context(measured_postgres(f"cluster_name={name}", primary=primary)).pid)
        wait_for(self, "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'", "2")


def single(stack, name, binary):
    server = stack.enter_context(MeasuredServer(binary, ["--log-level", "error"]))
    server.name, server.pids = name, [server.pid]
    return server


def run(server, seconds):
    """Inserts per second, by the clock and by the CPU time of all servers."""
    before = sum(map(cpu_seconds, server.pids))
    command = [pg_tool("pgbench"), *address(server), "-n", "-M", "prepared", "-f", "-", "-c", str(CLIENTS), "-j", "2"]
    result = subprocess.run(
        [*command, "-T", str(seconds), server.database], input=INSERT, capture_output=True, text=True
    )
    if result.returncode:
        raise SystemExit(f"{server.name}: {result.stderr[-1000:]}")
    time.sleep(AFTER_RUN_S)
    cpu = sum(map(cpu_seconds, server.pids)) - before
    done = int(re.search(r"actually processed: (\d+)", result.stdout)[1])
    return float(re.search(r"tps = ([\d.]+)", result.stdout)[1]), done / cpu


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--before", metavar="BINARY", help="compare a single node with one of this build")
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=8)
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        if args.before:
            servers = [single(stack, "one node", args.ndb), single(stack, "one node before", args.before)]
        else:
            servers = [Cluster(stack, args.ndb), Standbys(stack)]
        for server in servers:
            psql(server, "CREATE TABLE bench_insert (id BIGINT PRIMARY KEY, payload TEXT NOT NULL)")
        pairs = [[run(server, args.seconds) for server in servers] for _ in range(args.pairs)]
    print(
        f"| durable inserts, {CLIENTS} connections | {servers[0].name} | {servers[1].name} | ratio | range of the pairs |"
    )
    print("|---|---|---|---|---|")
    for place, title in enumerate(["per second", "per CPU second"]):
        own, other = ([figures[place] for figures in runs] for runs in zip(*pairs))
        ratios = [a / b for a, b in zip(own, other)]
        cells = [
            f"{statistics.median(own):,.0f}",
            f"{statistics.median(other):,.0f}",
            f"{statistics.median(ratios):.2f} ×",
        ]
        print(f"| {title} | {' | '.join(cells)} | {min(ratios):.2f} to {max(ratios):.2f} |")


if __name__ == "__main__":
    main()
