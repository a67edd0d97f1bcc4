#!/usr/bin/env python3
"""Does ten times the work cost at most twelve times the server's CPU time?

Each case is one transaction: many small statements, or one long statement. It runs at two sizes, on new tables. The
time includes the COMMIT, and is the least of several runs. The exit status is 1 if a ratio is above the limit.

    python3 benches/scaling.py --ndb target/release/ndb [--size 1000] [--only savepoint]

Needs psycopg.
"""

import argparse
import re
import time
from typing import NamedTuple

import psycopg

from harness import Server

FACTOR = 10
RATIO_MAX = 12
# Steps in one message. An idle server polls for a while, which would hide the cost of a cheap statement.
STEPS_PER_MESSAGE = 50


class Case(NamedTuple):
    """`step` is repeated with `{i}` from 1 to `{n}`. With `around`, the steps are a list in that one statement."""

    schema: str
    step: str
    around: str = ""
    begin: str = "BEGIN"


def table(column="", more=""):
    return f"CREATE TABLE t (id int PRIMARY KEY, v int {column}); {more};"


def child(options="", more=""):
    parent = "CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p SELECT generate_series(1, {n});"
    return parent + table(f"REFERENCES p {options}", f"{INDEX}; {more}")


def trigger(definition, body):
    return f"""{INDEXED} CREATE TABLE log (id int); CREATE TABLE total (id int PRIMARY KEY, n int);
        INSERT INTO total VALUES (1, 0);
        CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; RETURN NEW; END $$;
        CREATE {definition} EXECUTE FUNCTION f()"""


INDEX = "CREATE INDEX ON t (v)"
FILL = "INSERT INTO t SELECT i, i FROM generate_series(1, {n}) i"
INDEXED, FILLED, ONE_ROW = table("", INDEX), table("", f"{INDEX}; {FILL}"), table("", "INSERT INTO t VALUES (1, 0)")
INSERT = "INSERT INTO t VALUES ({i}, {i})"
INCREMENT = "UPDATE t SET v = v + 1 WHERE id = 1"
DELETE_PARENT = "DELETE FROM p WHERE id = {i}"
DELETE_BOTH = "DELETE FROM t WHERE id = {i}; " + DELETE_PARENT
DEFERRED = "DEFERRABLE INITIALLY DEFERRED"
AFTER_ROW = "TRIGGER g AFTER INSERT ON t FOR EACH ROW"
LOG = "INSERT INTO log VALUES (NEW.id)"
UNDONE = "SAVEPOINT s; INSERT INTO t VALUES (-{i}, {i}); ROLLBACK TO s; RELEASE s"
BOOKINGS = "CREATE EXTENSION IF NOT EXISTS btree_gist; CREATE TABLE t (v int, r int4range, EXCLUDE USING gist (%s))"
BOOK = "INSERT INTO t VALUES ({i}, int4range({i}, {i} + 1))"
PAIRS = "CREATE TABLE t (id int, v int, PRIMARY KEY (id, v));"

CASES = {
    "primary key": Case(table(), INSERT),
    "check, not null": Case(table("NOT NULL CHECK (v > 0)"), INSERT),
    "unique": Case(table("UNIQUE"), INSERT),
    "unique, deferrable": Case(table("UNIQUE DEFERRABLE"), INSERT),
    "unique, deferred": Case(table(f"UNIQUE {DEFERRED}"), INSERT),
    "unique, upsert": Case(table("UNIQUE"), INSERT + " ON CONFLICT (v) DO UPDATE SET v = excluded.v"),
    "exclusion with an equality": Case(BOOKINGS % "v WITH =, r WITH &&", BOOK),
    "exclusion of ranges alone": Case(BOOKINGS % "r WITH &&", BOOK),
    "exclusion, deferred": Case((BOOKINGS % "r WITH &&")[:-1] + f" {DEFERRED})", BOOK),
    "exclusion in two groups": Case(
        BOOKINGS % "v WITH =, r WITH &&",
        "INSERT INTO t VALUES (1, int4range({i}, {i} + 1)), (2, int4range({i}, {i} + 1))",
    ),
    "exclusion in twenty groups": Case(
        BOOKINGS % "v WITH =, r WITH &&" + "; INSERT INTO t SELECT generate_series(21, 2000), int4range(0, 1)",
        "INSERT INTO t SELECT generate_series(1, 20), int4range({i}, {i} + 1) WHERE {i} % 20 = 0",
    ),
    "exclusion, the range first": Case(BOOKINGS % "r WITH &&, v WITH =", BOOK),
    "exclusion with a trigger": Case(
        BOOKINGS % "r WITH &&"
        + f"""; CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
        CREATE {AFTER_ROW} EXECUTE FUNCTION f()""",
        BOOK,
    ),
    "foreign key": Case(child(), INSERT),
    "foreign key, deferred": Case(child(DEFERRED), INSERT),
    "foreign key, set constraints": Case(
        child(DEFERRED),
        INSERT + "; SET CONSTRAINTS ALL IMMEDIATE; SET CONSTRAINTS ALL DEFERRED",
        begin="BEGIN; SAVEPOINT s",
    ),
    "foreign key to its own table": Case(table("REFERENCES t"), INSERT),
    "foreign key, delete": Case(child("", FILL), DELETE_BOTH),
    "foreign key, deferred delete": Case(child(DEFERRED, FILL), DELETE_BOTH),
    "foreign key, cascade": Case(child("ON DELETE CASCADE", FILL), DELETE_PARENT),
    "foreign key, set null": Case(child("ON DELETE SET NULL", FILL), DELETE_PARENT),
    "foreign key, update cascade": Case(child("ON UPDATE CASCADE", FILL), "UPDATE p SET id = -id WHERE id = {i}"),
    "trigger before a row": Case(trigger("TRIGGER g BEFORE INSERT ON t FOR EACH ROW", LOG), INSERT),
    "trigger after a row": Case(trigger(AFTER_ROW, LOG), INSERT),
    "trigger that counts": Case(trigger(AFTER_ROW, "UPDATE total SET n = n + 1"), INSERT),
    "trigger that reads": Case(trigger(AFTER_ROW, "PERFORM count(*) FROM t WHERE v = NEW.v"), INSERT),
    "trigger after a statement": Case(
        trigger("TRIGGER g AFTER INSERT ON t REFERENCING NEW TABLE AS added", "INSERT INTO log SELECT id FROM added"),
        INSERT,
    ),
    "trigger, deferred": Case(trigger(f"CONSTRAINT TRIGGER g AFTER INSERT ON t {DEFERRED} FOR EACH ROW", LOG), INSERT),
    "own rows by an index": Case(INDEXED, INSERT + "; SELECT * FROM t WHERE v = {i}"),
    "own rows by a key prefix": Case(PAIRS, INSERT + "; SELECT * FROM t WHERE id = {i}"),
    "own rows, the latest": Case(INDEXED, INSERT + "; SELECT * FROM t ORDER BY v DESC LIMIT 1"),
    "own rows, updates by an index": Case(FILLED, "UPDATE t SET v = -v WHERE v = {i}"),
    "own rows, serializable": Case(
        FILLED, "UPDATE t SET v = -v WHERE v = {i}", begin="BEGIN ISOLATION LEVEL SERIALIZABLE"
    ),
    "cursor, current row": Case(
        FILLED,
        "FETCH c; UPDATE t SET v = -v WHERE CURRENT OF c",
        begin="BEGIN; DECLARE c CURSOR FOR SELECT * FROM t FOR UPDATE",
    ),
    "row locks": Case(FILLED, "SELECT * FROM t WHERE id = {i} FOR UPDATE"),
    "savepoints, released": Case(table(), f"SAVEPOINT s; {INSERT}; RELEASE s"),
    "savepoints, nested": Case(table(), f"SAVEPOINT s; {INSERT}"),
    "savepoints, rolled back": Case(child(DEFERRED), f"{INSERT}; {UNDONE}"),
    "one row": Case(ONE_ROW, INCREMENT),
    "one row, unique": Case(ONE_ROW + "CREATE UNIQUE INDEX ON t (v)", INCREMENT),
    "one row, released savepoints": Case(ONE_ROW, f"SAVEPOINT s; {INCREMENT}; RELEASE s"),
    "one row, nested savepoints": Case(ONE_ROW, f"SAVEPOINT s; {INCREMENT}"),
    "VALUES, insert": Case(child("UNIQUE"), "({i}, {i})", "INSERT INTO t VALUES {}"),
    "VALUES, expressions": Case(table(), "({i}, length(now()::text) + {i})", "INSERT INTO t VALUES {} RETURNING id"),
    "VALUES, upsert": Case(
        table("UNIQUE", FILL), "({i}, {i})", "INSERT INTO t VALUES {} ON CONFLICT (v) DO UPDATE SET v = -t.v"
    ),
    "VALUES, deferrable unique": Case(table("UNIQUE DEFERRABLE"), "({i}, {i})", "INSERT INTO t VALUES {}"),
    "VALUES, trigger": Case(trigger(AFTER_ROW, LOG), "({i}, {i})", "INSERT INTO t VALUES {}"),
    "VALUES, update": Case(FILLED, "({i}, -{i})", "UPDATE t SET v = n.v FROM (VALUES {}) n (id, v) WHERE t.id = n.id"),
    "VALUES, upsert of keys": Case(
        FILLED, "({i}, {i})", "INSERT INTO t VALUES {} ON CONFLICT (id) DO UPDATE SET id = (SELECT -excluded.v)"
    ),
    "VALUES, running aggregate": Case(
        table("", "CREATE AGGREGATE total (int) (sfunc = int84pl, stype = bigint, initcond = 0)"),
        "({i})",
        "SELECT total(i) OVER (ORDER BY i) FROM (VALUES {}) n (i)",
    ),
    "VALUES, scattered polygons": Case(
        table(),
        "({i})",
        "SELECT ST_IsValid(ST_Collect(ST_Square(1, i * 7919 % 1009 * 2, i * 613 % 1013 * 2))) FROM (VALUES {}) n (i)",
    ),
    "IN, key": Case(FILLED, "{i}", "SELECT * FROM t WHERE id IN ({})"),
    "IN, index": Case(FILLED, "{i}", "SELECT * FROM t WHERE v IN ({})"),
    "IN, no index": Case(FILLED, "{i}", "SELECT * FROM t WHERE v + 1 NOT IN ({})"),
    "IN, text": Case(FILLED, "'{i}'", "SELECT * FROM t WHERE v::text IN ({})"),
    "IN, array": Case(FILLED, "{i}", "SELECT * FROM t WHERE v + 1 = ANY (ARRAY[{}])"),
    "IN, rows": Case(PAIRS + FILL, "({i}, {i})", "SELECT * FROM t WHERE (id, v) IN ({})"),
    "IN, cascade": Case(child("ON DELETE CASCADE", FILL), "{i}", "DELETE FROM p WHERE id IN ({})"),
}


def messages(case, size):
    steps = [case.step.format(i=i) for i in range(1, size + 1)]
    if case.around:
        return [case.around.format(", ".join(steps))]
    return ["; ".join(steps[at : at + STEPS_PER_MESSAGE]) for at in range(0, size, STEPS_PER_MESSAGE)]


def cpu_seconds(server):
    """Reads Linux's CPU clock of the server's process, which also counts the threads that have ended."""
    return time.clock_gettime(~server.pid << 3 | 2)


def measure(server, case, size, seconds_max):
    """The server's CPU seconds for one run of a case."""
    with psycopg.connect(server.url(), autocommit=True, prepare_threshold=None, sslmode="disable") as connection:
        connection.execute("DROP SCHEMA IF EXISTS scaling CASCADE; CREATE SCHEMA scaling; SET search_path = scaling")
        connection.execute(case.schema.format(n=size))
        connection.execute(f"SET statement_timeout = '{seconds_max}s'")
        before, deadline = cpu_seconds(server), time.monotonic() + seconds_max
        for message in [case.begin, *messages(case, size), "COMMIT"]:
            if time.monotonic() > deadline:
                raise TimeoutError(f"over {seconds_max} s")
            connection.execute(message)
        # The cores may apply the rows after COMMIT has returned. A reader waits for that.
        connection.execute("SELECT count(*) FROM t")
        return cpu_seconds(server) - before


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--size", type=int, default=1000, help="the smaller size")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=60, help="the time limit of one run")
    parser.add_argument("--only", default="", help="a regular expression for the names of cases")
    args = parser.parse_args()
    sizes, above = (args.size, FACTOR * args.size), []
    print(f"| case | CPU ms for {sizes[0]:,} | for {sizes[1]:,} | ratio |\n|---|---|---|---|")
    with Server(args.ndb) as server:
        for name in filter(re.compile(args.only).search, CASES):
            try:
                small, large = (
                    min(measure(server, CASES[name], size, args.seconds) for _ in range(args.runs)) for size in sizes
                )
            except (TimeoutError, psycopg.Error) as error:
                print(f"| {name} | | | {str(error).splitlines()[0]} |", flush=True)
                above.append(name)
                continue
            print(f"| {name} | {small * 1e3:,.1f} | {large * 1e3:,.1f} | {large / small:.1f} |", flush=True)
            if large > RATIO_MAX * small:
                above.append(name)
    if above:
        raise SystemExit(f"failed, or above {RATIO_MAX}: {'; '.join(above)}")


if __name__ == "__main__":
    main()
