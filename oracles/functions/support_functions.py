"""Prints `support_functions.txt`: the functions of PostgreSQL's catalog that its manual leaves out, and what each computes.

    python -m functions.support_functions URL >../nodedb-control/expr/src/function/support_functions.txt

What a function computes follows from its place in the catalog: it implements an operator, a cast, the text form of a type,
an operator class or `min` and `max`, or it shares its code with a documented function.
"""

import sys

import psycopg

from .signatures import MANUAL, read_manual

HEADER = """\
# The functions of PostgreSQL 15 that its manual leaves out, as `name parameters > result operation`. A function without an
# operation is refused. `operator_function.rs` reads this file, and `oracles/functions/support_functions.py` writes it."""
FUNCTIONS = """
SELECT proname, ARRAY(SELECT (SELECT typname FROM pg_type WHERE oid = given) FROM unnest(proargtypes) given)::text[],
    (SELECT typname FROM pg_type WHERE oid = prorettype), coalesce(
    (SELECT min('call ' || oprname) FROM pg_operator WHERE oprcode = p.oid),
    (SELECT min('cast') FROM pg_cast WHERE castfunc = p.oid AND pronargs = 1),
    (SELECT min('input') FROM pg_type WHERE typinput = p.oid AND typtype = 'b' AND prorettype = oid),
    (SELECT min('output') FROM pg_type WHERE typoutput = p.oid AND (typtype <> 'p' OR typname = 'record')),
    (SELECT min('send') FROM pg_type WHERE typsend = p.oid AND typtype <> 'p' AND typname NOT LIKE '\\_%%'),
    (SELECT min('order ' || oprname) FROM pg_amproc JOIN pg_amop ON amopfamily = amprocfamily AND amopstrategy = 1
        JOIN pg_operator o ON o.oid = amopopr WHERE amproc = p.oid AND amprocnum = 1 AND amopmethod = 403),
    (SELECT min('hash') FROM pg_amproc JOIN pg_opfamily f ON f.oid = amprocfamily WHERE amproc = p.oid AND opfmethod = 405),
    (SELECT min(CASE oprname WHEN '<' THEN 'smaller' ELSE 'larger' END) FROM pg_aggregate
        JOIN pg_operator o ON o.oid = aggsortop WHERE aggtransfn = p.oid),
    (SELECT min('call ' || other.proname) FROM pg_proc other
        WHERE (other.prosrc, other.proargtypes) = (p.prosrc, p.proargtypes) AND other.prolang = 12
            AND other.proname = ANY (%(documented)s) AND other.proname <> p.proname AND other.pronargs > 0),
    '')
FROM pg_proc p
WHERE (pronamespace = 'pg_catalog'::regnamespace OR probin IN ('$libdir/hstore', '$libdir/ltree')) AND prokind = 'f' AND NOT proretset
    AND 'internal'::regtype <> ALL (proargtypes) AND proname NOT LIKE 'pg\\_stat\\_%%'
    AND (proname <> ALL (%(documented)s) OR p.oid IN (SELECT castfunc FROM pg_cast) AND pronargs > 1)
"""
# The ordinary functions of hstore and ltree.
OF_EXTENSIONS = """akeys avals defined delete exist hstore hstore_cmp hstore_to_array hstore_to_json hstore_to_json_loose
hstore_to_jsonb hstore_to_jsonb_loose hstore_to_matrix index isdefined isexists lca ltree2text ltree_cmp nlevel
populate_record slice subltree subpath tconvert text2ltree""".split()
# Operators that the server has only as functions, and functions whose operation the catalog does not show
# or that always fail.
OPERATIONS = {"call @": "call abs", "call |/": "call sqrt", "call ||/": "call cbrt"}
BY_NAME = {
    "aclinsert": "",
    "aclremove": "",
    "anyenum_out": "output",
    "enum_out": "output",
    "enum_send": "send",
    "float4_accum": "call float8_accum",
    "int4inc": "add 1",
    "int8dec": "add -1",
    "int8inc": "add 1",
    "notlike": "call !~~",
    "numeric_inc": "add 1",
}


def main():
    documented, _, _ = read_manual(MANUAL)
    with psycopg.connect(sys.argv[1]) as connection:
        connection.execute("CREATE EXTENSION IF NOT EXISTS hstore; CREATE EXTENSION IF NOT EXISTS ltree")
        rows = connection.execute(FUNCTIONS, {"documented": documented + OF_EXTENSIONS}).fetchall()
        connection.rollback()
    print(HEADER)
    for name, parameters, result, operation in sorted(rows):
        operation = OPERATIONS.get(operation, operation) if len(parameters) == 1 else operation
        print(name, *parameters, ">", result, *BY_NAME.get(name, operation).split())


if __name__ == "__main__":
    main()
