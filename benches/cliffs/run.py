#!/usr/bin/env python3
"""Statements that PostgreSQL answers by reading a few rows. A cliff is one that takes over 10 times as long here, and over 3 ms.

run.py NDB [FILE] [--keep DIR]      FILE has one statement in each line (default: statements.sql). Writes are rolled back.
"""

import argparse
import os
import shutil
import sys
import tempfile
import time

import psycopg

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
from everyday import load, start_ndb, start_postgres

HERE = os.path.dirname(os.path.abspath(__file__))
parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("ndb")
parser.add_argument("file", nargs="?", default=HERE + "/statements.sql")
parser.add_argument("--keep")
args = parser.parse_args()
folder = args.keep or tempfile.mkdtemp()
os.makedirs(folder, exist_ok=True)


def best(connection, sql):
    """The shortest of five runs in ms, and the answer."""
    times = []
    for _ in range(5):
        with connection.transaction(force_rollback=True):
            start = time.perf_counter()
            cursor = connection.execute(sql, prepare=False)
            times.append((time.perf_counter() - start) * 1e3)
            answer = sorted(map(repr, cursor.fetchall())) if cursor.description else cursor.rowcount
        if times[-1] > 1000:
            break
    return min(times), answer


servers = [start_ndb(args.ndb, folder, []), start_postgres(folder)]
statements = [line.strip() for line in open(args.file) if line.strip() and not line.startswith("--")]
bad = 0
try:
    connections = []
    for _, dsn in servers:
        load(dsn, 100_000, 20_000)
        connections.append(psycopg.connect(dsn, autocommit=True))
        if not connections[-1].execute("SELECT to_regclass('everything')").fetchone()[0]:
            for sql in [*open(HERE + "/schema.sql").read().split(";\n")[:-1], "VACUUM ANALYZE"]:
                connections[-1].execute(sql)
        connections[-1].execute("SET statement_timeout = '20s'; SET timezone = 'UTC'")
    for sql in statements:
        theirs, expected = best(connections[1], sql)
        try:
            ours, answer = best(connections[0], sql)
        except psycopg.Error as error:
            bad += 1
            print(f"{'error ' + str(error.sqlstate):>19}  {sql}", flush=True)
            continue
        if answer != expected:
            bad += 1
            print(f"{'WRONG':>19}  {sql}", flush=True)
        elif ours > max(10 * theirs, 3):
            bad += 1
            print(f"{ours:7.1f} ms {theirs:5.2f} ms  {sql}", flush=True)
finally:
    for server, _ in servers:
        server.stop()
    if not args.keep:
        shutil.rmtree(folder, ignore_errors=True)
print(f"{bad} of {len(statements)} statements are cliffs, refused or wrong")
sys.exit(bad > 0)
