"""Trials of backups and of the continuous archive. Each returns a note with its figures."""

import datetime
import os
import re
import shutil
import signal
import statistics
import time

from .trial import Writers, connect, counts_at, lose, metric, refusal, stored_until, wait, wait_until_stored


def check_moments(trial, timestamps):
    """Restores to three commits, or to the instant before them. Each must have exactly the commits up to there."""
    [(since, until)] = trial.periods()
    moments = [moment for own in timestamps for moment in own.values() if since < moment <= until]
    for moment in trial.random.sample(moments, 1 if trial.options.short else 3):
        moment -= trial.random.randrange(2)
        assert trial.restored(moment) == counts_at(timestamps, moment), f"at {moment}"


def lose_under_writes(trial, writers):
    """Loses all servers at a random point of the interval, and judges the restores."""
    every_s = trial.options.every
    wait_until_stored(*writers.servers)
    writers.advance(10)
    timestamps = writers.timestamps()
    time.sleep(every_s * (2 + (0 if trial.options.short else trial.random.random())))
    lost_at = lose(*writers.servers)
    writers.stop()
    counts = trial.restored()
    writers.check_kept(counts, lost_at - 2 * every_s)
    check_moments(trial, timestamps)
    trial.ndb("check", trial.url)
    first_lost = min(own.get(count + 1, lost_at) for own, count in zip(writers.acknowledged, counts, strict=True))
    return f"{sum(counts)} commits, the last {max(0, lost_at - first_lost):.2f} s lost at an interval of {every_s} s"


def lost_machine(trial):
    is_encrypted = trial.number % 3 == 0
    if is_encrypted:
        trial.encrypt()
    server = trial.archiving(trial.options.every)
    writers = Writers(trial, [server])
    wait_until_stored(server)
    for _ in range(trial.random.randrange(3)):
        writers.advance(trial.random.randrange(40))
        server.restart(trial.random.choice([1, 2, 4]))
    note = lose_under_writes(trial, writers)
    assert trial.shows_mark() != is_encrypted
    return note


def cluster(trial, every_s, *options):
    """Starts three nodes with the same archive."""
    token = trial.ndb("cluster", "init", "--data-dir", f"{trial.folder}/first").split()[0]
    options = [every_s, "--cluster-port", "0", *options]
    nodes = [trial.archiving(*options, name="first")]
    leader_of(nodes)
    nodes += [trial.archiving(*options, "--join", nodes[0].fields["peer"], "--join-token", token) for _ in range(2)]

    def all_vote():
        with connect(leader_of(nodes)) as connection:
            return len(connection.execute("SELECT FROM ndb_nodes WHERE role <> 'learner'").fetchall()) == 3

    wait("three voters", all_vote)
    return nodes


def leader_of(nodes):
    return wait("a leader", lambda: next((node for node in nodes if node.get("/readyz") == "ready: leader"), None))


def lost_cluster(trial):
    """The leader is lost, and later the others. Each survivor's archive goes through the failover without a gap."""
    nodes = cluster(trial, trial.options.every)
    writers = Writers(trial, nodes)
    wait_until_stored(*nodes)
    # The archives have begun at different moments. Only after another round do they overlap.
    wait_until_stored(*nodes)
    if trial.number % 2:
        leader_of(nodes).restart(trial.random.choice([1, 2, 4]))
        wait_until_stored(*nodes)
    leader = leader_of(nodes)
    nodes.remove(leader)
    lose(leader)
    leader = leader_of(nodes)
    [follower] = [node for node in nodes if node is not leader]
    writers.advance(5)
    reported = stored_until(follower)
    note = lose_under_writes(trial, writers)
    assert not any("this is a full backup" in server.output(0) for server in trial.servers)
    writers.check_kept(trial.restored(part=f"/nodes/{follower.fields['node']}"), reported)
    return note


def former_node(trial):
    """Retention goes on after a failover, and in the end removes the archive of a node that has left."""
    nodes = cluster(trial, 0.5, "--archive-keep", "3s")
    writers = Writers(trial, nodes, has_stream=False)
    wait_until_stored(*nodes)
    old = leader_of(nodes)
    nodes.remove(old)
    lost_at = lose(old)
    trial.ndb("cluster", "remove", old.fields["node"], "--data-dir", leader_of(nodes).data_dir)
    wait("the removal", lambda: not any(f"/nodes/{old.fields['node']}/" in key for key in trial.keys()))
    wait("retention", lambda: time.sleep(1) or trial.periods()[0][0] >> 16 > lost_at * 1000)
    reported = max(map(stored_until, nodes))
    lose(*nodes)
    writers.check_kept(trial.restored(), reported)


def faulty_store(trial):
    """What the archive has reported as stored is restored, also through the faults."""
    is_encrypted = trial.number % 3 == 0
    if is_encrypted:
        trial.encrypt()
    server = trial.archiving(0.2)
    writers = Writers(trial, [server])
    # The second share makes whole rounds fail.
    for share, commits in [(0.25, 40)] if trial.options.short else [(0.25, 80), (0.85, 200), (0.25, 40)]:
        trial.proxy.share = share
        writers.advance(commits)
    wait_until_stored(server)
    writers.advance(10)
    wait_until_stored(server)
    timestamps, failures = writers.timestamps(), metric(server, "archive_failures_total")
    reported = stored_until(server)
    lose(server)
    trial.proxy.share = 0.15
    writers.check_kept(trial.restored(), reported)
    check_moments(trial, timestamps)
    trial.ndb("check", trial.url)
    assert trial.shows_mark() != is_encrypted
    return f"{trial.proxy.injected.total() - trial.proxy.injected[None]} faults, {failures:.0f} failed steps"


def killed_at_requests(trial):
    """The server is killed after each kind of request that changes the store, before it gets the reply."""
    server = trial.archiving(0.2, "--archive-keep", "1s")
    writers = Writers(trial, [server], has_stream=False)
    wait_until_stored(server)
    for step in ["/log-.*data", r"/backup\.list$", "/base-.*-log", "/base-.*-shard-002", "/base-.*list", r"\?delete"]:
        reported = stored_until(server)

        def kill(method, path, step=step):
            if method != "GET" and re.search(step, path):
                server.process.kill()

        trial.proxy.after_request = kill
        wait(step, server.has_exited)
        trial.proxy.after_request = lambda *_: None
        trial.ndb("check", trial.url)
        writers.check_kept(trial.restored(), reported)
        server.start()
    wait_until_stored(server)
    assert "this is a full backup" not in server.output(0)


def retention(trial):
    """Old files go, the whole period stays, an idle server uploads nothing, and a clean stop loses nothing."""
    keep_s = 1
    if trial.number % 2:
        trial.url = f"file://{trial.folder}/archive"
    names = (lambda: os.listdir(f"{trial.folder}/archive")) if trial.number % 2 else trial.keys
    server = trial.archiving(0.2, "--archive-keep", f"{keep_s}s")
    writers = Writers(trial, [server], has_stream=False)
    wait_until_stored(server)
    first = {name for name in names() if re.search("base-|log-", name)}
    wait("old files to go", lambda: not first & set(names()))
    writers.stop()
    assert server.stop() == 0
    stopped_at = time.time()
    [(since, until)] = trial.periods()
    assert since >> 16 <= (stopped_at - keep_s) * 1000
    writers.check_kept(trial.restored(), stopped_at)
    moment = trial.random.uniform((since >> 16) + 1, (until >> 16) - 1) / 1000
    counts = trial.restored(datetime.datetime.fromtimestamp(moment, datetime.UTC).isoformat())
    writers.check_kept(counts, moment)
    assert all(map(int.__le__, counts, counts_at(writers.sent, moment + 0.001)))
    trial.ndb("check", trial.url)
    server.start()

    def is_idle():
        trial.proxy.requests.clear()
        for _ in range(3):
            wait_until_stored(server)
        return all(method == "GET" for method, _, _ in trial.proxy.requests)

    wait("an idle archive", is_idle)


def outage(trial):
    """The store is away for longer than the retained log covers. The gap is reported, and both sides are restored."""
    server = trial.archiving(0.2, "--backup-log", "2MB")
    writers = Writers(trial, [server], has_stream=False)
    wait_until_stored(server)
    trial.proxy.faults, trial.proxy.share, reported = ["503"], 1, stored_until(server)
    wait("a failure", lambda: metric(server, "archive_failures_total"))
    with connect(server) as connection:
        assert refusal(connection, f"BACKUP TO '{trial.url}'") == "58030"
        connection.execute("CREATE TABLE filler AS SELECT repeat('x', 100000) FROM generate_series(1, 300)")
        for _ in range(2):
            connection.execute("CHECKPOINT")
    assert metric(server, "archive_lag_seconds") > 1
    trial.proxy.share = 0
    writers.stop()
    wait_until_stored(server)
    assert metric(server, "backup_gaps_total") == 1
    lost_at, [(_, before), _] = lose(server), trial.periods()
    writers.check_kept(trial.restored(), lost_at)
    writers.check_kept(trial.restored(before), reported)
    inside = ["--data-dir", f"{trial.folder}/none", "--to", before + 1]
    assert "does not cover" in trial.ndb("restore", trial.url, *inside, fails=True)


def commit_rate(trial):
    """A server whose store is stopped commits as fast as one without an archive. They take short turns."""
    trial.environment["NODEDB_TEST_THRESHOLDS"] = ""
    servers, notes = [trial.serve("--archive", trial.url, "--archive-every", "1s"), trial.serve()], []
    for server in servers:
        server.restart(2)
    wait_until_stored(servers[0])
    connections = [trial.stack.enter_context(connect(server)) for server in servers]
    for connection in connections:
        connection.execute("CREATE TABLE t (n int)")

    def seconds(connection):
        started = time.monotonic()
        for _ in range(5):
            connection.execute("INSERT INTO t VALUES (1)")
        return time.monotonic() - started

    trial.store.process.send_signal(signal.SIGSTOP)
    trial.stack.callback(trial.store.process.send_signal, signal.SIGCONT)
    for kind in ("hangs", "drops connections"):
        turns = [[seconds(connection) for connection in connections] for _ in range(600)]
        archiving, plain = map(statistics.fmean, zip(*turns, strict=True))
        notes.append(f"{plain / archiving:.1%} of the rate with a store that {kind}")
        assert plain / archiving >= 0.95, notes
        trial.proxy.faults, trial.proxy.share = ["lost request"], 1
        trial.store.process.send_signal(signal.SIGCONT)
    return ", ".join(notes)


def two_writers(trial):
    """A copy of the data directory archives to the same prefix. One server must fail, and the backup stays whole."""
    first = trial.archiving(0.2)
    Writers(trial, [first]).stop()
    wait_until_stored(first)
    first.stop()
    shutil.copytree(first.data_dir, f"{trial.folder}/twin")
    first.start()
    wait_until_stored(first)
    servers = [first, trial.archiving(0.2, name="twin")]
    connections = [trial.stack.enter_context(connect(server)) for server in servers]

    def refusals():
        return [refusal(connection, f"BACKUP TO '{trial.url}'") for connection in connections]

    # The first server has begun another history since the copy, and keeps the archive.
    assert refusals() == refusals() == [None, "55000"]
    lose(*servers)
    trial.ndb("check", trial.url)
    for _, until in trial.periods():
        trial.restored(until)


def commands(trial):
    """Single backups, a change of the key, damage, and what is refused."""
    trial.encrypt()
    server = trial.serve()
    writers = Writers(trial, [server])
    trial.ndb("backup", trial.url, "--url", f"ndb://{server.native}")
    trial.encrypt()
    server.restart()
    writers.advance(5)
    writers.stop()
    trial.store.put(f"{trial.name}-foreign/letter.txt", b"x")
    with connect(server) as connection:
        connection.execute(f"BACKUP TO '{trial.url}/'")
        for url, code in [(f"{trial.url}-foreign", "55000"), ("s3://a:b@c/d", "22023"), ("gs://a/b", "0A000")]:
            assert refusal(connection, f"BACKUP TO '{url}'") == code, url
        trial.proxy.ignores_conditions = True
        assert refusal(connection, f"BACKUP TO '{trial.url}'") == "0A000"
        trial.proxy.ignores_conditions = False
    writers.check_kept(trial.restored(), time.time())
    assert len(trial.periods()) == 1 and not trial.shows_mark()
    with connect(trial.serve()) as connection:
        assert refusal(connection, f"BACKUP TO '{trial.url}'") == "55000"
    keys = [key for key in trial.keys() if not key.endswith(".probe")]
    for key in trial.random.sample(keys, 2) if trial.options.short else keys:
        whole = trial.store.get(key)
        trial.store.put(key, trial.proxy.damaged(whole))
        assert key in trial.ndb("check", trial.url, fails=True)
        trial.store.put(key, whole)
    os.remove(trial.environment.pop("NODEDB_BACKUP_KEY_FILE"))
    assert "it is encrypted; specify its key" in trial.ndb("backups", trial.url, fails=True)
    trial.encrypt()
    assert "another key" in trial.ndb("backups", trial.url, fails=True)
    for name, value in [("AWS_ACCESS_KEY_ID", "key\n"), ("AWS_ENDPOINT_URL", "localhost:1")]:
        trial.environment[name] = value
        assert f'": {name} ' in trial.ndb("backups", trial.url, fails=True)
