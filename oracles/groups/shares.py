"""How the work of a fixed number of transactions is divided among groups of one node."""

import functools
import re
import subprocess
import time

from .harness import same

DATABASES = 12
# The CPU time of the busiest node with so many groups, relative to one group.
SHARES_MAX = {2: 0.6, 4: 0.35}
# The groups still exchange the new directory during the first seconds.
SETTLE_S = 5
IDLE_S = 10
TABLE = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t SELECT generate_series(1, 100), 0"
TRANSFER = "BEGIN; UPDATE t SET n = n - 1 WHERE id = {}; UPDATE t SET n = n + 1 WHERE id = {}; COMMIT"


def bytes_between(nodes):
    """The bytes that the open connections between the nodes have carried."""
    ports = " or ".join(f"sport = :{node.address('peer')[1]}" for node in nodes)
    listed = subprocess.run(["ss", "-tinH", "state", "established", ports], capture_output=True, text=True, check=True)
    return sum(map(int, re.findall(r"bytes_(?:sent|received):(\d+)", listed.stdout)))


def measured(nodes, work):
    """Runs `work`. Returns each node's CPU seconds, and the bytes per second between the nodes."""
    before, carried, began = [node.cpu_seconds() for node in nodes], bytes_between(nodes), time.monotonic()
    work()
    rate = (bytes_between(nodes) - carried) / (time.monotonic() - began)
    return [node.cpu_seconds() - earlier for node, earlier in zip(nodes, before, strict=True)], rate


def transfer(trial, sessions, rounds):
    for _ in range(rounds):
        for session in sessions:
            session.execute(TRANSFER.format(*trial.random.sample(range(1, 101), 2)))


def run_load(trial, nodes, rounds):
    """Places the databases automatically, runs the transactions in them, and drops them."""
    names = [f"tenant{number}" for number in range(DATABASES)]
    trial.sql(nodes[0], "nodedb", *(f"CREATE DATABASE {name}" for name in names))
    placed = trial.sql(nodes[0], "nodedb", "SELECT name, raft_group FROM ndb_databases WHERE name LIKE 'tenant%'")
    same(sorted(group for _, group in placed), sorted(list(range(len(nodes))) * (DATABASES // len(nodes))))
    sessions = [trial.connect(nodes[group].url(name)) for name, group in placed]
    for session in sessions:
        session.execute(TABLE)
    transfers = functools.partial(transfer, trial, sessions, rounds)
    time.sleep(SETTLE_S)
    idle, loaded = measured(nodes, lambda: time.sleep(IDLE_S)), measured(nodes, transfers)
    for session in sessions:
        same(session.execute("SELECT sum(n), count(*) FROM t").fetchone(), (0, 100))
        session.close()
    trial.sql(nodes[0], "nodedb", *(f"DROP DATABASE {name}" for name in names))
    return max(loaded[0]), idle[1], loaded[1]


def relay_cost(trial):
    """Measures the CPU time of a transaction in the node that relays it, and in the one that runs it."""
    nodes, count, notes = trial.cluster([1, 1]), 1000 if trial.options.short else 20_000, []
    trial.sql(nodes[0], "nodedb", "CREATE DATABASE d WITH raft_group = 1")
    trial.sql(nodes[1], "d", TABLE)
    for way, node in [("direct", nodes[1]), ("relayed", nodes[0])] * 3:
        session = trial.connect(node.url("d"))
        seconds, _ = measured(nodes, functools.partial(transfer, trial, [session], count))
        notes.append(f"{way} {seconds[0] / count * 1e6:.0f} + {seconds[1] / count * 1e6:.0f} µs")
    return "; ".join(notes)


def shares(trial):
    """Each node's share of the work falls with the number of groups, and the groups share none of it."""
    trial.cluster([1])
    rounds, notes, alone = 150 if trial.options.short else 1000, [], None
    for count in (1, 2, 4):
        while len(trial.groups) < count:
            trial.add_group()
        busiest, idle, loaded = run_load(trial, [nodes[0] for nodes in trial.groups.values()], rounds)
        alone = alone or busiest
        notes.append(f"{count}: {busiest:.2f} s, share {busiest / alone:.2f}, {loaded:.0f} B/s (idle {idle:.0f})")
        # A short run is too noisy to judge.
        if not trial.options.short and count > 1:
            assert busiest / alone <= SHARES_MAX[count] and 0.8 * idle <= loaded <= 1.2 * idle, notes
    return "; ".join(notes)
