"""Starts a cluster of several groups, and reaches each of them directly."""

import argparse
import contextlib

import psycopg

from testbed import suite
from testbed.suite import wait


def same(found, expected):
    assert found == expected, f"found {found!r}, expected {expected!r}"


def attempt(connection, statement):
    """Returns the SQLSTATE of a statement's error, or else its tag, and the SQLSTATEs of its notices."""
    notices = []

    def note(notice):
        notices.append(notice.sqlstate)

    connection.add_notice_handler(note)
    try:
        return connection.execute(statement).statusmessage, notices
    except psycopg.Error as error:
        return error.sqlstate, notices
    finally:
        connection.remove_notice_handler(note)


def eventually(what, condition):
    """Like `wait`. A failed connection counts as false."""

    def tolerant():
        try:
            return condition()
        except psycopg.OperationalError:
            return None

    return wait(what, tolerant)


class Trial(suite.Trial):
    """`groups` has the nodes of each group by its number."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.groups, self.token, self.is_previous = {}, None, False

    @contextlib.contextmanager
    def previous_version(self):
        """Nodes and commands that start within it know no groups. They use the binary `--old`, or have a capped version."""
        options, self.is_previous = self.options, True
        self.options = argparse.Namespace(**{**vars(options), "ndb": options.old or options.ndb})
        self.environment["NODEDB_TEST_CLUSTER_VERSION"] = "8"
        yield
        self.options, self.environment, self.is_previous = options, {}, False

    def upgrade(self, node):
        """Restarts a node of the previous version with the present one."""
        node.ndb, node.environment = self.options.ndb, {}
        node.restart()

    def node(self, name, *options):
        """Starts a node of the cluster, with one core."""
        server = self.server(name, "--cluster-port", "0", *options)
        server.start(1)
        return server

    def joining(self, through):
        """The options with which a node reaches the cluster through the node `through`."""
        return ["--join", through.fields["peer"], "--join-token", self.token]

    def join(self, group, *options, through=None):
        """Starts one more node of a group."""
        nodes = self.groups.setdefault(group, [])
        joining = self.joining(through or self.groups[0][0]) + ["--group", str(group)] * (not self.is_previous)
        nodes.append(self.node(f"group{group}-node{len(nodes) + 1}", *joining, *options))
        return nodes[-1]

    def add_group(self, nodes=1, *options):
        """Adds a group, waits until it is healthy, and returns its number."""
        group = int(self.ndb("cluster", "group", "add", "--data-dir", self.groups[0][0].data_dir).stdout.split()[1])
        for _ in range(nodes):
            self.join(group, *options)
        self.settle(group)
        return group

    def cluster(self, sizes, *options):
        """Starts a group for each of `sizes`, with so many nodes. Returns the first node of each."""
        self.token = self.ndb("cluster", "init", "--data-dir", "group0-node1", "--shards", "4").stdout.strip()
        self.groups[0] = [self.node("group0-node1", *options)]
        for _ in range(sizes[0] - 1):
            self.join(0, *options)
        self.settle(0)
        for nodes in sizes[1:]:
            self.add_group(nodes, *options)
        return [nodes[0] for nodes in self.groups.values()]

    def settle(self, group):
        """Waits until group 0 sees a group healthy, with all its voters and with a copy of the directory."""
        voters = sum("--no-vote" not in node.options for node in self.groups[group])
        if self.is_previous:
            healthy = "SELECT count(*) FROM ndb_nodes WHERE problem IS NULL"
            return self.until(self.groups[0][0], "nodedb", healthy, [(len(self.groups[0]),)])
        query = f"SELECT voters, problem, id = 0 OR directory_version > 0 FROM ndb_groups WHERE id = {group}"
        self.until(self.groups[0][0], "nodedb", query, [(voters, None, True)])

    def sql(self, node, database, *statements, **login):
        """Runs statements in a new session, each by itself. Returns the rows of the last."""
        with suite.connect(node.url(database), **login) as connection:
            for statement in statements:
                cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def until(self, node, database, query, rows, **login):
        eventually(f"{rows} from {query}", lambda: self.sql(node, database, query, **login) == rows)

    def refusal(self, node, database, **login):
        """The message with which a node refuses a session, or None if it opens one."""
        try:
            suite.connect(node.url(database), **login).close()
        except psycopg.OperationalError as error:
            return str(error)
        return None
