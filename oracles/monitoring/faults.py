"""A fault for each alert rule.

A fault is a generator. It prepares a healthy server and yields; causes the fault and yields; applies the remedy of the
troubleshooting guide and yields. The alert must fire only at the second of these points.
"""

import contextlib
import os
import shutil
import subprocess
import threading
import time
from pathlib import Path

import psycopg

from replication.slots import lose_slot

from .site import wait

# For each alert: its fault, the label `cluster` of the servers that it hits, and whether the short run has it.
FAULTS = {}

CONSUMER = """
    CREATE TABLE orders (id int); CREATE TABLE copies (id int CHECK (id > 0));
    CREATE FUNCTION copy_order() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN INSERT INTO copies VALUES (NEW.id); RETURN NULL; END $$;
    CREATE TRIGGER copying AFTER INSERT ON orders FOR EACH ROW ASYNC EXECUTE FUNCTION copy_order()"""
WRITE = "UPDATE items SET n = n + 1 WHERE id = 1"
ALLOW = {"outbound_allow": "127.0.0.1"}


def fault(*alerts, on="single", is_short=False):
    def register(function):
        FAULTS.update({f"NodeDB{alert}": (function, on, is_short) for alert in alerts})
        return function

    return register


@contextlib.contextmanager
def repeating(node, *statements):
    """Runs statements again and again in another thread, and ignores their errors."""
    done = threading.Event()

    def repeat():
        while not done.wait(0.1):
            with contextlib.suppress(psycopg.Error):
                node.sql(*statements)

    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@contextlib.contextmanager
def injected(node, effect):
    """Delays or fails the writes of a server that runs with `io = "threads"`."""
    calls = "pwrite64,pwritev,pwritev2,fdatasync"
    command = ["strace", "-fqq", "-o", os.devnull, "-p", str(node.pid), "-e", calls, "-e", f"inject={calls}:{effect}"]
    with subprocess.Popen(command) as tracer:
        try:
            yield
        finally:
            tracer.terminate()


@fault("Restarting")
def restarts(site):
    with site.single() as node:
        yield
        for _ in range(3):
            node.restart()
            site.wait_for_scrape("single")
        yield
        yield


@fault("LongTransaction", "Blocked", is_short=True)
def forgotten_transaction(site):
    with site.single() as node:
        yield
        with contextlib.ExitStack() as waiters, contextlib.closing(node.connect()) as holder:
            holder.execute(f"BEGIN; {WRITE}")
            waiters.enter_context(repeating(node, WRITE))
            yield
            node.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE state = 'idle in transaction'")
            yield


@fault("CertificateExpiring", on="main")
def short_certificate(site):
    yield
    for days in (3, 90):
        site.issue(days)
        site.nodes[0].hang_up()
        yield


@fault("ReloadFailed", on="main", is_short=True)
def bad_configuration(site):
    yield
    for level in ("loud", "info"):
        site.nodes[1].configure(log_level=level)
        site.nodes[1].hang_up()
        yield


@fault("DeadLetters", on="main")
def failing_trigger(site):
    yield
    site.leader().sql("INSERT INTO orders VALUES (-1)")
    yield
    site.leader().sql("ALTER CONSUMER orders.copying DISCARD DEAD LETTERS")
    yield


@fault("ConsumerBehind", on="main")
def blocked_trigger(site):
    yield
    with site.leader().connect() as holder:
        holder.execute("BEGIN; LOCK TABLE copies")
        site.leader().sql("INSERT INTO orders VALUES (1)")
        yield
    yield


@contextlib.contextmanager
def subscribed(node):
    """The table `followed` subscribes to another database of the same server. Yields a connection to that database."""
    table = "CREATE TABLE followed (id int PRIMARY KEY)"
    node.sql("CREATE DATABASE origin", table)
    with node.connect(dbname="origin") as origin:
        origin.execute(f"{table}; CREATE PUBLICATION p FOR TABLE followed")
        node.sql(f"CREATE SUBSCRIPTION s CONNECTION '{node.url('origin')}?sslmode=disable' PUBLICATION p")
        wait("the copy", lambda: node.sql("SELECT 1 FROM ndb_subscription_status WHERE state = 'streaming'"))
        yield origin
    node.sql("DROP SUBSCRIPTION s", "DROP TABLE followed", "DROP DATABASE origin WITH (FORCE)")


@fault("SubscriptionStopped", is_short=True)
def conflicting_row(site):
    with site.single(**ALLOW) as node, subscribed(node) as origin:
        yield
        node.sql("INSERT INTO followed VALUES (1)")
        origin.execute("INSERT INTO followed VALUES (1)")
        wait("the error", lambda: site.prometheus.values('ndb_subscription_error{sqlstate="23505"}'))
        yield
        node.sql("DELETE FROM followed")
        yield


@fault("SubscriptionBehind")
def disabled_subscription(site):
    with site.single(**ALLOW) as node, subscribed(node):
        yield
        for action in ("DISABLE", "ENABLE"):
            node.sql(f"ALTER SUBSCRIPTION s {action}")
            yield


@fault("SlotLost")
def unread_slot(site):
    with site.single(environment={"NODEDB_TEST_THRESHOLDS": "low"}) as node:
        node.sql("CREATE TABLE t (n int)", "SELECT pg_create_logical_replication_slot('s', 'wal2json')")
        yield
        lose_slot(node.sql)
        yield
        node.sql("SELECT pg_drop_replication_slot('s')")
        yield


@fault("LeaderChanging", on="main")
def elections(site):
    yield
    for _ in range(5):
        site.leader().admin("transfer", site.followers()[0].fields["node"])
        site.settle()
        site.wait_for_scrape("main")
    yield
    yield


def lose(site, count):
    yield
    lost = site.followers()[:count]
    for node in lost:
        node.kill()
    yield
    for node in lost:
        node.start()
    site.settle()
    yield


@fault("Down", "NodeUnhealthy", on="main", is_short=True)
def lost_follower(site):
    return lose(site, 1)


@fault("NoLeader", on="main")
def lost_majority(site):
    return lose(site, 2)


@fault("GroupUnhealthy", on="main")
def lost_group(site):
    yield
    site.group.kill()
    yield
    site.group.start()
    yield


@fault("GroupsShareLabel", on="main")
def mislabelled_group(site):
    yield
    follower = site.followers()[0]
    follower.kill()
    site.group.configure(http_port=follower.settings["http_port"])
    site.group.restart()
    yield
    site.group.configure()
    site.group.restart()
    follower.start()
    site.settle()
    yield


@fault("SlowStatements")
def slow_statements(site):
    with site.single() as node:
        yield
        with repeating(node, "SELECT pg_sleep(1.1)"):
            yield
        yield


@fault("ServerErrors")
def statements_without_memory(site):
    with site.single(memory="256MB") as node:
        yield
        with repeating(node, "SELECT length(repeat('x', 200000000 + n)) FROM items"):
            yield
        yield


@fault("Deadlocks")
def deadlocks(site):
    def crossing(*keys):
        first, second = (f"UPDATE items SET n = 1 WHERE id = {key}" for key in keys)
        return repeating(node, "BEGIN", first, "SELECT pg_sleep(0.3)", second, "COMMIT")

    with site.single() as node:
        yield
        with crossing(1, 2), crossing(2, 1):
            yield
        yield


@fault("MemoryHigh")
def too_little_memory(site):
    with site.single() as node:
        yield
        for memory in ("16MB", "2GB"):
            node.configure(memory=memory)
            node.restart()
            yield


@fault("SlowDisk")
def slow_disk(site):
    with site.single(io="threads") as node, repeating(node, WRITE):
        yield
        with injected(node, "delay_enter=400000"):
            yield
        yield


@fault("ReadOnly")
def failing_disk(site):
    with site.single(io="threads") as node, repeating(node, WRITE):
        yield
        with injected(node, "error=EIO"):
            yield
        node.restart()
        yield


@fault("DiskAlmostFull", "DiskFull")
def full_disk(site):
    disk = site.folder / "disk"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=200m", "tmpfs", disk], check=True)
    try:
        with site.single(disk) as node:
            node.sql("CREATE TABLE ballast (pad text)")
            yield
            with open(disk / "filler", "wb") as filler:
                os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(disk).free - (2 << 20))
            with repeating(node, f"INSERT INTO ballast VALUES ('{os.urandom(200_000).hex()}')"):
                yield
            (disk / "filler").unlink()
            yield
    finally:
        subprocess.run(["umount", "--lazy", disk], check=True)


@fault("InvalidIndex")
def failing_index(site):
    with site.single(environment={"NODEDB_TEST_FAULT": "index_fails:btree"}) as node:
        node.sql("CREATE INDEX items_n ON items (n)")
        yield
        node.sql(WRITE)
        yield
        node.sql("REINDEX INDEX items_n")
        yield


@fault("DamagedTable")
def flipped_bit(site):
    with site.single() as node:
        # The checkpoints keep the blocks of the catalog apart from those of the rows.
        node.sql("CREATE TABLE victim (id int PRIMARY KEY, pad bytea) WITH (shards = 1)", "CHECKPOINT")
        pads = [os.urandom(8000) for _ in range(100)]
        node.sql(*(f"INSERT INTO victim VALUES ({at}, '\\x{pad.hex()}')" for at, pad in enumerate(pads)))
        yield
        node.stop()
        for path in Path(node.data_dir, "store").glob("*.data"):
            content = path.read_bytes()
            for marker in (pads[50][100:116], pads[50][200:216]):
                content = content.replace(marker, bytes([marker[0] ^ 1]) + marker[1:])
            path.write_bytes(content)
        node.start()
        with contextlib.suppress(psycopg.errors.DataCorrupted):
            node.sql("SELECT max(md5(pad)) FROM victim")
        yield
        node.sql("DROP TABLE victim")
        yield


@fault("LogGap")
def damaged_retained_log(site):
    with site.single() as node:
        backup, marker = f"BACKUP TO '{node.data_dir}.backup'", os.urandom(16).hex()
        node.sql("CREATE TABLE notes (note text)", backup, f"INSERT INTO notes VALUES ('{marker}')", "CHECKPOINT")
        yield
        for path in Path(node.data_dir, "wal").glob("wal-*"):
            if (at := path.read_bytes().find(marker.encode())) >= 0:
                with path.open("r+b") as segment:
                    os.pwrite(segment.fileno(), b"?", at)
        node.sql(backup)
        yield
        yield


@fault("BackupOld")
def no_backup(site):
    with site.single() as node:
        node.sql(f"BACKUP TO '{node.data_dir}.backup'")
        yield
        tomorrow = site.prometheus.ask(
            "query",
            query=site.prometheus.rules()["NodeDBBackupOld"]["query"].replace("time()", str(time.time() + 27 * 3600)),
        )
        assert any(own["metric"]["cluster"] == "single" for own in tomorrow["result"]), "the backup does not get old"
    with site.single() as node:
        yield
        node.sql(f"BACKUP TO '{node.data_dir}.backup'")
        yield


def archiving_to(folder):
    """The settings for a continuous archive."""
    return {"archive": folder, "archive_every": "1s"}


@fault("ArchiveBehind", "ArchiveFailing")
def lost_archive(site):
    store, aside = site.folder / "store", site.folder / "aside"
    store.mkdir()
    with site.single(**archiving_to(store / "archive")) as node, repeating(node, WRITE):
        wait(
            "the first backup",
            lambda: site.prometheus.values('ndb_last_backup_timestamp_seconds{cluster="single"} > 0'),
        )
        yield
        store.rename(aside)
        store.touch()
        yield
        store.unlink()
        aside.rename(store)
        yield
