"""Replication slots over all tables of a round.

One slot is read around each schema change, and its changes must lead from the tables before to the tables after. Another
is read only at the end, when many of these tables have changed or are gone. It must send the same.
"""

from collections import Counter

from replication.decoders import pgoutput

from .connection import Difference, literal, quote
from .schema import EXPIRY_COLUMN

TABLES = """
SELECT schemaname, tablename, a.name FROM pg_publication_tables, unnest(attnames) WITH ORDINALITY a (name, at)
JOIN pg_attribute ON attname = a.name
WHERE attrelid = format('%I.%I', schemaname, tablename)::regclass AND attgenerated = '' AND schemaname <> 'vault'
ORDER BY 1, 2, a.at"""
CHANGES = "pg_logical_slot_get_binary_changes({}, NULL, NULL, 'proto_version', '1', 'publication_names', 'everything')"
NAMES = ["prompt", "late"]


def is_expired(row):
    return (row.get(EXPIRY_COLUMN) or "").startswith("2001")


class Slots:
    """Its methods do nothing unless `is_active`. No transaction may be open."""

    def __init__(self, round_, is_active):
        self._round, self._is_active = round_, is_active
        self._tables, self._commits = {}, []

    def _must(self, sql):
        return self._round.node.connection.must(sql)

    def create(self):
        if self._is_active:
            self._must("CREATE PUBLICATION everything FOR ALL TABLES")
            for name in NAMES:
                self._must(f"SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')")

    def _read(self, slot):
        messages = self._must(f"SELECT encode(data, 'hex') FROM {CHANGES.format(literal(slot))}")
        data = b"".join(bytes.fromhex(text) + b"\n" for (text,) in messages)
        return list(pgoutput(data, set(), name=lambda schema, table: (schema, table)))

    def _read_tables(self):
        columns = {}
        for schema, table, column in self._must(TABLES):
            columns.setdefault((schema, table), []).append(column)
        query = lambda table, names: f"SELECT {', '.join(map(quote, names))} FROM ONLY {'.'.join(map(quote, table))}"
        return {
            table: [dict(zip(names, row)) for row in self._must(query(table, names))]
            for table, names in columns.items()
        }

    def skip(self):
        """Goes on from the present tables, because a schema change may have changed rows without an event."""
        if self._is_active:
            self._commits += self._read("prompt")
            self._tables = self._read_tables()

    def check(self):
        """Applies the changes since the last call. No schema may have changed since then."""
        if not self._is_active:
            return
        commits = self._read("prompt")
        self._commits += commits
        for change in (change for commit in commits for change in commit if change.table in self._tables):
            self._apply(change)
        stored, counted = self._read_tables(), lambda rows: Counter(str(row) for row in rows if not is_expired(row))
        for table, rows in self._tables.items():
            if counted(rows) != counted(stored[table]):
                raise Difference(f"a slot leaves {rows} in {table}\n  the table has {stored[table]}\n  after {commits}")

    def _apply(self, change):
        rows = self._tables[change.table]
        if change.kind == "T":
            rows.clear()
        if change.kind in "UD":
            found = next((row for row in rows if change.old.items() <= row.items()), None)
            if found is not None:
                rows.remove(found)
            # A query has never shown a row that had expired.
            elif change.kind == "U" or not self._may_expire(change.table):
                raise Difference(f"a slot sends {change}\n  but the table had {rows}")
        if change.kind in "IU":
            rows.append(change.new)

    def _may_expire(self, table):
        return any(own[:2] == table and own[2] == EXPIRY_COLUMN for own in self._must(TABLES))

    def end(self):
        if not self._is_active:
            return
        self.check()
        # The job that removes expired rows may commit between the two readings.
        late = self._read("late")[: len(self._commits)]
        for ours, theirs in zip(late + [None], self._commits):
            if ours != theirs:
                raise Difference(f"a slot that is read late sends {ours}\n  instead of {theirs}")
        for name in NAMES:
            self._must(f"SELECT pg_drop_replication_slot('{name}')")
        self._must("DROP PUBLICATION everything")
        self._is_active = False
