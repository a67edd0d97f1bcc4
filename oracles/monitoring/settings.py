"""Compares the settings and the statistics views with those that PostgreSQL 15 lists.

settings  Each has a row in pg_settings with the same type and unit. SHOW, SHOW ALL and current_setting agree on its value.
changes   SET of each to PostgreSQL's value succeeds or fails as it does there, or is refused with 0A000.
columns   Each column of each pg_stat_* and pg_statio_* view has the same type, and can be read.

The output has the counts of each family.
"""

import argparse
import collections
import sys

import psycopg

# Debian's and later minor releases' additions, which PostgreSQL 15.0 does not have.
LATER = {"composite_type_mismatch", "extension_destdir", "output_plugin_libraries"}
SETTINGS = "SELECT name, vartype, unit, current_setting(name) FROM pg_settings ORDER BY 1"
COLUMNS = """SELECT relname, attname, format_type(atttypid, NULL) FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
WHERE relname ~ '^pg_stat(io)?_' AND relkind = 'v' AND attnum > 0 ORDER BY 1, attnum"""
# The members that differ on purpose.
KNOWN = {
    # A superuser may also set them after connecting.
    ("changes", "log_connections"),
    ("changes", "log_disconnections"),
    # set_config does not change the modes of a transaction. SET TRANSACTION does.
    ("changes", "transaction_deferrable"),
    ("changes", "transaction_isolation"),
    ("changes", "transaction_read_only"),
}


def answer(connection, sql, *parameters):
    """The rows of a statement, or its SQLSTATE. Its changes are undone."""
    try:
        with connection.transaction(force_rollback=True):
            cursor = connection.execute(sql, parameters or None)
            return cursor.fetchall() if cursor.description else []
    except psycopg.Error as error:
        return error.sqlstate


def members(ref, dut):
    """Yields the family, the name, PostgreSQL's answer and NodeDB's for each member."""
    rows = {name: (kind, unit) for name, kind, unit in dut.execute("SELECT name, vartype, unit FROM pg_settings")}
    listed = {row[0]: row[1] for row in dut.execute("SHOW ALL")}
    for name, kind, unit, value in ref.execute(SETTINGS).fetchall():
        if name in LATER:
            continue
        shown, read = answer(dut, f'SHOW "{name}"'), answer(dut, f"SELECT current_setting('{name}')")
        is_consistent = shown == read == [(listed.get(name),)]
        yield "settings", name, ((kind, unit), True), shown if shown == "0A000" else (rows.get(name), is_consistent)
        change = "SELECT set_config(%s, %s, true) IS NULL"
        yield "changes", name, answer(ref, change, name, value), answer(dut, change, name, value)
    types = {(view, column): of for view, column, of in dut.execute(COLUMNS)}
    for view, column, of in ref.execute(COLUMNS).fetchall():
        read = answer(dut, f"SELECT {column} FROM {view}")
        yield "columns", f"{view}.{column}", of, read if isinstance(read, str) else types.get((view, column))
    hits = "SELECT blks_hit FROM pg_stat_database WHERE datname = current_database()"
    dut.execute("CREATE TEMP TABLE counted AS SELECT generate_series(1, 100) AS a")
    before = dut.execute(hits).fetchone()
    dut.execute("SELECT sum(a) FROM counted")
    yield "columns", "blks_hit grows", True, dut.execute(hits).fetchone() > before


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ref", required=True, help="the address of PostgreSQL")
    parser.add_argument("--dut", required=True, help="the address of NodeDB")
    options = parser.parse_args()
    counts = collections.defaultdict(collections.Counter)
    with psycopg.connect(options.ref, autocommit=True) as ref, psycopg.connect(options.dut, autocommit=True) as dut:
        for family, name, expected, got in members(ref, dut):
            verdict = "agree" if expected == got else "are refused" if got == "0A000" else "differ"
            if verdict == "differ" and (family, name) in KNOWN:
                verdict = "are known to differ"
            elif verdict == "differ":
                print(f"{family} {name}: expected {expected}, got {got}")
            counts[family][verdict] += 1
    for family, own in counts.items():
        verdicts = ("agree", "are refused", "are known to differ", "differ")
        print(f"{family}:", ", ".join(f"{own[verdict]} {verdict}" for verdict in verdicts))
    return any(own["differ"] for own in counts.values())


if __name__ == "__main__":
    sys.exit(main())
