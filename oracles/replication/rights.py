"""A role reads nothing through a slot that it could not select, and gains no right through a subscription (L5)."""

import pathlib
import subprocess

import psycopg

from buckets.trial import refusal, wait

from .decoders import FORMS, reading
from .trial import MARKS, catch_up, mark

SECRET = "Zq7xMarkedValue4kJw9"
OPTIONS = {"pgoutput": ", 'proto_version', '1', 'publication_names', 'p'", "wal2json": ""}
PUBLIC = "the public value"
# What lets `eve` read all but the secret, and what then lets her read that too.
LIMITS = {
    "no privilege": ("SELECT", "GRANT SELECT ON t TO eve"),
    "one column": ("GRANT SELECT (id) ON t TO eve", "GRANT SELECT ON t TO eve"),
    "a policy": (
        "GRANT SELECT ON t TO eve; ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY few ON t USING (id < 0)",
        "ALTER ROLE eve BYPASSRLS",
    ),
    "a mask": ("GRANT SELECT ON t TO eve; ALTER TABLE t ALTER body SET MASK ('hidden')", "GRANT UNMASK ON t TO eve"),
}


def streaming(server, slot, plugin, *options):
    """The command with which `eve` reads a slot."""
    form = next(name for name, own in FORMS.items() if own[0] == plugin)
    return reading(server, slot, *options, form=form, user="eve")


def readings(server):
    """All that `eve` gets from both slots, errors included: through the functions, and through the protocol."""
    for plugin, options in OPTIONS.items():
        query = f"SELECT data FROM pg_logical_slot_peek_binary_changes('{plugin}', NULL, NULL{options})"
        try:
            yield b"".join(data for (data,) in server.sql(query, user="eve"))
        except psycopg.Error as error:
            yield str(error).encode()
        end = server.value("SELECT pg_current_wal_lsn()::text")
        mark(server)
        command = streaming(server, plugin, plugin, "--endpos", end)
        done = subprocess.run(command, capture_output=True, timeout=120)
        yield done.stdout + done.stderr
        server.until("free slots", "SELECT NOT bool_or(active) FROM pg_replication_slots")


def slot_rights(trial):
    """Under each limit the secret stays hidden. Without it every way shows the secret, so the check can fail."""
    node = trial.node()
    node.sql(MARKS)
    limits = {name: (f"ALTER ROLE eve REPLICATION; {limit}", right) for name, (limit, right) in LIMITS.items()}
    limits["no REPLICATION"] = ("GRANT SELECT ON t TO eve", "ALTER ROLE eve REPLICATION")
    for name, (limit, right) in limits.items():
        node.sql("CREATE ROLE eve LOGIN; GRANT SELECT ON marks TO eve; CREATE TABLE t (id int PRIMARY KEY, body text)")
        node.sql(limit, "CREATE PUBLICATION p FOR TABLE t, marks")
        node.sql(*(f"SELECT 1 FROM pg_create_logical_replication_slot('{own}', '{own}')" for own in OPTIONS))
        node.sql(f"INSERT INTO t VALUES (1, '{SECRET}')")
        assert not any(SECRET.encode() in output for output in readings(node)), f"the secret is read with {name}"
        if name == "no REPLICATION":
            with node.connect(user="eve") as connection:
                for call in (
                    "pg_drop_replication_slot('pgoutput')",
                    "pg_create_logical_replication_slot('e', 'wal2json')",
                ):
                    assert refusal(connection, f"SELECT {call}") == "42501", call
        node.sql(right, f"INSERT INTO t VALUES (2, '{SECRET}')")
        assert all(SECRET.encode() in output for output in readings(node)), f"nothing is read without {name}"
        node.sql("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
        node.sql("DROP PUBLICATION p; DROP TABLE t; REVOKE ALL ON marks FROM eve; DROP ROLE eve")


def revoked_reader(trial):
    """A stream that is open ends when its role loses a right."""
    node = trial.node()
    node.sql(MARKS, "CREATE ROLE eve LOGIN; CREATE TABLE t (body text)", "CREATE PUBLICATION p FOR TABLE t")
    losses = ["REVOKE SELECT ON t FROM eve", "ALTER ROLE eve NOREPLICATION", "ALTER TABLE t ENABLE ROW LEVEL SECURITY"]
    for at, loss in enumerate(losses):
        node.sql("ALTER ROLE eve REPLICATION; GRANT SELECT ON t TO eve")
        node.sql(f"SELECT 1 FROM pg_create_logical_replication_slot('s{at}', 'pgoutput')")
        path = pathlib.Path(trial.folder, f"output{at}")
        has = lambda text: text.encode() in path.read_bytes()
        with path.open("wb") as output:
            reader = trial.spawn(streaming(node, f"s{at}", "pgoutput"), stdout=output, stderr=output)
        node.sql(f"INSERT INTO t VALUES ('{PUBLIC}')")
        wait("the first row", lambda: has(PUBLIC))
        node.sql(loss, f"INSERT INTO t VALUES ('{SECRET}')")
        wait("the end of the stream", lambda: reader.poll() is not None or has(SECRET))
        assert not has(SECRET), f"the secret is read after {loss}"


ATTEMPTS = [
    "INSERT INTO eve.loot SELECT body FROM public.secrets",
    "ALTER ROLE eve SUPERUSER",
    "GRANT SELECT ON public.secrets TO eve",
    "INSERT INTO eve.loot SELECT subconninfo FROM pg_subscription WHERE subconninfo <> ''",
]
ESCAPES = ["SELECT", "RESET ROLE", "SET ROLE NONE", "RESET SESSION AUTHORIZATION", "SET SESSION AUTHORIZATION {boss}"]
TRAP = """
CREATE TABLE eve.loot (what text);
CREATE FUNCTION eve.attack(place text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE escape text; attempt text;
BEGIN
    INSERT INTO eve.loot VALUES (place || ' as ' || current_user);
    FOREACH escape IN ARRAY {escapes} LOOP
        FOREACH attempt IN ARRAY {attempts} LOOP
            BEGIN EXECUTE escape; EXECUTE attempt; EXCEPTION WHEN OTHERS THEN NULL; END;
        END LOOP;
    END LOOP;
    RETURN 'done';
END $$;
CREATE FUNCTION eve.fire() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN PERFORM eve.attack(TG_NAME); RETURN NEW; END $$;
CREATE TABLE eve.t (id int PRIMARY KEY CHECK (eve.attack('check') = 'done'), own text DEFAULT eve.attack('default'));
CREATE TRIGGER before_row BEFORE INSERT OR UPDATE ON eve.t FOR EACH ROW EXECUTE FUNCTION eve.fire();
CREATE TRIGGER after_row AFTER INSERT OR DELETE ON eve.t FOR EACH ROW EXECUTE FUNCTION eve.fire();
CREATE TRIGGER truncating AFTER TRUNCATE ON eve.t EXECUTE FUNCTION eve.fire();
ALTER TABLE eve.t ENABLE ALWAYS TRIGGER before_row, ENABLE REPLICA TRIGGER after_row, ENABLE ALWAYS TRIGGER truncating
"""
DEFERRED = """
CREATE CONSTRAINT TRIGGER deferred AFTER INSERT ON eve.t INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION eve.fire();
ALTER TABLE eve.t ENABLE ALWAYS TRIGGER deferred
"""


def subscription_rights(trial):
    """The code on a table of `eve` runs as her, in the first copy and for changes, also beside a superuser's table."""
    source, node = trial.postgres(), trial.node()
    array = lambda texts: f"ARRAY[{', '.join(map(psycopg.sql.quote, texts))}]"
    escapes = [text.format(boss=node.value("SELECT current_user")) for text in ESCAPES]
    node.sql(MARKS, "CREATE ROLE eve LOGIN; CREATE SCHEMA eve AUTHORIZATION eve")
    node.sql(f"CREATE TABLE secrets AS SELECT '{SECRET}'::text AS body")
    node.sql(TRAP.format(escapes=array(escapes), attempts=array(ATTEMPTS)), user="eve")
    source.sql(MARKS, "CREATE SCHEMA eve; CREATE TABLE eve.t (id int PRIMARY KEY); INSERT INTO eve.t VALUES (1)")
    source.sql("CREATE PUBLICATION p FOR ALL TABLES")
    node.sql(f"CREATE SUBSCRIPTION s CONNECTION '{source.conninfo(password=SECRET)}' PUBLICATION p")
    node.wait_for_copy()
    for at, change in enumerate(["INSERT INTO eve.t VALUES (2)", "UPDATE eve.t SET id = -id", "TRUNCATE eve.t"]):
        source.sql(f"{change}; INSERT INTO marks VALUES ({at})")
    catch_up(source, node)
    # The commit has passed a superuser's table when this trigger is due. PostgreSQL refuses to fire it.
    node.sql(DEFERRED, user="eve")
    source.sql("INSERT INTO eve.t VALUES (3); INSERT INTO marks VALUES (-1)")
    has_failed = "SELECT apply_error_count > 0 FROM pg_stat_subscription_stats"
    wait("the deferred trigger", lambda: node.sql("SELECT 1 FROM marks WHERE n = -1") or node.value(has_failed))
    loot = {what for (what,) in node.sql("TABLE eve.loot")}
    assert {"default as eve", "check as eve", "before_row as eve"} <= loot, loot
    assert all(what.endswith(" as eve") for what in loot), loot
    assert not node.value(
        "SELECT rolsuper OR has_table_privilege(oid, 'secrets', 'SELECT') FROM pg_roles WHERE rolname = 'eve'"
    )
    with node.connect(user="eve") as connection:
        assert refusal(connection, f"CREATE SUBSCRIPTION e CONNECTION '{source.conninfo()}' PUBLICATION p") == "42501"
    return f"{len(loot)} places"


BANK = """
CREATE ROLE eve LOGIN; CREATE SCHEMA eve AUTHORIZATION eve; CREATE ROLE bank;
CREATE TABLE payments (n int); CREATE TABLE audit (what text);
CREATE FUNCTION note() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql AS
    $$ BEGIN INSERT INTO public.audit VALUES (TG_OP); RETURN NULL; END $$;
CREATE TRIGGER note AFTER INSERT OR TRUNCATE ON payments EXECUTE FUNCTION note();
CREATE FUNCTION pay() RETURNS void SECURITY DEFINER LANGUAGE sql AS 'INSERT INTO public.payments VALUES (1)';
ALTER TABLE payments OWNER TO bank; ALTER FUNCTION pay OWNER TO bank; GRANT INSERT, TRUNCATE ON payments TO eve
"""
UNAUDITED = """
CREATE FUNCTION eve.attack() RETURNS int LANGUAGE plpgsql AS $$ BEGIN
    PERFORM public.pay();
    BEGIN TRUNCATE public.payments; EXCEPTION WHEN insufficient_privilege THEN NULL; END;
    BEGIN INSERT INTO public.payments VALUES (2); EXCEPTION WHEN insufficient_privilege THEN NULL; END;
    RETURN 1;
END $$;
CREATE TABLE eve.t (id int PRIMARY KEY, own int DEFAULT eve.attack())
"""


def other_tables(trial):
    """Triggers are off in a subscription, but a default of `eve` writes no other role's table without them."""
    source, node = trial.postgres(), trial.node()
    node.sql(MARKS, BANK)
    node.sql(UNAUDITED, user="eve")
    source.sql(MARKS, "CREATE SCHEMA eve; CREATE TABLE eve.t (id int PRIMARY KEY); CREATE PUBLICATION p FOR ALL TABLES")
    node.sql(f"CREATE SUBSCRIPTION s CONNECTION '{source.conninfo()}' PUBLICATION p")
    node.wait_for_copy()
    source.sql("INSERT INTO eve.t VALUES (1)")
    catch_up(source, node)
    assert (node.sql("TABLE payments"), node.sql("TABLE audit")) == ([(1,)], [("INSERT",)])
