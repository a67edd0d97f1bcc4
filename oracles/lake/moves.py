"""Moves beside other transactions, and what a scan of cold rows shows of hidden ones."""

import concurrent.futures
import time

from buckets.trial import refusal, wait


def beside_writers(lake):
    """A row that lives only while the files are written is not in them, and one that stays is (H1)."""
    mover, writer = lake.session(), lake.connect()
    mover.execute("CREATE TABLE t AS SELECT g AS id, md5(g::text) AS v FROM generate_series(1, 5000) g")
    kept = 0
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        for number in range(4 if lake.options.short else 40):
            move = pool.submit(mover.execute, "ALTER TABLE t SET TABLESPACE lake")
            time.sleep(lake.random.uniform(0, 0.015))
            kept += refusal(writer, "INSERT INTO t VALUES (-1)") is None
            time.sleep(0.03)
            if number % 4 and refusal(writer, "DELETE FROM t WHERE id = -1") is None:
                kept = 0
            move.result()
            assert mover.execute("SELECT count(*) FROM t WHERE id = -1").fetchone() == (kept,)
            mover.execute("ALTER TABLE t SET TABLESPACE pg_default")


def beside_snapshots(lake):
    """A transaction with one snapshot reads a table that was moved, unless it was also written since."""
    mover, reader = lake.session(), lake.connect()
    mover.execute("CREATE TABLE quiet AS SELECT 1 AS a; CREATE TABLE written AS SELECT 1 AS a; CREATE TABLE first ()")
    reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE first")
    mover.execute("INSERT INTO written VALUES (2)")
    for table in ("quiet", "written"):
        mover.execute(f"ALTER TABLE {table} SET TABLESPACE lake")
    assert reader.execute("TABLE quiet").fetchall() == [(1,)]
    assert refusal(reader, "TABLE written") == "40001"


def beside_drop(lake):
    """A move that has waited for DROP TABLESPACE fails."""
    dropper, mover, watcher = lake.session(), lake.connect(), lake.connect()
    dropper.execute("CREATE TABLE t AS SELECT 1 AS a")
    dropper.execute("BEGIN; DROP TABLESPACE lake")
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        move = pool.submit(refusal, mover, "ALTER TABLE t SET TABLESPACE lake")
        wait("the move", lambda: watcher.execute("SELECT FROM pg_locks WHERE NOT granted").rowcount)
        dropper.execute("COMMIT")
        assert move.result() == "42704"


def hidden_bounds(lake):
    """Whether a query exceeds `cold_bytes` does not depend on the values of the rows that a policy or a view hides (S1)."""
    admin = lake.session()
    admin.execute("""CREATE TABLE s AS SELECT g AS salary, md5(g::text) AS pad FROM generate_series(1, 5000) g;
        CREATE TABLE t AS TABLE s;
        ALTER TABLE s SET TABLESPACE lake; ALTER TABLE t SET TABLESPACE lake;
        ALTER TABLE s ENABLE ROW LEVEL SECURITY; CREATE POLICY few ON s USING (length(pad) = 0);
        CREATE VIEW v WITH (security_barrier) AS SELECT * FROM t WHERE length(pad) = 0;
        ALTER ROLE reader BUDGET (cold_bytes = '16kB')""")
    reader = lake.connect(role="reader")
    for name in "sv":
        queries = (f"SELECT pad FROM {name} WHERE salary > {limit}" for limit in (4999, 5000))
        assert [refusal(reader, query) for query in queries] == ["53N01"] * 2, name
