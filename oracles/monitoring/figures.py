"""The metrics and the views of one server, compared with what its clients did and with what the kernel reports."""

import base64
import contextlib
import shutil
import threading
import time
import urllib.error
import urllib.request

import psycopg

from .faults import WRITE
from .site import PASSWORD, wait


def resources(node):
    near = lambda own, expected: abs(own - expected) <= 0.2 * expected
    assert near(node.metric("process_resident_bytes"), node.status("VmRSS") * 1024)
    assert abs(node.metric("process_cpu_seconds_total") - node.cpu_seconds()) < 0.3
    disk = shutil.disk_usage(node.data_dir)
    assert near(node.metric("disk_size_bytes"), disk.used + disk.free)
    assert near(node.metric("disk_free_bytes"), disk.free)
    assert node.metric("memory_limit_bytes") == 2 << 30
    assert 0 < time.time() - node.metric("start_timestamp_seconds") < 600
    assert abs(node.metric("certificate_expiry_timestamp_seconds") - time.time() - 90 * 86400) < 600


def statements(node):
    names = ['statement_seconds_count{protocol="postgres"}', 'errors_total{class="22"}', 'errors_total{class="42"}']
    names += ['statement_seconds_sum{protocol="postgres"}', 'fsync_seconds_count{log="wal"}']
    before, begun = [node.metric(name) for name in names], time.monotonic()
    with node.connect() as connection:
        for statement in ("SELECT pg_sleep(0.1)", WRITE, WRITE, "SELECT 1 / n FROM items", "SELEC", "TABLE nothing"):
            with contextlib.suppress(psycopg.Error):
                connection.execute(statement)
        took = time.monotonic() - begun
        *counts, seconds, syncs = [node.metric(name) - old for name, old in zip(names, before, strict=True)]
    assert counts == [4, 1, 2] and 0.1 <= seconds <= took and syncs >= 2, (counts, seconds, syncs)


def transactions(node):
    with node.connect() as own, node.connect("prometheus") as watcher:
        shown = f"SELECT state, xact_start FROM pg_stat_activity WHERE pid = {own.info.backend_pid}"
        own.execute("BEGIN")
        # The parameter selects the extended protocol, whose portal outlives the statement.
        begun, _ = own.execute("SELECT now(), %s", [1]).fetchone()
        for statement, expected in [
            (None, ("idle in transaction", begun)),
            ("SAVEPOINT s; SELECT 1 / 0", ("idle in transaction (aborted)", begun)),
            ("ROLLBACK TO s; RELEASE s", ("idle in transaction", begun)),
            ("SELECT 1 / 0", ("idle in transaction (aborted)", None)),
            ("ROLLBACK", ("idle", None)),
        ]:
            with contextlib.suppress(psycopg.DataError):
                if statement:
                    own.execute(statement)
            assert (found := watcher.execute(shown).fetchone()) == expected, (statement, found)


def locks(node):
    advisory = "SELECT pg_advisory_xact_lock(1)"
    for kind, event, holding, waiting in [
        ("row", "transactionid", WRITE, WRITE),
        ("table", "relation", "LOCK TABLE items", WRITE),
        ("advisory", "advisory", advisory, advisory),
    ]:
        with node.connect() as holder:
            holder.execute(f"BEGIN; {holding}")
            waiter = threading.Thread(target=node.sql, args=[waiting], daemon=True)
            waiter.start()
            wait("a blocked session", lambda: node.metric("sessions_blocked") == 1)
            begun = time.monotonic()
            assert node.sql("SELECT wait_event FROM pg_stat_activity WHERE wait_event_type = 'Lock'") == [(event,)]
            waited = time.monotonic() - begun
        waiter.join()
        assert node.metric(f'lock_wait_seconds_sum{{lock="{kind}"}}') >= waited, kind


def access(node):
    node.sql(f"CREATE USER ada PASSWORD '{PASSWORD}'", f"CREATE USER bob PASSWORD '{PASSWORD}'")
    login = base64.b64encode(f"ada:{PASSWORD}".encode()).decode()
    request = urllib.request.Request(f"http://{node.http}/metrics", headers={"Authorization": f"Basic {login}"})
    for change, expected in [("GRANT pg_monitor TO ada", 200), ("REVOKE pg_monitor FROM ada", 403)]:
        node.sql(change)
        try:
            status = urllib.request.urlopen(request).status
        except urllib.error.HTTPError as error:
            status = error.code
        assert status == expected, change
    with node.connect("ada") as ada, node.connect("bob") as bob, node.connect() as root:
        cancel = lambda other: sqlstate(ada, f"SELECT pg_cancel_backend({other.info.backend_pid})")
        assert cancel(bob) == "42501"
        root.execute("GRANT pg_signal_backend TO ada")
        assert (cancel(bob), cancel(root)) == (None, "42501")


def sqlstate(connection, statement):
    """The SQLSTATE with which a statement fails, or None."""
    try:
        connection.execute(statement)
    except psycopg.Error as error:
        return error.sqlstate
    return None


CHECKS = [resources, statements, transactions, locks, access]
