#!/usr/bin/env python3
"""What encryption at rest costs: the CPU time of TPC-C, and the CPU time and the duration of a scan from disk.

    python3 benches/encryption_cost.py --ndb target/release/ndb [--pairs 5] [--seconds 20] [--scan-mb 1024]

A plain and an encrypted server take turns with the same work, with fsync on. The scanned table is several times as large
as their memory, and the store is read with direct I/O. A ratio above 1 means that encryption is slower. Needs psycopg.
"""

import argparse
import collections
import contextlib
import functools
import multiprocessing
import os
import statistics
import tempfile
import time

import psycopg

import steady
import tpcc
from harness import process_cpu_seconds
from peer_postgres import MeasuredServer

CLIENTS, SLICE_S = 8, 0.5
SCAN_MEMORY, ROW_BYTES, COPY_ROWS = "256MB", 512, 20_000


@contextlib.contextmanager
def both(ndb, *options):
    """A plain and an encrypted server."""
    with tempfile.NamedTemporaryFile("w") as key:
        print(os.urandom(32).hex(), file=key, flush=True)
        with (
            MeasuredServer(ndb, options) as plain,
            MeasuredServer(ndb, [*options, "--key-file", key.name]) as encrypted,
        ):
            yield plain, encrypted


def show(title, pairs):
    ratios = sorted(encrypted / plain for plain, encrypted in pairs)
    medians = " | ".join(f"{statistics.median(side):,.0f}" for side in zip(*pairs))
    print(
        f"| {title} | {medians} | {statistics.median(ratios):.3f} | {ratios[0]:.3f} to {ratios[-1]:.3f} |", flush=True
    )


def measure_tpcc(options):
    scale, totals = tpcc.Scale(options.warehouses, options.shrink), collections.defaultdict(collections.Counter)
    with both(options.ndb) as servers, contextlib.ExitStack() as stack:

        def side(server):
            tpcc.load(argparse.Namespace(foreign_keys=True), scale, server)
            pool = stack.enter_context(multiprocessing.get_context("forkserver").Pool(CLIENTS))

            def run(seed, count):
                seeds = tpcc.Random(seed)
                tasks = [(number % CLIENTS, seeds.getrandbits(64)) for number in range(count)]
                for counts in pool.imap_unordered(functools.partial(tpcc.transact, server.url(), scale), tasks):
                    totals[server] += counts

            return steady.Side(server.pid, run)

        sides = [side(server) for server in servers]
        runs = [steady.measure(sides, options.seconds, CLIENTS, 20, SLICE_S) for _ in range(options.pairs)]
        for server in servers:
            tpcc.check(scale, server, totals[server])
    show("TPC-C, CPU µs for a transaction", [[cost.cpu_s * 1e6 for cost in costs] for costs in runs])


def load_rows(server, rows):
    with psycopg.connect(server.url(), autocommit=True) as connection:
        connection.execute("CREATE TABLE large (id bigint PRIMARY KEY, payload text)")
        for first in range(0, rows, COPY_ROWS):
            with connection.cursor().copy("COPY large FROM STDIN") as copy:
                for key in range(first, min(rows, first + COPY_ROWS)):
                    copy.write(f"{key}\t{os.urandom(ROW_BYTES // 2).hex()}\n")
    server.stop()


def scan(server, rows):
    """The CPU time and the duration of a scan after a start, in milliseconds."""
    server.start()
    steady.wait_until_idle([server.pid], 1)
    with psycopg.connect(server.url(), autocommit=True) as connection:
        cpu, began = process_cpu_seconds(server.pid), time.perf_counter()
        [total] = connection.execute("SELECT sum(octet_length(payload)) FROM large").fetchone()
        taken = 1000 * (process_cpu_seconds(server.pid) - cpu), 1000 * (time.perf_counter() - began)
    assert total == rows * ROW_BYTES
    server.stop()
    return taken


def measure_scan(options):
    rows = (options.scan_mb << 20) // ROW_BYTES
    with both(options.ndb, "--memory", SCAN_MEMORY) as servers:
        for server in servers:
            load_rows(server, rows)
        runs = []
        for step in ((-1) ** pair for pair in range(options.pairs)):
            runs.append([scan(server, rows) for server in servers[::step]][::step])
    for at, what in enumerate(["CPU ms", "ms"]):
        show(f"a scan of {options.scan_mb} MB, {what}", [[taken[at] for taken in pair] for pair in runs])


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=20, help="of TPC-C on each server, in each pair")
    parser.add_argument("--warehouses", type=int, default=2)
    parser.add_argument("--shrink", type=int, default=1, help="divides the numbers of items, customers and orders")
    parser.add_argument("--scan-mb", type=int, default=1024)
    options = parser.parse_args()
    print("| workload | plain | encrypted | median ratio | all ratios |\n|---|---|---|---|---|")
    measure_tpcc(options)
    measure_scan(options)


if __name__ == "__main__":
    main()
