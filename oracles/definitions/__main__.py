"""Compares the text of definitions on NodeDB and on PostgreSQL 15. Run it from `oracles/`.

    python -m definitions --ref DSN --dut DSN [--seed 1] [--rounds 1] [--size 2] [--elsewhere]
    python -m definitions --ref DSN --dut DSN --file schema.sql
    python -m definitions --ref DSN --dut DSN --application alembic knex

Both servers get a new database with the same schema: a random one, that of a file, or the one that a script of
`applications/` leaves. Then these must hold:

* `pg_dump --schema-only` gives the same text for each object.
* `pg_get_*def`, `pg_get_expr` and `information_schema` give the same text: with and without `pretty`, under several
  search paths, and for a role without privileges.
* NodeDB loads its own dump. The copy dumps as PostgreSQL's copy does, and its views have the rows of the original.

With `--elsewhere`, a random schema is created in `home` and its extensions in `ext`, and `public` does not exist.
A random statement that either server refuses is left out on both. The exit status is 1 if anything differs.
"""

import argparse
import collections
import contextlib
import difflib
import os
import pathlib
import random
import re
import subprocess
import sys

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from testbed.server import pg_tool

from . import schemas

READER = "definitions_reader"
ELSEWHERE = "DROP SCHEMA public; CREATE SCHEMA home; CREATE SCHEMA ext; SET search_path = home, ext"
OWN = "::regnamespace::text NOT IN ('pg_catalog', 'information_schema')"
NOT_OF_EXTENSION = "NOT EXISTS (SELECT FROM pg_depend WHERE objid = p.oid AND deptype = 'e')"
# Each query gives the name of an object and its text. `{pretty}` is true or false.
TEXTS = {
    "default": """SELECT adrelid::regclass || '.' || adnum, pg_get_expr(adbin, adrelid, {pretty}) FROM pg_attrdef""",
    "constraint": f"""SELECT conrelid::regclass || '.' || conname, pg_get_constraintdef(oid, {{pretty}}),
        pg_get_expr(conbin, conrelid, {{pretty}}) FROM pg_constraint WHERE connamespace{OWN} AND contype <> 't'""",
    "index": f"""SELECT c.oid::regclass::text, pg_get_indexdef(c.oid, 0, {{pretty}}), pg_get_indexdef(c.oid, 1, {{pretty}}),
        pg_get_expr(indpred, indrelid, {{pretty}}) FROM pg_index JOIN pg_class c ON c.oid = indexrelid
        WHERE relnamespace{OWN} AND relname NOT LIKE 'pg_toast%'""",
    "trigger": """SELECT tgrelid::regclass || '.' || tgname, pg_get_triggerdef(oid, {pretty}) FROM pg_trigger
        WHERE NOT tgisinternal""",
    "policy": """SELECT polrelid::regclass || '.' || polname, pg_get_expr(polqual, polrelid, {pretty}),
        pg_get_expr(polwithcheck, polrelid, {pretty}) FROM pg_policy""",
    "partition": """SELECT oid::regclass::text, pg_get_partkeydef(oid), pg_get_expr(relpartbound, oid, {pretty})
        FROM pg_class WHERE relkind = 'p' OR relkind = 'r' AND relispartition""",
    "view": f"""SELECT oid::regclass::text, CASE WHEN {{pretty}} THEN pg_get_viewdef(oid, true) || pg_get_viewdef(oid, 60)
        ELSE pg_get_viewdef(oid) END FROM pg_class WHERE relkind IN ('v', 'm') AND relnamespace{OWN}""",
    "routine": f"""SELECT proname || '(' || pg_get_function_identity_arguments(oid) || ')', pg_get_functiondef(oid),
        pg_get_expr(proargdefaults, 0, {{pretty}}) FROM pg_proc p
        WHERE pronamespace{OWN} AND prokind <> 'a' AND {NOT_OF_EXTENSION}""",
    "domain": f"""SELECT typname::text, pg_get_expr(typdefaultbin, 0, {{pretty}}) FROM pg_type
        WHERE typtype = 'd' AND typnamespace{OWN}""",
}
OF_OWNER = {
    "columns": """SELECT table_schema || '.' || table_name || '.' || column_name, column_default, generation_expression
        FROM information_schema.columns WHERE column_default IS NOT NULL OR is_generated = 'ALWAYS'""",
    "triggers": """SELECT event_object_table || '.' || trigger_name, action_statement FROM information_schema.triggers""",
    "pg_indexes": "SELECT schemaname || '.' || indexname, indexdef FROM pg_indexes WHERE schemaname <> 'pg_catalog'",
    "pg_policies": "SELECT schemaname || '.' || tablename || '.' || policyname, qual, with_check FROM pg_policies",
}
SESSIONS = [
    ("RESET ALL", "false", TEXTS | OF_OWNER),
    ("RESET ALL", "true", TEXTS),
    (f"SET search_path = app; SET TimeZone = 'Asia/Tokyo'; SET ROLE {READER}", "true", TEXTS),
]


class Database:
    """A new database on one server."""

    def __init__(self, server, name):
        self.server, self.name, self.dsn = server, name, make_conninfo(server, dbname=name)
        with psycopg.connect(server, autocommit=True) as admin:
            admin.execute(f"DROP DATABASE IF EXISTS {name}")
            admin.execute(f"CREATE DATABASE {name}")
            with contextlib.suppress(psycopg.errors.DuplicateObject):
                admin.execute(f"CREATE ROLE {READER}")
            self.user = admin.execute("SELECT current_user").fetchone()[0]

    def connect(self):
        return psycopg.connect(self.dsn, autocommit=True, prepare_threshold=None)

    def drop(self):
        with psycopg.connect(self.server, autocommit=True) as admin:
            admin.execute(f"DROP DATABASE {self.name} WITH (FORCE)")

    def dump(self, *options):
        return subprocess.run([pg_tool("pg_dump"), *options, self.dsn], check=True, stdout=-1, text=True).stdout

    def load(self, text):
        """Runs a script, and returns its errors."""
        done = subprocess.run([pg_tool("psql"), "-Xq", self.dsn], input=text, capture_output=True, text=True)
        return re.findall(r"ERROR: .*(?:\nLINE.*)?", done.stderr)

    def objects(self):
        """The text of each object in a dump of the schema. The order of objects follows their OIDs, and is ignored."""
        text = re.sub(
            r"(?m)^\\(un)?restrict .*\n|^-- PostgreSQL database dump complete", "", self.dump("--schema-only")
        )
        text = re.sub(rf"\b(Owner:|TO|ROLE) {self.user}\b", r"\1 owner", text)
        found = {}
        for part in text.split("\n-- Name: ")[1:]:
            head, _, body = part.partition("\n")
            body = "\n".join(line for line in body.split("\n") if line not in ("", "--"))
            found[head] = found.get(head, "") + body
        # In PostgreSQL this schema belongs to the role `pg_database_owner`, which pg_dump leaves out.
        found.pop("public; Type: SCHEMA; Schema: -; Owner: owner", None)
        return found


def texts(connection, query):
    return {name: "\n".join(map(str, rest)) for name, *rest in connection.execute(query)}


def rows_of(connection, view):
    try:
        return sorted(row for (row,) in connection.execute(f"SELECT v::text FROM {view} v"))
    except psycopg.Error as error:
        return f"error of class {(error.sqlstate or '')[:2]}"


class Run:
    def __init__(self, arguments):
        self.arguments, self.count, self.reported = arguments, collections.Counter(), set()

    def report(self, what, name, text):
        self.count["different"] += 1
        # An object that differs in one form mostly differs in all.
        key = re.sub(r"^\w+\.|;.*", "", name)
        if key not in self.reported and len(self.reported) < self.arguments.show:
            self.reported.add(key)
            print(f"{what}: {name}\n{text}\n")

    def compare(self, what, expected, found):
        for name in sorted(expected | found):
            self.count["compared"] += 1
            sides = [str(side.get(name, "missing")).split("\n") for side in (expected, found)]
            if sides[0] != sides[1]:
                self.report(what, name, "\n".join(list(difflib.unified_diff(*sides, n=0, lineterm=""))[2:]))

    def create(self, ref, dut, statements):
        """Runs each statement on both servers, or on neither."""
        with ref.connect() as first, dut.connect() as second:
            for statement in statements:
                stage = "invalid"
                try:
                    with first.transaction():
                        first.execute(statement)
                        stage = "refused"
                        second.execute(statement)
                    stage = "statements"
                except psycopg.Error as error:
                    if second.broken or error.sqlstate == "XX000" and stage == "refused":
                        raise SystemExit(f"{statement}\n{error}") from None
                    if stage == "refused" and self.arguments.refused:
                        print(f"refused: {error.diag.message_primary}: {statement[:300]}")
                self.count[stage] += 1

    def check(self, ref, dut):
        self.compare("pg_dump", ref.objects(), dut.objects())
        with ref.connect() as first, dut.connect() as second:
            at_home = [("SET search_path = home, ext", "true", TEXTS)] * self.arguments.elsewhere
            for settings, pretty, queries in at_home + SESSIONS:
                for connection in (first, second):
                    connection.execute(f"{settings}; SET IntervalStyle = postgres")
                    connection.execute("SET TimeZone = UTC" if "TimeZone" not in settings else "SELECT")
                for kind, query in queries.items():
                    both = (texts(connection, query.format(pretty=pretty)) for connection in (first, second))
                    self.compare(f"{kind} (pretty {pretty}; {settings})", *both)
        if not self.arguments.quick:
            self.check_copies(ref, dut)

    def check_copies(self, ref, dut):
        copies = [Database(own.server, f"{own.name}_copy") for own in (ref, dut)]
        errors = [copy.load(own.dump()) for own, copy in zip((ref, dut), copies, strict=True)]
        for error in errors[1] if len(errors[1]) > len(errors[0]) else []:
            self.report("the dump does not load", error, "")
        self.compare("pg_dump of the copy", *(copy.objects() for copy in copies))
        with dut.connect() as first, copies[1].connect() as second:
            views = texts(first, f"SELECT oid::regclass::text FROM pg_class WHERE relkind = 'v' AND relnamespace{OWN}")
            both = ({view: rows_of(connection, view) for view in views} for connection in (first, second))
            self.compare("rows of the copy", *both)
        for copy in copies:
            copy.drop()

    @contextlib.contextmanager
    def databases(self):
        """Two empty databases, which are compared when the caller has filled them."""
        both = [Database(server, "definitions") for server in (self.arguments.ref, self.arguments.dut)]
        yield both
        self.check(*both)
        for own in [] if self.arguments.keep else both:
            own.drop()


def elsewhere(statements):
    """Moves the objects of a script out of `public`."""
    yield ELSEWHERE
    for statement in statements:
        yield statement.replace("app, public", "app, home") + " SCHEMA ext" * statement.startswith("CREATE EXTENSION")


def run_application(name, database):
    address = conninfo_to_dict(database.dsn)
    script = pathlib.Path(__file__).parent.parent / "applications" / f"{name}.sh"
    environment = {"APPS_CACHE": os.path.expanduser("~/.cache/nodedb-applications"), **os.environ, "APPS_KEEP": "1"}
    command = ["bash", script, address["host"], address["port"], database.user, database.name]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=900)
    if done.returncode:
        raise SystemExit(f"{name} fails on port {address['port']}:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ref", required=True)
    parser.add_argument("--dut", required=True)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--size", type=int, default=2, help="each unit is about 110 random statements")
    parser.add_argument("--file", nargs="*", default=[], help="scripts for psql")
    parser.add_argument("--application", nargs="*", default=[], help="names of scripts in applications/")
    parser.add_argument("--show", type=int, default=30)
    parser.add_argument("--refused", action="store_true", help="print the statements that only NodeDB refuses")
    parser.add_argument("--quick", action="store_true", help="do not load the dumps")
    parser.add_argument("--elsewhere", action="store_true", help="use other schemas than public")
    parser.add_argument("--keep", action="store_true", help="keep the last databases")
    arguments = parser.parse_args()
    run = Run(arguments)
    for path in arguments.file:
        with run.databases() as both:
            errors = [own.load(pathlib.Path(path).read_text()) for own in both]
            for error in errors[1] if len(errors[1]) > len(errors[0]) else []:
                run.report(path, error, "")
    for name in arguments.application:
        with run.databases() as both:
            for own in both:
                run_application(name, own)
    is_random = not arguments.file and not arguments.application
    for seed in range(arguments.seed, arguments.seed + arguments.rounds * is_random):
        with run.databases() as both:
            statements = schemas.schema(random.Random(seed), seed, arguments.size)
            run.create(*both, elsewhere(statements) if arguments.elsewhere else statements)
    print(", ".join(f"{count} {what}" for what, count in run.count.items()))
    sys.exit(run.count["different"] > 0)


if __name__ == "__main__":
    main()
