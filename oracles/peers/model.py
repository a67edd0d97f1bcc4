"""What a node's rows may be, derived from the writes that have reached it.

The server keeps one stamp for each value. This model keeps every write, with the set of writes that its node had seen. A
value may be that of any write which no other write has seen, unless another one is certainly later. The guide leaves the
exact time of a write open, so a write has an interval of times. A counter is the sum of a set of additions.

A row exists while it has an insert that no deletion has seen. If such an insert has not seen a deletion either, the row's values
depend on the order of the pulls, and the model allows any.
"""

import dataclasses


@dataclasses.dataclass(frozen=True, eq=False)
class Write:
    """One value of one column, written between the times `earliest` and `latest`."""

    value: object
    earliest: int
    latest: int
    seen: frozenset


@dataclasses.dataclass
class Row:
    """`latest` bounds the times of its writes."""

    # For each insert that no deletion has seen, the inserts that were deleted before it.
    inserts: dict = dataclasses.field(default_factory=dict)
    deleted: frozenset = frozenset()
    latest: int = 0
    writes: dict = dataclasses.field(default_factory=dict)
    # The amount of each addition to the counter, by a unique number.
    additions: dict = dataclasses.field(default_factory=dict)

    @property
    def is_alive(self):
        return bool(self.inserts)

    @property
    def has_outlived_deletion(self) -> bool:
        return any(seen != self.deleted for seen in self.inserts.values())

    def snapshot(self):
        return Row(dict(self.inserts), self.deleted, self.latest, dict(self.writes), dict(self.additions))

    def concurrent(self, column):
        """The writes of a column that no other write has seen."""
        writes = self.writes.get(column, frozenset())
        return writes.difference(*(write.seen for write in writes))

    def winners(self, column):
        """The writes of a column of which one must be shown."""
        writes = self.concurrent(column)
        return [own for own in writes if not any(other.earliest > own.latest for other in writes)]


class Copy:
    """One node's copy of a table. `defaults` has the default of each column that is no key and no counter."""

    def __init__(self, defaults):
        self.defaults, self.rows = dict(defaults), {}

    def snapshot(self):
        other = Copy(self.defaults)
        other.rows = {key: row.snapshot() for key, row in self.rows.items()}
        return other

    def is_alive(self, key):
        return key in self.rows and self.rows[key].is_alive

    def insert_or_delete(self, key, now):
        old = self.rows.get(key, Row())
        inserts = {} if old.is_alive else {object(): old.deleted}
        self.rows[key] = Row(inserts, old.deleted.union(old.inserts), max(now, old.latest + 1))

    def write(self, key, values, now):
        row = self.rows[key]
        row.latest = max(now, row.latest + 1)
        for column, value in values.items():
            seen = row.writes.get(column, frozenset())
            earliest = max([now, *(write.earliest + 1 for write in seen)])
            row.writes[column] = seen | {Write(value, earliest, row.latest, seen)}

    def add(self, key, number, amount, now):
        self.write(key, {}, now)
        self.rows[key].additions[number] = amount

    def merge(self, other):
        """Takes the writes of the columns that both copies have. Returns whether anything has changed."""
        has_changed = False
        for key, theirs in other.rows.items():
            before = self.rows.get(key, Row())
            deleted = before.deleted | theirs.deleted
            row = before.snapshot() if before.inserts.keys() - deleted else Row()
            inserts = before.inserts | theirs.inserts
            row.inserts, row.deleted = {own: seen for own, seen in inserts.items() if own not in deleted}, deleted
            # The next write follows all that the node has seen of the key, also in an earlier life.
            row.latest = max(before.latest, theirs.latest)
            if theirs.inserts.keys() - deleted:
                row.additions |= theirs.additions
                for column in self.defaults.keys() & theirs.writes.keys():
                    row.writes[column] = row.writes.get(column, frozenset()) | theirs.writes[column]
            self.rows[key], has_changed = row, has_changed or row != before
        return has_changed

    def difference(self, rows):
        """Describes how `rows`, a dictionary for each key, differ from what is allowed. Returns None if they do not."""
        if wrong := rows.keys() ^ {key for key in self.rows if self.is_alive(key)}:
            return f"these keys are missing or should not exist: {wrong}"
        for key, found in rows.items():
            row = self.rows[key]
            if row.has_outlived_deletion:
                continue
            if found["total"] != sum(row.additions.values()):
                return f"the counter of {key} is {found['total']}, but the additions are {row.additions}"
            for column, default in self.defaults.items():
                allowed = [write.value for write in row.winners(column)] or [default]
                if found[column] not in allowed:
                    return f"{column} of {key} is {found[column]!r}, which is not in {allowed}"
        return None
