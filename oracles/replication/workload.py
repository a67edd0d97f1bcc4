"""Tables of every shape that replication treats differently, and random transactions on them."""

import contextlib
import math
import random
import threading

import psycopg

from buckets.trial import refusal, wait
from lake.types import LISTED, USER_TYPES, VALUES

from .trial import MARKS

KEYS, TOTAL = 12, 2400
SCHEMA = f"""
{MARKS};
CREATE TABLE accounts (id int PRIMARY KEY, balance bigint NOT NULL);
CREATE TABLE vaults (id int PRIMARY KEY, balance bigint NOT NULL);
CREATE TABLE docs (id int PRIMARY KEY, n int, body text);
CREATE TABLE notes (n int, word text, body text);
CREATE TABLE journal (n int, word text);
CREATE TABLE seats (id int PRIMARY KEY, place int UNIQUE);
CREATE TABLE codes (code text NOT NULL, n int);
CREATE UNIQUE INDEX codes_code ON codes (code);
CREATE TABLE events (id int, kind int, n int, PRIMARY KEY (id, kind)) PARTITION BY RANGE (kind);
CREATE TABLE events_low PARTITION OF events FOR VALUES FROM (0) TO (2);
CREATE TABLE events_high PARTITION OF events FOR VALUES FROM (2) TO (4);
CREATE TABLE scratch (id int PRIMARY KEY, word text);
CREATE TABLE "Odd name" ("select" int PRIMARY KEY, gone int, "a""b" text);
ALTER TABLE "Odd name" DROP gone;
ALTER TABLE notes REPLICA IDENTITY FULL;
ALTER TABLE journal REPLICA IDENTITY FULL;
ALTER TABLE codes REPLICA IDENTITY USING INDEX codes_code
"""
TABLES = "accounts vaults docs notes journal seats codes events_low events_high scratch".split() + ['"Odd name"']
# No random transaction writes the account -1.
FIRST_ROWS = f"""
INSERT INTO accounts SELECT generate_series(0, {KEYS - 1}), {TOTAL // KEYS // 2};
INSERT INTO seats SELECT id, id FROM accounts;
INSERT INTO accounts VALUES (-1, 0);
INSERT INTO vaults TABLE accounts
"""
SUM = "SELECT (SELECT sum(balance) FROM accounts) + (SELECT sum(balance) FROM vaults)"

# {a} and {b} are keys, {n} is a number, and {large} is a text that PostgreSQL stores outside of its row.
TRANSFER = "UPDATE accounts SET balance = balance - {n} WHERE id = {a}; UPDATE vaults SET balance = balance + {n} WHERE id = {b}"
WRITES = [
    TRANSFER,
    TRANSFER,
    "INSERT INTO docs VALUES ({a}, {n}, {large}) ON CONFLICT (id) DO UPDATE SET body = excluded.body",
    "UPDATE docs SET n = {n} WHERE id <= {a}",
    "DELETE FROM docs WHERE id = {b} AND id <> {a}; UPDATE docs SET id = {b} WHERE id = {a}",
    "UPDATE docs SET body = NULL WHERE id = {a}",
    "INSERT INTO notes VALUES ({a}, NULL, NULL), ({a}, NULL, NULL), ({b}, {word}, {large})",
    "UPDATE notes SET word = {word} WHERE n = {a}",
    "DELETE FROM notes WHERE n = {a}",
    "INSERT INTO journal VALUES ({n}, {word})",
    # Two rows swap a unique value. In no order can the two net changes be applied as updates.
    "UPDATE seats SET place = -1 - place WHERE place IN ({a}, {b}); UPDATE seats SET place = {a} + {b} + 1 + place WHERE place < 0",
    "INSERT INTO codes VALUES ('c{a}', {n}) ON CONFLICT (code) DO UPDATE SET n = excluded.n",
    "DELETE FROM codes WHERE code = 'c{b}'; UPDATE codes SET code = 'c{b}' WHERE code = 'c{a}'",
    "INSERT INTO events VALUES ({a}, {b} % 4, {n}) ON CONFLICT DO NOTHING",
    "DELETE FROM events WHERE id = {a} AND kind = 3; UPDATE events SET kind = 3 WHERE id = {a} AND kind = {b} % 3",
    "INSERT INTO scratch SELECT g, {word} FROM generate_series({a}, {n}) g ON CONFLICT DO NOTHING",
    "DELETE FROM scratch WHERE id % {KEYS} = {a}",
    "INSERT INTO scratch VALUES (-1, {word}); DELETE FROM scratch WHERE id = -1",
    "SAVEPOINT s; DELETE FROM vaults WHERE id = {a}; ROLLBACK TO s",
    """INSERT INTO "Odd name" VALUES ({a}, {word}) ON CONFLICT ("select") DO UPDATE SET "a""b" = {word}""",
]
RARE_WRITES = ["TRUNCATE scratch", "TRUNCATE events", "TRUNCATE notes, codes", "TRUNCATE events_high"]
# Only PostgreSQL can change one of several equal rows.
ONE_OF_EQUAL = [
    "DELETE FROM notes WHERE ctid = (SELECT min(ctid) FROM notes WHERE n = {a})",
    "UPDATE notes SET n = {b} WHERE ctid = (SELECT min(ctid) FROM notes WHERE n = {a})",
]
WORDS = ["NULL", "''", "'plain'", "'é\t\\N\n😀'", "'it''s'"]
EXTENSIONS = ["citext", "hstore", "ltree", "vector", "postgis"]
# These values name only objects that all servers have, and that every search path finds.
SHARED_NAMES = {"aclitem": ["reader=r*w/reader"], "regclass": ["pg_class"], "regtype": ["integer"]}
# NodeDB stores the -0 of a halfvec as 0, which is equal but has another text.
NEGATIVE_ZERO = ("[65504,-0]", "[65504,0]")
# These types have no binary form that means the same on another server.
TEXT_ONLY = ("reg", "aclitem")
TYPES_PER_TABLE = 8


def create(source, *others, is_binary=False):
    """Creates the tables on all servers. Returns a `Workload` for them."""
    available = {name for (name,) in source.sql("SELECT name FROM pg_available_extensions")}
    extensions = [f"CREATE EXTENSION {name}" for name in EXTENSIONS if name in available]
    for server in (source, *others):
        server.sql(*extensions, "CREATE ROLE reader", USER_TYPES, SCHEMA)
    columns = list(shared_types(source, others, is_binary))
    typed = {
        f"typed_{at}": columns[at : at + 2 * TYPES_PER_TABLE] for at in range(0, len(columns), 2 * TYPES_PER_TABLE)
    }
    for server in (source, *others):
        for table, own in typed.items():
            definitions = ", ".join(f"c{at} {name}" for at, (name, _) in enumerate(own))
            server.sql(f"CREATE TABLE {table} (id int PRIMARY KEY, {definitions})")
    return Workload(typed)


def is_received(connection, value):
    """Whether PostgreSQL reads its own binary form of a value. It refuses that of an empty tsquery or int2vector."""
    run = connection.pgconn.exec_params
    sent = run(f"SELECT {value}".encode(), [], result_format=1)
    return not sent.error_message and not run(b"SELECT $1", [sent.get_value(0, 0)], [sent.ftype(0)], [1]).error_message


def shared_types(source, others, is_binary):
    """Yields the types that all servers can store, alone and in arrays, with the values that the source accepts."""
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(server.connect()) for server in (source, *others)]
        listed = set.intersection(*({name for (name,) in own.execute(LISTED)} for own in connections))
        is_stored = lambda name: (
            not any(refusal(own, f"CREATE TEMP TABLE probe (v {name}); DROP TABLE probe") for own in connections)
        )
        lacking = [name for name in listed - set(VALUES) if is_stored(name)]
        # PostgreSQL in the place of NodeDB has more types.
        assert not lacking or type(others[0]) is type(source), f"no values for the types {lacking}"
        for name, texts in (VALUES | SHARED_NAMES).items():
            spelled = '"char"' if name == "char" else name
            values = [f"{psycopg.sql.quote(text.replace(*NEGATIVE_ZERO))}::{spelled}" for text in texts]
            values = [value for value in values if not refusal(connections[0], f"SELECT {value}")]
            values = [value for value in values if not is_binary or is_received(connections[0], value)]
            if not values or is_binary and name.startswith(TEXT_ONLY) or not is_stored(spelled):
                continue
            yield spelled, values
            if not name.endswith("vector") or name in ("vector", "tsvector"):
                arrays = [f"ARRAY[{', '.join(values)}, NULL]", f"ARRAY[[{values[0]}], [NULL::{spelled}]]", "'{}'"]
                if is_stored(f"{spelled}[]"):
                    yield f"{spelled}[]", arrays


class Workload:
    """`typed` has the columns of each table of types: the type's name and its values."""

    def __init__(self, typed):
        self.typed, self.tables, self.writes = typed, [*TABLES, *typed], list(WRITES)

    def every_value(self, first_id):
        """Statements that write each value of each type once."""
        for table, columns in self.typed.items():
            for at in range(max(len(values) for _, values in columns)):
                row = ", ".join(values[at] if at < len(values) else "NULL" for _, values in columns)
                yield f"INSERT INTO {table} VALUES ({first_id + at}, {row})"

    def statement(self, r):
        if self.typed and r.random() < 0.2:
            table, columns = r.choice(list(self.typed.items()))
            at, key = r.randrange(len(columns)), r.randrange(KEYS)
            return f"UPDATE {table} SET c{at} = {r.choice([*columns[at][1], 'NULL'])} WHERE id = {key}"
        large = f"'{r.randbytes(r.choice([3000, 20_000])).hex()}'"
        fields = {"a": r.randrange(KEYS), "b": r.randrange(KEYS), "n": r.randrange(100), "word": r.choice(WORDS)}
        return r.choice(RARE_WRITES if r.random() < 0.02 else self.writes).format(KEYS=KEYS, large=large, **fields)

    def transaction(self, r):
        statements = [self.statement(r) for _ in range(r.choice([1, 1, 3, 8]))]
        return "; ".join(["BEGIN", *statements, "ROLLBACK" if r.random() < 0.05 else "COMMIT"])


class Repeater:
    """Threads that call `step(connection, random)` on a server again and again, across its kills.

    They pause after `lead` steps more than `advance` has asked for. So they cannot outrun a slow subscriber without end.
    """

    def __init__(self, trial, server, step, threads=1, lead=math.inf):
        self.server, self.step, self.steps, self.error = server, step, 0, None
        self._lead = self._limit = lead
        self._is_over = threading.Event()
        seeds = [random.Random(trial.random.random()) for _ in range(threads)]
        self._threads = [threading.Thread(target=self._repeat, args=[seed], daemon=True) for seed in seeds]
        for thread in self._threads:
            thread.start()
        trial.stack.callback(self._is_over.set)

    def _repeat(self, r):
        while not self._is_over.wait(0.02):
            try:
                with self.server.connect(prepare_threshold=None) as connection:
                    while not self._is_over.wait(0.02):
                        if self.steps < self._limit:
                            self.step(connection, r)
                            self.steps += 1
            except (psycopg.OperationalError, psycopg.errors.UniqueViolation):
                # A lost connection, a deadlock, or a race for a key.
                continue
            except Exception as error:
                self.error = error
                return

    def advance(self, steps):
        wanted = self.steps + steps
        self._limit = wanted + self._lead
        wait(f"{steps} more steps", lambda: self.error or self.steps >= wanted)
        if self.error:
            raise self.error

    def stop(self):
        self._is_over.set()
        for thread in self._threads:
            thread.join()
        if self.error:
            raise self.error
