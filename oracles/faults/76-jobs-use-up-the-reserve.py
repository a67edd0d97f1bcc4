"""Medium, limits: the rows that the server writes for a role may use the whole disk reserve, also if they free nothing.
So may the WAL segments of its VACUUM FULL. Mounting the small file system needs root. WAYS selects some of the cases."""

import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request

import psycopg

from harness import NDB, Server, attempt, expect, run, wrong

FAILS = "LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_advisory_xact_lock_shared(1); RAISE '%', repeat('e', 4000); END $$"
AUDITED = "CREATE TABLE t (n serial PRIMARY KEY) WITH (audit = true)"
PADDING = f"WHERE '{os.urandom(2000).hex()}' > ''"


def push(server):
    change = {"number": 1, "until": 2, "table": "eve.t", "op": "insert", "key": {"n": 1}, "time_us": 1}
    body = {"replica": os.urandom(8).hex(), "changes": [{**change, "set": {"v": os.urandom(50_000).hex()}}]}
    headers = {"Authorization": "Basic ZXZlOnB3", "Content-Type": "application/json"}
    request = urllib.request.Request(f"http://{server.http}/v1/sync/push", json.dumps(body).encode(), headers)
    with contextlib.suppress(urllib.error.HTTPError):
        urllib.request.urlopen(request, timeout=60).read()


# For each way: what prepares it, what is repeated on the full disk, and how often.
WAYS = {
    "sync": (["CREATE TABLE t (n int PRIMARY KEY, v text) WITH (sync = true)"], push, 200),
    "schedules": (
        [f"CREATE SCHEDULE s{n} EVERY '1 second' AS SELECT repeat('e', 4000)::int" for n in range(60)],
        "SELECT pg_sleep(1)",
        20,
    ),
    "letters": (
        [
            f"CREATE TABLE t (v text); CREATE FUNCTION f() RETURNS trigger {FAILS}",
            *(f"CREATE TRIGGER g{n} AFTER INSERT ON t FOR EACH ROW ASYNC EXECUTE FUNCTION f()" for n in range(20)),
            "SELECT pg_advisory_lock(1)",
            "INSERT INTO t SELECT repeat('v', 200000) FROM generate_series(1, 5)",
        ],
        "SELECT pg_advisory_unlock_all(), pg_sleep(1)",
        30,
    ),
    "audit": ([AUDITED], f"INSERT INTO t SELECT 1 {PADDING}; DELETE FROM t {PADDING};" * 10, 200),
    "sequence": (["CREATE SEQUENCE q"], "SELECT setval('q', 1); SELECT setval('q', 9999);" * 10, 200),
    "vacuum": (["CREATE TABLE t (n int)"], "VACUUM FULL t", 8),
}


def trial(server, name):
    setup, step, times = WAYS[name]
    root = psycopg.connect(server.url(), autocommit=True)
    run(root, "CREATE USER eve", "CREATE SCHEMA AUTHORIZATION eve", "CREATE TABLE large AS SELECT 1 AS n")
    eve = psycopg.connect(server.url(role="eve"), autocommit=True, prepare_threshold=None)
    # The stream retains all WAL.
    run(eve, "CREATE TABLE u (n int PRIMARY KEY)", "CREATE CHANGE STREAM s ON u", *setup)
    run(eve, "SET statement_timeout = '10s'")
    with contextlib.suppress(OSError), open(f"{server.folder}/filler", "wb", buffering=0) as file:
        while True:
            file.write(bytes(1 << 16))
    attempt(root, "CHECKPOINT")
    time.sleep(0.5)
    for _ in range(times):
        if callable(step):
            step(server)
        else:
            attempt(eve, step)
        if (left := len(os.listdir(f"{server.data_dir}/reserve"))) <= 3:
            break
    expect(left > 3, f"{name}: {left} of the 8 files of the reserve are left, and none for a DELETE")
    for who, statement in [(root, "DELETE FROM large"), (eve, "DROP CHANGE STREAM s"), (eve, "DROP TABLE u")]:
        failure = attempt(who, statement)
        expect(failure is None, f"{name}: {statement} fails: {failure}")


for name in os.environ.get("WAYS", "").split() or WAYS:
    with tempfile.TemporaryDirectory() as parent:
        os.mkdir(disk := f"{parent}/disk")
        if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=100m", "tmpfs", disk]).returncode:
            print("skipped: no file system can be mounted")
            break
        try:
            with Server(NDB, f"{disk}/data", 2, ("--shards", "4"), is_started=False) as server:
                server.log = f"{parent}/log"
                server.start()
                trial(server, name)
        finally:
            subprocess.run(["umount", "-l", disk])

sys.exit(1 if wrong else 0)
