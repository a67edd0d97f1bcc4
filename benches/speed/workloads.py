"""The workloads of the guard. Their data and statements are those of the benchmarks, at a small scale.

A new workload is a subclass of `Workload` and an entry in `WORKLOADS`. A round should take 20 to 200 million
instructions: Valgrind runs about 30 million a second.
"""

import argparse
import collections
import contextlib
import functools
import io
import itertools
import pathlib
import random
import re
import tempfile

import numpy as np
import psycopg
import redis

import copy_postgres
import everyday
import graph
import hybrid
import peer_postgres
import tpcc
import tpch

# After one round that warms the caches. Background work only adds to a round, so the lowest counts are taken.
ROUNDS = 3


class Database:
    """The database that the function `load` fills. The benchmarks take it for a server."""

    name, user = "NodeDB", "nodedb"

    def __init__(self, server, load):
        self.server, self.database, self.port = server, load.__name__, server.address("pg")[1]

    def url(self):
        return self.server.url(self.database)

    def connect(self):
        return psycopg.connect(self.url(), autocommit=True)

    def create(self):
        with psycopg.connect(self.server.url(), autocommit=True) as connection:
            connection.execute(f"CREATE DATABASE {self.database}")


class Workload:
    """One client that sends the same work in each round.

    `load(database)` runs without Valgrind, and workloads with the same function share its database. A workload must not
    change what another reads, so that it gives the same answers when it runs alone.
    """

    name = unit = load = None

    def __init__(self, database):
        self.db = database.connect()

    def round(self, number):
        """Returns a list with the answer of each operation. The answers must be the same in every run."""
        raise NotImplementedError

    def outcome(self):
        """What the rounds have written. It is not counted."""
        return None

    def rows(self, sql, values=None):
        """The rows of a prepared query, which must find some."""
        if not (rows := self.db.execute(sql, values, prepare=True).fetchall()):
            raise SystemExit(f"{self.name}: no rows for {sql} with {values}")
        return rows


def copy(connection, command, data):
    """Returns the number of copied rows."""
    cursor = connection.cursor()
    with cursor.copy(command) as stream:
        stream.write(data)
    return cursor.rowcount


def with_parameters(sql):
    """Converts the variables of a pgbench script to parameters. Returns the statement and their names."""
    variable = r"(?<![:\w]):([a-z]+)\b"
    return re.sub(variable, "%s", sql), re.findall(variable, sql)


def keys(database):
    with database.connect() as connection:
        connection.execute(peer_postgres.SCHEMA)
        copy(connection, "COPY bench FROM STDIN", peer_postgres.lines(1, peer_postgres.ROWS))


class ReadByKey(Workload):
    name, unit, load = "read_by_key", "statement", keys

    def round(self, _):
        sql, _ = with_parameters(peer_postgres.SELECT.splitlines()[-1])
        return [self.rows(sql, [str(key)]) for key in random.Random(0).sample(range(1, peer_postgres.ROWS), 1000)]


class DurableInsert(Workload):
    name, unit, load = "durable_insert", "statement", keys

    def round(self, number):
        sql, _ = with_parameters(peer_postgres.INSERT.splitlines()[-1])
        new_keys = random.Random(number).sample(range(1 << 50), 400)
        return [self.db.execute(sql, [str(key)], prepare=True).rowcount for key in new_keys]

    def outcome(self):
        return self.rows("SELECT count(*), sum(id) FROM bench_insert")


SHOP = {"customers": 2000, "products": 1000}


def shop_to_read(database):
    everyday.load(database.url(), **SHOP)


def shop_to_write(database):
    everyday.load(database.url(), **SHOP)


class Everyday(Workload):
    """Each of the `scripts` of everyday.py, `repeats` times."""

    def round(self, number):
        # Statements as text get new literals in each round, so that no cache knows their text.
        r, answers = random.Random(0 if self.is_prepared else number), []
        for repeat, script in itertools.product(range(self.repeats), self.scripts.values()):
            values = {name: r.randint(1, most) for name, most in everyday.ranges(**SHOP).items()}
            values["n"] = 10**9 + number * self.repeats + repeat
            answers.append([self.send(sql, values) for sql in everyday.statements(script)])
        return answers

    def send(self, sql, values):
        sql, names = with_parameters(sql)
        # As pgbench does, it sends parameters without a type.
        texts = tuple(str(values[name]) for name in names)
        if self.is_prepared:
            cursor = self.db.execute(sql, texts, prepare=True)
        else:
            cursor = self.db.execute(sql % texts, prepare=False)
        return [tuple(map(str, row)) for row in cursor] if cursor.description else cursor.statusmessage


class EverydayReads(Everyday):
    name, unit, load = "everyday_reads", "statement", shop_to_read
    scripts, repeats, is_prepared = everyday.READS, 6, True


class EverydayText(Everyday):
    name, unit, load = "everyday_text", "statement", shop_to_read
    scripts, repeats, is_prepared = everyday.READS, 4, False


class EverydayWrites(Everyday):
    name, unit, load = "everyday_writes", "transaction", shop_to_write
    scripts, repeats, is_prepared = everyday.WRITES, 20, True

    def outcome(self):
        return self.rows("SELECT (SELECT count(*) FROM items), (SELECT sum(n) FROM counters), sum(attempts) FROM jobs")


WAREHOUSE = tpcc.Scale(warehouses=1, shrink=30)


def warehouse(database):
    tpcc.load(argparse.Namespace(foreign_keys=True), WAREHOUSE, database)


class TpcC(Workload):
    name, unit, load = "tpcc", "transaction", warehouse

    def __init__(self, database):
        super().__init__(database)
        self.terminal = tpcc.Terminal(tpcc.connect(database.url()), WAREHOUSE, 0)
        # 25 transactions in the shares of the mix.
        self.seeds = []
        for kind, percent in tpcc.Terminal.MIX.items():
            seeds = (seed for seed in itertools.count() if self.terminal.begin(seed) == kind)
            self.seeds += itertools.islice(seeds, round(percent / 4))

    def round(self, _):
        answers = [collections.Counter() for _ in self.seeds]
        for seed, counts in zip(self.seeds, answers):
            self.terminal.transact(seed, counts)
        return answers

    def outcome(self):
        sums = ["sum(d_next_o_id), sum(d_ytd) FROM district", "sum(c_balance) FROM customer", "count(*) FROM new_order"]
        return [self.rows(f"SELECT {text}") for text in sums]


def decision_support(database):
    with database.connect() as connection, tempfile.TemporaryDirectory() as folder:
        tpch.generate(0.015, folder)
        for table, columns in TpcH.TABLES.items():
            connection.execute(f"CREATE TABLE {table} ({columns}) WITH (engine = 'columnar')")
            data = pathlib.Path(folder, f"{table}.csv").read_bytes()
            copy(connection, f"COPY {table} FROM STDIN (FORMAT csv, HEADER true)", data)


class TpcH(Workload):
    """Queries 1, 3 and 6 of TPC-H: groups, joins and a filter. tpch.py takes all 22 from a suite that a clone lacks."""

    name, unit, load = "tpch", "query", decision_support
    TABLES = {
        "customer": """c_custkey int, c_name varchar(25), c_address varchar(40), c_nationkey int, c_phone char(15),
            c_acctbal numeric(15, 2), c_mktsegment char(10), c_comment varchar(117)""",
        "orders": """o_orderkey int, o_custkey int, o_orderstatus char(1), o_totalprice numeric(15, 2), o_orderdate date,
            o_orderpriority char(15), o_clerk char(15), o_shippriority int, o_comment varchar(79)""",
        "lineitem": """l_orderkey int, l_partkey int, l_suppkey int, l_linenumber int, l_quantity numeric(15, 2),
            l_extendedprice numeric(15, 2), l_discount numeric(15, 2), l_tax numeric(15, 2), l_returnflag char(1),
            l_linestatus char(1), l_shipdate date, l_commitdate date, l_receiptdate date, l_shipinstruct char(25),
            l_shipmode char(10), l_comment varchar(44)""",
    }
    PRICE = "l_extendedprice * (1 - l_discount)"
    QUERIES = [
        f"""SELECT l_returnflag, l_linestatus, sum(l_quantity), sum(l_extendedprice), sum({PRICE}),
            sum({PRICE} * (1 + l_tax)), avg(l_quantity), avg(l_extendedprice), avg(l_discount), count(*)
            FROM lineitem WHERE l_shipdate <= date '1998-09-02' GROUP BY 1, 2 ORDER BY 1, 2""",
        f"""SELECT l_orderkey, sum({PRICE}), o_orderdate, o_shippriority
            FROM customer JOIN orders ON o_custkey = c_custkey JOIN lineitem ON l_orderkey = o_orderkey
            WHERE c_mktsegment = 'BUILDING' AND o_orderdate < date '1995-03-15' AND l_shipdate > date '1995-03-15'
            GROUP BY 1, 3, 4 ORDER BY 2 DESC, 3 LIMIT 10""",
        """SELECT sum(l_extendedprice * l_discount) FROM lineitem WHERE l_shipdate >= date '1994-01-01'
            AND l_shipdate < date '1995-01-01' AND l_discount BETWEEN 0.05 AND 0.07 AND l_quantity < 24""",
    ]

    def round(self, _):
        return [self.rows(sql) for sql in self.QUERIES]


def readings(database):
    with database.connect() as connection:
        connection.execute("""CREATE TABLE readings (time timestamp NOT NULL, host text, usage float8)
            WITH (engine = 'timeseries', time_column = 'time')""")
        connection.execute("""INSERT INTO readings SELECT timestamp '2024-01-01' + n * interval '0.5 s',
            'host ' || n % 20, n * 37 % 101 FROM generate_series(0, 99999) n""")


class TimeSeries(Workload):
    name, unit, load = "time_series", "query", readings

    def round(self, _):
        sql = """SELECT time_bucket('10 minutes', time), host, count(*), max(usage) FROM readings
            WHERE time >= %s AND time < %s GROUP BY 1, 2 ORDER BY 1, 2"""
        return [self.rows(sql, [f"2024-01-01 {hour}:00", f"2024-01-01 {hour + 3}:00"]) for hour in (0, 3, 6, 9)]


def empty(_):
    """For the workloads that load their own data."""


class BulkLoad(Workload):
    """A COPY into an empty table. The work of a checkpoint after it would depend on the other workloads."""

    name, unit, load = "bulk_load", "row", empty

    def __init__(self, database):
        super().__init__(database)
        self.file = io.BytesIO()
        copy_postgres.write_text(self.file, copy_postgres.make_rows(20_000))
        for number in range(1 + ROUNDS):
            self.db.execute(copy_postgres.TABLE.replace(" load ", f" load{number} "))

    def round(self, number):
        return [True] * copy(self.db, f"COPY load{number} FROM STDIN", self.file.getvalue())

    def outcome(self):
        return self.rows("SELECT count(*), sum(number), max(letters) FROM load1")


@functools.cache
def packages():
    # It says that it uses the demo's extract, which is meant here.
    with contextlib.redirect_stderr(io.StringIO()):
        return hybrid.Data(None)


def items(database):
    system = hybrid.NodeDB(database)
    with system.db:
        system.db.execute(system.schema)
        # A shard searches vectors exactly if it has fewer than 2,048.
        system.append(system.db, packages().lines(0, 10_000))
        for index in [*hybrid.INDEXES, system.text_index]:
            system.db.execute(f"CREATE INDEX ON items USING {index}")


class Search(Workload):
    """The top ten of hybrid.py, by one ranking and under one filter, for `count` questions."""

    unit, load = "query", items

    def __init__(self, database):
        system, data = hybrid.NodeDB(database), packages()
        self.db, self.sql = system.db, system.statement(self.case, hybrid.DISTANCE)
        pairs, vectors = data.mixed(np.random.default_rng(2), self.count)
        summaries = (data.packages[first]["summary"].lower() for first, _ in pairs)
        words = (system.either.join(re.findall("[a-z]{4,}", text)[:3] or ["library"]) for text in summaries)
        self.questions = [{"vector": str(v.round(5).tolist()), "words": w} for v, w in zip(vectors, words)]

    def round(self, _):
        return [self.rows(self.sql, question) for question in self.questions]


class TextSearch(Search):
    name, case, count = "text_search", hybrid.Case("text", 100, 0, None), 60


class VectorSearch(Search):
    """The search is approximate, so its answer is whether it finds enough of the nearest rows."""

    name, case, count = "vector_search", hybrid.Case("vector", 100, 0, None), 20

    def __init__(self, database):
        super().__init__(database)
        self.db.execute("SET vector_recall = 1")
        self.exact = super().round(0)
        # By default the effort follows samples of the recall, which cost more than the searches of a round.
        self.db.execute("RESET vector_recall; SET hnsw.ef_search = 40")

    def round(self, number):
        if (recall := hybrid.recall(answers := super().round(number), self.exact)) < 0.9:
            raise SystemExit(f"{self.name}: the recall is only {recall:.2f}")
        return [len(rows) for rows in answers]


class HybridSearch(Search):
    """The fusion of both rankings, under a spatial and an ordered index. So few rows are ranked exactly."""

    name, case, count = "hybrid_search", hybrid.Case("fusion", 1, 2, "tenant"), 10


VERTICES = 5000


def links(database):
    _, edges = graph.draw_edges(10 * VERTICES, np.random.default_rng(1))
    with graph.load_tables(database, "bigint", range(VERTICES), edges) as connection:
        connection.execute(graph.PROPERTY_GRAPH)


class GraphHop(Workload):
    name, unit, load = "graph_hop", "query", links

    def round(self, _):
        sql = graph.NEIGHBOURS.replace("HOPS", "1")
        return [self.rows(sql, {"start": start}) for start in random.Random(0).sample(range(VERTICES), 200)]


class RedisCommands(Workload):
    """The commands of peer_redis.py, with durable writes."""

    name, unit, load = "redis", "command", empty

    def __init__(self, database):
        self.client = redis.Redis(*database.server.address("resp"), protocol=2, socket_timeout=None)

    def round(self, number):
        answers, value = [], "v" * 64
        for key in (f"{number}:{n}" for n in range(40)):
            commands = [f"SET {key} {value}", f"GET {key}", "INCR counter", f"LPUSH list {value}"]
            commands += [f"HSET hash {key} {value}", f"SADD set {key}", f"ZADD sorted 0 {key}"]
            answers += [self.client.execute_command(*command.split()) for command in commands]
        return answers


WORKLOADS = [
    ReadByKey,
    DurableInsert,
    EverydayReads,
    EverydayText,
    EverydayWrites,
    TpcC,
    TpcH,
    TimeSeries,
    BulkLoad,
    VectorSearch,
    TextSearch,
    HybridSearch,
    GraphHop,
    RedisCommands,
]
