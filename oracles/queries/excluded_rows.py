"""Subqueries and views must not fail on rows that the statement excludes.

    python -m queries.excluded_rows --ref DSN --dut DSN [--share 0.2] [--seed 1] [--index]

Each table has poisoned rows, on which a cast, a division or a scalar subquery fails. Every form of subquery is put into
every place of a statement, and the conditions always exclude the poisoned rows. PostgreSQL gives the expected answer from
tables in which those rows have harmless values, so its own plans do not matter. Then the poisoned rows are let through:
where PostgreSQL fails, NodeDB must fail too. Exit status 1 when anything differed. Needs psycopg.
"""

import argparse
import collections
import itertools
import random
import sys

import psycopg

# Key 9 has no row in t, and key 8 only one that is not `ok`. Key 4 has no row in u.
SCHEMA = """
DROP SCHEMA IF EXISTS {name} CASCADE; CREATE SCHEMA {name}; SET search_path = {name};
CREATE TABLE t (id int PRIMARY KEY, k int, ok boolean, s text, n int, j json DEFAULT '[1]', f float8 DEFAULT 1);
CREATE TABLE u (id int PRIMARY KEY, k int, x text, d int, j jsonb);
CREATE TABLE w (id int PRIMARY KEY, u int, y text);
CREATE TABLE good (id int PRIMARY KEY);
INSERT INTO t VALUES (1, 1, true, '1', 1), (2, 2, true, '2', 2), (3, 2, true, '2', 3), (4, 4, true, '4', 4),
    (5, NULL, true, NULL, 5), (6, 8, false, {text}, NULL);
INSERT INTO u VALUES (1, 1, '1', 1, '[1]'), (2, 2, '2', 5, '[2]'), (8, 8, {text}, {zero}, {array}),
    (9, 9, {text}, {zero}, {array}), (10, NULL, {text}, {zero}, {array});
INSERT INTO w VALUES (1, 1, '1'), (2, 2, '2'), (8, 8, {text}), (9, 9, {text}), (18, {twin}8, '1'), (19, {twin}9, '1');
INSERT INTO good VALUES (1), (2), (3), (4), (5);
CREATE VIEW casts AS SELECT k, x::int AS n FROM u;
CREATE VIEW nested AS SELECT k, coalesce(n + 1, 0) AS n FROM casts;
CREATE VIEW sums AS SELECT k, sum(x::int)::int AS n FROM u GROUP BY k;
CREATE VIEW both_ AS SELECT k, x::int AS n FROM u UNION ALL SELECT u, y::int FROM w;
CREATE VIEW looks AS SELECT k, (SELECT y::int FROM w WHERE w.u = u.id) AS n FROM u;
CREATE VIEW fenced WITH (security_barrier) AS SELECT k, x::int AS n FROM u WHERE id > 0
"""
POISONED = {"name": "poisoned", "text": "'bad'", "zero": 0, "array": "'{}'", "twin": ""}
HARMLESS = {"name": "harmless", "text": "'7'", "zero": 7, "array": "'[7]'", "twin": "-"}

FAILING = ["x::int", "10 / d", "jsonb_array_length(u.j)", "x::int + t.id", "(SELECT w.id FROM w WHERE w.u = u.id)"]
CORRELATIONS = ["u.k = t.k", "u.k = t.k", "u.k = t.k + 0", "u.k BETWEEN t.k AND t.k", "u.k = t.s::int"]

# Integer expressions over a row of t. {e} can fail, and {c} correlates u with t.
FORMS = [
    "(SELECT {e} FROM u WHERE {c})",
    "(SELECT {e} + length(t.j::text) + t.f::int FROM u WHERE {c})",
    "(SELECT u.id FROM u WHERE {c} AND {e} > 1)",
    "(SELECT u.id FROM u WHERE u.id = t.k AND {e} > 1)",
    "(SELECT u.id FROM u WHERE {c} AND {e} = t.id)",
    "(SELECT sum({e})::int FROM u WHERE {c})",
    "(SELECT count(*)::int FROM u WHERE {c} AND {e} > 1)",
    "(SELECT count(*) FILTER (WHERE {e} > 1) FROM u WHERE {c})::int",
    "(SELECT max(u.id) FROM u WHERE {c} GROUP BY {e})",
    "(SELECT max(u.id) FROM u WHERE {c} GROUP BY u.k HAVING min({e}) > 1)",
    "(SELECT (array_agg(u.id ORDER BY {e}))[1] FROM u WHERE {c})",
    "(SELECT DISTINCT {e} FROM u WHERE {c})",
    "(SELECT u.id FROM u WHERE {c} ORDER BY {e} LIMIT 1)",
    "(SELECT {e} FROM u WHERE u.k >= t.k AND t.k <> 4 ORDER BY u.k LIMIT 1)",
    "(SELECT u.id FROM u WHERE {c} AND {e} > 1 ORDER BY u.id LIMIT 1)",
    "(SELECT sum({e}) OVER (ORDER BY {e}) FROM u WHERE {c})::int",
    "(SELECT {e} FROM u WHERE {c} UNION SELECT {e} FROM u WHERE {c})",
    "(SELECT z FROM (SELECT {e} AS z FROM u WHERE {c}) q WHERE z > 1)",
    "(WITH q AS (SELECT {e} AS z FROM u WHERE {c}) SELECT max(z) FROM q)",
    "(ARRAY(SELECT {e} FROM u WHERE {c} ORDER BY u.id))[1]",
    "(EXISTS (SELECT FROM u WHERE {c} AND {e} > 1))::int",
    "(EXISTS (SELECT {e} FROM u WHERE {c}))::int",
    "(t.id IN (SELECT {e} FROM u WHERE {c}))::int",
    "(2 > ALL (SELECT {e} FROM u WHERE {c}))::int",
    "((t.id, t.k) IN (SELECT {e}, u.k FROM u WHERE {c}))::int",
    "(t.s::int IN (SELECT id FROM u))::int",
    "(SELECT max(y::int) FROM u JOIN w ON w.u = u.id WHERE {c})",
    "(SELECT max(g.id) FROM u JOIN good g ON g.id = {e} WHERE {c})",
    "(SELECT max(g.id) FROM good g, u WHERE {c} AND g.id = {e})",
    "(SELECT max(g.id) FROM u LEFT JOIN good g ON g.id = {e} WHERE {c})",
    "(SELECT max(g.id) FROM u JOIN good g ON {c} AND g.id = {e})",
    "(SELECT (SELECT sum(y::int + t.id)::int FROM w WHERE w.u = u.id) FROM u WHERE {c})",
    "(SELECT (SELECT y::int FROM w WHERE w.u = u.id) + (SELECT y::int FROM w WHERE w.id = t.k) FROM u WHERE {c})",
    "(SELECT count(*)::int FROM u, jsonb_array_elements(u.j) WHERE {c})",
    "(SELECT length(jsonb_object_agg(u.k, 1)::text) FROM u WHERE u.id = t.k)",
    "(SELECT w.id FROM w WHERE w.u = t.k)",
    *(f"(SELECT max(u.n) FROM {view} u WHERE {{c}})" for view in ["casts", "nested", "sums", "both_", "looks"]),
    "(SELECT u.n FROM fenced u WHERE u.k = t.k)",
]

# {v} is a form. {ok} excludes the poisoned row of t.
PLACES = [
    "SELECT id, {v} FROM t WHERE {ok}",
    "SELECT id, {v}, {v} FROM t WHERE id IN (SELECT id FROM t WHERE {ok})",
    "SELECT id FROM t WHERE {ok} AND {v} > 1",
    "SELECT id FROM t WHERE NOT {ok} OR {v} > 1",
    "SELECT id, {ok} AND {v} BETWEEN 1 AND 2 FROM t",
    "SELECT id, CASE WHEN {ok} THEN {v} END FROM t",
    "SELECT id, CASE WHEN NOT {ok} THEN 0 WHEN id = 1 THEN {v} ELSE -{v} END FROM t",
    "SELECT id, CASE {ok}::int + 1 WHEN 1 THEN 0 WHEN 2 THEN {v} END FROM t",
    "SELECT id, coalesce(nullif({ok}::int, 1), {v}) FROM t",
    "SELECT sum({v}) FILTER (WHERE {ok}) FROM t",
    "SELECT id, sum({v}) FILTER (WHERE {ok}) OVER (ORDER BY id) FROM t",
    "SELECT id, {v} AS v FROM t ORDER BY id LIMIT 5",
    "SELECT id FROM t WHERE {ok} ORDER BY {v}, id LIMIT 2",
    "SELECT id, v FROM (SELECT id, ok, {v} AS v FROM t) t WHERE {ok}",
    "SELECT id FROM (SELECT id, {v} AS v FROM t) t",
    "SELECT id, v FROM good JOIN (SELECT id, {v} AS v FROM t) t USING (id)",
    "SELECT g.id, v FROM good g LEFT JOIN (SELECT id, coalesce({v}, 0) AS v FROM t) t ON t.id = g.id - 1",
    "SELECT id, v FROM t, LATERAL (SELECT {v} AS v) l WHERE {ok}",
    "SELECT id, v FROM t LEFT JOIN LATERAL (SELECT {v} AS v LIMIT 1) l ON {ok}",
    "UPDATE t SET n = {v} WHERE {ok} RETURNING id, n",
    "UPDATE t SET n = CASE WHEN {ok} THEN {v} END RETURNING id, n",
    "DELETE FROM t WHERE {ok} AND {v} > 1 RETURNING id",
]

STATEMENTS = [
    "SELECT id FROM t WHERE {ok} AND EXISTS (SELECT FROM u WHERE u.k = t.k AND {e} > 1)",
    "SELECT id FROM t WHERE {ok} AND EXISTS (SELECT FROM u WHERE u.id = t.k AND {e} > 1)",
    "SELECT id FROM t WHERE {ok} AND NOT EXISTS (SELECT FROM u WHERE {c} AND {e} > t.id)",
    "SELECT id FROM t WHERE {ok} AND 2 IN (SELECT {e} FROM u WHERE {c})",
    "SELECT id FROM t WHERE {ok} AND id NOT IN (SELECT {e} FROM u WHERE {c})",
    "SELECT id, v FROM t, LATERAL (SELECT {e} AS v FROM u WHERE {c}) l WHERE {ok} AND v > 1",
    "SELECT id, v FROM t LEFT JOIN LATERAL (SELECT {e} AS v FROM u WHERE {c}) l ON true WHERE {ok}",
    "SELECT id, v FROM t LEFT JOIN LATERAL (SELECT d AS v FROM u WHERE {c} AND {e} > 1) l ON true WHERE {ok}",
    "SELECT id, v FROM t LEFT JOIN LATERAL (SELECT sum({e}) AS v FROM u WHERE {c}) l ON true WHERE {ok}",
    "SELECT id, u.n FROM t JOIN {view} u ON {c} WHERE {ok}",
    "SELECT id, u.n FROM t LEFT JOIN {view} u ON {c} WHERE {ok}",
    "SELECT id, u.n FROM {view} u RIGHT JOIN t ON {c} WHERE {ok}",
    "SELECT id, u.n FROM t FULL JOIN {view} u ON u.k = t.k WHERE coalesce(ok, false)",
    "SELECT sum(u.n) FROM {view} u JOIN u AS o USING (k) JOIN t ON {c} WHERE {ok}",
    "SELECT n FROM {view} u WHERE EXISTS (SELECT FROM t WHERE ok AND {c})",
    "SELECT count(k) FROM both_",
    "UPDATE t SET n = u.n FROM {view} u WHERE {ok} AND {c} RETURNING id, t.n",
]


def connect(dsn, values, has_indexes=False):
    connection = psycopg.connect(dsn, autocommit=True, prepare_threshold=None)
    for statement in SCHEMA.format(**values).split(";"):
        connection.execute(statement)
    if has_indexes:
        connection.execute("CREATE INDEX ON u (k); CREATE INDEX ON w (u); CREATE INDEX ON t (k)")
    return connection


def ask(connection, statement):
    """The sorted rows, or the error as text. A write is rolled back."""
    try:
        if statement.startswith("SELECT"):
            return sorted(connection.execute(statement), key=repr)
        with connection.transaction(force_rollback=True):
            return sorted(connection.execute(statement), key=repr)
    except psycopg.Error as error:
        return f"{error.sqlstate} {error.diag.message_primary}"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ref", required=True)
    parser.add_argument("--dut", required=True)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--share", type=float, default=1, help="the part of all statements that is run")
    parser.add_argument("--index", action="store_true", help="index the correlated columns")
    parser.add_argument("--small-executor", choices=["auto", "on", "off"], default="off")
    parser.add_argument("--parallel", choices=["on", "off"], default="off", help="force_parallel_mode")
    args = parser.parse_args()
    harmless, poisoned = connect(args.ref, HARMLESS), connect(args.ref, POISONED)
    own = connect(args.dut, POISONED, args.index)
    own.execute(f"SET small_executor = {args.small_executor}")
    own.execute(f"SET force_parallel_mode = {args.parallel}")
    rng, count = random.Random(args.seed), collections.Counter()
    templates = [place.replace("{v}", form) for place, form in itertools.product(PLACES, FORMS)] + STATEMENTS * 8

    def note(statement, expected, got, is_right):
        count["right" if is_right else "wrong"] += 1
        if not is_right:
            print(f"{statement};\n  PostgreSQL: {expected}\n  NodeDB:     {got}", flush=True)

    for template in rng.sample(templates, round(len(templates) * args.share)):
        view = rng.choice(["casts", "nested", "looks"])
        parts = {"e": rng.choice(FAILING), "c": rng.choice(CORRELATIONS), "view": view}
        statement = template.format(ok="ok", **parts)
        expected, got = ask(harmless, statement), ask(own, statement)
        note(statement, expected, got, expected == got)
        if "{ok}" in template and rng.random() < 0.25:
            statement = template.format(ok="(ok IS NOT NULL)", **parts)
            expected, got = ask(poisoned, statement), ask(own, statement)
            both_fail = all(answer[:2] in ("21", "22") for answer in (expected, got))
            note(statement, expected, got, both_fail or expected == got)
    for connection, values in [(harmless, HARMLESS), (poisoned, POISONED), (own, POISONED)]:
        connection.execute(f"DROP SCHEMA {values['name']} CASCADE")
    print(f"excluded rows, seed {args.seed}: {count['right']} right, {count['wrong']} wrong")
    return bool(count["wrong"])


if __name__ == "__main__":
    sys.exit(main())
