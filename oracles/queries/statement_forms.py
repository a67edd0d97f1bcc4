"""Combines the forms of writes and of `FROM` items, and compares each statement with PostgreSQL.

Upserts, updates, deletes and `MERGE` are drawn from lists of their clauses, for plain and partitioned tables, with and
without keys and triggers. The check compares the SQLSTATE or the command tag and rows, and then the table's rows.
The statements of job queues follow, from two sessions, and then a sample of the cases of `lazy_effects`.

    python -m queries.statement_forms --ref "host=127.0.0.1 port=5432 user=postgres" --dut "host=127.0.0.1 port=6432 dbname=nodedb"
"""

import argparse
import random
import sys

import psycopg

from . import lazy_effects
from .queue_forms import outcomes as queue_outcomes

COLUMNS = "id int PRIMARY KEY, code int, n int CHECK (n < 900), list int[]"
SETUP = f"""
CREATE SCHEMA statement_forms;
SET search_path = statement_forms;
CREATE TABLE s (k int, v int);
INSERT INTO s VALUES (1, 10), (2, 20), (2, 21), (5, NULL), (12, 3), (NULL, 4);
CREATE FUNCTION twice(a int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 2 * a; END';
CREATE FUNCTION bump() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.n = NEW.n + 1; RETURN NEW; END';
CREATE TABLE plain ({COLUMNS});
CREATE TABLE coded ({COLUMNS}, UNIQUE (code));
CREATE TABLE child (id int REFERENCES coded ON UPDATE CASCADE ON DELETE SET NULL);
CREATE TABLE watched ({COLUMNS}, UNIQUE (code));
CREATE TRIGGER bump BEFORE UPDATE ON watched FOR EACH ROW EXECUTE FUNCTION bump();
CREATE TABLE keyless (id int UNIQUE, code int, n int, list int[]);
CREATE TABLE parted ({COLUMNS}) PARTITION BY RANGE (id);
CREATE TABLE low PARTITION OF parted FOR VALUES FROM (MINVALUE) TO (10);
CREATE TABLE high PARTITION OF parted FOR VALUES FROM (10) TO (MAXVALUE);
CREATE INDEX ON high ((n + 1))
"""
TABLES = ["plain", "coded", "watched", "keyless", "parted"]
ROWS = "(1, 1, 1, '{1,2}'), (2, 2, NULL, '{}'), (3, NULL, 3, NULL), (12, 12, 4, '{5,12,NULL}')"
# `t` is the target, and `e` the proposed or the source row. A new key is never that of another new row, and stays in its
# partition, so that no outcome depends on the order of rows.
CHANGES = [
    "n = e.n",
    "id = e.id, code = e.code, n = e.n, list = e.list",
    "id = CASE WHEN t.id < 10 THEN -t.id ELSE t.id + 100 END",
    "n = (SELECT max(v) FROM s WHERE k <= t.id)",
    "n = twice(t.id + e.id), list[2] = (SELECT e.n)",
    "(n, list) = (SELECT sum(v)::int, array_agg(v ORDER BY v) FROM s WHERE k = e.id)",
    "(n, list[1]) = (SELECT v, k FROM s WHERE k = t.id)",
    "(n, list) = ROW(DEFAULT, e.list || t.n)",
]
CONDITIONS = [
    "true",
    "t.n < e.n",
    "t.id IN (SELECT k FROM s)",
    "(t.id, e.n) < ANY (SELECT k, v FROM s)",
    "(t.id, t.n) <> (SELECT min(k), 1 FROM s)",
    "EXISTS (SELECT FROM unnest(t.list) x WHERE x >= e.id)",
]
RETURNED = ["", "t.*", "t.id, (SELECT count(*) FROM s WHERE k = t.id)", "t.tableoid::regclass::text, twice(t.n)"]
ITEMS = [
    "unnest(t.list) WITH ORDINALITY x (a, b)",
    "unnest(t.list, ARRAY[t.n]) x (a, b)",
    "ROWS FROM (unnest(t.list), generate_series(2, t.n)) x (a, b)",
    "ROWS FROM (twice(t.n), coalesce(t.code, 0)) x (a, b)",
    "jsonb_to_recordset(jsonb_build_array(jsonb_build_object('a', t.n))) x (a int, b int)",
    "(SELECT k, v FROM s ORDER BY v, k LIMIT t.n OFFSET t.code) x (a, b)",
    "((SELECT t.id, t.n) UNION (TABLE s)) x (a, b)",
    "(SELECT unnest(t.list), count(*) FROM s GROUP BY 1) x (a, b)",
]
JOINS = [", {}", ", LATERAL {}", " LEFT JOIN LATERAL {} ON a <> 2", " JOIN LATERAL {} ON b IS NOT NULL"]


def proposed(draw):
    keys = draw.sample([1, 2, 3, 4, 12, 14], draw.randint(1, 3))
    return ", ".join(f"({key}, {key}, {draw.randint(0, 5)}, ARRAY[{key}])" for key in keys)


def statement(draw, table):
    change, condition, returned = draw.choice(CHANGES), draw.choice(CONDITIONS), draw.choice(RETURNED)
    returning = returned and f" RETURNING {returned}"
    # PostgreSQL cannot return xmax from a partitioned table.
    is_new = "true" if table == "parted" else "xmax = 0"
    source = f"(VALUES {proposed(draw)}) e (id, code, n, list)"
    arbiter = draw.choice(["id", "code"] if table in ("coded", "watched") else ["id"])
    action = f"SET {change} WHERE {condition}".replace(" e.", " excluded.").replace("(e.", "(excluded.")
    return draw.choice(
        [
            f"INSERT INTO {table} AS t VALUES {proposed(draw)} ON CONFLICT ({arbiter}) DO UPDATE {action}{returning}",
            f"INSERT INTO {table} AS t SELECT * FROM {source} ON CONFLICT ({arbiter}) DO UPDATE {action} "
            f"RETURNING id, {is_new}",
            f"UPDATE {table} t SET {change} FROM {source} WHERE t.id = e.id AND {condition}{returning}",
            f"DELETE FROM {table} t USING {source} WHERE t.id = e.id AND {condition}{returning}",
            f"MERGE INTO {table} t USING {source} ON t.id = e.id WHEN MATCHED AND {condition} THEN UPDATE SET {change} "
            "WHEN MATCHED AND e.n > 2 THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (e.id, e.code, e.n)",
            f"SELECT t.id, a, b FROM {table} t{draw.choice(JOINS).format(draw.choice(ITEMS))}",
        ]
    )


def outcome(connection, sql, table):
    """What a statement answers and leaves in the table. It is rolled back afterwards."""
    with connection.transaction(force_rollback=True):
        try:
            with connection.transaction():
                cursor = connection.execute(sql)
                answer = cursor.statusmessage, sorted(cursor.fetchall() if cursor.description else [], key=str)
        except psycopg.Error as error:
            return error.sqlstate
        return answer, [sorted(connection.execute(f"TABLE {name}").fetchall(), key=str) for name in (table, "child")]


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--ref", required=True, help="connection string of PostgreSQL")
    parser.add_argument("--dut", required=True, help="connection string of the server")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--statements", type=int, default=200)
    parser.add_argument("--lazy", type=int, default=80, help="cases of lazy effects; -1 runs all")
    parser.add_argument("--rows", type=int, default=100, help="rows of their table, at least 80")
    options = parser.parse_args()
    draw, failed = random.Random(options.seed), 0
    with psycopg.connect(options.ref, autocommit=True) as ref, psycopg.connect(options.dut, autocommit=True) as dut:
        for connection in ref, dut:
            connection.execute("DROP SCHEMA IF EXISTS statement_forms CASCADE")
            connection.execute(SETUP)
            for table in TABLES:
                connection.execute(f"INSERT INTO {table} VALUES {ROWS}")
            connection.execute("INSERT INTO child SELECT id FROM coded")
        for _ in range(options.statements):
            table = draw.choice(TABLES)
            sql = statement(draw, table)
            expected, found = outcome(ref, sql, table), outcome(dut, sql, table)
            if expected != found:
                failed += 1
                print(f"{sql}\n  PostgreSQL: {expected}\n  NodeDB: {found}")
        queues = [list(queue_outcomes(address, "statement_forms")) for address in (options.ref, options.dut)]
        lazy = lazy_effects.cases(draw, None if options.lazy < 0 else options.lazy)
        for found, address in zip(queues, (options.ref, options.dut), strict=True):
            found.extend(lazy_effects.outcomes(address, "statement_forms", lazy, options.rows))
        for (sql, *expected), (_, *found) in zip(*queues, strict=True):
            if expected != found:
                failed += 1
                print(f"{sql}\n  PostgreSQL: {expected}\n  NodeDB: {found}")
        for connection in ref, dut:
            connection.execute("DROP SCHEMA statement_forms CASCADE")
    print(f"oracle: {options.statements + len(queues[0]) - failed} passed {failed} failed")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
