"""Random choices that fit the current schema: tables, columns, names, values and conditions."""

import random
from dataclasses import dataclass

from .connection import literal, quote
from .schema import NAMES, SCHEMAS, TYPES, Relation


class NothingFits(Exception):
    """The schema has nothing that the statement needs. Another statement is drawn."""


@dataclass
class Statement:
    sql: str
    # What PostgreSQL runs in its place. None: the same text. "": nothing, and NodeDB must accept it.
    reference: str | None = None
    # Further statements that keep PostgreSQL's model up to date.
    model: str = ""
    # The input of COPY FROM STDIN.
    data: str | None = None
    # It has no reference, and any error but XX000 is acceptable.
    may_fail: bool = False


class Draw(random.Random):
    def __init__(self, seed):
        super().__init__(seed)
        self.schema = None
        self._numbers = 0
        # A round uses few names, so that they collide and capture one another.
        self._names = self.sample(NAMES, 9)

    def fork(self, seed):
        """Returns other random choices for the same schema. Using them does not change these."""
        fork = Draw(seed)
        fork.schema, fork._numbers, fork._names = self.schema, self._numbers, self._names
        return fork

    def chance(self, probability):
        return self.random() < probability

    def maybe(self, text, probability=0.5):
        return text if self.chance(probability) else ""

    def pick(self, items):
        items = list(items)
        if not items:
            raise NothingFits
        return self.choice(items)

    def some(self, items, most):
        items = list(items)
        if not items:
            raise NothingFits
        return self.sample(items, self.randint(1, min(most, len(items))))

    def names(self, count):
        return self.sample(self._names, count)

    def new_name(self, taken):
        """A name that none of these has, most of the time."""
        taken = {item.name for item in taken} if self.chance(0.95) else ()
        return self.pick(name for name in self._names if name not in taken)

    def numbered(self, prefix):
        """A name that no other object of the round has."""
        self._numbers += 1
        return f"{prefix} {self._numbers} {self.choice(self._names)}"

    def new_relation(self, kind):
        name = self.new_name(self.schema.tables + self.schema.views)
        return Relation(SCHEMAS[self.chance(0.25)], name, kind)

    def type(self):
        return self.choices(list(TYPES), [t.weight for t in TYPES.values()])[0]

    def table(self, *engines):
        """Tables with triggers are drawn more often, so that those fire."""
        tables = self.schema.tables + [relation for relation, _ in self.schema.triggers if relation.kind != "view"][:3]
        return self.pick(t for t in tables if not engines or t.kind in engines)

    def partitioned(self):
        """A partitioned table and its partition key, which is its first column."""
        table = self.pick(table for table in self.schema.tables if table.is_partitioned)
        return table, table.columns[0]

    def columns(self, relation, fields=True, ordered=False, written=False):
        return [
            c
            for c in relation.columns
            if c.is_free
            and (fields or not c.is_field)
            and (TYPES[c.type].is_ordered or not ordered)
            and not (written and c.is_generated)
        ]

    def column(self, relation, **wanted):
        return self.pick(self.columns(relation, **wanted))

    def text(self, column, nulls=0.15):
        """A value as text input, or None."""
        if self.chance(nulls / 10 if column.is_required else nulls):
            return None
        return self.choice(TYPES[column.type].values)

    def value(self, column, nulls=0.15):
        text = self.text(column, nulls)
        if text is None:
            return "NULL"
        # A field has the type of its literal.
        return text if column.type in ("integer", "boolean") else literal(text)

    def comparison(self, column, prefix=""):
        name = prefix + column.sql
        if not TYPES[column.type].is_ordered or self.chance(0.15):
            return f"{name} IS {self.maybe('NOT ')}NULL"
        function = TYPES[column.type].function
        if function and not column.is_field and self.chance(0.2):
            name = function.format(name)
        if self.chance(0.15):
            return f"{name} IN ({self.value(column, 0)}, {self.value(column, 0)})"
        if self.chance(0.1):
            between = f"{self.maybe('NOT ', 0.2)}BETWEEN{self.maybe(' SYMMETRIC', 0.7)}"
            return f"{name} {between} {self.value(column, 0)} AND {self.value(column, 0)}"
        return f"{name} {self.choice(['=', '=', '<>', '<', '>='])} {self.value(column, 0)}"

    def condition(self, relation, prefix="", **wanted):
        """A condition over a relation's rows that never fails."""
        first = self.comparison(self.column(relation, **wanted), prefix)
        if self.chance(0.7):
            return first
        return f"({first} {self.choice(['AND', 'OR', 'OR NOT'])} {self.comparison(self.column(relation, **wanted), prefix)})"

    def matching(self, column, relation):
        """A column of a relation that can be compared with this one."""
        return self.pick(c for c in self.columns(relation, fields=False, ordered=True) if c.type == column.type)

    def subquery(self, outer):
        """A condition over `outer` that reads another table. Its names are not qualified unless they have to be."""
        inner = self.pick(t for t in self.schema.tables if t is not outer)
        own = self.column(outer, fields=False, ordered=True)
        other = self.matching(own, inner)
        if self.chance(0.4):
            return f"{own.sql} IN (SELECT {other.sql} FROM {inner.sql})"
        is_captured = inner.kind == "document" or inner.column(own.name)
        name = f"{quote(outer.name)}.{own.sql}" if is_captured else own.sql
        return f"EXISTS (SELECT 1 FROM {inner.sql} AS i WHERE {other.sql} = {name})"


def listed(columns):
    return ", ".join(column.sql for column in columns)
