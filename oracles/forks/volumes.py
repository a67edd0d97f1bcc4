"""Forks on XFS, in a loop device: how much space they take, and a full disk. Mounting it needs root and mkfs.xfs."""

import contextlib
import fcntl
import os
import pathlib
import shutil
import struct
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from testbed import transfers
from testbed.suite import Skipped, value, wait
from testbed.transfers import Transfers, committed

from . import items
from .trial import column, create, outcome

# From linux/fiemap.h: the request, its head, and an extent with its offset, its length and its flags.
FS_IOC_FIEMAP, FIEMAP, EXTENT = 0xC020660B, struct.Struct("QQIII4x"), struct.Struct("Q8xQ16xI12x")
FLAG_SYNC, EXTENT_SHARED, EXTENTS_PER_CALL = 1, 0x2000, 1024
NEW_SHARE_MAX = 0.05
# A fork never shares these folders.
OWN_FOLDERS = ["wal", "reserve"]


def mount(trial, megabytes, kind="xfs"):
    """Returns the folder of a new file system, which ends with the trial."""
    image, folder = f"{trial.folder}/{kind}.image", f"{trial.folder}/{kind}"
    if os.getuid() != 0 or not shutil.which(f"mkfs.{kind}"):
        raise Skipped("loop_device", f"run this step as root, with mkfs.{kind}")
    with open(image, "wb") as file:
        file.truncate(megabytes << 20)
    os.mkdir(folder)
    subprocess.run([f"mkfs.{kind}", "-q", image], check=True)
    if (done := subprocess.run(["mount", "-o", "loop", image, folder], capture_output=True, text=True)).returncode:
        raise Skipped("loop_device", f"no file system can be mounted: {' '.join(done.stderr.split())}")
    trial.callback(subprocess.run, ["umount", "-l", folder])
    return folder


def extents(path):
    """Yields the length of each extent of a file, and whether another file shares it."""
    with open(path, "rb") as file:
        start, count = 0, EXTENTS_PER_CALL
        while count == EXTENTS_PER_CALL:
            request = bytearray(FIEMAP.pack(start, 1 << 60, FLAG_SYNC, 0, count) + bytes(count * EXTENT.size))
            fcntl.ioctl(file, FS_IOC_FIEMAP, request)
            count = FIEMAP.unpack_from(request)[3]
            for offset, length, flags in EXTENT.iter_unpack(request[FIEMAP.size :][: count * EXTENT.size]):
                start = offset + length
                yield length, bool(flags & EXTENT_SHARED)


def sizes(*folders):
    """The bytes of these folders that are their own, and those that are shared."""
    totals = [0, 0]
    for path in (path for folder in folders for path in pathlib.Path(folder).rglob("*")):
        with contextlib.suppress(FileNotFoundError, IsADirectoryError):
            for length, is_shared in extents(path):
                totals[is_shared] += length
    return totals


def own_folders(*data_dirs):
    return [f"{data_dir}/{name}" for data_dir in data_dirs for name in OWN_FOLDERS]


def shared_blocks(trial):
    """A fork of `--megabytes` under writes. A small one has few large rows, which a debug build indexes in time."""
    megabytes = trial.options.megabytes
    is_small = megabytes < 1024
    rows = megabytes * (20 if is_small else 256)
    volume = mount(trial, 1024 + 3 * megabytes)
    source = trial.start_source("--memory", "1GB", data_dir=f"{volume}/source")
    connection, folder = trial.session(), f"{trial.fork_dir}/large"
    items.load(connection, rows, megabytes, trial.random)
    expected = items.exact_answer(connection)
    assert len(expected) == 10, expected
    # Updates after a first fork fragment the files, which makes the next one slow.
    create(connection, "first")
    with items.updating(source.url(), rows, 0):
        time.sleep(2 if is_small else 120)
    connection.execute("DROP FORK first")
    connection.execute("CHECKPOINT")

    def used():
        return shutil.disk_usage(volume).used - sum(sizes(*own_folders(source.data_dir, folder)))

    with items.updating(source.url(), rows, 0.2 if is_small else 0.02) as seconds:
        wait("updates", lambda: seconds)
        data, before = sum(sizes(f"{source.data_dir}/store")), used()
        assert create(connection, "large").is_cloned, "the fork says that it has copied its blocks"
        fork = trial.connect(column(connection, "url")["large"])
        assert items.exact_answer(fork) == expected, "the fork gives another answer"
        grown = used() - before
    (new, _), (exempt, shared_exempt) = sizes(folder), sizes(*own_folders(folder))
    assert data > 0.9 * (megabytes << 20), f"the source has only {data} bytes"
    assert not shared_exempt and not sizes(*own_folders(source.data_dir))[1], "the WAL or the reserve shares blocks"
    assert new - exempt < NEW_SHARE_MAX * data, f"{new - exempt} bytes of the fork are its own; the source has {data}"
    # This also counts the source's writes and what XFS allocates ahead, which outweigh a small fork.
    assert is_small or grown < NEW_SHARE_MAX * data, f"the file system has grown by {grown} bytes, for {data}"
    assert value(fork, "SELECT count(*) FROM items") == rows
    trial.end_source(is_killed=False)
    for data_dir in folder, source.data_dir:
        trial.ndb("check", data_dir)
    return (
        f"of {data >> 20} MB, {(new - exempt) / data:.2%} are the fork's own; the disk has grown by {grown / data:.2%}"
    )


def fill(volume, left=0):
    """Makes the file `filler` take all free space but `left` bytes."""
    with open(f"{volume}/filler", "ab") as file:
        for step in 1 << 24, 1 << 20, 1 << 12:
            with contextlib.suppress(OSError):
                while shutil.disk_usage(volume).free >= left + step:
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, step)


def full_disk(trial):
    """Overwriting a shared block needs space. Both sides do it until there is none, and then the source is killed."""
    rows, volume = 500, mount(trial, 512)
    source = trial.start_source("--disk-reserve", "32MB", "--checkpoint-log", "4MB", data_dir=f"{volume}/source")
    connection = trial.session()
    items.load(connection, rows, 40, trial.random)
    connection.execute(transfers.SCHEMA)
    expected, writers = items.exact_answer(connection), Transfers(trial, source.url)
    writers.advance(20)
    fork = create(connection, "other")
    assert fork.is_cloned
    inherited, own = committed(fork.url), Transfers(trial, lambda: fork.url, side=1)
    own.advance(10)
    sides = [connection, trial.connect(fork.url)]

    def overwrite(side):
        first = trial.random.randrange(rows)
        return [outcome(side, statement) for statement in (items.update(first, first + 30), "CHECKPOINT")]

    for megabytes in range(64, 0, -8):
        fill(volume, megabytes << 20)
        assert all(result in ([], "53100") for result in overwrite(connection)), "a write fails in another way"
        # The source stops this one at some point.
        overwrite(sides[1])
    wait("a full disk", lambda: fill(volume) or overwrite(connection)[0] == "53100")
    assert outcome(connection, "CREATE FORK more") == "53100"
    wait("the fork to be stopped", lambda: column(connection, "state") == {"other": "stopped"})
    assert items.exact_answer(connection) == expected, "the source cannot be read on a full disk"
    trial.end_source()
    fill(volume)
    source.start()
    for side in writers, own:
        side.stop()
        assert side.errors.keys() <= {"53100", None, "57P01", "57P03"}, f"transfers have failed: {side.errors}"
    writers.check_kept(committed(source.url()), "on a full disk, the source")
    os.remove(f"{volume}/filler")
    assert trial.wait_until_running() == {"other": fork.url}
    for side, url, older in (writers, source.url(), frozenset()), (own, fork.url, inherited):
        side.start()
        side.advance(5)
        side.stop()
        side.check_kept(committed(url), url, older)
        assert items.exact_answer(trial.connect(url)) == expected
    trial.end_source(is_killed=False)
    for data_dir in f"{trial.fork_dir}/other", source.data_dir:
        trial.ndb("check", data_dir)


def greedy_roles(trial):
    """No role takes all ports or all of the disk with forks, or stops the forks of others with a query."""
    volume = mount(trial, 10 << 10, "ext4")
    trial.start_source("--fork-memory", "128MB", data_dir=f"{volume}/source")
    root = trial.session()
    root.execute("CREATE ROLE team; CREATE USER eve IN ROLE pg_create_fork, team; GRANT pg_create_fork TO team")
    eve, hour = trial.session(user="eve"), "VALID FOR '1 hour'"
    forks = [create(eve, name, hour) for name in "ab"]
    for role, code in ("eve", "53400"), ("team", "53400"), ("pg_create_fork", "42501"):
        eve.execute(f"SET ROLE {role}")
        assert outcome(eve, f"CREATE FORK c {hour}") == code, role
    eve.execute("RESET ROLE")
    root.execute("CREATE TABLE t (filler bytea)")
    for _ in range(40):
        root.execute("INSERT INTO t VALUES (%b)", [trial.random.randbytes(1 << 20)])
    root.execute("CHECKPOINT")
    # Forks leave the source 512 MB. Half of the rest is enough for one copy, and not for two at the same time.
    fill(volume, (512 + 130) << 20)
    resets = [(trial.session(user="eve"), f"ALTER FORK {name} RESET") for name in "ab"]
    with ThreadPoolExecutor() as pool:
        outcomes = list(pool.map(lambda pair: outcome(*pair), resets))
    assert "53100" in outcomes, outcomes
    fill(volume, (512 + 70) << 20)
    assert outcome(eve, "ALTER FORK a RESET") == "53100"
    sort = "SELECT repeat(md5(g::text), 60) FROM generate_series(1, 200000) g ORDER BY 1 OFFSET 199999"
    assert outcome(trial.connect(forks[0].url, user="eve"), sort) == "53100"
    assert column(root, "state") == {"a": "running", "b": "running"}
