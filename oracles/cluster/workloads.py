"""Unique inserts, sequences, loads, a change stream and consumers. Their tables last for the whole run.

A workload has:

* setup(connection, round): creates its objects; it is called again after an interruption
* start(clients): adds its clients
* verify(connection): returns a list of problems; the clients have stopped
"""

import collections
import contextlib
import itertools
import types

import psycopg

from events.consumers import differences

from .clients import is_unknown


def create(connection, text):
    """An attempt that was interrupted may have created the objects already."""
    with contextlib.suppress(psycopg.errors.DuplicateObject, psycopg.errors.DuplicateTable):
        connection.execute(text)


@contextlib.contextmanager
def outcome(outcomes, key):
    """Notes whether the write inside was acknowledged (True), has failed (False), or is unknown (None)."""
    outcomes[key] = None
    try:
        yield
    except psycopg.Error as error:
        outcomes[key] = None if is_unknown(error) else False
        raise
    outcomes[key] = True


def compare(outcomes, found):
    """The problems of the set of writes that was found. Unknown outcomes are known from then on."""
    lost = [key for key, happened in outcomes.items() if happened and key not in found]
    extra = [key for key in found if outcomes.get(key, False) is False]
    outcomes.update({key: key in found for key in outcomes})
    return [
        f"{len(keys)} writes {what}: {keys[:8]}"
        for what, keys in [("are lost", lost), ("failed and are there", extra)]
        if keys
    ]


class Inserts:
    """Clients compete for the same unique names. A 23505 is a read: that name must be there in the end."""

    name = "unique inserts"

    def __init__(self):
        self.ids, self.outcomes, self.taken = itertools.count(), {}, set()

    def setup(self, connection, _):
        connection.execute("CREATE TABLE IF NOT EXISTS names (id bigint PRIMARY KEY, name bigint UNIQUE)")

    def start(self, clients):
        for _ in range(2):
            clients.add(self.name, self.insert, 1)

    def insert(self, connection, rng):
        id_ = next(self.ids)
        row = (id_, id_ // 2 + rng.randrange(2))
        try:
            with outcome(self.outcomes, row):
                connection.execute("INSERT INTO names VALUES (%s, %s)", row)
        except psycopg.errors.UniqueViolation:
            self.taken.add(row[1])

    def verify(self, connection):
        rows = connection.execute("SELECT id, name FROM names").fetchall()
        names = collections.Counter(name for _, name in rows)
        problems = [f"the name {name} is there {count} times" for name, count in names.items() if count > 1]
        problems += [f"the name {name} gave 23505 and is not there" for name in self.taken - set(names)]
        return problems + compare(self.outcomes, set(rows))


class Sequence:
    """No value is given twice, also if nothing was written with it."""

    name = "sequence"

    def __init__(self):
        self.values = []

    def setup(self, connection, _):
        connection.execute("CREATE SEQUENCE IF NOT EXISTS numbers")

    def start(self, clients):
        for _ in range(2):
            clients.add(self.name, self.draw, 1)

    def draw(self, connection, rng):
        with connection.transaction(force_rollback=True) if rng.random() < 0.3 else contextlib.nullcontext():
            rows = connection.execute(
                "SELECT nextval('numbers') FROM generate_series(1, %s::int)", (rng.choice([1, 1, 40]),)
            )
            self.values += [value for (value,) in rows]

    def verify(self, _):
        repeated = [value for value, count in collections.Counter(self.values).items() if count > 1]
        return [f"{len(repeated)} values were given twice: {repeated[:8]}"] if repeated else []


class Loads:
    """A COPY is there completely or not at all."""

    name = "loads"

    def setup(self, connection, _):
        self.batches, self.outcomes = itertools.count(), {}
        connection.execute("DROP TABLE IF EXISTS loaded")
        connection.execute("CREATE TABLE loaded (batch int, n int, pad text, PRIMARY KEY (n, batch))")

    def start(self, clients):
        clients.add(self.name, self.load, 12)

    def load(self, connection, rng):
        batch, rows = next(self.batches), rng.choice([10, 200, 200, 1500])
        with outcome(self.outcomes, (batch, rows)), connection.cursor().copy("COPY loaded FROM STDIN") as copy:
            for n in range(rows):
                copy.write(f"{batch}\t{n}\t{rng.randbytes(750).hex()}\n")

    def verify(self, connection):
        return compare(self.outcomes, set(connection.execute("SELECT batch, count(*) FROM loaded GROUP BY batch")))


class Stream:
    """A reader keeps a copy of a table, and resumes at its last commit on any node. Each event must fit that copy."""

    name = "change stream"
    READ = "SELECT commit_ts, key, before, after FROM STREAM feed_changes SINCE %s"

    def __init__(self):
        self.versions, self.outcomes, self.problems = itertools.count(), {}, []
        self.copy, self.seen, self.position, self.last_commit = {}, set(), None, []

    def setup(self, connection, _):
        connection.execute("CREATE TABLE IF NOT EXISTS feed (id int PRIMARY KEY, version bigint)")
        create(connection, "CREATE CHANGE STREAM feed_changes ON feed WITH (retention_bytes = 64000000)")

    def start(self, clients):
        clients.add("stream writes", self.write, 1)
        clients.add("stream reads", self.read, 1.5)

    def write(self, connection, rng):
        version, first = next(self.versions), rng.randrange(40)
        if rng.random() < 0.2:
            return connection.execute("DELETE FROM feed WHERE id = %s", (first,))
        upsert = """INSERT INTO feed SELECT g, %s FROM generate_series(%s::int, %s::int) g
                    ON CONFLICT (id) DO UPDATE SET version = excluded.version"""
        with outcome(self.outcomes, version):
            connection.execute(upsert, (version, first, first + rng.randrange(4)))

    def read(self, connection, _=None):
        events = connection.execute(self.READ, (self.position,)).fetchall()
        again = [event for event in events if event[0] == self.position]
        if sorted(map(str, again)) != sorted(map(str, self.last_commit)):
            self.problems.append(f"the commit {self.position} was {self.last_commit} and is now {again}")
        for event in events[len(again) :]:
            commit, key, before, after = event
            if commit < (self.position or 0) or before != self.copy.get(key["id"]):
                self.problems.append(f"{event} does not follow {self.copy.get(key['id'])} at {self.position}")
            self.last_commit = [*self.last_commit, event] if commit == self.position else [event]
            self.position, self.copy[key["id"]] = commit, after
            self.seen |= {after["version"]} if after else set()

    def verify(self, connection):
        self.read(connection)
        copy = {(row["id"], row["version"]) for row in self.copy.values() if row}
        differing = copy ^ set(connection.execute("SELECT id, version FROM feed"))
        problems = self.problems + compare(self.outcomes, self.seen)
        return problems + ([f"the copy and the table differ in {sorted(differing)[:8]}"] if differing else [])


class Consumer:
    """A counter of `consumers.py`: an async trigger or a consumer group, whose effects must happen exactly once."""

    def __init__(self, name, counter):
        self.name, self.counter = name, counter

    def setup(self, connection, round_):
        if round_ == 0:
            self.counter.setup(types.SimpleNamespace(execute=lambda text: create(connection, text)))

    def start(self, clients):
        clients.add(self.name, self.counter.work, 2)

    def verify(self, connection):
        connection.execute("SET statement_timeout = '1min'")
        letters = "SELECT name, last_error FROM ndb_consumers WHERE dead_letters > 0"
        return self.counter.check(connection) + differences(connection, "dead letters", letters, "SELECT 1 WHERE false")


class Replicas:
    """All nodes have the same rows. It has no clients, but the tables that faults write."""

    name = "replicas"

    def setup(self, connection, _):
        connection.execute("CREATE TABLE IF NOT EXISTS ballast (id int PRIMARY KEY, pad bytea)")
        connection.execute("CREATE TABLE IF NOT EXISTS spread (id int PRIMARY KEY, n int)")
        connection.execute("INSERT INTO spread SELECT generate_series(1, 16), 0 ON CONFLICT DO NOTHING")
        connection.execute("CREATE SEQUENCE IF NOT EXISTS turns")

    def start(self, _):
        pass

    def verify(self, connection):
        problems = [f"CHECK CLUSTER: {row}" for row in connection.execute("CHECK CLUSTER")]
        counts = connection.execute("SELECT DISTINCT n FROM spread").fetchall()
        return problems + ([f"half of an update of all rows is there: {counts}"] if len(counts) > 1 else [])
