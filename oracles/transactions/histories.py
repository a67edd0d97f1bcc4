"""Random concurrent transactions on a server that is killed, and a search for what their level forbids.

    python -m transactions.histories --ndb PATH [--histories 200] [--levels "READ COMMITTED,SERIALIZABLE"] [--seed 1] [--jobs 2] [--steady]

In each history eight clients append to lists, replace registers and move money between accounts, at one
isolation level, with savepoints, unique keys and foreign keys. They read by key, by range, through an
ordered index and by joins. In the middle the server is killed, and goes on with another number of cores.
In every second history somebody else changes the schema meanwhile. Then anomalies.py looks for anomalies,
and the server must have kept every constraint. Exit status 1 when a history was wrong: its seed repeats
the statements, though not their order. The last line says "histories: N passed N failed". Needs psycopg.
"""

import argparse
import collections
import concurrent.futures
import itertools
import os
import random
import shutil
import sys
import tempfile
import threading
import time
import traceback

import psycopg

from testbed.server import Server

from .anomalies import LEVELS, READ_COMMITTED, Transaction, find, register_order, uneven

CLIENTS = 8
LISTS, REGISTERS, ACCOUNTS, TAGS = range(1, 13), range(1, 9), range(1, 11), 12
BALANCE = 100
SHARDS = 8

SCHEMA = """
CREATE TABLE l (id INT PRIMARY KEY, v TEXT NOT NULL, last BIGINT NOT NULL);
CREATE TABLE r (id INT PRIMARY KEY, v TEXT NOT NULL, last BIGINT NOT NULL);
CREATE INDEX l_last ON l (last);
CREATE INDEX r_last ON r (last);
CREATE TABLE entries (value BIGINT UNIQUE, list INT NOT NULL REFERENCES l);
CREATE TABLE registers (id INT PRIMARY KEY, value BIGINT UNIQUE, replaced BIGINT, tag INT UNIQUE);
CREATE TABLE accounts (id INT PRIMARY KEY, balance INT NOT NULL);
CREATE TABLE moves (id BIGINT PRIMARY KEY, account INT NOT NULL REFERENCES accounts ON DELETE CASCADE, amount INT NOT NULL);
CREATE INDEX moves_account ON moves (account);
"""

# Each is done and taken back by the next one.
CHANGES = [
    "CREATE INDEX new ON registers (replaced)", "DROP INDEX new",
    "ALTER TABLE l ADD COLUMN more INT DEFAULT 7", "ALTER TABLE l DROP COLUMN more",
    "ALTER TABLE r ADD COLUMN number SERIAL", "ALTER TABLE r DROP COLUMN number",
    "ALTER TABLE moves ALTER amount TYPE NUMERIC", "ALTER TABLE moves ALTER amount TYPE INT",
    "ALTER TABLE accounts ADD CONSTRAINT few CHECK (balance < 1000000)", "ALTER TABLE accounts DROP CONSTRAINT few",
    "CREATE UNIQUE INDEX one ON r (last)", "DROP INDEX one",
    "CREATE TABLE copy AS SELECT * FROM registers", "DROP TABLE copy",
]  # fmt: skip

# Failures that a client has to expect: a deadlock, and values or rows that others have taken or deleted.
EXPECTED = {"40P01", "23505", "23503"}


class Gone(Exception):
    """The server was killed."""


class RolledBack(Exception):
    """The client has found a reason to end its transaction."""


def accounts_of(ask, r):
    """Accounts with their balances and the sums of their entries, in one statement."""
    return ask(r.choice([
        "SELECT a.id, a.balance, sum(m.amount)::int FROM accounts a JOIN moves m ON m.account = a.id GROUP BY a.id, a.balance",
        "SELECT id, balance, (SELECT sum(amount)::int FROM moves WHERE account = a.id) FROM accounts a",
        "SELECT a.id, a.balance, m.sum FROM (SELECT account, sum(amount)::int FROM moves GROUP BY account) m "
        "RIGHT JOIN accounts a ON a.id = m.account",
    ]))  # fmt: skip


def values(text):
    return [int(value) for value in text.split(",")] if text else []


class Client(threading.Thread):
    """Runs random transactions until the time is over or the server is gone."""

    def __init__(self, history, number, address, until):
        super().__init__()
        self.history, self.level, self.number, self.until = history, history.level, number, until
        self.r = random.Random(f"{history.seed} {number} {address and len(history.transactions)}")
        self.connection = connect(address)
        self.connection.prepare_threshold = self.r.choice([None, 2])
        self.done, self.problem = [], None

    def run(self):
        try:
            self.connection_do(f"SET default_transaction_isolation = '{self.level.lower()}'")
            while time.monotonic() < self.until:
                self.transaction()
        except Gone:
            pass
        except Exception:
            self.problem = traceback.format_exc()

    # ---- statements -------------------------------------------------------------------------

    def ask(self, text, *parameters):
        """Runs a statement and notes when; gives its rows."""
        sent = time.monotonic()
        try:
            cursor = self.connection.execute(text, parameters or None)
            rows = cursor.fetchall() if cursor.description else cursor.rowcount
        except psycopg.Error as error:
            if error.sqlstate is None:
                raise Gone from None
            self.t.statement(sent, time.monotonic())
            # A query over several tables may find that one of them was changed before all of it was read.
            is_late = self.level != READ_COMMITTED or "the schema changed while" in str(error)
            if not (error.sqlstate in EXPECTED or error.sqlstate == "40001" and is_late):
                raise AssertionError(f"{text} {parameters}: {error.sqlstate} {error}") from None
            raise
        self.t.statement(sent, time.monotonic())
        return rows

    def transaction(self):
        r = self.r
        self.t = Transaction(f"{self.number}.{len(self.done)}")
        self.done.append(self.t)
        if r.random() < 0.15:
            return self.alone()
        self.connection_do(f"BEGIN ISOLATION LEVEL {self.level}")
        try:
            if r.random() < 0.3:
                self.bank()
            else:
                self.mixed()
            self.end("COMMIT" if r.random() < 0.9 else "ROLLBACK")
        except (psycopg.Error, RolledBack):
            self.t.outcome = False
            self.connection_do("ROLLBACK")

    def connection_do(self, text):
        try:
            self.connection.execute(text)
        except psycopg.Error as error:
            if error.sqlstate is None:
                raise Gone from None
            raise AssertionError(f"{text}: {error.sqlstate} {error}") from None

    def end(self, text):
        sent = time.monotonic()
        self.t.outcome = None if text == "COMMIT" else False
        try:
            self.ask(text)
        except Gone:
            self.t.statement(sent, time.monotonic())
            raise
        self.t.outcome = text == "COMMIT"

    def alone(self):
        """One statement without BEGIN."""
        sent = time.monotonic()
        try:
            if self.r.random() < 0.5:
                self.read()
            else:
                self.t.outcome = None
                self.append("r")
            self.t.outcome = True
        except Gone:
            self.t.statement(sent, time.monotonic())
            raise
        except psycopg.Error:
            self.t.outcome = False

    # ---- lists and registers ------------------------------------------------------------------

    def mixed(self):
        r = self.r
        for _ in range(r.randint(1, 5)):
            if r.random() > 0.2:
                self.step()
                continue
            written = len(self.t.written)
            self.connection_do("SAVEPOINT s")
            try:
                self.step()
                if r.random() < 0.6:
                    continue
            except psycopg.Error as error:
                if error.sqlstate[:2] != "23":
                    raise
            self.connection_do("ROLLBACK TO s")
            self.t.rollback_to(written)

    def step(self):
        choice = self.r.random()
        if choice < 0.45:
            self.read()
        elif choice < 0.8:
            self.append(self.r.choice("lr"))
        else:
            self.replace()

    def append(self, table):
        r, value, list_ = self.r, next(self.history.values), self.r.choice(LISTS)
        # Noted first: nobody knows what a statement has done that is not answered.
        self.t.write((table, list_), value)
        changed = self.ask(*r.choice([
            (f"INSERT INTO {table} (id, v, last) VALUES (%s, %s, %s) ON CONFLICT (id) DO UPDATE SET "
             f"v = {table}.v || ',' || excluded.v, last = excluded.last", list_, str(value), value),
            (f"UPDATE {table} SET v = v || ',' || %s, last = %s WHERE id = %s", str(value), value, list_),
            (f"UPDATE {table} SET v = v || ',' || %s, last = %s WHERE id * 2 = %s", str(value), value, 2 * list_),
        ]))  # fmt: skip
        if not changed:
            self.t.written.pop()
        elif table == "l":
            self.ask("INSERT INTO entries (value, list) VALUES (%s, %s)", value, list_)

    def replace(self):
        r, value, register = self.r, next(self.history.values), self.r.choice(REGISTERS)
        tag = ", tag = " + str(r.randint(1, TAGS)) if r.random() < 0.3 else ""
        if r.random() < 0.5:
            text = f"UPDATE registers SET replaced = value, value = %s{tag} WHERE id = %s RETURNING replaced"
            [(replaced,)] = self.ask(text, value, register)
        else:
            lock = " FOR UPDATE" if self.level == READ_COMMITTED else r.choice(["", " FOR UPDATE"])
            [(replaced,)] = self.ask(f"SELECT value FROM registers WHERE id = %s{lock}", register)
            self.t.read_register(("registers", register), replaced)
            text = f"UPDATE registers SET replaced = %s, value = %s{tag} WHERE id = %s"
            assert self.ask(text, replaced, value, register) == 1, "the register is gone"
        self.t.write(("registers", register), value)
        self.history.replaced[value] = replaced

    def read(self):
        r = self.r
        table, one = r.choice("lr"), r.choice(LISTS)
        some = range(one, min(one + r.randint(1, 8), LISTS.stop))
        choice = r.randrange(7)
        if choice == 0:
            rows = self.ask(f"SELECT id, v, last FROM {table} WHERE id = %s", one)
            self.saw(table, [one], rows)
        elif choice == 1:
            some = r.sample(LISTS, 3)
            rows = self.ask(f"SELECT id, v, last FROM {table} WHERE id IN (%s, %s, %s)", *some)
            self.saw(table, some, rows)
        elif choice == 2:
            rows = self.ask(f"SELECT id, v, last FROM {table} WHERE id BETWEEN %s AND %s", some[0], some[-1])
            self.saw(table, some, rows)
        elif choice == 3:
            rows = self.ask(f"SELECT id, v, last FROM {table} WHERE last > 0 ORDER BY last")
            assert rows == sorted(rows, key=lambda row: row[2]), f"not in the order of the index: {rows}"
            self.saw(table, LISTS, rows)
        elif choice == 4:
            rows = self.ask(
                "SELECT l.id, l.v, l.last, r.id, r.v, r.last FROM l FULL JOIN r ON l.id = r.id "
                "WHERE l.id = %s OR r.id = %s OR l.last > 0 OR r.last > 0", one, one
            )  # fmt: skip
            self.saw("l", LISTS, [row[:3] for row in rows if row[0] is not None])
            self.saw("r", LISTS, [row[3:] for row in rows if row[3] is not None])
        elif choice == 5:
            rows = self.ask(
                "SELECT l.id, l.v, l.last, count(e.value) FROM l LEFT JOIN entries e ON e.list = l.id "
                "GROUP BY l.id, l.v, l.last"
            )
            for id_, v, _, count in rows:
                assert len(values(v)) == count, f"list {id_} has {count} entries and is {v}"
            self.saw("l", LISTS, [row[:3] for row in rows])
        else:
            rows = self.ask("SELECT id, value FROM registers WHERE value >= 0 ORDER BY value")
            assert len(rows) == len(REGISTERS), f"registers: {rows}"
            for register, value in rows:
                self.t.read_register(("registers", register), value)

    def saw(self, table, lists, rows):
        found = {row[0]: row for row in rows}
        assert len(found) == len(rows), f"a key is there twice: {rows}"
        for list_ in lists:
            _, v, last = found.get(list_, (list_, "", None))
            assert not v or values(v)[-1] == last, f"half of a row: {v} and {last}"
            self.t.read_list((table, list_), values(v))

    # ---- accounts -----------------------------------------------------------------------------

    def bank(self):
        r = self.r
        one, other = r.sample(ACCOUNTS, 2)
        choice = r.random()
        if choice < 0.4:
            return self.audit()
        if choice < 0.5:
            deleted = self.ask("DELETE FROM accounts WHERE id = %s RETURNING balance", one)
            if not deleted:
                raise RolledBack
            [(amount,)] = deleted
        else:
            amount = r.randint(1, 20)
            if self.level != READ_COMMITTED and r.random() < 0.5:
                rows = self.ask("SELECT balance FROM accounts WHERE id = %s", one)
                changed = rows and self.ask("UPDATE accounts SET balance = %s WHERE id = %s", rows[0][0] - amount, one)
            else:
                changed = self.ask("UPDATE accounts SET balance = balance - %s WHERE id = %s", amount, one)
            if not changed:
                raise RolledBack
            self.ask("INSERT INTO moves VALUES (%s, %s, %s)", next(self.history.values), one, -amount)
        self.ask(
            "INSERT INTO accounts VALUES (%s, %s) ON CONFLICT (id) DO UPDATE SET balance = accounts.balance + excluded.balance",
            other, amount,
        )  # fmt: skip
        self.ask("INSERT INTO moves VALUES (%s, %s, %s)", next(self.history.values), other, amount)
        if r.random() < 0.3:
            self.audit()

    def audit(self):
        total = BALANCE * len(ACCOUNTS)
        wrong = uneven(accounts_of(self.ask, self.r), total)
        assert not wrong, wrong
        if self.level != READ_COMMITTED:
            # Statement by statement they are those of one moment, too.
            rows = [self.ask("SELECT balance FROM accounts WHERE id = %s", account) for account in ACCOUNTS]
            found = sum(row[0][0] for row in rows if row)
            assert found == total, f"one after the other the accounts hold {found}"


class History:
    """One run: what was done, and what is there in the end."""

    def __init__(self, level, seed, options):
        self.level, self.seed, self.options = level, seed, options
        self.r = random.Random(f"{level} {seed}")
        self.values = itertools.count(1000)
        self.replaced, self.transactions, self.problems = {}, [], []

    def run(self):
        folder = tempfile.mkdtemp(prefix="ndb-history-")
        cores = self.r.sample([1, 2, 3, 4], 3)
        server = self.serve(folder, cores[0])
        try:
            self.fill(server.pg)
            for number in cores[1:]:
                self.load(server)
                server = self.serve(folder, number)
            connection = connect(server.pg)
            self.problems += find(self.level, self.transactions, self.orders(connection))
            self.check(connection)
        except SystemExit as error:
            self.problems.append(str(error))
        except Exception:
            self.problems.append(traceback.format_exc())
        finally:
            server.kill()
        if self.problems:
            self.problems.append(f"the data directory is kept: {folder}")
        else:
            shutil.rmtree(folder)
            os.remove(f"{folder}.log")
        return self.problems, collections.Counter(t.outcome for t in self.transactions)

    def serve(self, folder, cores):
        extra = ["--shards", str(SHARDS), "--checkpoint-log", "64kB"]
        return Server(self.options.ndb, folder, cores, extra)

    def fill(self, address):
        connection = connect(address)
        for statement in SCHEMA.strip().split(";\n"):
            connection.execute(statement)
        for register in REGISTERS:
            connection.execute("INSERT INTO registers VALUES (%s, %s, NULL, NULL)", (register, register))
        for account in ACCOUNTS:
            connection.execute("INSERT INTO accounts VALUES (%s, %s)", (account, BALANCE))
            connection.execute("INSERT INTO moves VALUES (%s, %s, %s)", (account, account, BALANCE))
        connection.close()

    def load(self, server):
        """Lets the clients work, kills the server, and gathers what they saw."""
        seconds = self.options.seconds * self.r.uniform(0.7, 1.3)
        until = time.monotonic() + 2 * seconds
        clients = [Client(self, number, server.pg, until) for number in range(CLIENTS)]
        others = (
            [threading.Thread(target=self.change, args=(server.pg,))]
            if self.seed % 2 and not self.options.steady
            else []
        )
        for thread in clients + others:
            thread.start()
        time.sleep(seconds)
        server.kill()
        for thread in clients + others:
            thread.join()
        for client in clients:
            self.transactions += client.done
            if client.problem:
                self.problems.append(client.problem)

    def change(self, address):
        """Changes the schema until the server is gone."""
        try:
            connection = connect(address)
        except psycopg.OperationalError:
            return
        while True:
            at = self.r.randrange(0, len(CHANGES), 2)
            for text in CHANGES[at : at + 2]:
                try:
                    connection.execute(text)
                except psycopg.Error as error:
                    if error.sqlstate is None:
                        return
                    # Half of a pair was left by the kill before.
                    if error.sqlstate not in ("42P07", "42701", "42703", "42710", "42704", "40P01"):
                        self.problems.append(f"{text}: {error.sqlstate} {error}")

    def orders(self, connection):
        """The versions of each list and register from the first to the last."""
        orders = {}
        for table in "lr":
            for id_, v in connection.execute(f"SELECT id, v FROM {table}"):
                orders[table, id_] = values(v)
        for register, value, replaced in connection.execute("SELECT id, value, replaced FROM registers"):
            if replaced is not None:
                self.replaced[value] = replaced
            orders["registers", register] = register_order(register, value, self.replaced)
        return orders

    def check(self, connection):
        """Constraints and indexes hold."""
        ask = lambda text: connection.execute(text).fetchall()
        wrong = uneven(accounts_of(ask, self.r), BALANCE * len(ACCOUNTS))
        if wrong:
            self.problems.append(f"in the end {wrong}")
        listed = sorted((value, id_) for id_, v in ask("SELECT id, v FROM l") for value in values(v))
        if listed != sorted(ask("SELECT value, list FROM entries")):
            self.problems.append("in the end the entries are not those of the lists")
        for table, column in [("entries", "value"), ("registers", "value"), ("registers", "tag")]:
            all_ = [value for (value,) in ask(f"SELECT {column} FROM {table}") if value is not None]
            if len(all_) != len(set(all_)):
                self.problems.append(f"{table}.{column} is not unique: {sorted(all_)}")
        for table, *_ in ask("SHOW COLLECTIONS"):
            found = ask(f"CHECK COLLECTION {table}")
            if found:
                self.problems.append(f"CHECK COLLECTION {table}: {found}")


def connect(address):
    host, port = address.rsplit(":", 1)
    return psycopg.connect(host=host, port=port, user="test", dbname="nodedb", autocommit=True)


def run(level, seed, options):
    return History(level, seed, options).run()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--levels", default=",".join(LEVELS))
    parser.add_argument("--histories", type=int, default=200, help="for each level")
    parser.add_argument("--seed", type=int, default=1, help="of the first history")
    parser.add_argument("--seconds", type=float, default=0.7, help="of work before each of two kills")
    parser.add_argument("--steady", action="store_true", help="without changes of the schema")
    parser.add_argument("--jobs", type=int, default=1, help="histories at a time")
    options = parser.parse_args()
    levels = options.levels.upper().split(",")
    todo = [(level, options.seed + n) for n in range(options.histories) for level in levels]
    counts, failed = {level: collections.Counter() for level in levels}, 0
    with concurrent.futures.ProcessPoolExecutor(options.jobs) as pool:
        running = {pool.submit(run, *one, options): one for one in todo}
        for future in concurrent.futures.as_completed(running):
            level, seed = running[future]
            problems, outcomes = future.result()
            counts[level] += outcomes
            failed += bool(problems)
            if problems:
                print(f"\n{level}, seed {seed}:\n  " + "\n  ".join(problems[:8]), flush=True)
    for level, outcomes in counts.items():
        print(
            f"{level}: {outcomes[True]} transactions committed, {outcomes[False]} failed, {outcomes[None]} not answered"
        )
    print(f"histories: {len(todo) - failed} passed {failed} failed")
    sys.exit(failed > 0)


if __name__ == "__main__":
    main()
