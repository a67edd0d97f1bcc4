"""Statements that change rows or sequences. Their results do not depend on the order of rows."""

from .connection import literal, quote
from .draw import Statement, listed
from .schema import EXPIRY_COLUMN


def targets(draw, table, **wanted):
    columns = draw.columns(table, written=True, **wanted)
    return [c for c in columns if c.is_required or draw.chance(0.8)] or [draw.pick(columns)]


def row(draw, columns):
    return "(" + ", ".join(draw.value(column) for column in columns) + ")"


def returning(draw, table):
    shown = draw.column(table).shown()
    return draw.maybe(f" RETURNING {draw.choice([shown, shown, f'(SELECT {shown})'])}", 0.3)


def insert(draw, table=None):
    table = table or draw.table()
    columns = targets(draw, table)
    rows = ", ".join(row(draw, columns) for _ in range(draw.randint(1, 6)))
    conflict = draw.maybe(" ON CONFLICT DO NOTHING", 0.8)
    return f"INSERT INTO {table.sql} ({listed(columns)}) VALUES {rows}{conflict}{returning(draw, table)}"


def insert_document(draw):
    table = draw.table("document")
    # A string in a document is no value of another type.
    columns = draw.some((c for c in targets(draw, table) if c.type in ("integer", "text", "boolean")), 9)
    values = [draw.value(column) for column in columns]
    members = ", ".join(f"{column.sql}: {value}" for column, value in zip(columns, values))
    return Statement(
        f"INSERT INTO {table.sql} {{{members}}}",
        f"INSERT INTO {table.sql} ({listed(columns)}) VALUES ({', '.join(values)})",
    )


def unset_field(draw):
    table = draw.table("document")
    field, where = draw.pick(c for c in table.columns if c.is_field), draw.condition(table)
    return Statement(
        f"UPDATE {table.sql} UNSET {field.sql} WHERE {where}",
        f"UPDATE {table.sql} SET {field.sql} = NULL WHERE {where}",
    )


def insert_select(draw):
    table, source = draw.table(), draw.pick(draw.schema.tables + draw.schema.views)
    columns = draw.some(draw.columns(table, fields=False, ordered=True, written=True), 2)
    values = [draw.matching(column, source) for column in columns]
    start = f"INSERT INTO {table.sql} ({listed(columns)}) SELECT"
    if draw.chance(0.2):
        return f"{start} {', '.join(draw.value(column) for column in columns)} ON CONFLICT DO NOTHING"
    return f"{start} {listed(values)} FROM {source.sql} WHERE {draw.condition(source)}"


def upsert(draw):
    table = draw.table()
    key, columns = draw.pick(table.keys()), targets(draw, table)
    changed = draw.column(table, written=True)
    # A table that is itself named "excluded" needs an alias.
    return (
        f"INSERT INTO {table.sql} AS t ({listed(columns)}) VALUES {row(draw, columns)} ON CONFLICT ({listed(key)}) "
        f"DO UPDATE SET {changed.sql} = excluded.{changed.sql}{returning(draw, table)}"
    )


def upsert_all(draw):
    """An upsert that sets every given column, keys too, some of them by a subquery."""
    table = draw.table()
    key, columns = draw.pick(table.keys()), targets(draw, table, fields=False)
    values = [draw.choice([f"excluded.{c.sql}", f"(SELECT excluded.{c.sql})"]) for c in columns]
    return (
        f"INSERT INTO {table.sql} AS t ({listed(columns)}) VALUES {row(draw, columns)} ON CONFLICT ({listed(key)}) "
        f"DO UPDATE SET ({listed(columns)}) = ROW({', '.join(values)}){returning(draw, table)}"
    )


def upsert_stored(draw):
    """An upsert of stored rows, so that it meets conflicts. It names its constraint, and has a condition."""
    table = draw.table()
    name, _, key = draw.pick(constraint for constraint in table.constraints if constraint[1] in "pu")
    columns = draw.columns(table, written=True, fields=False)
    changed, known = draw.pick(columns), " AND ".join(f"{quote(own)} IS NOT NULL" for own in key)
    value = draw.choice(["DEFAULT", draw.value(changed), f"(SELECT t.{changed.sql})"])
    return (
        f"INSERT INTO {table.sql} AS t ({listed(columns)}) SELECT {listed(columns)} FROM {table.sql} WHERE {known} "
        f"ON CONFLICT ON CONSTRAINT {quote(name)} DO UPDATE SET {changed.sql} = {value} "
        f"WHERE {draw.condition(table, draw.choice(['t.', 'excluded.']), fields=False, written=True)}{returning(draw, table)}"
    )


def upsert_by_index(draw):
    """The conflict target repeats the expressions and the condition of a unique index."""
    table, index = draw.pick((t, index) for t in draw.schema.tables for index in t.indexes if index.is_unique)
    columns, changed = targets(draw, table), draw.column(table, written=True)
    return (
        f"INSERT INTO {table.sql} AS t ({listed(columns)}) VALUES {row(draw, columns)} "
        f"ON CONFLICT ({', '.join(sql for sql, _ in index.items)}) WHERE {index.condition or 'true'} "
        f"DO UPDATE SET {changed.sql} = excluded.{changed.sql}"
    )


def update_by_subquery(draw):
    table = draw.table()
    columns = draw.some(draw.columns(table, written=True, fields=False), 2)
    values = ", ".join(f"({draw.value(c)})::{c.type}" for c in columns)
    return f"UPDATE {table.sql} SET ({listed(columns)}) = (SELECT {values}) WHERE {draw.condition(table)}"


def update_by_correlated_subquery(draw):
    """The subquery finds no row for some rows, which then get NULL."""
    table, source = draw.table(), draw.table()
    columns = draw.some(draw.columns(table, written=True, fields=False, ordered=True), 2)
    values = [f"s.{draw.matching(column, source).sql}" for column in columns]
    return (
        f"UPDATE {table.sql} t SET ({listed(columns)}) = (SELECT {', '.join(values)} FROM {source.sql} s "
        f"WHERE {values[0]} = t.{columns[0].sql} ORDER BY {values[-1]} LIMIT 1) WHERE {draw.condition(table)}"
    )


def write_current(draw):
    """Changes or deletes the rows of a cursor, one by one."""
    table = draw.table()
    column = draw.column(table, written=True)
    write = draw.choice([f"DELETE FROM {table.sql}", f"UPDATE {table.sql} SET {column.sql} = {draw.value(column)}"])
    return (
        f"DO $block$ DECLARE found_rows CURSOR FOR SELECT 1 FROM {table.sql} WHERE {draw.condition(table)} FOR UPDATE; "
        f"BEGIN FOR found_row IN found_rows LOOP {write} WHERE CURRENT OF found_rows; END LOOP; END $block$"
    )


def write_unchecked(draw):
    """A write without triggers and foreign keys, as tools load rows.

    If there are foreign keys, the rows are counted and the write is undone: `pg_dump` cannot copy a row without a parent.
    """
    table = draw.table()
    write = draw.choice([insert, update, delete])(draw, table)
    start, end = draw.choice(
        [
            ("SET LOCAL session_replication_role = replica", "SET LOCAL session_replication_role = origin"),
            (f"ALTER TABLE {table.sql} DISABLE TRIGGER ALL", f"ALTER TABLE {table.sql} ENABLE TRIGGER ALL"),
        ]
    )
    if not any(kind == "f" for other in draw.schema.tables for _, kind, _ in other.constraints):
        return f"{start}; {write}; {end}; {table.select()}"
    counts = ", ".join(f"(SELECT count(*) FROM {other.sql})" for other in draw.schema.tables)
    return (
        f"DO $block$ BEGIN {start}; EXECUTE {literal(write)}; RAISE SQLSTATE 'U0001' USING MESSAGE = ROW({counts})::text; "
        "EXCEPTION WHEN SQLSTATE 'U0001' THEN PERFORM set_config('round.counts', SQLERRM, true); END $block$; "
        "SELECT current_setting('round.counts')"
    )


def copy(draw):
    table = draw.table()
    columns = targets(draw, table, fields=False)

    def cell(column):
        text = draw.text(column)
        return "\\N" if text is None else text.replace("\\", "\\\\").replace("\t", "\\t")

    lines = ["\t".join(map(cell, columns)) + "\n" for _ in range(draw.randint(1, 3))]
    where = draw.maybe(f" WHERE {draw.comparison(draw.choice(columns))}", 0.2)
    # Only PostgreSQL checks the domains of a row that the condition skips.
    if any(column.type in ("digit", "digit[]", "pair") for column in table.columns):
        where = ""
    return Statement(f"COPY {table.sql} ({listed(columns)}) FROM STDIN{where}", data="".join(lines))


def update(draw, table=None):
    table = table or draw.table()
    changes = ", ".join(f"{c.sql} = {draw.value(c)}" for c in draw.some(draw.columns(table, written=True), 2))
    return f"UPDATE {table.sql} SET {changes} WHERE {draw.condition(table)}{returning(draw, table)}"


def delete(draw, table=None):
    table = table or draw.table()
    where = draw.subquery(table) if draw.chance(0.2) else draw.condition(table)
    return f"DELETE FROM {table.sql} WHERE {where}{returning(draw, table)}"


def block(draw):
    """A write in a DO block, and one that a handler undoes."""
    table = draw.table()
    change = ", ".join(f"{c.sql} = {draw.value(c)}" for c in draw.some(draw.columns(table, written=True), 2))
    return (
        f"DO $block$ BEGIN UPDATE {table.sql} SET {change} WHERE {draw.condition(table)}; "
        f"BEGIN DELETE FROM {table.sql} WHERE {draw.condition(table)}; RAISE 'undo'; "
        "EXCEPTION WHEN raise_exception THEN NULL; END; END $block$"
    )


def write_view(draw, view=None):
    view = view or draw.pick(draw.schema.views)
    column, where = draw.column(view), draw.condition(view)
    return draw.choice(
        [
            f"INSERT INTO {view.sql} ({column.sql}) VALUES ({draw.value(column)}) ON CONFLICT DO NOTHING",
            f"UPDATE {view.sql} SET {column.sql} = {draw.value(column)} WHERE {where}",
            f"DELETE FROM {view.sql} WHERE {where}",
        ]
    ) + returning(draw, view)


def delete_among(draw, table, key, query):
    """PostgreSQL gets a form that runs the locking query once. A second run would skip the rows deleted so far."""
    start, end = f"DELETE FROM {table.sql} WHERE {key.sql}", returning(draw, table)
    return Statement(f"{start} IN ({query}){end}", f"{start} = ANY (ARRAY({query})){end}")


def delete_locked(draw):
    table = draw.table()
    key = draw.column(table, fields=False, ordered=True)
    locked = f"SELECT {key.sql} FROM {table.sql} WHERE {draw.condition(table)} FOR UPDATE SKIP LOCKED"
    return delete_among(draw, table, key, locked)


def delete_locked_lateral(draw):
    table = draw.table()
    key = draw.column(table, fields=False, ordered=True)
    locked = f"SELECT {key.sql} AS k FROM {table.sql} WHERE ({draw.condition(table)}) AND outer_row.n = 1 FOR UPDATE"
    keys = f"SELECT locked.k FROM (VALUES (1), (2)) outer_row (n), LATERAL ({locked}) locked"
    return delete_among(draw, table, key, keys)


def merge(draw):
    table = draw.table()
    key, changed = (
        draw.column(table, fields=False, ordered=True, written=True),
        draw.column(table, fields=False, written=True),
    )
    action = draw.choice(["DELETE", f"UPDATE SET {changed.sql} = {draw.value(changed)}"])
    return (
        f"MERGE INTO {table.sql} t USING (SELECT ({draw.value(key, 0)})::{key.type} AS k) s ON t.{key.sql} = s.k "
        f"WHEN MATCHED THEN {action} WHEN NOT MATCHED THEN INSERT ({key.sql}) VALUES (s.k)"
    )


def move_row(draw):
    """Gives the rows with the least partition key another one, which often belongs to another partition."""
    table, key = draw.partitioned()
    least = f"(SELECT min(p.{key.sql}) FROM {table.sql} p)"
    return f"UPDATE {table.sql} SET {key.sql} = {draw.value(key)} WHERE {key.sql} = {least}{returning(draw, table)}"


def merge_into_partitions(draw):
    table, key = draw.partitioned()
    changed = draw.column(table, written=True)
    keys = f"SELECT {key.sql} FROM {table.sql} UNION SELECT ({draw.value(key, 0)})::{key.type}"
    return (
        f"MERGE INTO {table.sql} t USING ({keys}) s (k) ON t.{key.sql} = s.k "
        f"WHEN MATCHED AND {draw.condition(table, 't.')} THEN UPDATE SET {changed.sql} = {draw.value(changed)} "
        f"WHEN NOT MATCHED THEN INSERT ({key.sql}) VALUES (s.k)"
    )


def expire(draw):
    """The model deletes the rows, which would fire other triggers. A table can get triggers after its rows expire."""
    with_triggers = [relation for relation, _ in draw.schema.triggers]
    table = draw.pick(t for t in draw.schema.tables if t.column(EXPIRY_COLUMN) and t not in with_triggers)
    where = draw.condition(table)
    return Statement(
        f"UPDATE {table.sql} SET {EXPIRY_COLUMN} = '2001-01-01' WHERE {where}", f"DELETE FROM {table.sql} WHERE {where}"
    )


def use_sequence(draw):
    name = literal(draw.pick(draw.schema.sequences).sql)
    return draw.choice([f"SELECT nextval({name})", f"SELECT setval({name}, {draw.randint(1, 50)})"])
