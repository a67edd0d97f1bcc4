"""Cold tables and partitions. PostgreSQL keeps all rows local, and the answers must not show the difference.

In two rounds of five, tables move to the tablespace and back between the random statements, and most checks run while as
many as possible are cold. A write may then be refused with 55000, but only for a table that is cold.
"""

import re

from .connection import ANY_ROLE, OWNER, Difference, literal, quote
from .draw import Draw

READ_ONLY = ("55000", " is cold")
ENGINES = ("document_strict", "columnar")
# The types that have values which Iceberg cannot hold.
UNFIT_TYPES = ("timestamp(1) without time zone", "integer[]")
COLD_TABLES = "SELECT format('%I.%I', schemaname, tablename) FROM pg_tables WHERE tablespace = 'lake'"


def create_tablespace(node):
    node.connection.must(f"CREATE TABLESPACE lake LOCATION {literal(f'file://{node.directory}-lake')}")


def is_refusal(answer):
    return answer.code in ("55000", "0A000") and "cold" in answer.message


class Mover:
    """It has random numbers of its own, so that the statements of a round change little."""

    def __init__(self, round_, seed, is_active):
        self._round, self._draw, self._is_active = round_, Draw(f"{seed} cold"), is_active

    @property
    def _node(self):
        return self._round.node.connection

    def _leaves(self):
        """The tables of other engines are seldom tried, because their move is refused."""
        leaves = [table for table in self._round.schema.tables if not table.is_partitioned]
        return [table for table in leaves if table.kind in ENGINES or self._draw.chance(0.1)]

    def _move(self, name, tablespace, types=()):
        self._node.must(f"GRANT CREATE ON TABLESPACE lake TO {quote(OWNER)}")
        answer = self._node.run(sql := f"ALTER TABLE {name} SET TABLESPACE {tablespace}", OWNER)
        self._round.log(sql, answer.code)
        allowed = [None] + ["0A000"] * (tablespace == "lake") + ["22003"] * any(own in UNFIT_TYPES for own in types)
        if answer.code not in allowed:
            raise Difference(f"{sql}\n  fails: {answer}")
        self._round.moves[f"to {tablespace}: {answer.code or 'done'}"] += 1

    def _move_out(self, table):
        self._move(table.sql, "lake", [column.type for column in table.columns])

    def after_statement(self):
        """Sometimes moves a table. No transaction may be open."""
        if not self._is_active:
            return
        if self._draw.chance(0.4) and (leaves := self._leaves()):
            self._move_out(self._draw.choice(leaves))
        if self._draw.chance(0.12) and (cold := sorted(self._node.must(COLD_TABLES, ANY_ROLE))):
            self._move(self._draw.choice(cold)[0], "pg_default")

    def move_most_out(self):
        """Some stay local, so that a table has partitions of both kinds."""
        for table in self._leaves() * self._is_active:
            if self._draw.chance(0.8):
                self._move_out(table)

    def move_all_back(self):
        for (name,) in sorted(self._node.must(COLD_TABLES, ANY_ROLE)) if self._is_active else []:
            self._move(name, "pg_default")

    def check_refusal(self, sql, found, expected):
        """Judges a 55000. An update or a deletion gets it only if a row matches."""
        if not self._is_active:
            raise Difference(f"{sql}\n  fails although no table is cold: {found}")
        is_plain = re.match("UPDATE|DELETE", sql) and ";" not in sql and not self._round.schema.triggers
        if is_plain and expected and not expected.code and expected.count == 0:
            raise Difference(f"{sql}\n  matches no row, but fails: {found}")


def move_most_out(round_):
    round_.mover.move_most_out()


def move_all_back(round_):
    round_.mover.move_all_back()
