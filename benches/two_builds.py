#!/usr/bin/env python3
"""Compares the CPU time of two builds for reads by key, durable inserts, everyday statements and TPC-H.

The builds take short turns with the same statements, so both meet the same load, and the order changes in each pair. A
ratio above 1 means that the later build is slower. Build both with the same settings.

    python3 benches/two_builds.py --before OLD/ndb --after target/release/ndb [--pairs 40] [--suite DIR] [--scale 0.5]

With `--nodes 3` the statements run on two clusters, and the CPU time is that of all their nodes.

Needs pgbench, psql and the packages of `requirements.txt`. DIR is that of `tpch.py`.
"""

import argparse
import contextlib
import math
import os
import statistics
import subprocess
import tempfile

import everyday
import tpch
from cluster import Cluster
from columns import Client, wait_until_idle
from harness import pg_tool, process_cpu_seconds
from peer_postgres import INSERT, SELECT, MeasuredServer, prepare

SHOP = {"customers": 10_000, "products": 2000}
EVERYDAY = ";".join([*everyday.READS.values(), *everyday.WRITES.values()])
# The title, the script, the clients, and how often each of them runs the script in a turn.
WORKLOADS = [
    ("point select, µs", SELECT, 16, 300),
    ("durable insert, µs", INSERT, 32, 80),
    ("all 31 everyday statements, µs", everyday.pgbench_script(EVERYDAY, **SHOP), 8, 5),
]
# A server keeps its seeds and its layout in memory, and these change its speed. So each start gets only some pairs.
PAIRS_PER_START = 10


def in_turn(sides, pairs, measure):
    """Returns `measure(side, pair)` of both sides, as one (before, after) tuple for each pair."""
    for pair in range(pairs):
        step = -1 if pair % 2 else 1
        yield tuple([measure(side, pair) for side in sides[::step]][::step])


def show(title, pairs):
    before, after = map(statistics.median, zip(*pairs))
    ratios = sorted(new / old for old, new in pairs)
    # The interval of the sign test, in its normal approximation.
    at = max(0, round(len(ratios) / 2 - 0.98 * math.sqrt(len(ratios))) - 1)
    interval = f"{ratios[at]:.3f} to {ratios[-1 - at]:.3f}"
    print(f"| {title} | {before:.1f} | {after:.1f} | {statistics.median(ratios):.3f} | {interval} |", flush=True)


def cpu_us(server, script, clients, count, seed):
    """The server's CPU time for one run of the script."""
    options = f"-n -M prepared -f - -c {clients} -t {count} --max-tries=10 --random-seed={seed}".split()
    before = sum(map(process_cpu_seconds, server.pids))
    command = [pg_tool("pgbench"), *options, server.url()]
    done = subprocess.run(command, input=script, text=True, capture_output=True)
    if done.returncode or f"actually processed: {clients * count}/" not in done.stdout:
        raise SystemExit(f"pgbench has failed:\n{done.stdout}{done.stderr}")
    return (sum(map(process_cpu_seconds, server.pids)) - before) / (clients * count) * 1e6


def started(stack, binary, nodes):
    if nodes:
        return Cluster(stack, binary, nodes)
    server = stack.enter_context(MeasuredServer(binary))
    server.pids = [server.pid]
    return server


def compare_statements(options):
    runs = {title: [] for title, *_ in WORKLOADS}
    for _ in range(math.ceil(options.pairs / PAIRS_PER_START)):
        with contextlib.ExitStack() as stack:
            before, after = (started(stack, binary, options.nodes) for binary in (options.before, options.after))
            for server in before, after:
                prepare(server)
                everyday.load(server.url(), **SHOP)
            for title, *workload in WORKLOADS:
                # The first pair warms the caches.
                pairs = in_turn([before, after], 1 + PAIRS_PER_START, lambda side, pair: cpu_us(side, *workload, pair))
                runs[title] += list(pairs)[1:]
    for title, pairs in runs.items():
        show(title, pairs)


def compare_tpch(servers, options):
    clients = [Client(server) for server in servers]
    with tempfile.TemporaryDirectory() as folder:
        tpch.generate(options.scale, folder)
        for client in clients:
            tpch.load(client, options.suite, folder)
    for client in clients:
        wait_until_idle(client)
    runs = []
    for number in range(1, 23):
        *views, text = tpch.statements(os.path.join(options.suite, "tpch-full", f"_q{number}.slt"))

        def cpu_ms(client, _, text=text):
            before = client.server.cpu_seconds()
            client.ask(text)
            return (client.server.cpu_seconds() - before) * 1000

        for client in clients:
            for view in views:
                client.connection.execute(view)
            client.ask(text)
        runs.append(list(in_turn(clients, PAIRS_PER_START, cpu_ms)))
        show(f"TPC-H {number}, ms", runs[-1])
    show("TPC-H, total ms", [tuple(map(sum, zip(*of_pair))) for of_pair in zip(*runs)])


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--before", required=True)
    parser.add_argument("--after", required=True)
    parser.add_argument("--nodes", type=int, help="the size of a cluster, instead of a single server")
    parser.add_argument("--suite", help="without it TPC-H is left out")
    parser.add_argument("--scale", type=float, default=0.5)
    parser.add_argument("--pairs", type=int, default=40, help="of runs of pgbench; 0 leaves them out")
    options = parser.parse_args()
    print("| CPU time | before | after | median ratio | its 95 % interval |\n|---|---|---|---|---|")
    if options.pairs:
        compare_statements(options)
    if options.suite:
        with MeasuredServer(options.before) as before, MeasuredServer(options.after) as after:
            compare_tpch([before, after], options)


if __name__ == "__main__":
    main()
