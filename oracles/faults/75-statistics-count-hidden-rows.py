"""Medium, leak: the statistics of a database and of statements, and its size, count rows that a policy hides."""

import sys

from harness import OwnServer, expect, run, wrong

COLUMNS = ["tup_inserted", "tup_updated", "tup_deleted", "tup_returned", "tup_fetched"]
COLUMNS += ["pg_stat_get_db_tuples_inserted(datid)", "pg_database_size(datid)"]
COLUMNS += ["(SELECT max(rows) FROM pg_stat_statements)"]

with OwnServer("--cores", "1", "--shards", "4") as server:
    root = server.connect()
    run(root, "CREATE USER eve", "CREATE USER watcher IN ROLE pg_monitor", "ALTER DATABASE nodedb OWNER TO eve")
    run(root, "CREATE EXTENSION pg_stat_statements", "CREATE TABLE t (n int)", "GRANT SELECT ON t TO eve")
    run(root, "ALTER TABLE t ENABLE ROW LEVEL SECURITY", "INSERT INTO t SELECT generate_series(1, 777)")
    run(root, "TABLE t", "UPDATE t SET n = -n", "DELETE FROM t WHERE n > -8")
    for user in ("eve", "watcher"):
        [row] = run(server.connect(user), f"SELECT {', '.join(COLUMNS)} FROM pg_stat_database WHERE datname = 'nodedb'")
        for column, value in zip(COLUMNS, row, strict=True):
            expect((value is None) == (user == "eve"), f"{user} sees {column} = {value}")

sys.exit(1 if wrong else 0)
