"""The NodeDB servers of a run, and the commands that copy one to another."""

import os
import shutil
import subprocess

from server import Server

from .attacks import VAULT
from .connection import GUEST, OWNER, Connection, quote
from .escalations import VAULT_ROUTINES
from .schema import SECRET

PASSWORD = "combinations"
ROLES = f"CREATE ROLE {quote(OWNER)}; CREATE ROLE {quote(GUEST)} LOGIN"


class Node:
    """A server on a data directory, with a superuser's connection."""

    def __init__(self, ndb, directory, cores):
        self.ndb, self.directory = ndb, directory
        self.secret_file = f"{directory}.csv"
        self._guest = None
        self.start(cores)

    def start(self, cores):
        self.server = Server(self.ndb, self.directory, cores, ["--memory", "1GB"])
        self.url = f"postgres://nodedb:{PASSWORD}@{self.server.pg}/nodedb"
        self.connection = Connection(self.url)

    def plant_secrets(self):
        self.connection.must(ROLES)
        for role in ("nodedb", GUEST):
            self.connection.must(f"ALTER ROLE {quote(role)} PASSWORD '{PASSWORD}'")
        for sql in VAULT.strip().splitlines() + VAULT_ROUTINES.strip().splitlines():
            self.connection.must(sql)
        with open(self.secret_file, "w") as file:
            file.write(f"word\n{SECRET}\n")

    @property
    def guest(self):
        """A connection on which the guest has logged in."""
        self._guest = self._guest or Connection(self.url.replace("nodedb:", GUEST.replace(" ", "%20") + ":"))
        return self._guest

    def command(self, *arguments):
        """Runs `ndb`; returns its error output if it fails."""
        done = subprocess.run([self.ndb, *arguments], capture_output=True, text=True, timeout=300)
        return done.stderr.strip() or f"exit status {done.returncode}" if done.returncode else None

    def kill(self):
        self.server.kill()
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
