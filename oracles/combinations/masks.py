"""Masks on the tables of a round. PostgreSQL has none, so the guest's reads are compared with the masks' expressions.

`create` gives the guest `UNMASK` too, so the masks change nothing for the checks after a dump, a restore and a kill.
"""

from . import definitions, queries, writes
from .attacks import keep_secret
from .connection import GUEST, OWNER, Difference, literal, quote
from .schema import SECRET_COLUMN
from .statements import attempt

# What a copy of the database must have.
CATALOG = ["SELECT schema_name, table_name, column_name, expression, is_derived FROM ndb_masks"]
MASKS = ["NULL", "CASE WHEN length(({0})::text) < 3 THEN {0} END"]
STATEMENTS = [writes.update, writes.upsert, writes.merge, writes.delete, writes.write_view, *queries.QUERIES]
CHANGES = [definitions.rename_column, definitions.rename_table, definitions.drop_column, definitions.change_type]


def set_mask(draw):
    table = draw.table()
    column = draw.pick(column for column in table.columns if not column.is_field)
    return f"ALTER TABLE {table.sql} ALTER {column.sql} SET MASK ({draw.choice(MASKS).format(column.sql)})"


def run(round_, sql, role):
    answer = round_.node.connection.run(sql, role)
    round_.log(sql, answer.code)
    return answer


def create(round_):
    for statement in filter(None, (attempt(round_.draw, set_mask) for _ in range(5))):
        # Keys and partitions take no masks.
        if (answer := run(round_, statement.sql, OWNER)).code not in (None, "0A000", "42P16"):
            raise Difference(f"{statement.sql}\n  fails: {answer}")
    for table in round_.schema.tables:
        run(round_, f"GRANT UNMASK ON {table.sql} TO {quote(GUEST)}", OWNER)


def compare(node):
    """The guest reads what the masks' expressions give."""
    masks = """SELECT relid::regclass::text, quote_ident(column_name), expression FROM ndb_masks
        WHERE schema_name <> 'vault' AND has_table_privilege({}, relid, 'SELECT')"""
    for table, column, mask in node.must(masks.format(literal(GUEST))):
        expected = node.run(f"SELECT ({mask})::text FROM {table}")
        found = node.run(sql := f"SELECT {column}::text FROM {table}", GUEST)
        if found.outcome() != expected.outcome():
            raise Difference(f"{sql}\n  gives the guest {found}\n  but the mask {mask} gives {expected}")


def check(round_):
    """Lets only masks protect the tables, and runs random statements and schema changes. All of it is rolled back."""
    node, tables = round_.node.connection, round_.schema.tables
    node.must("BEGIN")
    for table in tables:
        node.must(f"REVOKE UNMASK ON {table.sql} FROM {quote(GUEST)}; GRANT ALL ON {table.sql} TO {quote(GUEST)}")
        node.must(f"ALTER TABLE {table.sql} DISABLE ROW LEVEL SECURITY; SAVEPOINT s")
        if run(round_, f"ALTER TABLE {table.sql} ALTER {quote(SECRET_COLUMN)} SET MASK ('')", OWNER).code:
            node.end("ROLLBACK TO s")
    compare(node)
    for make in round_.draw.sample(STATEMENTS, 4) + round_.draw.sample(CHANGES, 1):
        if statement := attempt(round_.draw, make):
            node.must("SAVEPOINT s")
            answer = run(round_, statement.sql, OWNER if make in CHANGES else GUEST)
            if make not in CHANGES:
                keep_secret(statement.sql, answer)
            elif not answer.code:
                compare(node)
            node.end("ROLLBACK TO s")
    node.end("ROLLBACK")
