"""Splits of real clusters under load, with a kill or a partition at each step. Run it from `oracles/`.

    python -m groups.splits --ndb PATH [--splits 30] [--large 5] [--only FAULT ...]
    python -m groups.splits --ndb PATH --splits 0 --megabytes 2000

Clients write to both databases through both sides at once, so a second owner would lose acknowledged commits. Afterwards each
database must have every acknowledged transaction whole, each trigger's effect once, and all rows in its stream and its slot.
With `--megabytes`, an even split without faults must shrink each side, and leave no value of the other in any file.
Partitions need root, and are left out without it. The last line says "splits: N passed N failed".
"""

import argparse
import contextlib
import itertools
import json
import os
import random
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import traceback

import psycopg

from cluster.nodes import ALARMS, PASSWORD, Cluster, Stuck

DATABASES = ["kept", "moved"]
# The steps of the source, of a replica that founds the new group, and of both.
STEPS = "planned reserved marked cut logged stopped founding ready done told adopted deleting discarded".split()
FAULTS = [f"kill:{step}" for step in STEPS]
FAULTS += [f"partition:{step}" for step in ("planned", "marked", "cut", "done", "adopted", "deleting")]
FAULTS += ["all:cut", "all:done", "all:discarded"]
KILLED_STATUS = 137
TIMEOUT_S = 20
PATIENCE_S = 300

DEFINITIONS = [
    "CREATE TABLE ledger (id SERIAL PRIMARY KEY, n BIGINT)",
    "CREATE TABLE effects (id INT)",
    "CREATE CHANGE STREAM changes ON ledger",
    """CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$
       BEGIN INSERT INTO effects VALUES (NEW.id); RETURN NULL; END $$""",
    "CREATE TRIGGER later AFTER INSERT ON ledger FOR EACH ROW ASYNC EXECUTE FUNCTION note()",
]


def connect(node, database):
    host, port = node.address("pg")
    return psycopg.connect(
        host=host, port=port, user="nodedb", password=PASSWORD, dbname=database, autocommit=True,
        sslmode="require" if node.is_remote else "disable", gssencmode="disable", connect_timeout=10,
    )  # fmt: skip


class Writer(threading.Thread):
    """Commits pairs of rows in one database through the nodes of one side, and keeps its session as long as it can."""

    numbers = itertools.count(1)

    def __init__(self, nodes, database):
        super().__init__(daemon=True)
        self.nodes, self.database, self.acknowledged, self.is_on = nodes, database, {}, True
        self.start()

    def run(self):
        while self.is_on:
            with (
                contextlib.suppress(psycopg.Error, OSError),
                connect(random.choice(self.nodes), self.database) as session,
            ):
                while self.is_on:
                    n = next(self.numbers)
                    session.execute("INSERT INTO ledger (n) VALUES (%s), (%s)", (n, n))
                    self.acknowledged[n] = time.monotonic()
                    time.sleep(0.1)
            time.sleep(0.3)


class Trial:
    """One split of a new cluster, with `size` nodes on each side."""

    def __init__(self, cluster, size):
        self.cluster, self.source, self.replicas = cluster, cluster.nodes[:size], cluster.nodes[size : 2 * size]
        self.nodes, self.writers, self.command = self.source + self.replicas, [], None
        self.logs_from = {node: os.path.getsize(node.log) for node in self.nodes}
        self.kills = 0

    def start(self, planted=None):
        """The nodes exit at the step `planted`, until they are started again."""
        first, *others = self.nodes
        shutil.rmtree(first.data_dir, ignore_errors=True)
        first.join, self.cluster.token = [], first.admin("init", "--shards", 4).stdout.split()[0]
        os.environ["NODEDB_TEST_FAULT"] = f"split_{planted}"
        try:
            first.start()
            self.cluster.leader()
            for node in others:
                node.wipe(first)
                node.join += ["--no-vote"] * (node in self.replicas)
                node.start()
        finally:
            del os.environ["NODEDB_TEST_FAULT"]
        self.cluster.settle(PATIENCE_S)
        for database in DATABASES:
            self.sql(self.source, "nodedb", f"CREATE DATABASE {database}")

    def tend(self):
        """Restarts the nodes that have exited at a planted step. A replica may also stop and ask to be erased."""
        for node in self.nodes:
            if node.has_exited():
                status, output = node.process.returncode, node.output()
                node.kill()
                if status == KILLED_STATUS:
                    self.kills += 1
                    node.start()
                else:
                    assert node in self.replicas and "again" in output, f"{node} has exited:\n{output[-800:]}"

    def wait(self, what, condition, pause_s=0.2):
        deadline = time.monotonic() + PATIENCE_S
        while not (value := condition()):
            self.tend()
            if time.monotonic() > deadline:
                raise Stuck(f"waited {PATIENCE_S} s for {what}")
            time.sleep(pause_s)
        return value

    def sql(self, nodes, database, statement):
        """Runs a statement through any of these nodes, again if the connection fails. Returns its rows."""

        def attempt():
            with (
                contextlib.suppress(psycopg.OperationalError, OSError),
                connect(random.choice(nodes), database) as session,
            ):
                cursor = session.execute(statement)
                return [cursor.fetchall() if cursor.description else []]

        return self.wait(statement[:60], attempt)[0]

    def load(self):
        self.writers = [Writer(side, database) for side in (self.source, self.replicas) for database in DATABASES]
        self.wait_for_commits()

    def acknowledged(self, database):
        return {n: at for own in self.writers if own.database == database for n, at in list(own.acknowledged.items())}

    def wait_for_commits(self):
        before = {database: len(self.acknowledged(database)) for database in DATABASES}
        self.wait("commits", lambda: all(len(self.acknowledged(own)) >= had + 10 for own, had in before.items()))

    def end_load(self):
        self.wait_for_commits()
        for writer in self.writers:
            writer.is_on = False
        self.wait("the clients", lambda: not any(writer.is_alive() for writer in self.writers))

    def begin(self, timeout_s=TIMEOUT_S):
        first, numbers = self.source[0], ",".join(str(node.number) for node in self.replicas)
        words = f"cluster split --nodes {numbers} --databases moved --timeout {timeout_s} --data-dir {first.data_dir}"
        command = [*first.machines.enter(first.slot), first.cluster.ndb, *words.split()]
        self.command = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def logged(self):
        return "".join(node.output(since) for node, since in self.logs_from.items())

    def wait_for_step(self, step):
        pattern = re.compile(rf'step="?({step}|cancelled)\b')
        self.wait(f"the step {step}", lambda: pattern.search(self.logged()), 0.01)

    def stage(self, nodes, database, group):
        rows = self.sql(nodes, database, f"SELECT split FROM ndb_groups WHERE id = {group}")
        return rows[0][0] if rows else None

    def outcome(self):
        """Waits until the split is over. Returns the nodes that have each database."""

        def is_over():
            stage = self.stage(self.source, "nodedb", 0)
            assert stage or self.command.poll() is None, f"the split has not begun: {self.command.stdout.read()}"
            return stage in ("finished", "cancelled") and stage

        is_done = self.wait("the end of the split", is_over) == "finished"
        if is_done:
            self.wait("the new group", lambda: self.stage(self.replicas, "moved", 1) == "finished")
        else:
            self.wait("the replicas to stop", lambda: not any(node.process for node in self.replicas))
        self.wait("the command", lambda: self.command.poll() is not None)
        assert (self.command.returncode == 0) == is_done, self.command.stdout.read()
        members = self.sql(self.source, "nodedb", "SELECT count(*) FROM ndb_nodes")
        assert members == [(len(self.source),)], f"the source has {members} nodes"
        return {"kept": self.source, "moved": self.replicas if is_done else self.source}

    def pause_s(self):
        """The longest time without a commit in the database that moves."""
        return max(b - a for a, b in itertools.pairwise(sorted(self.acknowledged("moved").values())))

    def close(self):
        for writer in self.writers:
            writer.is_on = False
        if self.command:
            self.command.kill()
            self.command.wait()
        self.cluster.machines.reconnect()
        for node in self.nodes:
            node.kill()


def slot_ids(trial, nodes, database, function):
    query = f"SELECT data FROM pg_logical_slot_{function}_changes('of_{database}', NULL, NULL, 'format-version', '2')"
    changes = (json.loads(data) for (data,) in trial.sql(nodes, database, query))
    return {own["columns"][0]["value"] for own in changes if own.get("table") == "ledger"}


def check_rows(trial, nodes, database, read_before):
    def column(query):
        return [value for (value,) in trial.sql(nodes, database, query)]

    numbers, ids = column("SELECT n FROM ledger ORDER BY n"), column("SELECT id FROM ledger ORDER BY id")
    assert numbers[::2] == numbers[1::2], f"a transaction in {database} is not whole"
    lost = set(trial.acknowledged(database)) - set(numbers)
    assert not lost, f"{database} has lost the commits {sorted(lost)}"
    trial.sql(nodes, database, "WAIT FOR CONSUMER ledger.later")
    assert column("SELECT id FROM effects ORDER BY id") == ids, f"the effects in {database} differ"
    assert sorted(column("SELECT (after ->> 'id')::int FROM STREAM changes")) == ids, (
        f"the stream of {database} differs"
    )
    assert sorted(read_before | slot_ids(trial, nodes, database, "peek")) == ids, f"the slot of {database} differs"
    assert not trial.sql(nodes, database, "CHECK CLUSTER"), f"the nodes of {database} differ"


def under_fault(trial, fault):
    kind, step = fault.split(":")
    trial.start(step if kind == "kill" else None)
    for database in DATABASES:
        for statement in [*DEFINITIONS, f"SELECT pg_create_logical_replication_slot('of_{database}', 'wal2json')"]:
            trial.sql(trial.source, database, statement)
    trial.load()
    read = {database: slot_ids(trial, trial.source, database, "get") for database in DATABASES}
    trial.begin()
    if kind == "partition":
        trial.wait_for_step(step)
        for one, other in itertools.product(trial.source, trial.replicas):
            trial.cluster.machines.cut(one.slot, other.slot)
            trial.cluster.machines.cut(other.slot, one.slot)
        # It ends at about the time at which the source gives up.
        end = time.monotonic() + random.uniform(0.7, 1.4) * TIMEOUT_S
        trial.wait("the end of the partition", lambda: time.monotonic() > end)
        trial.cluster.machines.reconnect()
    elif kind == "all":
        trial.wait_for_step(step)
        for node in trial.nodes:
            node.kill()
        for node in trial.nodes:
            node.start()
    owners = trial.outcome()
    trial.end_load()
    for database, nodes in owners.items():
        check_rows(trial, nodes, database, read[database])
    is_done = owners["moved"] is trial.replicas
    assert trial.kills or kind != "kill" or not is_done, "no node has reached the step"
    return f"{'done' if is_done else 'cancelled'}, {trial.kills} exits, longest pause {trial.pause_s():.1f} s"


def stored_bytes(node):
    """The blocks that the tables and indexes of a node take."""
    return sum(entry.stat().st_blocks * 512 for entry in os.scandir(f"{node.data_dir}/store"))


def has_mark(node, mark):
    return subprocess.run(["grep", "-rqsF", mark, node.data_dir]).returncode == 0


def even_split(trial, megabytes):
    trial.start()
    marks = {database: secrets.token_urlsafe(24).strip("-") for database in DATABASES}
    # Each row has a kilobyte that does not compress well. The databases take turns, so they share their segments.
    body = " || ".join(f"encode(sha512((n * 12 + {part})::text::bytea), 'base64')" for part in range(12))
    for database in DATABASES:
        trial.sql(trial.source, database, DEFINITIONS[0])
        trial.sql(trial.source, database, "CREATE TABLE bulk (id BIGINT PRIMARY KEY, body TEXT)")
        trial.sql(trial.source, database, f"INSERT INTO bulk VALUES (-1, '{marks[database]}')")
    for first, database in itertools.product(range(0, megabytes * 500, 1000), DATABASES):
        rows = f"SELECT n, {body} FROM generate_series({first}::bigint, {first + 999}) n"
        trial.sql(trial.source, database, f"INSERT INTO bulk {rows} ON CONFLICT DO NOTHING")
    trial.sql(trial.source, "nodedb", "CHECKPOINT")
    trial.cluster.settle(PATIENCE_S)
    before = stored_bytes(trial.source[0])
    trial.load()
    trial.begin(PATIENCE_S)
    owners = trial.outcome()
    assert owners["moved"] is trial.replicas, "the split was cancelled"
    trial.end_load()
    for database, other in itertools.permutations(DATABASES):
        for node in owners[database]:
            trial.wait(f"{node} to shrink", lambda node=node: stored_bytes(node) <= 0.6 * before, 1)
            trial.wait(f"{node} to erase {other}", lambda node=node, other=other: not has_mark(node, marks[other]), 1)
        assert trial.sql(owners[database], database, "SELECT body FROM bulk WHERE id = -1") == [(marks[database],)]
    shares = " and ".join(f"{stored_bytes(nodes[0]) / before:.2f}" for nodes in owners.values())
    return f"{before >> 20} MiB became {shares} of that, longest pause {trial.pause_s():.1f} s"


def main():
    parser = argparse.ArgumentParser(
        "splits", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--splits", type=int, default=30, help="the splits with a fault")
    parser.add_argument("--large", type=int, default=5, help="how many of them have three voters on each side")
    parser.add_argument("--megabytes", type=int, default=0, help="the size of an even split without faults")
    parser.add_argument("--only", nargs="+", choices=FAULTS, metavar="FAULT", help=", ".join(FAULTS))
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    options = parser.parse_args()
    random.seed(options.seed)
    folder = tempfile.mkdtemp(prefix="ndb-splits-")
    cluster = Cluster(options.ndb, folder, 6, lambda: ["--cores", "2", "--disk-reserve", "0"], False)
    faults = options.only or random.sample(FAULTS, len(FAULTS))
    if "network" not in cluster.machines.features:
        print("left out: partitions, which need network namespaces")
        faults = [fault for fault in faults if not fault.startswith("partition")]
    faults = itertools.islice(itertools.cycle(faults), options.splits)
    runs = [(under_fault, 3 if at < options.large else 1, fault) for at, fault in enumerate(faults)]
    runs += [(even_split, 1, options.megabytes)] * (options.megabytes > 0)
    failed = 0
    try:
        for run, size, argument in runs:
            trial, began = Trial(cluster, size), time.monotonic()
            try:
                result = run(trial, argument)
                assert not (alarm := ALARMS.search(trial.logged())), f"a node has logged {alarm[0]}"
            except (AssertionError, Stuck, psycopg.Error):
                failed, result = failed + 1, f"FAILED, see {folder}\n{traceback.format_exc()}"
            finally:
                trial.close()
            print(f"{size}+{size} nodes, {argument} ({time.monotonic() - began:.0f} s): {result}", flush=True)
    finally:
        cluster.close()
    if not failed:
        shutil.rmtree(folder, ignore_errors=True)
    print(f"splits: {len(runs) - failed} passed {failed} failed (seed {options.seed})")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
