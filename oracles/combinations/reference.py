"""The database in PostgreSQL that a run is compared with."""

import contextlib
import os
import shutil
import subprocess
import tempfile

from psycopg.conninfo import make_conninfo

from testbed.server import pg_tool

from .connection import END_USER, GUEST, OWNER, Connection, quote
from .schema import MODEL, RELATIONS

SESSION = f"SET synchronous_commit = off; SET jit = off; PREPARE relations AS {RELATIONS}"
EXTENSION_DIR = os.path.join(os.path.dirname(os.path.abspath(__file__)), "extension")


@contextlib.contextmanager
def extension_root():
    """A copy of EXTENSION_DIR that PostgreSQL can read, for the setting extension_destdir of Debian's build."""
    shared = subprocess.check_output([pg_tool("pg_config"), "--sharedir"], text=True).strip()
    with tempfile.TemporaryDirectory() as root:
        os.chmod(root, 0o755)
        shutil.copytree(EXTENSION_DIR, f"{root}{shared}/extension")
        yield root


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
        with extension_root() as root:
            admin.must(f"ALTER DATABASE {name} SET extension_destdir = '{root}'")
            reference = Connection(make_conninfo(address, dbname=name))
            reference.must(MODEL + SESSION)
            yield reference
    finally:
        admin.must(f"DROP DATABASE {name} WITH (FORCE)")
        admin.run(f"DROP ROLE {quote(OWNER)}, {quote(GUEST)}, {quote(END_USER)}")
