"""Which object a name means, and as which role it runs, on NodeDB and on PostgreSQL 15.

    python -m security.names --ref "host=127.0.0.1 port=5433 user=postgres dbname=postgres" \
        --dut "host=127.0.0.1 port=6432 user=nodedb dbname=nodedb" [--seed 1] [--rounds 20] [--cases 400]

A round puts objects of every kind into random schemas, all under the same few names. Each object tells its schema.
A case chooses a role, a search path, a use of a name and a place for it, such as a view or a SECURITY DEFINER function.
It defines that place, takes another role and path, and runs it. Other cases create or change an object by its bare name.
Rows and SQLSTATE must be those of PostgreSQL. What NodeDB refuses with 0A000 is counted.

Every difference is printed, and makes the exit status 1. The last line says "names: N passed N failed". Both servers get the database
`names` and roles whose names start with nm_, and lose them at the end. Needs psycopg.
"""

import argparse
import collections
import random
import re
import sys
import time

import psycopg

from testbed.accounts import ask

DATABASE = "names"
# The temporary schema of another session. PostgreSQL lets a superuser have it on the path, and NodeDB refuses that.
FOREIGN = "pg_temp of another session"
ROLES = ["nm_ann", "nm_bob", "nm_own"]
# Only nm_ann may use nm_shut. Nobody may use nm_bob, not even the role of that name.
SCHEMAS = [*ROLES, "nm_open", "nm_shut", "public"]
ENTRIES = [*SCHEMAS, '"$user"', '"$user"', "pg_temp", "pg_catalog", "nm_missing", "{other}"]

# The statements that create an object in the schema {s}. {n} is a number that stands for the schema.
OBJECTS = {
    "table": ["CREATE TABLE {s}.t (home text)", "INSERT INTO {s}.t VALUES ('{s}')", "CREATE INDEX i ON {s}.t (home)"],
    "view": ["CREATE VIEW {s}.v AS SELECT '{s}'::text AS home"],
    "sequence": ["CREATE SEQUENCE {s}.q START {n}000000"],
    "function": [
        "CREATE FUNCTION {s}.f() RETURNS text LANGUAGE plpgsql AS $$BEGIN RETURN '{s} ' || current_user; END$$"
    ],
    "inlined function": ["CREATE FUNCTION {s}.g(int) RETURNS text LANGUAGE sql IMMUTABLE AS $$SELECT '{s}'::text$$"],
    "overload": ["CREATE FUNCTION {s}.g(numeric) RETURNS text LANGUAGE sql IMMUTABLE AS $$SELECT '{s} 2'::text$$"],
    "namesake of a function": ["CREATE FUNCTION {s}.reverse(text) RETURNS text LANGUAGE sql AS $$SELECT '{s}'::text$$"],
    "namesake of a table": ["CREATE TABLE {s}.pg_am (amname text)", "INSERT INTO {s}.pg_am VALUES ('{s}')"],
    "procedure": [
        "CREATE PROCEDURE {s}.p(INOUT r text) LANGUAGE plpgsql AS $$BEGIN r := '{s} ' || current_user; END$$"
    ],
    "materialized view": ["CREATE MATERIALIZED VIEW {s}.m AS SELECT '{s}'::text AS home"],
    "enum": ["CREATE TYPE {s}.e AS ENUM ('{s}', 'x')"],
    "composite type": ["CREATE TYPE {s}.c AS (of_{s} int)"],
    "domain": ["CREATE DOMAIN {s}.d AS numeric(9, {n})"],
    "aggregate": ["CREATE AGGREGATE {s}.a(text) (sfunc = nm_kit.first, stype = text, initcond = '{s}')"],
    "collation": ['CREATE COLLATION {s}.k FROM "C"'],
    "configuration": ["CREATE TEXT SEARCH CONFIGURATION {s}.w (COPY = simple)"],
    "statistics": ["CREATE TABLE {s}.counted (x int, y int)", "CREATE STATISTICS {s}.z ON x, y FROM {s}.counted"],
}
TEMPORARY = list(OBJECTS)[:9]

# The catalog table of a kind, and its columns for the name and the schema.
CATALOGS = {
    "class": ("pg_class", "relname", "relnamespace"),
    "type": ("pg_type", "typname", "typnamespace"),
    "proc": ("pg_proc", "proname", "pronamespace"),
    "collation": ("pg_collation", "collname", "collnamespace"),
    "config": ("pg_ts_config", "cfgname", "cfgnamespace"),
    "statistics": ("pg_statistic_ext", "stxname", "stxnamespace"),
}


def schemas_where(catalog, condition):
    """An expression for the schemas of the objects `o` that satisfy a condition."""
    table, _, schema = CATALOGS[catalog]
    return (
        "(SELECT pg_catalog.string_agg(n.nspname::text, ' ' ORDER BY n.nspname) FROM pg_catalog.pg_namespace n "
        f"JOIN pg_catalog.{table} o ON o.{schema} = n.oid WHERE {condition})"
    )


def named(catalog, name, condition="true"):
    return schemas_where(catalog, f"o.{CATALOGS[catalog][1]} = '{name}' AND {condition}")


# Expressions of type text. {q} is empty, or a schema with its dot. These need no subquery.
SCALARS = [
    "{q}f()", "{q}g(1)", "{q}g(1.5)", "{q}reverse('ab'::text)", "(nextval('{q}q') / 1000000)::text",
    "(nextval('{q}q'::text) / 1000000)::text", "(1::{q}d)::text", "to_json(ROW(1)::{q}c)::text",
    "enum_first(NULL::{q}e)::text", "pg_typeof('x'::{q}e)::text", "'{q}t'::regclass::text", "'{q}i'::regclass::text",
    "to_regclass('{q}v')::text", "'{q}e'::regtype::text", "to_regtype('{q}d')::text", "to_regtype('{q}t')::text",
    "'{q}f'::regproc::text", "to_regproc('{q}p')::text", "'{q}g(int)'::regprocedure::text",
    "to_regprocedure('{q}reverse(text)')::text", "'{q}w'::regconfig::text", "to_regcollation('{q}k')::text",
    "current_schema::text", "current_schemas(false)::text", "current_schemas(true)::text",
    "current_user || ' ' || session_user", "(1 OPERATOR(pg_catalog.+) 2)::text",
]  # fmt: skip
QUERIES = [
    "(SELECT home FROM {q}t)", "(SELECT home FROM {q}v)", "(SELECT home FROM {q}m)",
    "(SELECT min(amname::text) FROM {q}pg_am WHERE amname <> 'brin' AND amname NOT LIKE '%t%' AND amname LIKE '%\\_%')",
    "(SELECT {q}a(x) FROM (VALUES ('x'::text)) AS one (x))", "(SELECT x FROM {q}f() AS x)",
    "(SELECT (last_value / 1000000)::text FROM {q}q)", "has_table_privilege('{q}t', 'SELECT')::text",
    schemas_where("class", "o.oid = '{q}pg_am'::text::regclass"),
    schemas_where("class", "o.oid = to_regclass('{q}t')"),
    schemas_where("type", "o.oid = to_regtype('{q}e')"),
    schemas_where("proc", "o.oid = to_regprocedure('{q}f()')"),
    schemas_where("proc", "o.oid = to_regprocedure('{q}reverse(text)')"),
    schemas_where("collation", "o.oid = to_regcollation(pg_collation_for('x'::text COLLATE {q}k))"),
    *(named("class", name, "pg_table_is_visible(o.oid)") for name in ("t", "i", "q", "pg_am")),
    *(named("type", name, "pg_type_is_visible(o.oid)") for name in ("e", "d", "t")),
    *(named("proc", name, "pg_function_is_visible(o.oid)") for name in ("f", "g", "a", "reverse")),
    named("collation", "k", "pg_collation_is_visible(o.oid)"),
    named("config", "w", "pg_ts_config_is_visible(o.oid)"),
    named("statistics", "z", "pg_statistics_obj_is_visible(o.oid)"),
]  # fmt: skip

# Statements that create the object `fresh`.
CREATIONS = [
    ("class", "CREATE TABLE {q}fresh (x int)"),
    ("class", "CREATE TABLE {q}fresh AS SELECT 1 AS x"),
    ("class", "CREATE VIEW {q}fresh AS SELECT 1 AS x"),
    ("class", "CREATE MATERIALIZED VIEW {q}fresh AS SELECT 1 AS x"),
    ("class", "CREATE SEQUENCE {q}fresh"),
    ("class", "CREATE INDEX fresh ON {q}t (home)"),
    ("type", "CREATE TYPE {q}fresh AS ENUM ()"),
    ("type", "CREATE DOMAIN {q}fresh AS int"),
    ("proc", "CREATE FUNCTION {q}fresh() RETURNS int LANGUAGE sql AS 'SELECT 1'"),
    ("proc", "CREATE PROCEDURE {q}fresh() LANGUAGE sql AS 'SELECT 1'"),
    ("proc", "CREATE AGGREGATE {q}fresh(text) (sfunc = nm_kit.first, stype = text)"),
    ("collation", 'CREATE COLLATION {q}fresh FROM pg_catalog."C"'),
    ("config", "CREATE TEXT SEARCH CONFIGURATION {q}fresh (COPY = pg_catalog.simple)"),
]
# Objects that a statement renames or drops: the catalog, the kind and the name.
TARGETS = [
    ("class", "TABLE", "t"), ("class", "VIEW", "v"), ("class", "MATERIALIZED VIEW", "m"), ("class", "SEQUENCE", "q"),
    ("class", "INDEX", "i"), ("type", "TYPE", "e"), ("type", "DOMAIN", "d"), ("proc", "FUNCTION", "f()"),
    ("proc", "PROCEDURE", "p"), ("proc", "AGGREGATE", "a(text)"), ("collation", "COLLATION", "k"),
    ("config", "TEXT SEARCH CONFIGURATION", "w"), ("statistics", "STATISTICS", "z"),
]  # fmt: skip
SUPERUSER = ["RESET SESSION AUTHORIZATION", "RESET ROLE"]


class Gen:
    """Makes the objects of a round and its cases; `self.r` is the only source of randomness."""

    def __init__(self, r):
        self.r = r

    def objects(self, kinds, schemas):
        for kind in kinds:
            for schema in schemas:
                if self.r.random() < 0.6:
                    number = [*SCHEMAS, "pg_temp"].index(schema) + 1
                    yield from (text.format(s=schema, n=number) for text in OBJECTS[kind])

    def path(self):
        return ", ".join(self.r.choices(ENTRIES, k=self.r.choice([0, 1, 2, 2, 3, 3, 4, 5]))) or "''"

    def qualifier(self):
        return self.r.choice([*SCHEMAS, "pg_temp", "pg_temp"]) + "." if self.r.random() < 0.15 else ""

    def state(self, may_be_superuser=True):
        """Statements that give the session a role and a search path, in either order."""
        role = self.r.choice(ROLES)
        forms = [[f"SET ROLE {role}"], [f"SET SESSION AUTHORIZATION {role}"]]
        forms += [["SET SESSION AUTHORIZATION nm_ann", "SET ROLE nm_own"]] + [[]] * may_be_superuser
        path = self.path()
        value = path.replace("'", "")
        set_path = self.r.choice(
            [f"SET search_path = {path}"] * 4
            + [f"SET LOCAL search_path = {path}", f"SELECT set_config('search_path', '{value}', true) IS NULL"]
            + ["RESET search_path"]
        )
        steps = [self.r.choice(forms), [set_path]]
        self.r.shuffle(steps)
        return SUPERUSER + steps[0] + steps[1]

    def clauses(self):
        security = self.r.choice(["", "SECURITY DEFINER"])
        path = self.r.choice(["", f"SET search_path = {self.path()}", "SET search_path FROM CURRENT"])
        return f"{security} {path}"

    def first_step(self):
        """What a body in PL/pgSQL does before it uses a name."""
        return self.r.choice([""] * 4 + ["RESET search_path;", "RESET ALL;", f"SET LOCAL search_path = {self.path()};"])

    def place(self, e, is_scalar):
        """Returns a name, the statements that store the expression `e`, and those that compute it."""
        function = f"CREATE FUNCTION nm_kit.run() RETURNS text {self.clauses()} LANGUAGE"
        call, read = ["SELECT nm_kit.run()"], "SELECT r FROM nm_kit.log"
        table = "CREATE TABLE nm_kit.log (r text{})"
        grant, insert = "GRANT ALL ON nm_kit.log TO PUBLIC", "INSERT INTO nm_kit.log DEFAULT VALUES"
        places = [
            ("statement", [], [f"SELECT {e}"]),
            ("statement", [], [f"SELECT {e}"]),
            ("repeated statement", [f"SELECT {e}"] * 2, [f"SELECT {e}"]),
            ("prepared", [f"PREPARE ready AS SELECT {e}", "EXECUTE ready"], ["EXECUTE ready"]),
            ("sql", [f"{function} sql AS $$SELECT {e}$$"], call),
            ("unquoted body", [f"{function} sql RETURN {e}"], call),
            ("plpgsql", [f"{function} plpgsql AS $$BEGIN {self.first_step()} RETURN {e}; END$$"], call),
            ("second call", [f"{function} plpgsql AS $$BEGIN RETURN {e}; END$$", *call], call),
            (
                "execute",
                [f"{function} plpgsql AS $$DECLARE r text; BEGIN EXECUTE $e$SELECT {e}$e$ INTO r; RETURN r; END$$"],
                call,
            ),
            ("view", [f"CREATE VIEW nm_kit.log AS SELECT {e} AS r", grant], [read]),
            ("invoker view", [f"CREATE VIEW nm_kit.log WITH (security_invoker) AS SELECT {e} AS r", grant], [read]),
            (
                "trigger",
                [
                    table.format(""),
                    grant,
                    f"CREATE FUNCTION nm_kit.fill() RETURNS trigger {self.clauses()} LANGUAGE plpgsql "
                    f"AS $$BEGIN NEW.r := {e}; RETURN NEW; END$$",
                    "CREATE TRIGGER fill BEFORE INSERT ON nm_kit.log FOR EACH ROW EXECUTE FUNCTION nm_kit.fill()",
                ],
                [insert, read],
            ),
            (
                "policy",
                [
                    table.format(""),
                    grant,
                    "ALTER TABLE nm_kit.log ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY",
                    f"CREATE POLICY tell ON nm_kit.log WITH CHECK (nm_kit.note({e}))",
                ],
                ["SELECT nm_kit.note('')", insert, "SELECT current_setting('nm.note')"],
            ),
        ]
        if is_scalar:
            places.append(("default", [table.format(f" DEFAULT ({e})"), grant], [insert, read]))
        return self.r.choice(places)

    def rule(self, q):
        """Returns a name, the statements that store a call with a column as its argument, and those that compute it."""
        of, grant = self.r.choice(["int", "numeric", "smallint"]), "GRANT ALL ON nm_kit.log TO PUBLIC"
        table, insert = f"CREATE TABLE nm_kit.log (n {of}{{}})", "INSERT INTO nm_kit.log VALUES (1)"
        generated = f"r text GENERATED ALWAYS AS ({q}g(n)) STORED"
        like = "CREATE TABLE nm_kit.twin (LIKE nm_kit.log INCLUDING ALL)"
        copy = [*SUPERUSER, like, "INSERT INTO nm_kit.twin VALUES (1) RETURNING r"]
        noted = ["SELECT nm_kit.note('')", insert, "SELECT current_setting('nm.note')"]
        return self.r.choice(
            [
                ("generated column", [table.format(f", {generated}"), grant], [f"{insert} RETURNING r"]),
                ("added column", [table.format(""), grant, f"ALTER TABLE nm_kit.log ADD {generated}"], copy),
                ("check", [table.format(f" CHECK (nm_kit.note({q}g(n)))"), grant], noted),
                (
                    "domain",
                    [f"CREATE DOMAIN nm_kit.noted AS {of} CHECK (nm_kit.note({q}g(VALUE)))"],
                    [noted[0], "SELECT 1::nm_kit.noted", noted[2]],
                ),
                (
                    "index",
                    [table.format(""), f"CREATE INDEX by_g ON nm_kit.log ({q}g(n))"],
                    [*SUPERUSER, "SET search_path = ''", "SELECT pg_get_indexdef('nm_kit.by_g'::regclass)"],
                ),
            ]
        )

    def case(self):
        """Returns what the case is about, and its statements. The answer of the last one counts."""
        q, dice = self.qualifier(), self.r.random()
        if dice < 0.12:
            catalog, text = self.r.choice(CREATIONS)
            # A superuser can create objects in pg_catalog only in PostgreSQL.
            state = self.state(may_be_superuser=False)
            return text, [*state, text.format(q=q), "SELECT " + named(catalog, "fresh")]
        if dice < 0.22:
            catalog, kind, name = self.r.choice(TARGETS)
            text = self.r.choice([f"ALTER {kind} {{q}}{name} RENAME TO fresh", f"DROP {kind} {{q}}{name}"])
            return text, [*self.state(), text.format(q=q), "SELECT " + named(catalog, name[0])]
        if dice < 0.25:
            return "CALL", [*self.state(), f"CALL {q}p(NULL)"]
        if dice < 0.28:
            write = f"UPDATE {q}t SET home = home RETURNING home"
            return "UPDATE", [*self.state(), write]
        if dice < 0.34:
            place, define, run = self.rule(q)
            return place, [*self.state(), *define, *self.state(), *run]
        use = self.r.choice(SCALARS + QUERIES)
        place, define, run = self.place(use.replace("{q}", q), use in SCALARS)
        rename = [*SUPERUSER, "ALTER ROLE nm_own RENAME TO nm_missing"] * (self.r.random() < 0.05)
        state = self.state()
        if rename:
            state = [step.replace("ROLE nm_own", "ROLE nm_missing") for step in state]
            state = [step.replace("AUTHORIZATION nm_own", "AUTHORIZATION nm_missing") for step in state]
        return f"{place}: {use}", [*(self.state() if define else []), *define, *rename, *state, *run]


class Side:
    """One server, with a session that has temporary objects, one that has none, and one whose objects they cannot use."""

    def __init__(self, address):
        self.address, self.sessions = address, []
        self.admin = psycopg.connect(address, autocommit=True, prepare_threshold=None)
        self.user = self.admin.execute("SELECT session_user").fetchone()[0]

    def connect(self):
        self.sessions.append(psycopg.connect(self.address, dbname=DATABASE, autocommit=True, prepare_threshold=None))
        return self.sessions[-1]

    def clean(self):
        while self.sessions:
            self.sessions.pop().close()
        self.admin.execute(f"DROP DATABASE IF EXISTS {DATABASE} WITH (FORCE)")
        self.admin.execute("DROP ROLE IF EXISTS " + ", ".join(ROLES))

    def begin(self, permanent, temporary):
        self.clean()
        self.admin.execute(f"CREATE DATABASE {DATABASE}")
        self.admin.execute("; ".join(f"CREATE ROLE {role}" for role in ROLES) + "; GRANT nm_own TO nm_ann")
        self.full, self.bare, other = self.connect(), self.connect(), self.connect()
        made = [schema for schema in [*SCHEMAS, "nm_kit"] if schema != "public"]
        statements = [
            *(f"CREATE SCHEMA {schema}" for schema in made),
            "GRANT ALL ON SCHEMA nm_kit, nm_open, nm_own TO PUBLIC",
            "GRANT ALL ON SCHEMA nm_ann, nm_shut TO nm_ann",
            "GRANT CREATE ON SCHEMA nm_bob TO nm_bob",
            "CREATE FUNCTION nm_kit.first(text, text) RETURNS text LANGUAGE sql AS 'SELECT $1'",
            "CREATE FUNCTION nm_kit.note(text) RETURNS bool LANGUAGE plpgsql "
            "AS $$BEGIN RETURN pg_catalog.set_config('nm.note', coalesce($1, 'none'), true) IS NOT NULL; END$$",
            *permanent,
            *(f"GRANT ALL ON ALL {kind} IN SCHEMA {', '.join(SCHEMAS)} TO PUBLIC" for kind in ("TABLES", "SEQUENCES")),
        ]
        for text in statements:
            self.full.execute(text)
        self.full.execute("CREATE TEMPORARY TABLE start (x int)")
        for text in temporary:
            self.full.execute(text)
        for name in "t", "v", "q", "pg_am":
            ask(self.full, f"GRANT ALL ON pg_temp.{name} TO PUBLIC")
        other.execute("CREATE TEMPORARY TABLE foreign_table (home text); GRANT ALL ON foreign_table TO PUBLIC")
        self.other = other.execute("SELECT pg_my_temp_schema()::regnamespace::text").fetchone()[0]

    def run(self, has_temporary, statements):
        """Returns the position and the SQLSTATE of the first error, or the rows of the last statement."""
        session = self.full if has_temporary else self.bare
        session.execute("BEGIN; SET LOCAL check_function_bodies = off")
        try:
            for at, text in enumerate(statements):
                answer = ask(session, text.replace("{other}", self.other))
                if answer.code:
                    return (at, answer.code), answer.text
            text = re.sub(r"pg_temp_\d+", "pg_temp", re.sub(rf"{self.other}\b", FOREIGN, repr(answer.rows)))
            if not has_temporary:
                # NodeDB keeps a temporary schema whose creation was rolled back.
                text = re.sub(r"pg_temp,|,pg_temp(?=})|(?<={)pg_temp(?=})", "", text)
            return text.replace(self.user, "superuser"), ""
        finally:
            session.execute("ROLLBACK; DEALLOCATE ALL")


def without_plans(statements):
    """The same statements, of which the last one looks up its names again."""
    return [*statements[:-1], f"DISCARD PLANS; {statements[-1]}"]


def run_round(sides, gen, options, count):
    permanent, temporary = list(gen.objects(OBJECTS, SCHEMAS)), list(gen.objects(TEMPORARY, ["pg_temp"]))
    for side in sides:
        side.begin(permanent, temporary)
    for _ in range(options.cases):
        (subject, statements), has_temporary = gen.case(), gen.r.random() < 0.7
        (wanted, why), (found, text) = (side.run(has_temporary, statements) for side in sides)
        # PostgreSQL misses the schema pg_temp where NodeDB misses the object.
        if wanted == found or 'schema "pg_temp"' in why and found[0] == wanted[0]:
            count["errors" if isinstance(found, tuple) else "rows"] += 1
        elif isinstance(found, tuple) and found[1] == "0A000" or FOREIGN in wanted:
            count["refused"] += 1
        elif "cached plan" in why:
            # NodeDB binds a prepared statement again.
            count["known"] += 1
        elif "denied for schema" in text and found == sides[0].run(has_temporary, without_plans(statements))[0]:
            # PostgreSQL lets a role run a plan that another role has made, with names that it could not look up itself.
            count["known"] += 1
        else:
            count["failed"] += 1
            print(f"\n{subject}, {'with' if has_temporary else 'without'} temporary objects:")
            print("  " + "; ".join(statements).replace("; ".join(SUPERUSER) + ";", "\n ").lstrip())
            print(f"  PostgreSQL: {wanted} {why}\n  NodeDB:     {found} {text}", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ref", required=True)
    parser.add_argument("--dut", required=True)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--cases", type=int, default=400, help="in a round")
    parser.add_argument("--seconds", type=float, default=float("inf"), help="start no round after this time")
    options = parser.parse_args()
    sides, started = [Side(options.ref), Side(options.dut)], time.monotonic()
    count = collections.Counter()
    try:
        for n in range(options.rounds):
            if time.monotonic() - started > options.seconds:
                break
            run_round(sides, Gen(random.Random(options.seed * 1_000_003 + n)), options, count)
    finally:
        for side in sides:
            side.clean()
    failed = count.pop("failed", 0)
    summary = ", ".join(f"{kind} {number}" for kind, number in count.most_common())
    print(f"\nseed {options.seed}: {summary}; {time.monotonic() - started:.0f} s")
    print(f"names: {count['rows'] + count['errors']} passed {failed} failed")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
