"""A partitioned table whose partitions change, and a copy of it that follows its change stream. `views` uses both."""

import collections
import json

COLUMNS = ["id int NOT NULL", "k int", "g text", "n numeric", "f float8", "m mood", "p char(3)"]
COLUMNS += ["at timestamptz NOT NULL", "x text", "y int", "added int"]
ROW = "id, k, g, x, y, added"
# Rows with the ids from 20 go to the default partition, unless `f2` exists.
CREATE = """
CREATE TABLE f0 PARTITION OF f FOR VALUES FROM (0) TO (10);
CREATE TABLE f1 PARTITION OF f FOR VALUES FROM (10) TO (20) PARTITION BY HASH (id);
CREATE TABLE f10 PARTITION OF f1 FOR VALUES WITH (modulus 2, remainder 0);
CREATE TABLE f11 PARTITION OF f1 FOR VALUES WITH (modulus 2, remainder 1);
CREATE TABLE rest PARTITION OF f DEFAULT
"""
LEAVES = ["f0", "f10", "f11", "rest"]


def change(rng, insert):
    """Returns a transaction that changes the partitions, and whether the stream may show a `reset` or `truncate` for it."""
    columns, leaf = ", ".join(rng.sample(COLUMNS, len(COLUMNS))), rng.choice(LEAVES)
    room = "LOCK f; DROP TABLE IF EXISTS f2; DELETE FROM f WHERE id BETWEEN 20 AND 29"
    bound, first = "FOR VALUES FROM (20) TO (30)", rng.randrange(1, 1 << 20) * 100
    return rng.choice(
        [
            (f"{room}; CREATE TABLE f2 PARTITION OF f {bound}; {insert}", True),
            (
                f"{room}; CREATE TABLE f2 ({columns}); INSERT INTO f2 (id, k, at) VALUES (25, 1, '2024-01-02+00');"
                f" ALTER TABLE f ATTACH PARTITION f2 {bound}; {insert}",
                True,
            ),
            (
                "ALTER TABLE f DETACH PARTITION f1; UPDATE f1 SET k = 3 WHERE id < 13;"
                " ALTER TABLE f ATTACH PARTITION f1 FOR VALUES FROM (10) TO (20)",
                True,
            ),
            (f"TRUNCATE {leaf}", True),
            (f"CREATE INDEX ON {leaf} ((k + {first}))", True),
            (
                f"CREATE TABLE f{first} PARTITION OF f FOR VALUES FROM ({first}) TO ({first + 1});"
                f" INSERT INTO f (id, k, at) VALUES ({first}, 2, '2024-01-01+00')",
                False,
            ),
            *[(f"ALTER TABLE {leaf} SET TABLESPACE lake", False)] * 3,
        ]
    )


def move_back(connection):
    for leaf in LEAVES:
        connection.execute(f"ALTER TABLE {leaf} SET TABLESPACE pg_default")


class Copy:
    """The rows of `f` according to its stream."""

    def __init__(self, connection):
        connection.execute("CREATE CHANGE STREAM of_f ON f WITH (snapshot)")
        self.rows, self.since, self.last = self._table(connection), 0, (0, [])

    @staticmethod
    def _shown(row):
        return json.dumps([row[column] for column in ROW.split(", ")])

    def _table(self, connection):
        return collections.Counter(json.dumps(row) for row in connection.execute(f"SELECT {ROW} FROM f"))

    def problems(self, connection, may_reset, counts):
        """Applies the new events. Nobody may write meanwhile."""

        def read(since):
            query = f"SELECT commit_ts, op, before, after FROM STREAM of_f SINCE {since}"
            return connection.execute(query).fetchall()

        # The last events came from memory, and may now come from the log. Positions count them, so the order matters.
        since, last = self.last
        if read(since)[: len(last)] != last:
            yield f"the events since {since} are no longer {last}"
        events, table = read(self.since), self._table(connection)
        self.last = self.since, events
        self.since = events[-1][0] + 1 if events else self.since
        operations = {op for _, op, _, _ in events}
        if operations & {"reset", "truncate"} and not may_reset:
            yield f"a reset without a cause in {events}"
        for _, op, before, after in events:
            if op == "truncate":
                self.rows.clear()
            self.rows.subtract([self._shown(before)] if before else [])
            self.rows.update([self._shown(after)] if after else [])
        if "reset" not in operations and self.rows != table:
            yield f"the stream's copy has {self.rows - table} and lacks {table - self.rows} after {events}"
        counts["events of partitions"] += len(events) * ("reset" not in operations)
        self.rows = table
        snapshot = collections.Counter(
            self._shown(row) for (row,) in connection.execute("SELECT after FROM STREAM of_f")
        )
        if snapshot != table:
            yield f"the stream's snapshot has {snapshot - table} and lacks {table - snapshot}"
