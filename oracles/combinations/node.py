"""The NodeDB servers of a run, and the commands that copy one to another."""

import contextlib
import os
import shutil
import subprocess
import time

import psycopg

from forks.trial import free_ports
from testbed.server import START_TIMEOUT_S, Server

from . import versions
from .attacks import VAULT
from .connection import END_USER, GUEST, OWNER, Connection, Difference, quote
from .escalations import VAULT_ROUTINES
from .reference import EXTENSION_DIR
from .schema import SCHEMAS, SECRET

PASSWORD = "combinations"
SETTINGS = ["--memory", "1GB", "--outbound-allow", "127.0.0.1", "--extension-dir", EXTENSION_DIR]
SETTINGS += ["--rest-schemas", ",".join(SCHEMAS)]
ROLES = f"CREATE ROLE {quote(OWNER)}; CREATE ROLE {quote(GUEST)} LOGIN; CREATE ROLE {quote(END_USER)}"


def settings():
    return [*SETTINGS, "--fork-ports", free_ports(1)]


class ConnectedServer:
    """A server on a data directory, with a superuser's connection."""

    # The options with which `ndb restore` finds the server's backups.
    restore_options = ()

    def __init__(self, ndb, directory, cores, database="nodedb"):
        self.ndb, self.directory, self.database = ndb, directory, database
        self.secret_file = f"{directory}.csv"
        self._guest = None
        self.start(cores)

    def start(self, cores):
        self.connect(Server(self.ndb, self.directory, cores, settings()))

    def connect(self, server):
        self.server = server
        self.http = server.http
        self.connection = Connection(self.url())

    def url(self, role="nodedb"):
        return self.server.url(self.database, role, PASSWORD)

    def plant_secrets(self):
        self.connection.must(ROLES)
        for role in ("nodedb", GUEST):
            self.connection.must(f"ALTER ROLE {quote(role)} PASSWORD '{PASSWORD}'")
        for sql in (
            VAULT.strip().splitlines() + VAULT_ROUTINES.strip().splitlines() + versions.VAULT.strip().splitlines()
        ):
            self.connection.must(sql)
        with open(self.secret_file, "w") as file:
            file.write(f"word\n{SECRET}\n")

    @property
    def guest(self):
        """A connection on which the guest has logged in."""
        self._guest = self._guest or Connection(self.url(GUEST))
        return self._guest

    def command(self, *arguments):
        """Runs `ndb`; returns its error output if it fails."""
        done = subprocess.run([self.ndb, *arguments], capture_output=True, text=True, timeout=300)
        return done.stderr.strip() or f"exit status {done.returncode}" if done.returncode else None

    def kill(self):
        self.server.kill()
        self.disconnect()

    def restart(self, cores):
        self.kill()
        self.start(cores)

    def disconnect(self):
        for connection in filter(None, (self.connection, self._guest)):
            connection.close()
        self._guest = None

    def remove(self):
        self.kill()
        shutil.rmtree(self.directory)
        os.remove(f"{self.directory}.log")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.remove()


class ConnectedCluster(ConnectedServer):
    """A follower of three nodes. A kill hits the leader, so the checks after it are answered by a former follower."""

    def __init__(self, ndb, directory, cores):
        os.mkdir(directory)
        init = [ndb, "cluster", "init", "--data-dir", f"{directory}/0"]
        self.token = subprocess.run(init, capture_output=True, text=True, check=True).stdout.split()[0]
        self.servers = [None] * 3
        super().__init__(ndb, directory, cores)

    def start(self, cores):
        for slot, server in enumerate(self.servers):
            if not server:
                peer = next(filter(None, self.servers), None)
                join = ["--join", peer.fields["peer"], "--join-token", self.token] if peer else []
                options = [*settings(), "--cluster-port", "0", *join]
                self.servers[slot] = Server(self.ndb, f"{self.directory}/{slot}", 1 + (cores + slot - 1) % 4, options)
        deadline = time.monotonic() + START_TIMEOUT_S
        while sorted(roles := [server.get("/readyz", 5).removeprefix("ready: ") for server in self.servers]) != [
            "follower",
            "follower",
            "leader",
        ]:
            if time.monotonic() > deadline:
                raise Difference(f"the cluster is not ready: {roles}")
            time.sleep(0.1)
        self.leader = roles.index("leader")
        self.connect(self.servers[roles.index("follower")])

    def check_replicas(self):
        if differences := self.connection.must("CHECK CLUSTER"):
            raise Difference(f"CHECK CLUSTER: {differences}")

    def kill(self):
        self.servers[self.leader].kill()
        self.servers[self.leader] = None
        self.disconnect()

    def remove(self):
        for server in filter(None, self.servers):
            server.kill()
        self.disconnect()
        shutil.rmtree(self.directory)


class ConnectedSplit(ConnectedServer):
    """A cluster for one round, in the middle of which its read replica splits off with the round's database.

    The clients stay with the first node, which relays them from then on. A kill hits the new group.
    """

    restore_options = ("--group", "1")

    def __init__(self, ndb, directory, cores):
        os.mkdir(directory)
        init = [ndb, "cluster", "init", "--data-dir", f"{directory}/source"]
        token = subprocess.run(init, capture_output=True, text=True, check=True).stdout.split()[0]
        options = ["--cluster-port", "0"]
        self.source = Server(ndb, f"{directory}/source", cores, [*settings(), *options])
        options += ["--no-vote", "--join", self.source.fields["peer"], "--join-token", token]
        self.replica = Server(ndb, f"{directory}/replica", cores % 4 + 1, [*settings(), *options], is_started=False)
        with contextlib.closing(Connection(self.source.url())) as first:
            first.must("CREATE DATABASE moving")
        super().__init__(ndb, directory, cores, "moving")

    def start(self, cores):
        self.replica.start(cores)
        self.wait_for("SELECT bool_and(problem IS NULL) FROM ndb_nodes")

    def wait_for(self, condition):
        """Connects again until a query gives true."""
        deadline = time.monotonic() + START_TIMEOUT_S
        while time.monotonic() < deadline:
            with contextlib.suppress(psycopg.OperationalError):
                self.connect(self.source)
                if self.connection.run(condition).rows == [("t",)]:
                    return
                self.disconnect()
            time.sleep(0.2)
        raise Difference(f"{condition} stays false:\n{self.source.tail()}{self.replica.tail()}")

    def split(self, round_):
        round_.history.append("-- the database moves to a new group")
        words = ["cluster", "split", "--nodes", "2", "--databases", self.database]
        if error := self.command(*words, "--data-dir", self.source.data_dir):
            raise Difference(f"ndb cluster split fails: {error}")
        self.disconnect()
        self.wait_for("SELECT bool_and(split = 'finished') FROM ndb_groups")

    def kill(self):
        self.replica.kill()
        self.disconnect()

    def remove(self):
        self.kill()
        self.source.kill()
        shutil.rmtree(self.directory)
