"""The examples of PostgreSQL's manual, played on PostgreSQL and on NodeDB.

The examples are read from the installed HTML manual, so the repository has none of its text.

* `examples.py` cuts the pages into statements.
* `fixtures.py` and `fixtures.sql` supply the objects that the examples assume.
* `left_out.py` recognises what NodeDB leaves out on purpose.
* `play.py` records a page on PostgreSQL, and plays that record on NodeDB.

`syntax.py` is a program of its own. It tries the forms of NodeDB's syntax reference.
"""
