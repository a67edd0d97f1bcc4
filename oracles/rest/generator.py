"""Random requests: a chain of calls of supabase-js, and the SQL that it stands for."""

import itertools
import re

from .conditions import condition
from .schema import FUNCTIONS, QUOTED_NAME, SPOTS, TABLES, as_text, listed, literal, quote
from .selections import Selection

COUNTS = ["exact", "planned", "estimated"]
# What the requests of a run must have, besides the features of the client.
FORMS = {f"{form} {kind}" for form in ("embedded", "spread", "empty") for kind in ("to one", "to many")}
FORMS |= {"!inner", "!left", "tested", "aggregate", "embedded aggregate", "aggregate in a spread", "related order"}
FORMS |= {"depth 3", *(f"{table.name} -> {name}" for table in TABLES for link in table.links for name in link.names)}


class Request:
    """`first` and `calls` are the chain. `change` is a statement or a call, whose rows `query` reads as `source`.

    `query` returns the rows of the result, and `total` counts them without their limit. `shape` says how the rows
    become the body: as `rows`, as one `row`, as `values`, as one `value`, or not at all.
    """

    def __init__(self, draw):
        self.draw, self.number = draw, itertools.count().__next__
        self.first, self.calls, self.forms = [], [], set()
        self.change = self.query = self.total = self.table = self.zone = self.affected_max = None
        self.shape, self.status, self.offset, self.row_count = "rows", 200, 0, 1
        self.is_ordered, self.has_groups, self.is_counted, self.is_head, self.writes = True, False, False, False, False
        draw.choices([Request.read, Request.write, Request.call, Request.geojson], [55, 30, 14, 1])[0](self)
        self.add_client_options()

    def chance(self, share):
        return self.draw.random() < share

    @property
    def chain(self):
        return self.first + self.calls

    def has(self, method):
        return any(call[0] == method for call in self.calls)

    def features(self):
        """What the chain uses, in the words of `methods.cjs`, and the forms of its `select`."""
        found = {"then", *self.forms}
        for method, *arguments in self.chain:
            found.add(method)
            if method in ("filter", "not"):
                found.add(f"operator={re.match('[a-z]+', arguments[1])[0]}")
            for name, value in arguments[-1].items() if arguments and isinstance(arguments[-1], dict) else ():
                found |= {f"{method}.{name}", f"{method}.{name}={str(value).lower()}"}
        return found

    def begin(self, table):
        self.table, options = table, {}
        if table.schema != "public" or self.chance(0.05):
            self.first.append(["schema", table.schema])
        if self.chance(0.05):
            options = {"fetch": "$fetch", "urlLengthLimit": 9000, "retry": self.chance(0.5)}
        self.first.append(["from", table.name, options])

    def count_option(self):
        self.is_counted = not self.has_groups and self.chance(0.3)
        return {"count": self.draw.choice(COUNTS)} if self.is_counted else {}

    def select_rows(self, selection, relation=None):
        selection.fill()
        selection.add_conditions()
        if self.chance(0.85):
            selection.add_order()
        else:
            self.is_ordered = False
        self.query, self.total = selection.rows(relation), f"SELECT count(*) {selection.source(relation)}"

    def read(self):
        self.begin(self.draw.choice(TABLES))
        selection = Selection(self, self.table, may_group=True)
        self.select_rows(selection)
        options = self.count_option() | ({"head": self.chance(0.5)} if self.chance(0.1) else {})
        self.is_head = options.get("head", False)
        self.first.append(["select", self.draw.choice([",", ", ", ",\n  "]).join(selection.items), options])
        if not self.is_counted and self.chance(0.06):
            self.zone = self.draw.choice(["Asia/Kolkata", "America/Los_Angeles"])
            self.calls.append(["setHeader", "Prefer", f"timezone={self.zone}"])
        if self.chance(0.03):
            flags = {name: self.chance(0.5) for name in ("analyze", "verbose", "settings", "buffers", "wal")}
            self.calls.append(["explain", flags | {"format": self.draw.choice(["text", "json"])}])
        elif self.is_ordered and not any(" -> " in form for form in self.forms) and self.chance(0.2):
            self.calls.append(["csv"])
        else:
            self.add_result_options()

    def geojson(self):
        low = self.draw.randint(0, 5)
        self.first += [["from", "spots"], ["select"], ["gt", "id", low], ["order", "id"], ["geojson"]]
        self.shape = "value"
        self.query = f"""SELECT json_build_object('type', 'FeatureCollection', 'features', coalesce(json_agg(json_build_object(
            'type', 'Feature', 'geometry', json_build_object('type', 'Point', 'coordinates', ARRAY[x, y]),
            'properties', json_build_object('id', id, 'name', name)) ORDER BY id), '[]')) AS value FROM ({SPOTS}) s WHERE id > {low}"""

    def new_row(self, columns, share):
        row = {own.name: own.value(self.draw) for own in columns if own in self.table.key or self.chance(share)}
        return row | {own.name: None for own in columns[len(self.table.key) :] if self.chance(0.04)}

    def insert(self, method):
        table, options, is_array = self.table, self.count_option(), self.chance(0.6)
        columns = [own for own in table.columns if not is_array or own.name != QUOTED_NAME]
        rows = [self.new_row(columns, 0.6) for _ in range(self.draw.randint(1, 3) if is_array else 1)]
        for row in rows if method == "insert" and "id" in rows[0] and self.chance(0.8) else ():
            row["id"] = self.draw.randint(17, 999)
        options |= {"defaultToNull": self.chance(0.5)} if self.chance(0.6) else {}
        missing = "NULL" if options.get("defaultToNull", True) else "DEFAULT"
        columns = [own for own in columns if any(own.name in row for row in rows)]
        value = lambda row, own: literal(as_text(row[own.name], own.type)) if own.name in row else missing
        values = ", ".join(f"({', '.join(value(row, own) for own in columns)})" for row in rows)
        self.change = f"INSERT INTO {table.sql} ({listed(columns)}) VALUES {values}"
        self.status, self.row_count = 201, len(rows)
        if method == "upsert":
            target = listed(table.key)
            if table.name == "tags" and self.chance(0.5):
                options["onConflict"] = target = "label"
            elif self.chance(0.3):
                options["onConflict"] = ",".join(own.name for own in table.key)
            options |= {"ignoreDuplicates": self.chance(0.5)} if self.chance(0.6) else {}
            action = "UPDATE SET " + ", ".join(f"{quote(own.name)} = excluded.{quote(own.name)}" for own in columns)
            self.change += f" ON CONFLICT ({target}) DO {'NOTHING' if options.get('ignoreDuplicates') else action}"
            # The status of a merge depends on whether it adds a row.
            self.status = 201 if options.get("ignoreDuplicates") else None
        self.first.append([method, rows if is_array else rows[0], options])

    def update_or_delete(self, method):
        table, options, conditions = self.table, self.count_option(), []
        for _ in range(self.draw.choice([1, 1, 2])):
            call, sql = condition(self.draw, table, "changed")
            self.calls.append(call)
            conditions.append(sql)
        if method == "update":
            columns = table.columns[0 if self.chance(0.1) else len(table.key) :]
            columns = self.draw.sample(columns, min(len(columns), self.draw.randint(1, 3)))
            row = {own.name: None if self.chance(0.1) else own.value(self.draw) for own in columns}
            values = ", ".join(f"{quote(own.name)} = {literal(as_text(row[own.name], own.type))}" for own in columns)
            self.first.append(["update", row, options])
            self.change = f"UPDATE {table.sql} changed SET {values}"
        else:
            self.first.append(["delete", options])
            self.change = f"DELETE FROM {table.sql} changed"
        self.change += f" WHERE {' AND '.join(conditions)}"
        self.status, self.row_count = 204, 2
        self.add_affected_max()

    def add_affected_max(self):
        if self.chance(0.2):
            self.affected_max = self.draw.choice([0, 1, 3, 50])
            self.calls.append(["maxAffected", self.affected_max])

    def write(self):
        self.begin(self.draw.choice(TABLES))
        method = self.draw.choice(["insert", "insert", "upsert", "upsert", "update", "update", "delete"])
        (self.insert if method in ("insert", "upsert") else self.update_or_delete)(method)
        self.change, self.writes = self.change + " RETURNING *", True
        self.query, self.total = "SELECT FROM source", "SELECT count(*) FROM source"
        if self.chance(0.7):
            selection = Selection(self, self.table)
            selection.fill(may_filter=False)
            if self.chance(0.5):
                selection.add_order(may_limit=False)
            else:
                self.is_ordered = False
            self.calls.insert(0, ["select", ",".join(selection.items)])
            self.query, self.status = selection.rows("source"), 200 if self.status == 204 else self.status
            self.add_result_options()
        else:
            self.shape = None
        if self.chance(0.1):
            self.calls.append(["rollback"])

    def call(self):
        function = self.draw.choice(FUNCTIONS)
        parameters = function.parameters[: len(function.parameters) - self.draw.randint(0, function.optional)]
        arguments, options = {own.name: own.value(self.draw) for own in parameters}, {}
        if not function.writes:
            options = {name: self.chance(0.6) for name in ("get", "head") if self.chance(0.35)}
        texts = {own.name: as_text(arguments[own.name], own.type) for own in parameters}
        if any(options.values()):
            arguments |= {own.name: texts[own.name] for own in parameters if own.type == "jsonb"}
        values = ", ".join(f"{quote(name)} => {literal(text)}" for name, text in texts.items())
        self.change = f"SELECT * FROM {quote(function.name)}({values}){'' if function.result else ' value'}"
        self.is_head, self.writes = options.get("head", False), function.writes
        self.query, self.total = "TABLE source", "SELECT count(*) FROM source"
        if not function.result:
            self.shape = "values" if function.is_set else None if function.writes else "value"
            self.status = 200 if self.shape else 204
        elif not function.is_set:
            self.shape = "row"
            if self.chance(0.5):
                selection = Selection(self, function.result)
                selection.fill(may_filter=False)
                self.calls.insert(0, ["select", ",".join(selection.items)])
                self.query = selection.rows("source")
        elif function.writes:
            self.is_ordered = False
            self.add_affected_max()
            self.calls += [["rollback"]] * self.chance(0.2)
        else:
            selection = Selection(self, function.result, may_group=True)
            self.select_rows(selection, "source")
            self.calls.insert(0, ["select", ",".join(selection.items)])
            self.add_result_options()
        self.first.append(["rpc", function.name, arguments, options | (self.count_option() if function.is_set else {})])

    def add_result_options(self):
        if self.chance(0.15):
            self.calls.append([self.draw.choice(["single", "maybeSingle"])])
        if self.chance(0.08):
            self.calls.append(["stripNulls"])

    def add_client_options(self):
        """Calls that do not change the request."""
        calls = [["abortSignal", "$signal"], ["retry", self.chance(0.5)], ["returns"], ["overrideTypes"]]
        calls += [["setHeader", "X-Trace", "1"], ["throwOnError"]]
        self.calls += [call for call in calls if self.chance(0.02)]
