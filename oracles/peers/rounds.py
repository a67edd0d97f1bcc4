"""Rounds of writes while no link delivers, each followed by pulls over some of the links.

So the model knows what each write has seen, and every node is compared with it after every round. Between the rounds
clocks jump, nodes are killed, one is restored from a backup, and each adds a column at a time of its own.
"""

import itertools
import json
import time

from testbed.suite import wait

from .model import Copy
from .network import Network

SCHEMA = """CREATE TABLE items (id INT PRIMARY KEY, a TEXT, b TEXT DEFAULT 'none', total BIGINT NOT NULL DEFAULT 0)
    WITH (sync = 'peers', sync_counters = 'total'); CREATE INDEX ON items (a)"""
DEFAULTS = {"a": None, "b": "none"}
KEYS = range(14)
# Each node writes a row of its own in each round. When that row has arrived, so have all earlier writes of the node.
OWN_KEYS_FROM = 100
# Two nodes' clocks are equal or far apart, so the order of their times does not depend on the machine's speed.
OFFSETS_S = [0, 0, 7200, -7200, 86400 * 3, -86400 * 3]


class Rounds:
    def __init__(self, trial, shape):
        self.trial, self.random, self.numbers = trial, trial.random, itertools.count(1)
        self.network = Network(trial, shape, SCHEMA, "items")
        self.nodes = self.network.nodes
        self.copies = {node: Copy(DEFAULTS) for node in self.nodes}
        self.listed, self.writes, self.kills = set(), 0, 0

    def now(self, node):
        """The model's time of a write. A step is longer than any series of writes that each add a microsecond."""
        return 10**15 + node.offset_s * 10**9 + next(self.numbers) * 1000

    def new_values(self, columns):
        return {name: None if self.random.random() < 0.1 else f"{name}{next(self.numbers)}" for name in columns}

    def some_columns(self, node):
        return [name for name in self.copies[node].defaults if self.random.random() < 0.6]

    def insert(self, node, key):
        copy, values, amount = self.copies[node], self.new_values(self.some_columns(node)), self.random.randrange(9)
        names, row = ", ".join(["id", "total", *values]), [key, amount, *values.values()]
        marks = ", ".join(["%s"] * len(row))
        if self.random.random() < 0.2:
            with node.sql.cursor().copy(f"COPY items ({names}) FROM STDIN") as stream:
                stream.write_row(row)
        else:
            ending = self.random.choice(["", "ON CONFLICT DO NOTHING", "ON CONFLICT (id) DO UPDATE SET a = 'wrong'"])
            node.sql.execute(f"INSERT INTO items ({names}) VALUES ({marks}) {ending}", row)
        self.inserted(node, key, copy.defaults | values, amount)

    def inserted(self, node, key, values, amount):
        copy, now = self.copies[node], self.now(node)
        copy.insert_or_delete(key, now)
        copy.write(key, values, now)
        copy.add(key, next(self.numbers), amount, now)

    def update(self, node, key, values, amount=0):
        old = node.rows(f"SELECT * FROM items WHERE id = {key}")[key]
        counter = self.random.choice([f"items.total + {amount}", str(old["total"] + amount)])
        changes = ", ".join([*(f"{name} = %s" for name in values), f"total = {counter}"])
        forms = [
            f"UPDATE items SET {changes} WHERE id = {key}",
            f"UPDATE items SET {changes} WHERE id + 0 IN (SELECT {key})",
            f"INSERT INTO items (id) VALUES ({key}) ON CONFLICT (id) DO UPDATE SET {changes}",
            f"MERGE INTO items USING (SELECT {key} AS k) s ON id = k WHEN MATCHED THEN UPDATE SET {changes}",
        ]
        node.sql.execute(self.random.choice(forms), list(values.values()))
        copy, now = self.copies[node], self.now(node)
        copy.write(key, {name: own for name, own in values.items() if own != old[name]}, now)
        copy.add(key, next(self.numbers), amount, now)

    def write(self, node):
        copy, key, other, dice = self.copies[node], *self.random.sample(KEYS, 2), self.random.random()
        self.writes += 1
        if not copy.is_alive(key):
            self.insert(node, key)
        elif dice < 0.08:
            node.sql.execute(f"DELETE FROM items WHERE id = {key}")
            copy.insert_or_delete(key, self.now(node))
        elif dice < 0.14 and not copy.is_alive(other):
            old = node.rows(f"UPDATE items SET id = {other} WHERE id = {key} RETURNING *")[other]
            copy.insert_or_delete(key, self.now(node))
            self.inserted(node, other, {name: old[name] for name in copy.defaults}, old["total"])
        else:
            self.update(node, key, self.new_values(self.some_columns(node)), self.random.choice([0, 0, 1, -3, 1000]))

    def transaction(self, node):
        """Some writes that commit together or are rolled back."""
        before, is_kept = self.copies[node].snapshot(), self.random.random() < 0.8
        node.sql.execute("BEGIN")
        for _ in range(3):
            self.write(node)
        node.sql.execute("COMMIT" if is_kept else "ROLLBACK")
        if not is_kept:
            self.copies[node] = before

    def write_own_row(self, node):
        key = OWN_KEYS_FROM + self.nodes.index(node)
        if not self.copies[node].is_alive(key):
            self.insert(node, key)
        self.update(node, key, {name: f"own{next(self.numbers)}" for name in self.copies[node].defaults}, 1)

    def difference(self):
        for node, copy in self.copies.items():
            if found := copy.difference(node.rows("SELECT * FROM items")):
                return f"{node}: {found}"
        return None

    def pull(self, pairs):
        """Opens these links until every node has all that can reach it."""
        for node in self.nodes:
            self.write_own_row(node)
        assert not (found := self.difference()), f"before the pulls, {found}"
        while any([self.copies[puller].merge(self.copies[source]) for puller, source in pairs]):
            pass
        self.network.open_only(pairs)
        if self.random.random() < 0.3:
            time.sleep(self.random.random() / 20)
            self.random.choice(self.nodes).restart()
            self.kills += 1
        try:
            wait("the pulls", lambda: not self.difference())
        except AssertionError:
            raise AssertionError(f"{self.difference()}; open: {pairs}; errors: {self.network.errors()}") from None
        self.network.open_only([])
        for node in self.nodes:
            conflicts = node.sql.execute("SELECT value::text FROM ndb_sync_conflicts WHERE value IS NOT NULL")
            self.listed.update(str(json.loads(text)) for (text,) in conflicts)

    def add_column(self, node):
        node.sql.execute("ALTER TABLE items ADD COLUMN extra TEXT DEFAULT 'added'")
        self.copies[node].defaults["extra"] = "added"

    def restore(self, node, backup):
        """Replaces the node with its backup. The replies of the lost node that the links hold are lost too."""
        node.server.kill()
        for (_, source), link in self.network.links.items():
            if source is node:
                link.cut()
        node.server.data_dir += "-restored"
        self.trial.ndb("restore", f"{self.trial.folder}/backup", "--data-dir", node.server.data_dir)
        node.start()
        node.sql.execute("RESUME JOBS")
        self.copies[node] = backup

    def run(self, count):
        restored, links = self.random.choice(self.nodes), list(self.network.links)
        backup_at, restore_at = sorted(self.random.sample(range(1, count), 2))
        columns_at = {node: self.random.randrange(count) for node in self.nodes}
        for number in range(count):
            if number == backup_at:
                restored.sql.execute(f"BACKUP TO '{self.trial.folder}/backup'")
                backup = self.copies[restored].snapshot()
            if number == restore_at:
                self.restore(restored, backup)
            for node in self.nodes:
                if number >= columns_at[node] and "extra" not in self.copies[node].defaults:
                    self.add_column(node)
                if self.random.random() < 0.25:
                    node.set_clock(self.random.choice(OFFSETS_S))
            for node in self.random.choices(self.nodes, k=30):
                self.transaction(node) if self.random.random() < 0.2 else self.write(node)
            self.pull([pair for pair in links if self.random.random() < 0.6])
        self.pull(links)

    def check_equal(self):
        # The model does not tell when the rows that have outlived a deletion are complete.
        self.network.open_only(self.network.links)

        def equal_rows():
            first, *others = [node.rows("SELECT * FROM items") for node in self.nodes]
            return all(rows == first for rows in others) and first

        first = wait("equal nodes", equal_rows)
        for node in self.nodes:
            node.sql.execute("CHECK COLLECTION items")
        return first

    def check_conflicts(self, rows):
        """Each value that has lost to a concurrent write was listed. Returns their number."""
        copy, lost = self.copies[self.nodes[0]], set()
        keys = [key for key in rows if not copy.rows[key].has_outlived_deletion]
        for key, column in itertools.product(keys, copy.defaults):
            lost |= {write.value for write in copy.rows[key].concurrent(column)} - {rows[key][column], None}
        assert lost <= self.listed, f"these values have lost, but no node has listed them: {lost - self.listed}"
        return len(lost)

    def check_quiet(self):
        """Nodes that have the same rows send none, also on new connections."""
        self.network.open_only(self.network.links)
        for node in self.nodes:
            node.server.kill()
        for link in self.network.links.values():
            link.cut()
        for node in self.nodes:
            node.start()
        peers = lambda: [peer for node in self.nodes for peer in node.peers().values()]
        wait("a pull over each link", lambda: all(peer["synced_at"] for peer in peers()))
        assert all((peer["rows_received"], peer["path"]) == (0, "https") for peer in peers()), peers()
        # One write then crosses each link at most once, so it does not circle.
        self.write_own_row(self.nodes[0])
        for node in self.nodes:
            self.copies[node].merge(self.copies[self.nodes[0]])
        wait("the last write", lambda: not self.difference())
        time.sleep(1)
        assert all(peer["rows_received"] <= 1 for peer in peers()), peers()


def run(trial, shape):
    rounds = Rounds(trial, shape)
    rounds.run(trial.options.rounds or (5 if trial.options.short else 20))
    lost = rounds.check_conflicts(rounds.check_equal())
    rounds.check_quiet()
    return (
        f"{rounds.writes} writes, {rounds.kills} kills, {len(rounds.listed)} conflicts, {lost} of them in the last rows"
    )


def line(trial):
    return run(trial, "line")


def ring(trial):
    return run(trial, "ring")


def star(trial):
    return run(trial, "star")
