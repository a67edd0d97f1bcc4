"""PostgreSQL to NodeDB to PostgreSQL under random writes, also with kills and failovers: the three end equal (L1, L4).

After the copy, two tables have a constant sum in every snapshot of both subscribers.
"""

import contextlib
import dataclasses
import itertools
import time

from buckets.trial import wait

from . import workload
from .link import Link
from .trial import Cluster, Side, catch_up, compare, mark
from .workload import FIRST_ROWS, ONE_OF_EQUAL, SUM, TOTAL, Repeater

LARGE_ROWS = 4000
# Nothing but the trial writes it, so it can be locked while the others are read. It has no key, so a commit that is
# applied twice leaves two rows.
GATE = "CREATE TABLE gate (n int)"


@dataclasses.dataclass
class Hop:
    """The subscription `s` of one server to the publication `p` of another."""

    publisher: Side
    link: Link
    subscriber: Side

    def add_table(self, table):
        self.publisher.sql(f"ALTER PUBLICATION p ADD TABLE {table}")
        self.subscriber.sql("ALTER SUBSCRIPTION s REFRESH PUBLICATION")


def check_sum(connection, _):
    [found] = connection.execute(SUM).fetchone()
    assert found == TOTAL, f"a snapshot has the sum {found} instead of {TOTAL}"


class Chain:
    """Three servers with running writers. The constructor returns when both copies are complete."""

    def __init__(self, trial, middle, writers=2):
        self.trial, self.source, self.sink = trial, trial.postgres(), trial.postgres()
        self.servers, is_binary = (self.source, middle, self.sink), trial.number // 2 % 2 == 1
        self.workload = workload.create(*self.servers, is_binary=is_binary)
        self.workload.writes += ONE_OF_EQUAL
        self.workload.tables.append("gate")
        for server in self.servers:
            server.sql(GATE)
        self.source.sql(FIRST_ROWS, *self.workload.every_value(0))
        write = lambda connection, r: connection.execute(self.workload.transaction(r))
        self.writers = Repeater(trial, self.source, write, writers, lead=200)
        self.writers.advance(20 * writers)
        self.hops = []
        for publisher, subscriber in itertools.pairwise(self.servers):
            link = trial.stack.enter_context(contextlib.closing(Link(publisher)))
            publisher.sql(f"CREATE PUBLICATION p FOR TABLE marks, {', '.join(self.workload.tables)}")
            connection = publisher.conninfo(link.port)
            subscriber.sql(f"CREATE SUBSCRIPTION s CONNECTION '{connection}' PUBLICATION p WITH (binary = {is_binary})")
            self.hops.append(Hop(publisher, link, subscriber))
            # Otherwise NodeDB publishes the rows of its own first copy as changes.
            if trial.random.random() < 0.5:
                subscriber.wait_for_copy()
        self.settle()
        self.source.sql(*self.workload.every_value(100))
        self.observers = [Repeater(trial, server, check_sum) for server in self.servers[1:]]

    def settle(self):
        for hop in self.hops:
            hop.subscriber.wait_for_copy()
        catch_up(*self.servers)

    def end(self):
        self.writers.stop()
        self.settle()
        for observer in self.observers:
            observer.advance(1)
            observer.stop()
        rows, types = compare(self.workload.tables, *self.servers), sum(map(len, self.workload.typed.values()))
        snapshots = sum(observer.steps for observer in self.observers)
        return f"{self.writers.steps} transactions, {rows} rows, {types} types, {snapshots} snapshots"

    def kill(self, moment, hop, victim):
        """Kills a server at one end of a hop, at a moment of that hop, and starts it again."""
        with moment(self, hop):
            victim.kill()
            hop.link.cut()
            victim.start()
        self.settle()

    def marked_rows(self):
        """A marker, and a query of many rows, of which one in the middle has it."""
        marker = f"marker{self.trial.random.randbytes(8).hex()}"
        word = f"CASE g WHEN {LARGE_ROWS // 2} THEN '{marker}' ELSE md5(g::text) END"
        return marker, f"SELECT g, {word} FROM generate_series(1, {LARGE_ROWS}) g"


@contextlib.contextmanager
def during_copy(chain, hop):
    """The subscriber has received a part of a new table, which is being written."""
    table, (marker, rows) = f"late_{len(chain.workload.tables)}", chain.marked_rows()
    for server in chain.servers:
        server.sql(f"CREATE TABLE {table} (id int PRIMARY KEY, word text)")
    chain.source.sql(f"INSERT INTO {table} {rows}")
    chain.workload.tables.append(table)
    chain.workload.writes.append(f"UPDATE {table} SET word = {{word}} WHERE id IN ({{n}}, {LARGE_ROWS} - {{n}})")
    first, second = chain.hops
    if hop is second:
        first.add_table(table)
        first.subscriber.wait_for_copy()
    hop.link.hold_at(marker)
    hop.add_table(table)
    wait("the middle of the copy", lambda: hop.link.is_holding)
    yield
    if hop is first:
        second.add_table(table)


@contextlib.contextmanager
def in_large_commit(chain, hop):
    """The subscriber has received a part of a commit. That part alone would change the sum."""
    marker, rows = chain.marked_rows()
    hop.link.hold_at(marker)
    chain.source.sql(f"""
        UPDATE accounts SET balance = balance - 1 WHERE id = -1;
        INSERT INTO journal {rows};
        UPDATE vaults SET balance = balance + 1 WHERE id = -1""")
    wait("the middle of the commit", lambda: hop.link.is_holding)
    yield


@contextlib.contextmanager
def before_commit(chain, hop):
    """The subscriber has received a whole commit, and waits for a lock to apply it."""
    with contextlib.closing(hop.subscriber.connect()) as holder:
        holder.execute("BEGIN; LOCK TABLE gate")
        chain.source.sql("INSERT INTO gate VALUES (1)")
        hop.subscriber.wait_for_blocked()
        # A confirmation that comes too early needs time to reach the publisher.
        time.sleep(0.5)
        yield


@contextlib.contextmanager
def before_confirming(chain, hop):
    """The subscriber has applied a commit, and the publisher does not know it."""
    hop.link.mute()
    chain.source.sql("INSERT INTO gate VALUES (2)")
    hop.subscriber.until("the commit", mark(chain.source))
    yield


MOMENTS = [during_copy, in_large_commit, before_confirming, before_commit]


def chain(trial):
    """The number of the trial chooses the version of PostgreSQL, and text or binary values."""
    servers = Chain(trial, trial.node())
    servers.writers.advance(trial.size(200, 3000))
    return servers.end()


def kills(trial):
    """Kills each end of each hop at each moment. The short form kills NodeDB once at each moment."""
    middle = trial.node()
    servers = Chain(trial, middle)
    cases = [
        (moment, hop, end) for moment in MOMENTS for hop in servers.hops for end in (hop.publisher, hop.subscriber)
    ]
    if trial.options.short:
        cases = [(moment, trial.random.choice(servers.hops), middle) for moment in MOMENTS]
    trial.random.shuffle(cases)
    for case in itertools.islice(itertools.cycle(cases), trial.size(len(cases), 32)):
        servers.kill(*case)
        servers.writers.advance(10)
    return servers.end()


def failovers(trial):
    """Kills the leader three times. Over two trials each moment comes on each hop."""
    cluster = Cluster(trial)
    servers = Chain(trial, cluster)
    for at, moment in enumerate(MOMENTS[:3]):
        servers.kill(moment, servers.hops[(at + trial.number) % 2], cluster)
        servers.writers.advance(10)
    return servers.end()


def planted_confirmation(trial):
    """A debug build that confirms a commit before it has applied it loses that commit, and the comparison finds that."""
    trial.environment["NODEDB_TEST_FAULT"] = "confirm_before_commit"
    middle = trial.node()
    servers = Chain(trial, middle, writers=0)
    try:
        servers.kill(before_commit, servers.hops[0], middle)
        servers.end()
    except AssertionError as error:
        assert "gate differ" in str(error) or "has stopped" in str(error), error
        return f"found: {str(error)[:100]}"
    raise AssertionError("the early confirmation was not found")
