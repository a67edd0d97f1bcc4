"""The processes of a cluster. Only the main thread starts and stops them."""

import contextlib
import os
import re
import shutil
import subprocess
import time

import psycopg

from testbed.server import Server, ready_lines, split_address

from .machines import PEER_PORT, Machines, write

PASSWORD = "a password for tests"
# Limits for a debug build on a busy machine. `measures.py` measures the real times.
PATIENCE_S = 60
ALARMS = re.compile(r"panicked|XX000|XX001")


class Stuck(Exception):
    """The cluster did not do in time what it must, and the run cannot go on."""


class Member(Server):
    """One machine's server. Its name stays; its `number` in the cluster changes when it is wiped."""

    def __init__(self, cluster, slot, settings):
        super().__init__(cluster.ndb, f"{cluster.machines.disk(slot)}/data", is_started=False)
        self.cluster, self.machines, self.slot, self.settings = cluster, cluster.machines, slot, settings
        self.name = "abcdefg"[slot]
        self.log = f"{cluster.folder}/{self.name}.log"
        self.host = self.machines.assign(slot, 2)
        self.is_remote = "network" in self.machines.features
        self.number, self.join = None, []
        self.has_fake_clock, self.log_checked = False, 0
        write(self.log, "")

    def __repr__(self):
        return self.name

    def start(self, has_fake_clock=False):
        """Does not wait until it is ready."""
        command = [*self.machines.enter(self.slot), "setpriv", "--pdeathsig", "KILL"]
        command += self.machines.fake_clock(self.slot) if has_fake_clock else []
        self.options = ["--listen", self.host, *self.join, *self.settings(), "--resp-port", "0"]
        self.options += ["--cluster-port", str(PEER_PORT if self.is_remote else 0)]
        self.options += ["--superuser-password-file", f"{self.cluster.folder}/password"] if self.is_remote else []
        self.fields, self.has_fake_clock = {}, has_fake_clock
        self.launch([*command, *self.serve_command()], {"RUST_BACKTRACE": "1"})

    def address(self, protocol):
        """Fails with ConnectionError unless it has printed that it is ready."""
        # Clients call this in their threads, while the main thread may kill the node and clear its fields.
        fields = self.fields
        if not fields:
            lines = self.process and ready_lines(self.output())
            if not lines:
                raise ConnectionError(f"{self} is not ready")
            fields = lines[0]
            self.fields, self.number = fields, int(fields["node"])
        return split_address(fields[protocol])

    def signal(self, number):
        self.process.send_signal(number)

    def kill(self):
        if self.process:
            super().kill()
            # libfaketime removes these only at a normal exit.
            for name in ("faketime_shm_", "sem.faketime_sem_") if self.has_fake_clock else ():
                with contextlib.suppress(FileNotFoundError):
                    os.remove(f"/dev/shm/{name}{self.pid}")
        self.process, self.fields = None, {}

    def stop(self):
        try:
            if status := super().stop(PATIENCE_S):
                self.cluster.problem(f"{self} ended with status {status} after SIGTERM:\n{self.output()[-600:]}")
        except SystemExit as reason:
            self.cluster.problem(str(reason))
        self.kill()

    def wipe(self, peer):
        """Empties its directory. The next start joins through `peer`."""
        shutil.rmtree(self.data_dir, ignore_errors=True)
        self.join = ["--join", "{}:{}".format(*peer.address("peer")), "--join-token", self.cluster.token]

    def connect(self, options="", timeout_s=10):
        host, port = self.address("pg")
        return psycopg.connect(
            host=host, port=port, user="nodedb", password=PASSWORD, dbname="nodedb", autocommit=True, options=options,
            sslmode="require" if self.is_remote else "disable", gssencmode="disable", connect_timeout=timeout_s,
        )  # fmt: skip

    def admin(self, *words):
        """Runs `ndb cluster ...` on its machine."""
        command = [
            *self.machines.enter(self.slot),
            self.cluster.ndb,
            "cluster",
            *map(str, words),
            "--data-dir",
            self.data_dir,
        ]
        return subprocess.run(command, capture_output=True, text=True, timeout=2 * PATIENCE_S)


class Cluster:
    """The nodes, and the problems that were found. `settings()` gives more arguments for each start of a node."""

    def __init__(self, ndb, folder, count, settings, is_plain):
        self.folder, self.problems, self.is_verbose = folder, [], False
        # A build may replace the file during the run.
        self.ndb = f"{folder}/ndb"
        shutil.copy(ndb, self.ndb)
        write(f"{folder}/password", PASSWORD)
        self.machines = Machines(folder, count, is_plain)
        self.nodes = [Member(self, slot, settings) for slot in range(count)]

    def start(self, count=None):
        first, *others = self.nodes[:count]
        self.token = first.admin("init").stdout.split()[0]
        first.start()
        self.leader()
        for node in others:
            node.wipe(first)
            node.start()
        self.settle()

    def close(self):
        """The logs stay. The data stays if there was a problem."""
        self.machines.thaw()
        for node in self.nodes:
            node.kill()
        for node in self.nodes:
            if self.problems and "mounts" in self.machines.features:
                subprocess.run(
                    ["cp", "-a", "--sparse=always", node.data_dir, f"{self.folder}/{node}"], capture_output=True
                )
        self.machines.close()
        os.remove(self.ndb)

    def note(self, text):
        """Adds a line to `faults.log`, with the time as the servers write it."""
        now = time.time()
        line = f"{time.strftime('%Y-%m-%d %H:%M:%S', time.gmtime(now))}.{int(now % 1 * 1000):03} {text}"
        with open(f"{self.folder}/faults.log", "a") as log:
            print(line, file=log)
        if self.is_verbose:
            print(line.splitlines()[0], flush=True)

    def problem(self, text):
        self.problems.append(text)
        self.note(f"PROBLEM {text}")

    def running(self):
        return [node for node in self.nodes if node.process]

    def others(self, *nodes):
        return [node for node in self.nodes if node not in nodes]

    def watch(self):
        """Reports nodes that have exited unasked, and alarming lines of the logs."""
        for node in self.nodes:
            if node.has_exited():
                self.problem(f"{node} has exited with status {node.process.returncode}:\n{node.output()[-600:]}")
                node.kill()
            since, node.log_checked = node.log_checked, os.path.getsize(node.log)
            text = node.output(since)
            if found := ALARMS.search(text):
                line = text.rfind("\n", 0, found.start()) + 1
                self.problem(f"{node} has logged: {text[line : line + 500]}")

    def wait(self, what, condition, pause_s=0.1, patience_s=PATIENCE_S):
        """Returns the first true value of `condition()`."""
        deadline = time.monotonic() + patience_s
        while not (value := condition()):
            self.watch()
            if time.monotonic() > deadline:
                states = "; ".join(f"{node}: {node.get('/readyz') or 'no answer'}" for node in self.nodes)
                views = "".join(
                    f"\nseen by {n}:\n{n.admin('status').stdout}" for n in self.running() if n.get("/readyz")
                )
                raise Stuck(f"waited {patience_s} s for {what} ({states}){views}")
            time.sleep(pause_s)
        return value

    def leader(self):
        return self.wait(
            "a leader", lambda: next((n for n in self.running() if n.get("/readyz") == "ready: leader"), None)
        )

    def settle(self, patience_s=PATIENCE_S):
        """Waits until all running nodes vote, are healthy and have caught up."""

        def is_settled():
            states = {node: node.get("/readyz") for node in self.running()}
            leaders = [node for node, state in states.items() if state == "ready: leader"]
            if len(leaders) != 1 or not all(state.startswith("ready") for state in states.values()):
                return False
            healthy = "SELECT id FROM ndb_nodes WHERE role <> 'learner' AND problem IS NULL AND lag_entries < 50"
            try:
                with leaders[0].connect() as connection:
                    return {id_ for (id_,) in connection.execute(healthy)} >= {node.number for node in states}
            except (psycopg.OperationalError, ConnectionError):
                return False

        self.wait("all nodes to be healthy", is_settled, 0.25, patience_s)

    def retry(self, what, work):
        """Runs `work(connection)` on the leader, again if an election interrupts it."""
        for _ in range(8):
            try:
                with self.leader().connect() as connection:
                    return work(connection)
            except (psycopg.OperationalError, OSError) as error:
                self.note(f"{what} is repeated after: {error}")
                last = error
                time.sleep(1)
        raise Stuck(f"{what} fails on a healthy cluster: {last}")
