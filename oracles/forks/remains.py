"""Kills, cancellations and expiry leave no process, folder or hold."""

import contextlib
import threading
import time

import psycopg

from storage.space import Client, Marks
from testbed import transfers
from testbed.suite import wait
from testbed.transfers import Transfers, committed

from .trial import column, create, outcome

# At each of these a debug build exits, in the middle of the statement.
FAULTS = [
    ("fork_cloning", "CREATE FORK young"),
    ("fork_copied", "CREATE FORK young"),
    ("fork_recorded", "CREATE FORK young"),
    ("fork_copied", "ALTER FORK old RESET"),
    ("fork_swapping", "ALTER FORK old RESET"),
    ("fork_dropping", "DROP FORK old"),
]


def kills(trial):
    """After a kill a fork is whole or gone. One that existed stays, unless it was being dropped."""
    source = trial.start_source()
    trial.session().execute(transfers.SCHEMA)
    writers = Transfers(trial, source.url)
    writers.advance(20)
    needed, began = writers.before(time.time()), time.monotonic()
    create(trial.session(), "old")
    took_s = time.monotonic() - began

    def recover(statement):
        trial.end_source()
        source.environment.pop("NODEDB_TEST_FAULT", None)
        source.start()
        urls, connection = trial.wait_until_running(), trial.session()
        assert "old" in urls or statement.startswith("DROP"), f"a kill during {statement} has lost the fork"
        for url in urls.values():
            assert needed <= committed(url), f"after a kill during {statement}, a fork lacks transfers"
        connection.execute("DROP FORK IF EXISTS young")
        if "old" not in urls:
            create(connection, "old")

    for fault, statement in FAULTS:
        trial.end_source()
        source.environment["NODEDB_TEST_FAULT"] = fault
        source.start()
        trial.wait_until_running()
        assert outcome(trial.session(), statement) == "08006", f"{fault} was not reached; it needs a debug build"
        recover(statement)
    for _ in range(2 if trial.options.short else 40):
        _, statement = trial.random.choice(FAULTS)
        thread = threading.Thread(target=outcome, args=[trial.session(), statement])
        thread.start()
        time.sleep(took_s * trial.random.random() ** 2)
        source.kill()
        thread.join()
        recover(statement)
    trial.session().execute("DROP FORK old")
    trial.check_nothing_remains()
    writers.stop()
    writers.check_kept(committed(source.url()), "the source")


def expiry(trial):
    """Holds are in memory, so the source runs on until `VACUUM FULL` has shown that none is left."""
    source, marks = trial.start_source(), Marks(trial.random)
    connection = trial.session()
    connection.execute("CREATE TABLE t (id int PRIMARY KEY, body text)")
    connection.execute(f"INSERT INTO t SELECT g, md5(g::text) || '{marks.text('row')}' FROM generate_series(1, 2000) g")
    for milliseconds in 1, 3, 10, 30, 100:
        impatient = trial.session(options=f"-c statement_timeout={milliseconds}")
        outcome(impatient, f"CREATE FORK cancelled_{milliseconds} VALID FOR '1 second'")
        # This client leaves without its answer.
        with contextlib.closing(psycopg.connect(source.url(), autocommit=True)) as gone:
            gone.pgconn.send_query(f"CREATE FORK left_{milliseconds} VALID FOR '1 second'".encode())
            time.sleep(milliseconds / 1000)
        wait("the expiry", lambda: not column(connection, "state"))
    brief, renewed = (create(connection, name, "VALID FOR '1 hour'") for name in ("brief", "renewed"))
    # An open transaction does not keep a fork.
    trial.connect(brief.url).execute("BEGIN; DELETE FROM t")
    connection.execute("ALTER FORK brief VALID FOR '1 second'")
    wait("the expiry", lambda: set(column(connection, "state")) == {"renewed"})
    assert trial.wait_until_running() == {"renewed": renewed.url}
    vacuum = Client(source.url()).vacuum
    connection.execute("DELETE FROM t")
    assert "renewed" in vacuum(), "VACUUM FULL does not name the fork that still has the rows"
    if not trial.is_encrypted:
        assert marks.found(trial.fork_dir), "the search does not find the mark"
    connection.execute("DROP FORK renewed")
    trial.check_nothing_remains()
    assert not (warnings := vacuum()), f"something is still held: {warnings}"
    assert not (found := marks.found(source.data_dir)), f"the source still holds {found}"

    create(connection, "overslept", "VALID FOR '3 seconds'")
    kept = create(connection, "kept", "VALID FOR '1 day'")
    trial.end_source()
    time.sleep(3)
    source.start()
    wait("the expiry after a start", lambda: set(column(trial.session(), "state")) == {"kept"})
    assert trial.wait_until_running() == {"kept": kept.url}
