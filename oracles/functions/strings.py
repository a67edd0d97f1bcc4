"""Passes strings whose comparison is not that of their bytes through every construct, and compares with PostgreSQL.

A statement combines a kind of string (a collation, blank padding, `"char"`), a route that its values take (a field, a
routine, a set operation), and a use that compares or prints them. A refusal with 0A000 is counted, but is no failure.

    python -m functions.strings --ref "host=127.0.0.1 port=5432 user=postgres" --dut "host=127.0.0.1 port=6432 dbname=nodedb"
"""

import argparse
import itertools
import random
import sys

import psycopg

WORDS = "'a', 'A', 'b', 'Z', 'ä', 'a ', '', NULL"
# The declaration of a column, the type of a parameter for it, and its values.
KINDS = [
    ("text COLLATE strings_ci", "text", WORDS),
    ('varchar(9) COLLATE "de-x-icu"', "varchar", WORDS),
    ("folded", "folded", WORDS),
    ("char(3)", "bpchar", WORDS),
    ("bpchar", "bpchar", WORDS),
    ("bpchar COLLATE strings_ci", "bpchar", WORDS),
    ('"char"', '"char"', r"'a', 'A', 'b', '\200', '\377', '~', '', NULL"),
]
SETUP = """
CREATE SCHEMA strings;
SET search_path = strings;
CREATE COLLATION strings_ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
CREATE DOMAIN folded AS text COLLATE strings_ci;
CREATE TABLE t (n int PRIMARY KEY, s {0});
INSERT INTO t SELECT n, s FROM unnest(ARRAY[{2}]::{1}[]) WITH ORDINALITY u (s, n);
CREATE TABLE indexed (LIKE t);
CREATE INDEX ON indexed (s);
INSERT INTO indexed TABLE t;
CREATE TABLE copied AS SELECT n, coalesce(s, 'b') AS s FROM t;
CREATE VIEW plain AS TABLE t;
CREATE MATERIALIZED VIEW kept AS TABLE plain;
CREATE FUNCTION inlined(a {1}) RETURNS {1} LANGUAGE sql AS 'SELECT a';
CREATE FUNCTION called(a {1}) RETURNS {1} LANGUAGE plpgsql AS 'BEGIN RETURN a; END';
CREATE FUNCTION repeated(a {1}) RETURNS SETOF {1} LANGUAGE sql AS 'SELECT a';
CREATE FUNCTION all_rows() RETURNS SETOF t LANGUAGE plpgsql AS 'BEGIN RETURN QUERY TABLE t; END';
CREATE FUNCTION all_of_view() RETURNS SETOF plain LANGUAGE sql AS 'TABLE t';
CREATE FUNCTION in_expression(a {1}) RETURNS bool LANGUAGE sql AS $$ SELECT a <= 'a' $$;
CREATE FUNCTION in_query(a {1}) RETURNS bool LANGUAGE sql AS $$ SELECT $1 <= 'a' FROM indexed $$;
CREATE FUNCTION in_variable(a {1}) RETURNS bool LANGUAGE plpgsql AS $$ DECLARE b {1} := a; BEGIN RETURN b <= 'a'; END $$;
CREATE FUNCTION in_declarations(k int) RETURNS bool[] LANGUAGE plpgsql AS $$
    DECLARE a record; b t%ROWTYPE; c t.s%TYPE; d {0};
    BEGIN
        SELECT * INTO a FROM t WHERE n = k; b := a; c := a.s; d := c;
        RETURN ARRAY[a.s <= 'a', b.s <= 'a', c <= 'a', d <= 'a'];
    END $$;
CREATE FUNCTION in_case(a {1}) RETURNS bool LANGUAGE plpgsql AS $$
    BEGIN CASE a WHEN 'a' THEN RETURN true; ELSE RETURN false; END CASE; END $$;
CREATE FUNCTION assigned(k int) RETURNS SETOF {1} LANGUAGE plpgsql AS $$
    DECLARE a t; b {0}; c {1} := (SELECT s FROM t WHERE n = k); d {1}[];
    BEGIN
        RETURN NEXT c; SELECT * INTO a FROM t WHERE n = k; RETURN NEXT a.s; b := a.s; RETURN NEXT b;
        c := b; RETURN NEXT c; SELECT b INTO c; RETURN NEXT c; d[1] := b; RETURN NEXT d[1];
        FOREACH c IN ARRAY ARRAY[b] LOOP RETURN NEXT c; END LOOP;
        FOR c IN SELECT b LOOP RETURN NEXT c; END LOOP;
        RETURN QUERY SELECT b;
    END $$;
CREATE FUNCTION all_columns() RETURNS TABLE (n int, s {1}) LANGUAGE plpgsql AS 'BEGIN RETURN QUERY TABLE t; END';
CREATE FUNCTION later(a anyelement, b anyelement) RETURNS anyelement STRICT LANGUAGE sql AS 'SELECT CASE WHEN b > a THEN b ELSE a END';
CREATE FUNCTION earlier(a {3}, b {3}, k int) RETURNS {3} LANGUAGE plpgsql AS 'BEGIN RETURN CASE WHEN a <= b THEN a ELSE coalesce(b, a) END; END';
CREATE AGGREGATE latest(anyelement) (sfunc = later, stype = anyelement);
CREATE AGGREGATE earliest({3}, int) (sfunc = earlier, stype = {3});
CREATE AGGREGATE largest(text) (sfunc = text_larger, stype = text);
CREATE AGGREGATE gathered(anycompatible) (sfunc = array_append, stype = anycompatiblearray);
CREATE FUNCTION mark() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN IF NEW.s = 'a' THEN NEW.n := -NEW.n; END IF; RETURN NEW; END $$;
CREATE TABLE marked (LIKE t);
CREATE TRIGGER mark BEFORE INSERT OR UPDATE ON marked FOR EACH ROW WHEN (NEW.s >= 'a') EXECUTE FUNCTION mark();
INSERT INTO marked TABLE t;
"""
VALUES = [
    "s",
    "coalesce(s, '')",
    "coalesce(s, 'a    ')",
    "CASE WHEN n < 7 THEN s ELSE 'long word' END",
    "nullif(s, 'b')",
    "(ROW(n, s)).f2",
    "(ARRAY[s, 'b'])[1]",
    "unnest(ARRAY[s])",
    "(SELECT s)",
    "inlined(s)",
    "called(s)",
    "repeated(s)",
    "first_value(s) OVER (PARTITION BY n)",
    "s || ''",
]
ROUTES = [
    *(f"SELECT n, {value} FROM t" for value in VALUES),
    *(f"TABLE {name}" for name in ("indexed", "copied", "plain", "kept", "marked")),
    *(f"SELECT n, v FROM t, {call} v" for call in ("unnest(ARRAY[s])", "repeated(s)", "coalesce(s)", "ltrim(s)")),
    "SELECT * FROM all_rows()",
    "SELECT * FROM all_of_view()",
    "SELECT (r).* FROM (SELECT t AS r FROM t OFFSET 0) q",
    "SELECT (r).n, (r).s FROM (SELECT q AS r FROM (SELECT n, s FROM t) q OFFSET 0) q",
    "SELECT * FROM unnest((SELECT array_agg(t) FROM t))",
    "SELECT * FROM json_populate_recordset(NULL::t, (SELECT json_agg(t) FROM t))",
    "SELECT n, v FROM t, LATERAL (VALUES (s)) q (v)",
    "SELECT n, s FROM t UNION ALL SELECT 9::bigint, 'b  '",
    "SELECT n, s FROM t FULL JOIN indexed USING (n, s)",
    "SELECT n, max(s) FROM t GROUP BY n",
    "SELECT n, s FROM t FOR UPDATE",
    "UPDATE marked SET s = s RETURNING *",
    "DELETE FROM t RETURNING n, (SELECT s)",
    "SELECT n, s FROM t UNION ALL SELECT n + 10, s FROM x WHERE n < 10 AND s = 'a'",
]
TESTS = [
    "s = 'a'",
    "s > 'a'",
    "s IN ('a', 'b ')",
    "s = ANY ('{\"a \", z}')",
    "s BETWEEN 'A' AND 'b'",
    "s IS DISTINCT FROM 'a'",
    "(s, n) > ('a', 1)",
    "s LIKE 'a '",
    "s IN (SELECT s FROM t WHERE n = 1)",
    "s > ALL (SELECT s FROM t WHERE n = 1)",
    "in_expression(s)",
    "in_query(s)",
    "in_variable(s)",
    "in_case(s)",
]
USES = [
    *(f"SELECT n FROM x WHERE {test} ORDER BY n" for test in TESTS),
    "SELECT n, s, s::text, concat(s, '|'), octet_length(s), to_json(s), ARRAY[s]::text, x::text FROM x ORDER BY n",
    "SELECT n FROM x ORDER BY s, n",
    "SELECT n FROM x ORDER BY ROW(s, n) DESC LIMIT 5",
    "SELECT n FROM x ORDER BY ARRAY[ROW(s)], n",
    "SELECT n, rank() OVER (ORDER BY s), count(*) OVER (PARTITION BY s) FROM x ORDER BY n",
    "SELECT min(n), count(*) FROM x GROUP BY s ORDER BY 1",
    "SELECT min(n), count(*) FROM x GROUP BY ROW(s) ORDER BY 1",
    "SELECT count(DISTINCT s), count(DISTINCT (s, 1)) FROM x",
    "SELECT array_agg(DISTINCT s)::text FROM x WHERE n BETWEEN 2 AND 5",
    "SELECT rank('b') WITHIN GROUP (ORDER BY s) FROM x",
    "SELECT greatest(s, 'b')::text FROM x ORDER BY n",
    "SELECT DISTINCT ON (s) n FROM x ORDER BY s, n",
    "SELECT count(*) FROM (SELECT s FROM x UNION SELECT s FROM t) q",
    "SELECT count(*) FROM x JOIN indexed USING (s)",
    "SELECT 'a' COLLATE \"C\" = (SELECT s FROM x WHERE n = 2)",
]
STATEMENTS = [
    *(f"WITH RECURSIVE x (n, s) AS ({route}) {use}" for route, use in itertools.product(ROUTES, USES)),
    "SELECT n, in_declarations(n) FROM t ORDER BY n",
    "SELECT n, ARRAY(SELECT assigned(n))::text FROM t ORDER BY n",
    "SELECT * FROM all_columns() ORDER BY n",
    "SELECT mode() WITHIN GROUP (ORDER BY s), percentile_disc(0.5) WITHIN GROUP (ORDER BY s) FROM t WHERE n BETWEEN 3 AND 6",
    "SELECT (percentile_disc(ARRAY[0, 1]) WITHIN GROUP (ORDER BY s))::text FROM t WHERE n BETWEEN 3 AND 6",
    "SELECT latest(s ORDER BY n), earliest(s, n ORDER BY n), earliest(s, n ORDER BY n) < 'B' FROM t WHERE n BETWEEN 3 AND 6",
    "SELECT latest(s) OVER w, earliest(s, n) OVER w FROM t WINDOW w AS (ORDER BY n) ORDER BY n",
    "SELECT largest(s), gathered(s ORDER BY n)::text FROM t",
    "SELECT latest(DISTINCT s ORDER BY s) FROM t",
]


def outcome(connection, sql):
    """The rows of a statement, or its SQLSTATE. It is rolled back afterwards."""
    try:
        with connection.transaction(force_rollback=True):
            return connection.execute(sql).fetchall()
    except psycopg.Error as error:
        return error.sqlstate


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--ref", required=True, help="connection string of PostgreSQL")
    parser.add_argument("--dut", required=True, help="connection string of the server")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--share", type=float, default=1, help="the part of the statements that is run")
    parser.add_argument("--refused", action="store_true", help="also print the refused statements")
    options = parser.parse_args()
    draw, passed, failed, refused = random.Random(options.seed), 0, 0, 0
    with psycopg.connect(options.ref, autocommit=True) as ref, psycopg.connect(options.dut, autocommit=True) as dut:
        for kind in KINDS:
            for connection in ref, dut:
                connection.execute("DROP SCHEMA IF EXISTS strings CASCADE")
                connection.execute(SETUP.format(*kind, kind[1].replace("folded", "text")))
            for sql in STATEMENTS:
                is_drawn = draw.random() < options.share or not sql.startswith("WITH")
                # See docs/reference/differences.md.
                is_known = kind[0].startswith("bpchar COLLATE") and "max(s)" in sql and "concat(" in sql
                if not is_drawn or is_known or isinstance(expected := outcome(ref, sql), str):
                    continue
                found = outcome(dut, sql)
                passed += found == expected
                refused += found == "0A000"
                failed += found not in (expected, "0A000")
                if found != expected and (options.refused or found != "0A000"):
                    print(f"{kind[0]}: {sql}\n  PostgreSQL: {expected}\n  NodeDB: {found}")
        for connection in ref, dut:
            connection.execute("DROP SCHEMA strings CASCADE")
    print(f"oracle: {passed} passed {failed} failed {refused} refused")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
