"""Rounds of faults under all workloads. After each round the cluster is healed, the clients stop, and all is checked."""

import collections
import random

import psycopg

from events.consumers import TriggerCounter
from events.groups import GroupCounter
from transactions.anomalies import LEVELS

from .clients import FOLLOWER_READS, Clients
from .faults import FAULTS, Faults
from .register import Register
from .transactions import History
from .workloads import Consumer, Inserts, Loads, Replicas, Sequence, Stream

# The short form takes the first of these that the machine permits.
SHORT = [
    "kill_leader",
    "isolate_leader",
    "pause_leader",
    "lease_partition",
    "kill_all",
    "terminate",
    "transfer",
    "kill_follower",
]
SHORT_FAULTS = 5


def settings(rng):
    """Other arguments for each start of a node."""
    checkpoints = rng.choice([[], ["--checkpoint-log", "256kB"], ["--checkpoint-log", "4MB"]])
    return ["--cores", str(rng.choice([1, 2, 4])), "--raft-log", "8MB", "--memory", "1GB", *checkpoints]


def plan(options, features, rng):
    """The names of the faults, in order. Every kind comes once before any is repeated."""
    wanted = options.only or (SHORT if options.short else [name for name in FAULTS if name not in options.skip])
    names = [name for name in wanted if FAULTS[name][1] in {None, *features}]
    if left_out := [name for name in wanted if name not in names]:
        needs = sorted({FAULTS[name][1] for name in left_out})
        print(f"not available here: {', '.join(needs)}; left out: {', '.join(left_out)}", flush=True)
    if options.short or not names:
        return names[:SHORT_FAULTS]
    more = rng.choices(names, [FAULTS[name][0] for name in names], k=options.faults)
    return (rng.sample(names, len(names)) + more)[: options.faults]


def run(cluster, options):
    """Yields for each fault and check that has passed. It ends after the first round with a problem."""
    register = Register(cluster)
    consumers = [Consumer("async trigger", TriggerCounter()), Consumer("consumer group", GroupCounter())]
    levels = LEVELS
    if options.short:
        # Creating tables is a large part of its time.
        levels, consumers = [LEVELS[options.seed % len(LEVELS)]], consumers[:1]
    workloads = [*map(History, levels), register, Inserts(), Sequence(), Loads(), Stream(), *consumers, Replicas()]
    names = plan(options, cluster.machines.features, random.Random(options.seed))
    steps, errors = collections.Counter(), collections.Counter()
    cluster.start()
    cluster.note("the cluster has started")
    for round_, first in enumerate(range(0, len(names), options.round)):
        for workload in workloads:
            cluster.retry(f"the setup of {workload.name}", lambda connection: workload.setup(connection, round_))
        # A stale read must find the new tables.
        for node in cluster.nodes:
            cluster.wait(f"a read on {node}", lambda: has_caught_up(node))
        clients = Clients(cluster, f"{options.seed} {round_}", options.pace)
        try:
            for workload in workloads:
                workload.start(clients)
            cluster.wait("a step of each kind of client", lambda: cluster.problems or clients.have_begun())
            for number, name in enumerate(names[first : first + options.round], first):
                Faults(cluster, clients, register, random.Random(f"{options.seed} {number}")).run(
                    name, names[:number].count(name)
                )
                if cluster.problems:
                    break
                yield
        finally:
            clients.end()
        cluster.settle()
        clients.join()
        cluster.note("the checks begin")
        for workload in workloads:
            problems = cluster.retry(f"the check of {workload.name}", workload.verify)
            for problem in problems[:5]:
                cluster.problem(f"{workload.name}: {problem}")
            if not problems:
                yield
        cluster.watch()
        steps, errors = steps + clients.steps, errors + clients.errors
        print(f"{number + 1} faults, {steps.total()} steps of clients, {len(cluster.problems)} problems", flush=True)
        if cluster.problems:
            break
    for title, counts in [("steps", steps), ("errors", errors)]:
        print(f"{title}: {', '.join(f'{name} {count}' for name, count in sorted(counts.items()))}")


def has_caught_up(node):
    try:
        with node.connect(FOLLOWER_READS) as connection:
            return connection.execute("SELECT count(*) FROM ballast").fetchall()
    except (psycopg.OperationalError, ConnectionError):
        return False
