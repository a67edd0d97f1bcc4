"""The faults. Each begins on a healthy cluster while clients work, and undoes what it has done.

While a majority is healthy and connected, a write must be acknowledged: `progress` waits for that.
"""

import contextlib
import glob
import os
import signal
import threading
import time

import psycopg

from .machines import stopped_thread
from .nodes import PATIENCE_S, Stuck

LEASE_S = 1.0
YEAR_S = 365 * 86400
# The Raft log is truncated in segments of 8 MiB. After so many bytes an absent node needs a snapshot.
BEYOND_LOG_BYTES = 26 << 20
PAD_BYTES = 256 << 10

# name: (weight, what it needs of the machines)
FAULTS = {}


def fault(weight, needs=None):
    def register(method):
        FAULTS[method.__name__] = (weight, needs)
        return method

    return register


class Faults:
    def __init__(self, cluster, clients, register, rng):
        self.clients = clients
        self.cluster, self.machines, self.register, self.rng = cluster, cluster.machines, register, rng
        self.note = lambda text: cluster.note(f"  {text}")

    def run(self, name, turn):
        """`turn` says how often this fault has run before."""
        self.turn = turn
        # The roles depend on the timing, so a seed repeats the faults but not the nodes that they hit.
        self.leader = self.cluster.leader()
        self.followers = self.cluster.others(self.leader)
        self.rng.shuffle(self.followers)
        self.follower = self.followers[0]
        self.any = self.in_turn(self.leader, self.leader, self.follower)
        if self.rng.random() < 0.6:
            self.clients.hurry()
            self.sleep(0, 0.5)
        self.cluster.note(f"{name} (the leader is {self.leader})")
        getattr(self, name)()
        self.cluster.watch()
        for node in self.cluster.nodes:
            if not node.process:
                self.note(f"start {node}")
                node.start()
        self.progress()
        # Often the next fault meets a node that is still catching up. It must vote, so it must be ready.
        if self.rng.random() < 0.6:
            self.cluster.settle()
        self.cluster.wait(
            "all nodes to be ready",
            lambda: all(n.get("/readyz").startswith("ready") for n in self.cluster.running()),
            0.25,
        )
        self.sleep(0.2, 1.2)

    def in_turn(self, *variants):
        """Short runs meet the variants that are named first."""
        return variants[self.turn % len(variants)]

    def sleep(self, least_s, most_s):
        time.sleep(self.rng.uniform(least_s, most_s))

    def progress(self):
        since = time.monotonic()
        self.cluster.wait("a write to be acknowledged", lambda: self.register.written_at > since, 0.02)
        self.note(f"a write after {time.monotonic() - since:.1f} s")

    def kill(self, *nodes):
        self.cluster.watch()
        self.note(f"kill -9 {list(nodes)}")
        for node in self.cluster.running():
            if node in nodes:
                node.signal(signal.SIGKILL)
        for node in nodes:
            node.kill()

    def ballast(self, bytes_, node):
        """Writes log without making the tables larger. Returns false at an error."""
        upsert = "INSERT INTO ballast VALUES (%s, %b) ON CONFLICT (id) DO UPDATE SET pad = excluded.pad"
        try:
            with node.connect() as connection:
                for n in range(bytes_ // PAD_BYTES):
                    connection.execute(upsert, (n % 8, os.urandom(PAD_BYTES)))
        except (psycopg.Error, ConnectionError) as error:
            self.note(f"writing ballast: {str(error).splitlines()[0]}")
            if isinstance(error, psycopg.Error):
                self.clients.judge("ballast", error)
            return False
        return True

    def admin(self, node, *words):
        result = node.admin(*words)
        self.note(f"ndb cluster {' '.join(map(str, words))} on {node}: {(result.stdout + result.stderr).strip()}")
        return result

    # ---- processes ----------------------------------------------------------------------------

    @fault(4)
    def kill_leader(self):
        # With five nodes a follower goes too.
        self.kill(self.leader, *self.followers[: len(self.followers) // 2 - 1])
        if self.rng.random() < 0.7:
            self.progress()

    @fault(2)
    def kill_follower(self):
        self.kill(self.follower)
        self.progress()
        self.sleep(0, 2)

    @fault(2)
    def kill_all(self):
        self.kill(*self.cluster.nodes)
        if self.rng.random() < 0.5:
            # The followers alone must have every commit.
            for node in self.followers:
                node.start()
            self.progress()

    @fault(2)
    def kill_successor(self):
        """The next leader is killed at about the time of its promotion."""
        marks = {node: os.path.getsize(node.log) for node in self.followers}
        self.kill(self.leader)
        promoted = lambda: next((node for node, mark in marks.items() if "this node leads" in node.output(mark)), None)
        self.kill(self.cluster.wait("a new leader", promoted, 0.005))

    @fault(2)
    def terminate(self):
        self.note(f"SIGTERM {self.any}")
        self.any.stop()
        self.progress()

    @fault(3)
    def pause_leader(self):
        """Reads reach the stopped leader after its successor has acknowledged a write."""
        send_reads = self.register.prepare_reads(self.leader)
        with self.paused(self.leader):
            self.progress()
            send_reads()
            time.sleep(0.1)

    @fault(2)
    def pause_briefly(self):
        with self.paused(*self.rng.choice([[self.leader], [self.follower], self.followers])):
            self.sleep(0.7 * LEASE_S, 2 * LEASE_S)

    @fault(1)
    def late_write(self):
        """A write is proposed after the lease has run out. Then the followers answer again, perhaps in the same term."""
        # A large write is proposed at once, also while another is in flight.
        upsert = """INSERT INTO ballast SELECT 8, %b FROM (SELECT pg_sleep(%s)) AS late
                    ON CONFLICT (id) DO UPDATE SET pad = excluded.pad"""

        def write():
            with self.leader.connect() as connection:
                is_sent.set()
                connection.execute(upsert, (os.urandom(PAD_BYTES), 1.2 * LEASE_S))

        is_sent = threading.Event()
        self.clients.spawn("late write", lambda: self.clients.attempt("late write", write))
        is_sent.wait(5)
        with self.paused(*self.followers):
            time.sleep(1.45 * LEASE_S)

    @fault(1, "network")
    def stalled_core(self):
        """A core of the leader stops, so it logs no outcomes of decided transactions. Then all nodes start again."""

        def repeat(sql):
            with self.leader.connect() as connection:
                while not is_killed.is_set():
                    connection.execute(sql)

        is_killed = threading.Event()
        # The first is a transaction of all cores. The second is logged by core 0, which decides these.
        for sql in ["UPDATE spread SET n = n + 1", "SELECT setval('turns', 1 + (random() * 1e9)::int)"]:
            self.clients.spawn(
                "stalled core", lambda sql=sql: self.clients.attempt("stalled core", lambda: repeat(sql))
            )
        self.sleep(0.5, 1)
        with stopped_thread(self.leader.pid, "ndb-core-1"):
            self.sleep(0.3, 0.6)
            is_killed.set()
            self.leader.signal(signal.SIGKILL)
        self.kill(self.leader)
        # Without an election they save their place in the Raft log, and make a checkpoint when they stop.
        with self.partition(self.followers[:1], self.followers[1:]):
            time.sleep(3.5)
            for node in self.followers:
                node.stop()
        for node in self.followers:
            node.start()
        self.progress()

    @fault(1, "network")
    def hung_core(self):
        """A core of the leader stops for good, while its heartbeats go on."""
        self.cluster.settle()
        leader = self.cluster.leader()
        others = self.cluster.others(leader)
        with stopped_thread(leader.pid, "ndb-core-0"):
            try:
                self.cluster.wait("another leader", lambda: any(n.get("/readyz") == "ready: leader" for n in others))
            except Stuck as error:
                self.cluster.problem(str(error))
            leader.signal(signal.SIGKILL)
        leader.kill()

    @contextlib.contextmanager
    def paused(self, *nodes):
        self.note(f"SIGSTOP {list(nodes)}")
        for node in nodes:
            node.signal(signal.SIGSTOP)
        yield
        self.note("SIGCONT")
        for node in self.cluster.running():
            node.signal(signal.SIGCONT)

    # ---- members ------------------------------------------------------------------------------

    @fault(2)
    def transfer(self):
        self.admin(self.rng.choice(self.cluster.nodes), "transfer", self.follower.number)

    @fault(1)
    def new_address(self):
        self.kill(self.any)
        self.any.host = self.machines.assign(self.any.slot, self.rng.randrange(3, 250))
        self.note(f"{self.any} moves to {self.any.host}")
        self.any.start()
        self.cluster.settle()

    @fault(1)
    def rotate_keys(self):
        """Nodes are killed while the keys are replaced. The next rotation gives the token."""
        self.cluster.settle()
        marks = {node: os.path.getsize(node.log) for node in self.cluster.nodes}
        asking = threading.Thread(target=self.admin, args=[self.follower, "rotate-keys"])
        asking.start()
        has_begun = lambda: any("new keys" in node.output(mark) for node, mark in marks.items())
        self.cluster.wait("the rotation to begin", lambda: has_begun() or not asking.is_alive(), 0.005)
        self.sleep(0, self.rng.choice([0, 1]))
        victims = self.in_turn(self.cluster.nodes, [self.leader], [self.follower])
        self.kill(*victims)
        for node in victims:
            node.start()
        asking.join()
        self.cluster.settle()
        self.cluster.token = self.cluster.wait(
            "new keys", lambda: self.admin(self.any, "rotate-keys").stdout.strip(), 1
        )

    @fault(1)
    def wipe(self):
        self.cluster.settle()
        self.kill(self.any)
        self.replace(self.any)

    def replace(self, node):
        """An empty directory joins, before or after the old number is removed."""
        old, peer = node.number, self.rng.choice(self.cluster.others(node))

        def is_removed():
            result = self.admin(peer, "remove", old, "--keep-keys")
            return result.returncode == 0 or f"\n {old} " not in peer.admin("status").stdout

        is_removed_first = self.rng.random() < 0.5
        if is_removed_first:
            self.cluster.wait(f"the removal of node {old}", is_removed, 1)
        self.note(f"{node} is wiped and joins through {peer}")
        node.wipe(peer)
        node.start()
        if self.rng.random() < 0.4:
            self.interrupt_snapshot(node)
        self.cluster.settle()
        if not is_removed_first:
            self.cluster.wait(f"the removal of node {old}", is_removed, 1)

    @fault(1)
    def snapshot(self):
        """A node is away for longer than the log is kept. Often it or the leader is killed during the copy."""
        self.kill(self.follower)
        self.cluster.wait("the ballast to be written", lambda: self.ballast(BEYOND_LOG_BYTES, self.leader), 1)
        # The log is truncated every 2 s, up to the position that was saved before.
        time.sleep(4.5)
        self.follower.start()
        if self.rng.random() < 0.7:
            self.interrupt_snapshot(self.follower)
        self.cluster.settle()

    def interrupt_snapshot(self, node):
        leader, deadline = self.cluster.leader(), time.monotonic() + 10
        while "copying a snapshot" not in node.output():
            if time.monotonic() > deadline:
                return self.note("no snapshot was sent")
            time.sleep(0.01)
        self.sleep(0, 0.8)
        victim = self.rng.choice([node, leader])
        self.kill(victim)
        victim.start()

    # ---- network ------------------------------------------------------------------------------

    @contextlib.contextmanager
    def partition(self, some, others, is_one_way=False, only_dialed=False):
        action = self.rng.choice(["blackhole", "prohibit"])
        self.note(f"{action} {some} {'->' if is_one_way else '<->'} {others}{' if dialed' if only_dialed else ''}")
        for one in some:
            for other in others:
                self.machines.cut(one.slot, other.slot, action, only_dialed)
                if not is_one_way:
                    self.machines.cut(other.slot, one.slot, action)
        yield
        self.machines.reconnect()
        self.note("the network is whole")

    @fault(3, "network")
    def isolate_leader(self):
        minority = [self.leader, *self.followers[: len(self.followers) // 2 - 1]]
        send_reads = self.register.prepare_reads(self.leader)
        with self.partition(minority, self.cluster.others(*minority)):
            self.progress()
            send_reads()
            self.sleep(0.2, 2)

    @fault(1, "network")
    def isolate_follower(self):
        send_reads = self.register.prepare_reads(self.follower)
        with self.partition([self.follower], self.cluster.others(self.follower)):
            self.progress()
            send_reads()
            self.sleep(1, 3)

    @fault(3, "network")
    def one_way(self):
        """Either all packets of one direction are lost, or only the connections that one side opens."""
        sides = [[self.any], self.cluster.others(self.any)][:: self.in_turn(1, -1)]
        with self.partition(*sides, is_one_way=True, only_dialed=self.in_turn(True, True, False, False)):
            self.sleep(1, 3)
            self.progress()

    @fault(2, "network")
    def bridge(self):
        """Two sides reach each other only through one node."""
        rest = self.followers[1:]
        with self.partition([self.leader, *rest[: len(rest) // 2]], rest[len(rest) // 2 :]):
            self.sleep(2, 4)
            self.progress()

    @fault(1, "network")
    def flap(self):
        for _ in range(self.rng.randint(3, 6)):
            node = self.rng.choice([self.leader, self.any])
            with self.partition([node], self.cluster.others(node)):
                self.sleep(0.1, 1.5)
            self.sleep(0.1, 0.7)

    @fault(3, "network")
    def lease_partition(self):
        """The lease runs out, but the same term may go on."""
        with self.partition([self.leader], self.followers):
            self.sleep(0.7 * LEASE_S, 1.3 * LEASE_S)

    # ---- disks and clocks ---------------------------------------------------------------------

    @fault(2, "mounts")
    def full_disk(self):
        nodes = self.in_turn([self.leader], self.followers[:2], [self.follower], [self.leader, self.follower])
        spare_bytes = self.rng.choice([0, 0, 4 << 20])
        self.note(f"{spare_bytes} bytes are free on {nodes}")
        for node in nodes:
            self.machines.fill(node.slot, spare_bytes)
        # Files are allocated ahead, so it takes some writes to notice. These may wait until there is room.
        self.clients.spawn("ballast", lambda: self.ballast(10 << 20, self.leader))
        self.sleep(3, 5)
        if 2 * len(nodes) < len(self.cluster.nodes):
            self.progress()
        for node in nodes:
            self.machines.free(node.slot)
        self.note("the disks have room")
        self.cluster.settle()

    @fault(2, "freeze")
    def stalled_disk(self):
        self.note(f"the disk of {self.any} is frozen")
        self.machines.freeze(self.any.slot)
        self.sleep(2, 5)
        # The followers alone can commit a write. The next one reads that row, which the leader must have logged.
        self.progress()
        self.progress()
        self.machines.thaw()
        self.note("the disk works")

    @fault(2)
    def damage(self):
        """Flips a bit of a file in raft/ or cuts it. The node must refuse to start, or do no harm."""
        node = self.in_turn(self.follower, self.leader, self.leader)
        self.cluster.settle()
        self.kill(node)
        segments = sorted(glob.glob(f"{node.data_dir}/raft/log-*"))
        # A kill may leave an empty file that was about to replace another.
        files = [
            path for path in glob.glob(f"{node.data_dir}/raft/*") if os.path.isfile(path) and os.path.getsize(path)
        ]
        others = sorted(set(files) - set(segments))
        path = self.in_turn(segments[-1], self.rng.choice(segments), segments[-1], self.rng.choice(others))
        self.spoil(path, self.rng.randrange, is_cut=self.in_turn(False, False, True, False, True))
        if self.refuses_to_start(node):
            self.replace(node)
        self.cluster.settle()

    @fault(1)
    def damaged_voter(self):
        """The last entries are on a bare majority. One copy is damaged, and the others are down at the next election."""
        self.cluster.settle()
        behind = self.followers[-len(self.followers) // 2 :]
        self.kill(*behind)
        self.progress()
        self.kill(*self.cluster.others(*behind))
        # Damage to the last record looks like a torn write.
        self.spoil(
            max(glob.glob(f"{self.follower.data_dir}/raft/log-*")), lambda used: max(0, used - self.rng.randint(1, 200))
        )
        for node in behind:
            node.start()
        is_refused = self.refuses_to_start(self.follower, 4)
        for node in self.cluster.others(self.follower, *behind):
            node.start()
        if is_refused:
            self.cluster.settle()
            self.replace(self.follower)
        self.cluster.settle()

    def spoil(self, path, place, is_cut=False):
        """`place(used)` chooses one of the bytes before the file's trailing zeros."""
        with open(path, "r+b") as file:
            content = file.read()
            used = max(1, len(content.rstrip(b"\0")))
            at = place(used)
            if is_cut:
                file.truncate(at)
            else:
                os.pwrite(file.fileno(), bytes([content[at] ^ 1 << self.rng.randrange(8)]), at)
        self.note(f"{path} is {'cut' if is_cut else 'changed'} at byte {at} of {used}")

    def refuses_to_start(self, node, more_s=0):
        """Starts a damaged node, and waits until it has exited, or for `more_s` after it is ready."""
        node.start()
        deadline = time.monotonic() + PATIENCE_S
        while not node.has_exited() and time.monotonic() < deadline:
            if node.get("/readyz"):
                deadline = min(deadline, time.monotonic() + more_s)
            time.sleep(0.1)
        if not node.has_exited():
            return False
        self.note(f"{node} refuses to start: {[line for line in node.output().splitlines() if ' INFO ' not in line]}")
        if node.process.returncode <= 0 or "panicked" in node.output():
            self.cluster.problem(
                f"{node} ended with status {node.process.returncode} on a damaged file: {node.output()[-600:]}"
            )
        node.kill()
        node.log_checked = os.path.getsize(node.log)
        return True

    @fault(2, "clock")
    def wrong_clock(self):
        """The wall clock of a running node jumps. Then that node is asked to lead, or its leader is killed."""
        node, offset_s = self.any, self.in_turn(YEAR_S, -5, 5, -YEAR_S, 1, -30, 30)
        self.machines.set_clock(node.slot, 0)
        if not node.has_fake_clock:
            self.kill(node)
            node.start(has_fake_clock=True)
            self.cluster.settle()
        if node is self.leader:
            self.admin(node, "transfer", node.number)
        self.note(f"the clock of {node} is off by {offset_s} s")
        self.machines.set_clock(node.slot, offset_s)
        self.sleep(1.5, 4)
        if self.rng.random() < 0.5:
            self.kill(self.cluster.leader())
        self.progress()
        self.machines.set_clock(node.slot, 0)
        self.note("the clock is right")
