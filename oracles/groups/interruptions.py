"""Work and faults that meet a split or a change of the directory."""

import os
import shutil
import subprocess
import threading
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import psycopg

from testbed.suite import Skipped

from .harness import attempt, eventually, same
from .operations import ROWS, TABLE, split, wait_until_finished, with_replica

HEALTHY = "SELECT count(*) FROM ndb_nodes WHERE problem IS NULL"
STAGE = "SELECT split FROM ndb_groups WHERE id = 0"


def begin_split(trial, source, nodes, databases="moved", timeout_s=300):
    """Starts `ndb cluster split`, and returns its process."""
    words = f"cluster split --nodes {nodes} --databases {databases} --timeout {timeout_s} --data-dir {source.data_dir}"
    process = subprocess.Popen([trial.options.ndb, *words.split()], stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    trial.callback(process.wait)
    trial.callback(process.kill)
    return process


def status(node, path):
    try:
        return urllib.request.urlopen(f"http://{node.http}{path}").status
    except urllib.error.HTTPError as error:
        return error.code


def refused_drop(trial):
    """A drop that the database's group would refuse is refused before group 0 commits it."""
    first, second = trial.cluster([1, 1])
    trial.sql(first, "nodedb", "CREATE DATABASE d WITH raft_group = 1")
    subscribe = "CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1 user=u' PUBLICATION p WITH (connect = false)"
    trial.sql(second, "d", subscribe, "CREATE TABLE t AS SELECT md5(n::text) FROM generate_series(1, 50000) n")
    session = trial.connect(first.url())
    same(attempt(session, "DROP DATABASE d")[0], "55006")
    trial.sql(second, "d", "ALTER SUBSCRIPTION s SET (slot_name = NONE)", "CHECKPOINT")
    size = "SELECT bytes > 3.5e6 FROM ndb_groups ORDER BY id"
    trial.until(first, "nodedb", size, [(False,), (True,)])
    same(attempt(session, "DROP DATABASE d")[0], "DROP DATABASE")
    trial.sql(first, "nodedb", "CREATE DATABASE e WITH raft_group = 1")
    eventually("the space", lambda: trial.sql(second, "e", "CHECKPOINT", size) == [(False,), (False,)])


def split_during_work(trial):
    """A split ends a COPY, an index build, a transaction and a backup as a failover does. A lagging consumer goes on."""
    first, replica = with_replica(trial)
    trial.sql(
        first,
        "moved",
        "CREATE TABLE effects (id int)",
        "CREATE TABLE large AS SELECT n, md5(n::text) FROM generate_series(1, 100000) n",
        """CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$
           BEGIN INSERT INTO effects VALUES (NEW.id); RETURN NULL; END $$""",
        "CREATE TRIGGER later AFTER INSERT ON t FOR EACH ROW ASYNC EXECUTE FUNCTION note()",
    )
    blocker = trial.connect(first.url("moved"))
    blocker.execute("BEGIN; LOCK TABLE effects; UPDATE large SET md5 = 'undone' WHERE n % 1000 = 0")
    trial.sql(first, "moved", "INSERT INTO t SELECT generate_series(1, 100)")
    is_split = threading.Event()

    def copy(connection):
        with connection.cursor().copy("COPY t FROM STDIN") as stream:
            stream.write("".join(f"{n}\n" for n in range(101, 50_000)))
            is_split.wait()

    def back_up(connection):
        while True:
            connection.execute(f"BACKUP TO '{trial.folder}/backup'")

    with ThreadPoolExecutor() as pool:
        tasks = [copy, back_up, lambda connection: connection.execute("CREATE INDEX ON large (md5)")]
        tasks = [pool.submit(task, trial.connect(first.url("moved"))) for task in tasks]
        try:
            running = "SELECT count(DISTINCT query) FROM pg_stat_activity WHERE query ~ '^(COPY|BACKUP|CREATE INDEX)'"
            trial.until(first, "moved", running, [(3,)])
            split(trial, first)
        finally:
            is_split.set()
        # The index may be built when the transaction has ended.
        assert all(isinstance(task.exception(), psycopg.Error) for task in tasks[:2]), tasks
    wait_until_finished(trial, first)
    rows = [(n,) for n in range(1, 101)]
    same(trial.sql(first, "moved", ROWS), rows)
    same(trial.sql(first, "moved", "WAIT FOR CONSUMER t.later", "SELECT id FROM effects ORDER BY id"), rows)
    same(trial.sql(replica, "moved", "SELECT count(*) FROM large WHERE md5 <> 'undone'"), [(100_000,)])
    same(trial.sql(replica, "moved", "CREATE INDEX again ON large (md5)", "CHECK COLLECTION large"), [])


def second_split(trial):
    """A new group is split again, while one of three replicas is down. It joins its group when it is back."""
    first, replica = with_replica(trial)
    trial.sql(first, "nodedb", "CREATE DATABASE further")
    trial.sql(first, "further", TABLE, "INSERT INTO t VALUES (1)")
    same(begin_split(trial, first, 2, "moved,further").wait(), 0)
    wait_until_finished(trial, first)
    trial.groups = {0: [first], 1: [replica]}
    founders = [trial.join(1, "--no-vote") for _ in range(2)]
    trial.environment["NODEDB_TEST_FAULT"] = "split_stopped"
    late = trial.join(1, "--no-vote")
    trial.environment.clear()
    trial.until(replica, "moved", HEALTHY, [(4,)])
    command = begin_split(trial, replica, ",".join(node.fields["node"] for node in [*founders, late]), "further")
    eventually("the exit", late.has_exited)
    trial.until(first, "further", "SELECT raft_group FROM ndb_databases WHERE name = 'further'", [(2,)])
    trial.sql(first, "further", "INSERT INTO t VALUES (2)")
    late.environment = {}
    late.start()
    same(command.communicate()[0].split()[-2:], [b"group", b"2"])
    trial.until(late, "further", HEALTHY, [(3,)])
    same([trial.sql(late, "further", query) for query in (ROWS, "CHECK CLUSTER")], [[(1,), (2,)], []])
    same(trial.sql(late, "moved", "SELECT count(*) FROM ndb_nodes"), [(1,)])


def full_replica(trial):
    """A split whose replica has a full disk is refused or cancelled, or else loses nothing."""
    [first] = trial.cluster([1])
    disk = f"{trial.folder}/disk"
    os.mkdir(disk)
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=600m", "tmpfs", disk]).returncode:
        raise Skipped("full_disk", "it cannot mount a file system")
    trial.callback(subprocess.run, ["umount", "--lazy", disk])
    trial.node("disk/replica", *trial.joining(first), "--no-vote")
    trial.sql(first, "nodedb", "CREATE DATABASE moved")
    trial.sql(first, "moved", TABLE, "INSERT INTO t VALUES (1)")
    trial.until(first, "nodedb", HEALTHY, [(2,)])
    subprocess.run(["dd", "if=/dev/zero", f"of={disk}/filling", "bs=64k"], capture_output=True)
    command = begin_split(trial, first, 2, timeout_s=10)
    outcome = command.communicate()[0].decode().splitlines()[-1]
    os.remove(f"{disk}/filling")
    trial.until(first, "moved", "SELECT count(*) FROM t", [(1,)])
    trial.sql(first, "moved", "INSERT INTO t VALUES (2)")
    return outcome


def lost_new_group(trial):
    """The new group is lost before it opens its databases. The source keeps them, and a backup of it takes their place."""
    [first] = trial.cluster([1])
    trial.environment["NODEDB_TEST_FAULT"] = "split_told"
    replica = trial.join(0, "--no-vote")
    trial.environment.clear()
    trial.sql(first, "nodedb", "CREATE DATABASE moved", "CREATE DATABASE kept")
    lake = f"CREATE TABLESPACE lake LOCATION 'file://{trial.folder}/lake'"
    trial.sql(first, "moved", lake, f"{TABLE} WITH (iceberg = on)", "INSERT INTO t VALUES (1)", "REFRESH ICEBERG")
    trial.until(first, "nodedb", HEALTHY, [(2,)])
    begin_split(trial, first, 2, timeout_s=20)
    eventually("the exit", replica.has_exited)
    trial.until(first, "nodedb", STAGE, [("done",)])
    same(status(first, "/iceberg/v1/namespaces/moved/tables/t"), 503)
    trial.sql(first, "nodedb", f"BACKUP TO '{trial.folder}/backup'")
    trial.ndb("restore", "backup", "--data-dir", "restored")
    recover(trial, first, 1, "restored")
    restored = trial.node("restored")
    trial.until(first, "moved", ROWS, [(1,)])
    trial.sql(restored, "moved", "RESUME JOBS")
    wait_until_finished(trial, first)
    same(trial.sql(restored, "kept", "SELECT raft_group FROM ndb_databases WHERE name = 'kept'"), [(0,)])
    same(status(first, "/iceberg/v1/namespaces/moved/tables/t"), 200)


def until_adopted(trial):
    """Splits group 1, and returns its node and that of the new group, which has exited before it has told group 0."""
    first, source = trial.cluster([1, 1])
    trial.sql(first, "nodedb", *(f"CREATE DATABASE {name} raft_group = 1" for name in ("kept", "moved")))
    trial.sql(source, "moved", TABLE, f"BACKUP TO '{trial.folder}/backup'", "INSERT INTO t VALUES (1)")
    trial.environment["NODEDB_TEST_FAULT"] = "split_adopted"
    new = trial.join(1, "--no-vote")
    trial.environment.clear()
    new.environment = {}
    trial.until(source, "moved", HEALTHY, [(2,)])
    begin_split(trial, source, 2, timeout_s=20)
    eventually("the exit", new.has_exited)
    source.kill()
    return first, source, new


def recover(trial, first, group, name):
    trial.ndb("cluster", "recover", "--accept-data-loss", *trial.joining(first), "--group", group, "--data-dir", name)


def lost_source(trial):
    """A source that is recovered from before its split serves nothing until the directory knows the outcome."""
    first, _, new = until_adopted(trial)
    trial.ndb("restore", "backup", "--group", 1, "--data-dir", "restored")
    recover(trial, first, 1, "restored")
    restored = trial.node("restored")
    trial.until(first, "nodedb", "SELECT problem ~ 'may have databases' FROM ndb_groups WHERE id = 1", [(True,)])
    assert trial.refusal(restored, "moved")
    new.start()
    trial.until(restored, "kept", "SELECT 1", [(1,)])
    trial.sql(restored, "moved", "INSERT INTO t VALUES (2)")
    same(trial.sql(new, "moved", ROWS), [(1,), (2,)])


def recovered_at_the_cut(trial):
    """The survivor of a source has `cut` or `done`. It never cancels, whether the new group waits or has served already."""
    has_served = trial.number % 2 == 1
    [first] = trial.cluster([1])
    trial.environment["NODEDB_TEST_FAULT"] = "split_logged" if has_served else "split_done"
    trial.add_group()
    trial.environment.clear()
    [source] = trial.groups[1]
    source.environment = {}
    trial.sql(first, "nodedb", *(f"CREATE DATABASE {name} raft_group = 1" for name in ("kept", "moved")))
    trial.sql(source, "moved", TABLE, "INSERT INTO t VALUES (1)")
    new = trial.join(1, "--no-vote")
    trial.until(source, "moved", HEALTHY, [(2,)])
    begin_split(trial, source, 2, timeout_s=20)
    eventually("the exit", source.has_exited)
    if has_served:
        shutil.copytree(source.data_dir, f"{trial.folder}/survivor")
        first.kill()
        source.start()
        trial.until(new, "moved", "SELECT split FROM ndb_groups WHERE id = 2", [("done",)])
        trial.sql(new, "moved", "INSERT INTO t VALUES (2)")
        new.kill()
        source.kill()
        first.start()
        source.data_dir = f"{trial.folder}/survivor"
    recover(trial, first, 1, source.data_dir)
    source.start()
    if has_served:
        # The timeout passes.
        time.sleep(22)
        new.start()
    trial.until(first, "moved", ROWS, [(1,), (2,)][: 1 + has_served])
    trial.until(first, "nodedb", "SELECT split FROM ndb_groups WHERE id > 0", [("finished",)] * 2)


def removed_in_done(trial):
    """The new group is removed while the source is down. The source takes back what the directory has never routed there."""
    first, source, new = until_adopted(trial)
    is_dropped = trial.number % 2 == 1
    if is_dropped:
        new.start()
        trial.until(first, "nodedb", "SELECT raft_group FROM ndb_databases WHERE name = 'moved'", [(2,)])
        eventually("the drop", lambda: trial.sql(first, "nodedb", "DROP DATABASE moved") == [])
    remove = ["cluster", "group", "remove", 2, "--keep-keys", "--data-dir", first.data_dir]
    eventually("the removal", lambda: trial.ndb(*remove, status=None).returncode == 0)
    source.start()
    stage = "finished" if is_dropped else "cancelled"
    trial.until(source, "kept", "SELECT split FROM ndb_groups WHERE id = 1", [(stage,)])
    if not is_dropped:
        same(trial.sql(first, "moved", ROWS), [(1,)])
    return stage


def dropped_owner(trial):
    """A role that was dropped after a group's backup comes back without attributes, so its objects have an owner."""
    nodes = trial.cluster([1, 1])
    for group in (1, 0):
        name, backup = f"d{group}", f"{trial.folder}/backup"
        trial.sql(nodes[0], "nodedb", "CREATE USER gone", f"CREATE DATABASE {name} raft_group = {group}")
        define = "CREATE FUNCTION f() RETURNS text SECURITY DEFINER LANGUAGE sql AS 'SELECT current_user::text'"
        trial.sql(nodes[group], name, define, "ALTER FUNCTION f OWNER TO gone", f"BACKUP TO '{backup}'")
        trial.sql(nodes[group], name, "REASSIGN OWNED BY gone TO nodedb", "DROP ROLE gone")
        nodes[group].kill()
        trial.ndb("restore", backup, "--group", group, "--data-dir", name)
        recover(trial, nodes[1 - group], group, name)
        nodes[group] = trial.groups[group][0] = trial.node(name)
        [(owner,)] = eventually("the group", lambda: trial.sql(nodes[group], name, "SELECT f()"))  # noqa: B023
        assert owner.startswith("ndb_dropped_") and trial.refusal(nodes[group], name, user=owner), owner
        trial.settle(1)
        trial.sql(nodes[group], name, f"REASSIGN OWNED BY {owner} TO nodedb", f"DROP ROLE {owner}")
