"""Offline sync on the tables of a round. PostgreSQL has none, so a replica is compared with a query of its role.

A synced table in the vault stays, so the attacks and the checks after a dump, a restore and a kill cover it too.
"""

from sync.offline import Refused, Replica

from . import writes
from .connection import GUEST, OWNER, SUPERUSER, Difference, quote
from .node import PASSWORD
from .schema import SECRET
from .statements import attempt

# What a copy of the database must have.
CATALOG = ["SELECT * FROM ndb_synced_tables"]
WRITES = [writes.insert, writes.update, writes.update, writes.delete] * 2


def create(round_):
    node = round_.node.connection
    node.must(
        """CREATE TABLE IF NOT EXISTS vault.synced (id int PRIMARY KEY, word text, "a, b" int) WITH (sync = true, sync_counters = '"a, b"')"""
    )
    node.must(f"INSERT INTO vault.synced VALUES (1, '{SECRET}') ON CONFLICT DO NOTHING")


def compare(round_, replica, role):
    try:
        replica.pull()
    except Refused as refusal:
        # A policy can fail, as it would in a query.
        if refusal.args[0].startswith("XX") or role is SUPERUSER:
            raise Difference(f"a pull of {replica.table} fails: {refusal}") from None
        replica.position = None
        return
    if role == GUEST and SECRET in str(replica.received):
        raise Difference(f"a pull of {replica.table} gives {replica.received[-1]}")
    columns = next((list(row["values"]) for row in replica.rows.values()), None)
    sql = f"SELECT {', '.join(map(quote, columns)) if columns else 1} FROM {replica.table}"
    answer = (round_.node.guest if role else round_.node.connection).run(sql)
    # A replica gets CHAR(n) without its padding.
    trimmed = lambda rows: sorted((tuple(value and value.rstrip(" ") for value in row) for row in rows), key=repr)
    if trimmed(answer.rows) != trimmed(replica.values()):
        raise Difference(f"{sql}\n  gives {answer} to {role}\n  but its replica has {replica.values()}")


def check(round_):
    """Syncs each table, writes at random, and pushes values back that were pulled."""
    node, synced = round_.node.connection, ["vault.synced"]
    for table in round_.schema.tables:
        sql = f"ALTER TABLE {table.sql} SET (sync = true)"
        answer = node.run(sql, OWNER)
        round_.log(sql, answer.code)
        if answer.code not in (None, "0A000"):
            raise Difference(f"{sql}\n  fails: {answer}")
        synced += [] if answer.code else [table.sql]
    names = (f"r{round_.draw.getrandbits(60)}" for _ in iter(int, 1))
    replicas = [
        (Replica(round_.node, next(names), table, role or "nodedb", PASSWORD, is_text=True), role)
        for table in synced
        for role in (SUPERUSER, GUEST)
    ]
    for write in [None, *filter(None, (attempt(round_.draw, make) for make in WRITES))]:
        if write:
            round_.log(write.sql, node.run(write.sql, OWNER).code)
        for replica, role in replicas:
            compare(round_, replica, role)
    for replica, role in replicas:
        for row in list(replica.rows.values())[:3]:
            for name in [name for name in row["values"] if name not in row["key"]][:3]:
                replica.write("update", row["key"], set={name: row["values"][name]})
        try:
            round_.log(f"-- a push to {replica.table}: {replica.changes}", str(replica.push()))
        except Refused as refusal:
            raise Difference(f"a push of {replica.changes} fails: {refusal}") from None
        compare(round_, replica, role)
    for table in synced[1:]:
        node.must(f"ALTER TABLE {table} RESET (sync)")
