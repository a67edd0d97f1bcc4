"""Checks that tables are sampled without ANALYZE, and compares the planner's estimates with the true counts.

    python -m queries.estimates --ndb PATH [--rows 8000] [--engine columnar]

It also samples tables while they are changed and dropped, and checks that a hidden value does not decide which executor
runs. The last line says "estimates: N passed N failed".
"""

import argparse
import concurrent.futures
import sys

import psycopg

from testbed.server import Server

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
POLICY = """
CREATE ROLE eve; CREATE TABLE p (id int PRIMARY KEY, n int); INSERT INTO p SELECT g, g FROM generate_series(1, 12) g;
CREATE TABLE r (id int PRIMARY KEY, org int, pay int); INSERT INTO r VALUES (1, 1, 5), (2, 2, 500);
CREATE INDEX ON r (pay); ALTER TABLE r ENABLE ROW LEVEL SECURITY; GRANT SELECT ON p, r TO eve;
CREATE POLICY own ON r USING (EXISTS (SELECT FROM p WHERE p.id = 1 AND n = org) OR org = 0);
SET ROLE eve; SET small_executor = on
"""
# The two executors return these rows in different orders.
UNSORTED = "SELECT k FROM (VALUES (3), (1), (2)) v (k) JOIN (VALUES (1), (2), (3), (4), (5)) w (j) ON j = k WHERE "
# Each would make the small executor give up, by a limit or an error, if it tested the pay of the hidden row.
PROBES = [
    """0 <= (SELECT count(*)
    FROM (SELECT g * 10 + b AS n FROM generate_series(1, 900) g, generate_series(0, 4) b OFFSET 0) c,
    LATERAL (SELECT FROM r WHERE id IN (1, 2) AND (id = 1 OR pay >= {}) AND id <> n OFFSET 0) z)""",
    "NOT EXISTS (SELECT FROM r WHERE id = 2 AND (pay < {} OR org = 1 / (SELECT n - 1 FROM p WHERE id = 1)))",
]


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


def leaks(server):
    """Returns the number of probes whose row order depends on the hidden value."""
    found = 0
    with connect(server) as connection:
        connection.execute(POLICY)
        for probe in PROBES:
            below, above = (connection.execute(UNSORTED + probe.format(pay)).fetchall() for pay in (100, 900))
            if below != above:
                print(f"the order of rows reveals a hidden value: {probe}")
                found += 1
    return found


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
        failed += wrong_estimates(server) + leaks(server)
    print(f"estimates: {2 * len(CONDITIONS) + len(PROBES) - failed} passed {failed} failed")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
