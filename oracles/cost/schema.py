"""Random schemas: accounts have orders and partitioned events, and orders have lines. Some accounts follow others.

The first four tables have the same ordinary columns, so most statements fit any of them. Their types, keys, indexes, partitions
and policies are drawn. Every value is a function of its row's number.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass

from . import datatypes
from .datatypes import Type

# A prime that scatters row numbers, so that the order of a column is not that of the table.
STRIDE = 7919
# Every third row has children, and it has up to three.
CHILDREN = 3
# But two of seven children belong to popular parents, by Zipf's law. One row in so many is popular.
ROWS_PER_POPULAR = 30
# One account in so many follows others. A multiple of CHILDREN, so that it has children.
ROWS_PER_FOLLOWER = 48
TENANTS = 3
KEYS = [["id"], ["tenant", "id"], ["tenant", "region", "id"]]
# The role that the policies restrict.
MEMBER = "member"


@dataclass
class Column:
    """`number(row)` selects the row's value of the type. It is None for NULL."""

    type: Type
    number: Callable[[int], int | None]
    is_nullable: bool = False

    def text(self, row):
        number = self.number(row)
        return None if number is None else self.type.text(number)


class Table:
    """`reference` names the columns that hold the key of the row in `parent`. `id`, `at` and `name` are unique."""

    def __init__(self, rng, name, rows, values, parent=None):
        self.name, self.rows, self.parent = name, rows, parent
        self.key, self.partitioning, self.bounds = rng.choice(KEYS), "", []
        self.columns = {
            "id": Column(rng.choice(datatypes.IDS), lambda row: row),
            "tenant": Column(rng.choice(datatypes.TENANTS), lambda row: row // 7 % TENANTS),
            "region": Column(datatypes.SMALLINT, lambda row: row // 5 % 4),
            "at": Column(rng.choice(datatypes.TIMES), lambda row: row),
            "name": Column(rng.choice([datatypes.TEXT, datatypes.VARCHAR]), self.scattered),
            "status": Column(rng.choice(datatypes.STATUSES), lambda row: 1 + row % 2 if row % 1999 else 0),
            "active": Column(datatypes.BOOLEAN, lambda row: int(row % 11 > 0)),
            "amount": Column(datatypes.NUMERIC, lambda row: row * 37 % 1000),
            "v": Column(values.pop(), lambda row: self.scattered(row) // 4),
            "w": Column(values.pop(), lambda row: row // 4 if row % 2503 else None, True),
        }
        self.reference = []
        if parent:
            self.reference = [name if name == "tenant" else f"{parent.name[:-1]}_{name}" for name in parent.key]
            for own, theirs in [("tenant", "tenant"), *zip(self.reference, parent.key)]:
                self.columns[own] = self.inherited(parent.columns[theirs])

    def __str__(self):
        return self.name

    def scattered(self, row):
        return row * STRIDE % self.rows

    def parent_row(self, row):
        place = self.scattered(row)
        if place % 7 < 2:
            return self.popular(int((self.rows / ROWS_PER_POPULAR) ** (place / self.rows)))
        return place // CHILDREN * CHILDREN

    def popular(self, rank):
        """The row of the parent that has this rank, from 1. Of 100,000 children the first has about 2,400."""
        return self.scattered(rank) // CHILDREN * CHILDREN

    def inherited(self, column):
        return Column(column.type, lambda row: column.number(self.parent_row(row)))

    def joined(self, own, theirs):
        """The condition that joins the table with its parent, under these aliases."""
        return " AND ".join(f"{own}.{a} = {theirs}.{b}" for a, b in zip(self.reference, self.parent.key))

    def partition(self, rng):
        method, name = rng.choice([("RANGE", "at"), ("RANGE", "id"), ("HASH", "id"), ("LIST", "tenant")])
        self.partitioning, text = f"PARTITION BY {method} ({name})", self.columns[name].type.text
        if name not in self.key:
            self.key = rng.choice([[name, "id"], ["id", name]])
        ends = ["MINVALUE", *(f"'{text(self.rows * n // 3)}'" for n in (1, 2)), "MAXVALUE"]
        self.bounds = {
            "RANGE": [f"FROM ({low}) TO ({high})" for low, high in zip(ends, ends[1:])],
            "HASH": [f"WITH (MODULUS 3, REMAINDER {n})" for n in range(3)],
            "LIST": [f"IN ('{text(n)}')" for n in range(TENANTS)],
        }[method]

    def create(self):
        columns = (f"{name} {c.type.name}{'' if c.is_nullable else ' NOT NULL'}" for name, c in self.columns.items())
        yield f"CREATE TABLE {self} ({', '.join(columns)}, PRIMARY KEY ({', '.join(self.key)})) {self.partitioning}"
        for number, bound in enumerate(self.bounds):
            yield f"CREATE TABLE {self}_{number} PARTITION OF {self} FOR VALUES {bound}"

    def csv(self):
        lines = ([column.text(row) for column in self.columns.values()] for row in range(self.rows))
        quoted = lambda text: "" if text is None else '"' + text.replace('"', '""') + '"'
        return "".join(",".join(map(quoted, line)) + "\n" for line in lines)

    def indexes(self, rng):
        choices = [
            ["(at)", "(at DESC)", "(at, id)"],
            ["(tenant, at, id)", "(tenant, at DESC, id DESC)"],
            ["(status)", "(status, at)", "(at) WHERE status = 'new'"],
            ["(v)", "(v DESC)", "(v, id)"],
            ["(w)", "(w, active)", "(w) INCLUDE (amount)"],
        ]
        if self.key[0] != "id":
            choices.append(["(id)"])
        if self.key[: len(self.reference)] != self.reference:
            choices.append([f"({', '.join(self.reference)}{rest})" for rest in ("", ", at", ", at DESC")])
        yield from (f"CREATE INDEX ON {self} {rng.choice(forms)}" for forms in choices)
        yield f"CREATE {'' if self.parent else 'UNIQUE '}INDEX ON {self} (name)"

    def policy(self, rng):
        tenant = f"current_setting('app.tenant')::{self.columns['tenant'].type.name}"
        conditions = [f"tenant = {tenant}", f"tenant = (SELECT {tenant})", f"tenant = {tenant} OR NOT active"]
        if self.parent:
            conditions.append(f"EXISTS (SELECT 1 FROM {self.parent} p WHERE {self.joined(self, 'p')})")
        yield f"ALTER TABLE {self} ENABLE ROW LEVEL SECURITY"
        yield f"CREATE POLICY own ON {self} USING ({rng.choice(conditions)})"

    def relations(self, rng):
        """The foreign key to the parent, and the views and the function that go along it."""
        reference, parent = ", ".join(self.reference), self.parent
        if not self.bounds:
            timing = rng.choice(["", "DEFERRABLE INITIALLY DEFERRED"])
            yield f"ALTER TABLE {self} ADD FOREIGN KEY ({reference}) REFERENCES {parent} ON DELETE CASCADE ON UPDATE CASCADE {timing}"
        yield f"CREATE VIEW {self}_joined AS SELECT c.*, p.name AS parent FROM {self} c JOIN {parent} p ON {self.joined('c', 'p')}"
        yield f"CREATE VIEW {self}_totals AS SELECT {reference}, sum(amount) AS total FROM {self} GROUP BY {reference}"
        yield f"CREATE VIEW {self}_ranked AS SELECT id, {reference}, row_number() OVER (PARTITION BY {reference} ORDER BY at DESC) AS place FROM {self}"
        types = ", ".join(self.columns[name].type.name for name in self.reference)
        given = " AND ".join(f"{name} = ${number}" for number, name in enumerate(self.reference, 1))
        yield f"CREATE FUNCTION {self}_of({types}) RETURNS SETOF {self} LANGUAGE sql STABLE AS 'SELECT * FROM {self} WHERE {given}'"


class Follows:
    """A junction table between accounts. A follower has about 40 rows, a few have hundreds, and popular accounts have more."""

    def __init__(self, accounts):
        self.accounts, self.id = accounts, accounts.columns["id"]
        self.followers = range(0, accounts.rows, ROWS_PER_FOLLOWER)

    def __str__(self):
        return "follows"

    def drawn(self, rng):
        """The row of an account that takes part. The first ones are drawn most often."""
        return self.followers[int(len(self.followers) * rng.random() ** 2)]

    def create(self):
        of = self.id.type.name
        return f"CREATE TABLE {self} (follower {of}, followed {of}, PRIMARY KEY (follower, followed))"

    def csv(self):
        rng, lines = random.Random(0), []
        for follower in self.followers:
            followed = {self.drawn(rng) for _ in range(min(1000, int(20 * rng.paretovariate(2))))}
            lines += [f"{self.id.text(follower)},{self.id.text(row)}\n" for row in sorted(followed)]
        return "".join(lines)

    def objects(self):
        yield f"CREATE INDEX ON {self} (followed, follower)"
        for name in ["follower", "followed"] if self.accounts.key == ["id"] else []:
            yield f"ALTER TABLE {self} ADD FOREIGN KEY ({name}) REFERENCES accounts ON DELETE CASCADE ON UPDATE CASCADE"


class Schema:
    """`before` and `after` are the statements to run before and after the rows are loaded.

    Three schemas of one seed with consecutive numbers have all types between them.
    """

    def __init__(self, seed, number, rows):
        deck = random.Random(seed).sample(datatypes.VALUES, len(datatypes.VALUES))
        values = [deck[(8 * number + n) % len(deck)] for n in range(8)]
        rng = random.Random(f"{seed} {number}")
        self.accounts = accounts = Table(rng, "accounts", rows, values)
        accounts.columns["boss"] = Column(accounts.columns["id"].type, lambda row: row // 4 if row else None, True)
        accounts.columns["tags"] = Column(datatypes.TAGS, lambda row: row // 3)
        accounts.columns["attrs"] = Column(datatypes.DOCUMENT, accounts.scattered)
        self.orders = Table(rng, "orders", rows, values, accounts)
        self.orders.key = rng.choice([key for key in KEYS if key != accounts.key])
        self.lines = Table(rng, "lines", rows, values, self.orders)
        self.lines.key = [*self.lines.reference, "id"]
        self.events = Table(rng, "events", rows, values, accounts)
        self.events.partition(rng)
        self.tables = [accounts, self.orders, self.lines, self.events]
        self.follows = Follows(accounts)
        self.before = [
            "CREATE EXTENSION citext",
            f"CREATE TYPE state AS ENUM {datatypes.STATES}",
            "CREATE DOMAIN quantity AS int CHECK (VALUE >= 0)",
            *(statement for table in self.tables for statement in table.create()),
            self.follows.create(),
        ]
        self.after = list(self.objects(rng))

    def objects(self, rng):
        for form in ("(boss)", "(upper(name))", "((attrs ->> 'ref'))", "USING gin (tags)", "USING gin (attrs)"):
            yield f"CREATE INDEX ON accounts {form}"
        for table in self.tables:
            yield from table.indexes(rng)
            yield from table.relations(rng) if table.parent else ()
            yield from table.policy(rng)
            yield f"CREATE VIEW {table}_active AS SELECT * FROM {table} WHERE active"
        yield from self.follows.objects()
        yield "CREATE VIEW names AS SELECT name::text, amount FROM accounts UNION ALL SELECT name::text, amount FROM orders"
        yield "CREATE FUNCTION same(word text) RETURNS text LANGUAGE plpgsql STABLE AS 'BEGIN RETURN word; END'"
        yield f"CREATE ROLE {MEMBER}"
        yield f"GRANT ALL ON ALL TABLES IN SCHEMA public TO {MEMBER}"
