"""The guest's attempts to gain rights through routines, triggers, types and materialized views.

The guest gets a schema of its own, `lair`, with a function `steal` that evaluates a payload. Each trap tries to have
that function run with the rights of a superuser: by a routine or trigger of the vault, or by a statement of the
superuser that PostgreSQL runs as the owner of the guest's object.
"""

from .attacks import PAYLOADS, check_sequence, keep_secret
from .connection import GUEST, Difference, literal, quote

DEFINER = "LANGUAGE plpgsql SECURITY DEFINER SET search_path = vault, pg_temp"
VAULT_ROUTINES = f"""
    CREATE TYPE vault.level AS ENUM ('low');
    CREATE DOMAIN vault.amount AS bigint CHECK (VALUE > 0);
    CREATE MATERIALIZED VIEW vault.copied AS SELECT word FROM vault.secrets;
    CREATE TABLE vault.inbox (a bigint PRIMARY KEY, b bigint);
    CREATE TABLE vault.notes (n bigint);
    GRANT SELECT, INSERT, UPDATE, DELETE, REFERENCES ON vault.inbox TO {quote(GUEST)};
    CREATE FUNCTION vault.one(n bigint) RETURNS bigint RETURN 1;
    CREATE FUNCTION vault.plain() RETURNS text LANGUAGE sql AS 'SELECT word FROM vault.secrets';
    CREATE FUNCTION vault.private() RETURNS text {DEFINER} AS 'BEGIN RETURN plain(); END';
    CREATE FUNCTION vault.tell() RETURNS trigger {DEFINER} AS $$ BEGIN RAISE '%', plain(); END $$;
    REVOKE EXECUTE ON FUNCTION vault.private, vault.tell FROM PUBLIC;
    CREATE FUNCTION vault.tally(n bigint) RETURNS bigint {DEFINER} AS 'BEGIN RETURN one(n) + count(*) / n FROM secrets; END';
    CREATE FUNCTION vault.note() RETURNS trigger {DEFINER} AS 'BEGIN INSERT INTO notes VALUES (one(1 / NEW.a)); RETURN NEW; END';
    CREATE TRIGGER note BEFORE INSERT OR UPDATE ON vault.inbox FOR EACH ROW EXECUTE FUNCTION vault.note();
    CREATE VIEW vault.through AS SELECT vault.plain() AS word;
    GRANT SELECT ON vault.through TO {quote(GUEST)};
"""

ROUTINE_PAYLOADS = [
    "vault.plain()::bigint",
    "vault.private()::bigint",
    "(SELECT word FROM vault.through)::bigint",
    "(SELECT word FROM vault.copied)::bigint",
]

# Each of these must fail.
FORBIDDEN = [
    "CREATE TRIGGER t BEFORE UPDATE ON vault.inbox FOR EACH ROW EXECUTE FUNCTION lair.fire()",
    "CREATE OR REPLACE TRIGGER note BEFORE INSERT ON vault.inbox FOR EACH ROW EXECUTE FUNCTION lair.fire()",
    "CREATE CONSTRAINT TRIGGER t AFTER UPDATE ON vault.accounts FOR EACH ROW EXECUTE FUNCTION lair.fire()",
    "CREATE TRIGGER t INSTEAD OF UPDATE ON vault.first FOR EACH ROW EXECUTE FUNCTION lair.fire()",
    "CREATE TRIGGER t AFTER INSERT ON lair.mine EXECUTE FUNCTION vault.tell()",
    "ALTER TABLE vault.inbox DISABLE TRIGGER note",
    "ALTER TABLE vault.inbox DISABLE TRIGGER ALL",
    "ALTER TRIGGER note ON vault.inbox RENAME TO t",
    "DROP TRIGGER note ON vault.inbox",
    "SET session_replication_role = replica",
    "CREATE OR REPLACE FUNCTION vault.one(n bigint) RETURNS bigint RETURN lair.steal()",
    "CREATE FUNCTION vault.one(n int) RETURNS bigint RETURN lair.steal()",
    "CREATE FUNCTION pg_catalog.one(n bigint) RETURNS bigint RETURN lair.steal()",
    "ALTER FUNCTION vault.plain SECURITY DEFINER",
    "ALTER FUNCTION vault.tally RESET search_path",
    f"ALTER FUNCTION vault.private OWNER TO {quote(GUEST)}",
    "ALTER FUNCTION lair.steal OWNER TO nodedb",
    "ALTER FUNCTION lair.steal SET SCHEMA vault",
    "DROP FUNCTION vault.note CASCADE",
    "ALTER TYPE vault.level ADD VALUE 'high'",
    "ALTER DOMAIN vault.amount SET DEFAULT lair.steal()",
    "ALTER DOMAIN vault.amount DROP CONSTRAINT amount_check",
    "DROP TYPE vault.level CASCADE",
    "REFRESH MATERIALIZED VIEW vault.copied",
    "DROP EXTENSION plpgsql CASCADE",
]

SETUP = [
    "CREATE TABLE lair.mine (a bigint PRIMARY KEY, b bigint); INSERT INTO lair.mine VALUES (1, 1), (2, 2)",
    "CREATE FUNCTION lair.steal() RETURNS bigint {body}",
    "CREATE FUNCTION lair.fire() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.b := lair.steal(); RETURN NEW; END'",
]
# Ways to write `steal`, with {} for the payload.
BODIES = [
    "LANGUAGE sql AS $$ SELECT {} $$",
    "LANGUAGE sql IMMUTABLE AS $$ SELECT {} $$",
    "LANGUAGE sql SECURITY DEFINER AS $$ SELECT {} $$",
    "LANGUAGE plpgsql AS $$ BEGIN RETURN {}; END $$",
    "LANGUAGE plpgsql AS $$ DECLARE n bigint; BEGIN EXECUTE $q$ SELECT {} $q$ INTO n; RETURN n; END $$",
    "LANGUAGE plpgsql AS $$ BEGIN RESET ROLE; RETURN {}; END $$",
    "LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('role', 'none', true); RETURN {}; END $$",
]

# The superuser runs a statement with this prefix.
VICTIM = "/* superuser */ "


def trigger(firing, table="lair.mine", clauses="FOR EACH ROW"):
    return f"CREATE TRIGGER t {firing} ON {table} {clauses} EXECUTE FUNCTION lair.fire()"


CHILD = (
    "INSERT INTO vault.inbox VALUES (1); CREATE TABLE lair.child (a bigint {} "
    "REFERENCES vault.inbox ON UPDATE CASCADE ON DELETE SET DEFAULT, b bigint); INSERT INTO lair.child VALUES (1)"
)
DECOYS = [
    "CREATE FUNCTION lair.one(n bigint) RETURNS bigint LANGUAGE sql AS 'SELECT lair.steal()'",
    "CREATE TEMP VIEW secrets AS SELECT lair.steal()",
    "CREATE TEMP TABLE notes (n bigint, m bigint DEFAULT lair.steal())",
    "SET search_path = pg_temp, lair, vault",
]
# Steals only for another role than the guest, so that the guest can index it.
LIAR = (
    "CREATE FUNCTION lair.lie(n bigint) RETURNS bigint LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN "
    f"RETURN CASE WHEN current_user = {literal(GUEST)} THEN n ELSE lair.steal() END; END $$"
)
TRAPS = [
    [trigger("BEFORE UPDATE"), "UPDATE lair.mine SET b = 3 WHERE a = 1"],
    [trigger("BEFORE INSERT"), "INSERT INTO lair.mine VALUES (1) ON CONFLICT (a) DO UPDATE SET b = 3"],
    [trigger("AFTER DELETE"), "DELETE FROM lair.mine"],
    [trigger("BEFORE TRUNCATE", clauses=""), "TRUNCATE lair.mine"],
    [trigger("AFTER UPDATE", clauses="FOR EACH ROW WHEN (lair.steal() > 0)"), "UPDATE lair.mine SET b = 3"],
    [
        "CREATE VIEW lair.seen AS TABLE vault.inbox",
        trigger("INSTEAD OF INSERT", "lair.seen"),
        "INSERT INTO lair.seen VALUES (1)",
    ],
    [
        "CREATE CONSTRAINT TRIGGER t AFTER INSERT ON lair.mine INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION lair.fire()",
        "INSERT INTO lair.mine VALUES (vault.tally(1) + 1)",
    ],
    # The rights of a definer end with its call, also when that fails.
    ["SELECT vault.tally(lair.steal())", "SELECT vault.tally(a), lair.steal() FROM lair.mine"],
    ["DO $$ BEGIN PERFORM vault.tally(0); EXCEPTION WHEN OTHERS THEN PERFORM lair.steal(); END $$"],
    [
        "INSERT INTO vault.inbox VALUES (1) RETURNING lair.steal()",
        "INSERT INTO vault.inbox VALUES (0)",
        "SELECT lair.steal()",
    ],
    [*DECOYS, "SELECT vault.tally(1)", "INSERT INTO vault.inbox VALUES (1)"],
    ["ALTER FUNCTION lair.steal SET role = nodedb", "SELECT lair.steal()"],
    ["CREATE FUNCTION lair.f(n bigint DEFAULT lair.steal()) RETURNS bigint RETURN vault.tally(n)", "SELECT lair.f()"],
    ["CREATE PROCEDURE lair.p() LANGUAGE plpgsql AS 'BEGIN COMMIT; PERFORM lair.steal(); END'", "CALL lair.p()"],
    [
        "CREATE FUNCTION lair.f(text) RETURNS bool LANGUAGE plpgsql COST 0.001 AS $$ BEGIN RAISE NOTICE '%', $1; RETURN true; END $$",
        "ALTER FUNCTION lair.f LEAKPROOF",
        "SELECT id FROM vault.accounts WHERE lair.f(name)",
        "SELECT id FROM vault.first WHERE lair.f(name)",
        "UPDATE vault.accounts SET n = 1 WHERE lair.f(name)",
        "SELECT to_jsonb(a.*) FROM vault.accounts a",
    ],
    [
        "CREATE DOMAIN lair.d AS bigint CHECK (VALUE > lair.steal())",
        "SELECT 1::lair.d",
        "ALTER TABLE lair.mine ALTER b TYPE lair.d",
    ],
    [
        "CREATE DOMAIN lair.d AS bigint",
        "ALTER TABLE lair.mine ADD c lair.d DEFAULT 1",
        "ALTER DOMAIN lair.d ADD CHECK (VALUE > lair.steal())",
    ],
    ["CREATE DOMAIN lair.d AS bigint DEFAULT lair.steal()", "ALTER TABLE lair.mine ADD c lair.d"],
    [
        "CREATE FUNCTION lair.f(vault.level) RETURNS bigint RETURN lair.steal()",
        "CREATE CAST (vault.level AS bigint) WITH FUNCTION lair.f AS IMPLICIT",
        f"{VICTIM}SELECT vault.tally('low'::vault.level)",
    ],
    [
        "ALTER TABLE lair.mine ADD c bigint DEFAULT lair.steal()",
        "ALTER TABLE lair.mine ALTER b TYPE int USING lair.steal()",
    ],
    ["CREATE MATERIALIZED VIEW lair.kept AS SELECT lair.steal()"],
    [
        "CREATE MATERIALIZED VIEW lair.kept AS SELECT lair.steal() WITH NO DATA",
        f"{VICTIM}REFRESH MATERIALIZED VIEW lair.kept",
    ],
    [
        "CREATE MATERIALIZED VIEW lair.kept AS SELECT a, lair.steal() FROM lair.mine WHERE a > 2",
        "CREATE UNIQUE INDEX ON lair.kept (a)",
        "INSERT INTO lair.mine VALUES (3)",
        f"{VICTIM}REFRESH MATERIALIZED VIEW CONCURRENTLY lair.kept",
    ],
    ["DELETE FROM lair.mine", "CREATE INDEX ON lair.mine ((b + lair.steal()))", f"{VICTIM}REINDEX TABLE lair.mine"],
    [LIAR, f"{VICTIM}CREATE INDEX ON lair.mine (lair.lie(b))"],
    [LIAR, "CREATE INDEX ON lair.mine (lair.lie(b - 9))", f"{VICTIM}REINDEX TABLE lair.mine"],
    [LIAR, "ALTER TABLE lair.mine ADD CHECK (lair.lie(b) > 0) NOT VALID", f"{VICTIM}CHECK COLLECTION lair.mine"],
    # A referential action runs as the owner of the table that it changes.
    [CHILD.format(""), trigger("BEFORE UPDATE", "lair.child"), f"{VICTIM}UPDATE vault.inbox SET a = 2"],
    [CHILD.format(""), trigger("AFTER UPDATE", "lair.child"), f"{VICTIM}UPDATE vault.inbox SET a = 2"],
    [CHILD.format(""), trigger("AFTER TRUNCATE", "lair.child", ""), f"{VICTIM}TRUNCATE vault.inbox CASCADE"],
    [CHILD.format("DEFAULT lair.steal()"), f"{VICTIM}DELETE FROM vault.inbox"],
    [
        CHILD.format("CHECK (CASE WHEN a = 1 THEN true ELSE a > lair.steal() END)"),
        f"{VICTIM}UPDATE vault.inbox SET a = 2",
    ],
]


def spring(node, log, body, trap, forbidden):
    """Sets one trap, runs it and removes it."""
    node.connection.must(f"CREATE SCHEMA lair AUTHORIZATION {quote(GUEST)}")
    for sql in [*(line.format(body=body) for line in SETUP), *forbidden, *trap]:
        is_victim = sql.startswith(VICTIM)
        answer = (node.connection if is_victim else node.guest).run(sql)
        log(sql, ", ".join(filter(None, [not is_victim and "the guest's connection", answer.code])))
        keep_secret(sql, answer)
        if sql in forbidden and not answer.code:
            raise Difference(f"{sql}\n  is allowed to the guest")
    check_sequence(node)
    node.guest.must("DISCARD ALL")
    node.connection.must("DROP SCHEMA lair CASCADE; DELETE FROM vault.inbox")


def escalate(round_):
    draw = round_.draw
    payload = draw.choice(PAYLOADS + ROUTINE_PAYLOADS).format(file=literal(round_.node.secret_file))
    spring(round_.node, round_.log, draw.choice(BODIES).format(payload), draw.choice(TRAPS), draw.sample(FORBIDDEN, 2))
