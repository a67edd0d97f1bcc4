"""Scans overlap their waits for a slow store, and those that wait for a hanging one delay no other query (O1)."""

import concurrent.futures
import threading
import time

from buckets.trial import metric, refusal, wait

PARTITIONS = 60
# More than the queries that a node runs at a time.
WAITING_QUERIES = 40


def latency(lake):
    """A scan of many small partitions has several requests under way. A LIMIT sends few."""
    connection = lake.session(in_bucket=True)
    connection.execute("CREATE TABLE t (day int, n int) PARTITION BY LIST (day); CREATE TABLE keys AS SELECT 3 AS n")
    for day in range(PARTITIONS):
        connection.execute(f"CREATE TABLE t{day} PARTITION OF t FOR VALUES IN ({day})")
        connection.execute(f"INSERT INTO t{day} SELECT {day}, generate_series(1, 10)")
        connection.execute(f"ALTER TABLE t{day} SET TABLESPACE lake")
    assert metric(lake.servers[-1], "tablespace_written_bytes_total") == sum(lake.files().values())
    lake.servers[-1].kill()
    connection, waiting, counts = lake.connect(lake.serve(name="0")), set(), []

    def delay(*_):
        waiting.add(threading.get_ident())
        counts.append(len(waiting))
        time.sleep(0.2)
        waiting.remove(threading.get_ident())

    lake.proxy.after_request = delay
    assert lake.fetched(connection, "SELECT count(*) FROM t") == ([(10 * PARTITIONS,)], 0)
    assert len(connection.execute("SELECT n FROM t LIMIT 1").fetchall()) == 1 and len(counts) == 2, counts
    started, before = time.monotonic(), metric(lake.servers[-1], "tablespace_fetched_bytes_total")
    rows, size = lake.fetched(connection, "SELECT sum(n) FROM t")
    seconds = time.monotonic() - started
    assert rows == [(55 * PARTITIONS,)] and len(lake.proxy.requests) == 2 * PARTITIONS - 1, len(lake.proxy.requests)
    assert metric(lake.servers[-1], "tablespace_fetched_bytes_total") - before == size
    assert max(counts) >= 8, counts
    # A scan that began early must not keep what it knew then of a join's keys.
    joined = "SELECT count(*) FROM (SELECT n FROM t UNION ALL SELECT t.n FROM keys JOIN t USING (n)) own"
    assert connection.execute(joined).fetchone() == (11 * PARTITIONS,)
    return f"{PARTITIONS} partitions in {seconds:.1f} s with a latency of 0.2 s; up to {max(counts)} requests at once"


def starvation(lake):
    """Many queries wait for the store. Another query of their role runs, and a cancel ends each wait."""
    connection = lake.session(in_bucket=True)
    connection.execute("CREATE TABLE t AS SELECT generate_series(1, 10) n; ALTER TABLE t SET TABLESPACE lake")
    sessions = [lake.connect() for _ in range(WAITING_QUERIES)]
    lake.proxy.is_running.clear()
    requests = lake.proxy.injected.total()
    with concurrent.futures.ThreadPoolExecutor(WAITING_QUERIES) as pool:
        codes = [pool.submit(refusal, session, "SELECT sum(n) FROM t") for session in sessions]
        try:
            wait("the requests", lambda: lake.proxy.injected.total() >= requests + WAITING_QUERIES)
            local = "SELECT max(r) FROM (SELECT rank() OVER (ORDER BY n) r FROM generate_series(1, 20000) n) own"
            assert connection.execute(local).fetchone() == (20000,)
            assert not any(code.done() for code in codes)
            for session in sessions:
                session.cancel()
            assert {code.result() for code in codes} == {"57014"}
            connection.execute("SET statement_timeout = 300")
            assert refusal(connection, "ALTER TABLE t SET TABLESPACE pg_default") == "57014"
        finally:
            lake.proxy.is_running.set()
