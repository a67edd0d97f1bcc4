"""What a trial works with: PostgreSQL servers, NodeDB servers, and ways to wait for them and to compare them."""

import collections
import os
import random
import re
import subprocess
import tempfile
import time

import psycopg

from buckets.archive import leader_of
from buckets.trial import PATIENCE_S
from testbed.server import Postgres, Server

SETTINGS = [
    "wal_level=logical",
    "max_replication_slots=20",
    "max_wal_senders=20",
    "max_worker_processes=20",
    "max_logical_replication_workers=10",
    "max_sync_workers_per_subscription=6",
    "wal_retrieve_retry_interval=200ms",
    "deadlock_timeout=50ms",
    "timezone=UTC",
    # A killed process loses nothing that it has written.
    "fsync=off",
]
ALLOW = ["--outbound-allow", "127.0.0.1"]


class Side:
    """The statements that trials send to either kind of server. Each call has a connection of its own."""

    def connect(self, **login):
        return psycopg.connect(self.url(), autocommit=True, sslmode="disable", connect_timeout=20, **login)

    def sql(self, *statements, **login):
        """Returns the rows of the last statement."""
        with self.connect(**login) as connection:
            cursor = [connection.execute(statement) for statement in statements][-1]
            return cursor.fetchall() if cursor.description else None

    def value(self, query, **login):
        [(value,)] = self.sql(query, **login)
        return value

    def rows(self, table):
        """The rows of a table, as a multiset of the lines of COPY."""
        with self.connect() as connection, connection.cursor().copy(f"COPY (TABLE {table}) TO STDOUT") as copy:
            return collections.Counter(b"".join(map(bytes, copy)).splitlines())

    def conninfo(self, port=None, **login):
        """The connection string of a subscription to this server, or to a link at `port` that leads to it."""
        fields = psycopg.conninfo.conninfo_to_dict(self.url(), sslmode="disable", port=port, **login)
        return " ".join(f"{name}={value}" for name, value in fields.items())

    def stop_reason(self):
        """Why its subscription cannot go on without help, if that is known."""
        return None

    def until(self, what, query):
        """Waits until a query returns true. The server may be starting or holding an election."""
        deadline = time.monotonic() + PATIENCE_S
        while True:
            try:
                if self.value(query):
                    return
                reason = self.stop_reason()
                assert not reason, f"the subscription has stopped before {what}: {reason}"
            except psycopg.OperationalError:
                pass
            assert time.monotonic() < deadline, f"waited in vain for {what}"
            time.sleep(0.1)

    def wait_for_copy(self):
        self.until("the first copy", "SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel")

    def wait_for_blocked(self):
        self.until("a wait for a lock", "SELECT count(*) > 0 FROM pg_locks WHERE NOT granted")


class Peer(Side, Postgres):
    """PostgreSQL."""

    def pg_address(self):
        return "127.0.0.1", int(self.port)


class Node(Side, Server):
    """NodeDB."""

    def pg_address(self):
        return self.address("pg")

    def stop_reason(self):
        return self.value("SELECT max(last_error) FROM ndb_subscription_status WHERE state = 'stopped'")


class Cluster(Side):
    """Three nodes that act as one server. A kill hits the leader, and a start waits until another node leads."""

    def __init__(self, trial):
        token = trial.ndb("cluster", "init", "--data-dir", f"{trial.folder}/first").split()[0]
        self.leader = trial.node("--cluster-port", "0", name="first")
        leader_of([self.leader])
        join = ["--cluster-port", "0", "--join", self.leader.fields["peer"], "--join-token", token]
        self.nodes = [self.leader, trial.node(*join), trial.node(*join)]
        self._settle()

    def _settle(self):
        self.leader = leader_of(self.nodes)
        self.until("three voters", "SELECT count(*) = 3 FROM ndb_nodes WHERE role <> 'learner' AND problem IS NULL")

    def url(self):
        return self.leader.url()

    def pg_address(self):
        return self.leader.pg_address()

    def stop_reason(self):
        return self.leader.stop_reason()

    def kill(self):
        self.leader = leader_of(self.nodes)
        self.leader.kill()

    def start(self):
        killed, self.leader = self.leader, leader_of([node for node in self.nodes if node is not self.leader])
        killed.start()
        self._settle()


class Trial:
    """Every second trial has the other version of PostgreSQL, and takes the paths for large data with a few rows."""

    def __init__(self, options, stack, name, number):
        self.options, self.stack, self.number, self.name = options, stack, number, f"{name}-{number}"
        self.random = random.Random(f"{options.seed} {self.name}")
        self.folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="replication-"))
        self.environment = {"NODEDB_TEST_THRESHOLDS": "low" if number % 2 else ""}
        self.servers = []

    def size(self, short, long):
        return short if self.options.short else long

    def postgres(self, *settings, is_newer=None):
        """Starts PostgreSQL 15, or the newer version if `--newer` names one."""
        is_newer = self.number % 2 if is_newer is None else is_newer
        initdb = ["--no-sync", "--encoding=UTF8", "--locale=C"]
        programs = self.options.newer if is_newer else None
        self.servers.append(Peer(settings=[*SETTINGS, *settings], initdb_options=initdb, programs=programs))
        self.stack.callback(self.servers[-1].close)
        return self.servers[-1]

    def node(self, *options, name=None, allow=ALLOW):
        """Starts NodeDB."""
        if self.options.stand_in:
            return self.postgres()
        data_dir, cores = f"{self.folder}/{name or len(self.servers)}", self.random.choice([1, 2, 4])
        options = ["--memory", "1GB", *allow, *options]
        self.servers.append(Node(self.options.ndb, data_dir, cores, options, self.environment))
        self.stack.callback(self.servers[-1].kill)
        return self.servers[-1]

    def ndb(self, *words, status=0, environment=None):
        """Runs a command, and returns its output."""
        command, environment = [self.options.ndb, *map(str, words)], os.environ | (environment or {})
        done = subprocess.run(command, env=environment, cwd=self.folder, capture_output=True, text=True, timeout=600)
        assert done.returncode == status, (words, done.returncode, done.stdout, done.stderr)
        return done.stdout + done.stderr

    def spawn(self, command, **arguments):
        """Starts a process that ends with the trial."""
        process = self.stack.enter_context(subprocess.Popen(command, cwd=self.folder, **arguments))
        self.stack.callback(process.kill)
        return process

    def subscribed(self, schema, tables, *node_options):
        """A source and a NodeDB with the same schema. The subscription `s` has copied the tables."""
        source, node = self.postgres(), self.node(*node_options)
        source.sql(schema, MARKS, f"CREATE PUBLICATION p FOR TABLE marks, {tables}")
        node.sql(schema, MARKS, f"CREATE SUBSCRIPTION s CONNECTION '{source.conninfo()}' PUBLICATION p")
        node.wait_for_copy()
        return source, node

    def check_logs(self):
        for server in self.servers:
            found = isinstance(server, Node) and re.search(".*(panicked|XX000).*", server.output(0))
            assert not found, found[0]


MARKS = "CREATE TABLE marks (n bigint PRIMARY KEY)"


def mark(source):
    """Commits a new mark, and returns the query that finds it."""
    n = time.monotonic_ns()
    source.sql(f"INSERT INTO marks VALUES ({n})")
    return f"SELECT count(*) = 1 FROM marks WHERE n = {n}"


def catch_up(source, *subscribers):
    """Waits until the subscribers have all that the source has committed."""
    query = mark(source)
    for subscriber in subscribers:
        subscriber.until("the last commit", query)


def compare(tables, source, *subscribers):
    """Returns the number of rows."""
    total = 0
    for table in tables:
        expected = source.rows(table)
        total += expected.total()
        for hops, subscriber in enumerate(subscribers, 1):
            found = subscriber.rows(table)
            missing, extra = ([line[:600] for line in rows][:2] for rows in (expected - found, found - expected))
            assert found == expected, f"the rows of {table} differ after {hops} hops: {missing=}, {extra=}"
    return total
