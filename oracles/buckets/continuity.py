"""Trials in which the archive, the data directory or the clock is no longer as the last backup has left it."""

import glob
import pathlib
import shutil
import time

from .archive import leader_of
from .bases import DIGEST, restored_digest
from .trial import connect, refusal

CREATE = "CREATE TABLE t AS SELECT 1 AS id, 'first' AS note"
UPDATE = "UPDATE t SET note = 'second'"


def execute(server, *statements):
    with connect(server) as connection:
        for statement in statements:
            connection.execute(statement)


def check_restore(trial, server):
    """A restore must have the table as this server has it."""
    with connect(server) as connection:
        assert restored_digest(trial)[0] == connection.execute(DIGEST).fetchone()


def new_cluster(trial):
    """The archive of a new cluster covers no time before the cluster."""
    trial.url, began = f"{trial.folder}/archive", time.time()
    trial.ndb("cluster", "init", "--data-dir", f"{trial.folder}/first")
    execute(leader_of([trial.archiving(3600, "--cluster-port", "0", name="first")]), f"BACKUP TO '{trial.url}'")
    [(since, _)] = trial.periods()
    assert since >> 16 >= began * 1000, since


def earlier_clock(trial):
    """The wall clock is set back by an hour during a restart."""
    libraries = glob.glob("/usr/lib*/*/faketime/libfaketimeMT.so.1")
    if not libraries:
        return "skipped: libfaketime is not installed"
    trial.url, usual = f"{trial.folder}/archive", trial.environment
    ahead = {"FAKETIME": "+1h", "FAKETIME_DONT_FAKE_MONOTONIC": "1", "FAKETIME_FORCE_MONOTONIC_FIX": "0"}
    trial.environment = usual | ahead | {"LD_PRELOAD": libraries[0], "NO_FAKE_STAT": "1"}
    server, backup = trial.archiving(3600), f"BACKUP TO '{trial.url}'"
    execute(server, CREATE, backup, "SELECT pg_sleep(0.1)", backup)
    server.environment = trial.environment = usual
    server.restart()
    execute(server, UPDATE, backup)
    check_restore(trial, server)


def stepping_clock(trial):
    """The clock of a running server is a day ahead for a moment. Times keep their meaning, and nothing expires."""
    libraries = glob.glob("/usr/lib*/*/faketime/libfaketimeMT.so.1")
    if not libraries:
        return "skipped: libfaketime is not installed"
    trial.url, usual, offset = f"{trial.folder}/archive", trial.environment, pathlib.Path(trial.folder, "offset")

    def set_clock(seconds):
        offset.with_suffix(".new").write_text(f"{seconds:+d}")
        offset.with_suffix(".new").replace(offset)

    set_clock(0)
    fake = {"FAKETIME_TIMESTAMP_FILE": str(offset), "FAKETIME_NO_CACHE": "1", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
    fake |= {"LD_PRELOAD": libraries[0], "FAKETIME_FORCE_MONOTONIC_FIX": "0", "NO_FAKE_STAT": "1"}
    trial.environment = usual | fake
    server, backup = trial.archiving(3600, "--archive-keep", "1h"), f"BACKUP TO '{trial.url}'"
    trial.environment = usual
    connection = trial.stack.enter_context(connect(server))
    versioned = ["ALTER TABLE t ADD PRIMARY KEY (id)", "ALTER TABLE t ADD SYSTEM VERSIONING"]
    execute(server, CREATE, *versioned, "ALTER TABLE t SET (history_retention = '1 hour')", backup)

    def write(note):
        """Returns a time at which the table has this note, and its digest."""
        execute(server, f"UPDATE t SET note = '{note}'")
        digest, moment = connection.execute(f"SELECT ({DIGEST}), now()::text FROM pg_sleep(0.01)").fetchone()
        return moment, (digest,)

    moments = [write("before")]
    set_clock(86400)
    moments.append(write("ahead"))
    execute(server, backup, "SELECT pg_sleep(1.2)", backup)
    set_clock(0)
    execute(server, "SELECT pg_sleep(0.2)")
    moments += [write("after"), write("later")]
    execute(server, backup)
    for moment, digest in moments:
        assert restored_digest(trial, "--to", moment)[0] == digest, moment
    # The time of the wrong clock is in the future, which shows the present.
    for moment, digest in moments[:1] + moments[2:]:
        assert connection.execute(f"{DIGEST} FOR SYSTEM_TIME AS OF '{moment}'").fetchone() == digest, moment
    set_clock(-60)
    execute(server, "SELECT 1")
    set_clock(0)
    assert "the clock was set back" in (execute(server, backup) or trial.ndb("backups", trial.url))


def rolled_back_volume(trial):
    """A snapshot of a running server's volume does not continue a backup that was made after it."""
    trial.url, other = f"{trial.folder}/backup", f"BACKUP TO '{trial.folder}/other'"
    trial.environment["NODEDB_TEST_THRESHOLDS"] = ""
    server, backup = trial.serve(), f"BACKUP TO '{trial.url}'"
    execute(server, CREATE, other)
    server.copy_data(f"{trial.folder}/snapshot")
    execute(server, UPDATE, backup)
    server = trial.serve(name="snapshot")
    # After the other backup, the checkpoints remove the log of the first start.
    execute(server, other, "CHECKPOINT", "CHECKPOINT")
    with connect(server) as connection:
        assert refusal(connection, backup) == "55000"
    check_restore(trial, trial.servers[0])


def emptied_folder(trial):
    """The archive notices that its files are gone, and begins again."""
    trial.url = f"{trial.folder}/archive"
    server, backup = trial.archiving(3600), f"BACKUP TO '{trial.url}'"
    execute(server, CREATE, backup)
    for path in pathlib.Path(trial.url).iterdir():
        path.unlink()
    with connect(server) as connection:
        assert [refusal(connection, backup) for _ in range(2)] == ["XX001", None]
    check_restore(trial, server)


def dropped_key(trial):
    """A backup can be restored with the keys of the server that has made it."""
    trial.url, keys = f"{trial.folder}/backup", pathlib.Path(trial.folder, "key")
    trial.encrypt()
    server, backup = trial.serve(), f"BACKUP TO '{trial.url}'"
    execute(server, CREATE, backup)
    for change in trial.encrypt, lambda: keys.write_text(keys.read_text().split()[0]):
        change()
        server.restart()
        execute(server, backup)
    check_restore(trial, server)


def outdated_copy(trial):
    """An older copy of the data directory leaves the archive to the original, even while that is down."""
    trial.url = f"{trial.folder}/archive"
    server, backup = trial.archiving(3600), f"BACKUP TO '{trial.url}'"
    execute(server, CREATE, backup)
    server.kill()
    shutil.copytree(server.data_dir, f"{trial.folder}/older", ignore=shutil.ignore_patterns("reserve"))
    server.start()
    execute(server, UPDATE, backup)
    server.kill()
    with connect(trial.archiving(3600, name="older")) as connection:
        assert refusal(connection, backup) == "55000"
    server.start()
    execute(server, backup)
    assert len(trial.periods()) == 1
    check_restore(trial, server)
