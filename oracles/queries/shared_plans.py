"""Runs each statement many times with other literals, so that it shares a cached plan, and compares the answers.

    python -m queries.shared_plans --ref DSN --dut DSN [--rounds 30] [--share 1] [--seed 1]

Rows, column names, types and SQLSTATEs must be PostgreSQL's. An error's message and position must be those that the
server gives for a text that it has never seen. Roles, settings and the schema change between the executions.
"""

import argparse
import random
import re
import sys

import psycopg
from psycopg.pq import DiagnosticField

SETUP = """
CREATE SCHEMA shared_a; CREATE SCHEMA shared_b; CREATE ROLE shared_reader; SET search_path = shared_a; SET timezone = 'UTC';
CREATE TYPE mood AS ENUM ('a', 'b', 'c'); CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TABLE t (id bigint PRIMARY KEY, k smallint, n numeric(5,2), s text, v varchar(2), c char(3), at timestamptz(0),
  m mood, f real, p positive);
CREATE TABLE u (a int, b int, k int, s text, PRIMARY KEY (a, b));
CREATE TABLE jobs (id int PRIMARY KEY, state text, rank int);
INSERT INTO t SELECT i, nullif(i % 7, 6), i / 4.0, chr(97 + i % 4), chr(97 + i % 3), chr(97 + i % 5),
  '2020-01-01'::timestamptz + i * interval '5 hours', chr(97 + i % 3)::mood, i / 4.0, i FROM generate_series(1, 40) i;
INSERT INTO u SELECT i / 6, i % 6, nullif(i % 5, 0), chr(97 + i % 4) FROM generate_series(1, 60) i;
INSERT INTO jobs SELECT i, chr(97 + i % 3), i % 7 FROM generate_series(1, 30) i;
CREATE INDEX ON t (k, at); CREATE INDEX ON t (n); CREATE INDEX ON t (lower(s)); CREATE INDEX ON t ((k + 1));
CREATE INDEX ON u (k); CREATE INDEX ON u (k, s, b); CREATE INDEX ON jobs (rank, id) WHERE state = 'a';
CREATE INDEX ON jobs ((-rank)) WHERE state = 'b';
CREATE TABLE shared_b.u AS SELECT a + 1 AS a, b, k::bigint, s FROM u;
CREATE TABLE parts (id int PRIMARY KEY, s text) PARTITION BY RANGE (id);
CREATE TABLE low PARTITION OF parts FOR VALUES FROM (0) TO (5); CREATE TABLE high PARTITION OF parts FOR VALUES FROM (5) TO (99);
INSERT INTO parts SELECT id, s FROM t WHERE id % 2 = 0;
CREATE VIEW joined AS SELECT t.id, u.b, u.s FROM t JOIN u ON u.a = t.id WHERE u.b <> 3;
CREATE FUNCTION kind(int) RETURNS text LANGUAGE plpgsql AS $$BEGIN RETURN 'int ' || $1; END$$;
CREATE FUNCTION kind(numeric) RETURNS text LANGUAGE plpgsql AS $$BEGIN RETURN 'numeric ' || $1; END$$;
CREATE FUNCTION kind(text) RETURNS text LANGUAGE sql AS $$SELECT 'text ' || $1$$;
ALTER TABLE u ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON u USING (b <> current_setting('app.b')::int); SET app.b = 1;
ANALYZE t, u;
GRANT USAGE ON SCHEMA shared_a, shared_b TO shared_reader; GRANT ALL ON t, u, joined, parts TO shared_reader
"""
FIRST_USER_OID = 16384
CLEANUP = "RESET ROLE; DROP SCHEMA IF EXISTS shared_a, shared_b CASCADE; DROP ROLE IF EXISTS shared_reader"
# Each change with the statement that undoes it.
CHANGES = [
    ("SET ROLE shared_reader", "RESET ROLE"),
    ("SET search_path = shared_b, shared_a", "SET search_path = shared_a"),
    ("SET timezone = 'Asia/Tokyo'", "SET timezone = 'UTC'"),
    ("ALTER TABLE t RENAME k TO renamed", "ALTER TABLE t RENAME renamed TO k"),
    ("ALTER TABLE u ADD more int DEFAULT 3", "ALTER TABLE u DROP more"),
]
# The usual and the rare literals for each mark.
DIGITS = list("123456789")
LITERALS = {
    "i": (DIGITS, ["0", "007", "40000", "2147483648", "9223372036854775808", "2.5", "2.0", "-1", "'3'", "NULL"]),
    "p": (["1", "2"], ["3"]),
    "n": (["1.25", "2.50", "3.00", "7.75", "1.26"], ["2.5", "1.255", "999.999", "0.10", "3", "1e0"]),
    "s": (["'a'", "'b'", "'c'"], ["''", "'a '", "'it''s'", "'é'", "'\\'", "'1; --'", "E'\\x61'", "'a'\n'b'", "1"]),
    "q": ([f"'{digit}'" for digit in DIGITS], ["'x'", "' 2 '", "'40000'", "'1.5'", "'0'"]),
    "d": ([f"'2020-01-0{digit} 05:00:00.6'" for digit in DIGITS], ["'tomorrow'", "'2020-02-30'", "'infinity'"]),
    "r": (["'t'", "'u'", "'jobs'"], ["'missing'"]),
}
STATEMENTS = """
SELECT id, c, v FROM t WHERE id = #i
/* é */ SELECT 'é', s FROM t WHERE s <> 'é' AND id=#q ;
SELECT id FROM t WHERE k = #i
SELECT id FROM t WHERE k = #q AND s <> #s
SELECT id FROM t WHERE k = #i ORDER BY at DESC LIMIT 3
SELECT id FROM t WHERE k IN (#p, #p) ORDER BY at LIMIT 3
SELECT id FROM t WHERE k >= #i ORDER BY k DESC, id LIMIT 4 OFFSET 1
SELECT id FROM t WHERE k BETWEEN #p AND #i ORDER BY k, at LIMIT 9
SELECT id FROM t WHERE id BETWEEN SYMMETRIC #i AND #i
SELECT id FROM t WHERE id > #i ORDER BY id LIMIT #p
SELECT id FROM t WHERE id IN (#i, #i + 1, - #p) ORDER BY id
SELECT id FROM t WHERE k >= #p ORDER BY k, at LIMIT 3 OFFSET #i
SELECT id FROM t WHERE id IN (#p, #p) ORDER BY id LIMIT 1 OFFSET #p
SELECT t.id, b FROM t JOIN u ON a = t.id ORDER BY t.id, b LIMIT 3 OFFSET #i
SELECT id, n + 1 FROM t WHERE id IN (#p, #p) AND s <> #s ORDER BY id DESC LIMIT 1
SELECT id FROM t WHERE k = #i AND (v = #s OR c LIKE 'a%') AND at IS NOT NULL
SELECT id FROM jobs WHERE state = #s AND -rank < #p ORDER BY -rank, id LIMIT 3
SELECT sum(k), sum(id), avg(n), sum(n), min(s), max(at), min(k), jsonb_agg(k ORDER BY id) FROM t WHERE id < #i
SELECT count(*) FROM t WHERE n < #n
SELECT id FROM t WHERE n = #q OR f = #n
SELECT id FROM t WHERE n IN (#n, #i)
SELECT id FROM t WHERE lower(s) = lower(#s)
SELECT id FROM t WHERE k + #p = #i
SELECT id FROM t WHERE c = #s AND v >= #s
SELECT id FROM t WHERE m = #s
SELECT id FROM t WHERE s LIKE #s
SELECT id FROM t WHERE s || id = 'a' || #i::int
SELECT id FROM t WHERE at < #d AND at::date <> #d::date
SELECT #i, #s, #n, round(n, #p) FROM t WHERE id = #i
SELECT -id, id FROM t WHERE id < #i ORDER BY #p
SELECT k + #p, count(*) FROM t WHERE id > #i GROUP BY k + #p
SELECT DISTINCT k + #p FROM t WHERE id > #i ORDER BY k + #p
SELECT #r::regclass::text FROM t WHERE id = #i AND #r::regclass = 't'::regclass
SELECT kind(#i), kind(#n)
SELECT kind(#s) FROM t WHERE id = #i
SELECT #i
SELECT * FROM u WHERE a = #i ORDER BY b
SELECT b FROM u WHERE k = #p AND b > #p
SELECT b FROM u WHERE k = #p AND s = #s ORDER BY b DESC LIMIT 2
SELECT a, b FROM u WHERE (a, b) > (#i, #q) ORDER BY a, b LIMIT 3
SELECT s FROM u WHERE (a, b) IN ((#i, #p), (#i, #p))
SELECT count(*), count(k), max(b) FROM u WHERE a = #i
SELECT EXISTS (SELECT FROM u WHERE k = #i AND s = #s)
SELECT (SELECT b FROM u WHERE a = #i AND s = #s)
SELECT id FROM jobs WHERE state = #s AND rank > #p ORDER BY rank, id LIMIT 3
SELECT j.id, t.s FROM jobs j JOIN t USING (id) WHERE state = #s ORDER BY rank, j.id LIMIT 3
SELECT * FROM joined WHERE id = #i
SELECT * FROM parts WHERE id = #i
SELECT t.id, count(u.k) FROM t LEFT JOIN u ON u.a = t.id AND u.s = #s WHERE t.id < #i GROUP BY t.id
SELECT id, x.* FROM t, LATERAL (SELECT a, b FROM u WHERE u.k = t.k AND b > #p ORDER BY s, b, a LIMIT 2) x WHERE id < #i
SELECT id, (SELECT b FROM u WHERE a = t.id ORDER BY b DESC LIMIT 1 OFFSET 1) FROM t WHERE id BETWEEN #p AND #i + 5
WITH w AS (SELECT id FROM t WHERE k = #i) SELECT id FROM w UNION ALL SELECT id FROM w WHERE id > #i
SELECT s FROM t WHERE id = #i FOR UPDATE
INSERT INTO t (id, k, n, v, c) VALUES (100, #i, #n, #s, #s) RETURNING *
INSERT INTO t (id, s, at, m, f) VALUES (100, #n, #d, #s, #n) RETURNING *
INSERT INTO t (id, n, p) VALUES (100, #q, #q), (101, - #n, #i) RETURNING *
INSERT INTO t (id, s) VALUES (35 + #i, #s) ON CONFLICT (id) DO UPDATE SET n = t.n + #n WHERE t.k > #p RETURNING *
INSERT INTO t (id, k) SELECT id + 100, #q FROM t WHERE id < #i RETURNING id, k
INSERT INTO parts VALUES (#i, #s) RETURNING *
UPDATE t SET v = #s, n = n * #n WHERE id = #i RETURNING *
UPDATE u SET s = #s WHERE k = #i RETURNING a, b, s
DELETE FROM u WHERE a IN (SELECT id FROM t WHERE k = #i) AND b = #p RETURNING a, b
WITH d AS (DELETE FROM jobs WHERE id = #i RETURNING rank) SELECT t.id FROM d JOIN t ON k = rank WHERE t.id > #i
""".strip().splitlines()


def answer(connection, text, is_extended):
    """Returns what must be as in PostgreSQL, and the message and position of an error. Writes are rolled back."""
    link, writes = connection.pgconn, not text.startswith("SELECT")
    if writes:
        link.exec_(b"BEGIN")
    result = link.exec_params(text.encode(), []) if is_extended else link.exec_(text.encode())
    if writes:
        link.exec_(b"ROLLBACK")
    if state := result.error_field(DiagnosticField.SQLSTATE):
        fields = DiagnosticField.MESSAGE_PRIMARY, DiagnosticField.STATEMENT_POSITION
        return state, [result.error_field(field) for field in fields]
    columns = range(result.nfields)
    rows = [[result.get_value(row, at) for at in columns] for row in range(result.ntuples)]
    if not re.search(r"ORDER BY [^)]*$", text):
        rows.sort(key=repr)
    return (
        [(result.fname(at), min(result.ftype(at), FIRST_USER_OID)) for at in columns],
        rows,
        result.command_status,
    ), None


def filled(template, chance):
    """Fills the marks with literals, of which at most one is rare."""
    marks = [found.start() for found in re.finditer("#", template)]
    rare = chance.choice(marks) if chance.random() < 0.3 else None
    return re.sub(r"#(\w)", lambda mark: chance.choice(LITERALS[mark[1]][mark.start() == rare]), template)


def differences(template, reference, own, chance, rounds):
    change, undo = chance.choice(CHANGES)
    for at in range(rounds):
        for connection in reference, own:
            if at == rounds * 2 // 3:
                connection.execute(change)
            if at == rounds - 2:
                connection.execute(f"SET app.b = {len(template) % 6}")
        text, is_extended = filled(template, chance), chance.random() < 0.3
        (wanted, _), (given, error) = (answer(connection, text, is_extended) for connection in (reference, own))
        if error or given != wanted:
            fresh = answer(own, f"{text.rstrip(';')} /* {chance.random()} */", is_extended)
            if given != wanted or fresh != (given, error):
                yield f"{text}\n  round {at} ({change})\n  PostgreSQL {wanted}\n  cached {given, error}\n  fresh  {fresh}"
    for connection in reference, own:
        connection.execute(undo)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ref", required=True, help="connection string of PostgreSQL")
    parser.add_argument("--dut", required=True, help="connection string of the server")
    parser.add_argument("--rounds", type=int, default=30, help="executions of each statement")
    parser.add_argument("--share", type=float, default=1, help="the share of the statements to run")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    chance, failed = random.Random(options.seed), 0
    both = [psycopg.connect(dsn, autocommit=True, prepare_threshold=None) for dsn in (options.ref, options.dut)]
    for connection in both:
        connection.execute(CLEANUP)
        connection.execute(SETUP)
    chosen = chance.sample(STATEMENTS, round(options.share * len(STATEMENTS)))
    for template in chosen:
        for difference in differences(template, *both, chance, options.rounds):
            failed += 1
            print(difference)
    for connection in both:
        connection.execute(CLEANUP)
    print(f"oracle: {len(chosen) * options.rounds - failed} passed {failed} failed")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
