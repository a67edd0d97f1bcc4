"""Medium, leak: the files of a view are opened before its privileges are checked. So any role makes the server send
requests to the store, and reads errors about the files."""

import pathlib
import sys

import psycopg

from fake_store import FakeStore
from harness import attempt, expect, run, wrong

store = FakeStore([b"n\n1\n"])
with store.start_server() as server:
    root = psycopg.connect(server.url(), autocommit=True)
    pathlib.Path(server.folder, "a.csv").write_text("n\n1\n")
    run(root, "CREATE USER eve", "CREATE VIEW remote AS SELECT * FROM 's3://b/a.csv'")
    run(root, f"CREATE VIEW near AS SELECT * FROM '{server.folder}/*.csv'")
    pathlib.Path(server.folder, "secret-name.csv").write_text("n\n1,2\n")
    eve, store.requests = psycopg.connect(server.url(role="eve"), autocommit=True), 0
    for form in ["TABLE {}", "EXPLAIN TABLE {}", "CREATE TEMP TABLE t AS TABLE {}", "DELETE FROM {}"]:
        for view in ("remote", "near"):
            failure = attempt(eve, form.format(view))
            expect("secret" not in str(failure), f"{form.format(view)}: {failure}")
    expect(store.requests == 0, f"a role without privileges has caused {store.requests} requests")
    run(root, "GRANT SELECT (n) ON remote TO eve")
    expect(attempt(eve, "SELECT n FROM remote") == [(1,)], "a column privilege is not enough")

sys.exit(1 if wrong else 0)
