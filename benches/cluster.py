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
import os
import re
import shutil
import signal
import socket
import statistics
import subprocess
import tempfile
import time

from peer_postgres import INSERT, NodeDb, address, cpu_seconds, pg_tool, psql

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


def start(stack, command, **arguments):
    """Starts a process that SIGINT stops when the stack is closed."""
    process = subprocess.Popen(command, stderr=subprocess.DEVNULL, **arguments)
    stack.callback(process.wait)
    stack.callback(process.send_signal, signal.SIGINT)
    return process


class Cluster:
    name, database, user = "NodeDB, three nodes", "nodedb", "nodedb"

    def __init__(self, stack, binary):
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="peer-ndb-"))
        command = [binary, "cluster", "local", "--nodes", str(NODES), "--dir", f"{folder}/cluster"]
        process = start(stack, command, stdout=subprocess.PIPE, text=True)
        ready = (line for line in process.stdout if line.startswith("ready "))
        lines = [line for _, line in zip(range(NODES), ready)]
        if len(lines) < NODES:
            raise SystemExit("the cluster did not become ready")
        self.pids = [int(re.search(r"pid=(\d+)", line)[1]) for line in lines]
        self.port = re.search(r"pg=\S+:(\d+)", lines[0])[1]
        wait_for(self, "SELECT count(*) FROM ndb_nodes WHERE role <> 'learner'", str(NODES))
        self.port = ask(self, "SELECT pg FROM ndb_nodes WHERE role = 'leader'").rsplit(":", 1)[1]


class Standbys:
    name, database, user = "PostgreSQL 15, two standbys", "postgres", "postgres"

    def __init__(self, stack):
        self.stack, self.pids = stack, []
        self.folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="peer-pg-"))
        self.as_user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"] if os.getuid() == 0 else []
        if self.as_user:
            shutil.chown(self.folder, "postgres", "postgres")
        self.run("initdb", "-D", "primary", "-U", "postgres", "-A", "trust")
        self.port = self.serve("primary", "-c", "synchronous_standby_names=ANY 1 (one, two)")
        wait_for(self, "SELECT 1", "1")
        for name in ("one", "two"):
            self.run("pg_basebackup", *address(self), "-D", name, "--write-recovery-conf", "--checkpoint=fast")
            self.serve(name)
        wait_for(self, "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'", "2")

    def run(self, tool, *arguments):
        subprocess.run([*self.as_user, pg_tool(tool), *arguments], check=True, stdout=subprocess.DEVNULL, cwd=self.folder)

    def serve(self, name, *settings):
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = str(free.getsockname()[1])
        command = [*self.as_user, pg_tool("postgres"), "-D", name, "-p", port, "-k", self.folder, *settings]
        # A standby reports its cluster_name to the primary.
        command += ["-c", "shared_buffers=256MB", "-c", "listen_addresses=127.0.0.1", "-c", f"cluster_name={name}"]
        self.pids.append(start(self.stack, command, cwd=self.folder).pid)
        return port


def single(stack, name, binary):
    server = NodeDb(binary, ["--log-level", "error"])
    stack.callback(server.stop)
    server.name, server.pids = name, [server.process.pid]
    return server


def run(server, seconds):
    """Inserts per second, by the clock and by the CPU time of all servers."""
    before = sum(map(cpu_seconds, server.pids))
    command = [pg_tool("pgbench"), *address(server), "-n", "-M", "prepared", "-f", "-", "-c", str(CLIENTS), "-j", "2"]
    result = subprocess.run([*command, "-T", str(seconds), server.database], input=INSERT, capture_output=True, text=True)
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
    print(f"| durable inserts, {CLIENTS} connections | {servers[0].name} | {servers[1].name} | ratio | range of the pairs |")
    print("|---|---|---|---|---|")
    for place, title in enumerate(["per second", "per CPU second"]):
        own, other = ([figures[place] for figures in runs] for runs in zip(*pairs))
        ratios = [a / b for a, b in zip(own, other)]
        cells = [f"{statistics.median(own):,.0f}", f"{statistics.median(other):,.0f}", f"{statistics.median(ratios):.2f} ×"]
        print(f"| {title} | {' | '.join(cells)} | {min(ratios):.2f} to {max(ratios):.2f} |")


if __name__ == "__main__":
    main()
