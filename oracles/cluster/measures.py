"""Times and costs of a cluster. Each measure gets a new cluster on loopback addresses, and prints its figures.

A measure is a generator that yields for each limit that is kept. The limits are for a release build on an idle machine.
"""

import itertools
import os
import re
import statistics
import subprocess
import sys
import threading
import time

import psycopg

from .clients import FOLLOWER_READS
from .workloads import compare, outcome

FAILOVER_MAX_S = 5
IDLE_SHARE_MAX = 0.01
# After the first transfers, the others may add so much to a node.
GROWTH_MAX = {"MB": 64, "threads": 4, "files": 8}

MEASURES = {}


def measure(function):
    MEASURES[function.__name__] = function
    return function


def verdict(cluster, is_kept, text):
    print(text, flush=True)
    if is_kept:
        yield
    else:
        cluster.problem(f"beyond the limit: {text}")


def terms(cluster):
    found = [
        re.search(r"^ndb_raft_term (\d+)", cluster.wait("metrics", lambda: n.get("/metrics")), re.M)
        for n in cluster.running()
    ]
    return {int(term[1]) for term in found}


class Writers:
    """One client for each of these nodes inserts rows, and connects again at once after an error."""

    def __init__(self, cluster, nodes, pause_s=0.02):
        self.cluster, self.pause_s, self.ids = cluster, pause_s, itertools.count()
        # `times` has when each acknowledged write was sent and answered.
        self.outcomes, self.times, self.errors, self.is_over = {}, [], [], threading.Event()
        cluster.retry(
            "the setup",
            lambda connection: connection.execute("CREATE TABLE IF NOT EXISTS written (id bigint PRIMARY KEY)"),
        )
        self.threads = [threading.Thread(target=self.write, args=(node,), daemon=True) for node in nodes]
        for thread in self.threads:
            thread.start()
        self.next_write()

    def write(self, node):
        while not self.is_over.wait(0.02):
            try:
                with node.connect() as connection:
                    while not self.is_over.is_set():
                        id_, sent = next(self.ids), time.monotonic()
                        with outcome(self.outcomes, id_):
                            connection.execute("INSERT INTO written VALUES (%s)", (id_,))
                        self.times.append((sent, time.monotonic()))
                        time.sleep(self.pause_s)
            except (psycopg.Error, ConnectionError) as error:
                self.errors.append((node, str(error)))

    def next_write(self):
        """Waits for the answer to a write that is sent from now on, and returns its time."""
        since, first = time.monotonic(), len(self.times)
        return min(
            self.cluster.wait("a write", lambda: [end for sent, end in self.times[first:] if sent > since], 0.05)
        )

    def longest_gap(self, since):
        """The longest time without an acknowledged write, up to the next one."""
        self.next_write()
        ends = sorted([since] + [end for _, end in self.times if end > since])
        return max(after - before for before, after in zip(ends, ends[1:]))

    def finish(self):
        self.is_over.set()
        self.cluster.wait("the writers to end", lambda: not any(thread.is_alive() for thread in self.threads))
        self.cluster.settle()

        def check(connection):
            rows = {id_ for (id_,) in connection.execute("SELECT id FROM written")}
            return compare(self.outcomes, rows) + connection.execute("CHECK CLUSTER").fetchall()

        problems = self.cluster.retry("the check", check)
        yield from verdict(
            self.cluster, not problems, f"  {len(self.times)} acknowledged writes: {problems or 'none is lost'}"
        )


def spread(seconds):
    return f"median {statistics.median(seconds):.2f} s, max {max(seconds):.2f} s of {len(seconds)} trials"


def hand_over(cluster):
    leader = cluster.leader()
    target = cluster.nodes[(leader.slot + 1) % len(cluster.nodes)]
    if (result := leader.admin("transfer", target.number)).returncode:
        cluster.problem(f"ndb cluster transfer: {result.stderr}")


@measure
def failover(cluster, options):
    """from kill -9 of the leader to the next acknowledged write: at most 5 s"""
    cluster.start()
    writers, seconds = Writers(cluster, cluster.nodes, 0.1), []
    for _ in range(options.trials):
        leader = cluster.leader()
        began = time.monotonic()
        leader.kill()
        seconds.append(writers.next_write() - began)
        leader.start()
        cluster.settle()
    yield from verdict(cluster, max(seconds) <= FAILOVER_MAX_S, f"failover: {spread(seconds)}")
    yield from writers.finish()


@measure
def handover(cluster, options):
    """the longest time without a write during `ndb cluster transfer`"""
    cluster.start()
    writers, seconds = Writers(cluster, cluster.nodes), []
    for _ in range(options.trials):
        began = time.monotonic()
        hand_over(cluster)
        seconds.append(writers.longest_gap(began))
        cluster.settle()
    print(f"handover: {spread(seconds)}")
    yield from writers.finish()


@measure
def follower(cluster, options):
    """kill -9 of a follower, and its return, give the clients of the other nodes no error"""
    cluster.start()
    victim = cluster.others(cluster.leader())[0]
    writers, began = Writers(cluster, cluster.others(victim), 0.1), time.monotonic()
    for _ in range(options.trials):
        victim.kill()
        time.sleep(1.5)
        victim.start()
        cluster.settle()
    text = f"loss of a follower: {len(writers.errors)} errors {writers.errors[:2]}, longest gap {writers.longest_gap(began):.2f} s"
    yield from verdict(cluster, not writers.errors, text)
    yield from writers.finish()


@measure
def rolling(cluster, _):
    """SIGTERM and a start of each node under load, the leader last, lose no commit"""
    cluster.start()
    writers, leader, began = Writers(cluster, cluster.nodes * 2), cluster.leader(), time.monotonic()
    for node in [*cluster.others(leader), leader]:
        node.stop()
        node.start()
        cluster.settle()
    gap = writers.longest_gap(began)
    print(f"rolling restart: longest gap {gap:.2f} s, {list(writers.outcomes.values()).count(None)} unknown outcomes")
    yield from writers.finish()


@measure
def lag(cluster, options):
    """from the answer to a write until a follower has read it, beside other writers, for --seconds"""
    cluster.start()
    writers, leader, seconds = Writers(cluster, cluster.nodes * 2, 0.005), cluster.leader(), []
    end = time.monotonic() + (options.seconds or 20)
    with leader.connect() as writer, cluster.others(leader)[0].connect(FOLLOWER_READS) as reader:
        writer.execute("CREATE TABLE newest AS SELECT 0 AS n")
        while time.monotonic() < end:
            written = writer.execute("UPDATE newest SET n = n + 1 RETURNING n").fetchone()
            began = time.monotonic()
            if reader.execute("TABLE newest").fetchone() != written:
                cluster.problem("a follower has given a stale answer")
            seconds.append(time.monotonic() - began)
    cuts = statistics.quantiles(seconds, n=100)
    print(f"lag: median {cuts[49] * 1000:.0f} ms, p99 {cuts[98] * 1000:.0f} ms of {len(seconds)} reads")
    yield from writers.finish()


def load(cluster, rows, pad_bytes):
    with cluster.leader().connect() as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS loaded (id bigint PRIMARY KEY, pad text)")
        with connection.cursor().copy("COPY loaded FROM STDIN") as copy:
            for first in range(0, len(rows), 1000):
                copy.write(
                    "".join(f"{id_}\t{os.urandom(pad_bytes // 2).hex()}\n" for id_ in rows[first : first + 1000])
                )


@measure
def saturation(cluster, options):
    """no election while all processors are busy for --seconds"""
    cluster.start()
    writers, before, seconds = Writers(cluster, cluster.nodes * 2, 0), terms(cluster), options.seconds or 600
    spin = f"import time\nend = time.monotonic() + {seconds}\nwhile time.monotonic() < end: pass"
    for process in [subprocess.Popen([sys.executable, "-c", spin]) for _ in range(2 * os.cpu_count())]:
        process.wait()
    after = terms(cluster)
    text = f"saturation for {seconds:.0f} s: term {max(before)}, then {max(after)}; {len(writers.errors)} errors"
    yield from verdict(cluster, after == before and not writers.errors, text)
    yield from writers.finish()


@measure
def copy(cluster, options):
    """no election during a COPY of --rows"""
    cluster.start()
    writers, before, began = Writers(cluster, cluster.nodes, 0.2), terms(cluster), time.monotonic()
    load(cluster, range(options.rows), 100)
    seconds = time.monotonic() - began
    cluster.settle()
    after = terms(cluster)
    text = f"COPY of {options.rows} rows in {seconds:.1f} s: term {max(before)}, then {max(after)}; {len(writers.errors)} errors"
    yield from verdict(cluster, after == before and not writers.errors, text)
    yield from writers.finish()


@measure
def join(cluster, options):
    """a node joins a cluster with --megabytes under writes, within --memory"""
    *members, joiner = cluster.nodes
    cluster.start(len(members))
    rows = range(options.megabytes * 1000)
    for first in range(0, len(rows), 20_000):
        load(cluster, rows[first : first + 20_000], 1000)
    cluster.settle()
    writers, began = Writers(cluster, members, 0.1), time.monotonic()
    joiner.wipe(members[0])
    joiner.start()
    cluster.settle(60 + options.megabytes)
    seconds, peak = time.monotonic() - began, joiner.status("VmHWM") >> 10
    text = f"join with {options.megabytes} MB: {seconds:.1f} s, peak RSS {peak} of {options.memory} MB, {len(writers.errors)} errors"
    yield from verdict(cluster, peak <= options.memory and not writers.errors, text)
    yield from writers.finish()


@measure
def idle(cluster, options):
    """an idle node uses under 1 % of a processor"""
    cluster.start()
    time.sleep(3)
    before, seconds = [node.cpu_seconds() for node in cluster.nodes], options.seconds or 30
    time.sleep(seconds)
    shares = [(node.cpu_seconds() - used) / seconds for node, used in zip(cluster.nodes, before)]
    yield from verdict(
        cluster, max(shares) < IDLE_SHARE_MAX, f"idle: {', '.join(f'{share:.2%}' for share in shares)} of a processor"
    )


@measure
def growth(cluster, options):
    """memory, threads and open files of the nodes do not grow with --trials transfers of the lead"""

    def after_transfers(count):
        for _ in range(count):
            hand_over(cluster)
            writers.next_write()
            cluster.settle()
        time.sleep(2)
        files = lambda node: len(os.listdir(f"/proc/{node.pid}/fd"))
        return [
            {"MB": n.status("VmRSS") >> 10, "threads": n.status("Threads"), "files": files(n)} for n in cluster.nodes
        ]

    cluster.start()
    writers = Writers(cluster, cluster.nodes, 0.3)
    # Both are taken with the same leader, after each node has led.
    count = len(cluster.nodes)
    transfers = -(-options.trials // count) * count
    for node, before, after in zip(cluster.nodes, after_transfers(count), after_transfers(transfers)):
        text = ", ".join(f"{before[unit]} to {after[unit]} {unit}" for unit in GROWTH_MAX)
        is_kept = all(after[unit] - before[unit] <= most for unit, most in GROWTH_MAX.items())
        yield from verdict(cluster, is_kept, f"node {node.number} over {transfers} transfers: {text}")
    yield from writers.finish()
