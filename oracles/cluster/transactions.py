"""The lists, registers and accounts of `histories.py` at one isolation level, with readers on followers.

A reader with `follower_reads = on` is part of the history, so a stale read or a long fork is a circle. A reader with
`follower_reads = stale` only audits the accounts.
"""

import itertools
import math
import random
import time

import psycopg

from transactions import histories
from transactions.anomalies import Transaction, find
from transactions.histories import ACCOUNTS, BALANCE, CHANGES, REGISTERS, SCHEMA, Gone

from .clients import FOLLOWER_READS, is_unknown

# Half of a pair of changes was left by an interruption.
LEFT_OVER = ("42P07", "42P01", "42701", "42703", "42710", "42704")


class Client(histories.Client):
    """Runs one transaction at a time on the connection that it is given. Its thread is not used."""

    def __init__(self, history, clients):
        self.history, self.level, self.clients = history, history.level, clients
        self.number, self.done = f"{history.schema}.{len(history.clients)}", []
        history.clients.append(self)

    def ask(self, text, *parameters):
        sent = time.monotonic()
        try:
            cursor = self.connection.execute(text, parameters or None)
            rows = cursor.fetchall() if cursor.description else cursor.rowcount
        except psycopg.Error as error:
            self.clients.judge(f"{self.number}: {text}", error, histories.EXPECTED)
            if is_unknown(error):
                raise Gone from None
            self.t.statement(sent, time.monotonic())
            raise
        self.t.statement(sent, time.monotonic())
        return rows

    def connection_do(self, text):
        try:
            self.connection.execute(text)
        except psycopg.Error as error:
            self.clients.judge(f"{self.number}: {text}", error)
            raise Gone from None

    def write(self, connection, rng):
        self.connection, self.r = connection, rng
        try:
            self.transaction()
        except Gone:
            if self.t.outcome is None:
                # The next leader may commit it after the connection has closed.
                self.t.statements[-1] = (self.t.statements[-1][0], math.inf)
            raise ConnectionError from None

    def look(self, connection, rng, is_stale=False):
        self.connection, self.r = connection, rng
        self.t = Transaction(f"{self.number}.{len(self.done)} with follower_reads at {connection.info.host}")
        self.done.append(self.t)
        try:
            self.connection_do(f"BEGIN ISOLATION LEVEL {self.level}")
            for _ in range(rng.randint(1, 3)):
                self.audit() if is_stale or rng.random() < 0.15 else self.read()
            self.connection_do("COMMIT")
        except (Gone, psycopg.Error):
            raise ConnectionError from None


class History(histories.History):
    """Each round has new tables in a schema of their own, because lists only grow."""

    def __init__(self, level):
        self.level, self.name = level, level.lower()
        self.schema = self.name.replace(" ", "_")

    def setup(self, connection, round_):
        self.values, self.replaced, self.clients = itertools.count(1000), {}, []
        connection.execute(f"DROP SCHEMA IF EXISTS {self.schema} CASCADE")
        connection.execute(f"CREATE SCHEMA {self.schema}")
        connection.execute(f"SET search_path = {self.schema}")
        connection.execute(SCHEMA)
        connection.execute(f"INSERT INTO registers SELECT g, g, NULL, NULL FROM generate_series(1, {len(REGISTERS)}) g")
        connection.execute(f"INSERT INTO accounts SELECT g, {BALANCE} FROM generate_series(1, {len(ACCOUNTS)}) g")
        connection.execute("INSERT INTO moves SELECT id, id, balance FROM accounts")

    def start(self, clients):
        def connect(options=""):
            def to_any_node(rng):
                connection = rng.choice(clients.cluster.nodes).connect(f"{options} -c search_path={self.schema}")
                connection.execute(f"SET default_transaction_isolation = '{self.name}'")
                return connection

            return to_any_node

        def change(connection, rng):
            at = rng.randrange(0, len(CHANGES), 2)
            for text in CHANGES[at : at + 2]:
                try:
                    connection.execute(text)
                except psycopg.Error as error:
                    if error.sqlstate not in LEFT_OVER:
                        raise

        self.r, stale = random.Random(clients.seed), Client(self, clients)
        for _ in range(2):
            clients.add(self.name, Client(self, clients).write, 1.5, connect())
        clients.add("follower reads", Client(self, clients).look, 1.5, connect(FOLLOWER_READS))
        clients.add("stale reads", lambda *both: stale.look(*both, True), 6, connect("-c follower_reads=stale"))
        clients.add("schema changes", change, 20, connect())

    def verify(self, connection):
        # `check` also runs CHECK COLLECTION on the tables of the other workloads.
        connection.execute(f"SET search_path = {self.schema}, public")
        transactions = [t for client in self.clients for t in client.done]
        self.problems = find(self.level, transactions, self.orders(connection))
        self.check(connection)
        return self.problems
