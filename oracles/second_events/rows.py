"""The writes of a trial, and the comparison of a server's rows with those that were acknowledged."""

import itertools

import psycopg

from .trial import Finding, Refused

ROWS = 16
# The rows of a batch in each table. A batch is one transaction, which writes to one shard or to many.
TABLES = {"plain": ROWS, "facts": ROWS, "pairs": 1, "files": 1, "shared": ROWS, "cold": ROWS}
SCHEMA = """
CREATE TABLE IF NOT EXISTS plain (batch int, id int, v text, PRIMARY KEY (batch, id));
CREATE INDEX IF NOT EXISTS plain_v ON plain (v);
CREATE TABLE IF NOT EXISTS facts (batch int, id int, v text, PRIMARY KEY (batch, id)) WITH (engine = 'columnar');
CREATE TABLE IF NOT EXISTS pairs (batch int PRIMARY KEY, id int, v text) WITH (engine = 'kv');
CREATE TABLE IF NOT EXISTS files (batch int PRIMARY KEY, id int, v text);
CREATE TABLE IF NOT EXISTS shared (batch int, id int, v text, PRIMARY KEY (batch, id)) WITH (sync = 'peers');
CREATE TABLE IF NOT EXISTS cold (batch int, id int, v text);
CREATE TABLE IF NOT EXISTS padding (id int PRIMARY KEY, v text)
"""


def value(table):
    text = "md5(batch || '.' || id)"
    return (
        f"(SELECT string_agg(md5({text} || g), '' ORDER BY g) FROM generate_series(1, 600) g)"
        if table == "files"
        else text
    )


def connect(server, options=""):
    return psycopg.connect(server.url(), autocommit=True, connect_timeout=10, options=options)


def ask(server, *statements, options=""):
    """The rows of the last statement. Raises Refused for any error."""
    try:
        with connect(server, options) as connection:
            for sql in statements:
                cursor = connection.execute(sql)
            return cursor.fetchall() if cursor.description else None
    except psycopg.Error as error:
        raise Refused(f"{error.sqlstate} {error}") from None


def create_schema(trial, server):
    """Can be repeated after an error."""
    if not ask(server, "SELECT 1 FROM pg_tablespace WHERE spcname = 'lake'"):
        ask(server, f"CREATE TABLESPACE lake LOCATION 'file://{trial.folder}/lake'")
    ask(server, SCHEMA)


class Rows:
    """`present` has the acknowledged batches as (table, number). `unknown` has those whose last write has failed."""

    def __init__(self, trial):
        self.trial, self.numbers, self.present, self.unknown = trial, itertools.count(), set(), set()

    def copy(self):
        """The state of this moment. Later writes to either get other numbers."""
        copied = Rows(self.trial)
        copied.numbers, copied.present, copied.unknown = self.numbers, set(self.present), set(self.unknown)
        return copied

    def statement(self):
        """A random write, the batch that it changes, and whether that exists afterwards."""
        random = self.trial.random
        if self.present and random.random() < 0.15:
            table, batch = random.choice(sorted(self.present))
            return f"DELETE FROM {table} WHERE batch = {batch}", (table, batch), False
        table, batch = random.choice(["plain", *TABLES]), next(self.numbers)
        source = f"(SELECT {batch} AS batch, generate_series(1, {TABLES[table]}) AS id) AS own"
        return f"INSERT INTO {table} SELECT batch, id, {value(table)} FROM {source}", (table, batch), True

    def write(self, server, count=None):
        """Writes some batches. Raises Refused if one fails."""
        try:
            with connect(server) as connection:
                for _ in range(count or self.trial.random.randint(4, 20)):
                    sql, batch, is_present = self.statement()
                    if is_cold := batch[0] == "cold":
                        connection.execute("ALTER TABLE cold SET TABLESPACE pg_default")
                    self.unknown.add(batch)
                    connection.execute(sql)
                    self.unknown.remove(batch)
                    (self.present.add if is_present else self.present.discard)(batch)
                    if is_cold:
                        connection.execute("ALTER TABLE cold SET TABLESPACE lake")
        except psycopg.Error as error:
            raise Refused(f"{error.sqlstate} {error}") from None

    def differences(self, server, options=""):
        """What differs from the acknowledged rows. Raises Refused if a table cannot be read."""
        found = {}
        # The second reading of `plain` uses its index.
        queries = [(table, f"v = {value(table)}") for table in TABLES] + [("plain", "v >= '0'")]
        for table, condition in queries:
            sql = f"SELECT batch, count(*) FROM {table} WHERE {condition} GROUP BY 1"
            counts = {(table, batch): count for batch, count in ask(server, sql, options=options)}
            wanted = {batch for batch in self.present if batch[0] == table}
            found.setdefault("missing", set()).update(wanted - set(counts) - self.unknown)
            found.setdefault("unexpected", set()).update(set(counts) - wanted - self.unknown)
            found.setdefault("half there", set()).update(own for own, n in counts.items() if n != TABLES[table])
        return "; ".join(f"{len(own)} batches {what}: {sorted(own)[:4]}" for what, own in found.items() if own)

    def check(self, what, server, options=""):
        """Returns true if the server has exactly the rows, and false if it explains why not."""
        try:
            differences = self.differences(server, options)
        except Refused as error:
            self.trial.explains(f"reading {what}", error)
            return False
        if differences:
            raise Finding(f"{what} reports no error, with {differences}")
        return True
