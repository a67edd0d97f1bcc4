"""`ndb migrate`."""

import random
import time

from .database import Database, expect, expect_in


def check_ledger(node, _):
    with Database(node) as database:

        def up(*options, status=0):
            return database.ndb("migrate", "up", *options, status=status)

        expect(database.ndb("migrate", "new", "First table"), "migrations/001_first_table.sql\n", "a new file")
        expect_in("stays pending", up())
        first = "CREATE TABLE t (n int);\nCOPY t FROM stdin;\n1\n\\.\n-- migrate:down\nDROP TABLE t;"
        database.write("migrations/001_first_table.sql", first)
        parts = "CREATE SCHEMA s; SET search_path = s; CREATE TABLE u (n int);\nCREATE CHANGE STREAM c ON u;\nINSERT INTO u VALUES (1);\n"
        database.write("migrations/9_parts.sql", parts + "DO $$ BEGIN RAISE WARNING 'look'; END $$; SELECT 1 / 0")
        database.write("migrations/10_last.sql", "BEGIN; INSERT INTO t SELECT n + 1 FROM s.u; COMMIT; -- the end")
        expect_in("WARNING: look\nndb: 9_parts.sql:4: division by zero", up(status=3))
        states = "applied 001_first_table.sql\npartial 9_parts.sql\npending 10_last.sql\n"
        expect(database.ndb("migrate", "status", "--check", status=1), states, "the status")
        database.write("migrations/9_parts.sql", "-- A comment may change.\n" + parts)
        expect(up("--to", "9"), "applied 9_parts.sql\n", "the rest of a file")
        database.write(
            "migrations/5_late.sql", "-- migrate:downtime\nINSERT INTO t VALUES (5);\n-- +goose Down\nDROP TABLE t"
        )
        expect_in("--out-of-order", up(status=1))
        up("--out-of-order")
        database.write("migrations/11_known.sql", "BEGIN; DELETE FROM t; VACUUM; COMMIT")
        expect_in("between BEGIN and COMMIT", up(status=3))
        database.write("migrations/11_known.sql", "BEGIN; DELETE FROM t")
        expect_in("BEGIN has no COMMIT", up(status=3))
        database.write("migrations/11_known.sql", "DROP TABLE t")
        up("--record-only")
        expect(database.value("SELECT array_agg(n ORDER BY n) FROM t"), "{1,2,5}", "the rows")
        with Database(node) as fresh:
            fresh.write("migrations/1_all.sql", database.dump())
            expect(fresh.ndb("migrate", "up"), "applied 1_all.sql\n", "a dump with a ledger as the first file")
        database.write("migrations/5_late.sql", "INSERT INTO t VALUES (5); SELECT 1")
        expect_in("5_late.sql has changed", up(status=1))
        database.must('ALTER TABLE ndb_migrations.ledger OWNER TO "combinations guest"')
        expect_in("belongs to the role", up(status=1))


def check_session(node, _):
    """A later part has the settings that an earlier one has computed."""
    with Database(node) as database:
        database.must("CREATE TABLE t AS SELECT 1 AS n; CREATE SCHEMA s; CREATE TABLE s.t (n int)")
        database.write("migrations/1.sql", "DO 'BEGIN SET search_path = s; END'; COMMIT; VACUUM t; DELETE FROM t")
        database.ndb("migrate", "up")
        expect(database.value("SELECT count(*) FROM t"), "1", "the rows of the other table")
        database.write("migrations/2_next/migration.sql", "SELECT 1")
        expect_in("is a folder", database.ndb("migrate", "up", status=1))


def check_kills(node, arguments):
    """Each file logs twice. In every second one a statement that cannot run in a transaction is between."""
    draw, files = random.Random(arguments.seed), 0
    with Database(node) as database:
        database.must("CREATE TABLE log (at serial, file int)")
        for turn in range(arguments.kills + 1):
            while files < int(database.value("SELECT count(*) / 2 FROM log")) + 6:
                log = f"INSERT INTO log (file) VALUES ({files})"
                middle = [
                    f"CREATE CHANGE STREAM s{files} ON log",
                    f"CREATE TABLE t{files} ()",
                    f"DROP CHANGE STREAM s{files - 2}",
                    f"DROP TABLE t{files - 2}",
                ]
                database.write(f"migrations/{files}_step.sql", f"{log}; {middle[files % 4]}; {log};")
                files += 1
            runners = [database.start("migrate", "up") for _ in range(2)]
            if turn < arguments.kills:
                logged = database.value("SELECT count(*) FROM log")
                while database.value("SELECT count(*) FROM log") == logged and any(
                    own.poll() is None for own in runners
                ):
                    time.sleep(0.005)
                time.sleep(draw.uniform(0, 0.05))
                if turn % 3 == 2:
                    node.restart(node.server.cores)
                    database.connection = database.connect()
                for runner in runners:
                    runner.kill()
            for runner in runners:
                _, errors = runner.communicate()
                if turn == arguments.kills:
                    expect(runner.returncode, 0, errors)
        logged = [int(file) for (file,) in database.must("SELECT file FROM log ORDER BY at")]
        expect(logged, [file for file in range(files) for _ in range(2)], "the log")
        database.ndb("migrate", "status", "--check")
        print(f"{files} files were applied once each, with {arguments.kills} kills")
