"""A fork has exactly the commits up to its timestamp (F1). Neither side sees or needs the other (F2).

The commit timestamps of the model come from a change stream of the source.
"""

import datetime
import os
import pathlib
import shutil
import signal
import time

import psycopg

from encryption.rolling import leader_of, wait_until_healthy
from testbed import transfers
from testbed.suite import connect, value, wait
from testbed.transfers import Transfers, check_same, committed

from .trial import column, create, free_ports, outcome, reset

BATCH = 5
# A commit's timestamp and the clock of this process may differ by so much.
CLOCK_SLACK_S = 0.05
# Several times what the start of a fork takes.
ALONE_S = 3


def start(trial, *options):
    """Starts a source with transfers and frequent checkpoints."""
    source = trial.start_source("--checkpoint-log", "256kB", *options, forks=BATCH)
    connection = trial.session()
    connection.execute(transfers.SCHEMA)
    connection.execute("CREATE CHANGE STREAM changes ON ledger")
    writers = Transfers(trial, source.url)
    writers.advance(20)
    return writers


def timestamps(trial, writers):
    """The commit timestamp of each transfer that has committed before this call, and of some later ones."""
    connection, now = trial.session(), time.time()
    later = wait("a later transfer", lambda: writers.after(now) & writers.before(time.time()))

    def read():
        found = {key["id"]: at for at, key in connection.execute("SELECT commit_ts, key FROM STREAM changes")}
        return later <= found.keys() and found

    return wait("the stream", read)


def judge(trial, writers, forks):
    """Compares the forks with the model, before and after a restart and `ndb check`. Then drops them.

    `forks` has for each fork the transfers that it must have, and a time after which no transfer of it was sent.
    """
    stamps, expected = timestamps(trial, writers), {}
    for fork, (needed, end) in forks.items():
        expected[fork] = {number for number, at in stamps.items() if at <= fork.commit_ts}
        assert needed <= expected[fork], f"{fork} is older than the transfers {needed - expected[fork]}"
        assert not expected[fork] & writers.after(end), f"{fork} is too new"
        check_same(committed(fork.url), expected[fork], fork)
    trial.end_source(is_killed=trial.random.random() < 0.5)
    for fork in forks:
        trial.ndb("check", f"{trial.fork_dir}/{fork.name}")
    trial.source.start()
    assert trial.wait_until_running() == {fork.name: fork.url for fork in forks}, "a restart has changed the URLs"
    connection = trial.session()
    for fork in forks:
        check_same(committed(fork.url), expected[fork], f"after a restart, {fork}")
        connection.execute(f"DROP FORK {fork.name}")
    trial.check_nothing_remains()


def finish(trial, writers):
    writers.stop()
    writers.check_kept(committed(trial.source.url()), "the source")
    assert writers.errors.keys() <= {None, "57P01", "57P03"}, f"transfers have failed: {writers.errors}"
    return f"{len(writers.acknowledged)} transfers"


def present(trial):
    """50 forks from now."""
    writers = start(trial)
    for size in [2] if trial.options.short else [BATCH] * 10:
        connection, forks = trial.session(), {}
        for number in range(size):
            writers.advance(trial.random.randint(1, 20))
            needed = writers.before(time.time())
            fork = create(connection, f"now_{number}")
            forks[fork] = needed, time.time()
        judge(trial, writers, forks)
    return finish(trial, writers)


def past(trial):
    """10 forks from the past, by a time and by a commit timestamp."""
    archive = f"{trial.folder}/archive"
    writers = start(trial, "--archive", archive, "--archive-every", "1s")
    trial.session().execute(f"BACKUP TO '{archive}'")
    for size in [2] if trial.options.short else [BATCH] * 2:
        moments, forks = [], {}
        for _ in range(size):
            writers.advance(trial.random.randint(10, 30))
            moments.append(time.time())
        stamps, connection = timestamps(trial, writers), trial.session()
        connection.execute(f"BACKUP TO '{archive}'")
        for number, moment in enumerate(moments):
            if number % 2:
                wanted = max(stamps[own] for own in writers.before(moment))
                fork = create(connection, f"past_{number}", f"AS OF {wanted}")
                assert fork.commit_ts == wanted, f"{fork} was asked for at {wanted}"
            else:
                text = datetime.datetime.fromtimestamp(moment, datetime.UTC).isoformat()
                fork = create(connection, f"past_{number}", f"AS OF '{text}'")
            forks[fork] = writers.before(moment - CLOCK_SLACK_S), moment + CLOCK_SLACK_S
        assert isinstance(outcome(connection, "CREATE FORK early AS OF '2020-01-01'"), str), "it precedes the archive"
        judge(trial, writers, forks)
    return finish(trial, writers)


def independence(trial):
    """Both sides write on and are killed. A reset discards the fork's rows. The fork outlasts its source."""
    source = trial.start_source("--checkpoint-log", "256kB", fork_dir=f"{trial.folder}/forks")
    trial.session().execute(transfers.SCHEMA)
    writers = Transfers(trial, source.url)
    writers.advance(20)
    fork = create(trial.session(), "other")

    def diverge(side):
        """Writes on both sides, and kills both. Returns the transfers of the fork."""
        inherited, own = committed(fork.url), Transfers(trial, lambda: fork.url, side)
        for _ in range(1 if trial.options.short else 4):
            own.advance(trial.random.randint(10, 40))
            os.kill(wait("the child", lambda: column(trial.session(), "pid")["other"]), signal.SIGKILL)
            own.advance(trial.random.randint(10, 40))
            writers.advance(10)
            trial.end_source()
            source.start()
        own.advance(5)
        own.stop()
        writers.advance(5)
        writers.stop()
        writers.check_kept(committed(source.url()), "the source")
        own.check_kept(found := committed(fork.url), "the fork", inherited)
        return found

    diverge(1)
    assert reset(trial.session(), "other").url == fork.url, "a reset has changed the URL"
    check_same(committed(fork.url), committed(source.url()), "after a reset, the fork")
    writers.start()
    expected = diverge(2)
    trial.end_source()
    shutil.rmtree(source.data_dir)
    shutil.move(f"{trial.fork_dir}/other", f"{trial.folder}/orphan")
    trial.ndb("check", "orphan")
    orphan = trial.serve("orphan")
    check_same(committed(orphan.url()), expected, "without its source, the fork")
    Transfers(trial, orphan.url, side=3).advance(5)


def cluster(trial):
    """Each of two leaders makes a fork under transfers. The first fork outlasts the kill of its node."""
    options = lambda: ["--cluster-port", "0", "--fork-ports", free_ports(1)]
    token = trial.ndb("cluster", "init", "--data-dir", "node0").stdout.split()[0]
    nodes = [trial.serve("node0", *options())]
    join = ["--join", nodes[0].fields["peer"], "--join-token", token]
    nodes += [trial.serve(f"node{number}", *options(), *join) for number in (1, 2)]
    wait_until_healthy(nodes)
    trial.connect(leader_of(nodes).url()).execute(transfers.SCHEMA)
    writers, expected = Transfers(trial, lambda: trial.random.choice(nodes).url()), {}
    for name in "first", "second":
        writers.advance(20)
        leader, needed = leader_of(nodes), writers.before(time.time())
        fork = create(trial.connect(next(node for node in nodes if node is not leader).url()), name)
        end, expected[fork.url] = time.time(), committed(fork.url)
        assert needed <= expected[fork.url] and not expected[fork.url] & writers.after(end), fork
        if name == "first":
            holder, first = leader, fork
            leader.kill()
            leader_of([node for node in nodes if node is not leader])
            leader.start()
            wait_until_healthy(nodes)
    writers.stop()
    writers.check_kept(committed(leader_of(nodes).url()), "the cluster")
    for url, found in expected.items():
        check_same(committed(url), found, url)
        Transfers(trial, lambda url=url: url, side=1).advance(5)
    # A node that restarts alone does not know the password yet.
    trial.connect(leader_of(nodes).url()).execute("ALTER ROLE nodedb PASSWORD 'new'")
    wait("the fork to ask for a password", lambda: admits(first, "new") and not admits(first, ""))
    for node in nodes:
        node.kill()
    holder.start()
    deadline = time.monotonic() + ALONE_S
    while time.monotonic() < deadline:
        assert not admits(first, ""), "the fork of a lone node admits its superuser without a password"
        time.sleep(0.1)
    for node in nodes:
        if node is not holder:
            node.start()
    wait("the fork to start", lambda: admits(first, "new"))


def admits(fork, password):
    try:
        connect(fork.url, password=password).close()
        return True
    except psycopg.OperationalError:
        return False


def retained_log(trial):
    """A fork leaves out the log that only a change stream retains, and keeps what views and consumer groups need."""
    trial.start_source("--checkpoint-log", "4MB")
    source = trial.session()
    source.execute("CREATE TABLE t (id serial PRIMARY KEY, filler text)")
    source.execute("CREATE CHANGE STREAM changes ON t")
    source.execute("CREATE MATERIALIZED VIEW counted WITH (incremental) AS SELECT count(*) AS n FROM t")
    insert = lambda: source.execute("INSERT INTO t (filler) VALUES (%s)", [trial.random.randbytes(1 << 18).hex()])
    began = create(source, "short").commit_ts
    for _ in range(300):
        insert()
    log_bytes = lambda data_dir: sum(file.stat().st_size for file in pathlib.Path(data_dir, "wal").iterdir())

    def is_short():
        insert()
        source.execute("DROP FORK IF EXISTS short")
        fork = trial.connect(create(source, "short").url)
        wait("the view", lambda: value(fork, "TABLE counted") == value(source, "SELECT count(*) FROM t"))
        events = outcome(fork, f"SELECT count(*) FROM STREAM changes SINCE {began}")
        assert events in ("55000", [(value(fork, "TABLE counted"),)]), f"the stream has lost events silently: {events}"
        return log_bytes(f"{trial.fork_dir}/short") < log_bytes(trial.source.data_dir) * 0.7

    wait("a fork with a short log", is_short)
    source.execute("CREATE CONSUMER GROUP readers ON STREAM changes")
    fork = trial.connect(create(source, "whole").url)
    assert value(fork, "SELECT count(*) FROM STREAM changes") == value(source, "SELECT count(*) FROM t")
