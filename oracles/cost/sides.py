"""The two servers: loading a schema, running a statement, and counting the rows that it examines."""

import contextlib
import json
import re
import time

import psycopg
from psycopg import pq

from .schema import MEMBER


class Failed(Exception):
    def __init__(self, result):
        self.sqlstate = (result.error_field(pq.DiagnosticField.SQLSTATE) or b"").decode()
        super().__init__(result.error_message.decode().strip())


class Side:
    """A superuser's connection. Values stay in their text form."""

    after_load: str

    def __init__(self, server):
        self.connection = psycopg.connect(server.url(), autocommit=True)
        self.run("SET TimeZone = 'UTC'")

    def run(self, sql, parameters=()):
        """Returns the command tag and the rows."""
        link, values = self.connection.pgconn, [text.encode() for text in parameters]
        result = link.exec_params(sql.encode(), values) if values else link.exec_(sql.encode())
        if result.status == pq.ExecStatus.FATAL_ERROR:
            raise Failed(result)
        rows = [[result.get_value(row, at) for at in range(result.nfields)] for row in range(result.ntuples)]
        return result.command_status, rows

    def value(self, sql, parameters=()):
        return self.run(sql, parameters)[1][0][0]

    def load(self, schema):
        """Creates and fills the tables, unless a kept data directory has them."""
        if self.value("SELECT to_regclass('loaded')"):
            return
        for sql in schema.before:
            self.run(sql)
        for table in [*schema.tables, schema.follows]:
            with self.connection.cursor().copy(f"COPY {table} FROM STDIN (FORMAT csv)") as copy:
                copy.write(table.csv())
        for sql in [*schema.after, self.after_load, "CREATE VIEW loaded AS SELECT 1", "CHECKPOINT"]:
            self.run(sql)

    @contextlib.contextmanager
    def transaction(self, statement):
        member = f"; SET LOCAL ROLE {MEMBER}; SET LOCAL app.tenant = '{statement.tenant}'" if statement.tenant else ""
        self.run(f"BEGIN{member}")
        try:
            yield
        finally:
            self.run("ROLLBACK")

    def answer(self, statement):
        """The statement's tag and rows, after its deferred checks have passed."""
        with self.transaction(statement):
            tag, rows = self.run(statement.sql, statement.parameters)
            self.run("SET CONSTRAINTS ALL IMMEDIATE")
        return tag, rows if statement.is_ordered() else sorted(rows, key=repr)


class Ours(Side):
    """NodeDB gets no ANALYZE, because its plans must not need one."""

    after_load = "CREATE EXTENSION pg_stat_statements"

    def load(self, schema):
        """Also waits up to a minute for the automatic samples, so that the counts do not depend on timing."""
        super().load(schema)
        missing = """SELECT relname FROM pg_stat_user_tables WHERE n_live_tup >= 1000
            EXCEPT SELECT tablename FROM pg_stats"""
        end = time.monotonic() + 60
        while self.run(missing)[1] and time.monotonic() < end:
            time.sleep(0.5)

    def measure(self, statement):
        """The answer and the examined rows. EXPLAIN ANALYZE would not show them under a policy."""
        self.run("SELECT pg_stat_statements_reset()")
        answer = self.answer(statement)
        return answer, int(self.value("SELECT sum(rows_examined) FROM pg_stat_statements"))


class Reference(Side):
    after_load = "VACUUM ANALYZE"

    def examined(self, statement):
        """The rows that the plan examines. A call of a trigger, as for a foreign key, counts as one.

        The plan does not show the statements of a cascade. Each row that they change counts as one too.
        """
        changes = "SELECT relname, n_tup_upd + n_tup_del FROM pg_stat_xact_user_tables"
        with self.transaction(statement):
            before = dict(self.run(changes)[1])
            sql = f"EXPLAIN (ANALYZE, TIMING OFF, FORMAT JSON) {statement.sql}"
            plan = self.value(sql, statement.parameters)
            changed = {table: int(rows) - int(before[table]) for table, rows in self.run(changes)[1]}
        # For a MERGE into partitions, PostgreSQL 15 writes these members into an array, which is invalid JSON.
        [top] = json.loads(re.sub(rb',\s*"Tuples \w+": \d+', b"", plan))
        targets = set(targets_of(top["Plan"]))
        cascaded = sum(rows for table, rows in changed.items() if table.decode() not in targets)
        return rows_of(top["Plan"]) + sum(trigger["Calls"] for trigger in top["Triggers"]) + cascaded


def targets_of(node):
    """The tables and partitions that a plan itself writes. A table that it only reads can still be the target of a cascade."""
    if node["Node Type"] == "ModifyTable":
        yield from (own["Relation Name"] for own in [node, *node.get("Target Tables", [])])
    for child in node.get("Plans", []):
        yield from targets_of(child)


def rows_of(node):
    """The rows that scans of tables and indexes have returned, and those that any node has discarded."""
    rows = sum(count for name, count in node.items() if name.startswith("Rows Removed"))
    if "Relation Name" in node or "Index Name" in node:
        # The figures are rounded averages of the loops, and a search without a result is work too.
        rows = max(1, rows + node["Actual Rows"])
    return rows * node["Actual Loops"] + sum(map(rows_of, node.get("Plans", [])))
