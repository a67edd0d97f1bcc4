"""Names, types, and the schema of a round as PostgreSQL's catalog has it.

PostgreSQL models what it lacks. Every engine is a plain table whose comment names the engine. The fields of documents
are typed columns with the comment "field". Vectors and geometries are domains over text, and their indexes are
B-trees. An expired row is deleted. The catalog is transactional, so the model follows every rollback.
"""

import json
from dataclasses import dataclass, field
from functools import cached_property

from .connection import ANY_ROLE, quote

NAMES = [
    "a",
    "b",
    "c",
    "user",
    "select",
    "from",
    "order",
    "table",
    "null",
    "true",
    "default",
    "current_date",
    "check",
    "time",
    "key",
    "value",
    "excluded",
    "two words",
    'dou"ble',
    "it's",
    "Mixed",
    "größe",
    "名前",
    "dot.ted",
    "semi;colon",
    "back\\slash",
    "--dash",
    "$1",
    "1st",
    "a=b, c",
    "(x)",
]
SCHEMAS = ["public", 'Other "schema"']
ENGINES = ["document_strict", "document", "kv", "columnar", "timeseries", "array"]
# Fields of documents. No column gets one of these names, except by REQUIRE.
FIELDS = {"size": "integer", "group": "text", "is hidden": "boolean"}

SECRET = "MARKEDSECRET"
SECRET_COLUMN = "secret"
EXPIRY_COLUMN = "expires_at"
WORDS = ["red", "green", "blue"]


@dataclass
class Type:
    # As text input, from a small set so that rows meet in keys and conditions.
    values: list
    weight: int = 1
    # It can be a key, be compared and be sorted.
    is_ordered: bool = True
    # Types that ALTER COLUMN TYPE may try.
    casts: tuple = ("text",)
    # An immutable expression over a column, with the column's type.
    function: str | None = None
    # The value as both servers print it.
    shown: str = "{}"


TEXTS = ["red", "red green", "Blue", "green blue", "", "it's", 'a\\b\t"c"', "größe", "1", "2"]
# Two of them fit into the key of an ordered index. They differ only behind the first kilobyte.
LONG_TEXTS = ["-" * 1100 + end for end in "12"]
TYPES = {
    "integer": Type([str(n) for n in range(-1, 9)], 6, casts=("bigint", "text", "numeric(8,2)"), function="abs({})"),
    "bigint": Type(["0", "1", "2", "3", "5000000000"], 2, casts=("integer", "text"), function="({} % 3)"),
    "numeric(8,2)": Type(["0", "1.5", "2", "-3.25"], casts=("integer", "text"), function="abs({})"),
    "numeric(60,2)": Type(["0", "1.5", "-1e50", "1e57", "NaN"], function="abs({})"),
    "int4range": Type(["empty", "[1,3)", "(1,2]", "(,5)", "[2,)"], function="({} * '[0,4)')"),
    "datemultirange": Type(["{}", "{[2024-01-01,2024-02-01)}", "{(,2024-01-01),[2025-01-01,)}"]),
    "inet": Type(["10.0.0.1", "10.0.0.1/8", "::1", "2001:db8::/32"], function="broadcast({})"),
    "macaddr": Type(["08:00:2b:01:02:03", "ff:00:00:00:00:01"], function="trunc({})"),
    "point": Type(["(0,0)", "(1.5,-2)", "(NaN,1e+300)"], is_ordered=False, function="({} + point(1, 1))"),
    "box[]": Type(["{}", "{(1,1),(0,0);NULL}"], is_ordered=False),
    "hstore": Type(["", "k=>1", 'k=>NULL, "red green"=>""'], is_ordered=False, function="({} || 'k=>2')"),
    "ltree": Type(["", "red", "red.green", "red_1"], function="({} || 'blue'::text)"),
    "double precision": Type(["0", "0.1", "-2.5", "1e+300", "NaN"]),
    "text": Type(TEXTS * 2 + LONG_TEXTS, 6, casts=("character varying(12)", "integer"), function="lower({})"),
    "character varying(12)": Type(TEXTS),
    "character varying": Type(TEXTS + LONG_TEXTS, casts=("text", "name")),
    "name": Type(TEXTS, casts=("text",)),
    "oid": Type(["0", "1", "2", "4294967295"], casts=("bigint", "text")),
    "oid[]": Type(["{}", "{1,4294967295}", "{NULL}"], is_ordered=False),
    "name[]": Type(["{}", "{red,Blue}", "{NULL}"], is_ordered=False),
    "character varying(12)[]": Type(["{}", '{red,"red green"}', "{NULL}"], is_ordered=False),
    # Their order is that of OIDs, which differ between the servers.
    "regclass": Type(["pg_class", "pg_type", "firings"], is_ordered=False),
    "regtype": Type(["integer", "text[]", "varchar"], is_ordered=False),
    "regnamespace": Type(["public", "pg_catalog"], is_ordered=False),
    "interval hour to minute": Type(["01:30:45", "01:30", "-00:05", "2 days"]),
    "boolean": Type(["true", "false"], function="(NOT {})"),
    "date": Type(["2024-02-29", "2024-03-01", "1999-12-31"], function="({} + 1)"),
    "timestamp with time zone": Type(["2024-02-29 12:00:00+00", "2025-01-01 00:00:00.5+00"], casts=("date",)),
    "time without time zone": Type(["00:00:00", "09:30:00.5", "24:00:00"], function="({} + interval '1 hour')"),
    "time with time zone": Type(
        ["10:00:00+00", "12:00:00+02", "00:30:00.5-05:30"], function="({} + interval '1 hour')"
    ),
    "timestamp(1) without time zone": Type(
        ["2024-02-29 12:00:00.26", "2024-02-29 12:00:00.3", "infinity", "-infinity"],
        casts=("date",),
        function="({} + interval '0.04 s')",
    ),
    "json": Type(['{"k":1,  "a":2}', "[1,null]", '"red"'], is_ordered=False, casts=("text", "jsonb")),
    "bit varying(9)": Type(
        ["", "0", "1", "10", "0000000", "00000001", "101010101"], function="(({}::bit(9) << 1)::varbit(9))"
    ),
    "jsonb": Type(['{"k": 1}', "[1, null]", '"red"'], is_ordered=False),
    "integer[]": Type(["{}", "{1,2}", "{NULL,3}", "{{1},{2}}", "[0:1]={1,2}"], is_ordered=False),
    "tsvector": Type(["", "red", "red:1A green:2", "blue:3,4 red"], function="strip({})"),
    "tsquery": Type(["red", "red & !green", "red <-> blue", "blue | green"], function="(!!{})"),
    "jsonpath": Type(["$", "$.k[*] ? (@ > 1)", "strict $.a + 1"], is_ordered=False),
    "colour": Type(WORDS, 2),
    "colour[]": Type(["{}", "{red,blue}", "{NULL,green}"], is_ordered=False),
    "pair": Type(["(1,red)", "(,blue)", "(2,)"], is_ordered=False),
    "digit": Type([str(n) for n in range(-1, 9)], casts=("integer", "text")),
    "digit[]": Type(["{}", "{1,2}", "{NULL,3}", "{-1}"], is_ordered=False),
    "vector(3)": Type(["[1,0,0]", "[0,1,0]", "[1,2,3]", "[0.5,0.5,0]"], 2, is_ordered=False, casts=()),
    # From this length on, an index has lists of codes instead of a graph.
    "vector(64)": Type(
        [f"[{','.join(str(at * step % 7 - 3) for at in range(64))}]" for step in range(1, 6)],
        2,
        is_ordered=False,
        casts=(),
    ),
    "sparsevec(9)": Type(["{}/9", "{1:1}/9", "{1:2,9:-1}/9", "{3:0.5,9:4}/9"], 2, is_ordered=False, casts=()),
    "geometry": Type(
        [
            "POINT(0 0)",
            "POINT(1 2)",
            "POINT(5 5)",
            "POINT Z (1 2 3)",
            "LINESTRING(0 0,3 3)",
            "LINESTRING M (0 1 7,2 2 8)",
            "POLYGON ZM ((0 0 1 2,4 0 3 4,4 4 5 6,0 0 1 2))",
            "POINT Z EMPTY",
        ],
        2,
        is_ordered=False,
        casts=(),
        shown="ST_AsText({})",
    ),
}
# The operator class of each vector type.
VECTORS = {"vector(3)": "vector_l2_ops", "vector(64)": "vector_l2_ops", "sparsevec(9)": "sparsevec_l2_ops"}

# Each round creates these on both servers.
USER_TYPES = {
    "colour": "CREATE TYPE colour AS ENUM ('red', 'green'); ALTER TYPE colour ADD VALUE 'blue' BEFORE 'green'",
    "pair": "CREATE TYPE pair AS (n integer, colour colour)",
    "digit": "CREATE DOMAIN digit AS integer CHECK (VALUE >= 0)",
}

MODEL = """
    CREATE DOMAIN "vector(3)" AS text;
    CREATE DOMAIN "vector(64)" AS text;
    CREATE DOMAIN "sparsevec(9)" AS text;
    CREATE DOMAIN geometry AS text;
    CREATE FUNCTION st_astext(geometry) RETURNS text LANGUAGE sql AS 'SELECT $1';
"""


@dataclass
class Column:
    name: str
    type: str
    is_field: bool = False
    is_required: bool = False
    is_generated: bool = False
    # Its values come from a sequence or the clock, so they differ between the servers.
    is_volatile: bool = False

    @property
    def sql(self):
        return quote(self.name)

    @property
    def is_free(self):
        """Random statements may read and change it."""
        return not self.is_volatile and self.name != SECRET_COLUMN

    def shown(self):
        if self.is_volatile:
            return f"{self.sql} IS NULL"
        return f"{self.sql}::{self.type}" if self.is_field else TYPES[self.type].shown.format(self.sql)


@dataclass
class Index:
    # It starts with the method.
    name: str
    # SQL and type of each column or expression.
    items: list
    condition: str | None
    is_unique: bool

    @property
    def method(self):
        return self.name.split()[0]


@dataclass
class Relation:
    schema: str
    name: str
    # An engine, "view", "materialized view", "sequence" or the kind of a routine.
    kind: str
    columns: list = field(default_factory=list)
    # Name, kind (p, u, c, f) and column names.
    constraints: list = field(default_factory=list)
    indexes: list = field(default_factory=list)
    policies: list = field(default_factory=list)
    # Its policies apply to its owner too.
    is_forced: bool = False
    reads_view: bool = False
    is_partitioned: bool = False

    @property
    def sql(self):
        return self.beside(self.name)

    def beside(self, name):
        """A name in the relation's schema."""
        return quote(name) if self.schema == "public" else f"{quote(self.schema)}.{quote(name)}"

    def column(self, name):
        return next((column for column in self.columns if column.name == name), None)

    def keys(self):
        """The column lists of the primary key and the unique constraints."""
        return [[self.column(name) for name in names] for _, kind, names in self.constraints if kind in "pu"]

    def select(self, columns=None):
        return f"SELECT {', '.join(column.shown() for column in columns or self.columns) or 1} FROM {self.sql}"


RELATIONS = """
    SELECT json_build_array(n.nspname, c.relname,
        CASE c.relkind WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' WHEN 'S' THEN 'sequence'
            ELSE obj_description(c.oid, 'pg_class') END,
        array(SELECT json_build_array(attname, btrim(format_type(atttypid, atttypmod), '"'),
                  col_description(c.oid, attnum) IS NOT DISTINCT FROM 'field', attnotnull, attgenerated <> '',
                  EXISTS (SELECT FROM pg_attribute r WHERE r.attrelid IN (c.oid, pg_partition_root(c.oid))
                      AND r.attname = a.attname AND col_description(r.attrelid, r.attnum) = 'volatile'))
              FROM pg_attribute a WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum),
        array(SELECT json_build_array(conname, contype,
                  array(SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum = ANY (conkey) ORDER BY attnum))
              FROM pg_constraint WHERE conrelid = c.oid AND contype <> 't' ORDER BY conname),
        array(SELECT json_build_array(i.relname,
                  array(SELECT json_build_array(pg_get_indexdef(i.oid, attnum, true), format_type(atttypid, atttypmod))
                        FROM pg_attribute WHERE attrelid = i.oid ORDER BY attnum),
                  pg_get_expr(indpred, indrelid), indisunique)
              FROM pg_index JOIN pg_class i ON i.oid = indexrelid WHERE indrelid = c.oid
                  AND NOT EXISTS (SELECT FROM pg_constraint WHERE conindid = i.oid AND contype <> 'f')
                  AND NOT i.relispartition ORDER BY i.relname),
        array(SELECT polname FROM pg_policy WHERE polrelid = c.oid ORDER BY 1),
        c.relforcerowsecurity,
        EXISTS (SELECT FROM pg_rewrite r JOIN pg_depend d ON d.objid = r.oid JOIN pg_class v ON v.oid = d.refobjid
                WHERE r.ev_class = c.oid AND v.oid <> c.oid AND v.relkind = 'v'),
        c.relkind = 'p')
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE c.oid >= 16384 AND (c.relkind IN ('r', 'p', 'v', 'm') OR c.relkind = 'S' AND c.relname LIKE 'sequence %')
    ORDER BY n.nspname, c.relname
"""


TRIGGERS = """
    SELECT nspname, relname, tgname FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid
    JOIN pg_namespace n ON n.oid = relnamespace WHERE NOT tgisinternal ORDER BY 1, 2, 3
"""
ROUTINES = """
    SELECT nspname, proname FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace
    WHERE p.oid >= 16384 AND proname LIKE '% %' ORDER BY 1, 2
"""


class Schema:
    """The relations that exist now, and the change streams, which only NodeDB has."""

    def __init__(self, reference, node):
        relations = []
        for (row,) in reference.must("EXECUTE relations", ANY_ROLE):
            schema, name, kind, columns, constraints, indexes, *rest = json.loads(row)
            columns, indexes = [Column(*column) for column in columns], [Index(*index) for index in indexes]
            relations.append(Relation(schema, name, kind, columns, constraints, indexes, *rest))
        self.tables = [r for r in relations if r.kind in ENGINES]
        self.views = [r for r in relations if r.kind == "view"]
        self.materialized = [r for r in relations if r.kind == "materialized view"]
        self.sequences = [r for r in relations if r.kind == "sequence"]
        self._reference, self._node = reference, node

    @cached_property
    def triggers(self):
        """The relation and the name of each trigger."""
        relations = {(r.schema, r.name): r for r in self.tables + self.views}
        return [(relations[schema, table], name) for schema, table, name in self._reference.must(TRIGGERS, ANY_ROLE)]

    @cached_property
    def routines(self):
        """The kind of a routine is the first word of its name."""
        return [Relation(schema, name, name.split()[0]) for schema, name in self._reference.must(ROUTINES, ANY_ROLE)]

    @cached_property
    def extensions(self):
        others = "extname NOT IN ('plpgsql', 'hstore', 'ltree')"
        rows = self._reference.must(f"SELECT extname FROM pg_extension WHERE {others} ORDER BY 1", ANY_ROLE)
        return [name for (name,) in rows]

    @cached_property
    def streams(self):
        """The table of each stream, by the stream's name."""
        tables = {t.name if t.schema == "public" else f"{t.schema}.{t.name}": t for t in self.tables}
        rows = self._node.must("SHOW STREAMS", ANY_ROLE)
        return {name: tables[table] for name, table, *_ in rows if table in tables}
