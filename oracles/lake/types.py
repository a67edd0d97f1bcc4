"""Every type of `pg_type` goes to the tablespace and back with its edge values, and other engines read it (H4).

Each type is tried alone, in an array and in a composite type. A type without an entry in `VALUES` fails the trial,
unless the server refuses its input.
"""

import base64
import dataclasses
import datetime
import decimal
import re
import uuid

import psycopg
import pyarrow as pa
from pyiceberg.conversions import from_bytes

from buckets.trial import refusal

from . import readers

TEXTS = ["", " a ", "NULL", 'é"\\,{}()\n😀', "z" * 63 + "é", "\U0010ffff" * 20]
FLOATS = ["NaN", "Infinity", "-Infinity", "-0", "0", "0.1"]
TIMESTAMPS = ["4714-11-24 00:00 BC", "1582-10-10", "1969-12-31 23:59:59.999999", "2025-03-30 02:30"]
SHAPES = [
    "POINT EMPTY",
    "SRID=4326;POINT(-0.1 2)",
    "POINT ZM (1 2 3 4)",
    "LINESTRING M (0 0 1,1 1 2)",
    "GEOMETRYCOLLECTION(POINT(1 2))",
]
RANGES = {
    "int4": ["[-2147483648,2147483647)"],
    "int8": ["[1,9223372036854775807)"],
    "num": ["[1.50,2.000]", "(-Infinity,NaN)"],
    "ts": ['["0044-03-15 BC",infinity]'],
    "tstz": ['[-infinity,"2025-01-01 00:00:00.000001+05:45")'],
    "date": ["[2025-02-03,infinity]"],
}
# The text forms of values, by the type's name. Entries with modifiers are tried besides those of `pg_type`.
VALUES = {
    "bool": ["t", "f"],
    "int2": ["-32768", "0", "32767"],
    "int4": ["-2147483648", "2147483647"],
    "int8": ["-9223372036854775808", "9223372036854775807"],
    "float4": [*FLOATS, "1e-45", "3.4028235e38"],
    "float8": [*FLOATS, "5e-324", "1.7976931348623157e308", "0.30000000000000004"],
    "numeric": [
        "1.50",
        "0.000",
        "-1250.5",
        f"{'9' * 20}.{'9' * 18}",
        "NaN",
        "Infinity",
        "-Infinity",
        "1e1000",
        "-1e-1000",
    ],
    "numeric(1,0)": ["-9", "9"],
    "numeric(9,9)": ["-0.999999999", "0"],
    "numeric(18,2)": ["-9999999999999999.99", "1.5"],
    "numeric(19,0)": ["-9999999999999999999", "9999999999999999999"],
    "numeric(38,10)": [f"{sign}{'9' * 28}.{'9' * 10}" for sign in "+-"],
    "numeric(60,5)": ["1.5", "NaN", "9" * 55],
    "numeric(3,-2)": ["12345"],
    **dict.fromkeys(["text", "varchar", "varchar(70)", "char(70)", "bpchar", "citext", "name", "refcursor"], TEXTS),
    **dict.fromkeys(["pg_node_tree", "pg_ndistinct", "pg_dependencies", "pg_mcv_list"], ["a"]),
    "char": ["", "a", "\\377"],
    "bytea": ["", "\\x00ff", "\\x" + "ff" * 100],
    "uuid": [str(uuid.UUID(int=n)) for n in (0, 2**127 - 1, 2**128 - 1)],
    "date": ["4714-11-24 BC", "1582-10-10", "1969-12-31", "2025-02-03", "5874897-12-31"],
    **dict.fromkeys(["timestamp", "timestamp(0)"], [*TIMESTAMPS, "294246-12-31 23:59:59"]),
    # Trino's type ends in the year 73326.
    **dict.fromkeys(["timestamptz", "timestamptz(3)"], [*TIMESTAMPS, "73325-12-31 23:59:59"]),
    **dict.fromkeys(["time", "time(2)"], ["00:00", "24:00", "12:00:00.000001"]),
    **dict.fromkeys(["timetz", "timetz(0)"], ["00:00+15:59", "24:00-15:59", "01:02:03.5+05:45:01"]),
    **dict.fromkeys(
        ["interval", "interval(1)", "interval year to month", "interval hour to minute"],
        ["0", "1 day", "24 hours", "-1 year 1 day -0.000001 s", "178000000 years", "-2000000 hours"],
    ),
    "json": [' {"b":1, "b" :2} ', "null", '"\\u00e9"', "1.50e3"],
    "jsonb": ['{"b": [1.50, "é\\n"], "a": {}}', "null", "1e400"],
    "jsonpath": ['strict $.a[*] ? (@ like_regex "x" flag "i")', "$.a + 1.50", '$."a b".**{1 to last}'],
    "vector": ["[1]", "[-0,1e-45,3.4e38]"],
    "vector(2)": ["[1,2]", "[-0,0.1]"],
    **dict.fromkeys(["halfvec", "halfvec(2)"], ["[65504,-0]", "[0.1,6e-8]"]),
    **dict.fromkeys(["sparsevec", "sparsevec(5)"], ["{}/5", "{1:0.1,5:-1e-45}/5"]),
    "geometry": SHAPES,
    "geography": SHAPES,
    "geometry(pointz,3857)": ["SRID=3857;POINT(1 2 3)"],
    "box2d": ["BOX(0.1 0.3,1e300 2)"],
    "box3d": ["BOX3D(0.1 0.3 -1,1e300 2 3)"],
    "h3index": ["8928308280fffff"],
    "bit": ["0", "1"],
    "bit(9)": ["101010101"],
    **dict.fromkeys(["varbit", "varbit(9)"], ["", "0", "000000001"]),
    "inet": ["0.0.0.0/0", "10.1.2.3/8", "::ffff:1.2.3.4", "::1/64"],
    "cidr": ["10.0.0.0/8", "::/0"],
    "macaddr": ["ff:00:2b:01:02:03"],
    "macaddr8": ["ff:00:2b:01:02:03:04:05"],
    "tsvector": ["", "a:1A,16383 'b ''c':2 é"],
    "tsquery": ["", "a:*AB & !(b | c) <2> 'd e'", "(a & b) & c", "!!a"],
    "hstore": ["", 'a=>NULL, "NULL"=>"NULL", ""=>"\\""'],
    "ltree": ["", "a.B_1"],
    "lquery": ["*{1,2}.a@*|b.!c"],
    "ltxtquery": ["a & !b* | c@", "a & (b & c)"],
    "point": ["(NaN,-0)", "(0.30000000000000004,Infinity)"],
    "line": ["{1,-0.1,0}"],
    "lseg": ["[(0,0),(0.1,1e300)]"],
    "box": ["(0,0),(0.1,1)"],
    "path": ["[(0,0),(1,1)]", "((0,0),(1,1))"],
    "polygon": ["((0,0),(1,1),(0.1,0))"],
    "circle": ["<(1,2),0.1>"],
    "tid": ["(4294967295,65535)"],
    **dict.fromkeys(["pg_snapshot", "txid_snapshot"], ["10:20:10,14", "1:1:"]),
    **dict.fromkeys(["oid", "xid", "cid"], ["0", "4294967295"]),
    "xid8": ["0", "18446744073709551615"],
    "pg_lsn": ["0/0", "FFFFFFFF/FFFFFFFF"],
    **dict.fromkeys(["int2vector", "oidvector"], ["", "1 2"]),
    "aclitem": ["reader=r*w/nodedb"],
    "regclass": ["pg_class", "4294967295"],
    "regtype": ["integer", "mood"],
    "regnamespace": ["public"],
    "regrole": ["reader"],
    "regproc": ["now"],
    "regprocedure": ["abs(integer)"],
    "regoper": ["0"],
    "regoperator": ["+(integer,integer)"],
    "regcollation": ['"C"'],
    "regconfig": ["english"],
    "regdictionary": ["simple"],
    **{f"{name}range": ["empty", "(,)", *ranges] for name, ranges in RANGES.items()},
    **{f"{name}multirange": ["{}", f"{{{ranges[0]}}}"] for name, ranges in RANGES.items()},
    "mood": ["", "NULL", 'so, "so"'],
    "positive": ["1"],
    "nested": ["(,,)", '("","{NULL,""(1,)""}",-0)'],
    "pair": ["(1,)", '(,"")'],
}
# Values that their text forms do not identify, as in PostgreSQL and PostGIS. They must be refused wherever they occur.
INEXACT = {
    "box2d": ["BOX(0 0.30000000000000004,1 1)"],
    "box3d": ["BOX3D(0 0 0.30000000000000004,1 1 1)"],
    "tsquery": ["a & (b & c)"],
}
USER_TYPES = """
CREATE TYPE mood AS ENUM ('', 'NULL', 'so, "so"'); CREATE DOMAIN positive AS int4 CHECK (VALUE > 0);
CREATE TYPE pair AS (n int, t text); CREATE TYPE nested AS (t text, pairs pair[], f float8)
"""
# The type of an extension has a prefix until the extension is created.
LISTED = """
SELECT regexp_replace(typname, '^ndb_', '') FROM pg_type t JOIN pg_namespace n ON n.oid = typnamespace
WHERE typtype <> 'p' AND nspname <> 'information_schema' AND NOT EXISTS (SELECT FROM pg_type WHERE typarray = t.oid)
  AND typrelid NOT IN (SELECT oid FROM pg_class WHERE relkind <> 'c') ORDER BY 1
"""
# The types that Iceberg has too: their names there, and the values that it lacks.
INFINITE = ["infinity", "-infinity"]
NATIVE = {
    "bool": ("boolean", []),
    "int2|int4|positive": ("int", []),
    "int8": ("long", []),
    "float4": ("float", []),
    "float8": ("double", []),
    r"numeric\(([12]?\d|3[0-8]),\d+\)": ("decimal", ["NaN"]),
    r"text|name|aclitem|pg_(n.*|dependencies|mcv_list)|(var)?char(\(\d+\))?": ("string", []),
    "bytea": ("binary", []),
    "uuid": ("uuid", []),
    "date": ("date", INFINITE),
    r"timestamp(\(\d\))?": ("timestamp", INFINITE),
    r"timestamptz(\(\d\))?": ("timestamptz", INFINITE),
}
# The types that cold files have as text, and that are published as decimals. These values do not fit there.
COPIED = {
    "numeric": ["NaN", "Infinity", "-Infinity", "1e1000", "-1e-1000"],
    "numeric(60,5)": ["NaN", "9" * 55],
    "numeric(3,-2)": [],
}
# What another engine must show for the value `e` of each Iceberg type.
SHOWN = {
    "float": "e::float8",
    "date": "e - date '1970-01-01'",
    "timestamp": "(e::date - date '1970-01-01') * 86400000000 + (extract(epoch FROM e::time) * 1000000)::int8",
    "string": "e::text",
}
SHOWN["timestamptz"] = SHOWN["timestamp"]
# No setting of the session that moves a table may reach the files.
ODD_SETTINGS = """
SET DateStyle = 'SQL, DMY'; SET TimeZone = 'Asia/Kathmandu'; SET IntervalStyle = 'sql_standard';
SET extra_float_digits = -5; SET bytea_output = 'escape'; SET search_path = pg_catalog
"""


@dataclasses.dataclass
class Case:
    """A table with the columns `n` and `v`. `values` and `refused` are expressions, and `shown` is one over `e`."""

    type: str
    values: list
    refused: list
    iceberg: str = "string"
    shown: str = "format('%s', e)"
    is_list: bool = False
    table: str = None
    # The values that a cold table holds, and that cannot be published.
    unpublished: tuple = ()


def is_supported(connection, statement):
    code = refusal(connection, statement)
    assert code in (None, "0A000"), (statement, code)
    return not code


def cases_of(connection, name):
    """The cases of a type: alone, in an array, and in a composite type."""
    spelled = '"char"' if name == "char" else name
    literals = lambda texts: [f"{psycopg.sql.quote(text)}::{spelled}" for text in texts]
    native, lacking = next((found for pattern, found in NATIVE.items() if re.fullmatch(pattern, name)), (None, []))
    values, lacking = literals(VALUES[name]), literals(lacking)
    inexact = literals(INEXACT.get(name, []))
    alone = Case(spelled, values, lacking + inexact)
    # Names can change, so the files have the numbers of objects. Those of text search never change.
    has_names = name.startswith("reg") and name not in ("regconfig", "regdictionary")
    if native:
        alone.iceberg, alone.shown = native, SHOWN.get(native, "e")
    elif name in COPIED:
        alone.iceberg, alone.shown, alone.unpublished = "decimal", "e", literals(COPIED[name])
    elif name.startswith("vector"):
        alone.iceberg, alone.shown, alone.is_list = "float", SHOWN["float"], True
    elif re.match("geometry|geography", name):
        alone.iceberg, alone.shown = "binary", "decode(e::text, 'hex')"
    elif has_names:
        alone.shown = "e::oid::text"
    yield alone

    if is_supported(connection, f"SELECT NULL::{spelled}[]"):
        lists = [f"'{{}}'::{spelled}[]", f"ARRAY[{', '.join(values)}, NULL]", f"ARRAY[NULL::{spelled}]"]
        others = [f"ARRAY[[{values[0]}], [NULL::{spelled}]]", f"array_fill({values[0]}, '{{1}}', '{{0}}')"]
        others += [f"ARRAY[{value}]" for value in lacking]
        if native:
            yield Case(f"{spelled}[]", lists, others, native, alone.shown, True)
        elif name in COPIED:
            fitting = [value for value in values if value not in alone.unpublished]
            unfit = others + [f"ARRAY[{value}]" for value in alone.unpublished]
            lists[1] = f"ARRAY[{', '.join(fitting)}, NULL]"
            yield Case(f"{spelled}[]", lists + unfit, [], "decimal", "e", True, unpublished=unfit)
        else:
            refused = [f"ARRAY[{value}]" for value in inexact]
            yield Case(f"{spelled}[]", lists + others, refused, shown="e::oid[]::text" if has_names else Case.shown)

    row = "row_" + re.sub(r"\W", "_", name)
    if is_supported(connection, f"CREATE TYPE {row} AS (v {spelled})"):
        rows = lambda values: [f"ROW({value})::{row}" for value in values]
        yield Case(row, rows([*values, *lacking, "NULL"]), rows(inexact))


def exact_rows(connection, case):
    """The rows as text, and as bytes if the type has a binary form."""
    query = f"SELECT v FROM {case.table} ORDER BY n".encode()
    results = [connection.pgconn.exec_params(query, [], result_format=form) for form in (0, 1)]
    assert results[0].ntuples == len(case.values) + 1, (case.type, results[0].error_message)
    return [result.get_value(row, 0) for result in results for row in range(result.ntuples)]


def check_moves(connection, mover, case):
    """Returns what is wrong. The table stays cold."""
    table, rows = case.table, ", ".join(f"({n}, {value})" for n, value in enumerate(["NULL", *case.values]))
    connection.execute(f"CREATE TABLE {table} (n int, v {case.type}); INSERT INTO {table} VALUES {rows}")
    local = exact_rows(connection, case)
    for value in case.refused:
        connection.execute(f"INSERT INTO {table} VALUES (-1, {value})")
        try:
            mover.execute(f"ALTER TABLE public.{table} SET TABLESPACE lake")
            return f"{value} was moved"
        except psycopg.errors.NumericValueOutOfRange as error:
            assert 'column "v"' in str(error), error
        connection.execute(f"DELETE FROM {table} WHERE n = -1")
    for place in ("lake", "pg_default", "lake"):
        mover.execute(f"ALTER TABLE public.{table} SET TABLESPACE {place}")
        if (found := exact_rows(connection, case)) != local:
            return f"in {place} {found} for {local}"
    connection.execute(f"ALTER TABLE {table} SET (iceberg = on)")
    if unfit := [n for n, value in enumerate(case.values, 1) if value in case.unpublished]:
        if refusal(connection, "REFRESH ICEBERG") != "22003":
            return f"{case.unpublished} were published"
        connection.execute(f"ALTER TABLE {table} SET TABLESPACE pg_default")
        connection.execute(f"DELETE FROM {table} WHERE n = ANY (%s)", [unfit])
        connection.execute(f"ALTER TABLE {table} SET TABLESPACE lake")
    return None


def expected_rows(connection, case):
    shown, source = case.shown, "v::real[]" if case.type.startswith("vector") else "v"
    if case.is_list:
        shown = f"ARRAY(SELECT {shown} FROM unnest({source}) WITH ORDINALITY u(e, place) ORDER BY place)"
    query = f"SELECT CASE WHEN n > 0 THEN {shown} END FROM {case.table}, LATERAL (SELECT v AS e) own ORDER BY n"
    return [value for (value,) in connection.execute(query)]


def plain(value):
    """A form in which NaN equals itself, and 0 differs from -0."""
    if isinstance(value, list):
        return [plain(item) for item in value]
    return repr(value) if isinstance(value, float) else value.bytes if isinstance(value, uuid.UUID) else value


def from_arrow(rows, case):
    """Python's dates end with the year 9999, so days and microseconds are compared."""
    column = rows.sort_by("n")["v"]
    if number := {"date": pa.int32(), "timestamp": pa.int64(), "timestamptz": pa.int64()}.get(case.iceberg):
        column = column.cast(pa.list_(number) if case.is_list else number)
    values = column.to_pylist()
    return [from_json(value, case) for value in values] if case.iceberg == "uuid" else values


def from_json(value, case):
    """Converts a value as Trino sends it."""
    if value is None or isinstance(value, list):
        return value and [from_json(item, case) for item in value]
    if case.iceberg in ("date", "timestamp", "timestamptz"):
        year, month, day, *time = map(int, re.findall(r"^[+-]?\d+|\d+", value))
        # The calendar repeats after 400 years.
        days = (datetime.date(2000 + year % 400, month, day) - datetime.date(1970, 1, 1)).days + (
            year // 400 - 5
        ) * 146097
        return (((days * 24 + time[0]) * 60 + time[1]) * 60 + time[2]) * 10**6 + time[3] if time else days
    convert = {
        "float": lambda own: pa.scalar(float(own), pa.float32()).as_py(),
        "double": float,
        "decimal": decimal.Decimal,
        "binary": base64.b64decode,
        "uuid": lambda own: uuid.UUID(own) if isinstance(own, str) else own,
    }
    return convert.get(case.iceberg, lambda own: own)(value)


def check_types(lake, in_bucket, engines):
    """`engines(lake)` returns a function for each other engine, which reads the values of a case."""
    connection, mover = lake.session(in_bucket=in_bucket), lake.connect()
    connection.execute(f"SET TimeZone = 'UTC'; {USER_TYPES}")
    mover.execute(ODD_SETTINGS)
    missing = {name for (name,) in connection.execute(LISTED)} - set(VALUES)
    missing = {name for name in missing if is_supported(connection, f"SELECT ''::{name}")}
    assert not missing, f"these types have no values: {sorted(missing)}"
    cases, wrong = [], []
    for number, case in enumerate([case for name in VALUES for case in cases_of(connection, name)]):
        if lake.options.short and lake.random.random() > 1 / 3:
            continue
        case.table = f"t{number}"
        try:
            problem = check_moves(connection, mover, case)
        except psycopg.Error as error:
            problem = f"{error.sqlstate} {error}"
        wrong.append(f"{case.type}: {problem}") if problem else cases.append(case)
    connection.execute("REFRESH ICEBERG")
    for engine, read in engines(lake).items():
        for case in cases:
            expected = plain(expected_rows(connection, case))
            try:
                found = plain(read(case))
            except Exception as error:
                found = repr(error)
            if found != expected:
                wrong.append(f"{case.type} in {engine}: {found!s:.400} for {expected!s:.400}")
    assert not wrong, "\n".join(wrong)
    return f"{len(cases)} types, {sum(len(case.refused) for case in cases)} refused values"


def libraries(lake):
    catalog, duck = readers.pyiceberg(lake), readers.duck(lake)

    def by_pyiceberg(case):
        table = catalog.load_table(f"nodedb.{case.table}")
        declared = re.sub(r"\(.*\)", "", str(table.schema().find_type("v")))
        assert declared == (f"list<{case.iceberg}>" if case.is_list else case.iceberg), declared
        values = from_arrow(table.scan().to_arrow(), case)
        [file] = [task.file for task in table.scan().plan_files()]
        if 2 in file.lower_bounds:
            lower, upper = (
                from_bytes(table.schema().find_type(2), own[2]) for own in (file.lower_bounds, file.upper_bounds)
            )
            assert all(lower <= value <= upper for value in values if value is not None), (lower, upper)
            assert file.null_value_counts[2] == values.count(None)
        return values

    by_duck = lambda case: from_arrow(pa.table(duck.sql(f"FROM ndb.nodedb.{case.table}")), case)
    return {"PyIceberg": by_pyiceberg, "DuckDB": by_duck}


def types(lake):
    """PyIceberg and DuckDB read every type. The short form has no bucket, and tries a third of the cases."""
    return check_types(lake, not lake.options.short, libraries)


def trino_types(lake):
    """Trino reads every type too."""

    def engines(lake):
        trino = readers.Trino(lake)
        rows = lambda case: trino.rows(f"SELECT v FROM {case.table} ORDER BY n")
        return libraries(lake) | {"Trino": lambda case: [from_json(value, case) for (value,) in rows(case)]}

    return check_types(lake, True, engines)


def large_values(lake):
    """Values of 64 MB come back, also those whose stored form is larger than one request may be."""
    connection = lake.session("--memory", "4GB", in_bucket=True)
    noise = lake.random.randbytes((64 << 20) - 64)
    connection.execute(
        "CREATE TYPE wrapped AS (b bytea); CREATE TABLE t (n int, b bytea, a bytea[], t text, w wrapped)"
    )
    connection.execute("INSERT INTO t (n, b, a) VALUES (1, %(b)b, ARRAY[%(b)b])", {"b": noise})
    connection.execute("INSERT INTO t (n, t) VALUES (2, repeat('é', (32 << 20) - 32))")
    connection.execute("INSERT INTO t (n, w) VALUES (3, ROW(%b))", [noise[: 400 << 10]])
    query = "SELECT n, md5(b), md5(a[1]), md5(t), md5((w).b) FROM t ORDER BY n"
    local = connection.execute(query).fetchall()
    for place in ("lake", "pg_default"):
        connection.execute(f"ALTER TABLE t SET TABLESPACE {place}")
        assert connection.execute(query).fetchall() == local, place
