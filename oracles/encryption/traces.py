"""No write to an encrypted data directory has a value or a name in clear (K1).

strace records every write of a server, so a file that is deleted or overwritten later counts too. Each trial runs on a
plain node first. There the same search must find each mark, in the expected kind of file.
"""

import codecs
import collections
import contextlib
import http.client
import os
import pathlib
import random
import re

from storage.space import Marks, marked_tables
from testbed.server import Server
from testbed.suite import Skipped, value, wait

WRITE = re.compile(rb"\d+ +\w+\(\d+<([^>]*)>")
# A place's writes are searched together once they have so many bytes.
BATCH_BYTES = 16 << 20
SPILLED_ROWS = 200_000


def require_root():
    if os.getuid() != 0:
        raise Skipped("traced_keys", "only root can trace a process that has a key")


class Traced(Server):
    """A server whose writes are appended to the file `LOG.trace`."""

    def serve_command(self):
        # With -D the server stays the child of this process. strace cannot see the writes of io_uring.
        strace = ["strace", "-D", "-f", "-qq", "-y", "-A", "--seccomp-bpf", "-s", str(1 << 26), "-e", "signal=none"]
        strace += ["-e", "trace=write,writev,pwrite64,pwritev,pwritev2", "-o", f"{self.log}.trace"]
        return [*strace, *super().serve_command(), "--io", "threads"]

    def writes(self):
        """Yields the place and the arguments of each write to the data directory. A place is the top of a path there."""
        root = f"{self.data_dir}/"
        with open(f"{self.log}.trace", "rb") as trace:
            for line in trace:
                if (call := WRITE.match(line)) and (path := call[1].decode()).startswith(root):
                    place = re.match("raft/incoming/|[^/]*", path.removeprefix(root))[0].rstrip("/")
                    yield place, codecs.escape_decode(line[call.end() :])[0]

    def search(self, marks):
        """For each place that was written, the names of the marks in its writes. It removes the trace."""
        found, batches = collections.defaultdict(set), collections.defaultdict(bytearray)
        for place, data in self.writes():
            batches[place] += data
            if len(batches[place]) > BATCH_BYTES:
                found[place].update(marks.within(batches.pop(place)))
        for place, batch in batches.items():
            found[place].update(marks.within(batch))
        os.remove(f"{self.log}.trace")
        return dict(found)


def compare(trial, work):
    """Runs `work(name, marks, key)` without and with keys. `key()` gives the options for a new data directory.

    `work` returns the marks that a plain node must write, by stopped server and place.
    """
    require_root()
    for is_encrypted in False, True:
        marks = Marks(random.Random(trial.random.random()))
        key = lambda: ["--key-file", trial.key_file()] if is_encrypted else []
        expected, seen = work("encrypted" if is_encrypted else "plain", marks, key), set()
        for number, line in enumerate(trial.keys):
            marks.binary |= {f"key {number}": bytes.fromhex(line), f"key {number} as text": line.encode()}
        for server, places in expected.items():
            found = server.search(marks)
            seen.update(*found.values())
            assert places.keys() <= found.keys(), f"the trace has no write to {places.keys() - found.keys()}"
            if is_encrypted:
                assert not any(found.values()), f"these were written in clear: {found}"
                # This also covers what was copied by the kernel, or written by a command.
                assert not (left := marks.found(server.data_dir)), f"the files hold {left}"
            else:
                for place, names in places.items():
                    assert names <= found[place], f"the trace of a plain {place} lacks {names - found[place]}"
        missing = {*marks.texts, *marks.binary} - seen
        assert is_encrypted or not missing, f"the trace of a plain node lacks {missing}"


def other_objects(marks):
    """Statements that mark what `marked_tables` does not."""
    return [
        "CREATE ARRAY grid DIMS (x INT [1..9]) ATTRS (t TEXT) TILE_EXTENTS (3)",
        f"INSERT INTO grid VALUES (1, '{marks.text('array')}')",
        "CREATE TABLE vertices (name text PRIMARY KEY); CREATE TABLE edges (a text, b text)",
        "CREATE PROPERTY GRAPH web VERTEX TABLES (vertices) EDGE TABLES (edges "
        "SOURCE KEY (a) REFERENCES vertices (name) DESTINATION KEY (b) REFERENCES vertices (name))",
        f"INSERT INTO vertices VALUES ('a'), ('{marks.text('vertex')}')",
        f"INSERT INTO edges VALUES ('a', '{marks.text('vertex')}')",
        "CREATE TOPIC news",
        f"""PUBLISH TO news VALUE '"{marks.text("topic")}"'""",
        "CREATE TABLE past (id int PRIMARY KEY, t text) WITH SYSTEM VERSIONING",
        "CREATE CHANGE STREAM changes ON past",
        f"INSERT INTO past VALUES (1, '{marks.text('history')}')",
        "DELETE FROM past",
        f"CREATE TABLE {marks.text('name')} (id int)",
        f"CREATE MODEL m WITH (url = 'https://model.invalid/', dimensions = 3, api_key = '{marks.text('secret')}')",
    ]


def spill(trial, server, connection, mark):
    connection.execute("CREATE USER sorter")
    connection.execute("ALTER ROLE sorter BUDGET (memory = '32MB')")
    texts = (
        f"SELECT lpad(g::text, 6, '0') || repeat(md5(g::text), 8) || '{mark}' FROM generate_series(1, {SPILLED_ROWS}) g"
    )
    last = value(trial.connect(server.url(), user="sorter"), f"{texts} ORDER BY 1 OFFSET {SPILLED_ROWS - 1}")
    assert last.startswith(str(SPILLED_ROWS)) and last.endswith(mark), f"a spilled row has become {last}"


def upload(server, mark):
    body = "id,note\n" + "".join(f"{n},{mark}\n" for n in range(5000))
    with contextlib.closing(http.client.HTTPConnection(*server.address("http"), timeout=120)) as connection:
        connection.request("POST", "/v1/uploads?name=notes.csv", body, {"Content-Type": "application/octet-stream"})
        reply = connection.getresponse()
        said = reply.read().decode()
    assert reply.status == 201 and mark in said, said[:500]


def engines(trial):
    """Every engine and index, the catalog, a spill and an upload. A backup is encrypted too (K4)."""

    def work(name, marks, key):
        options = key()
        server = trial.serve(name, "--shards", "4", "--memory", "1GB", *options, kind=Traced)
        connection = trial.connect(server.url())
        for _, statements, _ in list(marked_tables(marks, 200)):
            for statement in statements:
                connection.execute(statement)
        stored = {*marks.texts, *marks.binary}
        for statement in other_objects(marks):
            connection.execute(statement)
        # A row in a row group takes no key and no location.
        wait("column blocks", lambda: value(connection, "SELECT pg_table_size('blocks') / count(*) FROM blocks") < 28)
        connection.execute("ANALYZE")
        spill(trial, server, connection, marks.text("spill"))
        upload(server, marks.text("upload"))
        connection.execute(f"BACKUP TO '{trial.folder}/{name}-backup'")
        in_backup = marks.found(f"{trial.folder}/{name}-backup")
        assert bool(in_backup) != bool(options), f"the backup of the {name} node holds {in_backup}"
        assert server.stop() == 0
        return {server: {"store": stored, "wal": {"kv", "history"}, "spill": {"spill", "upload"}}}

    compare(trial, work)


def set_aside(trial):
    """A change that a table cannot take, and the salvage that reads it. Only a debug build has this fault."""

    def work(name, marks, key):
        options, mark = key(), marks.text("change")
        server = trial.server(name, "--shards", "4", *options, kind=Traced)
        server.environment["NODEDB_TEST_FAULT"] = "fail_updates"
        server.start()
        connection = trial.connect(server.url())
        connection.execute("CREATE TABLE lost (id int PRIMARY KEY, body text)")
        connection.execute("INSERT INTO lost SELECT generate_series(1, 20), ''")
        connection.execute(f"UPDATE lost SET body = '{mark}' WHERE id = 1")
        connection.execute("CHECKPOINT")
        assert server.stop() == 0
        rescued = pathlib.Path(trial.folder, f"{name}-rescued")
        done = trial.ndb("salvage", server.data_dir, rescued, *options, status=None)
        assert (rescued / "nodedb.sql").exists(), done.stdout + done.stderr
        assert mark in (rescued / "nodedb.sql").read_text(), "the salvage has not read the change"
        assert bool(marks.found(rescued / "data")) != bool(options), "the salvage's copy is encrypted as its source is"
        return {server: {"set-aside": {"change"}}}

    compare(trial, work)


def cluster(trial):
    """A snapshot and the Raft log, between two nodes with different keys."""

    def work(name, marks, key):
        options = key()
        token = trial.ndb("cluster", "init", "--data-dir", f"{name}-a", *options).stdout.split()[0]
        first = trial.serve(f"{name}-a", "--cluster-port", "0", *options, kind=Traced)
        wait("a leader", lambda: first.get("/readyz") == "ready: leader")
        connection = trial.connect(first.url())
        connection.execute("CREATE TABLE t (body text)")
        connection.execute(f"INSERT INTO t VALUES ('{marks.text('snapshot')}')")
        connection.execute("CHECKPOINT")
        join = ["--join", first.fields["peer"], "--join-token", token]
        second = trial.serve(f"{name}-b", "--cluster-port", "0", *join, *key(), kind=Traced)
        wait("the follower", lambda: second.get("/readyz") == "ready: follower")
        trial.connect(first.url()).execute(f"INSERT INTO t VALUES ('{marks.text('entry')}')")
        rows = trial.connect(second.url(), options="-c follower_reads=on").execute("TABLE t").fetchall()
        assert {body for [body] in rows} == set(marks.texts.values()), rows
        second.kill()
        first.kill()
        return {first: {"raft": {"entry"}}, second: {"raft": {"entry"}, "raft/incoming": {"snapshot"}}}

    compare(trial, work)
