"""The isolated machine of one check: its folder, its addresses and its servers."""

import os
import subprocess
import time
from pathlib import Path

import psycopg

from testbed.server import Server

PACKAGING = Path(__file__).resolve().parents[2] / "packaging"
PASSWORD = "Lovelace"
# This only ends a hang.
PATIENCE_S = 90


def same(found, expected):
    assert found == expected, f"found {found!r}, expected {expected!r}"


def until(what, condition):
    """Returns the first true value of `condition()`. A failed connection counts as false."""
    deadline, last = time.monotonic() + PATIENCE_S, None
    while time.monotonic() < deadline:
        try:
            if last := condition():
                return last
        except (psycopg.OperationalError, OSError) as error:
            last = error
        time.sleep(0.05)
    raise AssertionError(f"waited in vain for {what}: {last}")


def connect(address, **settings):
    url = f"postgres://nodedb:{PASSWORD}@{address}/nodedb"
    return psycopg.connect(url, autocommit=True, gssencmode="disable", connect_timeout=30, **settings)


def sql(node, text, **settings):
    """Runs statements in a new session, and returns the rows of the first."""
    with connect(node.pg, **settings) as connection:
        cursor = connection.execute(text)
        return cursor.fetchall() if cursor.description else []


def eventually(node, text, rows, **settings):
    """Waits until statements return these rows. They are repeated if the leader changes."""
    until(f"{rows} from {text}", lambda: sql(node, text, **settings) == rows)


def ready(*nodes):
    until("the nodes to be ready", lambda: all(node.get("/readyz").startswith("ready") for node in nodes))


def leader(nodes):
    return until("a leader", lambda: next((node for node in nodes if node.get("/readyz") == "ready: leader"), None))


class Site:
    """All addresses of 10.0.0.0/24 belong to this machine, but a server takes them for other machines."""

    def __init__(self, arguments, folder):
        self.binary, self.old, self.is_long = arguments.ndb, arguments.old, arguments.long
        self.folder, self.processes = Path(folder), []
        self.folder.chmod(0o755)
        os.chdir(folder)
        os.umask(0o022)
        os.environ["HOME"] = folder
        for name in ("NODEDB_URL", "NODEDB_TOKEN", "PGPASSWORD"):
            os.environ.pop(name, None)
        Path("password").write_text(PASSWORD)
        Path("hosts").write_text("127.0.0.1 localhost\n10.0.0.1 db.example.com other.example.com\n")
        setup = "ip link set lo up; ip address add 10.0.0.1/24 dev lo; mount --bind hosts /etc/hosts"
        # Other users must be able to run the binary.
        setup += '; mkdir bin; touch bin/ndb; mount --bind "$0" bin/ndb'
        subprocess.run(["sh", "-ec", setup, self.binary], check=True)

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        for process in self.processes:
            process.kill()
            if kind:
                print(f"--- {process.log}\n{process.tail(1500)}")
            assert "panicked" not in process.output(0), process.output(0)

    def run(self, *words, binary=None, stdin="", user=None, **environment):
        command = [binary or self.folder / "bin/ndb", *words]
        identity = {"user": user, "group": user, "extra_groups": []} if user else {}
        environment = os.environ | environment
        return subprocess.run(
            command, capture_output=True, text=True, input=stdin, env=environment, timeout=PATIENCE_S, **identity
        )

    def ndb(self, *words, **options):
        """Runs `ndb`, which must succeed, and returns its output."""
        done = self.run(*words, **options)
        assert done.returncode == 0, done
        return done.stdout.strip()

    def refused(self, why, *words, **options):
        """Runs `ndb`, which must fail with a message that contains `why`."""
        done = self.run(*words, **options)
        assert done.returncode and why in done.stderr, done
        return done

    def serve(self, name, *options, binary=None, **environment):
        options = ["--cluster-port", "0", *options]
        server = Server(binary or self.binary, self.folder / name, 1, options, environment, is_started=False)
        self.processes.append(server)
        server.start()
        return server

    def joining(self, node):
        """The options with which a new node joins the cluster of `node`."""
        return [
            "--join",
            node.fields["peer"],
            "--join-token",
            self.ndb("cluster", "token", "--data-dir", node.data_dir),
        ]

    def cluster(self, count, *options, **release):
        self.ndb("cluster", "init", "--data-dir", "node1", **release)
        nodes = [self.serve("node1", *options, **release)]
        nodes += [self.serve(f"node{n}", *options, *self.joining(nodes[0]), **release) for n in range(2, count + 1)]
        ready(*nodes)
        return nodes
