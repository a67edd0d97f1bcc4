"""Subqueries that make rows from a value of an outer row, as `unnest(t.v)` does, judged by PostgreSQL.

The outer rows have equal, empty and NULL values. With --elements, one has a value of that many elements. A plan that copies
the value for each of them then runs out of time.

    python -m queries.expansions --ref "host=127.0.0.1 port=5433 user=postgres" --dut "host=127.0.0.1 port=5432 user=postgres"
"""

import argparse
import itertools
import sys

import psycopg

SETUP = """
SET statement_timeout = '20s';
CREATE TEMP TABLE t (id int PRIMARY KEY, k int, v int[], j jsonb, s text);
INSERT INTO t VALUES (1, 1, '{1,2,2,3}'), (2, 1, '{1,2,2,3}'), (3, 2, '{}'), (4, NULL, NULL), (5, NULL, '{4,NULL,1}'),
    (6, 3, ARRAY(SELECT generate_series(1, $elements)));
UPDATE t SET j = to_jsonb(v), s = array_to_string(v, ' ')
"""
# Each gives the column `e`.
ELEMENTS = [
    "unnest(t.v) x (e)",
    "unnest(t.v) WITH ORDINALITY x (a, e)",
    "(SELECT a::int e FROM jsonb_array_elements_text(t.j) a) x",
    "(SELECT length(a) e FROM string_to_table(t.s, ' ') a) x",
    "generate_series(1, cardinality(t.v)) x (e)",
    "(SELECT unnest(t.v) + t.k e) x",
]
QUERIES = [
    "SELECT e FROM {x}",
    "SELECT e FROM {x} WHERE e > t.k",
    "SELECT count(*) + cardinality(t.v) FROM {x}",
    "SELECT sum(e) + length(t.s) FROM {x} GROUP BY e % 2",
    "SELECT count(*) FROM {x} GROUP BY ROLLUP (e % 2)",
    "SELECT DISTINCT e FROM {x}",
    "SELECT DISTINCT e FROM {x} ORDER BY e DESC LIMIT 3",
    "SELECT (ARRAY(SELECT DISTINCT e FROM {x} ORDER BY 1 DESC))[2]",
    "SELECT e + cardinality(t.v) FROM (SELECT DISTINCT e % 3 e FROM {x}) d",
    "SELECT DISTINCT ON (e % 2) e FROM {x} ORDER BY e % 2, e DESC",
    "SELECT e FROM {x} ORDER BY e DESC LIMIT 2",
    "SELECT rank() OVER (ORDER BY e) FROM {x}",
    "SELECT u.k FROM {x} JOIN t u ON u.id = e",
    "SELECT e FROM {x} FULL JOIN (SELECT e FROM {x} WHERE e < 3) y USING (e)",
    "SELECT e FROM {x} WHERE e + 1 IN (SELECT e FROM {x})",
    "SELECT e FROM {x} UNION ALL SELECT t.k",
    "SELECT e FROM {x} EXCEPT SELECT t.k",
    "SELECT (SELECT count(*) FROM unnest(u.v) b WHERE b > e) FROM {x} JOIN t u ON u.id = e AND u.id < 6",
    "WITH c AS (SELECT e FROM {x}) SELECT min(e) FROM c UNION ALL SELECT max(e) FROM c",
]
PLACES = [
    "SELECT id, r FROM t, LATERAL ({q}) q (r)",
    "SELECT id, r FROM t LEFT JOIN LATERAL ({q}) q (r) ON r <> id",
    "SELECT id, ARRAY(SELECT r FROM ({q}) q (r) ORDER BY r) FROM t",
    "SELECT id, k IN ({q}) FROM t",
    "SELECT id FROM t WHERE NOT EXISTS ({q})",
]


def answer(connection, statement):
    try:
        return sorted(map(str, connection.execute(statement)))
    except psycopg.Error as error:
        return error.sqlstate


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ref", required=True, help="connection string of PostgreSQL")
    parser.add_argument("--dut", required=True, help="connection string of the server")
    parser.add_argument("--elements", type=int, default=10, help="elements of the largest value")
    parser.add_argument("--every", type=int, default=1, help="run only every n-th statement")
    options = parser.parse_args()
    servers = [psycopg.connect(url, autocommit=True) for url in (options.ref, options.dut)]
    for server in servers:
        server.execute(SETUP.replace("$elements", str(options.elements)))
    chosen, failed = list(itertools.product(PLACES, QUERIES, ELEMENTS))[:: options.every], 0
    for place, query, elements in chosen:
        statement = place.format(q=query.format(x=elements))
        wanted, got = (answer(server, statement) for server in servers)
        if got != wanted or isinstance(got, str):
            failed += 1
            print(f"{statement}\n  gives {got!s:.200}\n  wanted {wanted!s:.200}")
    print(f"oracle: {len(chosen) - failed} passed {failed} failed")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
