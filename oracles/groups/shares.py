"""How the work of a fixed number of transactions is divided among groups of one node. Use a release build."""

import collections
import functools
import re
import statistics
import subprocess
import time

from testbed.server import pg_tool

from .harness import Trial, same

DATABASES = 12
# The CPU time of the busiest node with so many groups, relative to one group.
SHARES_MAX = {2: 0.6, 4: 0.35}
# The groups still exchange the new directory during the first seconds.
SETTLE_S = 5
IDLE_S = 20
TABLE = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t SELECT generate_series(1, 120), 0"
# Each of up to 12 clients has its own rows.
TRANSFER = r"""\set a :client_id * 10 + random(1, 5)
BEGIN\; UPDATE t SET n = n - 1 WHERE id = :a\; UPDATE t SET n = n + 1 WHERE id = :a + 5\; COMMIT;
"""

# The CPU seconds of each node, the bytes between the nodes, and the seconds that have passed.
Usage = collections.namedtuple("Usage", "cpu carried seconds")


def bytes_between(nodes):
    """The bytes that the open connections between the nodes have carried."""
    ports = " or ".join(f"sport = :{node.address('peer')[1]}" for node in nodes)
    listed = subprocess.run(["ss", "-tinH", "state", "established", ports], capture_output=True, text=True, check=True)
    return sum(map(int, re.findall(r"bytes_(?:sent|received):(\d+)", listed.stdout)))


def measured(nodes, work, *arguments):
    before, carried, began = [node.cpu_seconds() for node in nodes], bytes_between(nodes), time.monotonic()
    work(*arguments)
    cpu = [node.cpu_seconds() - earlier for node, earlier in zip(nodes, before, strict=True)]
    return Usage(cpu, bytes_between(nodes) - carried, time.monotonic() - began)


def transfer(script, count, urls, clients=1):
    """Runs `count` transactions in each database at once, with so many clients for each."""
    command = [pg_tool("pgbench"), "-n", "-f", script, "-c", str(clients), "-t", str(count // clients)]
    environment = {"PGUSER": "nodedb", "PGSSLMODE": "disable"}
    runs = [subprocess.Popen([*command, url], stdout=subprocess.PIPE, text=True, env=environment) for url in urls]
    for run in runs:
        output = run.communicate()[0]
        assert run.returncode == 0 and f"processed: {count}/{count}" in output, output


def one_client_per_node(run, urls_by_node):
    for urls in urls_by_node:
        for url in urls:
            run([url])


def twelve_clients_per_node(run, urls_by_node):
    for urls in urls_by_node:
        run(urls, DATABASES // len(urls))


def twelve_clients_in_all(run, urls_by_node):
    run([url for urls in urls_by_node for url in urls])


# Each load, and whether it must meet the limits. In the first two the nodes work one after another, as if each had a
# machine. In the last they compete for processors and caches, and each has fewer clients whose commits it can batch.
LOADS = [(one_client_per_node, True), (twelve_clients_per_node, True), (twelve_clients_in_all, False)]


def new_cluster(trial, groups, databases):
    """Starts a cluster, and lets it place the databases. Returns its nodes, and the URLs of each node's databases."""
    own = trial.enter_context(Trial(trial.options, trial.name, groups))
    nodes = own.cluster([1] * groups)
    trial.servers += own.servers
    own.sql(nodes[0], "nodedb", *(f"CREATE DATABASE tenant{number}" for number in range(databases)))
    urls = [[] for _ in nodes]
    for name, group in own.sql(nodes[0], "nodedb", "SELECT name, raft_group FROM ndb_databases WHERE name ~ 'tenant'"):
        own.sql(nodes[group], name, TABLE)
        urls[group].append(nodes[group].url(name))
    same([len(of_node) for of_node in urls], [databases // groups] * groups)
    return nodes, urls


def shares(trial):
    """Each node's share of the work falls with the number of groups, and the groups share none of it."""
    count, turns = (120, 1) if trial.options.short else (600, 5)
    run = functools.partial(transfer, trial.write("transfer.sql", TRANSFER), count)
    clusters = {groups: new_cluster(trial, groups, DATABASES) for groups in (1, *SHARES_MAX)}
    # For comparison: nodes that know nothing of each other.
    apart = [new_cluster(trial, 1, DATABASES // 4) for _ in range(4)]
    clusters["4 clusters"] = [nodes[0] for nodes, _ in apart], [urls[0] for _, urls in apart]
    time.sleep(SETTLE_S)
    idle = {groups: measured(clusters[groups][0], time.sleep, IDLE_S).carried / IDLE_S for groups in SHARES_MAX}
    notes, is_met, loaded = [], True, collections.defaultdict(list)
    for load, is_limited in LOADS:
        # The clusters take turns, because the speed of a machine drifts.
        used = [{key: measured(own[0], load, run, own[1]) for key, own in clusters.items()} for _ in range(turns)]
        alone_us = statistics.median(turn[1].cpu[0] for turn in used) / (count * DATABASES) * 1e6
        notes.append(f"{load.__name__}: {alone_us:.0f} µs")
        for key in list(clusters)[1:]:
            ratios = sorted(max(turn[key].cpu) / turn[1].cpu[0] for turn in used)
            share = statistics.median(ratios)
            notes[-1] += f"; {key}: {share:.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
            is_met &= not is_limited or share <= SHARES_MAX.get(key, share)
            loaded[key] += [turn[key] for turn in used]
    for groups, idle_rate in idle.items():
        rate = sum(own.carried for own in loaded[groups]) / sum(own.seconds for own in loaded[groups])
        notes.append(f"between {groups} groups: {rate:.0f} B/s, idle {idle_rate:.0f}")
        is_met &= 0.8 * idle_rate <= rate <= 1.2 * idle_rate
    # A short run is too noisy to judge.
    assert is_met or trial.options.short, notes
    return "\n  ".join(["", *notes])


def relay_cost(trial):
    """Measures the CPU time of a transaction in the node that relays it, and that a group without clients stays idle."""
    nodes, count = trial.cluster([1, 1]), 1000 if trial.options.short else 10_000
    trial.sql(nodes[0], "nodedb", "CREATE DATABASE d WITH raft_group = 1")
    trial.sql(nodes[1], "d", TABLE)
    run = functools.partial(measured, nodes, transfer, trial.write("transfer.sql", TRANSFER), count)
    time.sleep(SETTLE_S)
    turns = [(measured(nodes, time.sleep, 10), run([nodes[1].url("d")]), run([nodes[0].url("d")])) for _ in range(5)]
    idle, direct, relayed = zip(*turns, strict=True)

    def each_us(runs, node):
        return f"{statistics.median(own.cpu[node] for own in runs) / count * 1e6:.0f} µs"

    def unused_percent(runs):
        return statistics.median(own.cpu[0] / own.seconds for own in runs) * 100

    note = (
        f"direct {each_us(direct, 1)}; relayed {each_us(relayed, 1)}, and {each_us(relayed, 0)} in the relay; "
        f"an unused group takes {unused_percent(direct):.2f} % of a processor, idle {unused_percent(idle):.2f} %"
    )
    assert unused_percent(direct) <= 1.2 * unused_percent(idle) or trial.options.short, note
    return note
