"""Random values of `select`, with their embedded tables, conditions, orders and limits.

The SQL has a correlated subquery for each embedded table, and knows nothing of how the server joins them.
"""

from typing import NamedTuple

from .conditions import comparable_field, condition, plain_field, scope, some_field
from .schema import BY_NAME, NUMBERS, SCALARS, quote, spelled

ALIASES = ["x", "Big", "two words", "ü", "a-b", "from"]
DEPTH_MAX = 3


class Output(NamedTuple):
    """A key of the result. `aggregate` has `{}` in the place of `sql`."""

    name: str
    sql: str
    aggregate: str | None = None


class Selection:
    """The rows of one table of a request. Its calls and the forms that it uses are added to `request`.

    `names` are the keys that the enclosing object has already. The rows of a selection that `decides` also filter
    those of its parent. Only a selection that `may_group` gets aggregates.
    """

    def __init__(self, request, table, path=(), names=None, *, may_group=False, decides=False):
        self.request, self.draw, self.table, self.path = request, request.draw, table, path
        self.alias, self.names, self.decides = f"t{request.number()}", set() if names is None else names, decides
        self.items, self.outputs, self.conditions, self.order, self.window = [], [], [], [], ""
        self.targets, self.related_orders, self.plain = set(), [], []
        self.is_grouped = may_group and self.draw.random() < 0.15

    def chance(self, share):
        return self.draw.random() < share

    def new_name(self, name, is_forced=False):
        """The key for an item, and the alias that gives it."""
        alias = ""
        if is_forced or name in self.names or self.chance(0.15):
            name = f"{self.draw.choice(ALIASES)}{self.request.number()}"
            alias = f"{spelled(name)}:"
        self.names.add(name)
        return name, alias

    def add_star(self):
        names = {column.name for column in self.table.columns}
        if not names & self.names:
            self.names |= names
            self.items.append("*")
            self.plain += self.table.columns
            self.outputs += [Output(own.name, plain_field(own, self.alias).sql) for own in self.table.columns]

    def add_field(self):
        field = some_field(self.draw, self.table, self.alias)
        type_, url, sql = field.column.type, field.url, field.sql
        if self.is_grouped and type_ not in SCALARS:
            return
        if type_ != "indexed" and self.chance(0.15):
            cast = self.draw.choice(["text", *["float8", "numeric", "bigint"] * (type_ in NUMBERS)])
            url, sql = f"{url}::{cast}", f"{sql}::{cast}"
        name, alias = self.new_name(field.name)
        if not alias and url == spelled(name) and field.column in self.table.columns:
            self.plain.append(field.column)
        self.items.append(alias + url)
        self.outputs.append(Output(name, sql))

    def add_aggregate(self):
        field = plain_field(self.draw.choice(self.table.columns), self.alias)
        functions = ["count", *["sum", "avg", "min", "max"] * (field.column.type in NUMBERS)]
        function = self.draw.choice(functions + ["min", "max"] * (field.column.type in ("text", "date")))
        url, sql, cast = f"{field.url}.{function}()", field.sql, "::text" * (function != "avg" and self.chance(0.2))
        if self.chance(0.3):
            function, url, sql = "count", "count()", "1"
        name, alias = self.new_name(function)
        self.items.append(alias + url + cast)
        self.outputs.append(Output(name, sql, f"{function}({{}}){cast}"))

    def add_embedding(self, may_filter):
        link = self.draw.choice(self.table.links)
        written, kind = self.draw.choice(link.names), "to one" if link.is_to_one else "to many"
        target = written.split("!")[0]
        if target in self.targets or self.is_grouped and not link.is_to_one:
            return
        self.targets.add(target)
        is_column = any(column.name == target for column in self.table.columns)
        is_spread = not is_column and self.chance(0.25)
        name, alias = (target.strip('"'), "") if is_spread else self.new_name(target.strip('"'), is_column)
        join = self.draw.choice(["", "", "", "!left", *["!inner", "!inner", "tested"] * may_filter])
        join = "" if join == "tested" and is_spread else join
        decides = join in ("!inner", "tested")
        child = Selection(
            self.request,
            BY_NAME[link.target],
            (*self.path, spelled(name)),
            self.names if is_spread else None,
            may_group=not (is_spread or decides or link.is_to_one or self.decides),
            decides=decides or self.decides,
        )
        child.conditions.append(link.join.format(self.alias, child.alias))
        is_empty = decides and not is_spread and self.chance(0.3)
        if is_spread and self.is_grouped:
            # Such an aggregate is computed over the rows of the parent.
            child.is_grouped = True
            child.add_field()
            child.add_aggregate()
            child.is_grouped = False
            self.request.forms.add("aggregate in a spread")
        elif not is_empty:
            child.fill(may_embed=not self.is_grouped, is_flat=self.is_grouped)
        child.add_conditions()
        if not link.is_to_one:
            child.add_order()
        self.items.append(f"{'...' * is_spread}{alias}{written}{join * (join != 'tested')}({','.join(child.items)})")
        self.request.forms |= {f"{'spread' if is_spread else 'empty' if is_empty else 'embedded'} {kind}", join}
        self.request.forms.add(f"{self.table.name} -> {written}")
        self.request.forms.add(f"depth {len(child.path)}")
        rows = f"FROM ({child.rows()}) r"
        if join == "!inner":
            self.conditions.append(f"EXISTS (SELECT {rows})")
        elif join == "tested":
            self.add_existence_test(spelled(name), f"EXISTS (SELECT {rows})")
        gather = "{}" if link.is_to_one else "coalesce(jsonb_agg({}), '[]')"
        if is_spread:
            for own in child.outputs:
                self.outputs.append(own._replace(sql=f"(SELECT {gather.format('r.' + quote(own.name))} {rows})"))
        elif not is_empty:
            self.outputs.append(Output(name, f"(SELECT {gather.format('to_jsonb(r)')} {rows})"))
        if link.is_to_one and not is_spread:
            for own in (own for own in child.plain if own.type in SCALARS):
                order = f"{spelled(name)}({spelled(own.name)})", f"(SELECT r.{quote(own.name)} {rows})"
                self.related_orders.append(order)

    def add_existence_test(self, name, exists):
        is_null = self.chance(0.5)
        sql, path = f"NOT {exists}" if is_null else exists, ".".join([*self.path, name])
        if self.chance(0.3):
            leaf = f"{name}.{'' if is_null else 'not.'}is.null", sql
            call, sql = condition(self.draw, self.table, self.alias, self.path, [leaf])
        else:
            call = ["is", path, None] if is_null else ["not", path, "is", None]
        self.request.calls.append(call)
        self.conditions.append(sql)

    def fill(self, *, may_embed=True, may_filter=True, is_flat=False):
        """Chooses the items. With `is_flat` the only one is the key."""
        if not self.is_grouped and not is_flat and self.chance(0.2):
            self.add_star()
        for _ in range(0 if is_flat else self.draw.randint(0, 3)):
            self.add_field()
        if self.is_grouped:
            self.request.is_ordered, self.request.has_groups = False, True
            self.request.forms.add("embedded aggregate" if self.path else "aggregate")
            for _ in range(self.draw.randint(1, 2)):
                self.add_aggregate()
        if may_embed and self.table.links and len(self.path) < DEPTH_MAX:
            for _ in range(self.draw.choice([0, 0, 0, 1] if self.path else [0, 1, 1, 2])):
                self.add_embedding(may_filter)
        if not self.outputs:
            key = plain_field(self.table.key[0], self.alias)
            name, alias = self.new_name(key.name)
            self.items.append(alias + key.url)
            self.outputs.append(Output(name, key.sql))

    def add_conditions(self):
        for _ in range(self.draw.choice([0, 0, 0, 1] if self.path else [0, 1, 1, 1, 2])):
            call, sql = condition(self.draw, self.table, self.alias, self.path)
            self.request.calls.append(call)
            self.conditions.append(sql)

    def add_order(self, may_limit=True):
        """An order that ends with the key, so that it leaves no ties."""
        if self.is_grouped:
            return
        fields = [comparable_field(self.draw, self.table, self.alias) for _ in range(self.draw.randint(0, 2))]
        terms = [(field.url, field.sql) for field in fields if field.column.type in SCALARS]
        if self.related_orders and self.chance(0.5):
            terms.insert(0, self.draw.choice(self.related_orders))
            self.request.forms.add("related order")
        terms += [plain_field(column, self.alias)[:2] for column in self.table.key]
        for url, sql in terms:
            options = {name: self.chance(0.5) for name in ("ascending", "nullsFirst") if self.chance(0.4)}
            self.request.calls.append(["order", url, options | scope(self.draw, self.path)])
            nulls = {None: "", True: " NULLS FIRST", False: " NULLS LAST"}[options.get("nullsFirst")]
            self.order.append(f"{sql} {'ASC' if options.get('ascending', True) else 'DESC'}{nulls}")
        if may_limit and self.chance(0.35):
            # The count of PostgREST ignores the limits of embedded tables, so they must leave a row if there is one.
            size, first = self.draw.choice([1, 1, 2, 5]), 0 if self.decides else self.draw.choice([0, 1, 2, 12])
            if self.chance(0.5):
                size, first = size * (self.decides or self.chance(0.9)), 0
                self.request.calls.append(["limit", size, scope(self.draw, self.path)])
            else:
                self.request.calls.append(["range", first, first + size - 1, scope(self.draw, self.path)])
            self.window = f"LIMIT {size} OFFSET {first}"
            if not self.path:
                self.request.offset = first

    def source(self, relation=None):
        return f"FROM {relation or self.table.sql} {self.alias} WHERE {' AND '.join(self.conditions) or 'true'}"

    def rows(self, relation=None):
        """The query. `relation` stands in for the table."""
        columns = ", ".join(f"{own.sql} AS {quote(own.name)}" for own in self.outputs)
        order = f"ORDER BY {', '.join(self.order)}" if self.order else ""
        sql = f"SELECT {columns} {self.source(relation)} {order} {self.window}"
        if not self.is_grouped:
            return sql
        columns = ", ".join(f"{(o.aggregate or '{}').format(quote(o.name))} AS {quote(o.name)}" for o in self.outputs)
        groups = ", ".join(quote(own.name) for own in self.outputs if not own.aggregate)
        return f"SELECT {columns} FROM ({sql}) g GROUP BY {groups or '()'}"
