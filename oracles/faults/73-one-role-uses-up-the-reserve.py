"""Medium, limits: the schema changes of any role may use the whole disk reserve, and so may the replies for idempotency
keys. Nothing is then left for a superuser. Mounting the small file system needs root."""

import contextlib
import os
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request

import psycopg

from harness import NDB, Server, attempt, expect, run, wrong


def define(_, eve, n):
    return attempt(eve, f"CREATE TABLE own.t{n} (t text DEFAULT '{os.urandom(100_000).hex()}')") is None


def store_reply(server, _, n):
    text = "WITH d AS (DELETE FROM own.t) SELECT gen_random_bytes(1000) FROM generate_series(1, 25)"
    headers = {"Authorization": "Basic ZXZlOnB3", "Content-Type": "application/sql", "Idempotency-Key": str(n)}
    with contextlib.suppress(urllib.error.HTTPError):
        request = urllib.request.Request(f"http://{server.http}/v1/query", text.encode(), headers)
        return urllib.request.urlopen(request, timeout=60).read()


def trial(server, write):
    root = psycopg.connect(server.url(), autocommit=True)
    run(root, "CREATE USER eve", "CREATE SCHEMA own AUTHORIZATION eve", "CREATE EXTENSION pgcrypto")
    run(root, "CREATE TABLE large AS SELECT gen_random_bytes(1000) FROM generate_series(1, 16000)")
    eve = psycopg.connect(server.url(role="eve"), autocommit=True)
    run(eve, "CREATE TABLE own.t (n int)", "SET statement_timeout = '10s'")
    expect(write(server, eve, 0), f"{write.__name__} fails with free space")
    run(root, "VACUUM FULL own.t")
    with contextlib.suppress(OSError), open(f"{server.folder}/filler", "wb", buffering=0) as file:
        while True:
            file.write(bytes(1 << 16))
    refusals = 0
    for n in range(1, 1000):
        if not write(server, eve, n):
            time.sleep(0.3)
            if (refusals := refusals + 1) == 6:
                break
    left = len(os.listdir(f"{server.data_dir}/reserve"))
    expect(left > 3, f"{write.__name__} has left {left} of the 8 files of the reserve")
    failure = attempt(root, "SET statement_timeout = '60s'", "DROP TABLE large", "VACUUM")
    expect(failure is None, f"after {write.__name__} the disk cannot be freed: {failure}")


for write in (define, store_reply):
    with tempfile.TemporaryDirectory() as parent:
        os.mkdir(disk := f"{parent}/disk")
        if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=100m", "tmpfs", disk]).returncode:
            print("skipped: no file system can be mounted")
            break
        try:
            with Server(NDB, f"{disk}/data", 1, ("--shards", "4"), is_started=False) as server:
                server.log = f"{parent}/log"
                server.start()
                trial(server, write)
        finally:
            subprocess.run(["umount", "-l", disk])

sys.exit(1 if wrong else 0)
