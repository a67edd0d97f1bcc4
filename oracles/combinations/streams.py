"""Copies of tables that are kept up to date from their change streams alone."""

import json
from collections import Counter

from .connection import Difference, literal, quote
from .schema import EXPIRY_COLUMN


def canonical(text, table):
    """A row as a comparable value: fields beside the columns, and no NULLs."""
    row = json.loads(text)
    row.update(row.pop("document", None) or {})
    # Events and to_jsonb write a geometry in different forms. Events have the OID of a reg value, not its name.
    shapes = {
        column.name for column in table.columns if column.type.startswith(("geometry", "vector", "sparsevec", "reg"))
    }
    return json.dumps(
        {name: name in shapes or value for name, value in row.items() if value is not None}, sort_keys=True
    )


def read_table(connection, table):
    pairs = ", ".join(f"{literal(column.name)}, {column.sql}" for column in table.columns)
    rows = connection.must(f"SELECT jsonb_build_object({pairs}) FROM {table.sql}")
    return Counter(canonical(text, table) for (text,) in rows)


def is_expired(row):
    return json.loads(row).get(EXPIRY_COLUMN, "").startswith("2001")


class Follower:
    """The reader of one stream."""

    def __init__(self, name):
        self._name = name
        self._since = None
        self._rows = None

    def check(self, connection, table):
        """Applies the new events, and compares the copy with the table. No transaction may be open."""
        since = "" if self._since is None else f" SINCE {self._since}"
        events = connection.must(f"SELECT commit_ts, op, before, after FROM STREAM {quote(self._name)}{since}")
        events = [event for event in events if event[0] != self._since]
        actual = read_table(connection, table)
        if self._rows is None or any(op == "reset" for _, op, _, _ in events):
            self._rows = actual
        else:
            for _, op, before, after in events:
                if op == "truncate":
                    self._rows.clear()
                self._rows.subtract([canonical(before, table)] if before else [])
                self._rows.update([canonical(after, table)] if after else [])
        self._since = events[-1][0] if events else self._since
        # The event for an expired row comes when the row is deleted in the background.
        copy = {row: count for row, count in self._rows.items() if count and not is_expired(row)}
        if copy != dict(actual):
            raise Difference(
                f"the copy from stream {quote(self._name)} has {copy}\n  the table has {dict(actual)}\n"
                f"  after the events {events}"
            )
