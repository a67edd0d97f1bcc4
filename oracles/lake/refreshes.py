"""Refreshes under transfers between two tables, with moves in both directions and kills.

A transfer takes an amount from a row of `debits`, adds it to a row of `credits`, and counts itself in both rows. So in
every query and in every tag the balances add up to zero, and both tables have the same count. That count includes the
transfers that were acknowledged before. The table `unlisted` is not published, so only `keep` protects its old files.
"""

import concurrent.futures
import contextlib
import logging
import random
import threading
import time

import psycopg
import pyarrow.compute as pc

from buckets.archive import cluster, leader_of
from buckets.trial import connect, wait

from . import readers

TABLES = ["debits", "credits"]
PARTITIONS, ROWS_EACH = 4, 25
ROWS = PARTITIONS * ROWS_EACH
# The last partition of each table stays local, so that some transfers always succeed.
MOVED = [f"{table}_{n}" for table in TABLES for n in range(PARTITIONS - 1)] + ["unlisted"] * 2
TOTALS = """
    SELECT d.rows, d.balance, d.transfers, c.rows, c.balance, c.transfers, (SELECT sum(id) FROM unlisted) FROM
        (SELECT count(*) AS rows, sum(balance) AS balance, sum(transfers) AS transfers FROM debits) d,
        (SELECT count(*) AS rows, sum(balance) AS balance, sum(transfers) AS transfers FROM credits) c"""
COLD_FOLDERS = "SELECT location FROM ndb_file_sets WHERE purpose = 'cold' AND state = 'in use'"
# Each planted fault, and the words of the check that must find it.
FAULTS = [("stale_copy", "stale"), ("wrong_upper_bound", "by its key"), ("delete_before_keep", "before keep")]

# It warns of each rollback on a connection that a kill has ended.
logging.getLogger("psycopg").setLevel(logging.ERROR)


def is_interruption(error):
    """Whether a kill, an election or a conflict explains the error."""
    code = error.sqlstate or "08006"
    return code.startswith(("08", "40", "57P"))


def check_totals(what, totals, transfers_min):
    debits, credits = totals[:3], totals[3:6]
    assert min(debits[2], credits[2]) >= transfers_min, f"{what} is stale: {totals} lacks some of {transfers_min}"
    assert (debits[0], -debits[1], debits[2]) == credits, f"{what} has a stale or a torn table: {totals}"
    assert debits[0] == ROWS, f"{what} has {debits[0]} rows"


class Work:
    """Threads that transfer, query and move on any of the servers. `check` raises the first error that one has met."""

    def __init__(self, lake, servers):
        self.servers, self.is_over = servers, threading.Event()
        self.transfers, self.queries, self.moves, self.cold_folders = 0, 0, 0, set()
        self._counting = threading.Lock()
        pool = lake.stack.enter_context(concurrent.futures.ThreadPoolExecutor())
        lake.stack.callback(self.is_over.set)
        steps = [(self.transfer, 0.02), (self.transfer, 0.02), (self.query, 0.1), (self.move, 0.15)]
        self._threads = [pool.submit(self.repeat, *step, random.Random(lake.random.random())) for step in steps]

    def repeat(self, step, pause_s, r):
        while not self.is_over.wait(0.05):
            try:
                with connect(r.choice(self.servers)) as connection:
                    while not self.is_over.wait(pause_s):
                        step(connection, r)
            except psycopg.Error as error:
                if not is_interruption(error):
                    raise

    def transfer(self, connection, r):
        amount = r.randint(1, 100)
        change = "UPDATE {} SET balance = balance + {}, transfers = transfers + 1 WHERE id = {}".format
        with contextlib.suppress(psycopg.errors.ObjectNotInPrerequisiteState):
            with connection.transaction():
                for table, sign in zip(TABLES, (-1, 1)):
                    changed = connection.execute(change(table, sign * amount, r.randrange(ROWS))).rowcount
                    assert changed == 1, f"an update has found {changed} rows by its key"
            with self._counting:
                self.transfers += 1

    def query(self, connection, r):
        acknowledged = self.transfers
        totals = connection.execute(TOTALS).fetchone()
        check_totals("a query", totals, acknowledged)
        assert totals[6] == sum(range(ROWS)), totals
        found = connection.execute(f"SELECT count(*) FROM {r.choice(TABLES)} WHERE id = {r.randrange(ROWS)}").fetchone()
        assert found == (1,), f"a query has found {found} rows by its key"
        self.queries += 1

    def move(self, connection, r):
        connection.execute(f"ALTER TABLE {r.choice(MOVED)} SET TABLESPACE {r.choice(['lake', 'pg_default'])}")
        self.cold_folders.update(folder for (folder,) in connection.execute(COLD_FOLDERS))
        self.moves += 1

    def check(self):
        for thread in self._threads:
            if thread.done():
                thread.result()

    def advance(self):
        """Waits for another transfer, query and move."""
        counts = lambda: (self.transfers, self.queries, self.moves)
        before = counts()
        wait("the threads", lambda: self.check() or all(map(int.__gt__, counts(), before)))

    def stop(self):
        self.is_over.set()
        for thread in self._threads:
            thread.result()


def create_tables(connection):
    for table in TABLES:
        columns = "id int PRIMARY KEY, balance bigint, transfers int"
        connection.execute(f"CREATE TABLE {table} ({columns}) PARTITION BY RANGE (id)")
        for n in range(PARTITIONS):
            bounds = f"FROM ({n * ROWS_EACH}) TO ({(n + 1) * ROWS_EACH})"
            connection.execute(f"CREATE TABLE {table}_{n} PARTITION OF {table} FOR VALUES {bounds}")
        connection.execute(f"INSERT INTO {table} SELECT generate_series(0, {ROWS - 1}), 0, 0")
        connection.execute(f"ALTER TABLE {table} SET (iceberg = on)")
    connection.execute(f"CREATE TABLE unlisted AS SELECT generate_series(0, {ROWS - 1}) AS id")


def refresh(server):
    """The tag of a refresh, or None if it was interrupted."""
    try:
        with connect(server) as connection:
            return connection.execute("REFRESH ICEBERG").fetchone()[0]
    except psycopg.Error as error:
        if not is_interruption(error):
            raise
        return None


def published(lake, server):
    catalog = readers.pyiceberg(lake, server)
    return [catalog.load_table(f"nodedb.{table}") for table in TABLES]


def check_tag(lake, tables, tag, transfers_min):
    totals = []
    for table in tables:
        snapshot = table.snapshot_by_name(tag).snapshot_id
        rows = table.scan(snapshot_id=snapshot).to_arrow()
        totals += [len(rows), pc.sum(rows["balance"]).as_py(), pc.sum(rows["transfers"]).as_py()]
        key = lake.random.randrange(ROWS)
        found = len(table.scan(f"id = {key}", snapshot_id=snapshot).to_arrow())
        assert found == 1, f"{tag} has {found} rows for {key} by its key"
    check_totals(tag, tuple(totals), transfers_min)


def named_files(tables):
    """The files that a reader can reach from the catalog."""
    files = {table.metadata_location for table in tables}
    for table in tables:
        for snapshot in table.snapshots():
            files.add(snapshot.manifest_list)
            for manifest in snapshot.manifests(table.io):
                files.add(manifest.manifest_path)
                files.update(entry.data_file.file_path for entry in manifest.fetch_manifest_entry(table.io))
    return files


def folder_of(url):
    return url.rsplit("/", 1)[0]


def check_files(lake, server, tables, cold_folders):
    """No named file is missing, and no other file stays. The threads have stopped, and a refresh has run since."""
    connection = lake.connect(server)
    connection.execute("ALTER TABLE unlisted SET TABLESPACE lake")
    cold_folders |= {folder for (folder,) in connection.execute(COLD_FOLDERS)}
    connection.execute("ALTER TABLE unlisted SET TABLESPACE pg_default")
    for _ in range(3):
        connection.execute("VACUUM")
    gone = cold_folders - set(map(folder_of, lake.files()))
    assert not gone, f"deleted before keep: {gone}"

    connection.execute("ALTER TABLESPACE lake SET (keep = '0')")
    named = named_files(tables)
    folders = set(map(folder_of, named))
    # Beside the named files, a folder has its list of files, or the metadata that a later refresh has replaced.
    is_stray = lambda url: folder_of(url) not in folders or url.endswith((".parquet", ".avro")) and url not in named
    with contextlib.suppress(AssertionError):
        wait("the deletion", lambda: connection.execute("VACUUM") and not any(map(is_stray, lake.files())))
    files = lake.files().keys()
    assert not named - files, f"missing: {named - files}"
    assert not any(map(is_stray, files)), f"left: {list(filter(is_stray, files))}"
    return len(files)


def run(lake, servers, leader, refreshes, kills):
    """`leader()` is the server that a kill hits, at a random moment of a refresh."""
    create_tables(lake.connect(leader()))
    work, tags, interrupted, duration_s = Work(lake, servers), {}, 0, 0
    killed = set(lake.random.sample(range(1, refreshes), kills))
    pool = lake.stack.enter_context(concurrent.futures.ThreadPoolExecutor())
    while len(tags) < refreshes:
        work.advance()
        server, acknowledged, started = leader(), work.transfers, time.monotonic()
        running = pool.submit(refresh, lake.random.choice(servers))
        if len(tags) in killed:
            killed.remove(len(tags))
            time.sleep(lake.random.uniform(0, duration_s))
            server.restart(lake.random.choice([1, 2, 4]))
        else:
            running.result()
            duration_s = time.monotonic() - started
        if tag := running.result():
            assert tag not in tags, f"two refreshes have the tag {tag}"
            tags[tag] = acknowledged
            check_tag(lake, published(lake, leader()), tag, acknowledged)
        else:
            interrupted += 1
            assert interrupted <= 3 * kills, "refreshes fail without a kill"
    work.stop()
    tags[refresh(leader())] = work.transfers
    tables = published(lake, leader())
    files = check_files(lake, leader(), tables, work.cold_folders)
    # A refresh whose answer was lost has a tag too.
    listed = [{name for name in table.refs() if name != "main"} for table in tables]
    assert listed[0] == listed[1] >= tags.keys(), listed
    for tag in listed[0]:
        check_tag(lake, tables, tag, tags.get(tag, 0))
    return (
        f"{len(listed[0])} tags, {work.transfers} transfers, {work.queries} queries, {work.moves} moves, {files} files; "
        f"{kills} kills have interrupted {interrupted} refreshes"
    )


def refreshes(lake):
    """With `leader_kills` this makes 100 refreshes and 20 kills."""
    is_short = lake.options.short
    lake.session(in_bucket=not is_short, keep="1 day")
    return run(lake, lake.servers, lambda: lake.servers[0], *((4, 1) if is_short else (75, 15)))


def leader_kills(lake):
    lake.store.takes_objects()
    nodes = cluster(lake, 10)
    lake.create_tablespace(lake.connect(leader_of(nodes)), in_bucket=True, keep="1 day")
    return run(lake, nodes, lambda: leader_of(nodes), *((5, 1) if lake.options.short else (25, 5)))


def planted_faults(lake):
    """The checks find each fault that a debug build has on purpose. The number of the trial chooses it."""
    fault, words = FAULTS[lake.number % len(FAULTS)]
    lake.environment["NODEDB_TEST_FAULT"] = fault
    lake.session(keep="1 day")
    try:
        run(lake, lake.servers, lambda: lake.servers[0], 6, 0)
    except AssertionError as error:
        assert words in str(error), error
        return f"{fault} is found: {str(error)[:100]}"
    raise AssertionError(f"{fault} was not found")
