"""Flips one bit in a stopped data directory, and checks that the damage stays local.

The directory has every engine and kind of index, a cold table and a table of peers. It was stopped in order or by kill -9.
A bit is in use if `ndb check` notices its change. In every second trial a debug build reads no page at its start, so a
statement finds the damage.

* No answer is wrong. At most one table fails, with XX001 and its name, and none fails for a damaged index.
* The start fails only for damage to the catalog, a manifest or the log.
* `ndb salvage` dumps only right rows, and reports as many lost rows as are missing.

    python -m storage.damage --ndb ../target/debug/ndb [--trials 200] [--seed 1]

With NODEDB_KEY_FILE in the environment, the directory is encrypted.
"""

import argparse
import collections
import contextlib
import os
import pathlib
import random
import re
import shutil
import subprocess
import sys
import tempfile
import time

import psycopg

from testbed.server import NotReady, Server

BLOCK = 8192
SCHEMA = """
CREATE TYPE mood AS ENUM ('calm', 'busy');
CREATE TABLE people (id int PRIMARY KEY, gone int, n int, email text UNIQUE, mood mood);
CREATE INDEX ON people (n); CREATE INDEX ON people (mood, n); ALTER TABLE people DROP COLUMN gone;
CREATE TABLE notes (id int PRIMARY KEY, n int, body text, v vector(3), place geometry, tags int[]);
CREATE INDEX ON notes USING fulltext (body); CREATE INDEX ON notes USING hnsw (v vector_l2_ops);
CREATE INDEX ON notes USING rtree (place); CREATE INDEX ON notes USING gin (tags);
CREATE TABLE facts (id int PRIMARY KEY, n int, label text) WITH (engine = 'columnar', shards = 1);
CREATE TABLE lines (id int, n int);
CREATE TABLE pairs (id int PRIMARY KEY, n int) WITH (engine = 'kv');
CREATE TABLE shared (id int PRIMARY KEY, n int) WITH (sync = 'peers');
CREATE TABLE cold AS SELECT i AS id, md5(i::text) AS body FROM generate_series(1, 200) i;
CREATE TABLE files (id int PRIMARY KEY, n int, content text)
"""
# The rest of a row after `id` and `n`.
VALUES = {
    "people": ", md5(i::text), (ARRAY['calm', 'busy'])[1 + i % 2]::mood",
    "notes": ", 'w' || i % 7 || ' ' || md5(i::text), ARRAY[i, i % 5, 1]::vector, ST_MakePoint(i % 50, i / 50), ARRAY[i % 9]",
    "facts": ", 'label ' || i % 30",
    "lines": "",
    "pairs": "",
    "shared": "",
    "files": ", repeat(md5(i::text), CASE WHEN i % 300 = 1 THEN 17000 ELSE 1 END)",
}
QUERIES = [(table, f"SELECT * FROM {table} ORDER BY id") for table in VALUES]
QUERIES += [(table, f"SELECT count(*), sum(n) FROM {table} WHERE id BETWEEN 20 AND 90") for table in VALUES]
QUERIES += [
    ("cold", "SELECT * FROM cold ORDER BY id"),
    ("people", "SELECT id FROM people WHERE n BETWEEN 3 AND 5 ORDER BY id"),
    ("people", "SELECT id FROM people WHERE mood = 'busy' AND n = 7 ORDER BY id"),
    ("people", "SELECT id FROM people WHERE email = md5('12')"),
    ("notes", "SELECT id FROM notes WHERE text_match(body, 'w3') ORDER BY id"),
    ("notes", "SELECT id FROM notes ORDER BY v <-> '[40,1,1]' LIMIT 5"),
    ("notes", "SELECT id FROM notes WHERE ST_DWithin(place, ST_MakePoint(9, 2), 2) ORDER BY id"),
    ("notes", "SELECT id FROM notes WHERE tags @> '{4}' ORDER BY id"),
]
QUERIES += [(table, f"UPDATE {table} SET n = -1 WHERE id = 12 RETURNING id") for table in VALUES]


def change(db, first, last):
    """The tables are written in turn, so that their rows would share blocks if they could."""
    for table, values in VALUES.items():
        db.execute(f"INSERT INTO {table} SELECT i, i % 40{values} FROM generate_series({first}, {last}) i")
        db.execute(f"UPDATE {table} SET n = n + 1 WHERE id % 23 = {first % 23}")
        db.execute(f"DELETE FROM {table} WHERE id % 97 = {first % 97 + 1}")


def answers(server):
    """The rows or the error of each query."""
    with psycopg.connect(server.url(), autocommit=True) as db:
        db.execute("SET vector_recall = 1")
        for _, query in QUERIES:
            try:
                yield db.execute(query).fetchall()
            except psycopg.Error as error:
                yield error


def run(*command):
    done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    return done.returncode, done.stdout + done.stderr


def dumped_rows(dump):
    blocks = re.findall(r"^COPY public\.(\w+) [^\n]*\n(.*?)^\\\.$", dump, re.M | re.S)
    return collections.Counter((table, row) for table, rows in blocks for row in rows.splitlines())


def make_originals(ndb, folder):
    """Makes the directories `killed` and `stopped`, which have equal rows. Returns these rows and the answers."""
    with Server(ndb, folder / "work", 2, ["--shards", "4"]) as server:
        with psycopg.connect(server.url(), autocommit=True) as db:
            db.execute(SCHEMA)
            db.execute(f"CREATE TABLESPACE lake LOCATION 'file://{folder}/lake'")
            db.execute("ALTER TABLE cold SET TABLESPACE lake")
            db.execute(f"INSERT INTO facts SELECT i, i{VALUES['facts']} FROM generate_series(1001, 5400) i")
            # An idle table is converted to columns after half a second.
            time.sleep(1.5)
            for first in range(1, 300, 100):
                change(db, first, first + 99)
            db.execute("CHECKPOINT")
            change(db, 301, 350)
        rows = dumped_rows(run(ndb, "dump", "--url", server.url())[1])
        for name, end in ("killed", server.kill), ("stopped", server.stop):
            end()
            shutil.copytree(server.data_dir, folder / name)
            server.start()
        return rows, list(answers(server))


def flip(ndb, data, r):
    """Flips a bit that is in use, and returns what `ndb check` says. All blocks of the store are equally likely."""
    pattern = r.choices(["store/*", "wal/wal-*", "manifest"], [85, 14, 1])[0]
    while True:
        path = r.choice(sorted(data.glob(pattern)))
        content = path.read_bytes()
        start = r.randrange(0, len(content.rstrip(b"\0")) or 1, BLOCK)
        if used := len(content[start : start + BLOCK].rstrip(b"\0")):
            at = start + r.randrange(used)
            path.write_bytes(content[:at] + bytes([content[at] ^ 1 << r.randrange(8)]) + content[at + 1 :])
            status, said = run(ndb, "check", data)
            if status:
                return said
            path.write_bytes(content)


def serve(ndb, data, found, expected, trial):
    """Returns the outcome of a start on the damaged directory."""
    try:
        server = Server(ndb, data, [1, 2, 4][trial % 3], environment={"NODEDB_TEST_FAULT": "no_preload" * (trial % 2)})
    except NotReady as refusal:
        last = str(refusal).split("error", 1)[-1]
        part = re.search(r"catalog|manifest|\blog\b", last)
        assert part, f"the start has failed: {refusal}"
        return f"no start: {part[0]}"
    with server:
        failed = set()
        for (table, query), wanted, got in zip(QUERIES, expected, answers(server), strict=True):
            if isinstance(got, psycopg.errors.DataCorrupted) and f'"{table}' in str(got) and "the index" not in found:
                failed.add(table)
            # A text search needs its index, which the next start builds.
            elif not (trial % 2 and "text_match" in query and getattr(got, "sqlstate", "") == "55000"):
                assert got == wanted, f"{query}: {str(got)[:300]}"
        assert len(failed) <= 1, f"several tables fail: {failed}"
        assert server.stop() == 0, server.tail()
        if "the index" in found:
            server.environment = None
            server.start()
            assert not any(isinstance(got, psycopg.Error) for got in answers(server)), "an index was not rebuilt"
            server.stop()
    return "one table fails" if failed else "all works"


def salvage(ndb, data, rows):
    output = data.with_name("salvaged")
    shutil.rmtree(output, ignore_errors=True)
    status, said = run(ndb, "salvage", data, output)
    if re.search(r"catalog|manifest|all rows of shard 0", said):
        assert status, said
        return "salvage: catalog or manifest"
    assert (output / "nodedb.sql").exists(), said
    if "possibly lost" in said:
        return "salvage: unknown losses"
    # The trial may have updated row 12.
    saved = dumped_rows((output / "nodedb.sql").read_text().replace("\n12\t-1", "\n12\t12"))
    assert not saved - rows, f"wrong rows: {str(list(saved - rows))[:300]}\n{said}"
    missing = collections.Counter(table for table, _ in rows - saved)
    reported = {table: int(count) for count, table in re.findall(r'lost: (\d+) rows of table "(\w+)"', said)}
    assert missing == reported and status == bool(missing), f"missing: {missing}\n{said}"
    return "salvage: listed losses" if missing else "salvage: all rows"


def vacuum_beside_damage(ndb):
    """`VACUUM FULL` of a whole table passes the damaged rows of another one."""
    with Server(ndb, cores=1) as server:
        with psycopg.connect(server.url(), autocommit=True) as db:
            db.execute("CREATE TABLE whole (id int); CREATE TABLE broken (id int, body text) WITH (shards = 1)")
            db.execute("INSERT INTO broken VALUES (1, 'QZXJKWVYPLMH'), (2, ''), (3, '')")
            db.execute("DELETE FROM broken WHERE id = 2")
        server.stop()
        for path in pathlib.Path(server.data_dir).glob("store/*"):
            path.write_bytes(path.read_bytes().replace(b"XJKWVYP", b"YJKWVYP"))
        server.start()
        with psycopg.connect(server.url(), autocommit=True) as db:
            warnings = []
            db.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
            db.execute("VACUUM FULL whole")
        assert any("damaged" in warning for warning in warnings), warnings


def salvage_of_a_damaged_version(ndb):
    """A flipped bit in the version field of a WAL frame is damage, and not the format of another release.

    The stored settings of the database do not keep it from being dumped either.
    """
    with Server(ndb, cores=1) as server:
        with psycopg.connect(server.url(), autocommit=True) as db:
            db.execute("ALTER DATABASE nodedb SET default_transaction_read_only = on")
            db.execute("CREATE TABLE t (body text)")
            db.execute("INSERT INTO t VALUES ('kept')")
            db.execute("CHECKPOINT")
            db.execute("INSERT INTO t VALUES ('QZXJKWVYPLMH')")
        server.kill()
        [path] = [own for own in pathlib.Path(server.data_dir).glob("wal/wal-*") if b"XJKWVYP" in own.read_bytes()]
        content, output = bytearray(path.read_bytes()), pathlib.Path(server.folder, "salvaged")
        # The version follows the magic bytes. See docs/format/wal.md.
        frame = content.rindex(b"NDBW", 0, content.index(b"XJKWVYP"))
        content[frame + 4] ^= 2
        # A seal behind the frame would show that it is damaged, whatever its version.
        path.write_bytes(content[: frame + 4096].ljust(len(content), b"\0"))
        status, said = run(ndb, "salvage", server.data_dir, output)
        assert status == 1 and said.count("lost") == 1 and "format version" in said, said
        assert list(dumped_rows((output / "nodedb.sql").read_text())) == [("t", "kept")], said


def listening_ports(pid):
    sockets = {link.readlink().name for link in pathlib.Path(f"/proc/{pid}/fd").iterdir()}
    lines = map(str.split, pathlib.Path("/proc/net/tcp").read_text().splitlines())
    return [int(own[1][-4:], 16) for own in lines if own[3] == "0A" and f"socket:[{own[9]}]" in sockets]


def try_login(port):
    url = f"postgres://nodedb@127.0.0.1:{port}/nodedb?sslmode=disable&gssencmode=disable&connect_timeout=2"
    try:
        with psycopg.connect(url):
            return "logged in"
    except psycopg.Error as error:
        return str(error)


def salvage_without_the_password(ndb):
    """A salvage serves its copy on this machine. It lets nobody in, also if the superuser's password is lost."""
    with Server(ndb, cores=1, options=["--shards", "4"]) as server:
        with psycopg.connect(server.url(), autocommit=True) as db:
            db.execute("ALTER ROLE nodedb SET app.mark = 'QZXJKWVYPLMH'")
            db.execute("ALTER ROLE nodedb PASSWORD 'pw'")
            db.execute("VACUUM FULL")
        server.stop()
        for path in pathlib.Path(server.data_dir).glob("store/*"):
            path.write_bytes(path.read_bytes().replace(b"XJKWVYP", b"YJKWVYP"))
        command, answers = [ndb, "salvage", server.data_dir, f"{server.folder}/salvaged"], ""
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            while process.poll() is None and not re.search("logged in|no password", answers):
                time.sleep(0.02)
                with contextlib.suppress(OSError):
                    answers = " ".join(map(try_login, listening_ports(process.pid)))
            said = process.stdout.read()
        assert "sys.roles" in said and "nodedb.sql" in said, f"no role is lost, or nothing is dumped: {said}"
        assert "logged in" not in answers, "a client has logged in without a password"


def marks_of(data):
    """The number of `Marks` records in a node's Raft log. See docs/format/raft.md."""
    return sum(len(re.findall(rb"NDBR.{16}\x03", path.read_bytes(), re.S)) for path in data.glob("raft/log-*"))


def salvage_of_a_member(ndb):
    """A salvage has the commits that are only in the Raft log, and reports damage to that log."""
    with Server(ndb, cores=2, options=["--cluster-port", "0"], is_started=False) as server:
        data, copy = pathlib.Path(server.data_dir), pathlib.Path(server.folder, "copy")
        assert run(ndb, "cluster", "init", "--data-dir", data)[0] == 0
        server.start()
        server.wait_until(lambda: server.get("/readyz") == "ready: leader", 0.05)
        with psycopg.connect(server.url(), autocommit=True) as db:
            db.execute("CREATE TABLE t (id int PRIMARY KEY, body text)")
            # The log must not have noted that the WAL holds the rows, which it does from time to time.
            for _ in range(30):
                db.execute("DELETE FROM t")
                db.execute("CHECKPOINT")
                shutil.rmtree(copy, ignore_errors=True)
                before = marks_of(data)
                server.copy_data(copy, ["raft"])
                db.execute("INSERT INTO t SELECT i, repeat('x', 5000) FROM generate_series(1, 30) i")
                db.execute("DELETE FROM t WHERE id = 1")
                (copy / "raft").mkdir()
                for path in [data / "raft/identity", *data.glob("raft/log-*")]:
                    shutil.copy(path, copy / "raft")
                if marks_of(copy) == before:
                    break
        server.kill()
        status, said = run(ndb, "salvage", copy, copy.with_name("whole"))
        assert len(dumped_rows((copy.with_name("whole") / "nodedb.sql").read_text())) == 29, said
        assert status == 1 and said.count("possibly lost") == 1 and "other nodes" in said, said
        max(copy.glob("raft/log-*")).write_bytes(b"damaged")
        status, said = run(ndb, "salvage", copy, copy.with_name("damaged"))
        assert status == 1 and "cannot use the Raft log" in said and "nodedb.sql" in said, said


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--trials", type=int, default=200)
    parser.add_argument("--salvage-every", type=int, default=1, help="salvages in every n-th trial")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    args = parser.parse_args()
    r, outcomes, failures = random.Random(args.seed), collections.Counter(), 0
    # These find the place of their damage by its plain bytes.
    if "NODEDB_KEY_FILE" not in os.environ:
        vacuum_beside_damage(args.ndb)
        salvage_of_a_damaged_version(args.ndb)
        salvage_without_the_password(args.ndb)
        salvage_of_a_member(args.ndb)
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        (rows, expected), data = make_originals(args.ndb, folder), folder / "data"
        assert rows and not any(isinstance(got, psycopg.Error) for got in expected), str(expected)[-2000:]
        for trial in range(args.trials):
            shutil.rmtree(data, ignore_errors=True)
            data.with_suffix(".log").unlink(missing_ok=True)
            shutil.copytree(folder / (state := r.choice(["killed", "stopped"])), data)
            found = flip(args.ndb, data, r)
            try:
                outcomes[serve(args.ndb, data, found, expected, trial)] += 1
                if trial % args.salvage_every == 0:
                    outcomes[salvage(args.ndb, data, rows)] += 1
            except (AssertionError, psycopg.Error) as failure:
                failures += 1
                print(f"seed {args.seed}, trial {trial}, {state}: {found}  {failure}\n", flush=True)
    print("; ".join(f"{outcome} {count}" for outcome, count in sorted(outcomes.items())))
    print(f"damage: {args.trials - failures} passed {failures} failed")
    return failures > 0


if __name__ == "__main__":
    sys.exit(main())
