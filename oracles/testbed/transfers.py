"""Transfers between accounts, and their model.

A transfer is one transaction. It changes two accounts, and adds a row to the ledger and to a table of another engine. Its
id decides all of that. So the ids in the ledger say what every other table must hold.
"""

import collections
import contextlib
import itertools
import random
import threading
import time

import psycopg

from .suite import connect, wait

ACCOUNTS, BALANCE, WRITERS = 16, 1000, 2
# The ledger has it in each row. It has no repetitions, so compression does not hide it.
MARK = "Hq3vLedgerNote8wKz5"
SCHEMA = f"""
CREATE TABLE accounts (id int PRIMARY KEY, balance bigint);
INSERT INTO accounts SELECT generate_series(0, {ACCOUNTS - 1}), {BALANCE};
CREATE TABLE ledger (id bigint PRIMARY KEY, note text);
CREATE TABLE pairs (id bigint PRIMARY KEY, amount int) WITH (engine = 'kv');
CREATE TABLE facts (id bigint PRIMARY KEY, amount int) WITH (engine = 'columnar');
CREATE TABLE documents (id bigint PRIMARY KEY, amount int) WITH (engine = 'document');
CREATE TABLE series (id bigint, amount int, at timestamptz NOT NULL) WITH (engine = 'timeseries', time_column = 'at');
CREATE TABLE notes (id bigint PRIMARY KEY, amount int, body text, v vector(3), place geometry);
CREATE INDEX ON notes (amount); CREATE INDEX ON notes USING fulltext (body);
CREATE INDEX ON notes USING hnsw (v vector_l2_ops); CREATE INDEX ON notes USING rtree (place)
"""
# The further columns of each table, and their values.
TABLES = {
    "pairs": ("", ""),
    "facts": ("", ""),
    "documents": ("", ""),
    "series": (", at", ", now()"),
    "notes": (", body, v, place", ", 'paid w{amount}', '[{amount},1,2]', ST_MakePoint({amount}, 1)"),
}
# Each is true of every note, and uses an index.
SEARCHES = ["amount > 0", "text_match(body, 'paid')", "ST_DWithin(place, ST_MakePoint(0, 0), 1000)"]

Transfer = collections.namedtuple("Transfer", "payer payee amount table")


def transfer_of(number):
    draw = random.Random(number)
    return Transfer(*draw.sample(range(ACCOUNTS), 2), draw.randint(1, 99), draw.choice([*TABLES, "notes"]))


def statements(number):
    payer, payee, amount, table = transfer_of(number)
    columns, values = TABLES[table]
    # In the order of the keys, so that there is no deadlock.
    changes = sorted([(payer, -amount), (payee, amount)])
    return [
        *(f"UPDATE accounts SET balance = balance + {change} WHERE id = {key}" for key, change in changes),
        f"INSERT INTO ledger VALUES ({number}, '{MARK}')",
        f"INSERT INTO {table} (id, amount{columns}) VALUES ({number}, {amount}{values.format(amount=amount)})",
    ]


def committed(url, **login):
    """The ids of the transfers of a server that nobody writes to. Fails unless all tables and indexes agree with them."""
    with connect(url, **login) as connection:
        rows = lambda query: sorted(connection.execute(query).fetchall())
        numbers = [number for [number] in rows("SELECT id FROM ledger")]
        balances, expected = [BALANCE] * ACCOUNTS, {table: [] for table in TABLES}
        for number in numbers:
            payer, payee, amount, table = transfer_of(number)
            balances[payer] -= amount
            balances[payee] += amount
            expected[table].append((number, amount))
        assert rows("SELECT id, balance FROM accounts") == list(enumerate(balances)), (
            "the accounts differ from the ledger"
        )
        for table in TABLES:
            assert rows(f"SELECT id, amount FROM {table}") == expected[table], f"{table} differs from the ledger"
        for condition in SEARCHES:
            assert rows(f"SELECT id, amount FROM notes WHERE {condition}") == expected["notes"], condition
        connection.execute("SET vector_recall = 1")
        nearest = rows("SELECT amount FROM notes ORDER BY v <-> '[0,1,2]' LIMIT 5")
        assert nearest == sorted((amount,) for _, amount in expected["notes"])[:5], "the nearest vectors are wrong"
    return set(numbers)


def check_same(found, expected, what):
    missing, extra = sorted(expected - found), sorted(found - expected)
    assert found == expected, (
        f"{what} lacks {len(missing)} transfers {missing[:5]}, and has {len(extra)} more {extra[:5]}"
    )


class Transfers:
    """Threads that commit transfers at `url()`, across kills and elections. Each `side` has its own ids.

    `sent` and `acknowledged` have the times of each id. `errors` counts SQLSTATEs, and None for a lost connection.
    """

    def __init__(self, trial, url, side=0):
        self.url, self.numbers = url, itertools.count(side * 10**9 + 1)
        self.sent, self.acknowledged, self.errors = {}, {}, collections.Counter()
        self.is_over, self.threads = threading.Event(), []
        trial.callback(self.is_over.set)
        self.start()

    def start(self):
        self.is_over.clear()
        self.threads = [threading.Thread(target=self.write, daemon=True) for _ in range(WRITERS)]
        for thread in self.threads:
            thread.start()

    def write(self):
        while not self.is_over.wait(0.05):
            try:
                with contextlib.closing(connect(self.url())) as connection:
                    while not self.is_over.wait(0.01):
                        number = next(self.numbers)
                        self.sent[number] = time.time()
                        connection.execute("; ".join(statements(number)))
                        self.acknowledged[number] = time.time()
            except psycopg.Error as error:
                self.errors[error.sqlstate] += 1

    def advance(self, commits):
        """Waits for so many more commits."""
        wanted = len(self.acknowledged) + commits
        wait("transfers", lambda: len(self.acknowledged) >= wanted)

    def stop(self):
        self.is_over.set()
        for thread in self.threads:
            thread.join()

    def before(self, moment):
        """The transfers that were acknowledged before this time."""
        return {number for number, at in self.acknowledged.copy().items() if at < moment}

    def after(self, moment):
        """The transfers that were sent after this time."""
        return {number for number, at in self.sent.copy().items() if at > moment}

    def check_kept(self, found, what, inherited=frozenset()):
        """`found` must have the `inherited` and the acknowledged transfers. Any other one must have been sent here."""
        check_same(found, inherited | self.acknowledged.keys() | found & self.sent.keys(), what)
