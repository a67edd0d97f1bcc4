"""What the scripts share: a server of their own, statements, and a list of what was wrong. NDB names the binary."""

import os
import sys

import psycopg

sys.path.append(os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
from server import LocalCluster, NotReady, Server

NDB = os.environ["NDB"]


class OwnServer(Server):
    """A server on a new data directory, with these flags."""

    def __init__(self, *flags):
        super().__init__(NDB, options=flags)

    def starts_again(self):
        """Kills the server, and returns whether it gets ready again."""
        try:
            self.restart()
        except NotReady:
            return False
        return True

    def connect(self, user="nodedb"):
        """Every user of these scripts has the password pw."""
        return psycopg.connect(self.url(), user=user, password="pw", autocommit=True, prepare_threshold=None)


def local_cluster(*flags):
    """Three nodes on new data directories, with these flags."""
    return LocalCluster(NDB, 3, flags)


def run(connection, *statements):
    for statement in statements:
        cursor = connection.execute(statement)
    return cursor.fetchall() if cursor.description else None


def attempt(connection, *statements):
    """The rows of the last statement, or the first error."""
    try:
        return run(connection, *statements)
    except psycopg.Error as error:
        return error


wrong = []


def expect(holds, what):
    if not holds:
        wrong.append(what)
        print("WRONG:", what)
