"""Medium, limits: each VACUUM makes all cores write checkpoints, and the owner of a temporary table can repeat it at will."""

import sys
import time

from harness import OwnServer, attempt, expect, run, wrong

for statement in ("VACUUM own", "VACUUM FULL own"):
    with OwnServer("--cores", "1", "--shards", "4") as server:
        root = server.connect()
        run(root, "CREATE USER eve", "CREATE TABLE t (n int)")
        eve, counts, started = server.connect("eve"), set(), time.monotonic()
        run(eve, "CREATE TEMP TABLE own (n int)", "SET statement_timeout = '3s'")
        for _ in range(25):
            run(root, "INSERT INTO t VALUES (1)")
            if attempt(eve, statement):
                break
            counts.update(run(root, "SELECT checkpoints_req FROM pg_stat_bgwriter"))
        seconds = time.monotonic() - started
        expect(1 < len(counts) < 11 + seconds / 10, f"{statement}: {len(counts)} runs in {seconds:.1f} s")
        expect(attempt(root, "SET statement_timeout = '8s'", "VACUUM FULL t") is None, "the superuser has to wait")

sys.exit(1 if wrong else 0)
