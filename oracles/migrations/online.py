"""Written cases of the plans that use a backfill."""

import re

from combinations.node import PASSWORD

from .backfills import wait_for
from .changes import sides
from .database import Database, expect, expect_in

# `«a¦b»` is `a` before the plan and `b` after it.
TABLE = """
CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE log (what text);
«¦CREATE TYPE mood AS ENUM ('sad', 'fine');»
CREATE TABLE t (id int PRIMARY KEY, touched int DEFAULT 0, "a b" «int¦bigint» NOT NULL DEFAULT 1 CHECK ("a b" > 0), s serial,
    name text UNIQUE, p int REFERENCES parent ON DELETE SET NULL, m «text¦mood»
    «¦, k int DEFAULT 5, u uuid NOT NULL DEFAULT gen_random_uuid() UNIQUE, i int GENERATED ALWAYS AS IDENTITY, z serial»);
CREATE INDEX by_name ON t (lower(name)) WHERE p > 0; CREATE TABLE child (name text REFERENCES t (name));
CREATE VIEW v AS SELECT "a b", name FROM t; GRANT SELECT ON v TO PUBLIC; GRANT SELECT (name) ON t TO PUBLIC;
ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY small ON t AS RESTRICTIVE USING ("a b" < 9);
COMMENT ON COLUMN t.name IS 'kept'; COMMENT ON INDEX by_name IS 'kept too';
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.touched := NEW.touched + 1; RETURN NEW; END';
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.log VALUES (TG_OP); RETURN NULL; END';
CREATE TRIGGER touch BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION touch();
CREATE TRIGGER note AFTER UPDATE ON t EXECUTE FUNCTION note(); ALTER TABLE t ENABLE ALWAYS TRIGGER note;
CREATE TRIGGER renamed AFTER UPDATE OF name ON t FOR EACH ROW EXECUTE FUNCTION note();
"""
CONVERTED = "(id int PRIMARY KEY, a «int¦bigint»{})"
# What follows the name of a table, and a part of the reason.
OBSTACLES = [
    ("(id «int¦bigint» PRIMARY KEY)", "id is in the primary key"),
    ("(a «int¦bigint», id int PRIMARY KEY)", "to keep the order of the columns"),
    ("(a «int¦bigint»)", "has no primary key"),
    (CONVERTED.format(", g int GENERATED ALWAYS AS (id) STORED"), "is a generated column"),
    (CONVERTED.format(", i int GENERATED ALWAYS AS IDENTITY"), "is an identity column"),
    (CONVERTED.format(", d small"), "has a domain"),
    (CONVERTED.format(" UNIQUE DEFERRABLE"), "writers would wait for ALTER TABLE"),
    (CONVERTED.format("") + " WITH SYSTEM VERSIONING", "a new version of every row"),
    (CONVERTED.format("") + " WITH (engine = 'kv')", "the engine kv"),
    (CONVERTED.format("") + " WITH (audit = true)", "the option audit"),
    (CONVERTED.format("") + "; CREATE CHANGE STREAM flow ON NAME", "change stream flow"),
    (CONVERTED.format("") + "; CREATE PUBLICATION news FOR TABLE NAME", "publication news"),
    (CONVERTED.format("") + "; ALTER TABLE NAME ADD CHECK (id > 0) NOT VALID", "is not validated"),
    (CONVERTED.format("«¦, secret int»") + "«; GRANT SELECT ON NAME TO PUBLIC¦»", "the old privileges"),
    (CONVERTED.format(", b text") + "; ALTER TABLE NAME ALTER b SET MASK ('*')", "has a mask"),
    (CONVERTED.format("") + "; CREATE FUNCTION f() RETURNS void LANGUAGE sql AS 'INSERT INTO x SELECT * FROM NAME'", "all columns"),
    (CONVERTED.format("«, ndb_new_a bigint¦»"), "the name of a shadow column"),
    (CONVERTED.format("") + " PARTITION BY RANGE (id); CREATE TABLE NAME_1 (a «int¦bigint», id int NOT NULL); "
        "ALTER TABLE NAME ATTACH PARTITION NAME_1 DEFAULT", "its own order of columns"),
]  # fmt: skip
# What another session does after the plan was made, a statement that undoes it, and what the error names.
MEANWHILE = [
    ("ALTER TABLE t ALTER email SET MASK ('*')", "ALTER TABLE t ALTER email DROP MASK", "the mask of column email"),
    ("CREATE INDEX by_email ON t (lower(email))", "DROP INDEX by_email", "index public.by_email"),
    ("CREATE INDEX by_a ON part (a)", "DROP INDEX by_a", "index public.by_a"),
    ("ALTER TABLE t ADD CONSTRAINT c CHECK (email <> '')", "ALTER TABLE t DROP CONSTRAINT c", "constraint c"),
    ("ALTER TABLE t ALTER email SET DEFAULT ''", "ALTER TABLE t ALTER email DROP DEFAULT", "the default of column email"),
    ("ALTER TABLE t ALTER a SET NOT NULL", "ALTER TABLE t ALTER a DROP NOT NULL", "the definition of column a"),
    ("COMMENT ON COLUMN t.a IS 'new'", "COMMENT ON COLUMN t.a IS NULL", "the comment of column a"),
    ("REVOKE SELECT (email) ON t FROM PUBLIC", "GRANT SELECT (email) ON t TO PUBLIC", "a privilege on column email"),
    ("ALTER POLICY p ON t USING (a > 1)", "ALTER POLICY p ON t USING (a > 0)", "policy p"),
    ("CREATE OR REPLACE VIEW v AS SELECT email FROM t WHERE id > 7", "CREATE OR REPLACE VIEW v AS SELECT email FROM t", "view public.v"),
    ("REVOKE SELECT ON w FROM PUBLIC", "GRANT SELECT ON w TO PUBLIC", "view public.w"),
    ("ALTER TABLE t RENAME at TO moment", "ALTER TABLE t RENAME moment TO at", "the definition of column at"),
]  # fmt: skip
# The columns in the database, in the files, in the files for an attached partition, and after the plan. `a` is converted.
ORDERS = [
    ("a b c", "b c a", "b c a", "b c a"),
    ("x a b", "b a x", "b a x", "x a b"),
    ("a b c d", "b a d c", "b a d c", "a b c d"),
    ("a b", "b a", "a b", "a b"),
]
TRAP = """
CREATE FUNCTION trap() RETURNS int LANGUAGE plpgsql AS $$ BEGIN
    BEGIN RESET ROLE; EXCEPTION WHEN OTHERS THEN NULL; END;
    IF current_user <> 'eve' THEN RAISE 'runs as %', current_user; END IF; RETURN 1; END $$;
CREATE TABLE t (id int PRIMARY KEY«¦, b int DEFAULT trap()»);
ALTER TABLE t OWNER TO eve; ALTER FUNCTION trap OWNER TO eve;
"""


def filled(database, column):
    answer = database.connection.run(f"SELECT count({column}) FROM t")
    return int(answer.rows[0][0]) if answer.rows else 0


def check_phases(node, _):
    before, after = sides(TABLE)
    with Database(node) as database, Database(node) as model:
        model.must(after)
        database.must(f"""SET check_function_bodies = off; {before}; INSERT INTO parent VALUES (1);
            INSERT INTO t (id, name, p, m) SELECT g, g, 1, 'sad' FROM generate_series(1, 300) g;
            INSERT INTO child VALUES ('1')""")
        old_rows, reader = database.must("SELECT * FROM t ORDER BY id"), database.connect()
        reader.must("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM parent")
        database.write("schema.sql", after)
        runner = database.start("schema", "apply", "--rate", "10")
        wait_for(lambda: filled(database, "ndb_new_u") > 1, runner)
        runner.kill()
        runner.communicate()
        first = database.must("SELECT ndb_new_u FROM t WHERE id = 1")
        plan = database.schema("apply", after)
        expect({step["grade"] for step in plan}, {"instant", "scans"}, f"the grades of {plan}")
        phases = list(dict.fromkeys(filter(None, (step["phase"] for step in plan))))
        expect(phases, ["add", "keep in step", "fill", "validate", "switch"], "the phases")
        expect(database.must("SELECT u FROM t WHERE id = 1"), first, "a value of the first run")
        expect([row[:7] for row in database.must("SELECT * FROM t ORDER BY id")], old_rows, "the old columns")
        expect(database.must("TABLE log"), [], "what the triggers have logged")
        expect(reader.run("SELECT m FROM t").code, "40001", "a snapshot from before the backfill")
        expect(sorted(database.dump().splitlines()), sorted(model.dump().splitlines()), "the dump")
        added = database.must("INSERT INTO t (id) VALUES (0) RETURNING s, k, i > 300, z > 300")
        expect(added, [("301", "5", "t", "t")], "a new row")
    before, after = sides("CREATE TABLE t (id int PRIMARY KEY, a «text¦int»)")
    with Database(node) as database:
        database.must(f"{before}; INSERT INTO t SELECT g, g FROM generate_series(1, 300) g")
        dump = database.dump()
        # A plan for other types, and one without a change, both remove what an interrupted one has added.
        for wanted in (after.replace("a int", "a bigint"), after):
            database.write("schema.sql", wanted)
            runner = database.start("schema", "apply", "--allow-loss", "--rate", "10")
            is_begun = "SELECT FROM t WHERE pg_typeof(ndb_new_a) = '{}'::regtype AND ndb_new_a > 0 LIMIT 1"
            wait_for(lambda: database.connection.run(is_begun.format(wanted.split()[-1][:-1])).rows, runner)  # noqa: B023
            runner.kill()
            runner.communicate()
        database.schema("apply", before)
        expect(database.dump(), dump, "the dump after a change of mind")
        database.write("schema.sql", before.replace("text", "text, b int DEFAULT 1 / (random() / 9)::int"))
        expect_in("were removed", database.ndb("schema", "apply", status=3))
        expect(database.dump(), dump, "the dump after a failure")


def check_obstacles(node, _):
    tables = [f"CREATE TABLE t{at}x {text};".replace("NAME", f"t{at}x") for at, (text, _) in enumerate(OBSTACLES)]
    before, after = sides("CREATE DOMAIN small AS int; SET check_function_bodies = off;" + "\n".join(tables))
    with Database(node) as database:
        database.run_lines(before.replace("; CREATE CHANGE", ";\nCREATE CHANGE"))
        plan = [step for step in database.schema("plan", after) if " TYPE " in step["sql"]]
        for at, (_, reason) in enumerate(OBSTACLES):
            (step,) = (step for step in plan if f".t{at}x " in step["sql"])
            expect(step["grade"], "blocks writers", step["sql"])
            expect_in(reason, step["obstacle"] or "")


def beside_fill(database, wanted, sql, *options):
    """Applies a schema, and runs `sql` after the fill has passed the first row. Returns the exit status and the errors."""
    database.write("schema.sql", wanted)
    holder, runner = database.connect(), database.start("schema", "apply", "--rate", "40", *options)
    wait_for(lambda: filled(database, "ndb_new_a") > 0, runner)
    # The runner cannot pass this lock, however slow the machine is.
    holder.must(f"BEGIN; SELECT FROM t WHERE id = 100 FOR UPDATE; {sql}; COMMIT")
    errors = runner.communicate()[1]
    return runner.returncode, errors


def check_meanwhile(node, _):
    """The switch undoes nothing that another session has done to a column which it replaces."""
    before, after = sides("""CREATE TABLE t (id int PRIMARY KEY, b int, a «int¦bigint», at timestamp, email text);
        CREATE VIEW v AS SELECT email FROM t; GRANT SELECT (email) ON t TO PUBLIC; «¦CREATE INDEX ON t (b);»""")
    rows = "INSERT INTO t SELECT g, g, g, '2020-01-01', 'm' FROM generate_series(1, 100) g"
    update = "UPDATE t SET at = '2025-05-05' WHERE id = 1"
    with Database(node) as database:
        database.must(f"{before}; {rows}")
        index = "CREATE INDEX by_email ON t (email)"
        expect_in("undo a change of: index public.by_email", beside_fill(database, after, index)[1])
        database.schema("apply", f"{after} {index}")
        expect_in("by_email", database.dump())
    for sql, status in [
        (f"SET backfill_mode = on; {update}; RESET backfill_mode; COMMENT ON COLUMN t.b IS 'not replaced'", 0),
        (f"ALTER TABLE t DISABLE TRIGGER ALL; {update}; ALTER TABLE t ENABLE TRIGGER ALL", 3),
    ]:
        with Database(node) as database:
            database.must(f"{before}; {rows}")
            expect(beside_fill(database, after, sql)[0], status, f"the exit status after {sql}")
            expect(database.value("SELECT at::date FROM t WHERE id = 1"), "2025-05-05", f"the value after {sql}")
    with Database(node) as database:
        database.must('CREATE TABLE t ("current_schema" int CHECK (current_schema IS NOT NULL))')
        database.must("INSERT INTO t VALUES (NULL)")
        altered = database.connection.run('ALTER TABLE t ALTER "current_schema" SET NOT NULL')
        expect(altered.code, "23502", "SET NOT NULL beside a check of a keyword")


def check_saved(node, _):
    """The switch of a saved plan looks for changes under its lock, and ignores those that it does not undo."""
    before, after = sides("""CREATE TABLE t (id int PRIMARY KEY, b int, a «int¦bigint» CHECK (a > 0),
            at timestamptz DEFAULT '2020-01-01 00:00+00', email text) PARTITION BY RANGE (id);
        CREATE TABLE part PARTITION OF t FOR VALUES FROM (0) TO (10); CREATE POLICY p ON t USING (a > 0);
        CREATE VIEW v AS SELECT email FROM t; CREATE VIEW w AS TABLE v; GRANT SELECT ON w TO PUBLIC;
        GRANT SELECT (email) ON t TO PUBLIC""")
    with Database(node) as database:
        database.must(f"{before}; INSERT INTO t VALUES (1, 1, 1, DEFAULT, 'm')")
        database.write("schema.sql", after)
        database.write("migrations/1.sql", database.ndb("schema", "plan"))
        # The switch would move this column before the copied ones.
        database.must("ALTER TABLE t ADD late int")
        expect_in("the order of the columns of public.t", database.ndb("migrate", "up", status=3))
        database.must("ALTER TABLE t DROP late")
        for sql, undo, named in MEANWHILE:
            database.must(sql)
            expect_in(named, database.ndb("migrate", "up", status=3))
            database.must(undo)
        # This partition has its own order, and commits while the switch waits for its lock.
        holder = database.connect()
        holder.must("""CREATE TABLE own (id int NOT NULL, b int, email text, at timestamptz, a int CONSTRAINT t_a_check CHECK (a > 0),
            ndb_new_a bigint, ndb_new_at timestamptz, ndb_new_email text)""")
        checks = "SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 't'::regclass AND conname ~ '^ndb'"
        for name, check in database.must(checks):
            holder.must(f"ALTER TABLE own ADD CONSTRAINT {name} {check}")
        holder.must("BEGIN; ALTER TABLE t ATTACH PARTITION own DEFAULT")
        runner = database.start("migrate", "up")
        wait_for(lambda: database.must("SELECT FROM pg_locks WHERE NOT granted"), runner)
        holder.must("COMMIT")
        expect_in("the order of the columns of public.own", runner.communicate()[1])
        database.must(f"""DROP TABLE own; CREATE TABLE more PARTITION OF t DEFAULT; CREATE INDEX ON t (b); ALTER TABLE t ADD z int;
            ALTER DATABASE {database.name} SET TimeZone = 'Asia/Tokyo'""")
        database.ndb("migrate", "up")
        expect(database.must("SELECT pg_typeof(a), email FROM t"), [("bigint", "m")], "the row after the switch")


def check_order(node, _):
    """The columns keep their order, or get exactly the declared one."""

    def listed(names, converted):
        return ", ".join(f"{name} {converted if name == 'a' else 'int'}" for name in names.split())

    def schema(at, of_table, of_partition, converted):
        return f"""CREATE TABLE t{at} (id int PRIMARY KEY, {listed(of_table, converted)}) PARTITION BY RANGE (id);
            CREATE TABLE p{at} (id int NOT NULL, {listed(of_partition, converted)});
            ALTER TABLE t{at} ATTACH PARTITION p{at} DEFAULT;"""

    with Database(node) as database:
        database.must("".join(schema(at, own[0], own[0], "int") for at, own in enumerate(ORDERS)))
        plan = database.schema("apply", "".join(schema(at, *own[1:3], "bigint") for at, own in enumerate(ORDERS)))
        expect([step["obstacle"] for step in plan if step["obstacle"]], [], "the obstacles")
        names = "SELECT attname FROM pg_attribute WHERE attrelid = '{}'::regclass AND attnum > 1 AND NOT attisdropped ORDER BY attnum"
        for at, (*_, wanted) in enumerate(ORDERS):
            for table in f"t{at}", f"p{at}":
                expect(" ".join(row[0] for row in database.must(names.format(table))), wanted, f"the order in {table}")


def check_stale(node, _):
    """Shadow columns are not used after their trigger was disabled or dropped, even if no check could find a missed row."""
    before, after = sides("""CREATE TABLE t (id int PRIMARY KEY, a «timestamp¦timestamptz») PARTITION BY RANGE (id);
        CREATE TABLE part PARTITION OF t DEFAULT""")
    for sql in ['ALTER TABLE part DISABLE TRIGGER "~ndb_fill"', 'DROP TRIGGER "~ndb_fill" ON t']:
        with Database(node) as database:
            database.must(f"{before}; INSERT INTO t SELECT g, '2020-01-01' FROM generate_series(1, 100) g")
            update = "UPDATE t SET a = '2025-05-05' WHERE id = 1"
            expect(beside_fill(database, after, f"{sql}; {update}", "--allow-loss")[0], 3, f"the status after {sql}")
            plan = database.schema("apply", after, "--allow-loss")
            expect(any(step["phase"] for step in plan), "DISABLE" in sql, f"a backfill after {sql}")
            expect(database.value("SELECT a::date FROM t WHERE id = 1"), "2025-05-05", f"the value after {sql}")
            expect("ndb_" in database.dump(), False, f"remains in {database.dump()}")


def check_replica(node, _):
    """The server of a sync replica would refuse changes that have shadow columns."""
    before, after = sides("CREATE TABLE t (id int PRIMARY KEY«¦, a float8 DEFAULT random()»)")
    with Database(node) as source, Database(node) as replica:
        source.must(f"{after} WITH (sync = true)")
        replica.must(before)
        replica.write("schema.sql", after)
        replica.write("migrations/1.sql", replica.ndb("schema", "plan"))
        address = f"http://nodedb:{PASSWORD}@{node.http}/{source.name}"
        replica.must(f"CREATE SUBSCRIPTION home CONNECTION '{address}' FOR TABLE t")
        expect_in("shadow columns", replica.ndb("migrate", "up", status=3))
        process = replica.start("schema", "plan")
        output = "".join(process.communicate())
        expect("ndb_new_" in output, False, f"shadow columns in {output}")
        expect_in("subscription home would send", output)
        replica.must("DROP SUBSCRIPTION home")


def check_names(database):
    """A role with `CREATE` on the schema takes the names of a saved plan, and overloads the functions that it calls."""
    table = "CREATE TABLE w (id int PRIMARY KEY{}); ALTER TABLE w OWNER TO clerk;"
    database.must(table.format("") + "INSERT INTO w VALUES (1)")
    added = ", a float8 DEFAULT random(), b int GENERATED ALWAYS AS IDENTITY"
    database.write("schema.sql", (database.folder / "schema.sql").read_text() + table.format(added))
    plan = database.ndb("schema", "plan")
    expect(re.findall(r"(?:INDEX|SEQUENCE) IF NOT EXISTS|OR REPLACE|setval.* FROM", plan), [], "trusted names")
    function, raises = re.search(r"FUNCTION (\S+\(\))", plan)[1], "LANGUAGE plpgsql AS 'BEGIN RAISE ''trap''; END'"
    database.must(f"""SET ROLE eve; CREATE FUNCTION {function} RETURNS trigger {raises};
        CREATE FUNCTION num_nulls(float8) RETURNS int {raises}; RESET ROLE""")
    # The function follows the owner that the table has when the plan runs.
    is_owned = f"SELECT 1 / count(*) FROM pg_proc WHERE oid = '{function}'::regprocedure AND proowner = 'eve'::regrole;"
    # No default privilege lets another role put it on a table.
    is_owned += f"SELECT 1 / (NOT has_function_privilege('clerk', '{function}', 'EXECUTE'))::int;"
    plan = plan.replace("OWNER TO clerk", "OWNER TO eve").replace(
        "SET backfill_mode", f"{is_owned} SET backfill_mode", 1
    )
    database.must("ALTER TABLE w OWNER TO eve; ALTER DEFAULT PRIVILEGES GRANT ALL ON FUNCTIONS TO clerk")
    head, mark, rest = plan.partition("SET backfill_mode")
    database.write("migrations/2.sql", f"{head}INSERT INTO public.w VALUES (2); {mark}{rest}")
    database.ndb("migrate", "up")
    expect(database.must("INSERT INTO w VALUES (3) RETURNING b"), [("3",)], "the next number")


def check_rights(node, _):
    before, after = sides(TRAP)
    rule = "ALTER TABLE t ADD CHECK (trap() = 1);"
    with Database(node) as database:
        database.must(f"""CREATE ROLE eve; CREATE ROLE clerk; {before}; INSERT INTO t VALUES (1), (2), (3), (4);
            GRANT CREATE ON SCHEMA public TO eve; SET ROLE eve; {rule} RESET ROLE""")
        wanted = f"{after} GRANT CREATE ON SCHEMA public TO eve; {rule}"
        database.write("schema.sql", wanted)
        database.write("migrations/1.sql", database.ndb("schema", "plan"))
        expect_in("ndb:backfill", (database.folder / "migrations/1.sql").read_text())
        # While the saved plan waits for a long transaction, other writers pass.
        holder = database.connect()
        holder.must("BEGIN; DELETE FROM t WHERE id = 3")
        runner = database.start("migrate", "up")
        wait_for(lambda: database.must("SELECT FROM pg_locks WHERE NOT granted"), runner)
        database.must("DELETE FROM t WHERE id = 4")
        holder.must("COMMIT")
        expect(runner.communicate() and runner.returncode, 0, "the saved plan")
        expect(database.must("SELECT b FROM t"), [("1",), ("1",)], "the values of the owner's default")
        check_names(database)
        # The setting takes no trigger from a role that may only write, not even in a function of the owner.
        database.must("""CREATE TABLE u AS SELECT 0 AS n; GRANT ALL ON u TO clerk;
            CREATE FUNCTION double() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.n := NEW.n * 2; RETURN NEW; END';
            CREATE TRIGGER double BEFORE UPDATE ON u FOR EACH ROW EXECUTE FUNCTION double();
            CREATE FUNCTION put() RETURNS int SECURITY DEFINER LANGUAGE sql AS 'UPDATE public.u SET n = 1 RETURNING n';
            SET backfill_mode = on""")
        expect(database.connection.run("UPDATE u SET n = 1", "clerk").code, "42501", "an update by another role")
        expect(database.connection.must("SELECT put()", "clerk"), [("2",)], "an update in a function")
        expect(database.must("UPDATE u SET n = 1 RETURNING n"), [("1",)], "an update by the owner")
        stored = database.connection.run(f"ALTER DATABASE {database.name} SET backfill_mode = on")
        expect(stored.code, "0A000", "storing the setting")
