"""Prints `signatures.txt`: the types, casts, operators and functions that PostgreSQL's catalog lists.

    python -m definitions.signatures URL >../nodedb-control/pg_catalog/src/catalog_tables/deparse/signatures.txt

The server must have the extensions below. They are created in a transaction that is rolled back.
"""

import collections
import re
import sys

import psycopg

EXTENSIONS = ["citext", "fuzzystrmatch", "hstore", "ltree", "pg_trgm", "pgcrypto", "postgis", "unaccent", "uuid-ossp"]
# No expression has one of these types here.
ABSENT = re.compile(
    r"internal|cstring|.*_handler|.*trigger|money|xml|pg_.*|txid_.*|gtsvector"
    r"|cid|aclitem|gtrgm|ghstore|ltree_gist|gidx|box2df|spheroid|geometry_dump|valid_detail"
)
# Support functions of types, operators, indexes and aggregates, and those that administer a server.
SUPPORTING = re.compile(
    r"implementation of|deprecated|aggregate (transition|final|combine|serial|deserial|inverse)|I/O|hash$|less-equal-greater|statistics|for use by|window RANGE"
    r"|(larger|smaller) of two|\(internal\)"
)
ADMINISTERING = re.compile(
    r"pg_(?!get_|has_role|typeof|.*_is_visible|.*_size|notify|partition)|lo_|gin_|brin_|xml|.*_(subdiff|transfn|in|out)$"
)
HEADER = """\
# The types, casts, operators and functions of PostgreSQL 15 and of its extensions, as its catalog lists them. They decide
# which casts a printed definition has. `oracles/definitions/signatures.py` writes this file.
#
# category LETTER: its types; `!` marks a preferred one
# range TYPE: the type of its bounds, and its multirange type
# implicit TYPE: the types to which it is cast implicitly
# converted TYPE: the types to which a function casts it
# operator NAME, function NAME: signatures, as `parameters > result`
#
# A parameter is `[name=][...]type[?]`, where `...` is VARIADIC and `?` means that it has a default. A result with names
# has output parameters. `EXTENSION/` comes before the name of an extension's operator or function."""

EXTENSION_OF = """(SELECT extname || '/' FROM pg_depend JOIN pg_extension e ON e.oid = refobjid
    WHERE objid = {0}.oid AND deptype = 'e')"""
OPERATORS = f"""SELECT {EXTENSION_OF.format("o")}, oprname, oprleft, oprright, oprresult FROM pg_operator o"""
FUNCTIONS = f"""SELECT {EXTENSION_OF.format("p")}, proname, coalesce(proallargtypes, proargtypes::oid[]),
    proargmodes::text[], proargnames, pronargs - pronargdefaults, prorettype,
    coalesce(obj_description(p.oid, 'pg_proc'), '')
FROM pg_proc p WHERE pronamespace <> 'information_schema'::regnamespace"""


def signature(names, row):
    """The text of a function's signature, or None if it has a type that is left out."""
    types, modes, labels, required, result = row
    if not all(oid in names for oid in [*types, result]):
        return None
    inputs, outputs = [], []
    for at, oid in enumerate(types):
        mode, label = modes[at] if modes else "i", f"{labels[at]}=" if labels and labels[at] else ""
        if mode in "iv":
            inputs.append(label + "..." * (mode == "v") + names[oid] + "?" * (len(inputs) >= required))
        else:
            outputs.append(label + names[oid])
    return " ".join([*inputs, ">", *(outputs or [names[result]])])


def is_wanted(extension, name, description):
    if extension == "postgis/":
        return name.startswith("st_") or name in ("geometrytype", "geometry", "geography", "box2d", "box3d")
    if extension:
        return not re.match(r"_|citext|plpgsql|textic|gin_|gtrgm|pgp_|.*_op$", name)
    if ADMINISTERING.match(name):
        return False
    return name.startswith(("jsonb_ex", "jsonb_cont", "array_cat", "starts_with")) or not SUPPORTING.match(description)


def main():
    with psycopg.connect(sys.argv[1]) as connection:
        for extension in EXTENSIONS:
            connection.execute(f'CREATE EXTENSION "{extension}"')
        types = connection.execute("""SELECT oid, typname, typarray, typcategory::text, typispreferred FROM pg_type
            WHERE typtype IN ('b', 'p', 'r', 'm') AND typname NOT LIKE '\\_%'""").fetchall()
        names, lines = {}, collections.defaultdict(list)
        for oid, name, array, category, is_preferred in types:
            if not ABSENT.fullmatch(name):
                names |= {oid: name, array or oid: name + "[]" * bool(array)}
                lines[f"category {category}"].append(name + "!" * is_preferred)
        for own, bound, multirange in connection.execute("SELECT rngtypid, rngsubtype, rngmultitypid FROM pg_range"):
            lines[f"range {names[own]}"].append(f"{names[bound]} {names[multirange]}")
        casts = "SELECT castsource, casttarget, castcontext = 'i', castmethod = 'f' FROM pg_cast"
        for source, target, is_implicit, is_call in connection.execute(casts):
            for kind, applies in (("implicit", is_implicit), ("converted", is_call)):
                if applies and source != target and source in names and target in names:
                    lines[f"{kind} {names[source]}"].append(names[target])
        for extension, name, left, right, result in connection.execute(OPERATORS):
            operands = [oid for oid in (left, right) if oid]
            if text := signature(names, (operands, None, None, 2, result)):
                lines[f"operator {extension or ''}{name}"].append(text)
        for extension, name, *row, description in connection.execute(FUNCTIONS):
            if is_wanted(extension, name, description) and (text := signature(names, row)):
                lines[f"function {extension or ''}{name}"].append(text)
        connection.rollback()
    print(HEADER)
    for head, items in sorted(lines.items()):
        print(f"{head}: {('; ' if head.startswith(('operator', 'function')) else ' ').join(sorted(items))}")


if __name__ == "__main__":
    main()
