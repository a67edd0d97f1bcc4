"""Three nodes go to the newest cluster version under load, one at a time, and lose no commit.

They begin at version 3, as this binary with a cap, or as the binary of a release.
"""

import itertools
import struct
import threading
import time
from pathlib import Path

import psycopg

from testbed.server import Server

from .site import Site, connect, eventually, leader, ready, same, sql, until

CAP = {"NODEDB_TEST_CLUSTER_VERSION": "3"}
# Enough for a compressed Raft entry.
BODY = "repeat(md5(id::text), 400)"


class Load:
    """Writers that insert pairs of rows, each through one node, and note which commits were acknowledged."""

    def __init__(self, nodes):
        self.ids, self.acknowledged, self.errors, self.is_over = itertools.count(1), {}, [], threading.Event()
        self.threads = [threading.Thread(target=self.write, args=[node], daemon=True) for node in nodes]
        for thread in self.threads:
            thread.start()

    def write(self, node):
        while not self.is_over.wait(0.05):
            try:
                with connect(node.pg, sslmode="disable") as connection:
                    while not self.is_over.wait(0.03):
                        n = next(self.ids)
                        connection.execute(f"INSERT INTO t SELECT id, {BODY} FROM (VALUES ({n}), (-{n})) v (id)")
                        self.acknowledged[n] = time.monotonic()
            except psycopg.OperationalError:
                continue
            except psycopg.Error as error:
                self.errors.append(error)

    def advance(self, commits):
        wanted = len(self.acknowledged) + commits
        until("more commits", lambda: len(self.acknowledged) >= wanted)

    def stop(self):
        self.is_over.set()
        for thread in self.threads:
            thread.join()
        same(self.errors, [])


def new_records(node, newest=6):
    """The sizes of the records in a node's Raft log that need cluster version 4 to `newest`. See docs/format/raft.md."""
    sizes = []
    for segment in Path(node.data_dir, "raft").glob("log-*"):
        try:
            data, at = segment.read_bytes(), 0
        except FileNotFoundError:
            continue
        while data[at : at + 4] == b"NDBR":
            version, _, size = struct.unpack_from("<HHI", data, at + 8)
            sizes += [size] * (4 <= version + 2 <= newest)
            at += size
    return sizes


def check_nothing_is_erased(node):
    """An old node would take erased values and removed audit rows for damage."""
    eventually(node, "CREATE TABLE IF NOT EXISTS narrow AS SELECT 1 AS kept, 2 AS gone", [])
    eventually(node, "ALTER TABLE narrow DROP COLUMN IF EXISTS gone", [])
    for statement in "VACUUM FULL", "REMOVE AUDIT ROWS BEFORE 2":
        try:
            sql(node, statement)
        except psycopg.errors.ObjectNotInPrerequisiteState:
            continue
        raise AssertionError(f"{statement} has run at cluster version 3")
    eventually(node, "CHECK CLUSTER", [])


def check_commits(nodes: list[Server], load: Load) -> None:
    """Stops the load. Every node must have each acknowledged commit, whole."""
    load.stop()

    for node in nodes:
        rows = until("the rows", lambda: sql(node, f"SELECT id, body = {BODY} FROM t", options="-c follower_reads=on"))
        ids = {id_ for id_, is_right in rows if is_right}
        same((len(ids), set(load.acknowledged) - ids), (len(rows), set()))
        same({-id_ for id_ in ids}, ids)
    eventually(nodes[0], "CHECK CLUSTER", [])
    pause = max(b - a for a, b in itertools.pairwise(sorted(load.acknowledged.values())))
    print(f"  {len(load.acknowledged)} acknowledged commits are on all nodes; the longest pause was {pause:.1f} s")


def check_release(site: Site) -> None:
    """Upgrades a cluster of the binary `--old` from its highest cluster version, the leader last."""
    nodes = site.cluster(3, binary=site.old)
    eventually(nodes[0], "CREATE TABLE IF NOT EXISTS t (id INT PRIMARY KEY, body TEXT)", [])
    load, last = Load(nodes), leader(nodes)
    load.advance(100)
    print(f"  from cluster version {sql(last, 'SELECT min(active_version) FROM ndb_nodes')[0][0]}")
    for node in sorted(nodes, key=lambda node: node is last):
        same(node.stop(), 0)
        node.ndb = site.binary
        node.start()
        ready(*nodes)
        load.advance(100)
    eventually(last, "SELECT active_version FROM ndb_nodes", [(10,)] * 3)
    load.advance(100)
    check_commits(nodes, load)


def check(site):
    first, second, third = nodes = site.cluster(3, **CAP)
    eventually(first, "CREATE TABLE IF NOT EXISTS t (id INT PRIMARY KEY, body TEXT)", [])
    load, commits = Load(nodes), 150 if site.is_long else 15

    def start(node, is_new):
        node.environment = {} if is_new else CAP
        node.start()
        ready(*nodes)
        load.advance(commits)

    def restart(node, is_new):
        same(node.stop(), 0)
        start(node, is_new)

    def lead(node):
        transfer = ["cluster", "transfer", node.fields["node"], "--data-dir", node.data_dir]
        until("the transfer", lambda: site.run(*transfer).returncode == 0)
        load.advance(commits)

    load.advance(commits)
    restart(third, True)
    # A node can go back, also after it has led.
    lead(third)
    restart(third, False)
    restart(third, True)
    restart(second, True)
    lead(second)
    eventually(second, "GRANT pg_run_redis_scripts TO nodedb", [])
    uses = "GRANT pg_monitor TO nodedb", "CREATE USER u IN ROLE pg_monitor", "CREATE SCHEMA s AUTHORIZATION pg_monitor"
    for statement in (*uses, "ALTER ROLE nodedb BUDGET (sessions = 1)", "ROTATE CLUSTER KEYS"):
        try:
            sql(second, statement)
        except psycopg.errors.ObjectNotInPrerequisiteState:
            continue
        raise AssertionError(f"{statement} has run at cluster version 3")
    versions = "SELECT active_version, max_version FROM ndb_nodes ORDER BY id"
    eventually(second, versions, [(3, 3), (3, 10), (3, 10)])
    site.refused("needs cluster version 4", "serve", "--data-dir", "early", "--no-vote", *site.joining(second))
    check_nothing_is_erased(second)
    # An absent node holds the version back too.
    first.kill()
    if site.is_long:
        eventually(second, "SELECT problem FROM ndb_nodes WHERE id = 1", [("it does not answer",)])
    load.advance(commits)
    same([new_records(node) for node in nodes], [[], [], []])

    start(first, True)
    eventually(first, versions, [(10, 10)] * 3)
    eventually(first, uses[0], [])
    # Memberships and marks need the active version.
    until("compressed entries", lambda: all(max(new_records(node, 4), default=0) > 1000 for node in nodes))
    victim = leader(nodes)
    victim.kill()
    same(site.refused("version", "serve", "--data-dir", victim.data_dir, "--cluster-port", "0", **CAP).returncode, 4)
    start(victim, True)
    site.refused("cluster version 10 is active", "serve", "--data-dir", "late", *site.joining(first), **CAP)
    eventually(first, "SELECT key_generation FROM ndb_nodes", [(1,)] * 3)
    site.ndb("cluster", "rotate-keys", "--data-dir", first.data_dir)
    load.advance(commits)
    check_commits(nodes, load)
