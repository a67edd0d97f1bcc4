"""Measures a workload of transactions on NodeDB and PostgreSQL, and prints a Markdown table."""

import argparse
import contextlib

import steady
from application import WARM_UP_MIN, warm
from harness import record
from peer_postgres import MeasuredServer, measured_postgres

HEADER = """| workload | NodeDB per second | PostgreSQL | ratio | NodeDB CPU µs each | PostgreSQL | ratio |
|---|---|---|---|---|---|---|"""
# Clients are idle at the end of a slice, so each needs many transactions in it.
SLICE_S = 0.5


def argument_parser():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--seconds", type=float, default=40, help="of the slower server")
    parser.add_argument("--clients", type=int, default=8)
    parser.add_argument("--serve-args", default="", help="more arguments for ndb serve")
    return parser


@contextlib.contextmanager
def loaded_servers(args, load):
    """Starts NodeDB and PostgreSQL, calls `load` with each, and prints the head of the table."""
    with MeasuredServer(args.ndb, args.serve_args.split()) as nodedb, measured_postgres() as postgres:
        load(nodedb)
        load(postgres)
        warm(nodedb, postgres)
        print(HEADER)
        yield nodedb, postgres


def compare(name, servers, args, clients):
    """Prints one row of the table. `clients(server)` is a context manager that gives the `run` of a `steady.Side`."""
    with contextlib.ExitStack() as stack:
        sides = [steady.Side(server.pid, stack.enter_context(clients(server))) for server in servers]
        costs = steady.measure(sides, args.seconds, args.clients, WARM_UP_MIN, SLICE_S)
    figures = {"rate": [1 / cost.elapsed_s for cost in costs], "cpu": [cost.cpu_s * 1e6 for cost in costs]}
    cells = [name]
    for key, (own, other) in figures.items():
        record(**{key: [own, other, own / other]})
        cells += [f"{own:,.0f}", f"{other:,.0f}", f"{own / other:.2f} ×"]
    print(f"| {' | '.join(cells)} |", flush=True)
