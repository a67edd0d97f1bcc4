"""Statements that create, change and drop objects. Each function returns SQL or a `Statement`."""

from . import queries
from .connection import GUEST, literal, quote
from .draw import NothingFits, Statement, listed
from .schema import ENGINES, EXPIRY_COLUMN, FIELDS, SECRET, SECRET_COLUMN, TYPES, VECTORS, Column

ACTIONS = ["NO ACTION", "RESTRICT", "CASCADE", "CASCADE", "SET NULL", "SET DEFAULT"]


def mark(table, name, comment):
    return f"COMMENT ON COLUMN {table.sql}.{quote(name)} IS {comment and literal(comment) or 'NULL'};"


def column_definition(draw, column):
    text = f"{column.sql} {column.type}"
    if draw.chance(0.3):
        text += f" DEFAULT {draw.value(column, 0)}" + draw.maybe(" NOT NULL", 0.3)
    return text


def create_array(draw, table, columns):
    """Its bounds include every value that statements draw, and its tiles are small, so that conditions choose among them."""
    count = draw.randint(1, min(2, len(columns) - 1))
    dimensions, attributes = columns[:count], [column_definition(draw, column) for column in columns[count:]]
    if draw.chance(0.5):
        attributes.append(f"{SECRET_COLUMN} text DEFAULT '{SECRET}'")
    bounded = ", ".join(f"{column.sql} integer [-1000000..1000000]" for column in dimensions)
    extents = ", ".join(str(draw.randint(1, 4)) for _ in dimensions)
    items = [f"{column.sql} integer" for column in dimensions] + attributes
    return Statement(
        f"CREATE ARRAY {table.sql} DIMS ({bounded}) ATTRS ({', '.join(attributes)}) TILE_EXTENTS ({extents}) WITH (dense = true)",
        f"CREATE TABLE {table.sql} ({', '.join(items)}, PRIMARY KEY ({listed(dimensions)}))",
        f"COMMENT ON TABLE {table.sql} IS 'array'",
    )


def sharding(draw, columns, probability=0.4):
    """A list of at most one option, which shards by the first of these columns or not at all."""
    if not draw.chance(probability):
        return []
    columns = [column for column in columns if TYPES[column.type].is_ordered][: draw.choice([1, 1, 2])]
    return [f"shard_by = {literal(listed(columns))}" if columns and draw.chance(0.7) else "shards = 1"]


def change_sharding(draw):
    table = draw.table()
    columns = draw.columns(table, fields=False)
    keys = [key for key in table.keys() if all(column in columns for column in key)]
    options = sharding(draw, draw.pick(keys) if keys else draw.some(columns, 2), 0.8)
    change = f"SET ({options[0]})" if options else "RESET (shard_by, shards)"
    return Statement(f"ALTER TABLE {table.sql} {change}", "")


def create_table(draw):
    table = draw.new_relation(draw.choice(ENGINES))
    columns = [Column(name, draw.type()) for name in draw.names(draw.randint(2, 5))]
    if table.kind == "array":
        return create_array(draw, table, columns)
    columns[0].type = draw.choice(["integer", "integer", "text"])
    items = [column_definition(draw, column) for column in columns]
    options, modelled = [f"engine = '{table.kind}'"], []
    model = f"COMMENT ON TABLE {table.sql} IS '{table.kind}';"
    if table.kind != "document" and draw.chance(0.5):
        items.append(f"{SECRET_COLUMN} text DEFAULT '{SECRET}'")
    if draw.chance(0.7):
        key = [c for c in columns[: draw.choice([1, 1, 2])] if TYPES[c.type].is_ordered]
        items.append(f"PRIMARY KEY ({listed(key)})")
        options += sharding(draw, key)
    else:
        options += sharding(draw, draw.some(columns, 2), 0.6)
    if table.kind == "document":
        modelled = [f"{quote(name)} {type_}" for name, type_ in FIELDS.items()]
        model += "".join(mark(table, name, "field") for name in FIELDS)
        if draw.chance(0.5):
            items.append("document jsonb")
    elif table.kind == "kv" and draw.chance(0.7):
        options.append("ttl = '1 day'")
        modelled = [f"{EXPIRY_COLUMN} timestamptz DEFAULT now()"]
        model += mark(table, EXPIRY_COLUMN, "volatile")
    elif table.kind == "timeseries" and draw.chance(0.7):
        name = draw.numbered("at")
        items.insert(0, f"{quote(name)} timestamptz NOT NULL DEFAULT now()")
        options.append(f"time_column = {literal(name)}, retention = '10 years'")
        model += mark(table, name, "volatile")
    portable = [item for item in items if item != "document jsonb"] + modelled
    return Statement(
        f"CREATE TABLE {table.sql} ({', '.join(items)}) WITH ({', '.join(options)})",
        f"CREATE TABLE {table.sql} ({', '.join(portable)})",
        model,
    )


def partition_bounds(draw, strategy, column):
    """Bounds that together take every row."""
    if strategy == "HASH":
        return [
            f"FOR VALUES WITH (modulus {modulus}, remainder {remainder})"
            for modulus, remainder in [(2, 0), (4, 1), (4, 3)]
        ]
    value = literal(draw.choice(TYPES[column.type].values))
    first = (
        f"IN ({value}, NULL)"
        if strategy == "LIST"
        else draw.choice([f"FROM (MINVALUE) TO ({value})", f"FROM ({value}) TO (MAXVALUE)"])
    )
    return [f"FOR VALUES {first}", "DEFAULT"]


def create_partitioned_table(draw):
    """Later statements use the table and its partitions like any other table."""
    table = draw.new_relation("document_strict")
    columns = [Column(name, draw.type()) for name in draw.names(draw.randint(2, 4))]
    strategy = draw.choice(["RANGE", "LIST", "HASH"])
    key = columns[0]
    key.type = draw.choice(["integer", "text", "date"] + ["colour", "numeric(8,2)"] * (strategy != "HASH"))
    items = [column_definition(draw, column) for column in columns] + [f"{SECRET_COLUMN} text DEFAULT '{SECRET}'"]
    if draw.chance(0.7):
        items.append(f"PRIMARY KEY ({key.sql})")
    sql = reference = f"CREATE TABLE {table.sql} ({', '.join(items)}) PARTITION BY {strategy} ({key.sql});"
    model = f"COMMENT ON TABLE {table.sql} IS '{table.kind}';"
    for bound in partition_bounds(draw, strategy, key):
        name, engine = table.beside(draw.numbered("partition")), draw.choice(["document_strict", "columnar"])
        options = ", ".join([f"engine = '{engine}'", *sharding(draw, [key])])
        sql += f" CREATE TABLE {name} PARTITION OF {table.sql} {bound} WITH ({options});"
        reference += f" CREATE TABLE {name} PARTITION OF {table.sql} {bound};"
        model += f"COMMENT ON TABLE {name} IS '{engine}';"
    return Statement(sql, reference, model)


def create_table_as(draw):
    def is_kept(name):
        return not name.startswith(("numeric", "timestamp(1)")) and name != "digit"

    source, table = draw.table(), draw.new_relation(draw.choice(["document_strict", "columnar"]))
    # CREATE TABLE AS does not keep the precision or the domain of a column.
    columns = draw.some([c for c in draw.columns(source, fields=False) if is_kept(c.type)], 3)
    query = f"AS SELECT {listed(columns)} FROM {source.sql} WHERE {draw.condition(source)}"
    options = ", ".join([f"engine = '{table.kind}'", *sharding(draw, columns)])
    return Statement(
        f"CREATE TABLE {table.sql} WITH ({options}) {query}",
        f"CREATE TABLE {table.sql} {query}",
        f"COMMENT ON TABLE {table.sql} IS '{table.kind}'",
    )


def create_table_like(draw):
    source, table = draw.table("document_strict", "columnar"), draw.new_relation("document_strict")
    model = f"COMMENT ON TABLE {table.sql} IS '{table.kind}';"
    model += "".join(mark(table, column.name, "volatile") for column in source.columns if column.is_volatile)
    including = "INCLUDING DEFAULTS INCLUDING CONSTRAINTS INCLUDING GENERATED INCLUDING IDENTITY"
    return Statement(f"CREATE TABLE {table.sql} (LIKE {source.sql} {including})", model=model)


def drop_table(draw):
    return f"DROP TABLE {draw.table().sql} CASCADE"


def rename_table(draw):
    return f"ALTER TABLE {draw.table().sql} RENAME TO {quote(draw.new_name(draw.schema.tables + draw.schema.views))}"


def truncate(draw):
    return f"TRUNCATE {draw.table().sql}{draw.maybe(' RESTART IDENTITY')}{draw.maybe(' CASCADE')}"


def add_column(draw):
    table = draw.table()
    return f"ALTER TABLE {table.sql} ADD {column_definition(draw, Column(draw.new_name(table.columns), draw.type()))}"


def add_serial_column(draw):
    table = draw.table()
    name, type_ = draw.new_name(table.columns), draw.choice(["serial", "integer GENERATED ALWAYS AS IDENTITY"])
    return Statement(f"ALTER TABLE {table.sql} ADD {quote(name)} {type_}", model=mark(table, name, "volatile"))


def add_generated_column(draw):
    table = draw.table()
    source = draw.pick(c for c in draw.columns(table, fields=False, written=True) if TYPES[c.type].function)
    value = TYPES[source.type].function.format(source.sql)
    return f"ALTER TABLE {table.sql} ADD {quote(draw.new_name(table.columns))} {source.type} GENERATED ALWAYS AS ({value}) STORED"


def drop_expression(draw):
    table, column = draw.pick((t, c) for t in draw.schema.tables for c in t.columns if c.is_generated)
    return f"ALTER TABLE {table.sql} ALTER {column.sql} DROP EXPRESSION"


def add_expiry(draw):
    table = draw.table("kv")
    return Statement(
        f"ALTER TABLE {table.sql} ADD {EXPIRY_COLUMN} timestamptz", model=mark(table, EXPIRY_COLUMN, "volatile")
    )


def change_ttl(draw):
    table = draw.pick(t for t in draw.schema.tables if t.column(EXPIRY_COLUMN))
    start, column = f"ALTER TABLE {table.sql}", f"ALTER {EXPIRY_COLUMN}"
    return draw.choice(
        [
            Statement(f"{start} SET (ttl = '2 days')", f"{start} {column} SET DEFAULT now()"),
            Statement(f"{start} RESET (ttl)", f"{start} {column} DROP DEFAULT"),
            Statement(f"{start} {column} DROP DEFAULT"),
        ]
    )


def require_field(draw):
    table = draw.table("document")
    field = draw.pick(c for c in table.columns if c.is_field)
    return Statement(f"ALTER COLLECTION {table.sql} REQUIRE {field.sql} {field.type}", mark(table, field.name, None))


def drop_column(draw):
    table = draw.table()
    column = draw.pick(c for c in table.columns if not c.is_field)
    return f"ALTER TABLE {table.sql} DROP COLUMN {column.sql}{draw.maybe(' CASCADE')}"


def rename_column(draw):
    table = draw.table()
    column = draw.pick(c for c in table.columns if not c.is_field and c.name != SECRET_COLUMN)
    return f"ALTER TABLE {table.sql} RENAME COLUMN {column.sql} TO {quote(draw.new_name(table.columns))}"


def change_type(draw):
    table = draw.table()
    column = draw.column(table, fields=False, written=True)
    # PostgreSQL has a B-tree in the place of a text index, and that takes every type.
    if any(index.method == "fulltext" and index.items[0][0] in (column.sql, column.name) for index in table.indexes):
        raise NothingFits
    type_ = draw.pick(TYPES[column.type].casts)
    return f"ALTER TABLE {table.sql} ALTER {column.sql} TYPE {type_}{draw.maybe(f' USING {column.sql}::{type_}', 0.7)}"


def change_column(draw):
    table = draw.table()
    column = draw.column(table, fields=False, written=True)
    change = draw.choice([f"SET DEFAULT {draw.value(column, 0)}", "DROP DEFAULT", "SET NOT NULL", "DROP NOT NULL"])
    return f"ALTER TABLE {table.sql} ALTER {column.sql} {change}"


def add_constraint(draw, table, definition):
    name = f"CONSTRAINT {quote(draw.numbered('constraint'))} "
    # With a name, an array accepts the key that it has, because pg_dump repeats it.
    if table.kind == "array" and definition.startswith("PRIMARY KEY"):
        name = ""
    return f"ALTER TABLE {table.sql} ADD {name}{definition}"


def add_check(draw):
    table = draw.table()
    return add_constraint(draw, table, f"CHECK ({draw.condition(table)} OR {draw.condition(table)})")


def add_key(draw):
    table = draw.table()
    columns = draw.some(draw.columns(table, fields=False, ordered=True), 2)
    kind = draw.choice(["UNIQUE", "UNIQUE", "UNIQUE NULLS NOT DISTINCT", "PRIMARY KEY"])
    timing = draw.maybe(draw.choice([" DEFERRABLE", " DEFERRABLE INITIALLY DEFERRED"]), 0.2)
    return add_constraint(draw, table, f"{kind} ({listed(columns)}){timing}")


def unforced_table(draw):
    """PostgreSQL validates a new foreign key only against the rows that forced policies show. NodeDB checks all."""
    return draw.pick(table for table in draw.schema.tables if not table.is_forced)


def add_foreign_key(draw):
    table, parent = unforced_table(draw), unforced_table(draw)
    key = draw.pick(parent.keys())
    columns = [draw.matching(column, table) for column in key]
    timing = draw.choice(["", "", " DEFERRABLE", " DEFERRABLE INITIALLY DEFERRED"])
    return add_constraint(
        draw,
        table,
        f"FOREIGN KEY ({listed(columns)}) REFERENCES {parent.sql} ({listed(key)}) "
        f"{draw.maybe('MATCH FULL ', 0.3)}"
        f"ON DELETE {draw.choice(ACTIONS)} ON UPDATE {draw.choice(ACTIONS)}{timing}",
    )


def add_referring_column(draw):
    """Unlike a foreign key over existing values, this one nearly always holds."""
    table, parent = draw.table(), draw.table()
    (key,) = draw.pick(key for key in parent.keys() if len(key) == 1)
    return (
        f"ALTER TABLE {table.sql} ADD {quote(draw.new_name(table.columns))} {key.type} "
        f"CONSTRAINT {quote(draw.numbered('constraint'))} REFERENCES {parent.sql} ({key.sql}) "
        f"ON DELETE {draw.choice(ACTIONS)} ON UPDATE {draw.choice(ACTIONS)}"
        + draw.maybe(" DEFERRABLE INITIALLY DEFERRED", 0.3)
    )


def refer_to_partitions(draw):
    """A foreign key to a partitioned table, and rows that refer to one of its rows."""
    (parent, key), table = draw.partitioned(), draw.table()
    name, unique = quote(draw.new_name(table.columns)), quote(draw.numbered("constraint"))
    start = "" if [key] in parent.keys() else f"ALTER TABLE {parent.sql} ADD CONSTRAINT {unique} UNIQUE ({key.sql}); "
    return (
        f"{start}ALTER TABLE {table.sql} ADD {name} {key.type} CONSTRAINT {quote(draw.numbered('constraint'))} "
        f"REFERENCES {parent.sql} ({key.sql}) ON DELETE {draw.choice(ACTIONS)} ON UPDATE {draw.choice(ACTIONS)}; "
        f"UPDATE {table.sql} SET {name} = (SELECT min(p.{key.sql}) FROM {parent.sql} p)"
    )


def drop_constraint(draw):
    table = draw.table()
    return f"ALTER TABLE {table.sql} DROP CONSTRAINT {quote(draw.pick(table.constraints)[0])}{draw.maybe(' CASCADE')}"


def rename_constraint(draw):
    table = draw.table()
    old, new = draw.pick(table.constraints)[0], draw.numbered("constraint")
    return f"ALTER TABLE {table.sql} RENAME CONSTRAINT {quote(old)} TO {quote(new)}"


def create_ordered_index(draw):
    table = draw.table()
    items = []
    for column in draw.some(draw.columns(table, ordered=True), 2):
        function = TYPES[column.type].function if not column.is_field and draw.chance(0.4) else None
        items.append((function or "{}").format(column.sql) + draw.choice(["", "", " DESC", " NULLS FIRST"]))
    where = draw.maybe(f" WHERE {draw.condition(table)}", 0.3)
    return f"CREATE {draw.maybe('UNIQUE ', 0.25)}INDEX {quote(draw.numbered('btree'))} ON {table.sql} ({', '.join(items)}){where}"


def create_hash_index(draw):
    table = draw.table()
    column = draw.pick(
        c for c in draw.columns(table, fields=False) if c.type in ("text", "character varying", "integer")
    )
    return f"CREATE INDEX {quote(draw.numbered('hash'))} ON {table.sql} USING hash ({column.sql})"


def create_engine_index(draw):
    """A text, spatial or vector index. Its name starts with its method."""
    methods = {"text": ("fulltext", ""), "geometry": ("rtree", "")}
    methods |= {name: ("hnsw", f" {operators}") for name, operators in VECTORS.items()}
    table = draw.table()
    column = draw.pick(c for c in draw.columns(table, fields=False) if c.type in methods)
    method, operators = methods[column.type]
    start = f"CREATE INDEX {quote(draw.numbered(method))} ON {table.sql}"
    options = ""
    if method == "fulltext":
        options = draw.choice(
            [
                "",
                " WITH (analyzer = 'ngram')",
                " WITH (analyzer = 'french', fold_accents = true, boosts = '1.5')",
                " WITH (stopwords = true, synonyms = 'l''eau, water; tv, television')",
            ]
        )
    if column.type.startswith("vector"):
        method, options = draw.choice(
            [("hnsw", ""), ("hnsw", " WITH (m = 4, ef_construction = 8)"), ("ivfflat", " WITH (lists = 2)")]
        )
    return Statement(f"{start} USING {method} ({column.sql}{operators}){options}", f"{start} ({column.sql})")


def drop_index(draw):
    table = draw.table()
    return f"DROP INDEX {table.beside(draw.pick(table.indexes).name)}"


def create_sequence(draw):
    name = draw.new_relation("sequence").beside(draw.numbered("sequence"))
    return f"CREATE SEQUENCE {name} START {draw.randint(1, 5)} INCREMENT {draw.randint(1, 3)}"


def create_view(draw):
    view, source = draw.new_relation("view"), draw.pick(draw.schema.tables + draw.schema.views)
    columns = draw.some(draw.columns(source, fields=False), 3)
    is_plain = source.kind != "document" and all(column.is_free for column in source.columns)
    shown = "*" if is_plain and draw.chance(0.4) else listed(columns)
    where = draw.subquery(source) if draw.chance(0.3) else draw.condition(source)
    options = draw.maybe(f" WITH ({draw.choice(['security_barrier', 'security_invoker'])})", 0.3)
    check = draw.maybe(f" WITH {draw.choice(['LOCAL', 'CASCADED'])} CHECK OPTION", 0.3) if source.kind != "view" else ""
    return f"CREATE VIEW {view.sql}{options} AS SELECT {shown} FROM {source.sql} WHERE {where}{check}"


def create_materialized_view(draw):
    view, source = draw.new_relation("view"), draw.pick(draw.schema.tables + draw.schema.views)
    columns = listed(draw.some(draw.columns(source, fields=False), 3))
    return f"CREATE MATERIALIZED VIEW {view.sql} AS SELECT {columns} FROM {source.sql} WHERE {draw.condition(source)}"


def create_incremental_view(draw):
    """PostgreSQL gets a plain one. Rows that expire or are too old would make it differ from its query."""
    view, source = (
        draw.new_relation("view"),
        draw.pick(t for t in draw.schema.tables if t.kind not in ("kv", "timeseries")),
    )
    columns = listed(draw.some(draw.columns(source, fields=False, ordered=True), 2))
    counted, grouped = (', count(*) AS "rows in it"', f" GROUP BY {columns}") if draw.chance(0.5) else ("", "")
    query = f"SELECT {columns}{counted} FROM {source.sql} WHERE {draw.condition(source)}{grouped}"
    create = f"CREATE MATERIALIZED VIEW {view.sql}"
    return Statement(f"{create} WITH (incremental) AS {query}", f"{create} AS {query}")


def create_function(draw):
    """A function that queries one table, called for the rows of another."""
    name, inner, outer = quote(draw.numbered("f")), draw.table(), draw.table()
    column = draw.column(outer, fields=False, ordered=True)
    body = literal(f"SELECT count(*) FROM {inner.sql} WHERE $1 IS NOT NULL AND ({draw.condition(inner)})")
    how = draw.choice(["STABLE", "VOLATILE", "STABLE STRICT"])
    return (
        f"CREATE FUNCTION {name}({column.type}) RETURNS bigint LANGUAGE sql {how} AS {body}; "
        f"SELECT sum({name}({column.sql})) FROM {outer.sql} WHERE {draw.condition(outer)}"
    )


def refresh(draw):
    """The rows are read at once: a dump has the query of a materialized view, so its copy may have newer ones."""
    view = draw.pick(draw.schema.materialized)
    return f"REFRESH MATERIALIZED VIEW {view.sql}; {view.select()}"


def create_join_view(draw):
    view, left, right = draw.new_relation("view"), draw.table(), draw.table()
    key = draw.column(left, fields=False, ordered=True)
    shown = f"l.{key.sql}, r.{draw.column(right, fields=False).sql} AS other"
    on = f"l.{key.sql} = r.{draw.matching(key, right).sql}"
    return f"CREATE VIEW {view.sql} AS SELECT {shown} FROM {left.sql} l {draw.maybe('LEFT ')}JOIN {right.sql} r ON {on}"


def create_clause_view(draw):
    """A view with a clause that sqlparser's tree has no field for."""
    view, left, right = draw.new_relation("view"), draw.table(), draw.table()
    key = draw.column(left, fields=False, ordered=True)
    other = f"(SELECT {draw.matching(key, right).sql} AS {key.sql} FROM {right.sql}) r"
    frame = f"ORDER BY {key.sql} RANGE UNBOUNDED PRECEDING EXCLUDE {draw.choice(['GROUP', 'TIES', 'CURRENT ROW'])}"
    return f"CREATE VIEW {view.sql} AS " + draw.choice(
        [
            f"SELECT j.{key.sql} FROM {left.sql} l JOIN {other} USING ({key.sql}) AS j",
            f"SELECT {key.sql} FROM (SELECT {key.sql} FROM ONLY {left.sql}) l NATURAL JOIN {other}",
            f"SELECT l.{key.sql} FROM {left.sql} l JOIN {other} JOIN (VALUES (1)) v ON true ON l.{key.sql} = r.{key.sql}",
            f"SELECT {key.sql}, (count(*) OVER ({frame}))::integer AS other FROM {left.sql}",
        ]
    )


def create_function_view(draw):
    """A view over functions in FROM, or over a recursive query."""
    query = draw.choice([queries.unnested, queries.rows_from, queries.recursive])(draw)
    return f"CREATE VIEW {draw.new_relation('view').sql} AS {query}"


def set_view_default(draw):
    view = draw.pick(draw.schema.views)
    column = draw.column(view)
    return f"ALTER VIEW {view.sql} ALTER {column.sql} SET DEFAULT {draw.value(column, 0)}"


def replace_view(draw):
    """The source may be a younger view. Views are never made recursive: PostgreSQL accepts that until they are read."""
    view = draw.pick(draw.schema.views)
    source = draw.pick(draw.schema.tables + [v for v in draw.schema.views if v is not view and not v.reads_view] * 3)
    columns = ", ".join(f"{draw.matching(column, source).sql} AS {column.sql}" for column in view.columns)
    return f"CREATE OR REPLACE VIEW {view.sql} AS SELECT {columns} FROM {source.sql} WHERE {draw.condition(source)}"


def drop_view(draw):
    return f"DROP VIEW {draw.pick(draw.schema.views).sql}{draw.maybe(' CASCADE')}"


def create_policy(draw):
    table, command = draw.table(), draw.choice(["ALL", "ALL", "SELECT", "INSERT", "UPDATE", "DELETE"])
    condition = draw.subquery(table) if draw.chance(0.6 if command == "SELECT" else 0.2) else draw.condition(table)
    return (
        f"CREATE POLICY {quote(draw.numbered('policy'))} ON {table.sql}{draw.maybe(' AS RESTRICTIVE', 0.2)} "
        f"FOR {command}{draw.maybe(f' TO {quote(GUEST)}')} {'WITH CHECK' if command == 'INSERT' else 'USING'} ({condition})"
    )


def drop_policy(draw):
    table = draw.table()
    return f"DROP POLICY {quote(draw.pick(table.policies))} ON {table.sql}"


def switch_row_security(draw):
    table = draw.pick(t for t in draw.schema.tables if t.policies)
    return f"ALTER TABLE {table.sql} {draw.choice(['ENABLE'] * 4 + ['DISABLE', 'FORCE'])} ROW LEVEL SECURITY"


def grant(draw):
    """The guest never gets the right to read the secret column."""
    relation = draw.pick(draw.schema.tables + draw.schema.views)
    if relation.kind == "view":
        return f"GRANT SELECT, INSERT, UPDATE, DELETE ON {relation.sql} TO {quote(GUEST)}"
    select = "SELECT"
    # The model cannot grant the fields of documents as one column.
    if relation.column(SECRET_COLUMN) or relation.kind != "document" and draw.chance(0.2):
        select += f" ({listed(draw.some(draw.columns(relation), 9))})"
    return f"GRANT {select}, INSERT, UPDATE, DELETE ON {relation.sql} TO {quote(GUEST)}"


def revoke(draw):
    return f"REVOKE {draw.choice(['SELECT', 'UPDATE', 'ALL'])} ON {draw.table().sql} FROM {quote(GUEST)}"


def create_stream(draw):
    return Statement(f"CREATE CHANGE STREAM {quote(draw.numbered('stream'))} ON {draw.table().sql}", "")


def drop_stream(draw):
    return Statement(f"DROP CHANGE STREAM {quote(draw.pick(draw.schema.streams))}", "")


def comment(draw):
    table = draw.table()
    return Statement(
        f"COMMENT ON COLUMN {table.sql}.{draw.column(table, fields=False).sql} IS {literal(draw.numbered(''))}", ""
    )


def change_twice(draw):
    """Two operations in one ALTER TABLE: the second uses the column that the first adds."""
    table = draw.table()
    column = Column(draw.new_name(table.columns), draw.choice(["integer", "text"]))
    second = draw.choice([f"UNIQUE ({column.sql})", f"CHECK ({draw.comparison(column)})"])
    return (
        f"ALTER TABLE {table.sql} ADD {column_definition(draw, column)}, "
        f"ADD CONSTRAINT {quote(draw.numbered('constraint'))} {second}"
    )


def preview(draw):
    change = draw.choice([add_check, add_key, add_foreign_key, add_column, change_type, change_column])
    return Statement(f"EXPLAIN {change(draw)}", "", may_fail=True)
