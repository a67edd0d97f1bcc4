"""The database in PostgreSQL that a run is compared with."""

import contextlib
import os

from psycopg.conninfo import make_conninfo

from .connection import END_USER, GUEST, OWNER, Connection, quote
from .schema import MODEL, RELATIONS

SESSION = f"SET synchronous_commit = off; SET jit = off; PREPARE relations AS {RELATIONS}"


@contextlib.contextmanager
def reference_database(address):
    """A connection to a new database in PostgreSQL."""
    admin, name = Connection(address), f"combinations_{os.getpid()}"
    for role in (OWNER, GUEST, END_USER):
        # Another run may be using it.
        admin.run(f"CREATE ROLE {quote(role)}")
    admin.must(f"CREATE DATABASE {name}")
    # Not to the owner: DROP OWNED in another run would revoke that.
    admin.must(f"GRANT CREATE ON DATABASE {name} TO PUBLIC")
    try:
        reference = Connection(make_conninfo(address, dbname=name))
        reference.must(MODEL + SESSION)
        yield reference
    finally:
        admin.must(f"DROP DATABASE {name} WITH (FORCE)")
        admin.run(f"DROP ROLE {quote(OWNER)}, {quote(GUEST)}, {quote(END_USER)}")
