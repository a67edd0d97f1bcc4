"""Calls routines that cannot be inlined in every place that takes an expression, and compares with PostgreSQL.

The cases are the product of a list of places and a list of ways to write a function. They come in four groups:

* `queries`: the clauses of queries, writes and other statements.
* `rules`: checks, domains, generated columns, indexes, defaults, policies and trigger conditions, each with every way
  to write rows. After each case NodeDB's `CHECK COLLECTION` must find nothing.
* `changes`: schema changes that compute or test existing rows.
* `sight`: a volatile function that reads the table which its statement writes.

    python -m procedural.routines --ref DSN --dut DSN [--share 0.2] [--only WORD]
"""

import argparse
import collections
import random
import sys

import psycopg

# Each defines f(int), which doubles its argument. `{v}` is its volatility.
FUNCTIONS = {
    "plpgsql": "CREATE FUNCTION f(n int) RETURNS int LANGUAGE plpgsql {v} AS 'BEGIN RETURN n * 2; END'",
    "statements": "CREATE FUNCTION f(n int) RETURNS int LANGUAGE sql {v} AS 'SELECT 1; SELECT n * 2'",
    "reading": "CREATE FUNCTION f(n int) RETURNS int LANGUAGE sql STRICT {v} AS 'SELECT n * k FROM factor'",
    "definer": "CREATE FUNCTION f(n int) RETURNS int SECURITY DEFINER {v} RETURN n * 2",
}
FACTOR = "CREATE TABLE factor (k int); INSERT INTO factor VALUES (2)"

TABLES = (
    "CREATE TABLE a (id int PRIMARY KEY, n int); INSERT INTO a VALUES (1, 1), (2, 2), (3, 3), (4, NULL); "
    "CREATE TABLE b (id int PRIMARY KEY, n int); INSERT INTO b VALUES (1, 2), (2, 4), (3, 9), (5, NULL)"
)
PAIR = "f(a.n + b.id) = b.n + 2"
QUERIES = [
    "SELECT f(n) FROM a",
    "SELECT DISTINCT f(n) / 4 FROM a",
    "SELECT DISTINCT ON (f(n) / 4) id FROM a ORDER BY f(n) / 4, f(id)",
    "SELECT id FROM a WHERE f(n) > 2 OR f(id) = 8",
    "SELECT id FROM a WHERE n IN (f(1), 3) AND n BETWEEN f(0) AND f(2) AND n = ANY (ARRAY[f(1), f(id)])",
    "SELECT id FROM a ORDER BY f(-n) LIMIT f(1) OFFSET f(1) - 1",
    "SELECT id FROM a ORDER BY f(n) / 4 FETCH FIRST (f(1)) ROWS WITH TIES",
    "SELECT f(n) / 4, count(*) FROM a GROUP BY f(n) / 4 HAVING f(count(*)::int) > 1",
    "SELECT f(n), grouping(f(n)), count(*) FROM a GROUP BY ROLLUP (f(n))",
    "SELECT sum(f(n)), count(DISTINCT f(n)), count(*) FILTER (WHERE f(n) > 2), array_agg(id ORDER BY f(-id)) FROM a",
    "SELECT percentile_disc(f(1) / 4.0) WITHIN GROUP (ORDER BY f(n)), rank(f(2)) WITHIN GROUP (ORDER BY f(n)) FROM a",
    "SELECT id, sum(f(n)) FILTER (WHERE f(id) > 2) OVER (PARTITION BY f(id) / 5 ORDER BY f(id)) FROM a",
    "SELECT id, sum(n) OVER (ORDER BY id ROWS BETWEEN f(1) PRECEDING AND f(0) FOLLOWING) FROM a",
    "SELECT id, sum(n) OVER w FROM a WINDOW w AS (ORDER BY f(id) RANGE f(1) PRECEDING)",
    "SELECT id, lag(n, f(1), f(id)) OVER w, ntile(f(1)) OVER w, nth_value(n, f(1)) OVER w FROM a WINDOW w AS (ORDER BY id)",
    *(
        f"SELECT a.id, b.id FROM a {kind} JOIN b ON {on}"
        for kind in ("", "LEFT", "RIGHT", "FULL")
        for on in ("f(a.n) = b.n", f"a.id = b.id AND {PAIR}", "a.id = b.id AND coalesce(f(a.n), b.n) < 5")
    ),
    f"SELECT a.id, b.id FROM a LEFT JOIN b ON {PAIR}",
    f"SELECT id FROM a WHERE EXISTS (SELECT FROM b WHERE {PAIR})",
    f"SELECT id FROM a WHERE NOT EXISTS (SELECT FROM b WHERE {PAIR})",
    f"SELECT id, EXISTS (SELECT FROM b WHERE {PAIR}), n IN (SELECT b.id FROM b WHERE {PAIR}) FROM a",
    f"SELECT id, (SELECT b.id FROM b WHERE b.id = a.id AND {PAIR}), (SELECT max(b.id) FROM b WHERE {PAIR}) FROM a",
    "SELECT id, f(n) IN (SELECT n FROM b), n > ALL (SELECT f(b.id - a.id) FROM b) FROM a",
    "SELECT id FROM a WHERE n NOT IN (SELECT f(b.id + a.id) FROM b)",
    f"SELECT a.id, s.id FROM a LEFT JOIN LATERAL (SELECT id FROM b WHERE {PAIR} ORDER BY f(id) LIMIT 1) s ON true",
    "SELECT * FROM generate_series(f(1), f(2))",
    "SELECT id, g FROM a, generate_series(f(n), f(n) + 1) g",
    "SELECT unnest(ARRAY[f(n), 0]), f(generate_series(1, 2)) FROM a",
    "SELECT * FROM f(2) x, (VALUES (f(1)), (f(3))) v (y)",
    "SELECT f(n) FROM a UNION SELECT f(n) FROM b EXCEPT SELECT f(2)",
    "WITH RECURSIVE r (n) AS (SELECT f(1) UNION ALL SELECT f(n) FROM r WHERE f(n) < 20) SELECT * FROM r",
    "WITH w AS MATERIALIZED (SELECT f(n) FROM a) SELECT * FROM w, w v WHERE w.f = v.f",
    "SELECT (ARRAY[1, 2, 3])[f(1)], (ARRAY[1, 2, 3])[f(0):f(1)], ROW(f(1), 2) = ROW(2, f(1)), nullif(f(1), 3)",
    "SELECT CASE f(n) WHEN f(1) THEN f(id) ELSE greatest(f(n), 5) END FROM a",
    "SELECT 'aa' LIKE repeat('a', f(1)), 'aa' ~ repeat('a', f(1)), to_char(f(1), repeat('0', f(1)))",
    "SELECT timestamp '2020-01-01' AT TIME ZONE ('Etc/GMT+' || f(1)) AT TIME ZONE 'UTC'",
    "SELECT current_setting(substr('xsearch_path', f(1))) IS NULL",
    "SELECT id FROM a WHERE f(n) = 2 FOR UPDATE",
    "SELECT count(*) FROM a TABLESAMPLE BERNOULLI (f(50)) REPEATABLE (f(1))",
    "CREATE VIEW v AS SELECT id, f(n) FROM a WHERE f(n) < 6 WITH CHECK OPTION; TABLE v; INSERT INTO v (id) VALUES (9)",
    "CREATE MATERIALIZED VIEW m AS SELECT n FROM a; CREATE UNIQUE INDEX ON m (f(n)); REFRESH MATERIALIZED VIEW m; TABLE m",
    "CREATE TABLE c AS SELECT f(n) FROM a; TABLE c",
    "INSERT INTO a VALUES (f(5), f(1)), (f(6), f(2)) RETURNING f(n)",
    "INSERT INTO a SELECT f(id) + 10, n FROM b RETURNING f(n)",
    "UPDATE a SET n = f(n) WHERE f(id) > 2 RETURNING f(n)",
    f"UPDATE a SET n = f(b.n) FROM b WHERE a.id = b.id AND {PAIR} RETURNING f(a.n + b.n)",
    "UPDATE a SET (id, n) = (SELECT f(a.id) + 10, f(a.n)) RETURNING *",
    f"DELETE FROM a USING b WHERE {PAIR} RETURNING f(a.id)",
    "INSERT INTO a SELECT * FROM b ON CONFLICT (id) DO UPDATE SET n = f(excluded.n + a.n) WHERE f(a.id) < 6 RETURNING *",
    f"MERGE INTO a USING b ON a.id = b.id AND {PAIR} WHEN MATCHED AND f(a.n) > 2 THEN UPDATE SET n = f(b.n) "
    "WHEN MATCHED THEN DELETE WHEN NOT MATCHED AND f(b.id) > 0 THEN INSERT VALUES (f(b.id) + 10, f(b.n)); TABLE a",
    "WITH w AS (UPDATE a SET n = f(n) RETURNING f(n)) SELECT f(f) FROM w",
    "COPY a FROM STDIN WHERE f(n) > 2 AND id < 9 <- 7,1 8,2 9,3; TABLE a",
    "PREPARE p (int) AS SELECT $1; EXECUTE p (f(1)); DEALLOCATE p",
    "CREATE PROCEDURE p (INOUT n int, m int DEFAULT f(3)) LANGUAGE sql AS 'SELECT n + m'; CALL p(f(1))",
    "BEGIN; DECLARE c CURSOR FOR SELECT f(n) FROM a ORDER BY id; FETCH 2 c; COMMIT",
    "CREATE DOMAIN d AS int DEFAULT f(1) CHECK (f(VALUE) < 6); SELECT 2::d; SELECT n::d FROM a; SELECT '3'::d",
    "CREATE DOMAIN d AS int CHECK (f(VALUE) < 6); CREATE FUNCTION g(x d) RETURNS d LANGUAGE plpgsql "
    "AS $$DECLARE y d := x + 1$ BEGIN RETURN y$ END$$; SELECT g(1); SELECT g(2); SELECT g(3)",
    "CREATE TABLE p (n int) PARTITION BY RANGE (n); CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (f(1)) TO (f(2)); "
    "INSERT INTO p VALUES (3); INSERT INTO p VALUES (4)",
]

PARENT = "CREATE TABLE parent (n int PRIMARY KEY); INSERT INTO parent SELECT generate_series(0, 60)"
TABLE = "CREATE TABLE t (id int PRIMARY KEY, n int REFERENCES parent ON UPDATE CASCADE ON DELETE SET NULL{})"
PLAIN = TABLE.format("")
TRIGGER = (
    "CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql "
    "AS $$BEGIN RAISE NOTICE '%', NEW.id$ NEW.n := NEW.n + 1$ RETURN NEW$ END$$"
)
PARTITIONS = (
    "CREATE TABLE t (id int, n int{}) PARTITION BY RANGE ({}); "
    "CREATE TABLE t1 PARTITION OF t FOR VALUES FROM (0) TO (5); CREATE TABLE t2 PARTITION OF t FOR VALUES FROM (5) TO (99)"
)
# Each makes a table t(id, n). The flag says whether it needs an immutable function. All reject or mark n = 50.
RULES = {
    "check": (TABLE.format(", CHECK (f(n) < 100)"), False),
    "domain": ("CREATE DOMAIN d AS int CHECK (f(VALUE) < 100); CREATE TABLE t (id int PRIMARY KEY, n d)", False),
    "default": (TABLE.format(", m int DEFAULT f(4)"), False),
    "generated": (TABLE.format(", m int GENERATED ALWAYS AS (f(n)) STORED CHECK (m < 100)"), True),
    "index": (f"{PLAIN}; CREATE INDEX ON t (f(n))", True),
    "unique": (f"{PLAIN}; CREATE UNIQUE INDEX ON t ((f(n) % 98))", True),
    "partial": (f"{PLAIN}; CREATE UNIQUE INDEX ON t ((n % 49)) WHERE f(n) % 98 = 2", True),
    "exclusion": (TABLE.format(", EXCLUDE ((f(n) % 98) WITH =)"), True),
    "before": (
        f"{PLAIN}; {TRIGGER}; CREATE TRIGGER g BEFORE INSERT OR UPDATE ON t FOR EACH ROW WHEN (f(NEW.n) = 100) "
        "EXECUTE FUNCTION g(); ALTER TABLE t ADD CHECK (f(n) < 120)",
        False,
    ),
    "after": (
        f"{PLAIN}; {TRIGGER}; CREATE TRIGGER g AFTER INSERT OR UPDATE ON t FOR EACH ROW WHEN (f(NEW.n) = 100) "
        "EXECUTE FUNCTION g()",
        False,
    ),
    "partitions": (PARTITIONS.format(" CHECK (f(n) < 100)", "n"), False),
    "partition key": (PARTITIONS.format("", "f(n)"), True),
}
# Each runs with a good value and with a bad one for `{n}`.
WRITES = [
    "INSERT INTO t (id, n) VALUES (7, {n})",
    "INSERT INTO t (id, n) VALUES (7, {n}), (8, 8), (9, NULL) RETURNING *",
    "INSERT INTO t (id, n) SELECT g + 10, {n} - g FROM generate_series(0, 3) g",
    "COPY t (id, n) FROM STDIN <- 7,{n} 8,8",
    "UPDATE t SET n = {n} WHERE id = 2 RETURNING *",
    "UPDATE t SET n = n + {n} - 3 WHERE id > 1",
    "UPDATE t SET id = id + {n}",
    "INSERT INTO t (id, n) VALUES (2, 9), (8, 8) ON CONFLICT (id) DO UPDATE SET n = {n} RETURNING *",
    "INSERT INTO t (id, n) VALUES (2, 9), (8, {n}) ON CONFLICT (id) DO NOTHING",
    "MERGE INTO t USING (VALUES (2), (3), (8)) s (k) ON id = k WHEN MATCHED AND k = 3 THEN DELETE "
    "WHEN MATCHED THEN UPDATE SET n = {n} WHEN NOT MATCHED THEN INSERT (id, n) VALUES (k, k)",
    "WITH w AS (INSERT INTO t (id, n) VALUES (7, {n}) RETURNING *) SELECT * FROM w",
    "DELETE FROM parent WHERE n = {n}; UPDATE parent SET n = {n} WHERE n = 2",
    "DELETE FROM parent WHERE n = 2; DELETE FROM t WHERE f(n) = 6",
    "CREATE VIEW v AS SELECT id, n FROM t; UPDATE v SET n = {n} WHERE id = 2",
]
ENDS = [(50, "ROLLBACK"), (20, "COMMIT")]
READS = "TABLE t; SELECT id FROM t WHERE f(n) = 40; SELECT id FROM t WHERE f(n) > f(1) ORDER BY f(n), id LIMIT 2"

CHANGES = [
    "ALTER TABLE a ADD CHECK (f(n) < 7); ALTER TABLE a ADD CHECK (f(n) < 6)",
    "ALTER TABLE a ADD CONSTRAINT c CHECK (f(n) < 6) NOT VALID; ALTER TABLE a VALIDATE CONSTRAINT c; "
    "UPDATE a SET id = 9 WHERE id = 3; DELETE FROM a WHERE id = 3; ALTER TABLE a VALIDATE CONSTRAINT c",
    "ALTER TABLE a ADD m int DEFAULT f(2) CHECK (f(m) = 8); ALTER TABLE a ADD o int DEFAULT 1 CHECK (f(o) = 8)",
    "ALTER TABLE a ADD m int GENERATED ALWAYS AS (f(n)) STORED; ALTER TABLE a ALTER id TYPE bigint; UPDATE a SET n = id",
    "ALTER TABLE a ALTER n TYPE text USING f(n) || 'x'",
    "ALTER TABLE a ADD CHECK (f(n) < 7); ALTER TABLE a ALTER n TYPE int USING n + 1",
    "CREATE INDEX i ON a (f(n)); ALTER TABLE a ALTER n TYPE int USING n + 1; SELECT id FROM a WHERE f(n) = 4",
    "CREATE INDEX i ON a (f(n)); CREATE INDEX j ON a (f(id)); REINDEX TABLE a; SELECT id FROM a WHERE f(n) = f(id)",
    "CREATE INDEX i ON a (f(n)); ALTER TABLE a RENAME n TO m; SELECT id FROM a WHERE f(m) = 4; ALTER TABLE a DROP m",
    "CREATE INDEX i ON a (f(n)); SELECT a.id, b.id FROM b LEFT JOIN a ON f(a.n) = b.n WHERE f(a.n) IS NULL OR b.id = 1",
    "CREATE INDEX i ON a (f(n)) WHERE f(id) > 2; SELECT id FROM a WHERE f(n) < 5; "
    "SELECT id FROM a WHERE f(id) > 2 AND f(n) < 5",
    "CREATE INDEX i ON a (n) WHERE f(id) > 2; SELECT id FROM a WHERE f(id) > 2 AND n < 3",
    "CREATE UNIQUE INDEX ON a ((f(n) / 4)); CREATE UNIQUE INDEX ON a ((n / 2)) WHERE f(id) < 6",
    "CREATE UNIQUE INDEX ON a (f(n)); INSERT INTO a VALUES (7, 1), (8, 8) ON CONFLICT (f(n)) DO UPDATE SET n = 20; "
    "INSERT INTO a VALUES (9, 20) ON CONFLICT (f(n)) DO NOTHING",
    "CREATE UNIQUE INDEX ON a (n) WHERE f(id) > 2; "
    "INSERT INTO a VALUES (7, 1), (8, 2) ON CONFLICT (n) WHERE f(id) > 2 DO UPDATE SET n = 20",
    "CREATE INDEX ON a (f(n)); ALTER TABLE a ADD CHECK (f(n) < 7); DROP FUNCTION f; DROP FUNCTION f CASCADE; "
    "INSERT INTO a VALUES (9, 9)",
    "CREATE INDEX i ON a (f(n)); CREATE OR REPLACE FUNCTION f(n int) RETURNS int LANGUAGE plpgsql IMMUTABLE "
    "AS 'BEGIN RETURN n * 3$ END'; REINDEX INDEX i; SELECT id FROM a WHERE f(n) = 6",
    "ALTER TABLE a ADD CHECK (f(n) < 7); CREATE TABLE c (LIKE a INCLUDING ALL); INSERT INTO c VALUES (1, 9)",
    "CREATE DOMAIN d AS int; ALTER TABLE a ALTER n TYPE d; ALTER DOMAIN d ADD CHECK (f(VALUE) < 7); "
    "ALTER DOMAIN d ADD CHECK (f(VALUE) < 6)",
    "CREATE DOMAIN d AS int CHECK (f(VALUE) < 6); ALTER TABLE a ADD m d DEFAULT 2; ALTER TABLE a ALTER n TYPE d",
    "CREATE TABLE p (id int NOT NULL, n int) PARTITION BY LIST (f(n)); "
    "ALTER TABLE p ATTACH PARTITION a FOR VALUES IN (2, 4); ALTER TABLE p ATTACH PARTITION a DEFAULT; "
    "CREATE TABLE p1 PARTITION OF p FOR VALUES IN (2); CREATE TABLE p2 PARTITION OF p FOR VALUES IN (8); "
    "UPDATE p SET n = 4 WHERE id = 1; SELECT id FROM p WHERE f(n) = 8; TABLE p2",
    "CREATE ROLE routines_user; GRANT ALL ON SCHEMA played TO routines_user; GRANT ALL ON a, factor TO routines_user; "
    "ALTER TABLE a ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON a USING (f(n) < 6); ALTER TABLE a ADD CHECK (f(id) < 20); "
    "SET ROLE routines_user; TABLE a; INSERT INTO a VALUES (7, 1); INSERT INTO a VALUES (8, 3); UPDATE a SET n = n + 1; "
    "RESET ROLE; REVOKE EXECUTE ON FUNCTION f FROM PUBLIC; ALTER TABLE a DISABLE ROW LEVEL SECURITY; "
    "SET ROLE routines_user; TABLE a; INSERT INTO a VALUES (9, 1); RESET ROLE; DROP OWNED BY routines_user; "
    "DROP ROLE routines_user",
]

# Each defines seen(), which counts the rows of t in which n is set.
COUNTERS = {
    "sql": "CREATE FUNCTION seen() RETURNS int LANGUAGE sql {v} AS 'SELECT count(n)::int FROM t'",
    "dynamic": "CREATE FUNCTION seen() RETURNS int LANGUAGE plpgsql {v} "
    "AS $$DECLARE r int$ BEGIN EXECUTE 'SELECT count(n) FROM ' || chr(116) INTO r$ RETURN r$ END$$",
    "indirect": "CREATE VIEW w AS SELECT n FROM t; "
    "CREATE FUNCTION counted() RETURNS bigint LANGUAGE sql {v} AS 'SELECT count(n) FROM w'; "
    "CREATE FUNCTION seen() RETURNS int LANGUAGE plpgsql {v} AS 'BEGIN RETURN counted()$ END'",
}
SEEN_TABLES = [
    "CREATE TABLE t (id int PRIMARY KEY, n int)",
    "CREATE TABLE t (id int, n int) PARTITION BY HASH (id); "
    "CREATE TABLE t1 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 0); "
    "CREATE TABLE t2 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 1)",
]
EMPTY_ROWS = "INSERT INTO t SELECT generate_series(1, 6), NULL"
SIGHT = [
    "INSERT INTO t VALUES (1, seen()), (2, seen()), (3, seen())",
    "INSERT INTO t SELECT g, seen() FROM generate_series(1, 6) g",
    "INSERT INTO t SELECT g, 1 FROM generate_series(1, 6) g WHERE seen() + g * 0 < 3",
    "INSERT INTO t SELECT g, g FROM generate_series(1, 6) g RETURNING seen()",
    "ALTER TABLE t ALTER n SET DEFAULT seen(); INSERT INTO t (id) VALUES (1), (2), (3); COPY t (id) FROM STDIN <- 4 5 6",
    "ALTER TABLE t ADD CHECK (seen() < 3); INSERT INTO t SELECT g, g FROM generate_series(1, 4) g; "
    "DELETE FROM t; INSERT INTO t SELECT g, g FROM generate_series(1, 3) g",
    f"{EMPTY_ROWS}; UPDATE t SET n = seen()",
    f"{EMPTY_ROWS}; UPDATE t SET n = 1 WHERE seen() + id * 0 < 3",
    f"{EMPTY_ROWS}; UPDATE t SET n = 1 RETURNING seen()",
    f"{EMPTY_ROWS}; UPDATE t SET n = seen() FROM (VALUES (1), (2), (3)) v (k) WHERE id = k",
    f"{EMPTY_ROWS}; UPDATE t SET n = 1; DELETE FROM t WHERE seen() + id * 0 > 2",
    f"{EMPTY_ROWS}; UPDATE t SET n = 1; DELETE FROM t RETURNING seen()",
    f"{EMPTY_ROWS}; MERGE INTO t USING generate_series(4, 9) g ON id = g "
    "WHEN MATCHED THEN UPDATE SET n = seen() WHEN NOT MATCHED THEN INSERT VALUES (g, seen())",
    "WITH w AS (INSERT INTO t SELECT g, seen() FROM generate_series(1, 3) g RETURNING n) SELECT * FROM w",
]


def cases():
    """Each case: its group, and its statements. A semicolon inside of a body is written as `$` before a space."""
    for function in FUNCTIONS.values():
        for volatility in ("IMMUTABLE", "STABLE", "VOLATILE"):
            start = f"{FACTOR}; " + function.format(v=volatility).replace("; ", "$ ")
            for query in QUERIES:
                yield "queries", f"{start}; {TABLES}; {query}"
            for change in CHANGES:
                yield "changes", f"{start}; {TABLES}; {change}; TABLE a; CHECK COLLECTION a"
            for rule, needs_immutable in RULES.values():
                if needs_immutable and volatility != "IMMUTABLE":
                    yield "rules", f"{start}; {PARENT}; {rule}"
                    continue
                filled = f"{start}; {PARENT}; {rule}; INSERT INTO t (id, n) VALUES (1, 1), (2, 2), (3, 3)"
                for write in WRITES:
                    both = "; ".join(f"BEGIN; {write.format(n=n)}; {READS}; {end}" for n, end in ENDS)
                    yield "rules", f"{filled}; {both}; CHECK COLLECTION t"
    for counter in COUNTERS.values():
        for volatility in ("STABLE", "VOLATILE"):
            for table in SEEN_TABLES:
                for write in SIGHT:
                    yield "sight", f"{table}; {counter.format(v=volatility)}; {write}; SELECT n FROM t"


def run(connection, statement):
    """The SQLSTATE of a statement, or its tag and its sorted rows. `<-` is followed by the rows of a COPY."""
    statement, _, rows = statement.partition(" <- ")
    try:
        with connection.cursor() as cursor:
            if rows:
                with cursor.copy(statement) as copy:
                    copy.write("".join(row.replace(",", "\t") + "\n" for row in rows.split()))
                return cursor.rowcount
            cursor.execute(statement)
            return cursor.statusmessage, sorted(map(repr, cursor.fetchall())) if cursor.description else None
    except psycopg.Error as error:
        connection.message = error.diag.message_primary
        return error.sqlstate


def clear(connection):
    if connection.info.transaction_status != psycopg.pq.TransactionStatus.IDLE:
        connection.execute("ROLLBACK")
    connection.execute("RESET ROLE; DEALLOCATE ALL; DROP SCHEMA IF EXISTS played CASCADE")
    connection.execute("DROP ROLE IF EXISTS routines_user")


def first_difference(reference, own, script):
    """Plays a case on both servers, and describes the first statement with another outcome."""
    for connection in (reference, own):
        clear(connection)
        connection.execute("CREATE SCHEMA played")
    for statement in script.split("; "):
        statement = statement.strip().replace("$ ", "; ").replace("$; ", "$$ ")
        outcomes = []
        for connection in (reference, own):
            connection.notices.clear()
            if statement.startswith("CHECK") and connection is reference:
                outcomes.append((("CHECK 0", []), []))
            else:
                outcome = run(connection, statement)
                outcomes.append((outcome, [] if statement.startswith("DROP") else sorted(connection.notices)))
        if outcomes[0] != outcomes[1]:
            message = f" {own.message}" if isinstance(outcomes[1][0], str) else ""
            return f"{statement}\n  PostgreSQL: {outcomes[0]}\n  NodeDB:     {outcomes[1]}{message}"
    return None


def connect(target):
    connection = psycopg.connect(target, autocommit=True, prepare_threshold=None)
    connection.execute("SET search_path = played; SET statement_timeout = '60s'")
    connection.notices = []
    connection.add_notice_handler(lambda notice: connection.notices.append(notice.message_primary))
    return connection


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--ref", required=True, help="the connection string of PostgreSQL")
    parser.add_argument("--dut", required=True, help="that of NodeDB")
    parser.add_argument("--share", type=float, default=1, help="the share of the cases that run")
    parser.add_argument("--seed", type=int, default=1, help="selects that share")
    parser.add_argument("--only", action="append", default=[], help="a group, or a text that a case must contain")
    arguments = parser.parse_args()
    reference, own, draw = connect(arguments.ref), connect(arguments.dut), random.Random(arguments.seed)
    counts, failed = collections.Counter(), collections.Counter()
    for group, script in cases():
        if all(word == group or word in script for word in arguments.only) and draw.random() < arguments.share:
            counts[group] += 1
            if difference := first_difference(reference, own, script):
                failed[group] += 1
                print(f"{group}: {difference}\n  in: {script}\n", flush=True)
    for connection in (reference, own):
        clear(connection)
    print(", ".join(f"{group}: {count - failed[group]} of {count} agree" for group, count in counts.items()))
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
