"""What a trial works with: a prefix of the bucket, servers, and writers whose commits a model can replay."""

import contextlib
import os
import random
import re
import shutil
import subprocess
import tempfile
import threading
import time

import psycopg

from testbed.server import Server

from .store import ACCESS_KEY, BUCKET, SECRET_KEY, Proxy, environment

# It has no repetitions, so compression does not hide it.
MARK = "Zq7xMarkedValue4kJw9"
WRITERS, ACCOUNTS = 2, 8
PATIENCE_S = 120


def wait(what, condition):
    """Returns the first true value of `condition()`."""
    deadline = time.monotonic() + PATIENCE_S
    while not (value := condition()):
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.1)
    return value


def connect(server, **login):
    return psycopg.connect(server.url(**login), autocommit=True, sslmode="disable", connect_timeout=20)


def metric(server, name):
    return float(wait(name, lambda: re.search(rf"^ndb_{name} (.*)", server.get("/metrics", 20), re.M))[1])


def stored_until(server):
    return metric(server, "last_backup_timestamp_seconds")


def wait_until_stored(*servers):
    now = time.time()
    wait("the archive", lambda: all(stored_until(server) > now for server in servers))


def refusal(connection, statement):
    """The SQLSTATE with which a statement fails."""
    try:
        connection.execute(statement)
    except psycopg.Error as error:
        return error.sqlstate
    return None


class Trial:
    """All requests of `ndb` go through `proxy`. Every second trial has small files and short lists."""

    def __init__(self, options, store, stack, name, number):
        self.options, self.store, self.stack, self.number = options, store, stack, number
        self.name = f"{name}-{number}"
        self.random = random.Random(f"{options.seed} {self.name}")
        self.url, self.servers = f"s3://{BUCKET}/{self.name}", []
        self.folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="buckets-"))
        self.proxy = stack.enter_context(Proxy(store, self.random.random()))
        self.environment = environment(self.proxy.port) | {"NODEDB_TEST_THRESHOLDS": "" if number % 2 else "low"}

    def encrypt(self):
        """Makes a new key the first of the key file."""
        path = self.environment["NODEDB_BACKUP_KEY_FILE"] = f"{self.folder}/key"
        with open(path, "a+") as keys:
            keys.seek(0)
            older = keys.read()
            keys.truncate(0)
            keys.write(f"{os.urandom(32).hex()}\n{older}")

    def serve(self, *options, name=None):
        data_dir = f"{self.folder}/{name or len(self.servers)}"
        options = options if "--memory" in options else ["--memory", "512MB", *options]
        self.servers.append(
            Server(self.options.ndb, data_dir, self.random.choice([1, 2, 4]), options, self.environment)
        )
        self.stack.callback(self.servers[-1].kill)
        return self.servers[-1]

    def archiving(self, every_s, *options, name=None):
        archive = ["--archive", self.url, "--archive-every", f"{every_s * 1000:.0f}ms"]
        return self.serve(*archive, "--checkpoint-log", "512kB", *options, name=name)

    def ndb(self, *words, fails=False):
        """Runs a command and returns its output."""
        command = [self.options.ndb, *map(str, words)]
        done = subprocess.run(command, env=os.environ | self.environment, capture_output=True, text=True, timeout=600)
        assert bool(done.returncode) == fails, (words, done.stdout, done.stderr)
        return done.stdout + done.stderr

    def periods(self):
        """The first and the last commit timestamp of each period that can be restored."""
        return [(int(a), int(b)) for a, b in re.findall(r"commits (\d+) to (\d+)", self.ndb("backups", self.url))]

    def restored(self, moment=None, part="", answers=None):
        """Restores the backup, compares it with the model, and returns how many commits of each writer it has."""
        self.ndb("restore", self.url + part, "--data-dir", f"{self.folder}/copy", *(["--to", moment] if moment else []))
        server = self.serve(name="copy")
        with connect(server) as connection:
            ledger = set(connection.execute("SELECT writer, n, note FROM ledger"))
            accounts = dict(connection.execute("SELECT id, balance FROM accounts").fetchall())
            for query, rows in (answers or {}).items():
                assert connection.execute(query).fetchall() == rows, f"{query} differs in the restore to {moment}"
        lose(server)
        counts = [max((n for own, n, _ in ledger if own == writer), default=0) for writer in range(WRITERS)]
        assert (ledger, accounts) == model(counts), f"the restore to {moment} is not the state after {counts} commits"
        return counts

    def keys(self):
        return self.store.keys(f"{self.name}/")

    def shows_mark(self):
        return any(MARK.encode() in self.store.get(key) for key in self.keys())

    def check_logs(self):
        for server in self.servers:
            found = re.search(f".*(panicked|XX000|{ACCESS_KEY}|{SECRET_KEY}).*", server.output(0))
            assert not found, found[0]


def lose(*servers):
    """Kills the servers and deletes their data. Returns the time at which they still ran."""
    now = time.time()
    for server in servers:
        server.process.kill()
    for server in servers:
        server.kill()
        shutil.rmtree(server.data_dir)
    return now


def effects(writer, n):
    """What a writer's commit number `n` does: the accounts that it adds `n` to, and the row that it deletes."""
    accounts = {writer * ACCOUNTS + n * step % ACCOUNTS for step in (1, 3)} if n % 4 else set()
    return accounts, n - 7 if n % 3 == 0 else None


def model(counts):
    """The rows of both tables after so many commits of each writer."""
    ledger, balances = set(), dict.fromkeys(range(WRITERS * ACCOUNTS), 0)
    for writer, count in enumerate(counts):
        for n in range(1, count + 1):
            accounts, deleted = effects(writer, n)
            ledger.add((writer, n, MARK))
            ledger.discard((writer, deleted, MARK))
            for account in accounts:
                balances[account] += n
    return ledger, balances


class Writers:
    """Threads that commit numbered transactions on any of `servers`, across kills and elections."""

    def __init__(self, trial, servers, has_stream=True):
        self.servers, self.is_over = servers, threading.Event()
        # For each writer and commit, the time before it was first sent and the time after it was acknowledged.
        self.sent, self.acknowledged = [{} for _ in range(WRITERS)], [{} for _ in range(WRITERS)]
        with connect(servers[0]) as connection:
            connection.execute(f"""
                CREATE TABLE ledger (writer int, n int, note text, PRIMARY KEY (writer, n));
                CREATE TABLE accounts (id int PRIMARY KEY, balance bigint);
                INSERT INTO accounts SELECT generate_series(0, {WRITERS * ACCOUNTS - 1}), 0""")
            if has_stream:
                connection.execute("CREATE CHANGE STREAM changes ON ledger")
        self.threads = [threading.Thread(target=self.write, args=[writer], daemon=True) for writer in range(WRITERS)]
        for thread in self.threads:
            thread.start()
        trial.stack.callback(self.is_over.set)
        self.advance(3)

    def write(self, writer):
        while not self.is_over.wait(0.05):
            with contextlib.suppress(psycopg.Error), connect(random.choice(self.servers)) as connection:
                [n] = connection.execute(f"SELECT coalesce(max(n), 0) FROM ledger WHERE writer = {writer}").fetchone()
                while not self.is_over.wait(0.04):
                    n += 1
                    accounts, deleted = effects(writer, n)
                    statements = [f"INSERT INTO ledger VALUES ({writer}, {n}, '{MARK}')"]
                    statements += [f"UPDATE accounts SET balance = balance + {n} WHERE id = {own}" for own in accounts]
                    statements += [f"DELETE FROM ledger WHERE writer = {writer} AND n = {deleted}"] if deleted else []
                    self.sent[writer].setdefault(n, time.time())
                    connection.execute("; ".join(statements))
                    self.acknowledged[writer][n] = time.time()

    def advance(self, commits):
        """Waits for so many more commits."""
        wanted = sum(map(len, self.acknowledged)) + commits
        wait("commits", lambda: sum(map(len, self.acknowledged)) >= wanted)

    def stop(self):
        self.is_over.set()
        for thread in self.threads:
            thread.join()

    def timestamps(self):
        """For each writer and commit so far, its commit timestamp, from the running database."""
        found = [{} for _ in range(WRITERS)]
        with connect(self.servers[0]) as connection:
            for moment, op, key in connection.execute("SELECT commit_ts, op, key FROM STREAM changes"):
                if op == "insert":
                    found[key["writer"]][key["n"]] = moment
        return found

    def check_kept(self, counts, until):
        """Every commit that was acknowledged before the time `until` must be among the `counts`."""
        needed = counts_at(self.acknowledged, until)
        assert all(map(int.__ge__, counts, needed)), f"{counts} commits are restored, but {needed} must be"


def counts_at(times, moment):
    """The number of each writer's last commit whose time is not after `moment`."""
    return [max((n for n, at in list(own.items()) if at <= moment), default=0) for own in times]
