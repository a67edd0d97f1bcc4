"""The backfills of `ndb migrate`."""

import random
import re
import time

from combinations.connection import Difference

from .database import Database, expect, expect_in
from .writers import Writers

MARK = "-- ndb:backfill"
KEY_ROWS = 70
TYPES = """
CREATE EXTENSION citext; CREATE TYPE pair AS (a int, b text); CREATE DOMAIN small AS int CHECK (VALUE < 1000);
CREATE COLLATION folded (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
CREATE SCHEMA "a.b"
"""
WORD = "(ARRAY['a', 'B', 'ä', '', '''', '\\', ' ', E'\\n', 'Z,('])[g % 9 + 1] || g"
# The type of a key, and its value in the row number `g`.
KEYS = [
    ("bigint", "g * 1000000007::bigint - 30000000000"),
    ("numeric", "g / 7.0"),
    ("real", "g / 7.0"),
    ("float8", "CASE g WHEN 1 THEN 'NaN' WHEN 2 THEN '-Infinity' ELSE 1 + g * 2.3e-16::float8 END"),
    ("text", WORD),
    ('text COLLATE "de-x-icu"', WORD),
    ("text COLLATE folded", WORD),
    ("citext", WORD),
    ("char(9)", WORD),
    ('varchar(9) COLLATE "sv-x-icu"', WORD),
    ("uuid", "md5(g::text)::uuid"),
    ("bytea", "decode(md5(g::text), 'hex')"),
    ("date", "'2000-01-01'::date + g * 9"),
    ("timestamptz", "'2000-10-29 00:00+00'::timestamptz + g * interval '2 minutes 1 microsecond'"),
    ("interval", "g * interval '1 hour' - interval '1 month 2 days'"),
    ("inet", "'10.0.0.0'::inet + g * 77"),
    ("int[]", "ARRAY[g % 3, g]"),
    ("small", "g"),
    ("labels", "(enum_range(NULL::labels))[g]"),
    ("pair", "(g % 3, g)::pair"),
    ("jsonb", "jsonb_build_array(g % 3, g)"),
]
# The name of a table, what follows it in CREATE TABLE, and the values of a row.
SHAPES = [
    ('"a.b"."Odd "" name"', '("where" int, "a, b" text COLLATE "de-x-icu", n int, PRIMARY KEY ("where", "a, b"))', f"g % 2, {WORD}, 0"),
    ("three", "(a bool, b uuid, c date, n int, PRIMARY KEY (a, c, b))", "g % 2 = 0, md5(g::text)::uuid, '2000-01-01'::date + g % 3, 0"),
    ("only_unique", "(a int UNIQUE, b int NOT NULL, n int, UNIQUE (b) INCLUDE (a))", "NULL, g, 0"),
    ("parted", "(a int PRIMARY KEY, n int) PARTITION BY HASH (a)", "g, 0"),
    ("by_columns", "(a int PRIMARY KEY, n int) WITH (engine = 'columnar')", "g, 0"),
    ("by_keys", "(a text PRIMARY KEY, n int) WITH (engine = 'kv')", "g, 0"),
    ("sharded", "(a int, b int, n int, PRIMARY KEY (a, b)) WITH (shard_by = 'a')", "g % 5, g, 0"),
    ("deferred", "(a int PRIMARY KEY DEFERRABLE, n int)", "g, 0"),
]  # fmt: skip


def wait_for(is_done, runner):
    """Waits until a condition holds while a runner is at work."""
    while not is_done():
        if runner.poll() is not None:
            raise Difference(f"the runner has ended early with {runner.returncode}: {runner.communicate()}")
        time.sleep(0.02)


def rows_done(database):
    """The rows in the finished ranges, as the ledger has them."""
    answer = database.connection.run("SELECT max((backfill ->> 'done')::int) FROM ndb_migrations.ledger")
    return int(answer.rows[0][0] or 0) if answer.rows else 0


def check_keys(node, _):
    """The settings of the file would print most of these keys inexactly."""
    with Database(node) as database:
        labels = ", ".join(f"'{number * 7919 % 101}'" for number in range(KEY_ROWS))
        database.must(f"{TYPES}; CREATE TYPE labels AS ENUM ({labels})")
        tables = [(f"k{at}", f"(k {of} PRIMARY KEY, n int)", f"{value}, 0") for at, (of, value) in enumerate(KEYS)]
        text = "SET DateStyle = 'SQL, DMY'; SET TimeZone = 'Asia/Kolkata'; SET extra_float_digits = -3;\n"
        text += "SET IntervalStyle = sql_standard; SET client_encoding = latin1;\n"
        for name, definition, values in tables + SHAPES:
            database.must(f"CREATE TABLE {name} {definition}")
            for rest in range(2 * ("PARTITION" in definition)):
                database.must(f"CREATE TABLE p{rest} PARTITION OF {name} FOR VALUES WITH (MODULUS 2, REMAINDER {rest})")
            database.must(f"INSERT INTO {name} SELECT {values} FROM generate_series(1, {KEY_ROWS}) g")
            text += f"{MARK}\nUPDATE {name} SET n = n + 1;\n"
        database.write("migrations/1.sql", text)
        database.ndb("migrate", "up")
        for name, definition, _ in tables + SHAPES:
            expect(database.must(f"SELECT n, count(*) FROM {name} GROUP BY n"), [("1", str(KEY_ROWS))], definition)
        # A range that reads the whole table would make the time of a backfill quadratic.
        plan = database.must("""EXPLAIN SELECT k COLLATE "C" FROM k5 WHERE k > 'a' COLLATE "C" ORDER BY 1 LIMIT 1""")
        expect_in("Order: key", str(plan))


def check_ranges(node, _):
    with Database(node) as database:

        def up(*options, status=0):
            return database.ndb("migrate", "up", *options, status=status)

        def sums():
            return database.must("SELECT n, count(*) FROM t GROUP BY n ORDER BY n")

        database.write("migrations/1.sql", "CREATE TABLE t (id int PRIMARY KEY, n int, d int); CREATE TABLE u (n int)")
        up()
        database.must("INSERT INTO t SELECT g, 0, (g <> 150)::int FROM generate_series(1, 200) g")
        for text, error in [
            (f"{MARK}\nUPDATE u SET n = 1", "needs a primary key"),
            (f"{MARK}\nUPDATE t SET (n, id) = (1, -id)", "that it does not assign"),
            (f"DELETE FROM t;\n{MARK}\nDELETE FROM t", "2.sql:3: a backfill must begin with UPDATE"),
            (f"{MARK} rate=fast\nUPDATE t SET n = 1", "invalid option"),
            (f"BEGIN;\n{MARK}\nUPDATE t SET n = 1; COMMIT", "between BEGIN and COMMIT"),
        ]:
            database.write("migrations/2.sql", text)
            expect_in(error, up(status=3))
        update = "UPDATE t x SET n = x.n + k / d FROM (SELECT 1 AS k) one WHERE id < 0 OR id <> 7 -- all but one"
        database.write("migrations/2.sql", f"INSERT INTO u VALUES (1);\n{MARK}\n{update}")
        expect_in("division by zero", up(status=3))
        status = database.ndb("migrate", "status")
        found = re.search(r"partial 2.sql: the backfill on line 3 has done (\d+) of 200 rows .* key \(\1\)", status)
        expect(found and sums()[1], ("1", str(int(found[1]) - 1) if found else ""), status)
        for text in (f"INSERT INTO u VALUES (1);\n{update}", f"INSERT INTO u VALUES (1);\n{MARK}\nUPDATE t SET n = 5"):
            database.write("migrations/2.sql", text)
            expect_in("2.sql has changed", up(status=1))
        database.write("migrations/2.sql", f"INSERT INTO u VALUES (1);\n{MARK} rate=9999\n{update}")
        database.must("ALTER TABLE t ALTER id TYPE text")
        expect_in("now has the key (id text)", up(status=3))
        database.must("ALTER TABLE t ALTER id TYPE int USING id::int; UPDATE t SET d = 1")
        up()
        expect((sums(), database.value("SELECT count(*) FROM u")), ([("0", "1"), ("1", "199")], "1"), "after an error")

        # The first ranges fail as a serializable transaction would. A later one meets a lock, and then a deadlock.
        database.must("""UPDATE t SET n = 0; CREATE SEQUENCE calls; CREATE FUNCTION flaky() RETURNS trigger
            LANGUAGE plpgsql AS $$ BEGIN IF nextval('calls') < 3 THEN RAISE serialization_failure;
            ELSIF currval('calls') < 5 THEN RAISE deadlock_detected; END IF; RETURN NULL; END $$;
            CREATE TRIGGER flaky AFTER UPDATE ON t EXECUTE FUNCTION flaky()""")
        database.write("migrations/3.sql", f"{MARK}\nUPDATE t SET n = n + 1")
        holder = database.connect()
        holder.must("BEGIN; SELECT FROM t WHERE id = 100 FOR UPDATE")
        runners = [database.start("migrate", "up") for _ in range(2)]
        wait_for(lambda: rows_done(database) > 90, runners[0])
        holder.must("SELECT FROM t WHERE id BETWEEN 90 AND 110 FOR UPDATE; COMMIT")
        for runner in runners:
            expect(runner.communicate() and runner.returncode, 0, "one of two runners")
        expect(sums(), [("1", "200")], "after conflicts")

        database.write("migrations/4.sql", f"{MARK} rate=1\nUPDATE t SET n = n + 1 WHERE id <= 100")
        database.write("migrations/5.sql", f"DELETE FROM t;\n{MARK}\nUPDATE t SET n = 1")
        began = time.monotonic()
        up("--rate", "50")
        expect(1.9 < time.monotonic() - began < 90, True, "the time at 50 rows per second")
        database.ndb("migrate", "status", "--check")


def run_with_kills(database, writers, draw, words, rows, done):
    """Kills two runners five times, twice with their server, and then lets them finish. `done` counts the filled rows."""
    for turn in range(6):
        # The rate leaves time for each kill on a fast machine.
        runners = [database.start(*words, "--rate", str(rows // 4)) for _ in range(2)]
        if turn < 5:
            due = max(done() + 1, rows * (turn + draw.random()) // 7)
            wait_for(lambda: done() >= due, runners[0])  # noqa: B023
            time.sleep(draw.uniform(0, 0.1))
            if turn % 2:
                writers.kill_server()
            for runner in runners:
                runner.kill()
        for runner in runners:
            _, errors = runner.communicate()
            if turn == 5:
                expect(runner.returncode, 0, errors)
                print(errors.strip().rpartition("\n")[2])


def check_kills(node, arguments):
    """A writer adds the same amount to `a` and `b`, so a row proves itself, even if the writer got no answer."""
    rows, draw = arguments.rows, random.Random(arguments.seed)
    table = "CREATE TABLE t (id int PRIMARY KEY, b int NOT NULL, a {} NOT NULL{})"

    def write(draw, _):
        key = draw.randint(1, rows)
        if draw.random() < 0.2:
            return f"INSERT INTO t VALUES ({rows + draw.randint(1, 10**9)}, 0, 1000000) ON CONFLICT DO NOTHING"
        return f"UPDATE t SET a = a + 1, b = b + 1 WHERE id = {key}"

    def check_rows(writers):
        wrong = f"SELECT count(*), count(*) FILTER (WHERE a - b <> 1000000 + id) FROM t WHERE id <= {rows}"
        expect(database.must(wrong), [(str(rows), "0")], "all rows, and the wrong ones")
        acknowledged = sum(sql.startswith("UPDATE") for sql in writers.log)
        lost = acknowledged - int(database.value("SELECT sum(b) FROM t")) + before
        expect(-4 <= lost <= 0, True, f"{lost} updates are lost")
        writers.check_waits(arguments.busy)

    with Database(node) as database:
        database.must(table.format("int", ""))
        for first in range(1, rows + 1, 100_000):
            database.must(f"INSERT INTO t SELECT g, 0, g FROM generate_series({first}, {min(rows, first + 99_999)}) g")
        database.write("migrations/1.sql", f"{MARK}\nUPDATE t SET a = a + 1000000 WHERE id <= {rows}")
        with Writers(database, write, arguments.seed) as writers:
            before = 0
            run_with_kills(database, writers, draw, ["migrate", "up"], rows, lambda: rows_done(database))
        check_rows(writers)

        wanted = table.format("bigint", ", token uuid NOT NULL DEFAULT gen_random_uuid()")
        database.write("schema.sql", wanted)
        database.write("migrations/2.sql", database.ndb("schema", "plan"))
        before = int(database.value("SELECT sum(b) FROM t"))
        with Writers(database, write, arguments.seed + 1) as writers:
            run_with_kills(database, writers, draw, ["migrate", "up"], rows, lambda: rows_done(database))
        check_rows(writers)
        expect(
            database.value("SELECT count(*) - count(DISTINCT token) FROM t"), "0", "rows without a token of their own"
        )
        expect(database.schema("plan", wanted), [], "the second plan")
