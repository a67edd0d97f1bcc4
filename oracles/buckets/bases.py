"""Trials of full backups that are slow, that fail, or that are damaged."""

import pathlib
import re
import shutil
import subprocess
import threading
import time

from .trial import connect, metric, refusal, wait, wait_until_stored

NOISE = " || ".join(["md5(random()::text)"] * 16)
DIGEST = "SELECT md5(string_agg(note, '' ORDER BY id)) FROM t"


def load(connection, rows):
    connection.execute(f"CREATE TABLE t AS SELECT id, {NOISE} AS note FROM generate_series(1, {rows}) id")


def restored_digest(trial, *options):
    """Returns the digest of the restored table, and the output of the restore."""
    copy = f"{trial.folder}/copy"
    said = trial.ndb("restore", trial.url, "--data-dir", copy, *options)
    trial.ndb("check", copy)
    server = trial.serve(name="copy")
    with connect(server) as connection:
        digest = connection.execute(DIGEST).fetchone()
    server.kill()
    shutil.rmtree(copy)
    return digest, said


def stall(trial, step):
    """Delays the replies to requests whose path matches. Returns the events of the delay's start and end."""
    reached, resume = threading.Event(), threading.Event()
    trial.proxy.after_request = lambda _, path: re.search(step, path) and (reached.set() or resume.wait())
    trial.stack.callback(resume.set)
    return reached, resume


def slow_base(trial):
    """Checkpoints reuse their space during two overlapping backups, and overwrite nothing that one of them needs."""
    trial.environment |= {"AWS_TIMEOUT": "60s", "NODEDB_TEST_THRESHOLDS": ""}
    server, backups = trial.serve("--shards", "4"), []
    connection = trial.stack.enter_context(connect(server))
    load(connection, 400)

    def rewrite(times):
        for _ in range(times):
            connection.execute(f"UPDATE t SET note = {NOISE}")
            connection.execute("VACUUM")
        return sum(path.stat().st_size for path in pathlib.Path(server.data_dir, "store").iterdir())

    for url in (f"{trial.url}/a", f"{trial.url}/b"):
        reached, resume = stall(trial, "-shard-000")
        thread = threading.Thread(target=trial.ndb, args=["backup", url, "--url", f"ndb://{server.native}"])
        thread.start()
        wait("the base", reached.is_set)
        backups.append((url, connection.execute(DIGEST).fetchone(), resume, thread))
        before = rewrite(2)
    after = rewrite(4)
    assert after < 1.25 * before, (before, after)
    trial.proxy.after_request = lambda *_: None
    for url, digest, resume, thread in reversed(backups):
        resume.set()
        thread.join()
        rewrite(1)
        trial.url = url
        assert restored_digest(trial)[0] == digest
    return f"the files grew from {before} to {after} bytes"


def failed_list(trial):
    """A complete base outlasts a failure of the list, and `pg_stat_archiver` counts both."""
    archive = pathlib.Path(trial.folder, "archive")
    for name in ("lost+found", "backup.list.new"):
        (archive / name).mkdir(parents=True)
    trial.url = str(archive)
    server = trial.archiving(0.1)
    wait("a failure", lambda: metric(server, "archive_failures_total"))
    written = {path: path.stat().st_mtime_ns for path in archive.glob("base-*")}
    (archive / "backup.list.new").rmdir()
    for _ in range(2):
        wait_until_stored(server)
    assert written and written == {path: path.stat().st_mtime_ns for path in written}
    with connect(server) as connection:
        counts = "archived_count > 0, failed_count, last_failed_time < last_archived_time"
        row = connection.execute(f"SELECT {counts} FROM pg_stat_archiver").fetchone()
    assert row == (True, metric(server, "archive_failures_total"), True), row
    trial.ndb("check", trial.url)


def damaged_archives(trial):
    """A restore passes over a damaged list and a damaged base, but chooses no earlier moment because of a base."""
    server, nodes = trial.serve(), pathlib.Path(trial.folder, "archive/nodes")
    trial.url = str(nodes.parent)
    with connect(server) as connection:
        load(connection, 10)
        digest = connection.execute(DIGEST).fetchone()
        ends = [connection.execute(f"BACKUP TO '{nodes}/{node}'").fetchone()[0] for node in (1, 2, 3, 2, 3)]
    for path in (nodes / "1/backup.list", nodes / "3/base-000001-shard-001.data"):
        path.write_bytes(b"damaged")
    assert re.search("WARNING: .*1/backup.list", trial.ndb("backups", trial.url))
    assert f"--to {ends[3]}" in trial.ndb("restore", trial.url, "--data-dir", f"{trial.folder}/copy", fails=True)
    found, said = restored_digest(trial, "--to", ends[3])
    assert found == digest and re.search("WARNING: .*3/base-", said), said
    trial.ndb("check", trial.url, fails=True)


def damaged_index(trial):
    """The error of a base names a damaged index and the remedy. The archive pauses between its attempts."""
    trial.environment["NODEDB_TEST_THRESHOLDS"] = ""
    blocker = pathlib.Path(trial.folder, "archive/blocker")
    blocker.mkdir(parents=True)
    trial.url = str(blocker.parent)
    server = trial.archiving(0.1)
    connection = trial.stack.enter_context(connect(server))
    load(connection, 200)
    connection.execute("CREATE INDEX by_id ON t (id)")
    connection.execute("CHECKPOINT")
    path = pathlib.Path(server.data_dir, "store/shard-002.data")

    def flip(at):
        with path.open("r+b") as file:
            byte = file.read()[at]
            file.seek(at)
            file.write(bytes([byte ^ 1]))

    for at in range(2 * 8192, path.stat().st_size, 8192):
        flip(at)
        command = [trial.options.ndb, "backup", f"{trial.folder}/{at}", "--url", f"ndb://{server.native}"]
        done = subprocess.run(command, capture_output=True, text=True)
        if re.search('index "by_id".*REINDEX', done.stderr):
            break
        # Otherwise the block was free, and the backup's checkpoint may have written it.
        if done.returncode:
            flip(at)
    blocker.rmdir()
    assert refusal(connection, f"BACKUP TO '{trial.url}'") == "XX001"
    checkpoints = "SELECT checkpoints_req FROM pg_stat_bgwriter"
    before = connection.execute(checkpoints).fetchone()
    time.sleep(0.5)
    assert connection.execute(checkpoints).fetchone() == before
    connection.execute("REINDEX INDEX by_id")
    connection.execute(f"BACKUP TO '{trial.url}'")


def full_disk(trial):
    """A full disk ends a base, SQL frees it, and the log that was not stored yet leaves no gap."""
    disk = pathlib.Path(trial.folder, "disk")
    disk.mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=300m", "tmpfs", disk]).returncode:
        return "skipped: no file system can be mounted"
    trial.stack.callback(subprocess.run, ["umount", "-l", disk])
    trial.environment |= {"AWS_TIMEOUT": "60s", "NODEDB_TEST_THRESHOLDS": ""}
    server = trial.archiving(3600, "--shards", "4", name="disk/data")
    connection, backup = trial.stack.enter_context(connect(server)), f"BACKUP TO '{trial.url}'"
    load(connection, 10)
    connection.execute(backup)
    reached, resume = stall(trial, "-shard-000")
    connection.execute(f"CREATE TABLE large AS SELECT {NOISE} FROM generate_series(1, 30000)")
    connection.execute(backup)
    wait("the base", reached.is_set)
    connection.execute(f"INSERT INTO large SELECT {NOISE} FROM generate_series(1, 8000)")
    subprocess.run(["cp", "/dev/zero", disk / "filler"], capture_output=True)
    grow = f"INSERT INTO large SELECT {NOISE} FROM generate_series(1, 300)"
    wait("a full disk", lambda: refusal(connection, grow) == "53100")
    time.sleep(2)
    resume.set()
    wait("the end of the base", lambda: connection.execute(backup) and "while the disk is full" in server.output(0))
    connection.execute("DROP TABLE large")
    wait("free space", lambda: not refusal(connection, "INSERT INTO t VALUES (0, 'last')"))
    connection.execute(backup)
    assert len(trial.periods()) == 1
    assert restored_digest(trial)[0] == connection.execute(DIGEST).fetchone()
