#!/usr/bin/env python3
"""`COPY … FROM STDIN` of one file: NodeDB and PostgreSQL in turn.

The table has a bigint primary key, an int and a text of 60 random letters. Both servers run on this
machine with fsync on. Each pair loads the same file into a new table of each server through psql, whose
own work is not counted. CPU is that of all threads and processes of a server: until the COPY has ended,
and with the three seconds after it, in which a server may finish what it has put off.

    python3 benches/copy_postgres.py --ndb target/release/ndb [--pairs 5] [--rows 1000000] [--binary]

Needs initdb, postgres and psql of PostgreSQL 15; run as root it starts PostgreSQL as the user
`postgres`, which it must not run as root itself.
"""

import argparse
import os
import random
import statistics
import string
import struct
import subprocess
import tempfile
import time

from harness import pg_tool
from peer_postgres import MeasuredServer, address, cpu_seconds, measured_postgres, psql

AFTERWARDS = 3
TABLE = "CREATE TABLE load (id BIGINT PRIMARY KEY, number INT, letters TEXT)"


def write_text(file, rows):
    for row in rows:
        file.write(b"%d\t%d\t%s\n" % row)


def write_binary(file, rows):
    file.write(b"PGCOPY\n\xff\r\n\0" + struct.pack(">ii", 0, 0))
    for number, other, letters in rows:
        file.write(struct.pack(">hiqiii", 3, 8, number, 4, other, len(letters)) + letters)
    file.write(struct.pack(">h", -1))


def make_rows(count):
    chance = random.Random(7)
    letters = string.ascii_letters.encode()
    for number in range(count):
        yield number, chance.randrange(1 << 31), bytes(chance.choices(letters, k=60))


def load(server, path, options):
    """Seconds, CPU seconds, and CPU seconds with those afterwards."""
    psql(server, "DROP TABLE IF EXISTS load")
    psql(server, TABLE)
    time.sleep(AFTERWARDS)
    before, began = cpu_seconds(server.pid), time.monotonic()
    with open(path, "rb") as file:
        subprocess.run(
            [
                pg_tool("psql"),
                *address(server),
                "-d",
                server.database,
                "-q",
                "-v",
                "ON_ERROR_STOP=1",
                "-c",
                f"COPY load FROM STDIN{options}",
            ],
            check=True,
            stdin=file,
        )
    took, cpu = time.monotonic() - began, cpu_seconds(server.pid) - before
    time.sleep(AFTERWARDS)
    return took, cpu, cpu_seconds(server.pid) - before


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--binary", action="store_true", help="in PostgreSQL's binary format instead of text")
    parser.add_argument("--serve-args", default="", help="more arguments for ndb serve")
    args = parser.parse_args()
    with tempfile.NamedTemporaryFile("wb", suffix=".copy") as file:
        (write_binary if args.binary else write_text)(file, make_rows(args.rows))
        file.flush()
        print(f"{args.rows:,} rows, {os.path.getsize(file.name) / 1e6:.0f} MB", flush=True)
        servers = [MeasuredServer(args.ndb, args.serve_args.split()), measured_postgres()]
        runs = {server.name: [] for server in servers}
        try:
            for _ in range(args.pairs):
                for server in servers:
                    runs[server.name].append(load(server, file.name, " (FORMAT binary)" if args.binary else ""))
                    took, cpu, later = runs[server.name][-1]
                    print(f"{server.name}: {took:.2f} s, CPU {cpu:.2f} s, {later:.2f} s", flush=True)
        finally:
            for server in servers:
                server.close()
    print("| server | seconds | CPU seconds | … with 3 s afterwards |")
    print("|---|---|---|---|")
    for name, rows in runs.items():
        took, cpu, later = (statistics.median(column) for column in zip(*rows))
        print(f"| {name} | {took:.2f} | {cpu:.2f} | {later:.2f} |")
    ratios = [[a / b for a, b in zip(*pair)] for pair in zip(*runs.values())]
    took, cpu, later = (statistics.median(column) for column in zip(*ratios))
    print(f"| ratio, median of the pairs | {took:.2f} × | {cpu:.2f} × | {later:.2f} × |")


if __name__ == "__main__":
    main()
