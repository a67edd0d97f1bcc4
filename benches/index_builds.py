#!/usr/bin/env python3
"""`CREATE INDEX` on a filled table: NodeDB and PostgreSQL in turn.

The table has a bigint primary key, a random int, an int with 1,000 values, a text of 20 random letters, and an
int whose values differ. Each pair builds one index on each server and drops it again. Both servers run on this
machine with fsync on, and both sort text by code point. CPU is that of all threads and processes of a server:
until the statement has ended, and with the three seconds after it, in which a server may finish what it has put
off. The last column compares the second figure.

    python3 benches/index_builds.py --ndb target/release/ndb [--pairs 5] [--rows 1000000] [--only unique]

Needs initdb, postgres and psql of PostgreSQL 15; run as root it starts PostgreSQL as the user `postgres`.
"""

import argparse
import random
import statistics
import string
import time

from peer_postgres import MeasuredServer, cpu_seconds, measured_postgres, psql

AFTERWARDS = 3
TABLE = "CREATE TABLE items (id BIGINT PRIMARY KEY, number INT, kind INT, letters TEXT, code INT)"
# The index on an expression comes last, because it makes NodeDB rewrite the table.
BUILDS = {
    "integer": "CREATE INDEX built ON items (number)",
    "integer, 1,000 values": "CREATE INDEX built ON items (kind)",
    "text": "CREATE INDEX built ON items (letters)",
    "composite": "CREATE INDEX built ON items (kind, number)",
    "unique integer": "CREATE UNIQUE INDEX built ON items (code)",
    "unique text": "CREATE UNIQUE INDEX built ON items (letters)",
    "expression": "CREATE INDEX built ON items (lower(letters))",
}


def make_rows(count):
    """The table in the text format of COPY. No column is in the order of the rows."""
    chance = random.Random(7)
    lines = []
    for key, code in enumerate(chance.sample(range(1 << 31), count)):
        letters = "".join(chance.choices(string.ascii_letters, k=20))
        lines.append(f"{key}\t{chance.randrange(1 << 31)}\t{chance.randrange(1000)}\t{letters}\t{code}\n")
    return "".join(lines)


def prepare(server, rows):
    is_postgres = server.name.startswith("Postgre")
    # Under the collation of a language, PostgreSQL would do much more work than NodeDB.
    psql(server, TABLE.replace("TEXT", 'TEXT COLLATE "C"') if is_postgres else TABLE)
    psql(server, "COPY items FROM STDIN", rows)
    if is_postgres:
        # Otherwise the first build would set the hint bits, and a later one would meet autovacuum.
        psql(server, "VACUUM (FREEZE, ANALYZE) items")
        psql(server, "CHECKPOINT")
    else:
        psql(server, "ANALYZE items")


def build(server, statement):
    """Seconds, CPU seconds, and CPU seconds with those afterwards."""
    time.sleep(AFTERWARDS)
    before, began = cpu_seconds(server.pid), time.monotonic()
    psql(server, statement)
    took, cpu = time.monotonic() - began, cpu_seconds(server.pid) - before
    time.sleep(AFTERWARDS)
    later = cpu_seconds(server.pid) - before
    psql(server, "DROP INDEX built")
    return took, cpu, later


def report(label, ours, theirs):
    cells = []
    for runs in (ours, theirs):
        took, cpu, later = (statistics.median(column) for column in zip(*runs))
        cells += [f"{took:.2f}", f"{cpu:.2f} / {later:.2f}"]
    # CPU time is counted in ticks of 10 ms, so a small table may take none.
    ratio = statistics.median(a[2] / max(b[2], 0.01) for a, b in zip(ours, theirs))
    print(f"| {label} | {' | '.join(cells)} | {ratio:.2f} × |", flush=True)


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--only", default="", help="only the keys whose name contains this text")
    parser.add_argument("--serve-args", default="", help="more arguments for ndb serve")
    args = parser.parse_args()
    rows = make_rows(args.rows)
    servers = []
    try:
        servers.append(MeasuredServer(args.ndb, args.serve_args.split()))
        servers.append(measured_postgres())
        for server in servers:
            prepare(server, rows)
        print("| key | NodeDB, seconds | CPU seconds | PostgreSQL, seconds | CPU seconds | CPU, median of the pairs |")
        print("|---|---|---|---|---|---|")
        for label, statement in BUILDS.items():
            if args.only in label:
                pairs = [[build(server, statement) for server in servers] for _ in range(args.pairs)]
                report(label, *zip(*pairs))
    finally:
        for server in servers:
            server.close()


if __name__ == "__main__":
    main()
