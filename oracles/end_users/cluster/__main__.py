"""The faults, and the order of a run."""

import argparse
import os
import random
import signal
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from ..site import until
from . import __doc__ as about
from .checks import check_all, check_backup, check_change, check_writes
from .nodes import Cluster, connect, sql
from .rules import CHANGES, Rules
from .tools import Migrations, check_template

# The Raft log is truncated in segments of 8 MiB. After so many bytes an absent node needs a snapshot.
BEYOND_LOG_BYTES = 26 << 20
PAD_BYTES = 256 << 10


class Run:
    def __init__(self, cluster, options):
        self.cluster, self.is_short, self.draw, self.rules = (
            cluster,
            options.short,
            random.Random(options.seed),
            Rules(),
        )

    def start(self):
        """The first follower gets the changes from the log. The other two nodes get them in a snapshot."""
        cluster = self.cluster
        cluster.add()
        cluster.settle().close()
        self.rules.create(cluster.leader)
        self.migrations = Migrations(cluster)
        cluster.add()
        self.change(CHANGES)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda options: cluster.add(*options), [[], ["--no-vote"]]))
        voters = "SELECT count(*) FROM ndb_nodes WHERE role IN ('leader', 'follower')"
        assert cluster.steadily(until, lambda: sql(cluster.leader, voters) == [[3]])
        cluster.steadily(check_writes, cluster, self.rules, cluster.leader)

    def change(self, changes=None):
        mode = "on" if self.is_short else self.draw.choice(["on", "on", "stale"])
        for change in changes or self.draw.sample(CHANGES, 3):
            self.cluster.steadily(check_change, self.cluster, self.rules, change, mode)

    def check(self):
        self.cluster.steadily(check_all, self.cluster, self.rules, self.cluster.nodes, self.is_short)

    def kill_leader(self):
        """It is killed during migrations, and misses some changes."""
        cluster = self.cluster
        self.migrations.begin(self.draw)
        cluster.kill(lost := cluster.leader)
        cluster.steadily(self.migrations.finish, lost)
        self.check()
        if not self.is_short:
            self.change()
            cluster.start(lost)
            self.check()

    def transfer(self):
        self.change()
        self.migrations.begin(self.draw)
        old = self.cluster.leader
        self.cluster.transfer(self.draw.choice(self.cluster.followers()))
        self.cluster.steadily(self.migrations.finish, old)
        self.check()

    def write_ballast(self):
        with connect(self.cluster.leader, "nodedb") as connection:
            connection.execute("CREATE TABLE IF NOT EXISTS ballast AS SELECT ''::bytea AS pad")
            for _ in range(BEYOND_LOG_BYTES // PAD_BYTES):
                connection.execute("UPDATE ballast SET pad = %b", [os.urandom(PAD_BYTES)])

    def snapshot(self):
        """A follower misses a change of every definition, replaces its data by a snapshot, and then leads."""
        cluster = self.cluster
        cluster.kill(away := self.draw.choice(cluster.followers()))
        self.change(CHANGES)
        cluster.steadily(self.write_ballast)
        # The log is truncated every 2 s, up to the position that was saved before.
        time.sleep(6)
        cluster.start(away)
        cluster.same(until(lambda: "copying a snapshot" in away.output()), True, "a snapshot is sent")
        self.check()
        cluster.transfer(away)
        self.check()

    def kill_all(self):
        self.change()
        nodes = list(self.cluster.nodes)
        for node in nodes:
            self.cluster.kill(node)
        with ThreadPoolExecutor() as pool:
            list(pool.map(self.cluster.start, nodes))
        self.check()

    def template(self):
        self.cluster.steadily(check_template, self.cluster, self.rules, not self.is_short)

    def backup(self):
        check_backup(self.cluster, self.rules, self.is_short)

    def compare_nodes(self):
        differences = lambda: sql(self.cluster.leader, "CHECK CLUSTER")
        self.cluster.same(self.cluster.steadily(differences), [], "CHECK CLUSTER")

    def stages(self, faults):
        if self.is_short:
            return [self.start, self.kill_leader, self.template, self.backup]
        kinds = [self.kill_leader, self.snapshot, self.transfer, self.kill_all]
        chosen = (kinds + self.draw.choices(kinds, [5, 1, 2, 1], k=faults))[:faults]
        copies = [self.template, self.backup]
        return [self.start, self.check, *copies, *chosen, *copies, self.compare_nodes]


def main():
    parser = argparse.ArgumentParser(description=about, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--seed", type=int, default=int(time.time()), help="default: a new one")
    parser.add_argument("--faults", type=int, default=12)
    parser.add_argument(
        "--short", action="store_true", help="one kill of the leader, fewer checks and no schema plan, for CI"
    )
    options = parser.parse_args()
    # The servers go with this process.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    print(f"seed {options.seed}")
    with (
        tempfile.TemporaryDirectory(prefix="ndb-") as folder,
        Cluster(options.ndb, folder, [1] if options.short else [2, 1, 4]) as cluster,
    ):
        for stage in Run(cluster, options).stages(options.faults):
            started, before = time.monotonic(), len(cluster.results)
            stage()
            results = cluster.results[before:]
            print(f"{stage.__name__} took {time.monotonic() - started:.1f} s for {len(results)} checks", flush=True)
            if any(results):
                break
    failures = list(filter(None, cluster.results))
    print("".join(f"FAILED: {failure}\n" for failure in failures), end="")
    print(f"end_users: {len(cluster.results) - len(failures)} passed {len(failures)} failed")
    return bool(failures)


sys.exit(main())
