"""Tests features in combination: random schemas, schema changes and writes, judged by several oracles.

A round starts with an empty database and runs random statements on NodeDB and on PostgreSQL, as the owner of the
tables and as a guest with few rights. Both servers must accept the same statements and return the same rows, and
their triggers must log the same firings. Then the checks run: with and without indexes, change streams, and in every
tenth round both kinds of dump, a backup, kill -9 and live queries. In every seventh round, end users work on a copy of
the database. In two rounds of five, tables and partitions move to a tablespace and back. In every third round, two
replication slots follow all tables.
No answer to the guest may contain a marked secret, and XX000 is always a difference.

To add a feature, write one function and add one line to a table:

    a statement       STATEMENTS in statements.py
    a query           QUERIES in queries.py
    a check           CHECKS in checks.py
    a type            TYPES in schema.py
    an attack         PLACES or PAYLOADS in attacks.py (a line alone)
    an escalation     TRAPS or FORBIDDEN in escalations.py (a line alone)
"""
