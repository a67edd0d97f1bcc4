"""What slots cost and keep: on NodeDB for its readers (L1, L3), and on the source for NodeDB (L4)."""

import argparse
import signal
import statistics
import subprocess
import time

from buckets.trial import refusal, wait
from events.stalled import rate

from .decoders import pgoutput, read_to_end, reading
from .trial import MARKS, catch_up, compare

TABLE = "CREATE TABLE t (id bigserial PRIMARY KEY, body text)"
PUBLISH = [
    "CREATE PUBLICATION p FOR TABLE t, marks",
    "SELECT 1 FROM pg_create_logical_replication_slot('s', 'pgoutput')",
]
PEEK = "SELECT count(*) FROM pg_logical_slot_peek_binary_changes('s', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')"
RATE_MIN = 0.9


def stalled_slot(trial):
    """Writers keep their rate beside a reader that has stopped reading, and the slot still has every row.

    The rates need a release build and a quiet machine. So the short form only reports them.
    """
    plain, loaded = trial.node(), trial.node()
    # Both get the same number of cores.
    loaded.restart(plain.cores)
    for server in (plain, loaded):
        server.sql(TABLE, MARKS)
    loaded.sql(*PUBLISH)
    # It confirms only what it has flushed, which it never does.
    reader = trial.spawn(reading(loaded, "s", "--fsync-interval=3600", "--status-interval=0"), stdout=subprocess.PIPE)
    loaded.until("the reader", "SELECT active FROM pg_replication_slots")
    reader.send_signal(signal.SIGSTOP)
    load = argparse.Namespace(seconds=trial.size(1, 3), writers=4, bytes=1000)
    pairs = [(rate(plain, "t", load), rate(loaded, "t", load)) for _ in range(trial.size(2, 7))]
    ratio = statistics.median(beside / alone for alone, beside in pairs)
    reader.kill()
    loaded.until("a free slot", "SELECT NOT active FROM pg_replication_slots")
    keys = [own.new["id"] for commit in pgoutput(read_to_end(loaded, "s"), set()) for own in commit if own.table == "t"]
    assert sorted(map(int, keys)) == [key for (key,) in loaded.sql("SELECT id FROM t ORDER BY id")]
    assert trial.options.short or ratio >= RATE_MIN, f"writers keep only {ratio:.0%} of their rate: {pairs}"
    return f"writers keep {ratio:.0%} of their rate"


def lose_slot(sql):
    """Changes a publication more often than a debug build with low thresholds remembers for its slots."""
    changes = "ALTER PUBLICATION busy SET (publish = 'insert'); ALTER PUBLICATION busy SET (publish = 'update');"
    sql("CREATE PUBLICATION busy", "INSERT INTO t DEFAULT VALUES", *[changes * 50] * 11)
    wait("a lost slot", lambda: sql("SELECT 1 FROM pg_replication_slots WHERE wal_status = 'lost'"))


def lost_slot(trial):
    """No way of reading skips the lost changes, also after a restart."""
    trial.environment["NODEDB_TEST_THRESHOLDS"] = "low"
    node = trial.node()
    node.sql(TABLE, MARKS, *PUBLISH)
    lose_slot(node.sql)
    for _ in range(2):
        node.sql("INSERT INTO t (body) VALUES ('later')")
        with node.connect() as connection:
            assert refusal(connection, PEEK) == "55000"
        done = subprocess.run(reading(node, "s"), capture_output=True, timeout=120)
        assert done.returncode and not done.stdout, done
        node.restart()
    node.sql("SELECT pg_drop_replication_slot('s')", PUBLISH[1], "INSERT INTO t (body) VALUES ('new')")
    assert node.value(PEEK)


def idle_subscription(trial):
    """The source frees its log, although it writes only what the subscription does not get."""
    source, _ = trial.subscribed(TABLE, "t")
    source.sql("CREATE TABLE other (n int)")
    files = lambda: {name for (name,) in source.sql("SELECT name FROM pg_ls_waldir()")}
    first = source.value("SELECT pg_walfile_name(pg_current_wal_insert_lsn())")

    def is_freed():
        source.sql("INSERT INTO other SELECT generate_series(1, 100)", "SELECT pg_switch_wal()", "CHECKPOINT")
        time.sleep(0.5)
        return first not in files()

    wait("the source to free its log", is_freed)


def restored_copy(trial):
    """A copy from a backup leaves the slot to the original, which then gets every row."""
    source, node = trial.subscribed(TABLE, "t")
    source.sql("INSERT INTO t (body) VALUES ('before')")
    catch_up(source, node)
    node.sql(f"BACKUP TO '{trial.folder}/backup'")
    node.stop()
    source.until("a free slot", "SELECT NOT bool_or(active) FROM pg_replication_slots")
    slots = lambda: source.sql("SELECT slot_name, active, confirmed_flush_lsn::text FROM pg_replication_slots")
    before = slots()
    source.sql("INSERT INTO t (body) VALUES ('after')")
    trial.ndb("restore", "backup", "--data-dir", "copy")
    copy = trial.node(name="copy")
    for disturb in (lambda: None, copy.restart, lambda: copy.sql("ALTER SUBSCRIPTION s ENABLE")):
        disturb()
        time.sleep(2)
        assert copy.value("SELECT state FROM ndb_subscription_status") == "held"
        assert slots() == before and copy.sql("SELECT body FROM t") == [("before",)]
    with copy.connect() as connection:
        refusal(connection, "DROP SUBSCRIPTION s")
    assert slots() == before, "the copy has dropped the original's slot"
    node.start()
    catch_up(source, node)
    compare(["t"], source, node)
