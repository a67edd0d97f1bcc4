"""Replacing the keys of a cluster with several groups, and the commands of `ndb cluster` outside of group 0."""

import base64
import contextlib
import hashlib
import io
import itertools
import pathlib
import socket
import ssl
import struct
import subprocess
import threading
import time

import psycopg

from testbed.server import NotReady
from testbed.suite import value

from .harness import attempt, eventually, same

TABLE = "CREATE TABLE t (id int PRIMARY KEY)"
GENERATIONS = "SELECT DISTINCT key_generation FROM ndb_nodes"
# The first bytes of a connection for requests in cluster version 10, and variants of the messages. See docs/format/raft.md.
PREAMBLE = b"NDBC\x0a\0\0\0\x02"
HELLO_FOREIGN, REQUEST_NODES, REQUEST_LEADER, RESPONSE_NODES = 3, 9, 18, 8


def read_number(stream):
    """Reads a number in postcard's encoding."""
    number = 0
    for shift in itertools.count(0, 7):
        [byte] = stream.read(1)
        number |= (byte & 0x7F) << shift
        if byte < 0x80:
            return number


def pem(label, der):
    return f"-----BEGIN {label}-----\n{base64.encodebytes(der).decode()}-----END {label}-----\n"


def send(connection, message):
    connection.sendall(struct.pack("<I", len(message)) + message)


def receive(connection):
    """Returns the next message, or None at the end of the connection."""
    length = connection.recv(4, 0)
    return connection.recv(struct.unpack("<I", length)[0]) if length else None


class Intruder:
    """Has the keys of generation 1 from the data directory of a node in generation 1 of group 1."""

    def __init__(self, trial, node):
        stream = io.BytesIO(pathlib.Path(node.data_dir, "raft/identity").read_bytes()[6:])
        _, self.id = read_number(stream), read_number(stream)
        _, _, certificate, key = (stream.read(read_number(stream)) for _ in range(4))
        self.chain = trial.write(f"intruder{self.id}.pem", pem("CERTIFICATE", certificate) + pem("PRIVATE KEY", key))
        self.fingerprint = base64.urlsafe_b64encode(hashlib.sha256(certificate).digest()[:20]).decode().rstrip("=")
        self.trial, self.peer, self.address, self.requests = trial, node.fields["peer"], node.address("peer"), []

    def is_answered_by(self, node):
        """Whether a node of another group tells it the members."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.load_cert_chain(self.chain)
        context.set_alpn_protocols(["ndb-keys-1"])
        with socket.create_connection(node.address("peer"), timeout=60) as plain:
            plain.sendall(PREAMBLE)
            with contextlib.suppress(ssl.SSLError, ConnectionError), context.wrap_socket(plain) as connection:
                send(connection, bytes([HELLO_FOREIGN, 1, 1, self.id]))
                send(connection, bytes([REQUEST_NODES]))
                return (receive(connection) or b"")[:1] == bytes([RESPONSE_NODES])
        return False

    def pose_as_leader(self):
        """Listens at the node's address, says that it leads, and notes the kinds of requests that other groups send."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.chain)
        record = f"{self.peer} version=9 certificate.1={self.fingerprint}".encode()
        members = bytes([RESPONSE_NODES, 1, self.id, len(record), *record, True, True, 0, True])
        listener = self.trial.enter_context(socket.create_server(self.address))
        self.trial.callback(listener.shutdown, socket.SHUT_RDWR)

        def answer(plain):
            with contextlib.suppress(OSError), plain:
                plain.recv(len(PREAMBLE), socket.MSG_WAITALL)
                with context.wrap_socket(plain, server_side=True) as connection:
                    is_foreign = (receive(connection) or b"")[:1] == bytes([HELLO_FOREIGN])
                    while is_foreign and (request := receive(connection)):
                        self.requests.append(request[0])
                        send(connection, members)

        def accept():
            with contextlib.suppress(OSError):
                while True:
                    threading.Thread(target=answer, args=[listener.accept()[0]], daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()


def cluster(trial, node, *words, status=0):
    return trial.ndb("cluster", *words, "--data-dir", node.data_dir, status=status)


def rotate(trial):
    """Replaces the keys, as soon as every group has reported the present ones. Returns the notes of the command."""

    def rotated():
        done = cluster(trial, trial.groups[0][0], "rotate-keys", status=None)
        assert done.returncode == 0 or "has not confirmed" in done.stderr, done
        return done.returncode == 0 and done

    done = eventually("a rotation", rotated)
    trial.token = done.stdout.strip()
    return done.stderr


def refuses_token(trial, node, token, group):
    joining = trial.server("refused", "--cluster-port", "0", "--join", node.fields["peer"], "--join-token", token)
    joining.options += ["--group", str(group)]
    try:
        joining.start()
    except NotReady as refusal:
        return "its keys have been replaced" in str(refusal)
    return False


def with_databases(trial, sizes):
    """Starts groups, each with a database `d` and its number."""
    nodes = trial.cluster(sizes)
    for group, node in enumerate(nodes):
        trial.sql(nodes[0], "nodedb", f"CREATE DATABASE d{group} raft_group = {group}")
        trial.sql(node, f"d{group}", TABLE)
    return nodes


def rotation(trial):
    """The keys are replaced twice, right after a removal, while clients write through nodes of other groups."""
    nodes = with_databases(trial, [1, 2, 1])
    removed, old_token = trial.groups[1].pop(), trial.token
    intruder = Intruder(trial, removed)
    assert intruder.is_answered_by(nodes[0]) and intruder.is_answered_by(nodes[2])
    # These sessions stay open. The others connect for each statement.
    kept = [trial.connect(nodes[group - 1].url(f"d{group}")) for group in range(3)]
    is_over, numbers, acknowledged, failures = threading.Event(), itertools.count(), [set(), set(), set()], []

    def write(group):
        while not is_over.wait(0.1):
            first, second = next(numbers), next(numbers)
            try:
                kept[group].execute(f"INSERT INTO t VALUES ({first})")
                trial.sql(nodes[group - 2], f"d{group}", f"INSERT INTO t VALUES ({second})", f"CREATE ROLE r{second}")
                acknowledged[group] |= {first, second}
            except psycopg.Error as error:
                failures.append((group, error))

    def wait_for_commits():
        targets = [len(own) + 4 for own in acknowledged]
        eventually(
            "commits", lambda: failures or all(len(own) >= n for own, n in zip(acknowledged, targets, strict=True))
        )

    writers = [threading.Thread(target=write, args=[group]) for group in range(3)]
    for writer in writers:
        writer.start()
    try:
        wait_for_commits()
        cluster(trial, nodes[1], "remove", 2, "--keep-keys")
        for generation in (2, 3):
            rotate(trial)
            for group, node in enumerate(nodes):
                trial.until(node, f"d{group}", GENERATIONS, [(generation,)])
                same(cluster(trial, node, "token").stdout.strip(), trial.token)
                assert not intruder.is_answered_by(node)
            wait_for_commits()
        # A tunnel would break after 8 seconds without a keepalive.
        trial.sql(nodes[0], "d2", "SELECT pg_sleep(10)")
        wait_for_commits()
    finally:
        is_over.set()
        for writer in writers:
            writer.join()
    same(failures, [])
    for group, node in enumerate(nodes):
        same({row for (row,) in trial.sql(node, f"d{group}", "TABLE t")}, acknowledged[group])
        assert refuses_token(trial, node, old_token, group)
    # If the second rotation has begun before the end of the first, they end together.
    eventually("the end", lambda: "the old keys are retired" in nodes[0].output(0).split("keys are being replaced")[-1])
    trial.groups[1].append(trial.node("new", *trial.joining(nodes[2]), "--group", "1"))
    trial.settle(1)
    return f"{sum(map(len, acknowledged))} commits"


def rotation_without_a_group(trial):
    """A group misses a rotation, and has removed a node unnoticed. That node gets nothing, and the group catches up."""
    first, second = with_databases(trial, [2, 3])
    trial.until(second, "d1", GENERATIONS, [(1,)])
    # A change is acknowledged by a later poll, which also has the group's fingerprints.
    trial.sql(second, "d1", "CREATE ROLE before")
    removed, old_token = trial.groups[1].pop(), trial.token
    for node in [*trial.groups[0], removed]:
        node.kill()
    cluster(trial, second, "remove", 3, "--keep-keys")
    for node in trial.groups[1]:
        node.kill()
    intruder = Intruder(trial, removed)
    intruder.pose_as_leader()
    for node in trial.groups[0]:
        node.start()
    trial.until(first, "nodedb", "SELECT nodes FROM ndb_groups WHERE id = 1", [(3,)])
    same(trial.sql(first, "nodedb", "ROTATE CLUSTER KEYS"), [(2, "group 1")])
    trial.token = cluster(trial, first, "token").stdout.strip()
    assert not intruder.is_answered_by(first)
    assert refuses_token(trial, first, old_token, 1)
    assert "group 1 has not confirmed" in cluster(trial, first, "rotate-keys", status=None).stderr
    asked = len(intruder.requests)
    eventually("more attempts to deliver", lambda: len(intruder.requests) >= asked + 3)
    # Another leader goes on, and meanwhile the group works alone.
    eventually("a transfer", lambda: cluster(trial, first, "transfer", status=None).returncode == 0)
    for node in trial.groups[0]:
        node.kill()
    for node in trial.groups[1]:
        node.start()
    trial.until(second, "d1", GENERATIONS, [(1,)])
    trial.sql(second, "d1", "INSERT INTO t VALUES (1)")
    for node in trial.groups[0]:
        node.start()
    trial.until(first, "d1", GENERATIONS, [(2,)])
    trial.settle(1)
    same(trial.sql(first, "d1", "CREATE ROLE after", "TABLE t"), [(1,)])
    assert refuses_token(trial, second, old_token, 1)
    eventually("the end", lambda: any("the old keys are retired" in own.output() for own in trial.groups[0]))
    # It was asked for the members and the leader, and was never sent anything else.
    same(set(intruder.requests) - {REQUEST_NODES, REQUEST_LEADER}, set())


def rotations_in_a_row(trial):
    """A group is back just long enough to catch up, and misses the next rotation too. Another group gets all keys."""
    first, unsteady, steady = with_databases(trial, [1, 1, 1])
    connection = trial.connect(first.url("nodedb"))

    def version():
        return value(connection, "SELECT directory_version FROM ndb_groups WHERE id = 0")

    def rotate_after_a_visit():
        unsteady.start()
        trial.until(unsteady, "d1", GENERATIONS, connection.execute(GENERATIONS).fetchall())
        # Its next poll reports the keys, unless one just has. Their delivery ends up to half a second after that.
        before, deadline = version(), time.monotonic() + 3
        eventually("its report", lambda: version() != before or time.monotonic() > deadline)
        unsteady.kill()
        outcome, _ = attempt(connection, "ROTATE CLUSTER KEYS")
        return outcome != "55000"

    rotate(trial)
    unsteady.kill()
    assert "Group 1 has not taken the new keys" in rotate(trial)
    for generation in range(4, 8):
        eventually("a rotation", rotate_after_a_visit)
        trial.until(steady, "d2", GENERATIONS, [(generation,)])
        trial.sql(first, "d2", f"INSERT INTO t VALUES ({generation})")


def after_a_rotation(trial):
    """A split, a new group and a recovered group each follow a rotation, and each is followed by one."""
    [first] = with_databases(trial, [1])
    replica = trial.join(0, "--no-vote")
    trial.until(first, "nodedb", "SELECT count(*) FROM ndb_nodes WHERE problem IS NULL", [(2,)])
    rotate(trial)
    cluster(trial, first, "split", "--nodes", 2, "--databases", "d0", "--timeout", 300)
    trial.until(first, "nodedb", "SELECT split FROM ndb_groups", [("finished",)] * 2)
    trial.groups = {0: [first], 1: [replica]}
    rotate(trial)
    trial.until(first, "d0", GENERATIONS, [(3,)])
    # A group that has no nodes needs no keys.
    same(cluster(trial, replica, "group", "add").stdout, "group 2\n")
    rotate(trial)
    trial.until(first, "d0", GENERATIONS, [(4,)])
    third = trial.join(2, through=replica)
    trial.settle(2)
    trial.sql(replica, "d0", "CREATE DATABASE d2 raft_group = 2", "INSERT INTO t VALUES (1)")
    # The recovered node has missed a rotation.
    eventually("a rotation", lambda: "Group" not in rotate(trial))
    replica.kill()
    assert "Group 1 has not taken the new keys" in rotate(trial)
    # The command waits only ten seconds for the groups that answer.
    trial.until(third, "d2", GENERATIONS, trial.sql(first, "nodedb", GENERATIONS))
    cluster(trial, replica, "recover", "--accept-data-loss", *trial.joining(third))
    replica.start()
    trial.until(third, "d0", "TABLE t", [(1,)])
    first.kill()
    cluster(trial, first, "recover", "--accept-data-loss", *trial.joining(replica))
    first.start()
    trial.until(first, "d0", "TABLE t", [(1,)])
    rotate(trial)
    [(generation,)] = trial.sql(first, "nodedb", GENERATIONS)
    for database in ("d0", "d2"):
        trial.until(first, database, GENERATIONS, [(generation,)])


def commands(trial):
    """Each command of `ndb cluster` works with a node of another group than group 0, or says why not."""
    first, second = with_databases(trial, [1, 2])
    listed = trial.ndb("cluster", "--help").stdout.split("Commands:\n")[1].split("\n\n")[0]
    tried = {
        "local",
        "init",
        "token",
        "status",
        "remove",
        "group",
        "split",
        "rotate-keys",
        "transfer",
        "passwd",
        "recover",
    }
    same({line.split()[0] for line in listed.splitlines() if line[2] != " "} - {"help"}, tried)
    for words, expected in [
        (["init"], "is open in process"),
        (["rotate-keys"], "only in group 0"),
        (["split", "--nodes", 2, "--databases", "d1"], "not a read replica"),
        (["group", "remove", 1], "still has the database"),
        (["recover", "--accept-data-loss", "--keep-groups"], "is open in process"),
    ]:
        done = cluster(trial, second, *words, status=None)
        assert done.returncode and expected in done.stderr, done
    same(attempt(trial.connect(second.url("d1")), "ROTATE CLUSTER KEYS")[0], "55000")
    same(cluster(trial, second, "token").stdout.strip(), trial.token)
    assert "of group 1" in trial.ndb("cluster", "status", "--url", first.url("d1")).stderr
    assert "of group 1" in cluster(trial, second, "status").stderr
    status = cluster(trial, second, "status").stdout
    assert all(node.fields["peer"] in status for node in trial.groups[1]) and first.fields["peer"] not in status
    same(cluster(trial, second, "group", "add").stdout, "group 2\n")
    cluster(trial, second, "group", "remove", 2, "--keep-keys")
    same(cluster(trial, second, "transfer").stdout, "node 2 leads\n")

    def set_password():
        words = [trial.options.ndb, "cluster", "passwd", "--data-dir", second.data_dir]
        return subprocess.run(words, input="Secret\n", capture_output=True, text=True, timeout=600)

    first.kill()
    done = set_password()
    assert done.returncode and "group 0" in done.stderr, done
    first.start()
    trial.settle(1)
    done = set_password()
    same(done.returncode, 0)
    for node, database in [(first, "d0"), (second, "d1")]:
        assert "password" in trial.refusal(node, database, password="wrong")
        with trial.connect(node.url(database), password="Secret") as connection:
            same(value(connection, "SELECT current_user"), "nodedb")
    cluster(trial, second, "remove", 2)
