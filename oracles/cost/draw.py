"""Fills the templates of `kinds.py` with tables, columns and values."""

import re
from dataclasses import dataclass

from .kinds import CONDITIONS, FEW, MANY, STATEMENTS, USES

KINDS = [*CONDITIONS, *STATEMENTS]
# A value that becomes a quoted literal or a parameter.
VALUE = re.compile("«(.*?)»")


@dataclass
class Statement:
    """`tenant` is set if the statement runs as a member of that tenant, under the row policies."""

    kind: str
    sql: str
    parameters: list[str]
    tenant: str | None

    def is_ordered(self):
        outer, count = self.sql, 1
        while count:
            outer, count = re.subn(r"\([^()]*\)", "", outer)
        return "ORDER BY" in outer

    def __str__(self):
        notes = [f"${number} = '{text}'" for number, text in enumerate(self.parameters, 1)]
        notes += [f"as a member of tenant {self.tenant}"] if self.tenant else []
        return f"{self.sql}; -- {', '.join(notes)}" if notes else f"{self.sql};"


class Row:
    """One row of a table under an alias. A template reads it as `{t}`, `{t.key}`, or `{t[id]}` for a value."""

    def __init__(self, rng, table, alias, row):
        self.rng, self.table, self.alias, self.row = rng, table, alias, row
        # The indexed column that a template calls `x`.
        self.chosen = rng.choice(["v", "v", "w", "w", "id", "at", "name"])
        self.x = f"{alias}.{self.chosen}"
        self.key, self.ref = self.listed(table.key), self.listed(table.reference)
        self.key_names, self.last = ", ".join(table.key), f"{alias}.{table.key[-1]}"
        self.key_desc = ", ".join(f"{alias}.{name} DESC" for name in table.key)

    def __str__(self):
        return f"{self.table} {self.alias}"

    def __getitem__(self, request):
        """`name+3` is the third value after the row's. A form may follow: `bare`, `typed`, `other` or `array`."""
        name, distance, form = re.fullmatch(r"(\w+)(\+\d+)? ?(\w*)", request).groups()
        column = self.table.columns[{"x": self.chosen, "last": self.table.key[-1]}.get(name, name)]
        of, number = column.type, (column.number(self.row) or 0) + int(distance or 0)
        text = of.text(number)
        match form or self.rng.choice(["plain", "plain", "typed"]):
            case "bare":
                return text
            case "typed":
                return f"«{text}»::{of.name}"
            case "other":
                return f"«{text}»::{self.rng.choice(of.others or [of.name])}"
            case "array":
                items = ",".join(f'"{of.text(number + 3 * n)}"' for n in range(self.rng.choice([2, 10, 50])))
                return f"«{{{items}}}»::{of.name}[]"
        return text if of.is_number and self.rng.random() < 0.7 else f"«{text}»"

    def listed(self, names):
        return ", ".join(f"{self.alias}.{name}" for name in names)

    def equal(self, names):
        return " AND ".join(f"{self.alias}.{name} = {self[name]}" for name in names) or "true"

    def values(self, names, form=""):
        return ", ".join(self[f"{name} {form}"] for name in names)

    @property
    def next(self):
        """Another row of the table."""
        return Row(self.rng, self.table, self.alias, (self.row + 1234) % self.table.rows)

    @property
    def new(self):
        """A row that the table does not have, with a parent that exists."""
        return Row(self.rng, self.table, self.alias, self.row + self.table.rows)

    @property
    def whole(self):
        """The values of all columns. The name differs from all stored names."""
        value = lambda name: f"«new {self.row}»" if name == "name" else self[f"{name} typed"]
        return ", ".join(map(value, self.table.columns))

    by_key = property(lambda self: self.equal(self.table.key))
    by_prefix = property(lambda self: self.equal(self.table.key[:-1]))
    by_ref = property(lambda self: self.equal(self.table.reference))
    key_values = property(lambda self: self.values(self.table.key))
    key_typed = property(lambda self: self.values(self.table.key, "typed"))
    ref_values = property(lambda self: self.values(self.table.reference))
    same_key = property(lambda self: " AND ".join(f"{self.alias}.{name} = s.{name}" for name in self.table.key))
    stem = property(lambda self: self["name bare"][:-1])
    few = property(lambda self: self.rng.choice(FEW).format(t=self, n=self.alias))
    many = property(lambda self: self.rng.choice(MANY).format(t=self, n=self.alias))

    @property
    def order(self):
        """An order without ties that an index has."""
        one = f"{self.alias}.{self.rng.choice(['id', 'at', 'name'])}"
        return self.rng.choice([self.key, self.key_desc, one, f"{one} DESC", f"{self.alias}.at DESC"])


def names_of(rng, schema):
    """What a template can name. `kinds.py` describes each."""
    child, row = rng.choice(schema.tables[1:]), rng.randrange(schema.accounts.rows)
    rows = {
        "t": (rng.choice(schema.tables), row),
        "c": (child, row),
        "p": (child.parent, child.parent_row(row)),
        "a": (schema.accounts, schema.orders.parent_row(row)),
        "o": (schema.orders, row),
        "l": (schema.lines, row),
        "e": (schema.events, row),
        "h": (child.parent, child.popular(rng.choice([1, 2, 5, 20]))),
        "m": (schema.accounts, rng.choice(schema.follows.followers)),
        "u": (schema.accounts, schema.follows.drawn(rng)),
    }
    named = {alias: Row(rng, table, alias, number) for alias, (table, number) in rows.items()}
    popular = named["h"]
    return {
        **named,
        "cp": child.joined("c", "p"),
        "ch": child.joined("c", "h"),
        "of_h": " AND ".join(f"c.{own} = {popular[name]}" for own, name in zip(child.reference, child.parent.key)),
        "oa": schema.orders.joined("o", "a"),
        "lo": schema.lines.joined("l", "o"),
        "ea": schema.events.joined("e", "a"),
        "join": rng.choice(["JOIN", "LEFT JOIN"]),
        "deep": f"LIMIT «20» OFFSET «{rng.choice([200, 500, 2000])}»",
        "dir": rng.choice(["ASC", "DESC"]),
        "limit": rng.choice(
            ["LIMIT 1", "LIMIT «10»", "LIMIT 21", "LIMIT «20» OFFSET «40»", "FETCH FIRST 25 ROWS ONLY"]
        ),
    }


def draw(rng, schema, kind):
    names = names_of(rng, schema)
    template = rng.choice(CONDITIONS.get(kind) or STATEMENTS[kind])
    subject = names[(re.findall(r"\{(\w)\b", template) or ["t"])[0]]
    sql = template.format_map(names)
    if kind in CONDITIONS:
        sql = f"({sql}) AND {subject.many}" if rng.random() < 0.25 else sql
        sql = rng.choice(USES).format(t=subject, n=subject.alias, condition=sql)
    parameters = VALUE.findall(sql) if rng.random() < 0.5 else []
    numbers = iter(range(1, len(parameters) + 1))
    sql = VALUE.sub(lambda found: f"${next(numbers)}" if parameters else f"'{found[1]}'", sql)
    sql = re.sub(r"(LIMIT|OFFSET) '(\d+)'", r"\1 \2", sql)
    # NodeDB refuses MERGE under a row policy.
    is_member = rng.random() < 0.1 and kind != "MERGE"
    return Statement(kind, sql, parameters, subject["tenant bare"] if is_member else None)


def statements(rng, schema, kinds):
    """An endless series of statements. Each pass has every kind once."""
    while True:
        for kind in rng.sample(kinds, len(kinds)):
            yield draw(rng, schema, kind)
