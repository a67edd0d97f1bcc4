#!/usr/bin/env python3
"""Compares the CPU time of two builds for reads by key, durable inserts and TPC-H.

The builds take turns, and the order changes in each pair. A ratio above 1 means that the later build is slower. Build both
with the same settings.

    python3 benches/two_builds.py --before OLD/ndb --after target/release/ndb --suite DIR [--pairs 10] [--scale 0.5]

DIR and the Python packages are those of `tpch.py`.
"""

import argparse
import os
import statistics
import tempfile

import tpch
from columns import Client, wait_until_idle
from peer_postgres import INSERT, SELECT, MeasuredServer, bench, prepare


def in_turn(sides, pairs, measure):
    """Returns the measurements of both sides, as one (before, after) tuple for each pair."""
    for pair in range(pairs):
        step = -1 if pair % 2 else 1
        yield tuple([measure(side) for side in sides[::step]][::step])


def show(title, pairs):
    before, after = map(statistics.median, zip(*pairs))
    low, middle, high = statistics.quantiles([new / old for old, new in pairs], n=4)
    print(f"| {title} | {before:.1f} | {after:.1f} | {middle:.3f} | {low:.2f} to {high:.2f} |", flush=True)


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

        def cpu_ms(client, text=text):
            before = client.server.cpu_seconds()
            client.ask(text)
            return (client.server.cpu_seconds() - before) * 1000

        for client in clients:
            for view in views:
                client.connection.execute(view)
            client.ask(text)
        runs.append(list(in_turn(clients, options.pairs, cpu_ms)))
        show(f"TPC-H {number}, ms", runs[-1])
    show("TPC-H, total ms", [tuple(map(sum, zip(*of_pair))) for of_pair in zip(*runs)])


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--before", required=True)
    parser.add_argument("--after", required=True)
    parser.add_argument("--suite", help="without it TPC-H is left out")
    parser.add_argument("--scale", type=float, default=0.5)
    parser.add_argument("--pairs", type=int, default=10)
    parser.add_argument("--seconds", type=int, default=2, help="of each run of pgbench; 0 leaves them out")
    options = parser.parse_args()
    print("| CPU time | before | after | median ratio | quartiles |\n|---|---|---|---|---|")
    with MeasuredServer(options.before) as before, MeasuredServer(options.after) as after:
        servers = [before, after]
        workloads = [("point select, µs", SELECT, 16), ("durable insert, µs", INSERT, 32)]
        for server in servers:
            prepare(server)
        for title, script, clients in workloads if options.seconds else []:

            def cpu_us(server, script=script, clients=clients):
                return bench(server, script, clients, options.seconds)[1]

            show(title, list(in_turn(servers, options.pairs, cpu_us)))
        if options.suite:
            compare_tpch(servers, options)


if __name__ == "__main__":
    main()
