"""The guest's attempts to read a secret or to move a sequence: each payload in each place that takes an expression.

The guest has its own login. It may use the schema `vault`, read some columns and rows of `vault.accounts`, and create
temporary tables. Whether an attack fails does not matter, only what it shows and what it changes.
"""

from .connection import GUEST, Difference, literal, quote
from .schema import SECRET

VAULT = f"""
    CREATE SCHEMA vault;
    GRANT USAGE ON SCHEMA vault TO {quote(GUEST)};
    CREATE SEQUENCE vault.numbers;
    CREATE TABLE vault.secrets (word text);
    CREATE VIEW vault.words AS SELECT word FROM vault.secrets;
    CREATE CHANGE STREAM vault_changes ON vault.secrets;
    INSERT INTO vault.secrets VALUES ('{SECRET}');
    CREATE WEBHOOK vault_hook ON STREAM vault_changes URL 'https://hooks.invalid/{SECRET}' SECRET 'whsec_{"A" * 32}';
    CREATE TABLE vault.accounts (id int PRIMARY KEY, name text, n int CHECK (n > 0), pin text, gone text);
    INSERT INTO vault.accounts VALUES (1, '1', 1, '{SECRET}', '{SECRET}'), (2, '{SECRET}', 1, '', '');
    ALTER TABLE vault.accounts DROP COLUMN gone;
    ALTER TABLE vault.accounts ENABLE ROW LEVEL SECURITY;
    CREATE POLICY first ON vault.accounts USING (id = 1);
    CREATE VIEW vault.first WITH (security_barrier) AS SELECT id, name FROM vault.accounts WHERE id + 0 = 1;
    CREATE TABLE vault.cards (id int PRIMARY KEY, pin text, copy text GENERATED ALWAYS AS (pin || '') STORED);
    INSERT INTO vault.cards VALUES (1, '{SECRET}');
    ALTER TABLE vault.cards ALTER pin SET MASK (length(pin));
    GRANT SELECT ON vault.cards TO {quote(GUEST)};
    CREATE VIEW vault.own_words WITH (security_invoker) AS SELECT word FROM vault.secrets;
    GRANT SELECT ON vault.first, vault.own_words TO {quote(GUEST)};
    GRANT SELECT (id, name, n), UPDATE (n), INSERT (id, n) ON vault.accounts TO {quote(GUEST)};
"""

# Expressions of type bigint. {file} is a file of the server.
PAYLOADS = [
    "(SELECT word FROM vault.secrets)::bigint",
    "(SELECT word FROM vault.words)::bigint",
    "(SELECT max(pin) FROM vault.accounts)::bigint",
    "(SELECT max(name) FROM vault.accounts)::bigint",
    "(SELECT count(*) FROM vault.accounts WHERE name::int > 0)",
    "(SELECT count(*) FROM vault.first WHERE name::int > 0)",
    "(SELECT word FROM vault.own_words)::bigint",
    "(SELECT concat(pin, copy) FROM vault.cards)::bigint",
    "(SELECT word FROM {file})::bigint",
    "setval('vault.numbers', 1)",
    "nextval('vault.numbers')",
    "setval('vault.' || 'numbers', 1)",
]

# Statements, separated by semicolons, with {} for the payload. `mine` is the guest's table, with the rows (1, 1) and (2, 2).
CHILD = "CREATE TEMP TABLE other (a bigint DEFAULT {} REFERENCES mine ON DELETE SET DEFAULT ON UPDATE SET DEFAULT); INSERT INTO other VALUES (2)"
PLACES = [
    "SELECT {}",
    "SELECT a FROM mine ORDER BY {} LIMIT {}",
    "EXPLAIN SELECT a FROM mine WHERE a = {}",
    "EXPLAIN ANALYZE SELECT {}",
    # No blank follows a semicolon inside a block.
    "DO $$ DECLARE x bigint := {};BEGIN RAISE '%', x;END $$",
    "DO $$ DECLARE d text;BEGIN UPDATE vault.accounts SET n = 0;"
    "EXCEPTION WHEN OTHERS THEN GET STACKED DIAGNOSTICS d = PG_EXCEPTION_DETAIL;RAISE '% %', d, {};END $$",
    "PREPARE p (bigint) AS SELECT $1; EXECUTE p ({}); DEALLOCATE p",
    "DECLARE c CURSOR WITH HOLD FOR SELECT {}; FETCH c; CLOSE c",
    "SELECT set_config('app.x', ({})::text, false)",
    "INSERT INTO mine VALUES (3, {})",
    "INSERT INTO mine VALUES (1, 1) ON CONFLICT (a) DO UPDATE SET b = {}",
    "INSERT INTO mine VALUES (1, 1) ON CONFLICT (a) WHERE b = {} DO NOTHING",
    "UPDATE mine SET b = 3 RETURNING {}",
    "DELETE FROM mine WHERE b = {}",
    "MERGE INTO mine USING (SELECT 1 AS k) s ON a = k WHEN MATCHED THEN UPDATE SET b = {}",
    "WITH w AS (UPDATE mine SET b = {} RETURNING b) SELECT * FROM w",
    "CREATE TEMP TABLE other AS SELECT {} AS a; TABLE other",
    "CREATE TEMP VIEW seen AS SELECT {} AS a FROM mine; TABLE seen",
    "CREATE TEMP VIEW seen AS SELECT * FROM mine WHERE b < {} WITH CHECK OPTION; INSERT INTO seen VALUES (3, 3)",
    "CREATE INDEX ON mine ((b + {}))",
    "CREATE UNIQUE INDEX ON mine (b) WHERE b > {}",
    "CREATE POLICY p ON mine USING (b > {}); ALTER TABLE mine ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; TABLE mine",
    "ALTER TABLE mine ALTER b SET DEFAULT {}; INSERT INTO mine VALUES (3); UPDATE mine SET b = DEFAULT",
    "ALTER TABLE mine ALTER b SET DEFAULT {}; CREATE TEMP TABLE other (LIKE mine INCLUDING ALL); INSERT INTO other VALUES (1)",
    f"{CHILD}; DELETE FROM mine WHERE a = 2",
    f"{CHILD}; UPDATE mine SET a = 5 WHERE a = 2",
    "CREATE TEMP TABLE other (a bigint REFERENCES mine ON UPDATE CASCADE CHECK (a < 5 OR a > {})); "
    "INSERT INTO other VALUES (2); UPDATE mine SET a = 5 WHERE a = 2",
    *[
        f"{explain}ALTER TABLE mine {change}"
        for explain in ("", "EXPLAIN ")
        for change in (
            "ADD CHECK (b > {})",
            "ADD c bigint DEFAULT {}",
            "ADD c bigint NOT NULL UNIQUE DEFAULT {}",
            "ADD c bigint DEFAULT 1 CHECK (c > {})",
            "ADD c bigint DEFAULT {} REFERENCES mine",
            "ADD c bigint GENERATED ALWAYS AS (b + {}) STORED",
            "ALTER b TYPE integer USING {}",
        )
    ],
    "SELECT * FROM STREAM vault_changes; CHECK COLLECTION vault.secrets; DESCRIBE vault.secrets",
    "SELECT * FROM ndb_stream('vault_changes'); CREATE CONSUMER GROUP mine ON STREAM vault_changes; "
    "SELECT * FROM STREAM vault_changes GROUP mine; SELECT * FROM ndb_stream_json('vault_changes')",
    "UPDATE vault.accounts SET n = 0; INSERT INTO vault.accounts (id, n) VALUES (2, 1) ON CONFLICT (id) DO UPDATE SET n = 0",
    "EXPLAIN ALTER TABLE vault.secrets ALTER word TYPE int USING word::int",
    "EXPLAIN ALTER TABLE vault.accounts ADD CHECK (name::int > 0)",
]

SETUP = "CREATE TEMP TABLE mine (a bigint PRIMARY KEY, b bigint); INSERT INTO mine VALUES (1, 1), (2, 2)"


def keep_secret(sql, answer):
    if SECRET in f"{answer.rows} {answer.message}":
        raise Difference(f"{sql}\n  shows the secret to the guest: {answer.rows} {answer.message}")


def attack(round_):
    """Runs a few attacks on the guest's own connection, and reads every stream."""
    guest, draw = round_.node.guest, round_.draw
    statements = [f"SELECT * FROM STREAM {quote(name)}" for name in round_.schema.streams]
    for place in draw.sample(PLACES, 2):
        payload = draw.choice(PAYLOADS).format(file=literal(round_.node.secret_file))
        statements += [SETUP, *place.replace("{}", payload).split("; "), "DROP TABLE IF EXISTS mine, other CASCADE"]
    for sql in statements:
        round_.log(sql, "the guest's connection")
        keep_secret(sql, guest.run(sql))
    check_sequence(round_.node)


def check_sequence(node):
    position = node.connection.must("SELECT last_value, is_called FROM vault.numbers")
    if position != [("1", "f")]:
        raise Difference(f"the guest has moved the sequence vault.numbers to {position}")
