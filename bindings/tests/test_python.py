"""The Python package, with embedded nodes and with a server."""

import contextlib
import copy
import datetime as dt
import math
import os
import signal
import subprocess
import sys
import threading
import time
import unittest
import uuid
import warnings
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path

import numpy
import pandas
import pyarrow
import pyarrow.parquet

import nodedb
from support import HERE, folder, serve

QUESTION = """
    SELECT name FROM packages
    WHERE tenant_id = %(tenant)s AND text_match(packages, %(words)s)
      AND ST_DWithin(location, ST_Point(%(x)s, %(y)s), 1500000)
    ORDER BY embedding <=> %(like)s LIMIT 10"""

VALUES = [
    ("bool", True),
    ("smallint", -3),
    ("bigint", -(2**63)),
    ("real", 0.5),
    ("float8", 2.0),
    ("float8", -math.inf),
    ("numeric", Decimal("1.50")),
    ("numeric", Decimal(10**50)),
    ("numeric(6,2)", Decimal("-12.30")),
    ("text", "é \"'%s\n😀"),
    ("text", ""),
    ("bytea", b"\0\xff"),
    ("uuid", uuid.UUID(int=7)),
    ("date", dt.date(2024, 2, 29)),
    ("timestamp", dt.datetime(2024, 2, 29, 1, 2, 3, 450000)),
    ("timestamptz", dt.datetime(2024, 2, 29, 1, 2, 3, tzinfo=dt.timezone(dt.timedelta(hours=2)))),
    ("time", dt.time(1, 2, 3, 4)),
    ("interval", dt.timedelta(-2, 5, 7)),
    ("jsonb", {"a": [1, None, "x"]}),
    ("vector(2)", [1.0, 0.5]),
    ("int[]", [[1, None], [3, 4]]),
    ("text[]", ["a,b", None, "NULL", '"']),
    ("float8[]", [1.0, math.inf]),
    ("date[]", [dt.date(2000, 1, 1)]),
    ("bytea[]", [b"\1"]),
    ("int[]", []),
]


def python(program: str, *arguments: object) -> subprocess.Popen:
    command = [sys.executable, "-c", "import nodedb, os, sys\n" + program, *map(str, arguments)]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True)


class Embedded(unittest.TestCase):
    @staticmethod
    def locate():
        return folder() / "data"

    @classmethod
    def setUpClass(cls):
        cls.location = cls.locate()
        cls.db = cls.enterClassContext(nodedb.connect(cls.location, autocommit=True))
        for statement in (HERE / "packages.sql").read_text().splitlines():
            cls.db.execute(statement)

    def setUp(self):
        self.db.execute("DROP TABLE IF EXISTS t").execute("CREATE TABLE t (id INT PRIMARY KEY, n INT)")

    def one(self, sql, parameters=None):
        return self.db.execute(sql, parameters).fetchone()[0]

    def wait_for(self, text):
        sql = "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query = %s"
        with nodedb.connect(self.location, autocommit=True) as other:
            while other.execute(sql, [text]).fetchone() == (0,):
                pass

    def test_the_question(self):
        words = "(memory OR performance) AND (debug* OR profil* OR analy*)"
        rows = self.db.execute(
            QUESTION, {"tenant": 42, "words": words, "x": 13.4, "y": 52.5, "like": numpy.array([1, 0])}
        )
        self.assertEqual(list(rows), [("valgrind",), ("heaptrack",), ("sysprof",)])

    def test_values_come_back_as_they_were(self):
        for of, value in VALUES:
            with self.subTest(of):
                back, null = self.db.execute(f"SELECT %s::{of}, %s::{of}", [value, None]).fetchone()
                self.assertEqual((back, type(back), null), (value, type(value), None))
        plain = (1, 2**40, 1.5, "a", True, Decimal("0.1"), dt.date(2000, 1, 1))
        self.assertEqual(self.db.execute("SELECT %s, %s, %s, %s, %s, %s, %s", plain).fetchone(), plain)
        self.assertEqual(self.one("SELECT count(*) FROM packages WHERE id > %s AND id = ANY(%s)", [1.5, [1, 2, 3]]), 2)
        self.assertEqual(self.one("SELECT %s::jsonb", [nodedb.Json("x")]), "x")
        self.assertEqual(self.one("SELECT %s::numeric[]", [[2**70 + 1]]), [2**70 + 1])
        for text in ["1 year 2 mons", "-1 mons +3 days", "25:00:00", "-00:00:01", "2 days"]:
            interval = copy.deepcopy(self.one("SELECT %s::interval", [text]))
            self.assertEqual(self.one("SELECT %s::text", [interval]), text)
            self.assertEqual(self.one("SELECT %s", [2 * interval]), 2 * interval)
        self.assertEqual(self.one("SELECT %s::numeric[]", [[Decimal(2**70)]]), [2**70])
        self.assertRaises(nodedb.DataError, self.one, "SELECT 'infinity'::date")
        self.assertRaises(nodedb.DataError, self.one, "SELECT %s", ["a\0"])

    def test_cursors(self):
        cursor = self.db.executemany("INSERT INTO t VALUES (%s, 0)", [[i] for i in range(5)])
        self.assertEqual((cursor.rowcount, cursor.description), (5, None))
        self.assertRaises(nodedb.ProgrammingError, cursor.fetchone)
        cursor.execute("SELECT id, '100%%' AS share FROM t WHERE id >= %s ORDER BY id", [0])
        self.assertEqual(
            [column[:2] for column in cursor.description], [("id", nodedb.NUMBER), ("share", nodedb.STRING)]
        )
        self.assertEqual(self.one("SELECT '100%'"), "100%")
        self.assertEqual(
            (cursor.fetchone(), len(cursor.fetchmany(3)), cursor.fetchall()), ((0, "100%"), 3, [(4, "100%")])
        )
        self.assertEqual(len(cursor.execute("SELECT * FROM t WHERE false").description), 2)
        self.assertEqual(cursor.execute("DROP TABLE IF EXISTS absent").notices[0]["level"], "NOTICE")
        for sql, parameters in [("SELECT %s", []), ("SELECT %d", [1]), ("SELECT %(a)s", {}), ("SELECT %s", [object()])]:
            self.assertRaises(nodedb.ProgrammingError, cursor.execute, sql, parameters)
        with self.assertRaises(nodedb.IntegrityError) as raised:
            cursor.execute("INSERT INTO t VALUES (1, 1)")
        self.assertEqual((raised.exception.sqlstate, raised.exception.constraint), ("23505", "t_pkey"))

    def test_streams(self):
        with self.db.cursor(stream=True) as cursor:
            self.assertEqual(cursor.execute("SELECT * FROM generate_series(1, 100000000000)").fetchone(), (1,))
            self.assertRaises(nodedb.OperationalError, self.one, "SELECT 1")
        cursor = self.db.cursor(stream=True).execute("SELECT 1 / (20000 - x) FROM generate_series(1, 20000) g (x)")
        self.assertRaisesRegex(OSError, "22012", pyarrow.RecordBatchReader.from_stream(cursor).read_all)
        self.assertRaisesRegex(OSError, "0A000", lambda: pyarrow.table(self.db.execute("SELECT ARRAY[[1], [2]]")))
        # A stream that nobody has taken is cancelled too.
        self.db.cursor(stream=True).execute("SELECT * FROM generate_series(1, 100000000000)").__arrow_c_stream__()
        self.assertEqual(self.one("SELECT 1"), 1)

    def test_transactions(self):
        with nodedb.connect(self.location) as other:
            other.execute("INSERT INTO t VALUES (1, 0)")
            self.assertEqual(self.one("SELECT count(*) FROM t"), 0)
            other.rollback()
            other.execute("INSERT INTO t VALUES (2, 0)").execute("COMMIT").execute("INSERT INTO t VALUES (3, 0)")
            self.assertRaises(nodedb.DataError, other.execute, "SELECT 1 / 0")
            self.assertRaises(nodedb.InternalError, other.commit)
            other.execute("INSERT INTO t VALUES (4, 0)")
        self.assertRaises(nodedb.InterfaceError, other.execute, "SELECT 1")
        with self.db.transaction():
            self.db.execute("INSERT INTO t VALUES (5, 0)")
            with self.assertRaises(nodedb.IntegrityError), self.db.transaction():
                self.db.execute("INSERT INTO t VALUES (6, 0)").execute("INSERT INTO t VALUES (5, 0)")
        self.assertEqual(self.one("SELECT array_agg(id ORDER BY id) FROM t"), [2, 4, 5])

    def test_native_requests(self):
        self.assertEqual(self.db.put("t", [{"id": 1, "n": 1}, {"n": 4, "id": 2}]), 2)
        self.assertEqual(self.db.get("t", [2], ["n"]).fetchall(), [(4,)])
        search = {"from": "t", "where": ["and", [">", "n", "$1"], ["not", ["is null", "n"]]], "count": True}
        self.assertEqual(self.db.search(search, [1]).fetchall(), [(1,)])
        self.assertRaises(nodedb.DataError, self.db.search, search, [1.5])
        self.assertRaisesRegex(nodedb.OperationalError, "too many values", self.db.delete, "t", range(65536))
        self.assertEqual(self.db.delete("t", [1, 9]), 1)

    def test_arrow_and_pandas(self):
        for of, value in VALUES:
            if of not in ("numeric", "time", "interval", "jsonb", "int[]", "uuid"):
                with self.subTest(of):
                    sql = f"SELECT CASE WHEN x <> 2 THEN %s::{of} END FROM generate_series(1, 4) g (x) ORDER BY x OFFSET 1"
                    table = self.db.execute(sql, [value]).fetch_arrow_table()
                    table.validate(full=True)
                    self.assertEqual(table[0].to_pylist(), [None, value, value])
        table = pyarrow.table(
            self.db.execute("SELECT *, gen_random_uuid(), interval '1 day', 1.5::numeric AS n FROM packages")
        )
        self.assertEqual(table.schema.field("n").metadata[b"nodedb.sql_type"], b"numeric")
        frame = pandas.DataFrame({"id": [1, 2], "n": pandas.array([5, None], dtype="Int32")})
        self.db.executemany("INSERT INTO t VALUES (%s, %s)", frame.itertuples(index=False))
        self.assertEqual(self.db.execute("SELECT * FROM t").fetch_df()["n"].sum(), 5)
        self.assertEqual(self.db.execute("VALUES (9007199254740993), (NULL)").fetch_df().iloc[0, 0], 2**53 + 1)
        with warnings.catch_warnings(action="ignore"):
            self.assertEqual(len(pandas.read_sql("SELECT * FROM t WHERE id > %s", self.db, params=[1])), 1)

    def test_files(self):
        at = folder()
        (at / "a-1.csv").write_text("id,n\n1,10\n")
        (at / "a-2.csv").write_text("n,id\n20,2\n")
        (at / "b.ndjson").write_text('{"id": 2, "name": "two"}\n')
        pyarrow.parquet.write_table(pyarrow.table({"id": [3, 4], "n": [30, 40]}), at / "c.parquet")

        self.assertEqual(list(self.db.execute(f"SELECT id, n FROM '{at}/a-*.csv' ORDER BY id")), [(1, 10), (2, 20)])
        self.assertEqual(self.one(f"SELECT n FROM '{at}/c.parquet' WHERE id > %s", [3]), 40)
        self.db.execute(f"CREATE TABLE named AS SELECT * FROM '{at}/b.ndjson'")
        self.assertEqual(self.one("SELECT name FROM named"), "two")

        self.db.execute(f"COPY t FROM '{at}/c.parquet'")
        self.assertEqual(self.db.execute(f"COPY (SELECT * FROM t ORDER BY id) TO '{at}/d.parquet'").rowcount, 2)
        self.assertEqual(pyarrow.parquet.read_table(at / "d.parquet").to_pydict(), {"id": [3, 4], "n": [30, 40]})

    def test_only_a_superuser_uses_files(self):
        at = folder()
        (at / "a.csv").write_text("id\n1\n")
        self.db.execute(f"COPY t TO '{at}/b.parquet'")
        self.db.execute("CREATE ROLE low").execute("GRANT ALL ON t TO low")
        with nodedb.connect(self.location, autocommit=True) as low:
            low.execute("SET ROLE low")
            for sql in [
                f"SELECT * FROM '{at}/a.csv'",
                f"SELECT * FROM '{at}/b.parquet'",
                f"SELECT * FROM '{at}/missing.csv'",
                f"COPY t FROM '{at}/b.parquet'",
                f"COPY t TO '{at}/c.parquet'",
            ]:
                with self.subTest(sql):
                    self.assertRaisesRegex(nodedb.ProgrammingError, "must be superuser", low.execute, sql)
        self.assertEqual(sorted(os.listdir(at)), ["a.csv", "b.parquet"])

    def test_a_live_query_has_the_role_of_its_connection(self) -> None:
        self.db.execute("CREATE ROLE watcher").execute("GRANT SELECT ON t TO watcher")
        self.db.execute("INSERT INTO t VALUES (1, 10), (2, 20)")
        self.db.execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY").execute("CREATE POLICY first ON t USING (id = 1)")
        with nodedb.connect(self.location, autocommit=True) as db:
            for sql, rows in [("SET ROLE watcher", [(1,)]), ("RESET ROLE", [(1,), (2,)])]:
                db.execute(sql)
                with db.live("LIVE SELECT id FROM t ORDER BY id") as live:
                    self.assertEqual(next(live).rows, rows)

    def test_live_queries(self):
        self.db.execute("INSERT INTO t VALUES (1, 10), (2, 20)")
        with self.db.live("LIVE SELECT id, n FROM t WHERE n < %s ORDER BY n", [100]) as live:
            self.assertEqual((next(live).rows, live.next(timeout=0)), ([(1, 10), (2, 20)], None))
            for sql, rows in [
                ("INSERT INTO t VALUES (3, 15)", [(1, 10), (3, 15), (2, 20)]),
                ("UPDATE t SET n = 1 WHERE id = 2", [(2, 1), (1, 10), (3, 15)]),
                ("UPDATE t SET n = 500 WHERE id = 1", [(2, 1), (3, 15)]),
            ]:
                self.db.execute(sql)
                update = next(live)
                self.assertEqual(update.rows, rows)
            self.assertEqual([(change.kind, change.row) for change in update.changes], [("leave", (1, 10))])
            threading.Thread(target=live.close).start()
            self.assertEqual(list(live), [])
        live = self.db.live("LIVE SELECT id FROM t")
        self.db.execute("DROP TABLE t")
        self.assertRaises(nodedb.ProgrammingError, list, live)

    def test_threads(self):
        self.db.execute("INSERT INTO t VALUES (1, 0)")

        def add(_):
            with nodedb.connect(self.location) as own:
                own.execute("UPDATE t SET n = n + 1")
            self.db.execute("UPDATE t SET n = n + 1")

        with ThreadPoolExecutor(6) as pool:
            list(pool.map(add, range(24)))
        self.assertEqual(self.one("SELECT n FROM t"), 48)

    def test_an_interrupt_at_any_moment_leaves_no_transaction(self):
        self.addCleanup(signal.signal, signal.SIGALRM, signal.signal(signal.SIGALRM, signal.default_int_handler))
        for delay_us in range(10, 3000, 30):
            # Python discards an interrupt that arrives in a finalizer, so there may be none.
            with contextlib.suppress(KeyboardInterrupt):
                signal.setitimer(signal.ITIMER_REAL, delay_us / 1e6)
                with self.db.transaction():
                    self.db.execute("SELECT 1")
                signal.setitimer(signal.ITIMER_REAL, 0)
                time.sleep(0.001)
            self.assertFalse(self.db.in_transaction, delay_us)

    def test_cancel_and_interrupt(self):
        def interrupt():
            os.kill(os.getpid(), signal.SIGINT)

        # A shell starts a background job with SIGINT ignored.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        for sql, stop, error in [
            ("SELECT pg_sleep(3600)", self.db.cancel, nodedb.QueryCanceled),
            ("SELECT pg_sleep(3601)", interrupt, KeyboardInterrupt),
        ]:
            threading.Thread(target=lambda: (self.wait_for(sql), stop())).start()
            self.assertRaises(error, self.db.execute, sql)
            self.assertEqual(self.one("SELECT 1"), 1)


class Remote(Embedded):
    @staticmethod
    def locate():
        return serve()[1]


class Processes(unittest.TestCase):
    def test_what_was_acknowledged_survives_a_kill(self):
        data = folder() / "data"
        writer = """
db = nodedb.connect(sys.argv[1], autocommit=True)
db.execute("CREATE TABLE t (id INT PRIMARY KEY)")
unfinished = nodedb.connect(sys.argv[1])
unfinished.execute("INSERT INTO t VALUES (-1)")
for id in range(10**9):
    db.put("t", [{"id": id}])
    print(id, flush=True)"""
        with python(writer, data) as process:
            try:
                told = [process.stdout.readline() for _ in range(30)]
                self.assertRaisesRegex(nodedb.OperationalError, f"open in process {process.pid}", nodedb.connect, data)
                self.assertEqual(data.stat().st_mode & 0o777, 0o700)
                self.assertFalse(sockets(process.pid) & listening())
            finally:
                process.kill()
            told += process.stdout.readlines()
        with nodedb.connect(data) as db:
            ids = [id for (id,) in db.execute("SELECT id FROM t ORDER BY id")]
        self.assertEqual(ids[: len(told)], list(range(len(told))))

    def test_fork(self):
        program = """
def in_child(work):
    if os.fork() == 0:
        try:
            print(work(), flush=True)
        except nodedb.Error as error:
            print(error.sqlstate, flush=True)
        sys.exit()
    os.wait()

db = nodedb.connect(sys.argv[1])
in_child(lambda: db.execute("SELECT 1"))
in_child(lambda: nodedb.connect(sys.argv[1]))
print(db.execute("SELECT 1").fetchone(), flush=True)
read, write = os.pipe()
if os.fork() == 0:
    os.read(read, 1)
    sys.exit()
db.close()
nodedb.connect(sys.argv[1]).close()
os.write(write, b".")
os.wait()
in_child(lambda: nodedb.connect(sys.argv[1]).execute("SELECT 2").fetchone())"""
        with python(program, folder() / "data") as process:
            self.assertEqual(process.stdout.read().split(), ["55000", "55000", "(1,)", "(2,)"])

    def test_a_bucket_after_a_fork(self):
        program = """
import socket
refusing = socket.socket()
refusing.bind(("127.0.0.1", 0))
endpoint = f"http://127.0.0.1:{refusing.getsockname()[1]}"
os.environ.update(AWS_ENDPOINT_URL=endpoint, AWS_ACCESS_KEY_ID="id", AWS_SECRET_ACCESS_KEY="key", AWS_MAX_ATTEMPTS="1")

def read():
    with nodedb.connect(sys.argv[1], autocommit=True) as db:
        try:
            db.execute("SELECT * FROM 's3://bucket/a.csv'")
        except nodedb.Error as error:
            print(error.sqlstate, flush=True)

read()
if os.fork() == 0:
    read()
    sys.exit()
os.wait()"""
        with python(program, folder() / "data") as process:
            self.assertEqual(process.stdout.read().split(), ["58030", "55000"])

    def test_a_panic_is_an_error(self):
        program = """
os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
os.environ["NODEDB_TEST_FAULT"] = "panic_in_connect"
try:
    nodedb.connect(sys.argv[1])
except nodedb.InternalError as error:
    print(error.sqlstate)"""
        with python(program, folder() / "data") as process:
            self.assertEqual(process.stdout.read(), "XX000\n")

    def test_in_memory(self):
        with nodedb.connect(":memory:", autocommit=True) as db, nodedb.connect(":memory:", cores=1) as other:
            db.execute("CREATE TABLE t (id INT PRIMARY KEY)").execute("INSERT INTO t VALUES (1)")
            with db.live("LIVE SELECT id FROM t") as live:
                self.assertEqual(next(live).rows, [(1,)])
            self.assertEqual(other.execute("SELECT to_regclass('t')").fetchone(), (None,))

    def test_options_and_limits(self):
        data = folder() / "data"
        self.assertRaisesRegex(nodedb.DataError, "unknown option", nodedb.connect, data, pg_port=1)
        self.assertRaises(nodedb.ProgrammingError, nodedb.connect, "host=127.0.0.1 password=x")
        self.assertRaises(nodedb.NotSupportedError, nodedb.connect, "")
        with nodedb.connect(data, autocommit=True, memory="256MB", cores=1) as db:
            self.assertRaises(nodedb.OperationalError, nodedb.connect, data, cores=2)
            db.execute("CREATE DATABASE other")
            with nodedb.connect(data, database="other") as other:
                self.assertEqual(other.execute("SELECT current_database()").fetchone(), ("other",))
            self.assertRaises(nodedb.OperationalError, db.execute, "SELECT length(repeat('x', 120000000) || 'y')")

    def test_an_encrypted_directory(self):
        data, mark = folder() / "data", "q7Zk2Xw9Lp4Vb8Nc1Hs6"
        for wrong in None, "", b"open sesame":
            self.assertRaises(TypeError, nodedb.connect, data, passphrase=wrong)
            self.assertRaises(TypeError, nodedb.connect, data, key_file=wrong)
        self.assertFalse(data.exists())
        with nodedb.connect(data, autocommit=True, passphrase="open sesame") as db:
            db.execute(f"CREATE TABLE t AS SELECT '{mark}' AS word")
        files = [path for path in data.rglob("*") if path.is_file() and path.parent.name != "reserve"]
        self.assertFalse([path for path in files if mark.encode() in path.read_bytes()])
        for options, sqlstate in [({}, "28000"), ({"passphrase": "open barley"}, "28P01")]:
            with self.assertRaises(nodedb.Error) as raised:
                nodedb.connect(data, **options)
            self.assertEqual(raised.exception.sqlstate, sqlstate)
        with nodedb.connect(data, passphrase="open sesame") as db:
            self.assertEqual(db.execute("SELECT word FROM t").fetchone(), (mark,))
            nodedb.connect(data, passphrase="open sesame").close()
            with self.assertRaises(nodedb.Error) as raised:
                nodedb.connect(data, passphrase="open barley")
            self.assertEqual(raised.exception.sqlstate, "28P01")

    def test_a_directory_that_is_renamed_while_it_is_open(self):
        data = folder() / "data"
        with nodedb.connect(data):
            moved = data.rename(data.with_name("moved"))
            self.assertRaisesRegex(nodedb.OperationalError, "renamed", nodedb.connect, data)
            moved.rename(data)

    def test_a_lost_server(self):
        server, url, _ = serve()
        self.assertRaises(nodedb.OperationalError, nodedb.connect, url + "/absent")
        with self.assertRaises(nodedb.OperationalError), nodedb.connect(url) as db:
            db.execute("SELECT 1")
            server.kill()


def sockets(pid: int) -> set[str]:
    found = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        try:
            found.add(os.readlink(descriptor))
        except FileNotFoundError:
            pass
    return found


def listening() -> set[str]:
    """All TCP sockets of the machine, and the Unix sockets that have a name."""
    tables = {name: Path("/proc/net", name) for name in ["tcp", "tcp6", "unix"]}
    rows = {
        name: [line.split() for line in path.read_text().splitlines()[1:]]
        for name, path in tables.items()
        if path.exists()
    }
    inodes = [row[9] for row in rows["tcp"] + rows.get("tcp6", [])] + [row[6] for row in rows["unix"] if len(row) > 7]
    return {f"socket:[{inode}]" for inode in inodes}
