#!/usr/bin/env python3
"""The 22 queries of TPC-H on columnar tables, beside DuckDB.

Both get the same schema and data and are asked in turn. Every answer is compared. DuckDB runs inside this process. CPU is
that of all threads. This is not an audited TPC-H result.

    python3 benches/tpch.py --ndb target/release/ndb --suite DIR [--scale 0.5] [--rounds 5] [--queries 1,6]

DIR is risinglight's `tests/sql`, which has the schema and the queries. Needs `pip install duckdb psycopg tpchgen-cli`.
"""

import argparse
import os
import re
import statistics
import subprocess
import sysconfig
import tempfile
import time

import analytics
from columns import Client, Duck, wait_until_idle
from harness import record
from peer_postgres import MeasuredServer


def statements(path):
    """The statements of a sqllogictest file, up to its first query."""
    with open(path) as file:
        text = re.sub(r"--.*", "", file.read().split("\n----")[0])
    return [part.strip().rstrip(";") for part in re.split(r"^(?:statement|query) .*$", text, flags=re.M)[1:]]


def generate(scale, folder):
    generator = os.path.join(sysconfig.get_path("scripts"), "tpchgen-cli")
    subprocess.run([generator, "csv", "--quiet", "-s", str(scale), "-o", folder], check=True)


def tables(suite, folder):
    """The definition, the name and the generated file of each table."""
    for create in statements(os.path.join(suite, "tpch", "_create.slt")):
        table = create.split()[2].lower()
        yield create, table, os.path.join(folder, f"{table}.csv")


def load(own, suite, folder):
    for create, table, path in tables(suite, folder):
        own.connection.execute(f"{create} WITH (engine = 'columnar')")
        command = f"COPY {table} FROM STDIN (FORMAT csv, HEADER true)"
        with open(path, "rb") as file, own.connection.cursor().copy(command) as copy:
            while piece := file.read(1 << 20):
                copy.write(piece)


def load_peer(peer, suite, folder):
    for create, table, path in tables(suite, folder):
        peer.connection.execute(create)
        peer.connection.execute(f"COPY {table} FROM '{path}' (FORMAT csv, HEADER true)")
    peer.connection.execute("CHECKPOINT")


def are_same(rows, others, number):
    # The order of query 11 has ties.
    if number == 11:
        rows, others = sorted(rows), sorted(others)
    return analytics.are_same(rows, others)


def measured(peer, text):
    """CPU seconds, seconds and the rows."""
    cpu, began = peer.cpu(), time.monotonic()
    rows = peer.ask(text)
    took = time.monotonic() - began
    return peer.cpu() - cpu, took, rows


def show(title, figures):
    cpu, peer_cpu, took, peer_took = (figure * 1000 for figure in figures)
    print(f"| {title} | {cpu:.0f} | {peer_cpu:.0f} | {cpu / peer_cpu:.2f} | {took:.0f} | {peer_took:.0f} |", flush=True)


def compare(own, peer, suite, numbers, rounds):
    print("| query | NodeDB, ms CPU | DuckDB, ms CPU | ratio | NodeDB, ms | DuckDB, ms |")
    print("|---|---|---|---|---|---|")
    medians, wrong = [], set()
    for number in numbers:
        *views, text = statements(os.path.join(suite, "tpch-full", f"_q{number}.slt"))
        for view in views:
            for side in own, peer:
                side.connection.execute(view)
        runs = []
        for _ in range(rounds):
            (cpu, took, rows), (peer_cpu, peer_took, others) = measured(own, text), measured(peer, text)
            if not are_same(rows, others, number):
                wrong.add(number)
            runs.append([cpu, peer_cpu, took, peer_took])
        medians.append([statistics.median(column) for column in zip(*runs)])
        show(number, medians[-1])
    totals = [sum(column) for column in zip(*medians)]
    show("total", totals)
    record(cpu_s=totals[:2])
    if wrong:
        raise SystemExit(f"other answers than DuckDB's: {sorted(wrong)}")
    print(f"{len(numbers)} answers are the same as DuckDB's")


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--suite", required=True)
    parser.add_argument("--scale", type=float, default=0.5)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--queries", type=lambda text: [int(n) for n in text.split(",")], default=range(1, 23))
    args = parser.parse_args()
    server = MeasuredServer(args.ndb)
    try:
        with tempfile.TemporaryDirectory() as folder:
            own, peer = Client(server), Duck(folder)
            generate(args.scale, folder)
            load(own, args.suite, folder)
            load_peer(peer, args.suite, folder)
            wait_until_idle(own)
            compare(own, peer, args.suite, args.queries, args.rounds)
    finally:
        server.close()


if __name__ == "__main__":
    main()
