"""Counts the cores that statements ask on a server with 32, and compares the answers with PostgreSQL's.

    python -m queries.sharding --ndb PATH [--ref CONNINFO] [--seed 1] [--long]

The statements fix a `shard_by` column or a unique column, or use a table with `shards = 1`. The counts come from the
metric `ndb_core_requests_total`. The reads are repeated after kill -9. `--long` adds changes of the tables, every type of
column, dumps, a template, and another number of cores.
"""

import argparse
import contextlib
import random
import re
import subprocess
import sys

import psycopg
from psycopg.conninfo import make_conninfo

from testbed.server import Postgres, Server, pg_tool

# PostgreSQL does not get what is between « and ».
SCHEMA = """
CREATE TABLE tenants (id bigint PRIMARY KEY, name text);
CREATE TABLE orders (t int REFERENCES tenants ON DELETE CASCADE, id int, code text, n int, PRIMARY KEY (t, id),
    UNIQUE (t, code)) «WITH (shard_by = 't')»;
CREATE TABLE notes (n int, t smallint, code text,
    FOREIGN KEY (t, code) REFERENCES orders (t, code) ON DELETE CASCADE ON UPDATE CASCADE) «WITH (shard_by = 't')»;
CREATE TABLE events (id int UNIQUE, kind text, t int) «WITH (shard_by = 't, kind', engine = 'columnar')»;
CREATE TABLE small (id int PRIMARY KEY, name text UNIQUE) «WITH (shards = 1)»;
CREATE TABLE users (id int PRIMARY KEY, email text UNIQUE, a int, b int, nick text, gone bool, n int,
    UNIQUE NULLS NOT DISTINCT (a, b));
CREATE UNIQUE INDEX ON users (lower(nick)) WHERE NOT gone;
INSERT INTO tenants SELECT g, 'tenant ' || g FROM generate_series(0, 19) g;
INSERT INTO orders SELECT g % 20, g / 20, 'c' || g / 20, g FROM generate_series(0, 99) g;
INSERT INTO notes SELECT g, nullif(g % 20, 0), 'c' || g % 3 FROM generate_series(0, 99) g;
INSERT INTO events SELECT g, 'k' || g % 3, g % 20 FROM generate_series(0, 99) g;
INSERT INTO small SELECT g, 's' || g FROM generate_series(0, 39) g;
INSERT INTO users SELECT g, 'u' || g, g % 20, nullif(g / 20, 0), 'N' || g % 20, g >= 20, 0 FROM generate_series(0, 59) g;
ANALYZE
"""

# The most cores that a statement may ask, and the statement. {t} and {u} are two tenants.
READS = [
    (1, "SELECT * FROM orders WHERE t = {t} ORDER BY id DESC LIMIT 2"),
    (1, "SELECT count(*) FROM orders WHERE t = {t}.0"),
    (2, "SELECT code, sum(n) FROM notes WHERE t IN ({t}, {u}) GROUP BY code"),
    (2, "SELECT * FROM notes WHERE t IS NULL OR t = {t} AND n > 20"),
    (1, "SELECT * FROM notes WHERE t = 100000"),
    (2, "SELECT * FROM events WHERE (t, kind) IN (({t}, 'k0'), ({u}, 'k1'))"),
    (1, "SELECT * FROM orders o JOIN notes USING (t, code) JOIN tenants e ON e.id = o.t WHERE o.t = {t}"),
    (1, "SELECT o.id, count(n.n) FROM orders o LEFT JOIN notes n ON n.t = o.t WHERE o.t = {t} GROUP BY 1"),
    (1, "SELECT name, (SELECT max(n) FROM notes WHERE t = e.id) FROM tenants e WHERE id = {t}"),
    (1, "SELECT id FROM orders o WHERE t = {t} AND NOT EXISTS (SELECT FROM notes WHERE (t, code) = (o.t, o.code))"),
    (2, "SELECT * FROM events e RIGHT JOIN orders o ON e.t = o.t AND kind = 'k1' WHERE o.t = {t}"),
    (32, "SELECT count(*), count(n.n) FROM orders o LEFT JOIN notes n ON n.t = o.t AND o.t = {t}"),
    (1, "SELECT code FROM orders WHERE t = {t} EXCEPT SELECT code FROM notes WHERE t = {t}"),
    (1, "SELECT count(*) FROM small a JOIN small b ON a.id < b.id WHERE a.id IN ({t}, {u})"),
    (1, "SELECT * FROM small WHERE name > 's3'"),
    (2, "SELECT * FROM users WHERE email = 'u{t}'"),
    (1, "SELECT count(*) FROM users WHERE email = 'nobody'"),
    (4, "SELECT * FROM users WHERE email IN ('u{t}', 'u{u}')"),
    (2, "SELECT * FROM users WHERE b = 1 AND a = {t} ORDER BY id LIMIT 1"),
    (2, "SELECT * FROM users WHERE a = {t} AND b IS NULL"),
    (2, "SELECT * FROM users WHERE lower(nick) = 'n{t}' AND NOT gone"),
    (32, "SELECT * FROM users WHERE lower(nick) = 'n{t}'"),
    (2, "SELECT * FROM events WHERE id = {t}"),
    (3, "SELECT * FROM users JOIN orders ON t = a WHERE email = 'u{t}'"),
]
WRITES = [
    (1, "INSERT INTO orders VALUES ({t}, 100, 'new', 0); INSERT INTO notes VALUES (0, {t}, 'new')"),
    (1, "UPDATE orders SET code = code || 'x' WHERE t = {t}"),
    (2, "UPDATE orders SET t = {u}, id = 200 WHERE t = {t} AND code = 'c1x'"),
    (2, "UPDATE notes SET t = NULL WHERE t = {t} AND n < 50"),
    (3, "UPDATE events SET t = {u} WHERE id = {t}"),
    (1, "DELETE FROM tenants WHERE id = {t}"),
    (1, "INSERT INTO small VALUES (100, 's1'), (101, 'new') ON CONFLICT (name) DO NOTHING"),
    (2, "UPDATE users SET n = n + 1 WHERE email = 'u{t}'; SELECT * FROM users WHERE email = 'u{t}' FOR UPDATE"),
    (2, "DELETE FROM events WHERE id = {u}"),
]
CHANGES = """
ALTER TABLE notes ALTER t TYPE bigint;
ALTER TABLE orders DROP CONSTRAINT orders_pkey;
ALTER TABLE events ADD PRIMARY KEY (t, kind, id);
ALTER TABLE small ALTER id TYPE bigint;
«ALTER TABLE users SET (shard_by = 'id');» ANALYZE
"""
# Two values of a type, and another spelling of the first.
TYPES = {
    "bool": ("t", "f", "yes"),
    "numeric": ("1.5", "NaN", "1.500"),
    "numeric(6,1)": ("1.54", "2", "1.5"),
    "real": ("0", "NaN", "-0"),
    "char(4)": ("a", "b", "a  "),
    "citext": ("Ab", "b", "aB"),
    'text COLLATE "und-x-icu"': ("a", "B", "a"),
    "bytea": ("\\x0001", "a", "\\000\\001"),
    "uuid": ("a" * 32, "b" * 32, "A" * 32),
    "date": ("2020-01-02", "infinity", "Jan 2 2020"),
    "timestamptz(0)": ("2020-01-01 01:00:00.2+1", "infinity", "2020-01-01 00:00+0"),
    "timetz": ("01:00+1", "00:00+0", "01:00:00+01"),
    "interval": ("1 day", "1 year", "24 hours"),
    "inet": ("10.0.0.1", "::1", "10.0.0.1/32"),
    "numrange": ("[1,2)", "empty", "[1.0,2.00)"),
    "jsonb": ('{"a": 1}', "[]", '{"a":1.0}'),
    "int[]": ("{1,2}", "{}", "{ 1, 2}"),
    "mood": ("sad", "glad", "sad"),
}


def answer(connection, sql):
    cursor = connection.execute(sql)
    while cursor.nextset():
        pass
    return sorted(map(repr, cursor.fetchall())) if cursor.description else cursor.statusmessage


class Trial:
    def __init__(self, server, reference, seed):
        self.server, self.reference, self.failures, self.checks = server, reference, 0, 0
        self.tenants = random.Random(seed).sample(range(1, 20), 2)
        self.own = self.connect()

    def connect(self, database="nodedb"):
        return psycopg.connect(self.server.url(database), autocommit=True)

    def expect(self, is_right, message):
        self.checks += 1
        if not is_right:
            self.failures += 1
            print(message)

    def compare(self, sql):
        found, expected = answer(self.own, re.sub("[«»]", "", sql)), answer(self.reference, re.sub("«.*?»", "", sql))
        self.expect(found == expected, f"{sql}\n  NodeDB: {found}\n  PostgreSQL: {expected}")

    def script(self, text):
        for sql in re.split(r";\n", text):
            self.compare(sql)

    def requests(self):
        counts = re.findall(r"^ndb_core_requests_total\S+ (\d+)", self.server.get("/metrics", 60), re.M)
        assert len(counts) == self.server.cores
        return counts

    def check(self, most, sql):
        self.count_cores(most, sql)
        self.compare(sql)

    def count_cores(self, most, sql):
        """Background jobs send requests too, so a core counts only if every run asks it."""
        asked = set(range(self.server.cores))
        for _ in range(4):
            before = self.requests()
            with self.own.transaction(force_rollback=True):
                self.own.execute(sql)
            after = self.requests()
            asked = {core for core in asked if before[core] != after[core]}
            if len(asked) <= most:
                break
        self.expect(len(asked) <= most, f"{sql}\n  asks {len(asked)} cores, and not at most {most}")

    def run(self, statements, executor="auto"):
        self.own.execute(f"SET small_executor = {executor}")
        for most, sql in statements:
            self.check(most, sql.format(t=self.tenants[0], u=self.tenants[1]))

    def restart(self, cores):
        self.server.restart(cores)
        self.own = self.connect()


def old_snapshots(trial):
    """A unique index has no entries at a snapshot from before its creation."""
    with trial.connect() as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT * FROM tenants WHERE id = 0")
        trial.compare("CREATE UNIQUE INDEX ON tenants (name)")
        trial.compare("UPDATE users SET email = 'later', id = -id WHERE email = 'u50'")
        for sql, rows in [
            *((f"SELECT 1 FROM tenants WHERE name = 'tenant {t}'", 1) for t in trial.tenants),
            ("SELECT 1 FROM users WHERE email = 'u50'", 1),
            ("SELECT 1 FROM users WHERE email = 'later'", 0),
        ]:
            trial.expect(len(answer(old, sql)) == rows, f"{sql}\n  is wrong at an old snapshot")
        old.execute("ROLLBACK")
    trial.compare("DROP INDEX tenants_name_idx")


def frontiers(trial):
    """Edges that are placed by their source are read only on the cores of a frontier's vertices."""
    trial.own.execute("""
        CREATE TABLE stops (id bigint PRIMARY KEY);
        CREATE TABLE legs (src int REFERENCES stops, dst int REFERENCES stops) WITH (shard_by = 'src');
        INSERT INTO stops SELECT generate_series(1, 63);
        INSERT INTO legs SELECT g / 2, g FROM generate_series(2, 63) g;
        CREATE PROPERTY GRAPH tree VERTEX TABLES (stops)
            EDGE TABLES (legs SOURCE KEY (src) REFERENCES stops (id) DESTINATION KEY (dst) REFERENCES stops (id));
        ANALYZE stops, legs""")
    ends = "SELECT id FROM GRAPH_TABLE (tree MATCH {} WHERE a.id = 1 COLUMNS (b.id))".format
    for executor in ("off", "auto"):
        trial.own.execute(f"SET small_executor = {executor}")
        for most, sql, expected in [
            (1, ends("(a)->(b)"), [2, 3]),
            (3, ends("(a)->()->(b)"), range(4, 8)),
            (3, ends("(a)->{1,2}(b)"), range(2, 8)),
            (7, ends("ANY SHORTEST (a)->{1,3}(b)"), range(2, 16)),
            (3, ends("ANY CHEAPEST (a)-[e COST 1]->{1,2}(b)"), range(2, 8)),
            (7, f"SELECT id FROM stops WHERE id IN ({ends('(a)->{1,2}(b)')})", range(2, 8)),
        ]:
            trial.count_cores(most, sql)
            trial.expect(sorted(row[0] for row in trial.own.execute(sql)) == list(expected), f"{sql}\n  is wrong")
    trial.own.execute("DROP PROPERTY GRAPH tree; DROP TABLE legs, stops")


def types(trial):
    trial.script("CREATE EXTENSION citext;\nCREATE TYPE mood AS ENUM ('sad', 'glad')")
    for name, (first, second, same) in TYPES.items():
        for key in ("", ", PRIMARY KEY (v, n)"):
            trial.compare(f"CREATE TABLE typed (n int, v {name}, w {name} UNIQUE{key}) «WITH (shard_by = 'v')»")
            trial.compare(f"INSERT INTO typed VALUES (1, '{first}', '{second}'), (2, '{second}', '{first}')")
            for connection in (trial.own, trial.reference):
                with connection.cursor().copy("COPY typed (n, v) FROM STDIN") as copy:
                    copy.write_row((3, first))
            trial.compare(f"UPDATE typed SET v = '{first}' WHERE v = '{second}'")
            trial.check(1, f"SELECT n FROM typed WHERE v = '{same}'")
            trial.check(2, f"SELECT n FROM typed WHERE w = '{same}'")
            trial.compare("DROP TABLE typed")


def copies(trial):
    """Dumps and templates keep the options."""
    server = trial.server
    trial.own.close()
    with trial.connect() as own:
        own.execute("CREATE DATABASE copied TEMPLATE nodedb")
        for name, command in [("by_ndb", [server.ndb, "dump", "--url"]), ("by_pg", [pg_tool("pg_dump")])]:
            own.execute(f"CREATE DATABASE {name}")
            dump = subprocess.check_output([*command, server.url()])
            load = [pg_tool("psql"), "-qvON_ERROR_STOP=1", server.url(name)]
            subprocess.run(load, input=dump, check=True, stdout=subprocess.DEVNULL)
    for name in ("copied", "by_ndb", "by_pg"):
        trial.own = trial.connect(name)
        trial.run(READS)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--ref", help="a superuser's connection string for PostgreSQL; default: start one")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--long", action="store_true")
    arguments = parser.parse_args()
    with contextlib.ExitStack() as stack:
        address = arguments.ref or stack.enter_context(Postgres(initdb_options=["--locale=C.UTF-8"])).url()
        admin = stack.enter_context(psycopg.connect(address, autocommit=True))
        admin.execute("CREATE DATABASE sharding")
        stack.callback(admin.execute, "DROP DATABASE sharding (FORCE)")
        reference = stack.enter_context(psycopg.connect(make_conninfo(address, dbname="sharding"), autocommit=True))
        trial = Trial(
            stack.enter_context(Server(arguments.ndb, cores=32, options=["--shards", "32"])), reference, arguments.seed
        )
        trial.script(SCHEMA)
        trial.run(READS, "off")
        old_snapshots(trial)
        frontiers(trial)
        trial.run(WRITES)
        trial.tenants.reverse()
        trial.restart(32)
        trial.run(READS)
        if arguments.long:
            trial.script(CHANGES)
            trial.run(READS, "on")
            types(trial)
            copies(trial)
            trial.restart(5)
            trial.run(READS)
    print(f"sharding: {trial.checks} checks, {trial.failures} failed")
    return trial.failures > 0


if __name__ == "__main__":
    sys.exit(main())
