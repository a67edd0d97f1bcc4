"""Compares the rows that a schema adds to pg_catalog and information_schema in NodeDB and in PostgreSQL 15.

Both servers load objects.sql and catalog_rows.sql into a new database. Every OID is replaced by the name of
its object. Rows are paired by the columns that identify them, so a difference names one column of one object. The known
differences are listed below, each with its reason. Every OID in NodeDB's catalogs must also name an object.
"""

import argparse
import collections
import pathlib
import re
import sys

import psycopg

DATABASE, READER = "catalog_rows", "definitions_reader"
REGPROC, NODE_TREE = 24, 194
FILES = ["objects.sql", "catalog_rows.sql"]

RELATIONS = """SELECT oid::regclass::text FROM pg_class WHERE relkind IN ('r', 'v') AND relname !~ '^(_pg|pg_stat(io)?_)'
    AND relnamespace::regnamespace::text IN ('pg_catalog', 'information_schema') ORDER BY 1"""
REFERENCES = """SELECT fktable::text, fkcols[1], pktable::text FROM pg_get_catalog_foreign_keys()
    WHERE pkcols = '{oid}'"""
# The name of each object that an OID can mean.
NAMES = {
    "pg_class": "oid::regclass",
    "pg_type": "oid::regtype",
    "pg_proc": "proname",
    "pg_namespace": "nspname",
    "pg_authid": "rolname",
    "pg_database": "datname",
    "pg_constraint": "conname || ' on ' || conrelid::regclass::text",
    "pg_trigger": "tgname || ' on ' || tgrelid::regclass::text",
    "pg_attrdef": "adrelid::regclass::text || '.' || adnum",
    "pg_rewrite": "ev_class::regclass",
    "pg_policy": "polname",
    "pg_enum": "enumlabel",
    "pg_extension": "extname",
    "pg_language": "lanname",
    "pg_collation": "collname",
    "pg_am": "amname",
    "pg_opclass": "opcname",
    "pg_operator": "oprname",
    "pg_statistic_ext": "stxname",
    "pg_default_acl": "defaclobjtype",
}
# The column that says which catalog has the object of another column.
CLASSES = {"objid": "classid", "refobjid": "refclassid", "objoid": "classoid"}
# The columns that identify a row. Elsewhere they are the OID, or the names and positions.
KEYS = {
    "pg_attribute": "attrelid attnum",
    "pg_index": "indexrelid",
    "pg_sequence": "seqrelid",
    "pg_aggregate": "aggfnoid",
    "pg_partitioned_table": "partrelid",
    "pg_proc": "oid proargtypes",
    "information_schema.columns": "table_name column_name",
    "information_schema.attributes": "udt_name attribute_name",
    "information_schema.routines": "specific_name",
    "information_schema.parameters": "specific_name ordinal_position",
    "information_schema.domains": "domain_name",
    "information_schema.element_types": "object_name collection_type_identifier",
}
# These describe the server, and no schema.
SKIPPED = re.compile(
    r"pg_(locks|settings|timezone|backend|shmem|config|available|statistic$|stats|prepared|cursors|shdep)"
)
# Differences that are known. A pattern is matched against the line that would be printed.
KNOWN = re.compile(
    "|".join(
        [
            # There are no table files and no TOAST tables, and nothing is frozen.
            r"pg_toast|\.(relfilenode|relpages|reltuples|relallvisible|relfrozenxid|relminmxid|dat\w+xid) ",
            # Foreign keys and deferrable keys are not checked by triggers.
            r"RI_Constraint|_ConstraintTrigger",
            # Rows have another layout, and the storage options of columns are accepted without effect.
            r"\.(attalign|typalign|attbyval|attstorage|attstattarget|attoptions|atthasmissing|attmissingval) ",
            # An index stores values of the column's own type, and has other operator classes.
            r"\.(atttypid|attlen|atttypmod|attcollation) of \S*(_idx|_excl|pair) |indclass|conexclop",
            # The columns of views, and those of the type `name`, have no collation of their own.
            r"(collation_\w+|attcollation) of (of_catalog|outer_using|sets|stars|typed) ",
            # An array type has no number of dimensions, and a sequence has no system columns.
            r"attndims|pg_attribute lacks \S+ -\d",
            # A constraint trigger has no row in pg_constraint.
            r"late on users",
            # A sequence shows the last value that it has given, not the last one that it has cached.
            r"^pg_sequences \w+ app orders_id_seq",
            # PostgreSQL names a domain's array type here, and omits a sequence whose privileges were never changed.
            r"of words:|usage_\w+ adds .* SEQUENCE",
            # A whole row, or a view in a view, counts as a use of all its columns.
            r"(view_column_usage adds public|pg_depend adds pg_rewrite) (aggregated|first_ones|nested_join) ",
            # Other definitions depend on whole tables and on element types. pg_depend lacks most edges of partitions.
            r"routine_(column|table)_usage|pg_depend lacks|pg_depend adds pg_(class|policy|proc) ",
        ]
    )
)


def read(connection, relation):
    """The rows of a relation, as lines of the text format of COPY."""
    with connection.cursor().copy(f"COPY (SELECT * FROM {relation}) TO STDOUT") as copy:
        return set(b"".join(copy).decode().splitlines())


def with_names(connection, relation, lines, references, names):
    """Yields the rows as pairs of a column and a value, with names instead of OIDs."""
    columns = connection.execute(f"SELECT * FROM {relation} LIMIT 0").description
    for line in lines:
        stored = dict(zip((column.name for column in columns), line.split("\t")))
        row = {}
        for column, value in zip(columns, stored.values()):
            catalog = relation if column.name == "oid" else references.get((relation, column.name))
            if column.name in CLASSES:
                catalog = names["pg_class"].get(stored[CLASSES[column.name]])
            if catalog in names and column.type_code != REGPROC:
                value = "".join(names[catalog].get(part, part) for part in re.split(r"(\d+)", value))
            elif column.type_code == NODE_TREE and value != r"\N":
                value = "a tree"
            value = re.sub(r"^\d+_\d+_|_\d{5,}$", "", value)
            row[column.name] = re.sub(rf"\b{connection.info.user}\b", "owner", value)
        yield tuple(row.items())


def added_rows(url, relations, references):
    """For each relation, the rows that the schema has added or changed, as sorted tuples."""
    with psycopg.connect(url, autocommit=True) as admin:
        admin.execute(f"DROP DATABASE IF EXISTS {DATABASE} WITH (FORCE)")
        admin.execute(f"CREATE DATABASE {DATABASE}")
        admin.execute(f"DO $$BEGIN CREATE ROLE {READER}; EXCEPTION WHEN duplicate_object THEN END$$")
    with psycopg.connect(url, dbname=DATABASE, autocommit=True) as connection:
        scripts = "\n".join(pathlib.Path(__file__).parent.joinpath(name).read_text() for name in FILES)
        # What extensions bring is built into NodeDB, so they come first.
        extension = re.compile(r"^CREATE EXTENSION.*", re.M)
        connection.execute("SET TimeZone = 'UTC'; " + "".join(extension.findall(scripts)))
        before = {relation: read(connection, relation) for relation in relations}
        connection.execute(extension.sub("", scripts))
        queries = {catalog: f"SELECT oid::text, ({name})::text FROM {catalog}" for catalog, name in NAMES.items()}
        names = {catalog: dict(connection.execute(query).fetchall()) for catalog, query in queries.items()}
        added = {relation: read(connection, relation) - before[relation] for relation in relations}
        return {name: set(with_names(connection, name, lines, references, names)) for name, lines in added.items()}


def dangling_references(url, references):
    """Yields a line for each column with an OID of no object, and for each relation without a row type."""
    with psycopg.connect(url, dbname=DATABASE, autocommit=True) as connection:
        for (table, column), target in references.items():
            oids = rf"SELECT unnest(regexp_matches({column}::text, '\m\d+\M', 'g'))::oid AS n FROM {table}"
            query = f"SELECT min(n) FROM ({oids}) s WHERE n <> 0 AND n NOT IN (SELECT oid FROM {target})"
            if missing := connection.execute(query).fetchone()[0]:
                yield f"{table}.{column} has {missing}, which is not in {target}"
        query = "SELECT relname FROM pg_class WHERE reltype = 0 AND relkind IN ('r', 'p', 'v', 'm', 'c')"
        yield from (f"{name} has no row type" for (name,) in connection.execute(query))


def differences(relation, expected, got):
    """Yields a line for each missing row, each extra row and each differing value."""
    sides = []
    for rows in (expected - got, got - expected):
        by_key = {}
        for row in map(dict, rows):
            usual = ["oid"] if "oid" in row else [name for name in row if not name.endswith("_catalog")]
            by_key[" ".join(str(row[name]) for name in KEYS.get(relation, "").split() or usual)] = row
        sides.append(by_key)
    for key in sorted(sides[0].keys() | sides[1].keys()):
        one, other = (side.get(key) for side in sides)
        if not (one and other):
            yield f"{relation} {'lacks' if one else 'adds'}", key
            continue
        for name in one:
            if one[name] != other[name]:
                yield f"{relation}.{name}", f"of {key}: {one[name]!r}, not {other[name]!r}"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ref", required=True, help="the URL of PostgreSQL")
    parser.add_argument("--dut", required=True, help="the URL of NodeDB")
    parser.add_argument("--show", type=int, default=5, help="how many differences of each kind to print")
    arguments = parser.parse_args()
    with psycopg.connect(arguments.ref) as connection:
        relations = [name for (name,) in connection.execute(RELATIONS) if not SKIPPED.match(name)]
        references = {(table, column): target for table, column, target in connection.execute(REFERENCES)}
    expected, got = (added_rows(url, relations, references) for url in (arguments.ref, arguments.dut))
    found = collections.defaultdict(list)
    for relation in relations:
        for kind, line in differences(relation, expected[relation], got[relation]):
            if not KNOWN.search(f"{kind} {line}"):
                found[kind].append(line)
    for line in dangling_references(arguments.dut, references):
        found["references"].append(line)
    for kind, lines in found.items():
        print(f"{kind} ({len(lines)})", *(line[:200] for line in lines[: arguments.show]), sep="\n    ")
    count = sum(map(len, found.values()))
    print(f"{len(relations)} relations, {sum(map(len, expected.values()))} rows, {count} differences")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
