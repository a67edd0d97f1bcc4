"""The tables of a round, shared with a second node that begins empty. Both write, and both must end with the same rows."""

import os
import time

from . import writes
from .connection import OWNER, Difference, literal
from .node import PASSWORD, ROLES, ConnectedServer
from .statements import attempt

# What a copy of the database must have.
CATALOG = ["SELECT name, tables, url, enabled FROM ndb_peers", "SELECT * FROM ndb_peer_secrets"]
WRITES = [writes.insert, writes.update, writes.update, writes.delete] * 2
WAIT_S = 120
# An old row that violates a NOT VALID check cannot be stored on another node. It holds back the pull.
HELD_BACK = "(23514)"


def create(round_):
    """A disabled peer stays, so the checks after a dump, a restore and a kill cover it."""
    node = round_.node.connection
    if not node.must("SELECT 1 FROM ndb_peers"):
        node.must(
            "CREATE TABLE vault.shared (id uuid PRIMARY KEY, n numeric) WITH (sync = 'peers', sync_counters = 'n')"
        )
        node.must("""CREATE PEER "a peer" CONNECTION 'http://a:b@127.0.0.1:1'; ALTER PEER "a peer" DISABLE""")
        node.must("""ALTER PEER "a peer" ADD TABLE vault.shared""")


def drop(round_):
    """A database with a peer cannot be a template."""
    round_.node.connection.must('DROP PEER IF EXISTS "a peer"; DROP TABLE IF EXISTS vault.shared')


def share(round_):
    shared = []
    for table in round_.schema.tables:
        sql = f"ALTER TABLE {table.sql} SET (sync = 'peers')"
        answer = round_.node.connection.run(sql, OWNER)
        round_.log(sql, answer.code)
        if answer.code not in (None, "0A000"):
            raise Difference(f"{sql}\n  fails: {answer}")
        shared += [] if answer.code else [table]
    return shared


def converge(nodes, tables):
    deadline = time.monotonic() + WAIT_S
    while True:
        answers = [(table, [node.connection.run(table.select()) for node in nodes]) for table in tables]
        differing = [(table.sql, *both) for table, both in answers if both[0].outcome() != both[1].outcome()]
        errors = [str(node.connection.must("SELECT last_error FROM ndb_peers WHERE enabled")) for node in nodes]
        if not differing or any(HELD_BACK in error for error in errors):
            return
        if time.monotonic() > deadline:
            raise Difference(f"the peers differ, with the errors {errors}:\n" + "\n".join(map(str, differing[0])))
        time.sleep(0.2)


def check(round_):
    node, file, tables = round_.node, f"{round_.node.directory}-peer.sql", share(round_)
    if not tables:
        return
    if error := node.command("dump", file, "--schema-only", "--url", node.url()):
        raise Difference(f"ndb dump fails: {error}")
    with ConnectedServer(node.ndb, f"{node.directory}-peer", round_.draw.randint(1, 3)) as other:
        other.connection.must(f"{ROLES}; ALTER ROLE nodedb PASSWORD '{PASSWORD}'")
        if error := node.command("load", file, "--url", other.url()):
            raise Difference(f"ndb load fails: {error}")
        os.remove(file)
        nodes, names = [node, other], ", ".join(table.sql for table in tables)
        for own, theirs in (nodes, nodes[::-1]):
            url = literal(f"http://nodedb:{PASSWORD}@{theirs.http}/{theirs.database}")
            own.connection.must(f"CREATE PEER other CONNECTION {url} FOR TABLE {names}")
        converge(nodes, tables)
        for number, write in enumerate(filter(None, (attempt(round_.draw, make) for make in WRITES))):
            round_.log(
                f"/* on peer {number % 2} */ {write.sql}", nodes[number % 2].connection.run(write.sql, OWNER).code
            )
        converge(nodes, tables)
        for table in tables:
            if problems := other.connection.must(f"CHECK COLLECTION {table.sql}"):
                raise Difference(f"CHECK COLLECTION {table.sql} finds {problems} on the peer")
    node.connection.must("DROP PEER other")
