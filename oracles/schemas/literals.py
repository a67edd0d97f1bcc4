"""A stored definition keeps the object that a string literal in it names (S3), and then dumps and loads (C1).

A case combines a kind of definition, a literal such as `'t'::regclass` with or without its cast, a place of the named
object, and a schema change of that object. The server may refuse the definition or the change. After an accepted change the definition must be gone,
or must still mean the same object under any search path.
At the end the database is dumped and loaded, and the copy is asked too.
"""

import argparse
import functools
import itertools
import os
import random
import shutil
import subprocess
import sys
import tempfile

import psycopg

from testbed.server import Server

# The statements that define `{h}` with the expression `{e}`, and a query whose value is the OID that it stands for.
# A definition that cannot return the OID compares it with `{oid}`: `{equals}` follows the value that it compares.
DEFINITIONS = {
    "check": ("CREATE TABLE {h} (v int8 CHECK (v{equals}))", "INSERT INTO {h} VALUES ({oid}) RETURNING v"),
    "default": ("CREATE TABLE {h} (v int8 DEFAULT {e})", "INSERT INTO {h} DEFAULT VALUES RETURNING v"),
    "domain check": ("CREATE DOMAIN {h} AS int8 CHECK (VALUE{equals})", "SELECT {oid}::{h}::int8"),
    "domain default": (
        "CREATE DOMAIN {h}_d AS int8 DEFAULT {e}; CREATE TABLE {h} (v {h}_d)",
        "INSERT INTO {h} DEFAULT VALUES RETURNING v::int8",
    ),
    "view": ("CREATE VIEW {h} AS SELECT {e} AS v", "SELECT v FROM {h}"),
    "materialized view": (
        "CREATE MATERIALIZED VIEW {h} AS SELECT {e} AS v WITH NO DATA",
        "REFRESH MATERIALIZED VIEW {h}; SELECT v FROM {h}",
    ),
    "policy": (
        "CREATE TABLE {h} (v int8); ALTER TABLE {h} ENABLE ROW LEVEL SECURITY; GRANT ALL ON {h} TO clerk; "
        "CREATE POLICY p ON {h} USING (v{equals})",
        "SET LOCAL ROLE clerk; INSERT INTO {h} VALUES ({oid}) RETURNING v",
    ),
    "trigger": (
        "CREATE TABLE {h} (v int8); "
        "CREATE TRIGGER g BEFORE INSERT ON {h} FOR EACH ROW WHEN (NOT NEW.v{equals}) EXECUTE FUNCTION public.skip()",
        "INSERT INTO {h} VALUES ({oid}) RETURNING v",
    ),
    "body": ("CREATE FUNCTION {h}() RETURNS int8 RETURN {e}", "SELECT {h}()"),
    "parameter": ("CREATE FUNCTION {h}(v int8 DEFAULT {e}) RETURNS int8 RETURN v", "SELECT {h}()"),
}
# The statements that create `{o}`, its kind in `ALTER` and `DROP`, the type of the literal, and what follows its name.
OBJECTS = {
    "table": ("CREATE TABLE {o} (n int)", "TABLE", "regclass", ""),
    "view": ("CREATE VIEW {o} AS SELECT 1 AS n", "VIEW", "regclass", ""),
    "sequence": ("CREATE SEQUENCE {o}", "SEQUENCE", "regclass", ""),
    "index": ("CREATE TABLE {o}_t (n int); CREATE INDEX {name} ON {o}_t (n)", "INDEX", "regclass", ""),
    "type": ("CREATE TYPE {o} AS ENUM ('a')", "TYPE", "regtype", ""),
    "routine": ("CREATE FUNCTION {o}() RETURNS int RETURN 1", "FUNCTION", "regproc", ""),
    "signature": ("CREATE FUNCTION {o}(int) RETURNS int RETURN 1", "FUNCTION", "regprocedure", "(int)"),
    "schema": ("CREATE SCHEMA {name}", "SCHEMA", "regnamespace", ""),
    "role": ("CREATE ROLE {name}", "ROLE", "regrole", ""),
}
# Kinds whose names have no schema.
GLOBAL = {"schema", "role"}
SCHEMAS = ["public", "own", "pg_temp"]
CHANGES = {
    "nothing": "SELECT 1",
    "drop": "DROP {kind} {o}",
    "cascade": "DROP {kind} {o} CASCADE",
    "rename": "ALTER {kind} {o} RENAME TO {name}_new",
    "move": "ALTER {kind} {o} SET SCHEMA elsewhere",
}
# The texts of `{e}` and `{equals}`. In the second pair, only binding tells that the string is a name.
SPELLINGS = {
    "cast": ("'{name}'::{type}::oid::int8", " = '{name}'::{type}::oid::int8"),
    "inferred": ("('{name}')::{type}::oid::int8", "::{type} = '{name}'"),
}
REFUSALS = {"0A000", "2BP01"}
SETUP = """
CREATE SCHEMA own; CREATE SCHEMA elsewhere; GRANT USAGE ON SCHEMA own, elsewhere TO clerk;
CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'
"""


def all_cases():
    for definition, kind, schema, change in itertools.product(DEFINITIONS, OBJECTS, SCHEMAS, CHANGES):
        is_possible = (
            (kind not in GLOBAL or schema == "public" and change != "move")
            and (schema != "pg_temp" or change == "nothing" and kind not in ("routine", "signature"))
            and (kind, change) not in [("index", "move"), ("role", "cascade")]
        )
        if is_possible:
            for spelling in SPELLINGS:
                yield definition, kind, schema, change, spelling


def is_accepted(connection, sql):
    try:
        connection.execute(sql)
        return True
    except psycopg.Error as error:
        if error.sqlstate in REFUSALS:
            return False
        raise


class Case:
    def __init__(self, number, definition, kind, schema, change, spelling):
        self.title = f"{definition} with a {kind} in {schema} ({spelling}), then {change}"
        self.spelling = spelling
        self.definition, self.kind, self.schema, self.change = definition, kind, schema, change
        self.name, self.holder = f"o{number}", f"public.h{number}"
        self.literal = None

    def run(self, url):
        """Makes the definition and the change. Sets `literal` to the object's name if the definition must still work."""
        create, kind, registry, suffix = OBJECTS[self.kind]
        name = self.name if self.kind in GLOBAL else f"{self.schema}.{self.name}"
        value, equals = (text.format(name=self.name + suffix, type=registry) for text in SPELLINGS[self.spelling])
        with psycopg.connect(url, autocommit=True, options="-c search_path=own,public") as author:
            if self.schema != "public":
                # An object that the author does not mean.
                author.execute(create.format(o=f"public.{self.name}", name=self.name))
            if not is_accepted(author, create.format(o=name, name=self.name)):
                return
            if not is_accepted(author, DEFINITIONS[self.definition][0].format(h=self.holder, e=value, equals=equals)):
                return
            if self.schema == "pg_temp":
                raise AssertionError("a permanent definition names a temporary object")
            if is_accepted(author, CHANGES[self.change].format(kind=kind, o=name + suffix, name=self.name)):
                assert self.change != "drop", "the object was dropped without CASCADE"
                if self.change == "cascade":
                    return
                name = {"rename": f"{name}_new", "move": f"elsewhere.{self.name}"}.get(self.change, name)
            else:
                assert self.change != "cascade", "CASCADE was refused"
            if self.schema == "public" and self.kind not in GLOBAL:
                # An object that only the search path of a later reader finds first.
                author.execute(create.format(o=f"own.{self.name}", name=self.name))
        self.literal = f"'{name}{suffix}'::{registry}"

    def ask(self, connection):
        if self.literal is None:
            return
        (oid,) = connection.execute(f"SELECT {self.literal}::oid::int8").fetchone()
        with connection.transaction(force_rollback=True):
            for sql in DEFINITIONS[self.definition][1].format(h=self.holder, oid=oid).split("; "):
                answer = connection.execute(sql)
            rows = answer.fetchall()
        assert rows == [(oid,)], f"{rows} in place of {oid}"


def check(ndb, server, cases, folder):
    """Returns a line for each problem."""
    problems = {}

    def url(database):
        return f"postgres://nodedb@{server.pg}/{database}"

    def each(step, action):
        for case in cases:
            try:
                if case.title not in problems:
                    action(case)
            except (psycopg.Error, AssertionError) as error:
                problems[case.title] = f"{step}: {str(error).splitlines()[0]}"

    def ask_all(database):
        for path in ("public", "own,public"):
            options = f"-c search_path={path}"
            with psycopg.connect(url(database), autocommit=True, prepare_threshold=None, options=options) as connection:
                each(f"in {database} along {path}", functools.partial(Case.ask, connection=connection))

    with psycopg.connect(url("nodedb"), autocommit=True) as admin:
        for sql in ("CREATE ROLE clerk", "CREATE DATABASE first", "CREATE DATABASE loaded"):
            admin.execute(sql)
    with psycopg.connect(url("first"), autocommit=True) as first:
        first.execute(SETUP)
    each("changing", lambda case: case.run(url("first")))
    ask_all("first")
    path = f"{folder}/dump.sql"
    with open(path, "w") as file:
        dump = subprocess.run([ndb, "dump", "--url", url("first")], stdout=file, stderr=subprocess.PIPE, text=True)
    load = subprocess.run([ndb, "load", path, "--url", url("loaded")], capture_output=True, text=True)
    if dump.returncode or load.returncode:
        problems["the dump"] = dump.stderr + load.stderr
    else:
        ask_all("loaded")
    return [f"{title}: {problem}" for title, problem in problems.items()]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--cases", type=int, help="the size of a sample; all cases without it")
    parser.add_argument("--seed", type=int, default=1)
    options, folder = parser.parse_args(), tempfile.mkdtemp(prefix="literals-")
    chosen = list(all_cases())
    if options.cases:
        chosen = random.Random(options.seed).sample(chosen, options.cases)
    cases = [Case(number, *case) for number, case in enumerate(chosen)]
    server = Server(options.ndb, f"{folder}/data", 1, ["--shards", "4"])
    try:
        problems = check(options.ndb, server, cases, folder)
    finally:
        server.kill()
    print(*problems, f"literals: {len(cases) - len(problems)} passed {len(problems)} failed", sep="\n")
    if problems:
        sys.exit(f"the dump is in {folder}")
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
