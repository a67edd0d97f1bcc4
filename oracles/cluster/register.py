"""A value that clients of every node append to and read, over SQL and RESP. Its history must be linearizable.

That is a serializable history in real time whose transactions have one operation each, so `anomalies.py` checks it.
"""

import contextlib
import itertools
import math
import time

import psycopg

from transactions.anomalies import SERIALIZABLE, Transaction, find

from .clients import FOLLOWER_READS, Resp, RespError, is_unknown

# After so many writes the clients go on with the next key, to keep values short.
WRITES_PER_KEY = 50
APPEND = """INSERT INTO redis.db0 (key, type, value) VALUES (%s, 'string', %s)
            ON CONFLICT (key) DO UPDATE SET value = db0.value || excluded.value"""


def values(text):
    return [int(value) for value in (text or "").split()]


class Register:
    name = "register"

    def __init__(self, cluster):
        self.cluster, self.values, self.key = cluster, itertools.count(), "0"
        self.transactions = []
        # When the newest acknowledged write was sent.
        self.written_at = 0

    def setup(self, connection, round_):
        # The first command creates the tables.
        try:
            with contextlib.closing(Resp(self.cluster.leader())) as resp:
                resp.ask("SET", "first", "")
        except RespError as error:
            raise ConnectionError(error) from None

    def start(self, clients):
        self.clients = clients
        for node in self.cluster.nodes:
            writing, reading = self.ways(node)[:2], self.ways(node)
            clients.add("register writes", self.write, 0.6, lambda rng, ways=writing: rng.choice(ways)())
            clients.add("register reads", self.read, 0.3, lambda rng, ways=reading: rng.choice(ways)())

    def ways(self, node):
        return [lambda: Resp(node), node.connect, lambda: node.connect(FOLLOWER_READS)]

    def begin(self, connection):
        is_resp = isinstance(connection, Resp)
        way = (
            f"RESP {connection.socket.getpeername()[0]}"
            if is_resp
            else f"SQL {connection.info.host} {connection.info.options}"
        )
        self.transactions.append(t := Transaction(f"{way} at {time.strftime('%H:%M:%S', time.gmtime())}"))
        return t

    def write(self, connection, _=None, key=None):
        t, value = self.begin(connection), next(self.values)
        if not key:
            key = self.key = str(value // WRITES_PER_KEY)
        sent = time.monotonic()
        t.write(key, value)
        t.statement(sent, math.inf)
        t.outcome = None
        try:
            if isinstance(connection, Resp):
                connection.ask("APPEND", key, f"{value} ")
            else:
                connection.execute(APPEND, (key.encode(), f"{value} ".encode()))
        except (psycopg.Error, RespError) as error:
            t.outcome = None if isinstance(error, psycopg.Error) and is_unknown(error) else False
            raise
        t.outcome, t.statements = True, [(sent, time.monotonic())]
        self.written_at = max(self.written_at, sent)

    def read(self, connection, _=None, key=None):
        t, key, sent = self.begin(connection), key or self.key, time.monotonic()
        if isinstance(connection, Resp):
            text = connection.ask("GET", key)
        else:
            row = connection.execute("SELECT value FROM redis.db0 WHERE key = %s", (key.encode(),)).fetchone()
            text = row and row[0]
        t.statement(sent, time.monotonic())
        t.read_list(key, values(text))
        t.outcome = True

    def prepare_reads(self, node):
        """Connects to a node now. The function that is returned writes through another node, and then sends a read on
        each connection without waiting. Its key is new, because reads of a key with a pending write would only wait."""
        connections, key = [], f"late {next(self.values)}"
        for way in self.ways(node):
            self.clients.attempt("late read", lambda: connections.append(way()))

        def write():
            with self.cluster.others(node)[-1].connect() as connection:
                self.write(connection, key=key)

        def read(connection):
            self.clients.attempt("late read", lambda: self.read(connection, key=key))
            connection.close()

        def send():
            self.clients.attempt("register writes", write)
            for connection in connections:
                self.clients.spawn("late read", lambda connection=connection: read(connection))

        return send

    def verify(self, connection):
        orders = {key.decode(): values(text) for key, text in connection.execute("SELECT key, value FROM redis.db0")}
        return find(SERIALIZABLE, self.transactions, orders)
