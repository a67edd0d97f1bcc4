"""Written cases of `ndb schema`."""

import time
from concurrent.futures import ThreadPoolExecutor

from combinations.connection import Difference
from schemas import round_trips

from .database import Database, expect, expect_in, expect_same_schema

SECRET = "whsec_" + "c2VjcmV0" * 5
BEFORE = f"""
CREATE TYPE mood AS ENUM ('sad', 'fine', 'unused');
CREATE MODEL m WITH (url = 'http://127.0.0.1:1/', dimensions = 2, api_key = 'old-key');
CREATE TABLE old (id serial PRIMARY KEY, body text, n int CHECK (n IN (1, 2)), price numeric, gone text, mood mood DEFAULT 'sad');
CREATE VIEW prices AS SELECT o.price FROM old o;
GRANT SELECT ON prices TO PUBLIC;
CREATE TABLE texts (id int PRIMARY KEY, a text, b text, v vector(2) EMBED (a) USING m);
CREATE TOPIC news WITH (retention = '1 day');
CREATE CHANGE STREAM flow ON texts;
CREATE WEBHOOK hook ON STREAM flow URL 'http://127.0.0.1:1/' SECRET '{SECRET}';
INSERT INTO old (body, n, price, gone) VALUES ('a', 1, 1.5, 'x'), ('a', 2, 2, NULL), (NULL, 2, 2.25, 'y');
"""
AFTER = f"""
CREATE TYPE mood AS ENUM ('fine', 'sad');
CREATE MODEL m WITH (url = 'http://127.0.0.1:1/', dimensions = 2, batch_size = 5);
-- rename: ALTER TABLE notes RENAME body TO title
-- rename: ALTER TABLE old RENAME TO notes
CREATE TABLE notes (id serial PRIMARY KEY, title text NOT NULL UNIQUE, price numeric(5,1), mood mood DEFAULT 'sad',
    n int CONSTRAINT old_n_check CHECK (n = ANY (ARRAY[1, 2])), added int DEFAULT 2, CHECK (n < added));
CREATE VIEW prices AS SELECT o.price FROM notes o;
GRANT SELECT ON prices TO PUBLIC;
CREATE TABLE texts (id int PRIMARY KEY, a text, b text, v vector(2) EMBED (b) USING m);
CREATE TOPIC news WITH (retention = '2 days');
CREATE CHANGE STREAM flow ON texts (id);
CREATE WEBHOOK hook ON STREAM flow URL 'http://127.0.0.1:1/' SECRET '{SECRET}';
CREATE ROLE made_by_a_plan;
"""
# It would show if it ran in a scratch database.
SCHEDULE = "CREATE SCHEDULE tick EVERY '1 second' AS DO $$ BEGIN CREATE ROLE made_by_a_plan; END $$"
# A part of a step, its grade, and the rows that it rejects and loses.
STEPS = [
    ("DROP COLUMN gone", "loses data", 0, 2),
    ("price TYPE", "loses data", 0, 1),
    ("mood TYPE", "blocks writers", 0, 0),
    ("title SET NOT NULL", "blocks writers", 1, 0),
    ("UNIQUE (title)", "blocks writers", 1, 0),
    ("n < added", "blocks writers", 2, 0),
    ("DROP CHANGE STREAM", "loses data", 0, None),
    ("SET v = NULL", "loses data", 0, 0),
    ("ALTER MODEL", "instant", 0, 0),
]


def check(node, _):
    with Database(node) as database:
        database.run_lines(BEFORE)
        plan = database.schema("plan", AFTER + SCHEDULE)
        for part, *expected in STEPS:
            found = [[s["grade"], s["rejected_rows"], s["lost_rows"]] for s in plan if part in s["sql"]]
            expect(found, [expected], f"{part} in {plan}")
        expect([part for part in (SECRET, "old-key", "old_n_check") if part in str(plan)], [], "in the plan")
        database.must("DELETE FROM old WHERE id > 1")
        database.schema("apply", AFTER, "--allow-loss=notes.gone,notes.price,texts.v,flow,hook")
        database.must("INSERT INTO notes (title) VALUES ('b')")
        expect(
            database.must("SELECT id, title, mood FROM notes ORDER BY 1"),
            [("1", "a", "sad"), ("4", "b", "sad")],
            "rows",
        )
        expect_in("old-key", database.must("SHOW MODELS WITH SECRETS")[0])
        expect(database.schema("plan", AFTER, "--check"), [], "the second plan")
        left = "SELECT datname FROM pg_database WHERE datname ~ 'scratch' UNION SELECT rolname FROM pg_roles WHERE rolname ~ 'made_by'"
        expect(database.must(left), [], "left on the server")
        database.write("schema.sql", "DO $$ BEGIN END $$")
        expect_in("schema.sql:1: this statement is not a definition", database.ndb("schema", "plan", status=1))
    with Database(node) as database:
        tables = """CREATE TABLE k (id int PRIMARY KEY, {} timestamptz) WITH (engine = 'kv');
            CREATE TABLE d (id int PRIMARY KEY{}) WITH (engine = 'document');\n"""
        database.must(tables.format("seen", ""))
        wanted = tables.format("expires_at", ", zip int") + "-- rename: ALTER TABLE k RENAME seen TO expires_at\n"
        expect([step["loss"] for step in database.schema("plan", wanted)], ["public.k", "public.d.zip"], "losses")
    with Database(node) as database:
        tables = """CREATE TABLE k (id int PRIMARY KEY, expires_at {}) WITH (engine = 'kv');
            CREATE TABLE s (id int PRIMARY KEY) WITH (sync = true, sync_retention = '{} days')"""
        database.must(tables.format("timestamp", 9))
        plan = database.schema("plan", tables.format("timestamptz", 2))
        expect({step["loss"] for step in plan}, {"public.k", "public.s"}, "losses by expiry")
    with Database(node) as database:
        database.must("CREATE TABLE t AS SELECT 1 AS a")
        domain = "CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 2'; CREATE DOMAIN d AS int DEFAULT f();"
        database.schema("apply", domain + "CREATE TABLE t (a int, b d)")
        expect(database.value("SELECT b FROM t"), "2", "the default of a new domain")
    with Database(node) as database:
        database.must("CREATE ROLE end_user")
        table = "CREATE TABLE p (id int PRIMARY KEY, owner uuid DEFAULT auth.uid(), phone text);"
        protected = f"""{table} ALTER TABLE p ENABLE ROW LEVEL SECURITY; ALTER TABLE p ALTER phone SET MASK ('*');
            CREATE POLICY own ON p AS RESTRICTIVE USING (owner = auth.uid()); GRANT UNMASK (phone) ON p TO end_user;
            CREATE AUTH PROVIDER a ISSUER 'i' AUDIENCE 'a' SECRET '{"s" * 32}' ROLES (end_user);
            GRANT RESTRICTED ACCESS ON p"""
        for wanted in protected, protected.replace("'*'", "'#'").replace("owner =", "phone ="):
            database.schema("apply", wanted)
        losses = sorted(step["loss"] for step in database.schema("plan", table) if step["loss"])
        expect(losses, ["public.p", "public.p", "public.p.phone"], "lost protections")
        permissive = protected.replace(
            "AS RESTRICTIVE USING (owner = auth.uid())", "USING (phone = ' AS RESTRICTIVE ')"
        )
        expect(any(step["loss"] for step in database.schema("plan", permissive)), True, "a policy becomes permissive")
    with Database(node) as database:
        database.must("CREATE TABLE t (a int)")
        plan = database.schema("plan", 'CREATE TABLE t (a int, "see ndb_migrations.x" int)')
        expect(len(plan), 1, "a column whose name mentions the ledger")


def check_owner(node, _):
    """A role that is no superuser saves a plan as its migration."""
    with Database(node) as database:
        database.must(f"CREATE ROLE app LOGIN CREATEDB PASSWORD 'app'; GRANT CREATE ON DATABASE {database.name} TO app")
        database.must("GRANT CREATE ON SCHEMA public TO app")
        login = ["--url", node.server.url(database.name, "app", "app")]
        for number, more in enumerate(["", ", b int"]):
            database.write("schema/t.sql", f"CREATE TABLE t (a serial{more}); CREATE CHANGE STREAM s ON t")
            database.write(f"migrations/{number}.sql", database.ndb("schema", "plan", *login))
            database.ndb("migrate", "up", *login)
        database.ndb("schema", "plan", "--check", "migrations", *login)


def check_objects(node, _):
    with Database(node) as full, Database(node) as database:
        full.must("CREATE ROLE clerk")
        for sql in (round_trips.FIRST + round_trips.OBJECTS + round_trips.OWN_OBJECTS + BEFORE).splitlines():
            # Some are refused, or need the tables for each type.
            full.connection.run(sql)
        for wanted in (full.dump(), database.dump()):
            database.schema("apply", wanted, "--allow-loss")
            expect_same_schema(database.dump(), wanted)


def check_writers(node, arguments):
    """While the plan waits for a lock of a long transaction, and while it builds indexes, other writers go on."""
    wanted = """CREATE TABLE t (id serial PRIMARY KEY, a text DEFAULT 'a', b int NOT NULL DEFAULT 1);
        CREATE INDEX ON t (a, b); CREATE INDEX ON t USING fulltext (a); ALTER TABLE t ADD CHECK (id > 0) NOT VALID;
        CREATE TABLE child (id int REFERENCES t); CREATE POLICY p ON t USING (b = 1);
        CREATE MATERIALIZED VIEW m AS SELECT a, count(*) FROM t GROUP BY a; CREATE CHANGE STREAM s ON t"""
    with Database(node) as database, ThreadPoolExecutor() as pool:
        database.must("CREATE TABLE t (id serial PRIMARY KEY, a varchar(40))")
        database.must(f"INSERT INTO t (a) SELECT md5(g::text) FROM generate_series(1, {arguments.rows}) g")
        holder, waits, release = database.connect(), [], float("inf")
        holder.must("BEGIN; INSERT INTO t (a) VALUES ('held')")
        applied = pool.submit(database.schema, "apply", wanted)
        while not applied.done():
            began = time.monotonic()
            database.must("INSERT INTO t (a) VALUES ('new')")
            waits.append(time.monotonic() - began)
            if began > release:
                holder.must("COMMIT")
            elif waits[-1] > 0.25:
                release = min(release, began + 2)
            time.sleep(0.02)
        expect({step["grade"] for step in applied.result()}, {"instant", "scans"}, f"the grades of {applied.result()}")
        print(f"the longest of {len(waits)} writes took {max(waits):.2f} s")
        if max(waits) > 1:
            raise Difference("a writer has waited for more than a second")
