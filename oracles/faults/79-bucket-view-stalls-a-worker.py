"""High, limits: COPY binds its condition on the worker. If that names a view over a bucket, all
sessions of that worker wait for the store, once for each mention."""

import sys
import time

import psycopg

from fake_store import FakeStore
from harness import expect, run, wrong

store = FakeStore([b"n\n1\n"])
with store.start_server() as server:
    root = psycopg.connect(server.url(), autocommit=True)
    run(root, "CREATE USER eve", "CREATE SCHEMA AUTHORIZATION eve")
    run(root, "CREATE VIEW v AS SELECT * FROM 's3://b/a.csv'", "GRANT SELECT ON v TO eve")
    eve = psycopg.connect(server.url(role="eve"), autocommit=True)
    expect(run(eve, "CREATE TABLE t AS TABLE v", "TABLE v") == [(1,)], "the view cannot be read")
    store.delay_s = 2
    eve.pgconn.send_query(b"COPY t FROM STDIN WHERE n IN (TABLE v)")
    time.sleep(0.3)
    started = time.monotonic()
    run(root, "SELECT 1")
    expect((seconds := time.monotonic() - started) < 2, f"SELECT 1 has waited {seconds:.1f} s")

sys.exit(1 if wrong else 0)
