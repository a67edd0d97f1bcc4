"""Medium, limits: VACUUM FULL runs one at a time, and each waits three seconds for open transactions. So the sessions of
one role delay that of a superuser for as long as they like. A role must have only one place in the queue."""

import sys
import time

from harness import OwnServer, attempt, expect, run, wrong

ACTIVE = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'eve' AND state = 'active'"

with OwnServer("--cores", "1", "--shards", "4") as server:
    root = server.connect()
    run(root, "CREATE USER eve", "CREATE TABLE t (n int)", "ALTER TABLE t OWNER TO eve", "CREATE TABLE u (n int)")
    reader, *others = (server.connect("eve") for _ in range(13))
    run(reader, "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT * FROM t")
    for other in others:
        other.pgconn.send_query(b"VACUUM FULL t")
    while run(root, ACTIVE)[0][0] < 9:
        time.sleep(0.05)
    expect(attempt(root, "VACUUM FULL u") is None, "VACUUM FULL has failed")
    expect(run(root, ACTIVE)[0][0] > 4, "the superuser has waited for all sessions of eve")

sys.exit(1 if wrong else 0)
