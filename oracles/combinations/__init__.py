"""Tests features in combination: random schemas, schema changes and writes, judged by several oracles.

A round starts with an empty database and runs random statements on NodeDB and on PostgreSQL, as the owner of the
tables and as a guest with few rights. Both servers must accept the same statements and return the same rows. Then
the checks run: with and without indexes, change streams, and in every tenth round a dump, a backup and kill -9.
No answer to the guest may contain a marked secret, and XX000 is always a difference.

To add a feature, write one function and add one line to a table:

    a statement       STATEMENTS in statements.py
    a query           QUERIES in queries.py
    a check           CHECKS in checks.py
    a type            TYPES in schema.py
    an attack         PLACES or PAYLOADS in attacks.py (a line alone)
"""

# What the generator avoids on purpose. Each entry is a known gap: remove it with the fix, and generate the case.
LEFT_OUT = [
    "CREATE OR REPLACE VIEW over a view that was created later: the dump has them in the wrong order",
    "syntax that is parsed by rewriting tokens (BETWEEN SYMMETRIC and the like) in checks, defaults and indexes: "
    "the dump shows the markers",
    "valid SQL that the parser rejects with 42601",
    "the dump of a view or policy in which a later column captures a name: it must fail, and is not compared",
    "renaming a table or column that a view or another table's policy reads: it is refused",
]
