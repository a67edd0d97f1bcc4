"""Disk space: the view `ndb_space`, full disks, and what `VACUUM FULL` leaves in the files.

    python -m storage.space --ndb NDB [--seed N] [--rows N] [--kills N] [PART…]

  sizes      The view is compared with `du`, and the size of a table with what dropping it frees.
  erasure    Marked values are erased in every engine and kind of index. Then all files are searched for them.
  retention  A marked value that stays in a file must be reported, and must go when its holder does.
  damage     Damage to one table stops no erasure in another. Its own values are reported, and go after a restart.
  crashes    `VACUUM FULL` runs beside writers and a reader, and is killed. A model judges the rows.
  full       A small file system is filled, and freed by SQL alone. Mounting it needs root.
  reserve    On a full disk, no kind of write lets one role use up the reserve. It needs root too.
  pace       One role cannot fill the WAL, force checkpoints or delay a superuser by repeating `VACUUM`.
  quota      Each kind of write fills a database with a quota. It stops near the quota, and deletions free it.
  cluster    A marked value leaves the files of three nodes, once a transaction has ended.

Each mark is first seen in the files, so the search is known to find it. Exit status 1 after any finding.
"""

import argparse
import base64
import contextlib
import http.client
import json
import os
import pathlib
import random
import re
import struct
import subprocess
import sys
import tempfile
import threading
import time

import psycopg

from protocols.redis_commands import Connection
from testbed.server import LocalCluster, Server

# Other data consists of hexadecimal digits. Compression may cut a mark, so any window of it counts.
LETTERS, WINDOW = "ghjkmnpqrtvwxz", 10
OPTIONS = ("--shards", "4", "--memory", "1GB")
HANG_S = 120
results = []


def check(is_right, what):
    results.append(bool(is_right))
    if not is_right:
        print(f"FAILED: {what}", flush=True)


def eventually(condition):
    deadline = time.monotonic() + HANG_S
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.1)
    return True


def noise(hashes):
    """SQL for text that hardly compresses, with 32 letters for each hash of the column `g`."""
    return " || ".join(f"md5((g * {hashes} + {n})::text)" for n in range(hashes))


def du(path):
    return int(subprocess.run(["du", "-sB1", path], capture_output=True, text=True).stdout.split()[0])


class Client:
    def __init__(self, url):
        self.connection, self.notices = psycopg.connect(url, autocommit=True, prepare_threshold=None), []
        self.connection.add_notice_handler(lambda n: self.notices.append(f"{n.message_primary}. {n.message_detail}"))
        self.run(f"SET statement_timeout = '{HANG_S}s'")

    def run(self, *statements):
        for statement in statements:
            self.notices.clear()
            cursor = self.connection.execute(statement)
        return cursor.fetchall() if cursor.description else None

    def value(self, query):
        return self.run(query)[0][0]

    def vacuum(self, table=""):
        """Runs `VACUUM FULL`, and returns its warnings."""
        self.run(f"VACUUM FULL {table}")
        return "\n".join(self.notices)

    def fits(self, statement):
        try:
            self.run(statement)
        except psycopg.errors.DiskFull:
            return False
        return True


class Marks:
    """Values that occur nowhere else, by name."""

    def __init__(self, rng):
        self.rng, self.texts, self.binary = rng, {}, {}

    def text(self, name):
        return self.texts.setdefault(name, "".join(self.rng.choices(LETTERS, k=40)))

    def numbers(self, name, layout):
        self.binary[name] = struct.pack(f"<{layout}", *(self.rng.random() for _ in layout))
        return struct.unpack(f"<{layout}", self.binary[name])

    def within(self, data):
        """The names of the marks that occur in these bytes."""
        data = bytes(data).replace(bytes(512), b"")
        runs = b" ".join(set(re.findall(f"[{LETTERS}]{{{WINDOW},}}".encode(), data))).decode()
        names = [name for name, mark in self.binary.items() if mark in data]
        for name, mark in self.texts.items():
            names += [name] * any(mark[at : at + WINDOW] in runs for at in range(len(mark) - WINDOW + 1))
        return names

    def found(self, folder):
        """The files in which each mark occurs."""
        found = {}
        for path in pathlib.Path(folder).rglob("*"):
            with contextlib.suppress(FileNotFoundError, IsADirectoryError):
                for name in self.within(path.read_bytes()):
                    found.setdefault(name, []).append(str(path.relative_to(folder)))
        return found

    def check_present(self, folder):
        missing = {*self.texts, *self.binary} - set(self.found(folder))
        check(not missing, f"the search does not find {missing}")

    def check_gone(self, folder, when):
        found = self.found(folder)
        check(not found, f"{when}, the files hold {found}")
        self.texts, self.binary = {}, {}


def sizes(options, _):
    with Server(options.ndb, cores=2, options=OPTIONS) as server:
        db, series = Client(server.url()), f"FROM generate_series(1, {4 * options.rows}) g"

        def compare(when):
            # Background work changes the files meanwhile.
            before = du(server.data_dir)
            kinds = dict(db.run("SELECT kind, sum(bytes)::bigint FROM ndb_space GROUP BY 1"))
            low, high = sorted([before, du(server.data_dir)])
            print(f"{when}: the view has {sum(kinds.values())} bytes, du {low} to {high}")
            check(0.9 * low <= sum(kinds.values()) <= 1.1 * high, f"{when}, the view differs from du: {kinds}")
            return kinds

        tables = {
            "plain": ("", noise(12)),
            "repeated": ("", "repeat('a', 1500)"),
            "columns": ("WITH (engine = 'columnar')", noise(6)),
            "pairs": ("WITH (engine = 'kv')", noise(6)),
            "versioned": ("WITH SYSTEM VERSIONING", noise(3)),
        }
        for name, (clause, value) in tables.items():
            db.run(f"CREATE TABLE {name} (id int PRIMARY KEY, t text) {clause}")
            db.run(f"INSERT INTO {name} SELECT g, {value} {series}")
        db.run("CREATE UNIQUE INDEX ON plain (t)", "CREATE TOPIC news", "PUBLISH TO news KEY 'a' VALUE '1'")
        db.run("CREATE TABLE large (t text)", f"INSERT INTO large SELECT string_agg({noise(12)}, '') {series}")
        compare("after loads")
        db.run("CREATE CHANGE STREAM changes ON repeated", "UPDATE repeated SET t = t || 'b'")
        db.run("DELETE FROM plain WHERE id % 3 = 0", "DELETE FROM versioned WHERE id % 2 = 0", "CHECKPOINT")
        kinds = compare("after deletes")
        check(all(kinds[kind] > 0 for kind in ("stream", "history", "topic", "audit", "index")), f"empty: {kinds}")
        server.restart(cores=1)
        db = Client(server.url())
        compare("after a restart")

        def has_wal_metric():
            shown = sum(map(int, re.findall(r"^ndb_wal_bytes\S* (\d+)", server.get("/metrics"), re.M)))
            return abs(shown / du(f"{server.data_dir}/wal") - 1) < 0.02

        check(eventually(has_wal_metric), "ndb_wal_bytes differs from du")
        db.run("DROP CHANGE STREAM changes", "VACUUM FULL")
        store = f"{server.data_dir}/store"
        # The view takes unused blocks as the remainder, so this shows that the other rows explain the files.
        check(compare("after VACUUM FULL")["reclaimable"] < 0.1 * du(store), "much space is unexplained")
        for name in ["large", *tables]:
            size, before = db.value(f"SELECT pg_total_relation_size('{name}')"), du(store)
            db.run(f"DROP TABLE {name}", "VACUUM FULL news")
            freed = before - du(store)
            print(f"{name}: the size is {size}, and dropping it frees {freed}")
            check(abs(size - freed) < 0.1 * freed + (128 << 10), f"the size of {name} is wrong")


def marked_tables(marks, rows):
    """Yields each table's name, the statements that make it, and those that erase its marks."""
    series, even = f"FROM generate_series(1, {rows}) g", "DELETE FROM {} WHERE id % 2 = 0"

    def table(name, columns, value, *more, clause="", erase=even, count=rows):
        fill = f"INSERT INTO {name} SELECT g, {value} FROM generate_series(1, {count}) g"
        made = [f"CREATE TABLE {name} (id int, {columns}) {clause}", *(text.format(name) for text in more), fill]
        return name, made, erase.format(name).split(";")

    def text(name):
        return f"md5(g::text) || CASE WHEN g % 2 = 0 THEN ' {marks.text(name)}' ELSE '' END"

    def index(method, what="t"):
        return f"CREATE INDEX ON {{}} USING {method} ({what})"

    for engine in ("document_strict", "document", "kv", "columnar"):
        yield table(engine, "t text PRIMARY KEY", text(engine), clause=f"WITH (engine = '{engine}')")
    clause = "WITH (engine = 'timeseries', time_column = 'at')"
    yield table("series", "at timestamptz NOT NULL, t text", f"now(), {text('series')}", clause=clause)
    yield table("ordered", "t text UNIQUE", text("ordered"), index("btree", "id, t"), index("btree", "lower(t)"))
    yield table("words", "t text", text("words"), index("fulltext"), index("gin", "to_tsvector('simple', t)"))
    yield table("elements", "t text[]", f"ARRAY[{text('elements')}]", index("gin"))
    yield table("json", "t jsonb", f"jsonb_build_object({text('json')}, 1)", index("gin"))
    [x] = marks.numbers("places", "d")
    yield table("places", "t geometry", f"ST_MakePoint(CASE g WHEN 2 THEN {x} ELSE g END, g)", index("rtree"))
    for name, kind, size in (("graph", "vector", 4), ("lists", "vector", 64), ("sparse", "sparsevec", 4)):
        # A row's first bytes are delta-encoded, and compression can merge the ends of a mark with their neighbours.
        lead = size // 8
        mark = [*[1] * lead, *marks.numbers(name, "fff"), *[1] * (size - lead - 3)]
        if kind == "vector":
            marks.binary[name] = marks.binary[name][1:-2]
        value = f"(CASE g WHEN 2 THEN '{mark}' ELSE '[' || g || repeat(',1', {size - 1}) || ']' END)::vector::{kind}"
        yield table(name, f"t {kind}({size})", value, index("hnsw", f"t {kind}_l2_ops"))
    # A sparse vector stores each element after its position, in a form that sorts.
    first, second, _ = struct.unpack("<III", marks.binary["sparse"])
    marks.binary["sparse"] = struct.pack(">III", first | 1 << 31, 0xFFFFFFFE, second | 1 << 31)
    partition = "CREATE TABLE part PARTITION OF {} DEFAULT"
    yield table("parted", "t text", text("parted"), partition, clause="PARTITION BY RANGE (id)")
    yield table("updated", "t text", text("updated"), index("btree"), erase="UPDATE {} SET t = left(t, 32)")
    yield table("emptied", "t text UNIQUE", text("emptied"), erase="TRUNCATE {}")
    yield table("gone", "t text UNIQUE", text("gone"), erase="DROP TABLE {0}; CREATE TABLE {0} (id int)")
    yield table("retyped", "t text", text("retyped"), erase="ALTER TABLE {} ALTER t TYPE int USING 1")
    drop = "ALTER TABLE {} DROP t"
    yield table("narrowed", "t text, u int", f"{text('narrowed')}, g", index("btree", "lower(t)"), erase=drop)
    # One shard gets enough rows for a row group.
    blocks = {"clause": "WITH (engine = 'columnar', shards = 1)", "count": max(rows, 5000)}
    yield table("blocks", "t text", f"CASE g WHEN 2 THEN {text('blocks')} END", erase=f"{even} AND id < 9", **blocks)
    yield table("fewer", "t text, u int", f"{text('fewer')}, g", erase=drop, **blocks)
    long = f"repeat({noise(3)}, 7000)"
    yield table("large", "t text", f"{long} || {text('large')}", count=3)
    yield table("halved", "t text, u text", f"{long} || {text('halved')}, {long}", erase=drop, count=2)
    yield table("shrunk", "t text, u int", f"{long} || {text('shrunk')}, g", erase=drop, count=2)
    yield table("beside", "t text, u text", f"{text('beside')}, {long}", erase=drop, count=2)
    undone = f"INSERT INTO undone SELECT {long} || {text('undone')} {series} WHERE g = 2"
    yield "undone", ["CREATE TABLE undone (t text)", "BEGIN", undone, "CHECKPOINT", "ROLLBACK"], []


def contents(db, names):
    return {name: sorted(map(repr, db.run(f"SELECT * FROM {name}"))) for name in names}


def erasure(options, rng):
    with Server(options.ndb, cores=2, options=OPTIONS) as server:
        db, marks = Client(server.url()), Marks(rng)
        tables = list(marked_tables(marks, options.rows))
        names = [name for name, _, _ in tables]
        db.run(*(statement for _, made, _ in tables for statement in made))
        marks.check_present(f"{server.data_dir}/store")
        # A row in a row group takes no key and no location.
        is_converted = lambda: db.value("SELECT pg_table_size('blocks') / count(*) FROM blocks") < 28
        check(eventually(is_converted), "the rows are not converted to columns")
        db.run("ANALYZE", "CHECKPOINT", *(statement for _, _, erased in tables for statement in erased))
        before = contents(db, names)
        for name in rng.sample(names, 3):
            warnings = db.vacuum(name)
            check(not warnings and name not in marks.found(server.data_dir), f"{name} is not erased: {warnings}")
        warnings = db.vacuum()
        check(not warnings, f"nothing retains values, but: {warnings}")
        shown = repr(db.run("SELECT most_common_vals::text, histogram_bounds::text FROM pg_stats"))
        check(not any(mark[:WINDOW] in shown for mark in marks.texts.values()), "pg_stats shows a mark")
        marks.check_gone(server.data_dir, "after VACUUM FULL")
        for _ in range(2):
            for name, rows in contents(db, names).items():
                check(rows == before[name] and not db.run(f"CHECK COLLECTION {name}"), f"{name} has changed")
            server.restart(cores=1)
            db = Client(server.url())


def retention(options, rng):
    with Server(options.ndb, cores=2, options=OPTIONS) as server:
        db, other, marks = Client(server.url()), Client(server.url()), Marks(rng)
        db.run("CREATE TABLE t (id int PRIMARY KEY, t text)", "CREATE TABLE u (id int)")

        def trial(word, begin, release, read=None):
            db.run(begin, f"INSERT INTO t VALUES (1, '{marks.text(word)}')")
            seen = read and other.run("BEGIN ISOLATION LEVEL REPEATABLE READ", read)
            db.run("DELETE FROM t")
            warnings = db.vacuum("t")
            check(word in warnings, f"no warning names the {word}: {warnings}")
            marks.check_present(server.data_dir)
            check(not read or other.run(read) == seen, "a snapshot has lost its rows")
            release()
            db.vacuum("t")
            marks.check_gone(server.data_dir, f"without the {word}")

        def remove_audit_rows():
            db.run("ALTER TABLE t RESET (audit)")
            db.run(f"REMOVE AUDIT ROWS BEFORE {db.value('CHECK AUDIT')}")

        def drop_stream():
            check(db.run("SELECT op FROM STREAM s") == [("insert",), ("delete",)], "the stream has lost events")
            db.run("DROP CHANGE STREAM s")

        backup = f"BACKUP TO '{server.folder}/backup'"
        trial("transaction", "SELECT", lambda: other.run("COMMIT"), read="SELECT * FROM t")
        trial("stream s", "CREATE CHANGE STREAM s ON t", drop_stream)
        trial("history", "ALTER TABLE t ADD SYSTEM VERSIONING", lambda: db.run("ALTER TABLE t DROP SYSTEM VERSIONING"))
        trial("audit log", "ALTER TABLE t SET (audit = true)", remove_audit_rows)
        trial("backup", backup, lambda: db.run(backup))
        db.run("INSERT INTO u VALUES (7)", backup)
        copy = f"{server.folder}/copy"
        subprocess.run([options.ndb, "restore", f"{server.folder}/backup", "--data-dir", copy], capture_output=True)
        with Server(options.ndb, copy, cores=1) as restored:
            db = Client(restored.url())
            check(db.run("SELECT * FROM u") == [(7,)], "a backup across VACUUM FULL has lost rows")
            check(db.run("CHECK AUDIT")[0][2] is None, "the chain of the audit log is broken")


def damage(options, rng):
    with Server(options.ndb, cores=1, options=OPTIONS) as server:
        db, marks = Client(server.url()), Marks(rng)

        def restart(spoiled=None, fault=""):
            """Flips a bit wherever the store has the bytes `spoiled`."""
            server.stop()
            for path in pathlib.Path(server.data_dir).glob("store/*") if spoiled else ():
                path.write_bytes(path.read_bytes().replace(spoiled, bytes([spoiled[0] ^ 1]) + spoiled[1:]))
            server.environment = {"NODEDB_TEST_FAULT": fault}
            server.start()
            return Client(server.url())

        def erase_after_restart(db, what):
            check("could not be loaded" in db.vacuum(), f"no warning names {what}")
            marks.check_present(server.data_dir)
            db = restart()
            check(not db.vacuum(), f"a restart does not free {what}")
            marks.check_gone(server.data_dir, f"without {what}")
            check(contents(db, ["whole"]) == before, "another table has changed")
            return db

        db.run("CREATE TABLE whole AS SELECT repeat('a', g * g * g) AS t FROM generate_series(1, 90, 8) g")
        before = contents(db, ["whole"])
        # Only the index has the word in lower case.
        db.run("CREATE TABLE t (t text) WITH (shards = 1)", "CREATE INDEX ON t USING fulltext (t)")
        db.run(f"INSERT INTO t VALUES ('QZXJKWVYP {marks.text('index')}')")
        db = restart(b"zxjkwvy")
        db.run("DROP TABLE t")
        db = erase_after_restart(db, "a rebuilt index")

        # Both the key index and the row from which it would be rebuilt are damaged.
        db.run("CREATE TABLE t (k text PRIMARY KEY, t text) WITH (shards = 1)")
        db.run(f"INSERT INTO t VALUES ('QZXJKWVYP', '{marks.text('row')}')")
        db.run(f"INSERT INTO t VALUES ('', repeat('a', 600000) || '{marks.text('large')}')")
        db = restart(b"ZXJKWVY")
        db.run("DROP TABLE t")
        db = erase_after_restart(db, "a table that could not be loaded")

        db.run("CREATE TABLE t (n int, t text) WITH (shards = 1)", "CREATE INDEX ON t (n)")
        db.run("INSERT INTO t VALUES (1, 'QZXJKWVYP')", f"INSERT INTO whole VALUES ('{marks.text('other')}')")
        db = restart(b"ZXJKWVY", "no_preload")
        db.run("DELETE FROM whole WHERE length(t) = 40", "VACUUM")
        check("set aside" in db.vacuum(), "no warning names the damaged table")
        marks.check_gone(server.data_dir, "beside a damaged table")


class Writer:
    """Changes the rows of one table, and knows what it holds."""

    def __init__(self, table, rows, rng):
        self.table, self.keys, self.rng = table, rows, random.Random(rng.random())
        self.rows, self.unsure = {f"{key:0200}": 0 for key in range(1, rows + 1)}, None

    def step(self, db):
        key, n = f"{self.rng.randint(1, self.keys):0200}", self.rng.choice([None, self.rng.randrange(20)])
        self.unsure = key, n
        put = f"INSERT INTO {self.table} (k, n, t) VALUES ('{key}', {n}, 'w{n}')"
        put += " ON CONFLICT (k) DO UPDATE SET n = excluded.n, t = excluded.t"
        db.run(f"DELETE FROM {self.table} WHERE k = '{key}'" if n is None else put)
        self.rows[key], self.unsure = n, None

    def read(self, db):
        n = self.rng.randrange(20)
        conditions = (f"n = {n}", f"text_match(t, 'w{n}')", f"n + 0 = {n}")
        [counts] = db.run("SELECT " + ", ".join(f"(SELECT count(*) FROM {self.table} WHERE {c})" for c in conditions))
        if len(set(counts)) > 1:
            check(False, f"the indexes of {self.table} and a scan count {counts}")

    def compare(self, db):
        found = dict(db.run(f"SELECT k, n FROM {self.table}"))
        if self.unsure and found.get(self.unsure[0]) == self.unsure[1]:
            self.rows.update([self.unsure])
        check(found == {key: n for key, n in self.rows.items() if n is not None}, f"{self.table} has wrong rows")
        check(not db.run(f"CHECK COLLECTION {self.table}"), f"{self.table} differs from its indexes")


@contextlib.contextmanager
def repeating(server, steps):
    """Repeats each step in a thread, until the block ends or the server is killed."""
    stop = threading.Event()

    def repeat(step, db):
        try:
            while not stop.wait(0.005):
                step(db)
        except psycopg.Error as error:
            check(error.sqlstate is None, f"beside VACUUM FULL: {error}")

    threads = [threading.Thread(target=repeat, args=(step, Client(server.url()))) for step in steps]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def crashes(options, rng):
    with Server(options.ndb, cores=2, options=OPTIONS, environment={"NODEDB_TEST_THRESHOLDS": "low"}) as server:
        db, marks, took_s = Client(server.url()), Marks(rng), 0.5
        writers = [Writer(engine, options.rows, rng) for engine in ("document_strict", "columnar")]
        names, series = [writer.table for writer in writers], f"FROM generate_series(1, {options.rows}) g"
        steps = [step for writer in writers for step in (writer.step, writer.read)]
        for name in names:
            db.run(f"CREATE TABLE {name} (k text PRIMARY KEY, n int, t text) WITH (engine = '{name}')")
            db.run(f"CREATE INDEX ON {name} (n)", f"CREATE INDEX ON {name} USING fulltext (t)")
            db.run(f"INSERT INTO {name} SELECT lpad(g::text, 200, '0'), 0, 'w0' {series}")
        for _ in range(options.kills):
            for name in names:
                key = f"lpad(g::text, 200, '0') || '{marks.text(f'key of {name}')}'"
                db.run(f"ALTER TABLE {name} ADD c text", f"UPDATE {name} SET c = '{marks.text(f'column of {name}')}'")
                db.run(f"INSERT INTO {name} SELECT {key}, -1, '{marks.text(name)}' {series}", "CHECKPOINT")
            # After the deletion, compaction may remove a mark by itself.
            marks.check_present(server.data_dir)
            for name in names:
                db.run(f"DELETE FROM {name} WHERE n = -1", f"ALTER TABLE {name} DROP c")
            with repeating(server, [*steps, Client.vacuum]):
                time.sleep(rng.uniform(0, 1.2 * took_s))
                server.kill()
            server.start(cores=rng.choice([1, 2, 4]))
            db = Client(server.url())
            for writer in writers:
                writer.compare(db)
            with repeating(server, steps):
                started = time.monotonic()
                # On a slow machine a statement can outlast the wait, which is reported.
                check(eventually(lambda db=db: not db.vacuum()), "short statements always retain values")
                took_s = time.monotonic() - started
            marks.check_gone(server.data_dir, "after a kill and VACUUM FULL beside writers")
        for writer in writers:
            writer.compare(db)
        # An open update holds a dropped value, which it has read from a row group.
        db.run("ALTER TABLE columnar ADD c text", "UPDATE columnar SET c = 'c'", "VACUUM FULL columnar")
        db.run("ALTER TABLE columnar DROP c", "BEGIN", "UPDATE columnar SET t = 'w' WHERE n = 0")
        check("transactions" in Client(server.url()).vacuum("columnar"), "a pending value is not reported")


def fill_with_file(folder):
    with contextlib.suppress(OSError), open(f"{folder}/filler", "ab", buffering=0) as file:
        while True:
            file.write(bytes(1 << 16))


def on_a_small_disk(megabytes, work):
    """Calls `work` with the folder of a new file system, or records a skip."""
    with tempfile.TemporaryDirectory() as folder:
        if subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs", folder]).returncode:
            with open(os.environ.get("NODEDB_TEST_SKIPS", "/dev/stdout"), "a") as skips:
                print("full_disk\tno file system can be mounted", file=skips)
            return
        try:
            work(folder)
        finally:
            subprocess.run(["umount", "-l", folder])


def free_by(options, folder, statements, restarts):
    """Fills the disk with rows, and the rest of it with a file that stays. Then frees it with these statements."""
    with Server(options.ndb, f"{folder}/data", cores=2, options=OPTIONS, is_started=False) as server:
        server.log = f"{folder}.log"
        server.start()
        db, rows, refusals = Client(server.url()), 0, 0
        db.run("CREATE TABLE t (id int PRIMARY KEY, t text)", "CREATE TABLE kept AS SELECT 1 AS n")
        db.run("CREATE TABLE past (n int PRIMARY KEY) WITH SYSTEM VERSIONING", "INSERT INTO past VALUES (1)")
        if "STREAM" in statements[0]:
            db.run("CREATE CHANGE STREAM s ON t")
        value = " || ".join(["gen_random_bytes(1000)"] * 4)
        db.run("CREATE EXTENSION pgcrypto", "ALTER TABLE t ADD b bytea", "CREATE INDEX ON t (t)")
        insert = f"INSERT INTO t SELECT g, {noise(1)}, {value} FROM generate_series({{0}}, {{0}} + 99) g"
        while refusals < 3:
            if db.fits(insert.format(rows)):
                rows, refusals = rows + 100, 0
            else:
                refusals += 1
                db.fits("CHECKPOINT")
        fill_with_file(folder)
        for _ in range(restarts):
            server.kill()
            fill_with_file(folder)
            server.start()
        db, what = Client(server.url()), f"{statements} after {restarts} restarts"
        check(db.value("SELECT count(*) FROM t") == rows, f"{what}: rows are lost")
        check(db.value("SELECT sum(bytes) FROM ndb_space") > 0, f"{what}: the view is empty")
        for statement in ["DELETE FROM past", "DELETE HISTORY FROM past", *statements]:
            check(db.fits(statement), f"{what}: {statement} is refused")
        db.run("CREATE TABLE IF NOT EXISTS t (id int PRIMARY KEY, t text, b bytea)")
        left = db.value("SELECT count(*) FROM t")
        for more in range(rows, rows + 500, 100):
            check(eventually(lambda more=more: db.fits(insert.format(more))), f"{what}: the disk stays full")
        server.restart()
        found = Client(server.url()).run("SELECT count(*), (SELECT n FROM kept) FROM t")
        check(found == [(left + 500, 1)], f"{what}: wrong rows after a restart")
        print(f"{what}: full at {rows} rows, and freed")
    os.remove(server.log)


def full(options, rng):
    ways = [
        ["DELETE FROM t WHERE id % 5 < 2", "VACUUM FULL"],
        ["TRUNCATE t"],
        ["DROP TABLE t", "VACUUM"],
        ["DELETE FROM t"],
        ["DELETE FROM t WHERE id % 4 > 0", "VACUUM"],
        ["DROP CHANGE STREAM s"],
    ]
    cases = [(way, restarts) for way in ways for restarts in (0, 1, 3)]
    for statements, restarts in rng.sample(cases, min(len(cases), options.kills)):
        on_a_small_disk(60, lambda folder: free_by(options, folder, statements, restarts))


def posts(server, path, body, headers):
    """Whether a request of eve succeeds."""
    login = {"Authorization": f"Basic {base64.b64encode(b'eve:').decode()}"}
    with contextlib.closing(http.client.HTTPConnection(server.http, timeout=HANG_S)) as connection:
        connection.request("POST", path, body, login | headers)
        reply = connection.getresponse()
        said = reply.read()
    check(reply.status == 200 or b"53100" in said, f"{path}: {said[:300]}")
    return reply.status == 200


def use_the_reserve(options, rng, folder):
    """Each kind of write that a full disk allows must be refused before it has taken the superuser's part of the reserve."""
    with Server(options.ndb, f"{folder}/data", cores=2, options=OPTIONS, is_started=False) as server:
        server.log = f"{folder}.log"
        server.start()
        db = Client(server.url())
        db.run("CREATE USER eve", "CREATE SCHEMA AUTHORIZATION eve", "CREATE TABLE kept AS SELECT 1 AS n")
        eve = Client(server.url(role="eve"))
        eve.run(
            "CREATE TABLE plain (n int PRIMARY KEY); CREATE SEQUENCE numbers; CREATE TABLE work (v text)",
            "CREATE TABLE synced (n int PRIMARY KEY, v text) WITH (sync = true)",
            "CREATE TABLE audited (n int PRIMARY KEY) WITH (audit = true)",
            # The stream retains all WAL.
            "CREATE CHANGE STREAM changes ON plain",
            "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS "
            "$$ BEGIN PERFORM pg_advisory_xact_lock_shared(1); RAISE 'refused'; END $$",
            "CREATE TRIGGER failing AFTER INSERT ON work FOR EACH ROW ASYNC EXECUTE FUNCTION fail()",
            "SELECT pg_advisory_lock(1)",
            "INSERT INTO work VALUES ('a')",
            "CREATE SCHEDULE often EVERY '1 second' AS SELECT 1",
        )

        def push(n):
            change = {"number": 1, "until": 2, "table": "eve.synced", "op": "insert", "key": {"n": 1}, "time_us": 1}
            body = {"replica": f"r{n}", "changes": [{**change, "set": {"v": rng.randbytes(50_000).hex()}}]}
            return posts(server, "/v1/sync/push", json.dumps(body), {"Content-Type": "application/json"})

        def store_reply(n):
            headers = {"Content-Type": "application/sql", "Idempotency-Key": f"key {n}"}
            return posts(server, "/v1/query", "DELETE FROM plain", headers)

        writes = {
            "definitions": lambda n: eve.fits(f"CREATE TABLE t{n} (n int)"),
            "stored replies": store_reply,
            "audit rows": lambda _: eve.fits("INSERT INTO audited VALUES (1); DELETE FROM audited"),
            "parts of a push": push,
            "sequences": lambda n: eve.fits(f"SELECT setval('numbers', {1000 * n + 1})"),
        }
        for name, write in writes.items():
            check(write(0), f"{name} are refused before the disk is full")
        fill_with_file(folder)
        db.fits("CHECKPOINT")
        check(eventually(lambda: not db.fits("INSERT INTO kept VALUES (2)")), "the disk is not full")
        for name, write in writes.items():
            check(not all(map(write, range(1, 300))), f"{name} have no limit")
        # Eve's allowance is used up now.
        runs = db.value("SELECT count(*) FROM ndb_schedule_runs")
        eve.run("SELECT pg_advisory_unlock_all()")
        # Five failures would make a dead letter. They take more than a second, in which the schedule is due.
        has_failed_often = lambda: db.value("SELECT failures > 6 FROM ndb_consumers WHERE name LIKE '%failing'")
        check(eventually(has_failed_often), "dead letters have no limit")
        check(db.value("SELECT count(*) FROM ndb_schedule_runs") <= runs + 1, "the runs of a schedule have no limit")
        for _ in range(8):
            eve.fits("VACUUM FULL plain")
        left = len(os.listdir(f"{server.data_dir}/reserve"))
        check(left > 3, f"{left} of the 8 files of the reserve are left")
        check(db.fits("DELETE FROM kept") and db.fits("DROP TABLE kept"), "a superuser cannot free the disk")
    os.remove(server.log)


def reserve(options, rng):
    on_a_small_disk(100, lambda folder: use_the_reserve(options, rng, folder))


def pace(options, _):
    # Each VACUUM FULL begins a WAL segment, and streams and backups retain the earlier ones.
    for word, holder in (("streams", "CREATE CHANGE STREAM s ON t"), ("backups", "BACKUP TO '{}/backup'")):
        with Server(options.ndb, cores=1, options=OPTIONS) as server:
            db = Client(server.url())
            db.run("CREATE TABLE t (id int PRIMARY KEY)", holder.format(server.folder), "CREATE TABLE own (n int)")
            # The runs of a superuser's login are not paced.
            db.run("CREATE ROLE eve; ALTER TABLE own OWNER TO eve; SET ROLE eve")
            check(all(word in db.vacuum("own") for _ in range(20)), f"not every run warns of {word}")
            segments = len(list(pathlib.Path(server.data_dir, "wal").glob("wal-*")))
            check(segments <= 12, f"{word} retain {segments} nearly empty segments")
    with Server(options.ndb, cores=1, options=OPTIONS) as server:
        db = Client(server.url())
        db.run(
            "CREATE USER eve; CREATE USER bob; CREATE TABLE t (n int); CREATE TABLE u (n int); ALTER TABLE t OWNER TO eve"
        )
        bob = Client(server.url(role="bob"))
        bob.run("CREATE TEMP TABLE own (n int)")
        is_skipped = lambda: bob.run("VACUUM own") or any("too often" in notice for notice in bob.notices)
        check(any(is_skipped() for _ in range(30)), "a role can repeat VACUUM at will")
        bob.run("SET statement_timeout = '1s'")
        with contextlib.suppress(psycopg.errors.QueryCanceled):
            bob.run(*["VACUUM FULL own"] * 30)
            check(False, "a role can repeat VACUUM FULL at will")
        # Each run of eve waits for her open transaction. She has only one place in the queue.
        reader, *others = (Client(server.url(role="eve")) for _ in range(9))
        reader.run("BEGIN ISOLATION LEVEL REPEATABLE READ", "TABLE t")
        for other in others:
            other.connection.pgconn.send_query(b"VACUUM FULL t")
        active = lambda: db.value("SELECT count(*) FROM pg_stat_activity WHERE usename = 'eve' AND state = 'active'")
        check(eventually(lambda: active() >= 6), "the runs do not wait")
        db.vacuum("u")
        check(active() > 1, "a superuser has waited for all sessions of one role")


def is_over_quota(work, *arguments):
    try:
        return "quota" in str(work(*arguments))
    except psycopg.errors.DiskFull as error:
        return "quota" in str(error)


def quota(options, rng):
    limit = 1 << 19
    with Server(options.ndb, cores=2, options=(*OPTIONS, "--resp-port", "0")) as server:
        db, keys = Client(server.url()), lambda *commands: Connection(server.address("resp")[1], 2).ask(commands)
        text = lambda: rng.randbytes(20_000).hex()
        rows = lambda n: f"SELECT g, '{rng.randbytes(1000).hex()}' AS t FROM generate_series({n}01, {n}20) g"
        db.run(
            "CREATE TABLE t (id int PRIMARY KEY, t text)",
            "CREATE TABLE u (id int UNIQUE, t text) WITH (engine = 'columnar')",
            "CREATE TABLE h (id int PRIMARY KEY, t text) WITH SYSTEM VERSIONING",
            "CREATE TOPIC news",
            "CREATE ROLE tenant",
            "CREATE DATABASE other OWNER tenant",
            f"ALTER DATABASE nodedb BUDGET (size = {limit})",
        )
        sql = lambda *texts: lambda n=0: db.run(*(own.format(n=n, text=text(), rows=rows(n)) for own in texts))
        cycle = sql("INSERT INTO t {rows}", "DELETE FROM t WHERE id > 1")
        check(not any(is_over_quota(cycle, 1) for _ in range(20)), "small writes on several cores count forever")
        db.run("BEGIN", "SAVEPOINT own")
        cycle = sql("INSERT INTO t {rows}", "ROLLBACK TO own")
        check(not any(is_over_quota(cycle, 1) for _ in range(40)), "rows that were rolled back to a savepoint count")
        db.run("ROLLBACK")
        # How to write, and how to delete.
        kinds = {
            "inserts": (
                sql("INSERT INTO t VALUES ({n}, '{text}')"),
                sql("DELETE FROM t WHERE id = 1", "DELETE FROM t"),
            ),
            "updates": (
                sql("INSERT INTO t VALUES ({n})", "UPDATE t SET t = '{text}' WHERE id = {n}"),
                sql("TRUNCATE t"),
            ),
            "columns": (sql("INSERT INTO u {rows}"), sql("DELETE FROM u WHERE id < 9", "TRUNCATE u")),
            "history": (sql("INSERT INTO h VALUES ({n}, '{text}')"), sql("DELETE FROM h", "DELETE HISTORY FROM h")),
            "topic": (sql("""PUBLISH TO news VALUE '"{text}"'"""), sql("DROP TOPIC news")),
            "uncommitted tables": (sql("BEGIN", "CREATE TABLE n{n} AS {rows}"), sql("ROLLBACK")),
            "uncommitted rows": (sql("BEGIN", "INSERT INTO t {rows}"), sql("ROLLBACK")),
            "Redis": (lambda n: keys(["HSET", "h", n, text()]), lambda: keys(["HDEL", "h", 1], ["DEL", "h"])),
        }
        other = Client(server.url("other"))
        for name, (write, delete) in kinds.items():
            accepted = next((n for n in range(60) if is_over_quota(write, n)), 60)
            used = other.value("SELECT used_bytes FROM ndb_database_budgets")
            check(2 < accepted < 60 and used < 1.3 * limit, f"{name}: {accepted} writes take {used} bytes")
            other.run("ALTER DATABASE nodedb BUDGET (size = 1)", "CREATE TABLE t AS SELECT 1", "DROP TABLE t")
            check(not is_over_quota(delete), f"{name}: a deletion is refused")
            other.run(f"ALTER DATABASE nodedb BUDGET (size = {limit})")
        check(any(is_over_quota(kinds["inserts"][0], n) for n in range(60)), "the quota is not reached")
        db.run("DELETE FROM t")
        check(not is_over_quota(kinds["inserts"][0], 1), "a deletion makes no room")
        db.run("ALTER DATABASE nodedb BUDGET (size = '3MB')", "INSERT INTO t SELECT generate_series(2, 100)")
        check(is_over_quota(db.run, "UPDATE t SET t = repeat('x', 100000)"), "a write of many requests passes")
        db.run("ALTER DATABASE nodedb BUDGET (size = '1kB')")
        server.restart()
        db = Client(server.url())
        for statement in "INSERT INTO t VALUES (0)", "CREATE INDEX ON t USING fulltext (t)", "CREATE INDEX ON t (id)":
            check(is_over_quota(db.run, statement), f"after a restart, {statement} works")
        db.run("ALTER DATABASE nodedb BUDGET DEFAULT", "INSERT INTO t VALUES (0)")
        with contextlib.suppress(psycopg.errors.InsufficientPrivilege):
            db.run("SET ROLE tenant", "ALTER DATABASE other BUDGET DEFAULT")
            check(False, "an owner can lift its quota")


def cluster(options, rng):
    with LocalCluster(options.ndb, 3, ("--cores", "1", *OPTIONS)) as nodes:
        url = f"postgres://nodedb@{nodes.nodes[0]['pg']}/nodedb"
        db, reader, marks = Client(url), Client(url), Marks(rng)
        db.run("CREATE TABLE t (id int PRIMARY KEY, t text UNIQUE, c text, large text)")
        db.run(f"INSERT INTO t VALUES (1, '{marks.text('row')}', '', '')")
        db.run(f"INSERT INTO t VALUES (2, '', '{marks.text('column')}', repeat('a', 600000))")
        marks.check_present(nodes.data_dir)
        db.run("ALTER TABLE t DROP c")
        reader.run("BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT id FROM t")
        db.run("DELETE FROM t WHERE id = 1")
        warnings = db.vacuum("t")
        check("other nodes" in warnings and "transactions" in warnings, f"a warning is missing: {warnings}")
        reader.run("COMMIT")
        eventually(lambda: not marks.found(nodes.data_dir))
        marks.check_gone(nodes.data_dir, "in a cluster")
        differences = db.run("INSERT INTO t VALUES (3)", "CHECK CLUSTER")
        check(not differences, f"the nodes differ: {differences}")


def main():
    all_parts = sizes, erasure, retention, damage, crashes, full, reserve, pace, quota, cluster
    parts = {part.__name__: part for part in all_parts}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--rows", type=int, default=5000, help="the rows of most tables")
    parser.add_argument("--kills", type=int, default=30, help="it also limits the number of full disks")
    parser.add_argument("parts", nargs="*", metavar="PART")
    options = parser.parse_args()
    for name in options.parts or parts:
        started = time.monotonic()
        parts[name](options, random.Random(options.seed))
        print(f"part {name}, seed {options.seed}: {time.monotonic() - started:.1f} s", flush=True)
    print(f"space: {sum(results)} passed {results.count(False)} failed")
    return not all(results)


if __name__ == "__main__":
    sys.exit(main())
