#!/usr/bin/env python3
"""Queries on columnar tables, beside DuckDB: the CPU time of all threads, and the elapsed time.

    python3 benches/analytics.py FILE --ndb target/release/ndb [--scale 1] [--only NAME,...]

A ratio above 1 means that NodeDB needs more CPU. Answers are compared in their order, so an order above a limit must have
no ties. Needs `pip install duckdb psycopg`. FILE is TOML, such as workloads/insurance.toml:

    [tables.NAME]
    columns    what stands in the parentheses of CREATE TABLE
    rows       the query that makes the rows. DuckDB runs it, and both load the result. It can use the variable :scale.
    [queries]  queries by name. Where the dialects differ, write { nodedb = "...", duckdb = "..." }.
"""

import argparse
import decimal
import functools
import math
import multiprocessing
import os
import pathlib
import sys
import tempfile

import duckdb
import psycopg

import steady
import wire
from application import AFTER_LOAD_S, read_workload
from harness import Server


@functools.cache
def duck(folder):
    return duckdb.connect(f"{folder}/peer.duckdb")


def ask_duck(folder, sql, count=1):
    """Runs in a process of its own, whose CPU time is that of DuckDB alone."""
    for _ in range(count):
        rows = duck(folder).execute(sql).fetchall()
    return rows


def load(workload, scale, connection, ask, folder):
    path = pathlib.Path(folder, "rows.csv")
    ask("SELECT setseed(0)")
    for name, table in workload["tables"].items():
        create = f"CREATE TABLE {name} ({table['columns']})"
        ask(f"{create}; INSERT INTO {name} {wire.with_literals(table['rows'], {'scale': scale})}")
        ask(f"COPY {name} TO '{path}' (FORMAT csv, HEADER false); CHECKPOINT")
        connection.query(f"{create} WITH (engine = 'columnar')")
        connection.load(name, path.read_bytes())


def is_same(value, other):
    """DuckDB divides in floating point, adds in another order, and does not pad a char(n)."""
    numbers = int | float | decimal.Decimal
    if isinstance(value, numbers) and isinstance(other, numbers) and float in (type(value), type(other)):
        return math.isclose(value, other, rel_tol=1e-9)
    if isinstance(value, str) and isinstance(other, str):
        return value.rstrip() == other.rstrip()
    return value == other


def are_same(rows, others):
    return len(rows) == len(others) and all(all(map(is_same, *pair)) for pair in zip(rows, others))


def compare(queries, server, peer_pid, ask, seconds):
    """Prints the table, and returns the names of the wrong or refused queries."""
    print("| query | NodeDB, ms CPU | DuckDB, ms CPU | ratio | NodeDB, ms | DuckDB, ms |\n|---|---|---|---|---|---|")
    ratios, wrong, totals = {}, [], [0, 0]
    with wire.Clients(server.url(), 1) as clients, psycopg.connect(server.url(), autocommit=True) as typed:
        for name, query in queries.items():
            sql, peer_sql = (query, query) if isinstance(query, str) else (query["nodedb"], query["duckdb"])
            try:
                if not are_same(typed.execute(sql).fetchall(), ask(peer_sql)):
                    wrong.append(name)
            except psycopg.Error as error:
                print(f"| {name} | refused: {error.sqlstate} {error.diag.message_primary} | | | | |", flush=True)
                wrong.append(name)
                continue
            own = steady.Side(server.pid, lambda _, count: clients.run([[wire.simple_query(sql)]] * count))
            peer = steady.Side(peer_pid, lambda _, count: ask(peer_sql, count))
            ours, theirs = steady.measure([own, peer], seconds)
            ratios[name], totals = ours.cpu_s / theirs.cpu_s, [totals[0] + ours.cpu_s, totals[1] + theirs.cpu_s]
            cpu, elapsed = (f"{own_s * 1e3:.1f} | {peer_s * 1e3:.1f}" for own_s, peer_s in zip(ours, theirs))
            print(f"| {name} | {cpu} | {ratios[name]:.2f} | {elapsed} |", flush=True)
    print(f"\nall queries together {totals[0] / totals[1]:.2f}, {steady.summary(ratios)}")
    return wrong


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("file")
    parser.add_argument("--ndb", default="target/release/ndb")
    parser.add_argument("--ndb-args", default="", help="more arguments for ndb serve")
    parser.add_argument("--scale", type=float, default=1)
    parser.add_argument("--seconds", type=float, default=2, help="of the slower side, for each query")
    parser.add_argument("--only", type=lambda text: text.split(","), metavar="NAME,...")
    args = parser.parse_args()
    workload = read_workload(args.file)
    queries = {name: workload["queries"][name] for name in args.only or workload["queries"]}
    with (
        tempfile.TemporaryDirectory() as folder,
        multiprocessing.get_context("spawn").Pool(1) as peer,
        Server(args.ndb, options=args.ndb_args.split()) as server,
    ):
        ask = lambda *arguments: peer.apply(ask_duck, [folder, *arguments])
        with wire.Connection(server.url()) as connection:
            load(workload, args.scale, connection, ask, folder)
        # Rows become columns in the background.
        steady.wait_until_idle([server.pid], AFTER_LOAD_S)
        wrong = compare(queries, server, peer.apply(os.getpid), ask, args.seconds)
    if wrong:
        print(f"WRONG: {', '.join(wrong)}")
    return bool(wrong)


if __name__ == "__main__":
    sys.exit(main())
