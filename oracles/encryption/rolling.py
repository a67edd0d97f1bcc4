"""Three plain nodes become encrypted one at a time, each with its own key, while transfers go on."""

import random
import shutil

import psycopg

from testbed import transfers
from testbed.suite import connect, value, wait

from .keys import has_mark

OPTIONS = ["--cluster-port", "0"]


def leader_of(nodes):
    return wait("a leader", lambda: next((node for node in nodes if node.get("/readyz") == "ready: leader"), None))


def wait_until_healthy(nodes):
    def is_healthy():
        try:
            with connect(leader_of(nodes).url()) as connection:
                return (
                    value(connection, "SELECT count(*) FROM ndb_nodes WHERE role <> 'learner' AND problem IS NULL") == 3
                )
        except psycopg.OperationalError:
            return False

    wait("three voters", lambda: all(node.get("/readyz").startswith("ready") for node in nodes) and is_healthy())


def rolling(trial):
    token = trial.ndb("cluster", "init", "--data-dir", "plain0").stdout.split()[0]
    nodes, keys = [trial.serve("plain0", *OPTIONS)], {}
    join = lambda: [*OPTIONS, "--join", leader_of(nodes).fields["peer"], "--join-token", token]
    nodes += [trial.serve(f"plain{number}", *join()) for number in (1, 2)]
    wait_until_healthy(nodes)
    trial.connect(leader_of(nodes).url()).execute(transfers.SCHEMA)
    writers = transfers.Transfers(trial, lambda: random.choice(nodes.copy()).url())
    writers.advance(30)
    for number, old in enumerate(trial.random.sample(nodes, 3)):
        nodes.remove(old)
        old.kill() if trial.number % 2 else old.stop()
        assert has_mark(old.data_dir), "the search does not find the mark on a plain node"
        shutil.rmtree(old.data_dir)

        def is_removed():
            # An election may interrupt it.
            leader = leader_of(nodes)
            words = ["cluster", "remove", old.fields["node"], "--data-dir", leader.data_dir, *keys.get(leader, [])]
            return trial.ndb(*words, "--keep-keys", status=None).returncode == 0

        wait("the removal", is_removed)
        writers.advance(10)
        key = ["--key-file", trial.key_file()]
        nodes.append(trial.serve(f"encrypted{number}", *join(), *key))
        keys[nodes[-1]] = key
        wait_until_healthy(nodes)
        writers.advance(10)
    # Each node reads its own Raft log and keys again.
    for node in nodes:
        node.restart()
        wait_until_healthy(nodes)
        writers.advance(5)
    writers.stop()
    found = transfers.committed(leader_of(nodes).url())
    writers.check_kept(found, "the cluster")
    for node in nodes:
        transfers.check_same(transfers.committed(node.url(), options="-c follower_reads=on"), found, node.data_dir)
    assert not trial.connect(leader_of(nodes).url()).execute("CHECK CLUSTER").fetchall()
    for node in nodes:
        node.kill()
    for node in nodes:
        assert not has_mark(node.data_dir), f"{node.data_dir} holds a value in clear"
        trial.ndb("check", node.data_dir, *keys[node])
    return f"{len(found)} transfers"
