"""A backup of cold tables and of the tables of peers."""

import time

from .trial import Trial, Writers, connect, lose, wait_until_stored

ROWS = "SELECT * FROM sales ORDER BY day"
CHANGES = [
    "ALTER TABLE early SET TABLESPACE lake",
    "ALTER TABLE late SET TABLESPACE lake",
    "ALTER TABLE early SET TABLESPACE pg_default",
    "UPDATE sales SET amount = -amount WHERE day < 10",
    "ALTER TABLE early SET TABLESPACE lake",
    "DROP TABLE late",
    "VACUUM FULL",
]


def moving_partitions(trial: Trial) -> str:
    """Partitions move to the bucket and back beside writers of a shared table. Each moment is restored with its rows."""
    server, moments = trial.archiving(0.5), []
    writers = Writers(trial, [server], has_stream=False)
    with connect(server) as connection:
        connection.execute("ALTER TABLE accounts SET (sync = 'peers', sync_counters = 'balance')")
        connection.execute(f"CREATE TABLESPACE lake LOCATION '{trial.url}-lake'")
        connection.execute("""
            CREATE TABLE sales (day int, amount int) PARTITION BY RANGE (day);
            CREATE TABLE early PARTITION OF sales FOR VALUES FROM (0) TO (10);
            CREATE TABLE late PARTITION OF sales FOR VALUES FROM (10) TO (20);
            INSERT INTO sales SELECT i, i * 7 FROM generate_series(0, 19) i""")
        wait_until_stored(server)
        for change in CHANGES:
            connection.execute(change)
            writers.advance(2)
            acknowledged, rows = time.time(), connection.execute(ROWS).fetchall()
            moments.append((acknowledged, connection.execute("SELECT now()::text").fetchone()[0], rows))
            writers.advance(2)
    writers.stop()
    wait_until_stored(server)
    lose(server)
    trial.ndb("check", trial.url)
    for acknowledged, moment, rows in moments:
        writers.check_kept(trial.restored(moment, answers={ROWS: rows}), acknowledged)
    return f"{len(moments)} moments"
