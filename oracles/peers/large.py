"""The cost of a large table: its first pull, a small change, and a reconnect."""

import time

from testbed.suite import value

from .network import Network

SCHEMA = """CREATE TABLE items (id INT PRIMARY KEY, body TEXT, total BIGINT NOT NULL DEFAULT 0)
    WITH (sync = 'peers', sync_counters = 'total')"""
DIGEST = "SELECT concat_ws(' ', count(*), sum(hashtext(body)), sum(total)) FROM items"
# This only ends a hang.
PATIENCE_S = 3600


def large_table(trial):
    count, costs = trial.options.rows, []
    # A pull is one transaction, so it must fit in memory.
    memory = f"{max(4, count // 80_000)}GB"
    network = Network(trial, "pair", SCHEMA, "items", memory=memory, has_wrong_clocks=False)
    source, puller = network.nodes

    def measure(what, start, is_done):
        """Notes the CPU time of both nodes, from a call of `start` until `is_done` accepts the puller's peer."""
        before, deadline = [node.server.cpu_seconds() for node in network.nodes], time.monotonic() + PATIENCE_S
        start()
        while not is_done(peer := puller.peers()[source.name]):
            assert time.monotonic() < deadline, f"{what}: {peer}"
            time.sleep(0.1)
        spent = [node.server.cpu_seconds() - old for node, old in zip(network.nodes, before, strict=True)]
        costs.append(f"{what} {spent[0]:.2f} + {spent[1]:.2f}")
        assert value(source.sql, DIGEST) == value(puller.sql, DIGEST), what

    def reconnect():
        puller.sql.execute(f"DROP PEER {source}")
        network.create_peer(puller, source)

    source.sql.execute(f"DROP PEER {puller}")
    puller.sql.execute(f"ALTER PEER {source} DISABLE")
    source.sql.execute(f"INSERT INTO items SELECT n, md5(n::text), n FROM generate_series(1, {count}) n")
    network.open_only(network.links)
    enable, change = f"ALTER PEER {source} ENABLE", "UPDATE items SET total = total + 1 WHERE id <= 100"
    measure("first pull", lambda: puller.sql.execute(enable), lambda peer: peer["rows_merged"] == count)
    measure("100 rows", lambda: source.sql.execute(change), lambda peer: peer["rows_merged"] == count + 100)
    measure("reconnect", reconnect, lambda peer: peer["synced_at"] and peer["rows_received"] == 0)
    return f"{count} rows, CPU seconds of the source + the puller: {', '.join(costs)}"
