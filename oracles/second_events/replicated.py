"""The scenarios of a cluster of three nodes. A second event hits one node, so a majority always has every row."""

import contextlib
import itertools
import os
import threading
import time

from testbed.server import ready_lines

from . import files
from .links import Links
from .rows import Rows, ask, create_schema
from .single import restore
from .trial import Finding, Refused, until, wrong_clock

# This only ends a hang.
PATIENCE_S = 120
OWN_ROWS = "-c follower_reads=on"


class Cluster:
    def __init__(self, trial, *options, links=None):
        self.trial, self.rows = trial, Rows(trial)
        self.nodes = [trial.server(name, *options, cores=trial.random.choice([1, 2])) for name in "abc"]
        token = trial.run("cluster", "init", "--data-dir", self.nodes[0].data_dir)[1].split()[0]
        for node in self.nodes:
            links.attach(node) if links else node.options.extend(["--cluster-port", "0"])
            own, first = node.options, self.nodes[0]
            node.options = own + (["--join", first.fields["peer"], "--join-token", token] if first.fields else [])
            node.start()
            node.options = own
        healthy = "SELECT count(*) FROM ndb_nodes WHERE role <> 'learner' AND problem IS NULL"
        self.repeat("three voters", lambda node: ask(node, healthy) == [(3,)])
        self.repeat("the schema", lambda node: create_schema(trial, node) or True)

    def launch(self, node):
        """Starts a node and does not wait. One that is refused has exited when `ready` looks next."""
        node.fields = {}
        node.launch(node.serve_command(), node.environment)

    def state(self, node):
        if node.has_exited():
            if node.process.returncode > 0 and node.fields is not None:
                node.fields = None
                self.trial.explains(f"node {os.path.basename(node.data_dir)}", node.output()[-2000:])
            return ""
        if not node.fields and (lines := ready_lines(node.output())):
            node.fields, node.pg = lines[0], lines[0]["pg"]
        return node.get("/readyz") if node.fields else ""

    def ready(self):
        """The nodes that say that they are ready, the leader first."""
        states = [(self.state(node), node) for node in self.nodes]
        states.sort(key=lambda own: own[0] != "ready: leader")
        return [node for state, node in states if state.startswith("ready")]

    def attempt(self, work, seconds):
        """Runs `work(node)` on a ready node until it returns something. Returns that, and the last error."""
        errors, turns = [None], itertools.count()

        def once():
            with contextlib.suppress(ZeroDivisionError):
                ready = self.ready()
                try:
                    return work(ready[next(turns) % len(ready)])
                except Refused as error:
                    errors.append(error)

        return until(once, seconds), errors[-1]

    def repeat(self, what, work):
        value, error = self.attempt(work, PATIENCE_S)
        if not value:
            raise Finding(f"waited in vain for {what}: {error}; {[self.state(node) for node in self.nodes]}")
        return value

    def write(self, count=None):
        self.repeat("writes", lambda node: self.rows.write(node, count) or True)

    def roles(self):
        """The leader, and then the other nodes."""
        leader = self.repeat("a leader", lambda node: self.state(node) == "ready: leader" and node)
        return sorted(self.nodes, key=lambda node: node is not leader)

    def work(self, node):
        """Writes, and returns the copies of a node's directory that were made meanwhile."""
        older = [f"{self.trial.folder}/older{number}" for number in range(2)]
        for folder in older:
            self.write()
            files.copy(node.data_dir, folder)
            if self.trial.chance():
                self.trial.note("CHECKPOINT")
                self.repeat("a checkpoint", lambda own: ask(own, "CHECKPOINT") or True)
        self.write()
        return older

    def check(self, damaged=None):
        """Every ready node has all rows. Only a node with damaged files may answer with an error."""

        def has_rows(node, options=""):
            try:
                if differences := self.rows.differences(node, options):
                    raise Finding(f"node {os.path.basename(node.data_dir)} is ready, with {differences}")
            except Refused as error:
                if not str(error).startswith("XX001") or not damaged or options and node is not damaged:
                    raise
                self.trial.explains("reading", error)
            return True

        self.repeat("the rows", has_rows)
        for node in self.ready():
            self.repeat("a node's own rows", lambda _: node not in self.ready() or has_rows(node, OWN_ROWS))  # noqa: B023


def after_a_kill(trial):
    """The third node may be away meanwhile. Then only the hit node and the leader have acknowledged the last rows."""
    cluster = Cluster(trial)
    first, hit, third = cluster.roles()
    if trial.chance(0.3):
        first, hit = hit, first
    if is_away := trial.chance():
        cluster.write()
        trial.note("the third node is away")
        third.kill()
    older = cluster.work(hit)
    for node in (first, hit, third) if is_away or trial.chance() else [hit]:
        node.kill()
    files.hit(trial, hit.data_dir, older, only="(?!lock|url)")
    return_together(cluster, first, hit, third)


def return_together(cluster, first, hit, third):
    """The hit node and the third get a chance to go on without the first."""
    for node in hit, third:
        if node.has_exited():
            cluster.launch(node)
    if first.has_exited():
        cluster.attempt(lambda node: cluster.rows.write(node, 2) or True, 8)
        cluster.trial.note("the first node returns")
        cluster.launch(first)
    # A node that has stopped or does not vote leaves two that have no majority without each other.
    cluster.write(3)
    until(lambda: hit.has_exited() or hit in cluster.ready(), 20)
    cluster.check(hit)


def older_directory(trial):
    cluster, trial.event = Cluster(trial), "older directory"
    first, hit, third = cluster.roles()
    cluster.write()
    # A snapshot of a volume sees one moment, as a kill does.
    hit.kill() if trial.chance() else hit.stop()
    files.copy(hit.data_dir, f"{trial.folder}/copy")
    cluster.launch(hit)
    cluster.repeat("the copied node", lambda _: len(cluster.ready()) == 3)
    cluster.write()
    third.kill()
    cluster.write()
    first.kill()
    hit.kill()
    files.copy(f"{trial.folder}/copy", hit.data_dir)
    return_together(cluster, first, hit, third)


def before_a_snapshot(trial):
    """A file of the running leader is hit while a follower is so far behind that it needs a snapshot."""
    cluster = Cluster(trial, "--raft-log", "1MB")
    cluster.write()
    *_, away = cluster.roles()
    away.stop()
    leader = cluster.roles()[0]
    older = cluster.work(leader)
    for _ in range(24):
        padding = f"INSERT INTO padding VALUES (1, '{os.urandom(200_000).hex()}') ON CONFLICT (id) DO UPDATE SET v = excluded.v"
        cluster.repeat("padding", lambda node: ask(node, padding) or True)  # noqa: B023
    cluster.repeat("a checkpoint", lambda node: ask(node, "VACUUM", "CHECKPOINT") or True)
    cluster.write(3)
    files.hit(trial, leader.data_dir, older, only="(?!lock|url|tls)")
    cluster.launch(away)
    cluster.repeat("the follower", lambda _: away in cluster.ready() and cluster.rows.write(away, 1) is None)
    cluster.check(leader)
    away.kill()
    is_whole, output = trial.run("check", away.data_dir)
    if not is_whole:
        raise Finding(f"the follower's files were whole before the snapshot: {output}")


def lost_majority(trial):
    """A node that was behind becomes a cluster of its own. The archive then has two histories."""
    archive, trial.event = f"{trial.folder}/archive", "a recovered node"
    cluster = Cluster(trial, "--archive", archive, "--archive-every", "1s")
    survivor = cluster.nodes[trial.in_turn(range(3))]
    cluster.write()
    cluster.repeat("its base", lambda _: trial.run("backups", f"{archive}/nodes/{survivor.fields['node']}")[0])
    cluster.check()
    survivor.kill()
    behind = cluster.rows.copy()
    cluster.write()
    lost, moment = cluster.rows.copy(), moment_of(cluster)
    cluster.write(2)
    cluster.repeat("a backup", lambda node: ask(node, f"BACKUP TO '{archive}'") or True)
    for node in cluster.nodes:
        node.kill()
    trial.run("cluster", "recover", "--accept-data-loss", "--data-dir", survivor.data_dir)
    cluster.rows = behind
    cluster.launch(survivor)
    cluster.write()
    cluster.repeat("a backup", lambda node: ask(node, f"BACKUP TO '{archive}'") or True)
    restore(trial, archive, lost, "--to", moment)
    restore(trial, archive, cluster.rows)


def moment_of(cluster):
    time.sleep(0.2)
    [(moment,)] = cluster.repeat("the time", lambda node: ask(node, "SELECT now()::text"))
    time.sleep(0.2)
    return moment


def leader_with_a_wrong_clock(trial):
    archive, offset_s = f"{trial.folder}/archive", trial.in_turn([7200, -7200])
    cluster, trial.event = Cluster(trial), f"a leader's clock that is off by {offset_s:+d} s"
    cluster.repeat("a backup", lambda node: ask(node, f"BACKUP TO '{archive}'") or True)
    _, wrong, _ = cluster.roles()
    for wrong.environment in wrong_clock(offset_s), None:
        wrong.kill()
        cluster.launch(wrong)
        if wrong.environment and until(lambda: wrong in cluster.ready(), 20):
            trial.run("cluster", "transfer", wrong.fields["node"], "--data-dir", wrong.data_dir)
        cluster.write()
    rows, moment = cluster.rows.copy(), moment_of(cluster)
    cluster.write()
    cluster.repeat("a backup", lambda node: ask(node, f"BACKUP TO '{archive}'") or True)
    cluster.check()
    restore(trial, archive, rows, "--to", moment)


def bad_link(trial):
    """Writes go on through the two nodes whose link is good."""
    links = Links(trial)
    cluster = Cluster(trial, links=links)
    kind, side, role = trial.in_turn(itertools.product(["large", "slow"], ["sends", "gets", "both"], [0, 0, 1]))
    trial.event = f"{kind} packets that a {['leader', 'follower'][role]} {side.replace('both', 'sends and gets')}"
    cluster.write()
    nodes = cluster.roles()
    links.fault = nodes[role], kind, side

    def write_large():
        with contextlib.suppress(Refused):
            ask(nodes[0], f"INSERT INTO padding VALUES (1, '{os.urandom(100_000).hex()}')")

    threading.Thread(target=write_large, daemon=True).start()
    time.sleep(1)
    # A write that hangs cannot be interrupted, so another thread waits for it.
    done = []

    def write_all():
        with contextlib.suppress(Finding):
            cluster.repeat("writes", lambda node: node is not nodes[role] and cluster.rows.write(node, 8) is None)
            done.append(True)

    threading.Thread(target=write_all, daemon=True).start()
    if not until(lambda: done, PATIENCE_S / 2):
        raise Finding(f"two nodes have good links, and no writes: {[node.get('/readyz') for node in nodes]}")
    links.fault = None
    cluster.repeat("all nodes", lambda _: len(cluster.ready()) == 3)
    cluster.check()
