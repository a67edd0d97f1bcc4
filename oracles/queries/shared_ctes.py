"""All references to a WITH query see the same rows.

Each query whose rows the data does not determine is read twice, in each way that a statement can do so. Every statement
returns true if the two readings agree. The program also passes on PostgreSQL.

    python -m queries.shared_ctes --dut "host=127.0.0.1 port=5432 user=postgres"
"""

import argparse
import itertools
import sys

import psycopg

SETUP = """
CREATE TEMP TABLE t (id int PRIMARY KEY, g int, f float8);
CREATE INDEX ON t (g);
CREATE TEMP TABLE copied (id int, n text);
CREATE SEQUENCE IF NOT EXISTS public.shared_ctes;
CREATE TEMP TABLE p (id int, n text) PARTITION BY HASH (id);
CREATE TEMP TABLE p0 PARTITION OF p FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TEMP TABLE p1 PARTITION OF p FOR VALUES WITH (MODULUS 2, REMAINDER 1);
INSERT INTO p SELECT generate_series(1, 40);
INSERT INTO t SELECT i, nullif(i % 4, 0), 10 ^ (i % 20) / 3 FROM generate_series(1, 40) i
"""
# Each gives a unique `id` and a value. {t} is the table, or its rows under a correlated condition.
UNORDERED = [
    "SELECT id, row_number() OVER (ORDER BY id DESC) FROM {t} LIMIT 3",
    "SELECT id, row_number() OVER (ORDER BY g) FROM {t}",
    "SELECT id, f FROM {t} ORDER BY g LIMIT 5",
    "SELECT DISTINCT ON (g) id, f FROM {t}",
    "SELECT min(id), array_agg(id) FROM {t} GROUP BY g",
    "SELECT min(id), sum(f) FROM {t} GROUP BY g",
    "SELECT id, (SELECT u.id FROM t u WHERE u.id <> t.id LIMIT 1) FROM {t}",
    "WITH i AS (SELECT id, rank() OVER (ORDER BY -id) r FROM {t} LIMIT 4) SELECT id, b.r FROM i a JOIN i b USING (id)",
]
VOLATILE = [
    "SELECT id, f FROM {t} ORDER BY random() LIMIT 5",
    "SELECT id, nextval('shared_ctes') FROM {t}",
    "SELECT 1, random()",
]
READS = [
    "SELECT bool_and(b.n IS NOT NULL) FROM c a LEFT JOIN c b USING (id)",
    "SELECT bool_and(a.n = b.n) FROM c a JOIN c b USING (id)",
    "SELECT count(*) = 0 FROM (SELECT * FROM c EXCEPT SELECT * FROM c) x",
    "SELECT (SELECT sum(id) FROM c) = (SELECT sum(id) FROM c WHERE n IS NOT NULL)",
    "SELECT max(n::text) = (SELECT max(n::text) FROM c) FROM c",
    "SELECT bool_and(EXISTS (SELECT FROM c b WHERE b.id = a.id AND b.n = a.n)) FROM c a",
    "SELECT bool_and(x.k = 1) FROM c a, LATERAL (SELECT count(n) k FROM c WHERE id = a.id) x",
    ", d AS (SELECT * FROM c) SELECT bool_and(d.n IS NOT DISTINCT FROM c.n) FROM d FULL JOIN c USING (id)",
    ", r(k, v) AS (SELECT 1, NULL UNION ALL SELECT k + 1, m FROM r, (SELECT max(n::text) m FROM c) x WHERE k < 4) "
    "SELECT count(DISTINCT v) = 1 FROM r",
]
WRITES = [
    ", d AS (DELETE FROM t WHERE id IN (SELECT id FROM c) RETURNING id), "
    "i AS (INSERT INTO copied SELECT id, n::text FROM c RETURNING id) "
    "SELECT bool_and(d.id IS NOT DISTINCT FROM i.id) FROM d FULL JOIN i ON d.id = i.id",
    "UPDATE t SET g = (n = (SELECT n FROM c b WHERE b.id = t.id))::int FROM c WHERE c.id = t.id RETURNING g = 1",
    "UPDATE p SET n = (SELECT max(n::text) FROM c); SELECT count(DISTINCT n) = 1 FROM p",
    "UPDATE p SET n = x.n FROM (SELECT n::text FROM c LIMIT 1) x; SELECT count(DISTINCT n) = 1 FROM p",
    "DELETE FROM p WHERE id IN (SELECT id FROM c ORDER BY random() LIMIT 1); SELECT count(*) = 39 FROM p",
    "UPDATE p SET n = c.n::text FROM c WHERE p.id = c.id RETURNING p.n = c.n::text",
    ", l AS (SELECT id FROM t WHERE id IN (SELECT id FROM c) FOR UPDATE) "
    "SELECT bool_and(n IS NOT NULL) FROM l LEFT JOIN c USING (id)",
]
PLACES = ["{q}", "SELECT ({q})", "CREATE TEMP VIEW v AS {q}; SELECT * FROM v", "DECLARE k CURSOR FOR {q}; FETCH k"]
CORRELATED = [
    "SELECT ({q}) FROM t o WHERE id < 4",
    "SELECT x.* FROM t o, LATERAL ({q}) x WHERE o.id < 4",
    "SELECT true IN ({q}) AND ({q}) BETWEEN true AND true FROM t o WHERE id < 4",
]


def statements():
    for places, bodies, uses, table in [
        (PLACES, UNORDERED + VOLATILE, READS, "t"),
        (["{q}"], UNORDERED + VOLATILE, WRITES, "t"),
        (CORRELATED, UNORDERED, READS, "(SELECT * FROM t WHERE id > o.id) t"),
    ]:
        for place, body, use in itertools.product(places, bodies, uses):
            recursive = "RECURSIVE" if "r(k, v)" in use else ""
            yield place.format(q=f"WITH {recursive} c(id, n) AS ({body.format(t=table)}) {use}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--dut", required=True, help="connection string of the server")
    parser.add_argument("--every", type=int, default=1, help="run only every n-th statement")
    options = parser.parse_args()
    chosen, failed = list(statements())[:: options.every], 0
    with psycopg.connect(options.dut) as connection:
        connection.execute(SETUP)
        connection.commit()
        for statement in chosen:
            try:
                for part in statement.split("; "):
                    cursor = connection.execute(part)
                answer = set(cursor.fetchall())
            except psycopg.Error as error:
                answer = error
            connection.rollback()
            if answer != {(True,)}:
                failed += 1
                print(f"{statement}\n  gives {answer}")
        connection.execute("DROP SEQUENCE public.shared_ctes")
    print(f"oracle: {len(chosen) - failed} passed {failed} failed")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
