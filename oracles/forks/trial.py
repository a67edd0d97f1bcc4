"""What a trial works with: a source that may be forked, its forks, and their processes and folders."""

import collections
import contextlib
import glob
import os
import pathlib
import random
import socket

import psycopg

from testbed.suite import Trial, connect, wait

# What CREATE FORK returns, after the name.
Fork = collections.namedtuple("Fork", "name url commit_ts is_cloned")
PORTS_PER_FORK = 2


def free_ports(forks):
    """A value for `--fork-ports`. It is below the ports that the kernel gives to clients."""
    count = forks * PORTS_PER_FORK
    while True:
        first = random.randrange(10_000, 30_000)
        with contextlib.suppress(OSError):
            for port in range(first, first + count):
                socket.create_server(("127.0.0.1", port)).close()
            return f"{first}-{first + count - 1}"


def create(connection, name, clauses=""):
    return Fork(name, *connection.execute(f"CREATE FORK {name} {clauses}").fetchone())


def reset(connection, name):
    return Fork(name, *connection.execute(f"ALTER FORK {name} RESET").fetchone())


def outcome(connection, statement):
    """The rows of a statement, or its SQLSTATE."""
    try:
        cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else []
    except psycopg.Error as error:
        return error.sqlstate or "08006"


def column(connection, name):
    """A column of `ndb_forks`, by the names of the forks."""
    return dict(connection.execute(f"SELECT name, {name} FROM ndb_forks").fetchall())


def has_ended(pid):
    """A dying process loses its arguments before it closes its files. It has ended when only a zombie is left."""
    try:
        status = pathlib.Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return True
    return "State:\tZ" in status and "Threads:\t1\n" in status


class ForkTrial(Trial):
    """A trial with one source, whose forks are in `fork_dir`."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.source = self.fork_dir = None
        self.is_encrypted = self.number % 2 == 1
        if self.is_encrypted:
            self.environment["NODEDB_KEY_FILE"] = self.key_file()

    def start_source(self, *options, forks=4, data_dir="source", fork_dir=None):
        self.source = self.server(data_dir, "--shards", "4", "--fork-ports", free_ports(forks), *options)
        self.source.options += ["--fork-dir", fork_dir] if fork_dir else []
        self.fork_dir = fork_dir or f"{self.source.data_dir}/forks"
        self.source.start()
        return self.source

    def session(self, **login):
        """A new connection to the source."""
        return self.connect(self.source.url(), **login)

    def processes(self):
        """The processes, other than the servers of the trial, whose arguments name the folder of a fork."""
        found = set()
        for path in glob.glob("/proc/[0-9]*/cmdline"):
            with contextlib.suppress(OSError):
                if f"{self.fork_dir}/".encode() in pathlib.Path(path).read_bytes():
                    found.add(int(path.split("/")[2]))
        return found - {server.pid for server in self.servers if server.process}

    def folders(self):
        return set(os.listdir(self.fork_dir)) if os.path.exists(self.fork_dir) else set()

    def end_source(self, is_killed=True):
        """Ends the source. Its children must end with it."""
        children = self.processes()
        self.source.kill() if is_killed else self.source.stop()
        wait("the end of the children", lambda: not self.processes() and all(map(has_ended, children)))

    def wait_until_running(self):
        """Waits until every fork runs. Returns their URLs by their names. Nothing else may be left of any fork."""
        with connect(self.source.url()) as connection:
            wait("the forks to run", lambda: set(column(connection, "state").values()) <= {"running"})
            pids = column(connection, "pid")
            wait("a process for each fork, and no other", lambda: self.processes() == set(pids.values()))
            wait("a folder for each fork, and no other", lambda: self.folders() == pids.keys())
            return column(connection, "url")

    def check_nothing_remains(self):
        left = self.wait_until_running()
        assert not left, f"these forks remain: {left}"
