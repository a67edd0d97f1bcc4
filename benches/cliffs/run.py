#!/usr/bin/env python3
"""Statements that PostgreSQL answers by reading a few rows. A cliff takes over 10 times its CPU time here, and over 3 ms.

run.py NDB [FILE] [--keep DIR]      FILE has one statement in each line (default: statements.sql). Writes are rolled back.
"""

import argparse
import pathlib
import sys

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))
import application  # noqa: E402
import everyday  # noqa: E402
import steady  # noqa: E402
import wire  # noqa: E402

FACTOR, CPU_MS_MIN = 10, 3
SECONDS = 0.4


def load(server, connection):
    everyday.load(server.url(), **everyday.sizes(1))
    if connection.query("SELECT to_regclass('everything')") == [(None,)]:
        for sql in [*(HERE / "schema.sql").read_text().split(";\n")[:-1], "VACUUM ANALYZE"]:
            connection.query(sql)
    connection.query("SET statement_timeout = '20s'")


def answer(connection, sql):
    connection.query("BEGIN")
    try:
        [(tag, rows)] = connection.answers(sql)
        return tag, sorted(rows, key=repr)
    finally:
        connection.query("ROLLBACK")


def fault(sql, servers, pools):
    """What is wrong with a statement, or None."""
    expected = answer(pools[1].connections[0], sql)
    requests = [wire.simple_query(text) for text in ("BEGIN", sql, "ROLLBACK")]
    runs = [lambda _, count, pool=pool: pool.run([requests] * count) for pool in pools]
    try:
        if answer(pools[0].connections[0], sql) != expected:
            return "WRONG"
        costs = steady.measure([steady.Side(server.pid, run) for server, run in zip(servers, runs)], SECONDS)
    except wire.Refused as error:
        for pool in pools:
            pool.connections[0].query("ROLLBACK")
        return f"error {error.sqlstate}"
    ours, theirs = (cost.cpu_s * 1e3 for cost in costs)
    return f"{ours:7.1f} ms {theirs:5.2f} ms" if ours > max(FACTOR * theirs, CPU_MS_MIN) else None


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ndb")
    parser.add_argument("file", nargs="?", type=pathlib.Path, default=HERE / "statements.sql")
    parser.add_argument("--keep")
    args = parser.parse_args()
    lines = map(str.strip, args.file.read_text().splitlines())
    statements, bad = [line for line in lines if line and not line.startswith("--")], 0
    with (
        application.started(args.ndb, args.keep) as servers,
        wire.Clients(servers[0].url(), 1) as own,
        wire.Clients(servers[1].url(), 1) as peer,
    ):
        for server, pool in zip(servers, (own, peer)):
            load(server, pool.connections[0])
        application.warm(*servers)
        for sql in statements:
            if text := fault(sql, servers, [own, peer]):
                bad += 1
                print(f"{text:>19}  {sql}", flush=True)
    print(f"{bad} of {len(statements)} statements are cliffs, refused or wrong")
    return bad > 0


if __name__ == "__main__":
    sys.exit(main())
