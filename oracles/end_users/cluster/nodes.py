"""The processes of the cluster, and the results of its checks."""

import contextlib
import itertools
import subprocess

import psycopg

from testbed.server import Server

from ..site import until

OPTIONS = ["--cluster-port", "0", "--raft-log", "8MB", "--memory", "1GB", "--outbound-allow", "127.0.0.1"]
DATABASE = "app"
PLAIN = {"autocommit": True, "sslmode": "disable", "gssencmode": "disable"}
ATTEMPTS = 8


def connect(node, database=DATABASE):
    return psycopg.connect(node.url(database), **PLAIN)


def sql(node, text, database=DATABASE):
    """Runs statements as the superuser, and returns the rows of the first."""
    with connect(node, database) as connection:
        cursor = connection.execute(text)
        return [list(row) for row in cursor] if cursor.description else []


class Cluster(contextlib.ExitStack):
    """`nodes` has the running nodes. They take their numbers of cores from `cores`, in turn."""

    def __init__(self, ndb, folder, cores):
        super().__init__()
        self.binary, self.folder, self.cores = ndb, folder, itertools.cycle(cores)
        self.nodes, self.leader, self.numbers = [], None, itertools.count(1)
        # For each check None, or what was wrong.
        self.results = []

    def same(self, got, wanted, what):
        self.results.append(None if got == wanted else f"{what}: got {got!r}, wanted {wanted!r}"[:700])

    def ndb(self, *words):
        """Runs a command that must succeed, and returns its output."""
        done = subprocess.run([self.binary, *words], capture_output=True, text=True, cwd=self.folder, timeout=300)
        assert done.returncode == 0, done
        return done.stdout

    def serve(self, name, *options):
        """Starts a server. At the end it is killed, and its log must have no panic."""
        server = self.enter_context(
            Server(self.binary, f"{self.folder}/{name}", next(self.cores), [*OPTIONS, *options])
        )
        self.callback(lambda: self.same("panicked" in server.output(0), False, f"a panic of {name}"))
        return server

    def add(self, *options):
        name = f"node{next(self.numbers)}"
        if self.nodes:
            options += ("--join", self.nodes[0].fields["peer"], "--join-token", self.token)
        else:
            self.token = self.ndb("cluster", "init", "--data-dir", name).split()[0]
        self.nodes.append(node := self.serve(name, *options))
        return node

    def kill(self, node):
        node.kill()
        self.nodes.remove(node)

    def start(self, node):
        node.start(next(self.cores))
        self.nodes.append(node)

    def others(self):
        return [node for node in self.nodes if node is not self.leader]

    def followers(self):
        return [node for node in self.others() if "--no-vote" not in node.options]

    def settle(self):
        """Waits until all running nodes are ready. Returns a session of the leader, which ends with its tenure."""

        def session():
            states = [node.get("/readyz") for node in self.nodes]
            if states.count("ready: leader") == 1 and all(state.startswith("ready") for state in states):
                self.leader = self.nodes[states.index("ready: leader")]
                with contextlib.suppress(psycopg.OperationalError):
                    return connect(self.leader, "nodedb")

        found = until(session, 120)
        assert found, [(node.get("/readyz"), node.tail(600)) for node in self.nodes]
        return found

    def steadily(self, work, *arguments):
        """Returns `work(*arguments)`. A busy machine can cause an election. Work that has failed during one is repeated."""
        for _ in range(ATTEMPTS):
            before = len(self.results)
            with contextlib.closing(self.settle()) as witness:
                try:
                    value = work(*arguments)
                    if not any(self.results[before:]) or is_alive(witness):
                        return value
                except Exception:
                    if is_alive(witness):
                        raise
            print(f"{work.__name__} is repeated after an election")
            del self.results[before:]
        raise SystemExit("the leader keeps changing")

    def transfer(self, node):
        command = [self.binary, "cluster", "transfer", node.fields["node"], "--data-dir", node.data_dir]
        assert until(lambda: subprocess.run(command, capture_output=True).returncode == 0, 120), node.tail()


def is_alive(connection):
    try:
        return bool(connection.execute("SELECT 1"))
    except psycopg.Error:
        return False
