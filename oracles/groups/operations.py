"""A split together with restores and with an upgrade. `splits.py` has the splits under faults."""

import contextlib
import itertools
import threading

import psycopg

from .harness import eventually, same

TABLE = "CREATE TABLE t (id int PRIMARY KEY)"
ROWS = "SELECT id FROM t ORDER BY id"
OWN = "SELECT name FROM ndb_databases WHERE name IN ('kept', 'moved') ORDER BY 1"


def with_replica(trial, *options):
    """Starts a voter with the databases `kept` and `moved`, and a read replica."""
    [first] = trial.cluster([1], *options)
    replica = trial.join(0, "--no-vote", *options)
    for database in ("kept", "moved"):
        trial.sql(first, "nodedb", f"CREATE DATABASE {database}")
        trial.sql(first, database, TABLE)
    trial.until(first, "nodedb", "SELECT count(*) FROM ndb_nodes WHERE problem IS NULL", [(2,)])
    return first, replica


def split(trial, first, status=0):
    words = "cluster split --nodes 2 --databases moved --timeout 300 --data-dir".split()
    return trial.ndb(*words, first.data_dir, status=status)


def wait_until_finished(trial, first):
    trial.until(first, "nodedb", "SELECT split FROM ndb_groups", [("finished",)] * 2)


def before_a_split(trial):
    """A moment before a split is restored from the source's archive, and the present of each side from its own."""
    archive = f"{trial.folder}/archive"
    first, replica = with_replica(trial, "--archive", archive)
    back_up = f"BACKUP TO '{archive}'"
    trial.sql(first, "moved", back_up, "INSERT INTO t VALUES (1)")
    [(moment,)] = trial.sql(first, "moved", "SELECT pg_sleep(0.01)", "SELECT clock_timestamp()::text")
    trial.sql(first, "moved", "SELECT pg_sleep(0.01)", "INSERT INTO t VALUES (2)")
    same(split(trial, first).stdout.strip(), "group 1")
    wait_until_finished(trial, first)
    trial.sql(replica, "moved", "INSERT INTO t VALUES (3)", back_up)
    trial.sql(first, "kept", "INSERT INTO t VALUES (4)", back_up)
    for name, options, expected in [
        ("before", ["--to", moment], {"kept": [], "moved": [1]}),
        ("source", [], {"kept": [4]}),
        ("new", ["--group", 1], {"moved": [1, 2, 3]}),
    ]:
        trial.ndb("restore", archive, *options, "--data-dir", name)
        alone = trial.serve(name)
        found = {own: [row for (row,) in trial.sql(alone, own, ROWS)] for (own,) in trial.sql(alone, "nodedb", OWN)}
        same(found, expected)
        alone.kill()


def upgrade_and_split(trial):
    """A cluster of the previous version is upgraded under load. It splits only when all its nodes are upgraded."""
    with trial.previous_version():
        first, replica = nodes = with_replica(trial)
    is_over, acknowledged = threading.Event(), []

    def write():
        for number in itertools.count():
            with contextlib.suppress(psycopg.OperationalError, KeyError):
                trial.sql(nodes[number % 2], "moved", f"INSERT INTO t VALUES ({number})")
                acknowledged.append(number)
            if is_over.wait(0.05):
                return

    def wait_for_commits():
        target = len(acknowledged) + 10
        eventually("commits", lambda: len(acknowledged) >= target)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        wait_for_commits()
        trial.upgrade(first)
        wait_for_commits()
        refused = split(trial, first, status=None)
        assert "cluster version 9" in refused.stderr, refused
        trial.upgrade(replica)
        upgraded = "SELECT count(*) FROM ndb_nodes WHERE active_version >= 9 AND problem IS NULL"
        trial.until(first, "nodedb", upgraded, [(2,)])
        split(trial, first)
        wait_until_finished(trial, first)
        wait_for_commits()
    finally:
        is_over.set()
        writer.join()
    same(set(acknowledged) - {row for (row,) in trial.sql(replica, "moved", ROWS)}, set())
    return f"{len(acknowledged)} commits"
