"""Writers on all nodes at once, while the links open and close and the nodes are killed.

Each transaction adds to a counter, and inserts a row with the same amount into a ledger. So every snapshot on every node
must have equal sums, and in the end each node has every acknowledged row.
"""

import concurrent.futures
import contextlib
import random
import threading
import time
import uuid

import psycopg

from testbed.suite import value, wait

from .network import SHAPES, Network
from .rounds import OFFSETS_S

SCHEMA = """CREATE TABLE accounts (id INT PRIMARY KEY, total BIGINT NOT NULL DEFAULT 0, note TEXT, copy TEXT)
        WITH (sync = 'peers', sync_counters = 'total');
    CREATE TABLE ledger (id UUID PRIMARY KEY, account INT, amount INT) WITH (sync = 'peers');
    INSERT INTO accounts (id) SELECT generate_series(1, 4)"""
UNBALANCED = """SELECT count(*) FROM accounts
    WHERE total <> (SELECT coalesce(sum(amount), 0) FROM ledger WHERE account = accounts.id) OR note <> copy"""
ISOLATION = ["READ COMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]


def write(node, dice, is_done):
    """Writes until `is_done` is set. Returns the ids that were committed, and those that certainly were not."""
    committed, failed = set(), set()
    while not is_done.is_set():
        with contextlib.suppress(psycopg.OperationalError), contextlib.closing(node.connect()) as connection:
            while not is_done.is_set():
                own, account, amount = uuid.UUID(int=dice.getrandbits(128)), dice.randint(1, 4), dice.randint(-50, 99)
                try:
                    connection.execute(
                        f"""BEGIN ISOLATION LEVEL {dice.choice(ISOLATION)};
                        UPDATE accounts SET total = total + {amount}, note = '{own}', copy = '{own}' WHERE id = {account};
                        INSERT INTO ledger VALUES ('{own}', {account}, {amount}); COMMIT"""
                    )
                    committed.add(own)
                except (psycopg.errors.SerializationFailure, psycopg.errors.DeadlockDetected):
                    failed.add(own)
                    connection.execute("ROLLBACK")
                assert value(connection, UNBALANCED) == 0, f"{node} shows a part of a transaction"
        is_done.wait(0.05)
    return committed, failed


def racing_writers(trial):
    shape = list(SHAPES)[(trial.number + 1) % 3]
    network, dice, is_done, kills = (
        Network(trial, shape, SCHEMA, "accounts, ledger"),
        trial.random,
        threading.Event(),
        0,
    )
    with concurrent.futures.ThreadPoolExecutor(2 * len(network.nodes)) as pool:
        writers = [pool.submit(write, node, random.Random(dice.random()), is_done) for node in network.nodes * 2]
        try:
            for _ in range(8 if trial.options.short else 60):
                network.open_only([pair for pair in network.links if dice.random() < 0.8])
                time.sleep(dice.random())
                dice.choice(list(network.links.values())).cut()
                dice.choice(network.nodes).set_clock(dice.choice(OFFSETS_S))
                if dice.random() < 0.4:
                    dice.choice(network.nodes).restart()
                    kills += 1
        finally:
            is_done.set()
    committed, failed = (set().union(*sets) for sets in zip(*(writer.result() for writer in writers), strict=True))
    network.open_only(network.links)

    def equal_ledger():
        first, *others = [(node.rows("TABLE accounts"), node.rows("TABLE ledger")) for node in network.nodes]
        return all(rows == first for rows in others) and first[1]

    ledger = wait("equal nodes", equal_ledger).keys()
    assert committed <= ledger, f"{len(committed - ledger)} acknowledged transactions are lost"
    assert not failed & ledger, f"{len(failed & ledger)} failed transactions have taken effect"
    assert all(value(node.sql, UNBALANCED) == 0 for node in network.nodes)
    return f"{shape}: {len(committed)} commits, {len(failed)} failures, {kills} kills"
