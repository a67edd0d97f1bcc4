#!/usr/bin/env python3
"""Checks that tables are sampled without ANALYZE, and compares the planner's estimates with the true counts.

    estimates.py --ndb PATH [--rows 8000] [--engine columnar]

It also samples tables while they are changed and dropped. The last line says "estimates: N passed N failed".
"""

import argparse
import concurrent.futures
import sys

import psycopg

from server import Server

COLUMNS = "id int PRIMARY KEY, parent int, state text, day date, price numeric(8, 2)"
VALUES = """g, g / 8, CASE WHEN g % 20 = 0 THEN 'open' WHEN g % 5 > 0 THEN 'done' END, date '2020-01-01' + g % 997,
    g * 37 % 1009 / 10.0"""
CONDITIONS = [
    "id > 1000", "parent = 5", "parent IN (1, 2, 3)", "state = 'open'", "state <> 'done'", "state IS NULL",
    "state LIKE 'o%'", "day >= '2021-01-01' AND day < '2021-04-01'", "price < 10 OR state = 'open'",
    "NOT price > 50 AND state = 'done'",
]  # fmt: skip
# The factor by which an estimate may be wrong.
ERROR_MAX = 1.5


def connect(server):
    return psycopg.connect(server.url(), autocommit=True)


def estimate(connection, condition):
    [(plan,)] = connection.execute(f"EXPLAIN (FORMAT JSON) SELECT * FROM t WHERE {condition}")
    return plan[0]["Plan"].get("Plan Rows")


def wrong_estimates(server):
    """Waits for the sample, and returns the number of conditions whose estimates are too far off."""
    wrong = 0
    with connect(server) as connection:
        server.wait_until(lambda: estimate(connection, "true"), 0.1)
        for condition in CONDITIONS:
            [(rows,)] = connection.execute(f"SELECT count(*) FROM t WHERE {condition}")
            estimated = estimate(connection, condition)
            if not rows / ERROR_MAX <= estimated <= rows * ERROR_MAX:
                print(f"{condition}: {estimated} rows are estimated, and there are {rows}")
                wrong += 1
    return wrong


def change_schema(server):
    with connect(server) as connection:
        for _ in range(3):
            connection.execute("CREATE TABLE u AS SELECT g AS a, g AS b FROM generate_series(1, 300) g")
            for change in "ALTER TABLE u DROP b", "ALTER TABLE u ALTER a TYPE text", "TRUNCATE u", "DROP TABLE u":
                connection.execute(change)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--rows", type=int, default=8000)
    parser.add_argument("--engine")
    options = parser.parse_args()
    with Server(options.ndb, cores=2) as server:
        with connect(server) as connection, concurrent.futures.ThreadPoolExecutor() as pool:
            changes = pool.submit(change_schema, server)
            while not changes.done():
                connection.execute("ANALYZE")
            changes.result()
            engine = f" WITH (engine = '{options.engine}')" if options.engine else ""
            connection.execute(f"CREATE TABLE t ({COLUMNS}){engine}")
            connection.execute(f"INSERT INTO t SELECT {VALUES} FROM generate_series(1, {options.rows}) g")
        failed = wrong_estimates(server)
        server.stop()
        server.start()
        failed += wrong_estimates(server)
    print(f"estimates: {2 * len(CONDITIONS) - failed} passed {failed} failed")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
