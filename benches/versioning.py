#!/usr/bin/env python3
"""Updates by key: a system-versioned table and a plain one in turn, driven by pgbench.

Both tables are in one server with fsync on, which shares the processors with pgbench. So server CPU per update and the
flush time of the disk stand beside the rates. With --base, a plain table in an older binary takes turns too, to show
whether other tables lose anything.

    python3 benches/versioning.py --ndb target/release/ndb [--base OLD_NDB] [--pairs 5] [--seconds 5]

Needs psql and pgbench.
"""

import argparse
import os
import statistics
import tempfile
import time

from peer_postgres import MeasuredServer, bench, psql


def create(server, table, rows, clause=""):
    psql(server, f"CREATE TABLE {table} (id bigint PRIMARY KEY, balance int NOT NULL, note text) {clause}")
    psql(
        server,
        f"INSERT INTO {table} SELECT n, 0, 'a note of some forty characters in all' FROM generate_series(1, {rows}) n",
    )
    return server, f"\\set id random(1, {rows})\nUPDATE {table} SET balance = balance + 1 WHERE id = :id;\n"


def flush_ms(folder):
    """The median time to write a page and flush it."""
    times = []
    with tempfile.TemporaryFile(dir=folder) as file:
        for _ in range(20):
            started = time.perf_counter()
            os.pwrite(file.fileno(), os.urandom(4096), 0)
            os.fdatasync(file.fileno())
            times.append(time.perf_counter() - started)
    return statistics.median(times) * 1000


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--base", help="an older binary")
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=5)
    parser.add_argument("--rows", type=int, default=100_000)
    parser.add_argument("--cores", default="2")
    args = parser.parse_args()
    servers = [MeasuredServer(binary, ["--cores", args.cores]) for binary in (args.ndb, args.base) if binary]
    try:
        tables = {
            "plain": create(servers[0], "plain", args.rows),
            "versioned": create(servers[0], "versioned", args.rows, "WITH SYSTEM VERSIONING"),
        }
        if args.base:
            tables["plain, older binary"] = create(servers[1], "plain", args.rows)
        print(f"{args.rows:,} rows, {args.cores} cores, fsync on; medians of {args.pairs} turns of {args.seconds} s\n")
        print(
            "| clients | table | updates per second | of plain | CPU µs per update | of plain, per CPU second | flush ms |"
        )
        print("|---|---|---|---|---|---|---|")
        for clients in (1, 8):
            runs = {name: [] for name in tables}
            for _ in range(args.pairs):
                for name, (server, script) in tables.items():
                    flush = flush_ms(server.folder)
                    runs[name].append((*bench(server, script, clients, args.seconds)[:2], flush))
            for name, turns in runs.items():
                rate, cpu, flush = map(statistics.median, zip(*turns))
                by_clock = statistics.median(own[0] / plain[0] for own, plain in zip(turns, runs["plain"]))
                by_cpu = statistics.median(plain[1] / own[1] for own, plain in zip(turns, runs["plain"]))
                print(
                    f"| {clients} | {name} | {rate:,.0f} | {by_clock:.0%} | {cpu:.0f} | {by_cpu:.0%} | {flush:.2f} |",
                    flush=True,
                )
    finally:
        for server in servers:
            server.close()


if __name__ == "__main__":
    main()
