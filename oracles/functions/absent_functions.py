"""Finds the functions of PostgreSQL's catalog that the server calls unknown (42883) instead of unsupported (0A000).

    python -m functions.absent_functions --ref DSN --dut DSN [--write]

Each overload is prepared with typed NULLs, and never run. `--write` adds the unknown ones to the server's list. A name
is skipped if one of its overloads works: `signatures.py` compares those.
"""

import argparse
import pathlib
import re
import sys
import textwrap

import psycopg

LIST = pathlib.Path(__file__).resolve().parents[2] / "nodedb-control/expr/src/function/absent_postgresql.txt"
OVERLOADS = """
SELECT proname, proargtypes::regtype[]::text[] FROM pg_proc
WHERE pronamespace = 'pg_catalog'::regnamespace AND prokind = 'f' AND 'internal'::regtype <> ALL (proargtypes)
"""
# Names that users give their own functions, and functions that exist but refuse the sample arguments.
SKIPPED = re.compile("charge|in_range|jsonb?_populate_.*")
PSEUDO_TYPES = {"cstring": "NULL", "record": "ROW(1)", '"any"': "1", "unknown": "NULL"}
POLYMORPHIC = {"nonarray": "int", "array": "int[]", "multirange": "int4multirange", "range": "int4range", "": "int"}


def argument(type_name):
    if type_name.startswith("any"):
        type_name = next(actual for end, actual in POLYMORPHIC.items() if type_name.endswith(end))
    return PSEUDO_TYPES.get(type_name, f"NULL::{type_name}")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--ref", required=True, help="connection string of PostgreSQL")
    parser.add_argument("--dut", required=True, help="connection string of the server")
    parser.add_argument("--write", action="store_true")
    options = parser.parse_args()
    with psycopg.connect(options.ref) as ref, psycopg.connect(options.dut) as dut:
        working, unknown = set(), set()
        for name, types in ref.execute(OVERLOADS).fetchall():
            call = f'SELECT "{name}"({", ".join(map(argument, types))})'.encode()
            expected, found = (own.pgconn.prepare(b"", call).error_field(ord("C")) for own in (ref, dut))
            ref.rollback()
            if found is None:
                working.add(name)
            elif found == b"42883" and expected is None:
                unknown.add((name, len(types)))
    missing = {f"{name}/{count}" for name, count in unknown if name not in working and not SKIPPED.fullmatch(name)}
    print(f"{len(missing)} unknown:", *sorted(missing))
    if options.write:
        LIST.write_text(textwrap.fill(" ".join(sorted(missing.union(LIST.read_text().split()))), 120) + "\n")
    return bool(missing)


if __name__ == "__main__":
    sys.exit(main())
