"""Statements for routines, user types and extensions, and the definitions that depend on them."""

from .connection import GUEST, literal, quote
from .definitions import add_constraint
from .draw import listed
from .schema import TYPES, Column
from .writes import row, targets

# An immutable expression over a text, by the extension that it needs.
EXTENSIONS = {
    "pgcrypto": "encode(digest({}, 'sha1'), 'hex')",
    "uuid-ossp": "uuid_generate_v5(uuid_ns_dns(), {})::text",
    "scripted": "mirrored({})",
}
COLLATIONS = [
    'FROM "C"',
    "(provider = icu, locale = 'de')",
    "(provider = icu, locale = 'und-u-ks-level2', deterministic = false)",
]


def new_routine(draw, kind):
    """Its name starts with its kind."""
    return draw.new_relation("routine").beside(draw.numbered(kind))


def dependent(draw, table, column, call, is_immutable):
    """A definition that uses `call`: an expression of the column's type, with {} for an argument of that type."""
    value, name = call.replace("{}", column.sql), quote(draw.new_name(table.columns))
    test = f"{value} IS DISTINCT FROM {draw.value(column, 0)}"
    default = call.replace("{}", f"({draw.value(column, 0)})::{column.type}")
    uses = [
        f"ALTER TABLE {table.sql} ALTER {column.sql} SET DEFAULT {default}",
        f"ALTER TABLE {table.sql} ADD {name} {column.type} DEFAULT {default}",
        f"CREATE POLICY {quote(draw.numbered('policy'))} ON {table.sql} USING ({test})",
        f"CREATE VIEW {draw.new_relation('view').sql} AS SELECT {column.sql}, ({value})::{column.type} AS other "
        f"FROM {table.sql} WHERE {test}",
    ]
    if is_immutable:
        uses += [
            add_constraint(draw, table, f"CHECK ({test})"),
            f"ALTER TABLE {table.sql} ADD {name} {column.type} GENERATED ALWAYS AS ({value}) STORED",
            f"CREATE INDEX {quote(draw.numbered('btree'))} ON {table.sql} (({value}))",
            f"CREATE UNIQUE INDEX {quote(draw.numbered('btree'))} ON {table.sql} (({value}))",
            f"CREATE INDEX {quote(draw.numbered('btree'))} ON {table.sql} ({column.sql}) WHERE {test}",
            f"ALTER TABLE {table.sql} ALTER {column.sql} TYPE {column.type} USING {value}",
        ]
    return draw.choice(uses)


def use_function(draw):
    """A new function, inlined or called, and a definition that depends on it."""
    table, is_inlined = draw.table(), draw.chance(0.4)
    is_immutable = is_inlined or draw.chance(0.6)
    called = f"LANGUAGE plpgsql {'IMMUTABLE' if is_immutable else 'STABLE'}{draw.maybe(' SECURITY DEFINER')}"
    column = draw.column(table, fields=False, ordered=True, written=True)
    name, value = new_routine(draw, "value"), (TYPES[column.type].function or "{}").format("$1")
    if is_inlined and draw.chance(0.3):
        # The body is less immutable than declared, so it is called where its results are stored.
        value = f"CASE WHEN now() IS NOT NULL THEN {value} END"
    body = f"IMMUTABLE RETURN {value}" if is_inlined else f"{called} AS $body$ BEGIN RETURN {value}; END $body$"
    return f"CREATE FUNCTION {name}({column.type}) RETURNS {column.type} {body}; " + dependent(
        draw, table, column, name + "({})", is_immutable
    )


def use_aggregate(draw):
    """A new aggregate and a view that depends on it."""
    table = draw.table()
    column = draw.column(table, fields=False, ordered=True)
    step, name = new_routine(draw, "step"), new_routine(draw, "fold")
    body = draw.choice(["RETURN $1 + 1", "LANGUAGE plpgsql AS 'BEGIN RETURN $1 + 1; END'"])
    call, end = draw.choice(
        [
            (f"{name}({draw.maybe('DISTINCT ')}{column.sql})", draw.maybe(f" GROUP BY {column.sql}")),
            (f"{name}({column.sql}) FILTER (WHERE {draw.condition(table)})", ""),
            (f"{name}({column.sql}) OVER (ORDER BY {column.sql})", ""),
        ]
    )
    return (
        f"CREATE FUNCTION {step}(bigint, {column.type}) RETURNS bigint IMMUTABLE{draw.maybe(' STRICT')} {body}; "
        f"CREATE AGGREGATE {name}({column.type}) "
        f"(sfunc = {step}, stype = bigint, initcond = 0{draw.maybe(', finalfunc = int8um')}); "
        f"CREATE VIEW {draw.new_relation('view').sql} AS SELECT {call} AS other FROM {table.sql}{end}"
    )


def use_collation(draw):
    """A new collation and a column that has it."""
    table, name = draw.table(), quote(draw.numbered("collation"))
    column = Column(draw.new_name(table.columns), "text")
    return (
        f"CREATE COLLATION {name} {draw.choice(COLLATIONS)}; "
        f"ALTER TABLE {table.sql} ADD {column.sql} text COLLATE {name} DEFAULT {draw.value(column)}"
    )


def create_statistics(draw):
    table = draw.table()
    first, second = (draw.column(table, fields=False, ordered=True) for _ in range(2))
    return (
        f"CREATE STATISTICS {table.beside(draw.numbered('statistics'))} ON {first.sql}, {second.sql} FROM {table.sql}"
    )


def create_procedure(draw):
    """It writes a table, and reports a violated constraint without the row."""
    table = draw.table()
    columns, changed = targets(draw, table), draw.column(table, written=True)
    write = draw.choice(
        [
            f"INSERT INTO {table.sql} ({listed(columns)}) VALUES {row(draw, columns)}",
            f"UPDATE {table.sql} SET {changed.sql} = {draw.value(changed)} WHERE {draw.condition(table)}",
        ]
    )
    # Only PostgreSQL checks the domain of this literal if no row gets it, and the handler would hide that error.
    write = write.replace("'{-1}'", "'{1}'")
    name = new_routine(draw, "write")
    return (
        f"CREATE PROCEDURE {name}(OUT written bigint) LANGUAGE plpgsql{draw.maybe(' SECURITY DEFINER')} AS $body$ BEGIN "
        f"{write}; GET DIAGNOSTICS written = ROW_COUNT; "
        "EXCEPTION WHEN integrity_constraint_violation THEN written := -1; END $body$"
    )


def call_procedure(draw):
    return f"CALL {draw.pick(r for r in draw.schema.routines if r.kind == 'write').sql}(NULL)"


def change_routine(draw):
    routine = draw.pick(draw.schema.routines)
    return draw.choice(
        [
            f"DROP ROUTINE {routine.sql}{draw.maybe(' CASCADE', 0.7)}",
            f"ALTER ROUTINE {routine.sql} RENAME TO {quote(draw.numbered(routine.kind))}",
            f"ALTER ROUTINE {routine.sql} SECURITY {draw.choice(['DEFINER', 'INVOKER'])}",
            f"REVOKE EXECUTE ON ROUTINE {routine.sql} FROM PUBLIC",
            f"GRANT EXECUTE ON ROUTINE {routine.sql} TO {quote(GUEST)}",
        ]
    )


def change_user_type(draw):
    label, name = literal(draw.numbered("label")), quote(draw.numbered("part"))
    return draw.choice(
        [
            f"ALTER TYPE colour ADD VALUE {label} {draw.choice(['BEFORE', 'AFTER'])} 'red'",
            f"ALTER TYPE colour RENAME VALUE 'green' TO {label}",
            "ALTER TYPE colour RENAME VALUE 'red' TO 'x'; ALTER TYPE colour RENAME VALUE 'blue' TO 'red'; "
            "ALTER TYPE colour RENAME VALUE 'x' TO 'blue'",
            f"ALTER TYPE pair RENAME ATTRIBUTE n TO {name}",
            f"ALTER TYPE pair DROP ATTRIBUTE colour, ADD ATTRIBUTE {name} text",
            f"ALTER DOMAIN digit ADD CONSTRAINT {name} CHECK (VALUE <> {draw.randint(0, 8)})",
            f"ALTER TYPE pair DROP ATTRIBUTE colour, ADD ATTRIBUTE {name} colour",
            f"ALTER TYPE pair ALTER ATTRIBUTE n TYPE {draw.choice(['bigint', 'digit'])}",
            "ALTER DOMAIN digit DROP CONSTRAINT digit_check",
            f"ALTER DOMAIN digit SET DEFAULT {draw.randint(0, 8)}",
            "ALTER DOMAIN digit SET NOT NULL",
            f"DROP TYPE {draw.choice(['colour', 'pair', 'digit'])}{draw.maybe(' CASCADE')}",
        ]
    )


def use_extension(draw):
    table, (extension, call) = draw.table(), draw.choice(list(EXTENSIONS.items()))
    column = draw.pick(c for c in draw.columns(table, fields=False, written=True) if c.type == "text")
    return f"CREATE EXTENSION IF NOT EXISTS {quote(extension)}; {dependent(draw, table, column, call, True)}"


def drop_extension(draw):
    return f"DROP EXTENSION {quote(draw.pick(draw.schema.extensions))}{draw.maybe(' CASCADE', 0.7)}"


def refresh_concurrently(draw):
    view = draw.pick(draw.schema.materialized)
    key = listed(draw.some(draw.columns(view, ordered=True), 3))
    index = "" if view.indexes else f"CREATE UNIQUE INDEX {quote(draw.numbered('btree'))} ON {view.sql} ({key}); "
    return f"{index}REFRESH MATERIALIZED VIEW CONCURRENTLY {view.sql}; {view.select()}"
