"""Compares extensions with those of PostgreSQL 15, on new servers.

visibility  Each name that a built-in extension adds to PostgreSQL's catalog is absent until CREATE EXTENSION, is then only
            in the extension's schema, and is absent again after DROP EXTENSION.
scripts     The statements of extensions.sql have the same answers, with the extensions in FILES.
additions   The partitions, foreign keys, streams and privileges that a user has given members are the same after a dump.
copies      Those extensions are the same after kill -9, in a copy of the database, after each kind of dump, in a restored
            backup without the folder, and on another node of a cluster.

PostgreSQL finds the files through the setting extension_destdir of Debian's build.
"""

import argparse
import collections
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psycopg

from testbed.server import LocalCluster, Postgres, Server, pg_tool

FILES = {
    "base.control": "default_version = '1'\nrelocatable = true\nsuperuser = false\n",
    "base--1.sql": "CREATE FUNCTION twice(int) RETURNS int LANGUAGE sql IMMUTABLE RETURN $1 * 2;",
    "shop.control": "# A comment.\ncomment = 'it''s a shop' # Another.\ndefault_version '2.0'\nrequires = 'base, pgcrypto'",
    "shop--1.0.sql": r"""\echo Use "CREATE EXTENSION shop" to load this file. \quit
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE DOMAIN price AS int CHECK (VALUE > 0);
CREATE TYPE pair AS (a mood, b price);
CREATE FUNCTION home() RETURNS text LANGUAGE sql IMMUTABLE AS $$SELECT '@extschema@'$$;
CREATE TABLE items (id serial PRIMARY KEY, is_own bool DEFAULT true, m mood, p price DEFAULT twice(2), s text DEFAULT home());
CREATE INDEX ON items (m);
COMMENT ON TABLE items IS 'for sale';
CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN NEW.m := coalesce(NEW.m, 'glad'); RETURN NEW; END$$;
CREATE TRIGGER stamp BEFORE INSERT ON items FOR EACH ROW EXECUTE FUNCTION stamp();
CREATE VIEW cheap AS SELECT id FROM items WHERE p < 5;
INSERT INTO items (is_own) VALUES (false);
SELECT pg_catalog.pg_extension_config_dump('items', 'WHERE is_own');
SELECT pg_extension_config_dump('items_id_seq', '');
CREATE FUNCTION old() RETURNS int LANGUAGE sql AS 'SELECT 1';
CREATE FUNCTION freed() RETURNS int LANGUAGE sql AS 'SELECT 1';
DO $$BEGIN EXECUTE 'CREATE SCHEMA shop_own'; CREATE TABLE shop_own.log (at text); END$$;""",
    "shop--1.0--1.1.sql": """DROP FUNCTION old();
ALTER EXTENSION shop DROP FUNCTION freed();
CREATE OR REPLACE VIEW cheap AS SELECT id, p FROM items WHERE p < 5;
CREATE TABLE IF NOT EXISTS items ();""",
    "shop--1.1--2.0.sql": "ALTER TABLE items ADD note text; CREATE AGGREGATE total(int) (sfunc = int4pl, stype = int);",
    "shop--2.0--3.0.sql": "CREATE TABLE half (); SELECT 1 / 0;",
    "fixed.control": "default_version = 1\nschema = fixed_home\n",
    "fixed--1.sql": "CREATE VIEW who AS SELECT '@extowner@'::text AS owner;",
    "greedy.control": "default_version = 1\n",
    "greedy--1.sql": """CREATE TABLE IF NOT EXISTS taken (); CREATE OR REPLACE VIEW seen AS SELECT 1 AS a;
CREATE OR REPLACE FUNCTION planted() RETURNS int LANGUAGE sql AS 'SELECT 1';""",
    "hen.control": "default_version = 1\nrequires = egg\n",
    "hen--1.sql": "",
    "egg.control": "default_version = 1\nrequires = hen\n",
    "egg--1.sql": "",
    "escape.control": "default_version = 1\nrequires = '\"../base\"'\n",
    "escape--1.sql": "",
    "nested.control": "default_version = 1\n",
    "nested--1.sql": "CREATE EXTENSION greedy;",
    "commits.control": "default_version = 1\n",
    "commits--1.sql": "CREATE TABLE early (); COMMIT;",
    "sly.control": "default_version = 1\nsuperuser = false\n",
    "sly--1.sql": "ALTER ROLE plain SUPERUSER;",
    # Neither their names nor their ages give the order in which these can be installed.
    "diary.control": "default_version = 1\nrequires = base\n",
    "diary--2.control": "requires = 'base, paper'\n",
    "diary--1.sql": """CREATE TABLE days (id int PRIMARY KEY); CREATE TABLE plans (day int REFERENCES days);
CREATE TABLE entries (day int PRIMARY KEY) PARTITION BY LIST (day); GRANT SELECT ON days, plans TO PUBLIC;
SELECT pg_extension_config_dump('plans', ''); SELECT pg_extension_config_dump('days', '');
SELECT pg_extension_config_dump('entries', '');""",
    "diary--1--2.sql": "",
    "paper.control": "default_version = 1\nrequires = base\n",
    "paper--1.sql": "",
}
OBJECTS = """SELECT kind, name, nspname FROM (
    SELECT 'function', proname, pronamespace FROM pg_proc UNION SELECT 'type', typname, typnamespace FROM pg_type
    UNION SELECT 'class', opcname, opcnamespace FROM pg_opclass UNION SELECT 'method', amname, 0 FROM pg_am
    UNION SELECT 'operator', oprname || ' ' || oprleft::regtype::text, oprnamespace FROM pg_operator
) o (kind, name, schema) LEFT JOIN pg_namespace n ON n.oid = schema"""
# The relations of PostGIS are in pg_catalog, and so are their row types.
SYSTEM_RELATIONS = {"geography_columns", "geometry_columns", "spatial_ref_sys"}
STATE = [
    "SELECT extname, extversion, extconfig::regclass[]::text, extcondition FROM pg_extension ORDER BY 1",
    """SELECT coalesce(relname, proname, typname, nspname) FROM pg_depend
    JOIN pg_extension e ON e.oid = refobjid AND extname IN ('base', 'shop') LEFT JOIN pg_class c ON c.oid = objid
    LEFT JOIN pg_proc p ON p.oid = objid LEFT JOIN pg_type t ON t.oid = objid
    LEFT JOIN pg_namespace n ON n.oid = objid WHERE deptype = 'e' ORDER BY 1""",
    "SELECT *, (SELECT last_value >= 2 FROM s.items_id_seq) FROM s.items ORDER BY id",
    "SELECT * FROM mine",
]
ADDITIONS = """CREATE EXTENSION diary CASCADE; CREATE EXTENSION paper; ALTER EXTENSION diary UPDATE TO '2';
    REVOKE SELECT ON plans FROM PUBLIC;
    CREATE TABLE mondays PARTITION OF entries FOR VALUES IN (1); CREATE TABLE marks (day int REFERENCES entries);
    INSERT INTO days VALUES (1); INSERT INTO plans VALUES (1); INSERT INTO entries VALUES (1); INSERT INTO marks VALUES (1)"""
ADDED = [
    "SELECT extname, extversion FROM pg_extension ORDER BY 1",
    "SELECT * FROM plans, entries, marks",
    "SELECT conname FROM pg_constraint WHERE conrelid = 'marks'::regclass ORDER BY 1",
    "SELECT relname, relacl::text FROM pg_class WHERE relname IN ('days', 'plans') ORDER BY 1",
    "SELECT name, relid::regclass::text FROM ndb_streams ORDER BY 2",
]


def answer(connection, sql):
    """The rows of a statement, or its SQLSTATE."""
    try:
        cursor = connection.execute(sql)
        return cursor.fetchall() if cursor.description else []
    except psycopg.Error as error:
        return error.sqlstate


def connect(url):
    return psycopg.connect(url, autocommit=True, prepare_threshold=None)


def schemas_by_object(connection):
    found = collections.defaultdict(set)
    for kind, name, schema in connection.execute(OBJECTS):
        found[kind, name].add(schema)
    return found


def visibility(ref, dut):
    available = "SELECT name FROM pg_available_extensions WHERE installed_version IS NULL"
    names = {name for (name,) in ref.execute(available)} & {name for (name,) in dut.execute(available)}
    for connection in (ref, dut):
        connection.execute("CREATE SCHEMA ext; SET search_path = ext")
    plain, before = schemas_by_object(ref), schemas_by_object(dut)
    for name in sorted(names - {file.split(".")[0] for file in FILES}):
        for connection in (ref, dut):
            connection.execute(f'CREATE EXTENSION "{name}" SCHEMA ext')
        expected, installed = schemas_by_object(ref), schemas_by_object(dut)
        for connection in (ref, dut):
            connection.execute(f'DROP EXTENSION "{name}"')
        after = schemas_by_object(dut)
        for key in sorted((expected.keys() - plain.keys()) & (installed.keys() | before.keys())):
            if key[1].removeprefix("_") in SYSTEM_RELATIONS:
                continue
            yield f"{name} {key}", (False, expected[key], False), (key in before, installed[key], key in after)
    for connection in (ref, dut):
        connection.execute("DROP SCHEMA ext; RESET search_path")


def scripts(ref, dut):
    for sql in Path(__file__).with_suffix(".sql").read_text().splitlines():
        if sql and not sql.startswith("--"):
            yield sql, answer(ref, sql), answer(dut, sql)


def state(url):
    with connect(url) as connection:
        return [answer(connection, sql) for sql in STATE]


def run(*command, **arguments):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **arguments).stdout


def copies(server, peer, folder):
    ndb, expected = server.ndb, state(peer.url())
    server.restart()
    yield "kill -9", expected, state(server.url())
    with connect(server.url("template1")) as connection:
        connection.execute("CREATE DATABASE copied TEMPLATE nodedb")
        yield "template", expected, state(server.url("copied"))
        dumps = {"ndb_dump": run(ndb, "dump", "--url", server.url())}
        dumps |= {"own": run(pg_tool("pg_dump"), server.url())}
        dumps |= {"of_postgres": run(pg_tool("pg_dump"), "--no-owner", peer.url())}
        for name, text in dumps.items():
            connection.execute(f"CREATE DATABASE {name}")
            run(ndb, "load", "--url", server.url(name), "-", input=text)
            yield f"dump {name}", expected, state(server.url(name))
    heads = [sorted(re.findall(r"^(?:CREATE|COPY|COMMENT) .*", dumps[name], re.M)) for name in ("of_postgres", "own")]
    yield "the statements of pg_dump", *heads
    with connect(server.url()) as connection:
        connection.execute(f"BACKUP TO '{server.folder}/backup'")
    run(ndb, "restore", f"{server.folder}/backup", "--data-dir", f"{server.folder}/restored")
    with Server(ndb, f"{server.folder}/restored", 1) as restored:
        yield "backup", expected, state(restored.url())
    with LocalCluster(ndb, 3, ["--cores", "1", "--extension-dir", folder]) as cluster:
        urls = [f"postgres://nodedb@{node['pg']}/nodedb" for node in cluster.nodes]
        run(ndb, "load", "--url", urls[1], "-", input=dumps["ndb_dump"])
        os.kill(int(cluster.nodes[0]["pid"]), signal.SIGKILL)
        for _ in range(120):
            try:
                if (got := state(urls[2])) == expected:
                    break
            except psycopg.Error as error:
                got = error
            time.sleep(0.5)
        yield "cluster", expected, got


def additions(server):
    """What a user has added to the members of extensions is in the dump, in an order that loads."""
    with connect(server.url()) as connection:
        connection.execute("CREATE DATABASE added")
        connection.execute("CREATE DATABASE loaded")
    with connect(server.url("added")) as connection:
        connection.execute(ADDITIONS)
        connection.execute("CREATE CHANGE STREAM changes ON days, marks")
    run(
        server.ndb,
        "load",
        "--url",
        server.url("loaded"),
        "-",
        input=run(server.ndb, "dump", "--url", server.url("added")),
    )
    with connect(server.url("added")) as source, connect(server.url("loaded")) as target:
        for sql in ADDED:
            yield sql, source.execute(sql).fetchall(), answer(target, sql)


def limits(server, folder):
    """A file that is too large, and a folder with too many files, are refused."""
    control = "default_version = '1'\n"
    cases = {
        "a large control file": {"big.control": control + "#" * (64 << 10), "big--1.sql": ""},
        "a large script": {"big.control": control, "big--1.sql": " " * ((16 << 20) + 1)},
        "many files": {"big.control": control, "big--1.sql": ""} | {f"{at}.txt": "" for at in range(10_000)},
    }
    with connect(server.url()) as connection:
        for case, files in cases.items():
            for name, text in files.items():
                (folder / name).write_text(text)
            yield case, "54000", answer(connection, "CREATE EXTENSION big")
            for name in files:
                (folder / name).unlink()


def compare(family, members):
    """Prints the differences and the counts. Returns the number of differences."""
    counts = collections.Counter()
    for name, expected, got in members:
        counts[expected == got] += 1
        if expected != got:
            print(f"{name}\n  expected {expected}\n  got      {got}")
    print(f"{family}: {counts[True]} agree, {counts[False]} differ")
    return counts[False]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    ndb = os.path.abspath(parser.parse_args().ndb)
    with tempfile.TemporaryDirectory() as root:
        os.chmod(root, 0o755)
        folder = Path(root + run(pg_tool("pg_config"), "--sharedir").strip(), "extension")
        folder.mkdir(parents=True)
        for name, text in FILES.items():
            (folder / name).write_text(text)
        settings = ["fsync=off", f"extension_destdir={root}"]
        with Postgres(settings=settings) as peer, Server(ndb, cores=2, options=["--extension-dir", folder]) as server:
            with connect(peer.url()) as ref, connect(server.url()) as dut:
                differences = compare("visibility", visibility(ref, dut)) + compare("scripts", scripts(ref, dut))
            differences += compare("additions", additions(server)) + compare("limits", limits(server, folder))
            return differences + compare("copies", copies(server, peer, folder)) > 0


if __name__ == "__main__":
    sys.exit(main())
