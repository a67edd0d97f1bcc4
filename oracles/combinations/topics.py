"""Topics, consumer groups, schedules and snapshots of streams, over the tables of a round.

The topic, its group and the schedule stay, so the checks after a dump, a restore and a kill compare them too.
"""

from .connection import Difference
from .schema import EXPIRY_COLUMN

SETUP = [
    'CREATE TOPIC IF NOT EXISTS vault."select" WITH (partitions = 3)',
    'CREATE CONSUMER GROUP IF NOT EXISTS "a""b" ON TOPIC vault."select"',
    """CREATE OR REPLACE SCHEDULE vault."user" CRON '0 0 29 2 *' AS PUBLISH TO vault."select" KEY 'it''s' VALUE '1'""",
]
TAKE = 'SELECT key, value FROM TOPIC vault."select" GROUP "a""b" LIMIT {}'
# What a copy of the database must have.
CATALOG = [
    "SELECT * FROM ndb_topic_partitions",
    "SELECT name, source, owner, partition, position FROM ndb_consumer_groups",
    "SELECT name, owner, timing, statement FROM ndb_schedules",
    'SELECT * FROM vault."select"',
]


def same_from_topic(round_):
    node, tables = round_.node.connection, round_.schema.tables
    for sql in SETUP:
        node.must(sql)
    node.must(TAKE.format(100000))
    for table in [table for table in tables if table.columns][:2]:
        column = round_.draw.choice(table.columns).sql
        rows = f"SELECT {column}::text, to_jsonb({column}::text) FROM {table.sql}"
        node.must(f'PUBLISH TO vault."select" {rows}')
        node.must("BEGIN")
        node.must(TAKE.format(2))
        node.end("ROLLBACK")
        taken, expected = node.must(TAKE.format(100000)), node.must(rows)
        if sorted(taken, key=repr) != sorted(expected, key=repr):
            raise Difference(f"{rows}\n  gives {expected}\n  and after PUBLISH the group takes {taken}")
    node.must("""PUBLISH TO vault."select" VALUE '"not consumed"'""")


def same_from_snapshot(round_):
    """A snapshot also has the expired rows that are not deleted yet."""
    node = round_.node.connection
    tables = [table for table in round_.schema.tables if not table.column(EXPIRY_COLUMN)]
    if tables:
        node.must(f"CREATE CHANGE STREAM everything ON {', '.join(table.sql for table in tables)} WITH (snapshot)")
        counts = " + ".join(f"(SELECT count(*) FROM {table.sql})" for table in tables)
        [(read, expected)] = node.must(f"SELECT count(*), {counts} FROM STREAM everything")
        node.must("DROP CHANGE STREAM everything")
        if read != expected:
            raise Difference(f"the snapshot of a stream of all tables has {read} rows, and the tables have {expected}")
