"""Files are deleted when they may be and not before (H6), a restore reads them, and a copy deletes none (O4)."""

import glob
import os
import pathlib
import shutil
import threading
import time

import psycopg

from buckets.archive import cluster, leader_of
from buckets.trial import lose, metric, refusal, wait

ROWS = 3000
TOTAL = (ROWS, ROWS * (ROWS + 1) // 2)
# More than a cursor reads ahead.
MANY_ROWS = 40 * ROWS
# Longer than two pauses of the job.
SWEEPS_S = 2.5


def location(connection, table):
    query = "SELECT location FROM ndb_file_sets WHERE table_name = %s AND state = 'in use' ORDER BY created_at"
    return connection.execute(query, [table]).fetchall()[-1][0]


def local(connection, table, rows=ROWS):
    connection.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, note text)")
    for first in range(1, rows, ROWS):
        numbers = f"generate_series({first}, {first + ROWS - 1})"
        connection.execute(f"INSERT INTO {table} SELECT n, md5(n::text) FROM {numbers} n")


def cold(connection, table, rows=ROWS):
    """Creates a cold table, and returns its folder."""
    local(connection, table, rows)
    connection.execute(f"ALTER TABLE {table} SET TABLESPACE lake")
    return location(connection, table)


def total(connection, table):
    return connection.execute(f"SELECT count(note), sum(id) FROM {table}").fetchone()


def folders(lake):
    """The folders of the tablespace that have files."""
    depth = lake.location.count("/") + 3
    return {"/".join(url.split("/")[:depth]) for url in lake.files()}


def states(connection):
    return dict(connection.execute("SELECT location, state FROM ndb_file_sets").fetchall())


def stay(lake, connection, expected):
    """Gives the sweep time to do harm. Exactly the `expected` folders must exist afterwards."""
    time.sleep(SWEEPS_S)
    connection.execute("VACUUM")
    assert folders(lake) == expected, f"deleted: {expected - folders(lake)}; left: {folders(lake) - expected}"


def remain(lake, connection, expected):
    """Waits until the job has deleted all but the `expected` folders, and their rows."""
    wait("the deletion", lambda: folders(lake) <= expected and states(connection).keys() <= expected)
    assert folders(lake) == expected, f"deleted: {expected - folders(lake)}"


def keep(lake):
    """Each way to lose a cold table waits for `keep`, also across a crash. A write that never committed does not."""
    connection = lake.session()
    named = cold(connection, "named")
    released = {cold(connection, table) for table in ("dropped", "truncated", "moved", "changed")}
    connection.execute("DROP TABLE dropped; TRUNCATE truncated; ALTER TABLE moved SET TABLESPACE pg_default")
    connection.execute("ALTER TABLE changed ALTER id TYPE bigint")
    in_use = {named, location(connection, "changed")}
    # No sweep can see this table.
    local(connection, "brief")
    before = folders(lake)
    connection.execute("BEGIN; ALTER TABLE brief SET TABLESPACE lake; DROP TABLE brief; COMMIT")
    released |= folders(lake) - before
    assert len(released) == 5, released

    writer = lake.connect()
    writer.execute("BEGIN; ALTER TABLE moved SET TABLESPACE lake")
    [open_write] = [folder for folder, state in states(connection).items() if state == "writing"]
    stay(lake, connection, in_use | released | {open_write})
    writer.execute("ROLLBACK")
    remain(lake, connection, in_use | released)
    assert states(connection) == dict.fromkeys(in_use, "in use") | dict.fromkeys(released, "released")

    # The last value counts, although no sweep has seen it in the catalog.
    connection.execute("CREATE DATABASE other")
    with lake.connect(database="other") as other:
        other.execute(f"CREATE TABLESPACE lake LOCATION '{lake.location}' WITH (keep = '0')")
        forever = cold(other, "t")
        other.execute("BEGIN; ALTER TABLESPACE lake RESET (keep); DROP TABLE t; DROP TABLESPACE lake; COMMIT")
        other.execute(f"CREATE TABLESPACE lake LOCATION '{lake.location}' WITH (keep = '0')")
        cold(other, "t")
    connection.execute("DROP DATABASE other WITH (FORCE)")
    connection.execute("ALTER TABLESPACE lake SET (keep = '1 hour')")
    lake.servers[0].restart()
    connection = lake.connect()
    remain(lake, connection, in_use | released | {forever})
    stay(lake, connection, in_use | released | {forever})
    assert metric(lake.servers[0], "released_file_set_bytes") > 0

    connection.execute("ALTER TABLESPACE lake SET (keep = '3 seconds')")
    remain(lake, connection, in_use | {forever})
    assert total(connection, "named") == total(connection, "changed") == TOTAL
    dropped_at = time.monotonic()
    connection.execute("DROP TABLE named")
    wait("the deletion", lambda: named not in folders(lake))
    assert time.monotonic() - dropped_at >= 3, "the files were deleted before keep"


def planted_deletion(lake):
    """The trial `keep` notices a deletion before `keep`. Only a debug build has this fault."""
    lake.environment["NODEDB_TEST_FAULT"] = "delete_before_keep"
    try:
        keep(lake)
    except AssertionError:
        return
    raise AssertionError("the planted fault was not noticed")


def wrong_clock(lake):
    """A wall clock that jumps ahead deletes nothing, whether the server runs meanwhile or not."""
    libraries, offset = glob.glob("/usr/lib*/*/faketime/libfaketimeMT.so.1"), pathlib.Path(lake.folder, "offset")
    if not libraries:
        return "skipped: libfaketime is not installed"

    def set_clock(days):
        offset.with_suffix(".new").write_text(f"+{days}d")
        offset.with_suffix(".new").replace(offset)

    set_clock(0)
    lake.environment |= {"FAKETIME_TIMESTAMP_FILE": str(offset), "FAKETIME_NO_CACHE": "1", "LD_PRELOAD": libraries[0]}
    lake.environment |= {"FAKETIME_DONT_FAKE_MONOTONIC": "1", "FAKETIME_FORCE_MONOTONIC_FIX": "0", "NO_FAKE_STAT": "1"}
    connection = lake.session(keep="1 hour")
    folder = cold(connection, "t")
    connection.execute("DROP TABLE t")
    wait("the release", lambda: states(connection) == {folder: "released"})
    set_clock(30)
    stay(lake, connection, {folder})
    lake.servers[0].kill()
    set_clock(60)
    lake.servers[0].start()
    stay(lake, lake.connect(), {folder})
    return None


def listing(lake):
    """What the views and the warnings say, and to whom."""
    connection = lake.session("--archive", f"{lake.folder}/archive", "--archive-keep", "7d")
    notices, folder = [], cold(connection, "open")
    connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    for table in ("secret", "filtered", "gone"):
        cold(connection, table)
    connection.execute("REVOKE SELECT ON secret FROM reader; ALTER TABLE filtered ENABLE ROW LEVEL SECURITY")
    connection.execute("DROP TABLE gone; ALTER TABLE open RENAME TO shown")
    size = sum(size for url, size in lake.files().items() if url.startswith(folder) and url.endswith(".parquet"))
    reader = lake.connect(role="reader")
    seen = reader.execute("SELECT location, table_name, purpose, rows, bytes, inherited FROM ndb_file_sets").fetchall()
    assert seen == [(None, "shown", "cold", ROWS, size, False)], seen
    spaces = "SELECT name, cold_bytes FROM ndb_space WHERE cold_bytes > 0"
    assert reader.execute(spaces).fetchall() == [("shown", size)]
    assert dict(connection.execute(spaces).fetchall()).keys() == {"shown", "secret", "filtered", "former cold rows"}
    assert metric(lake.servers[0], "cold_bytes") == 3 * size
    for statement, text, count in [
        ("VACUUM FULL shown", "in the files of", 1),
        ("VACUUM FULL", "in the files of", 2),
        ("ALTER TABLESPACE lake SET (keep = '6 days')", "--archive-keep", 1),
        ("ALTER TABLESPACE lake SET (keep = '8 days')", "--archive-keep", 0),
    ]:
        notices.clear()
        connection.execute(statement)
        assert sum(text in notice for notice in notices) == count, (statement, notices)
    waits = "SELECT table_name, deleted_after - released_at = '8 days' FROM ndb_file_sets WHERE state = 'released'"
    assert connection.execute(waits).fetchall() == [("gone", True)]


def snapshots(lake):
    """Iceberg snapshots keep their copies, their metadata and their cold rows, until the table is no longer published."""
    connection = lake.session(keep="0")
    cold(connection, "t")
    local(connection, "u")
    for table in "tu":
        connection.execute(f"ALTER TABLE {table} SET (iceberg = on)")
    for statement in ("REFRESH ICEBERG", "DELETE FROM u WHERE id = 1", "REFRESH ICEBERG"):
        connection.execute(statement)
    written = folders(lake)
    connection.execute("ALTER TABLE t SET TABLESPACE pg_default")
    stay(lake, connection, written)
    assert states(connection) == dict.fromkeys(written, "in use")
    connection.execute("ALTER TABLE t SET (iceberg = off); DROP TABLE u")
    remain(lake, connection, set())


def open_cursor(connection, table):
    connection.execute(f"BEGIN READ ONLY; DECLARE c CURSOR FOR SELECT id FROM {table}")
    return len(connection.execute("FETCH 1 FROM c").fetchall())


def finish_cursor(connection):
    rows = len(connection.execute("FETCH ALL FROM c").fetchall())
    connection.execute("COMMIT")
    return rows


def cursors(lake):
    """A cursor keeps the files of a table that was moved back."""
    connection = lake.session(keep="0")
    folder, reader = cold(connection, "t", MANY_ROWS), lake.connect()
    fetched = open_cursor(reader, "t")
    connection.execute("ALTER TABLE t SET TABLESPACE pg_default")
    stay(lake, connection, {folder})
    assert fetched + finish_cursor(reader) == MANY_ROWS
    remain(lake, connection, set())


def unfinished(lake):
    """The files of a move that a crash has ended go, and so does an upload that arrives later. An outage only delays that."""
    connection = lake.session(in_bucket=True)
    named, server, uploaded = cold(connection, "named"), lake.servers[0], threading.Event()
    local(connection, "t")

    def crash(method, _):
        if method == "PUT" and not uploaded.is_set():
            server.kill()
            uploaded.set()

    lake.proxy.after_request = crash
    try:
        connection.execute("ALTER TABLE t SET TABLESPACE lake")
    except psycopg.OperationalError:
        uploaded.wait()
    [left] = folders(lake) - {named}
    lake.proxy.is_running.clear()
    server.start()
    connection = lake.connect()
    connection.execute("SET statement_timeout = '30s'")
    connection.execute("VACUUM")
    assert states(connection) == {named: "in use", left: "released"} and total(connection, "t") == TOTAL
    lake.proxy.is_running.set()
    remain(lake, connection, {named})
    lake.write(f"{left}/late.parquet", b"late")
    remain(lake, connection, {named})
    assert total(connection, "named") == TOTAL


def largest_file(lake, folder):
    return max((size, url) for url, size in lake.files().items() if url.startswith(folder))[1]


def restores(lake):
    """A restore to a moment before a DROP reads the cold rows. Each check reports the files that are missing or damaged."""
    connection, backup, data_dir = lake.session(), f"{lake.folder}/backup", lake.servers[0].data_dir
    dropped, moved = cold(connection, "dropped"), cold(connection, "early")
    # The row of this table in the catalog is too large for a page.
    connection.execute(f"COMMENT ON TABLE early IS '{'long ' * 30000}'")
    before = connection.execute(f"BACKUP TO '{backup}'").fetchone()[0]
    connection.execute("DROP TABLE dropped")
    late = cold(connection, "late")
    connection.execute(f"BACKUP TO '{backup}'")
    assert not any(name.endswith(".parquet") for name in os.listdir(backup))
    lake.ndb("check", backup)
    assert "WARNING" not in lake.ndb("restore", backup, "--data-dir", f"{lake.folder}/before", "--to", before)
    assert total(lake.connect(lake.serve(name="before")), "dropped") == TOTAL

    url = largest_file(lake, late)
    whole = lake.read(url)
    lake.write(url, whole[:100] + bytes([whole[100] ^ 1]) + whole[101:])
    assert len(connection.execute("CHECK COLLECTION late").fetchall()) == 1
    assert connection.execute("CHECK COLLECTION early").fetchall() == []
    assert "cold table late" in lake.ndb("check", backup, fails=True)
    lake.write(url, whole)

    for folder in (dropped, moved):
        os.remove(largest_file(lake, folder).removeprefix("file://"))
    lake.servers[0].kill()
    for said, tables in [
        (lake.ndb("check", backup, fails=True), ["early"]),
        (lake.ndb("check", data_dir, fails=True), ["early"]),
        (
            lake.ndb("restore", backup, "--data-dir", f"{lake.folder}/again", "--to", before, fails=True),
            ["dropped", "early"],
        ),
        (lake.ndb("restore", backup, "--data-dir", f"{lake.folder}/newest", fails=True), ["early"]),
    ]:
        assert [table for table in ("dropped", "early", "late") if f"cold table {table}:" in said] == tables, said
    newest = lake.connect(lake.serve(name="newest"))
    assert total(newest, "late") == TOTAL and refusal(newest, "SELECT sum(id) FROM early") == "XX001"


def copies(lake):
    """Neither a restored nor a copied data directory deletes a file of the original. Each deletes its own."""
    original, backup = lake.session(keep="0"), f"{lake.folder}/backup"
    server, named = lake.servers[0], cold(original, "t")
    local(original, "u")
    # To the copies, this move looks like one that a crash has ended.
    writer = lake.connect()
    writer.execute("BEGIN; ALTER TABLE u SET TABLESPACE lake")
    original.execute(f"BACKUP TO '{backup}'")
    lake.ndb("restore", backup, "--data-dir", f"{lake.folder}/restored")
    server.copy_data(f"{lake.folder}/copied")
    writer.execute("COMMIT")
    inherited = {named, location(original, "u")}
    for name in ("restored", "copied"):
        copy = lake.connect(lake.serve(name=name))
        assert total(copy, "t") == TOTAL
        copy.execute("RESUME JOBS")
        copy.execute("ALTER TABLE t SET TABLESPACE pg_default")
        copy.execute("ALTER TABLE t SET TABLESPACE lake")
        own = location(copy, "t")
        assert os.path.dirname(own) != os.path.dirname(named), "the copy writes under the original's id"
        assert {folder for [folder] in copy.execute("SELECT location FROM ndb_file_sets WHERE inherited")} == inherited
        stay(lake, original, inherited | {own})
        copy.execute("DROP TABLE t")
        remain(lake, copy, inherited)
        stay(lake, copy, inherited)
    assert total(original, "t") == total(original, "u") == TOTAL
    # A restart and a rename make no copy.
    server.kill()
    shutil.move(server.data_dir, f"{lake.folder}/renamed")
    original = lake.connect(lake.serve(name="renamed"))
    original.execute("DROP TABLE t, u")
    remain(lake, original, set())


def failover(lake):
    """A cursor on a follower keeps its files, and a new leader deletes what the old one has written."""
    nodes = cluster(lake, 10)
    leader = leader_of(nodes)
    connection = lake.connect(leader)
    lake.create_tablespace(connection, keep="0")
    read, named = cold(connection, "t", MANY_ROWS), cold(connection, "u")
    nodes.remove(leader)
    reader = psycopg.connect(nodes[0].url(), autocommit=True, options="-c follower_reads=on")
    fetched = open_cursor(lake.stack.enter_context(reader), "t")
    connection.execute("DROP TABLE t")
    stay(lake, connection, {read, named})
    assert fetched + finish_cursor(reader) == MANY_ROWS
    remain(lake, connection, {named})
    local(connection, "v")
    connection.execute("BEGIN; ALTER TABLE v SET TABLESPACE lake")
    lose(leader)
    connection.close()
    connection = lake.connect(leader_of(nodes))
    remain(lake, connection, {named})
    # The lost node may still have readers.
    connection.execute("DROP TABLE u")
    stay(lake, connection, {named})
    [lost] = connection.execute("SELECT id FROM ndb_nodes WHERE problem IS NOT NULL").fetchone()
    lake.ndb("cluster", "remove", lost, "--data-dir", leader_of(nodes).data_dir)
    remain(lake, connection, set())
