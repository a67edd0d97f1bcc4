"""Runs a workload of transactions on NodeDB and PostgreSQL in turn, and prints the medians as a Markdown table."""

import argparse
import contextlib
import statistics
import time

from harness import record
from peer_postgres import MeasuredServer, cpu_seconds, measured_postgres

HEADER = """| workload | NodeDB per second | PostgreSQL | ratio | NodeDB CPU µs each | PostgreSQL | ratio |
|---|---|---|---|---|---|---|"""
# Seconds in which a server finishes the work that the load has left.
AFTER_LOAD = 3


def argument_parser():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--clients", type=int, default=8)
    parser.add_argument("--serve-args", default="", help="more arguments for ndb serve")
    return parser


@contextlib.contextmanager
def loaded_servers(args, load):
    """Starts NodeDB and PostgreSQL, calls `load` with each, and prints the head of the table."""
    with MeasuredServer(args.ndb, args.serve_args.split()) as nodedb, measured_postgres() as postgres:
        load(nodedb)
        load(postgres)
        time.sleep(AFTER_LOAD)
        print(HEADER)
        yield nodedb, postgres


def compare(name, servers, pairs, run):
    """Prints one row of the table. `run(server)` returns the number of its transactions and their rate."""

    def measure(server):
        before = cpu_seconds(server.pid)
        done, rate = run(server)
        # A process of PostgreSQL that is just ending may be counted twice or not at all.
        time.sleep(0.2)
        return rate, (cpu_seconds(server.pid) - before) / done * 1e6

    runs = [[measure(server) for server in servers] for _ in range(pairs)]
    cells = [name]
    for place, key in enumerate(["rate", "cpu"]):
        own, other = ([figures[place] for figures in of_server] for of_server in zip(*runs))
        ratio = statistics.median(a / b for a, b in zip(own, other))
        record(**{key: [statistics.median(own), statistics.median(other), ratio]})
        cells += [f"{statistics.median(own):,.0f}", f"{statistics.median(other):,.0f}", f"{ratio:.2f} ×"]
    print(f"| {' | '.join(cells)} |", flush=True)
