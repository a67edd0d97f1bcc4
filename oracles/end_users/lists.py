"""A restricted session can do only what is listed. The lists here are written apart from those of the server.

The role has every privilege that the statements need, so only the restriction refuses them.
"""

import random
import re
from functools import partial
from pathlib import Path

import psycopg

from .site import DENIED, EXPIRED, User, counted

REFERENCE = Path(__file__).parents[2] / "docs/reference/statements.md"

ALLOWED = """( | ABORT | BEGIN | CALL | CLOSE | COMMIT | DEALLOCATE | DECLARE | DELETE | END | EXECUTE | FETCH | INSERT | LIVE |
MERGE | MOVE | PREPARE | PUBLISH | RELEASE | RESET | ROLLBACK | SAVEPOINT | SELECT | SET | SET CONSTRAINTS |
SET LOCAL TRANSACTION | SET SESSION CHARACTERISTICS | SET TRANSACTION | SHOW | START TRANSACTION | SUMMARIZE | TABLE |
UPDATE | VALUES | WITH"""

# A statement is its leading words with the first of these endings that parses.
ENDINGS = """timezone | | x RENAME TO y | x OWNER TO y | x ON t | x (a int) | x AS SELECT 1 | x (int) | x (int) RENAME TO y |
x ON t RENAME TO y | ON t | ON t (a) | SELECT 1 | SELECT 1) | (1) | x() | ALL | READ ONLY | ALL DEFERRED | timezone = 'UTC' |
AS TRANSACTION READ ONLY | x CURSOR FOR SELECT 1 | FROM t | INTO t VALUES (1) | t SET a = 1 | x AS (SELECT 1) TABLE x |
INTO t USING u ON true WHEN MATCHED THEN DELETE | TO t VALUES ('k', '1') | t TO STDOUT | 'BEGIN END' | x TO y | x FROM y |
BY x | BY x TO y | TO 'x' | TABLE t IS 'x' | GRANT SELECT ON TABLES TO x | x PAUSE | x UPDATE | x ENABLE | x ISSUER 'x' |
x VALID FOR '1 day' | x AS int | x AS ENUM () | x (a) AS SELECT 1 | x() RETURNS int RETURN 1 | x() LANGUAGE sql AS '' |
x (int) (sfunc = f, stype = int) | x (copy = english) | x ON a, b FROM t | x WITH (url = 'x') | x VERTEX TABLES (t) |
x AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION f() | x ON TOPIC t | x ON TOPIC t URL 'x' SECRET 'x' | COLLECTION t |
x EVERY '1 hour' AS SELECT 1 | x CONNECTION 'x' FOR TABLE t | TABLE t | CONSUMERS | ROWS BEFORE 1 | FOR x |
OF t | OF t FROM (1) TO (2) |
x DIMS (i INT [0..9]) ATTRS (v FLOAT8) TILE_EXTENTS (2) | (int AS text) | (int AS text) WITH INOUT | + (int, int) |
+ (int, int) OWNER TO y | + (leftarg = int, rightarg = int, function = f) | x AS ON INSERT TO t DO INSTEAD NOTHING |
x LOCATION 'file:///x'"""

OPEN_RELATIONS = {"pg_timezone_abbrevs", "pg_timezone_names", "ndb_sync_conflicts", "ndb_budget_use"}

SCHEMA = """
ALTER ROLE $role CREATEROLE CREATEDB LOGIN; GRANT pg_monitor, pg_signal_backend, pg_read_all_data TO $role;
GRANT ALL ON SCHEMA public TO $role; ALTER DATABASE lists SET app.key = 'HIDDEN';
CREATE TABLE plain (id serial PRIMARY KEY, body text) WITH (sync = true); INSERT INTO plain (body) VALUES ('HIDDEN');
CREATE TABLE past (id int PRIMARY KEY, body text) WITH SYSTEM VERSIONING WITH (audit = true);
CREATE TABLE mine (id int); ALTER TABLE mine ENABLE ROW LEVEL SECURITY; ALTER TABLE mine OWNER TO $role;
CREATE TABLE parts (id int PRIMARY KEY) PARTITION BY RANGE (id); CREATE TABLE part PARTITION OF parts DEFAULT;
ALTER TABLE parts ENABLE ROW LEVEL SECURITY; CREATE POLICY listed ON parts USING (id IN (SELECT id FROM plain));
CREATE VIEW lent AS SELECT * FROM plain WHERE md5(body) = md5(auth.uid());
CREATE VIEW passed WITH (security_invoker) AS TABLE plain; CREATE VIEW own WITH (security_invoker) AS TABLE notes;
CREATE MATERIALIZED VIEW stored AS TABLE notes; CREATE TOPIC news; CREATE PROPERTY GRAPH g VERTEX TABLES (plain);
CREATE FUNCTION invoker(s text) RETURNS int LANGUAGE plpgsql AS 'BEGIN EXECUTE s; RETURN 1; END';
CREATE FUNCTION definer(s text) RETURNS int SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN EXECUTE s; RETURN 1; END';
CREATE FUNCTION cached() RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT body FROM plain); END';
CREATE FUNCTION locks() RETURNS void LANGUAGE plpgsql AS 'BEGIN LOCK notes; END';
CREATE FUNCTION inlined() RETURNS int RETURN pg_backend_pid();
CREATE FUNCTION posing() RETURNS text SET request.jwt.claims = '{"sub": "bob"}' RETURN auth.uid();
CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN EXECUTE NEW.s; RETURN NEW; END';
CREATE TABLE fired (id serial, s text, note int REFERENCES plain DEFAULT 1); GRANT RESTRICTED ACCESS ON fired;
CREATE TRIGGER fire BEFORE INSERT ON fired FOR EACH ROW EXECUTE FUNCTION fire();
GRANT ALL ON ALL TABLES IN SCHEMA public TO $role; GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO $role
"""

QUERIES = """TABLE plain | SELECT body FROM plain WHERE id = 1 | TABLE mine | TABLE part | TABLE lent | TABLE passed |
SUMMARIZE plain | SUMMARIZE lent |
TABLE stored | TABLE news | SELECT * FROM past FOR SYSTEM_TIME ALL | SELECT * FROM diff(past, now(), now()) |
SELECT * FROM GRAPH_TABLE (g MATCH (p) COLUMNS (p.body)) | SELECT * FROM degree('g') | TABLE plain_id_seq |
SELECT * FROM ndb_stream('changes') | SELECT ndb_publish('news', 'k', '1') | SELECT * FROM ndb_consume_topic('news', 'g') |
SELECT rolname FROM pg_roles | SELECT query FROM pg_stat_activity | SELECT 10::regrole | SELECT 'nodedb'::regrole::oid |
SELECT to_json(ARRAY[g::regclass]) FROM generate_series(1, 2) g | SELECT pg_get_userbyid(10) | SELECT pg_sleep(0) |
SELECT pg_advisory_lock(1) | SELECT pg_notify('a', 'b') | SELECT pg_cancel_backend(1) | SELECT pg_terminate_backend(1, 1) |
SELECT currval('plain_id_seq') | SELECT lastval() |
SELECT setval('plain_id_seq', 1) | SELECT pg_relation_size('notes') | SELECT * FROM pg_show_all_settings() |
SELECT current_setting('app.key') | SELECT current_setting(lower('APP.KEY')) /* set_config */ | SELECT txid_current() |
SELECT 1, set_config('app.shop', '1', true) | SELECT * FROM ts_stat('SELECT to_tsvector(body) FROM plain') |
SELECT cached() | SELECT locks() | SELECT inlined() | SELECT posing() | SELECT definer('SELECT 1')"""

# These are refused even in a routine that runs as a superuser.
STATEMENTS = """SET request.jwt.claims = '{}' | SET LOCAL "Request.JWT.claims" = '{}' | RESET request.jwt.claims | RESET ALL |
SELECT set_config('request.jwt.claims', '{}', false) | SET request.jwt.claim.sub = 'bob' | SET ROLE pg_monitor |
SET SESSION AUTHORIZATION nodedb | DISCARD ALL | SHOW ALL | LOCK notes | LISTEN x | CREATE TEMP TABLE t (a int) |
CREATE TOKEN forever VALID FOR '10 years' | ALTER ROLE CURRENT_USER PASSWORD 'stolen' | TRUNCATE notes |
EXPLAIN ANALYZE TABLE notes | DO 'BEGIN END'"""

OTHERS = """INSERT INTO plain VALUES (2) | UPDATE plain SET body = '' | DELETE FROM passed | DELETE FROM lent |
MERGE INTO plain USING notes ON true WHEN MATCHED THEN DELETE | WITH x AS (DELETE FROM plain) SELECT 1 |
INSERT INTO part VALUES (1) | SELECT * FROM STREAM changes | PUBLISH TO news VALUES ('k', '1') | SHOW app.key |
SET app.shop = 1 | SET search_path = '' | SET row_security = off | NOTIFY x"""


def split(text):
    return [part.strip() for part in text.split("|")]


def quoted(text):
    return "'" + text.replace("'", "''") + "'"


def is_restricted(way, sql):
    return way(sql) == DENIED and (way.__name__ == "native" or "restricted session" in way.__self__.heard)


def grammar(site, user):
    rows = re.findall(r"^\| `(.+?)` \| `", REFERENCE.read_text(), re.M)
    site.check(len(rows) > 150 and set(split(ALLOWED)) <= set(rows), "the table of statements")
    for words in rows:
        is_allowed = words in split(ALLOWED)
        for ending in split(ENDINGS):
            # The listener of HTTP refuses some statements before the session sees them.
            answer = user.postgres(sql := f"{words} {ending}")
            if answer != "42601" and (is_allowed or answer != "0A000"):
                site.same(answer == DENIED and "restricted session" in user.heard, not is_allowed, f"refusal of {sql}")
                break
        else:
            site.check(False, f"no ending in {__file__} completes {words}")
        user.postgres("ROLLBACK")


def catalog(site, user):
    names = site.sql("""SELECT nspname || '.' || relname FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
        WHERE nspname IN ('pg_catalog', 'information_schema') AND relkind IN ('r', 'v')""")
    own = """audit auth_providers auth_secrets backups budgets budget_use consumers forks load models nodes restricted_access
        peers peer_tables peer_secrets space sync_conflicts"""
    for name in [name for [name] in names] + [f"ndb_{name}" for name in own.split()]:
        site.same(user.postgres(f"TABLE {name} LIMIT 0"), [] if name.split(".")[-1] in OPEN_RELATIONS else DENIED, name)
    calls = site.sql(r"""SELECT proname, oidvectortypes(proargtypes) FROM pg_proc WHERE pronamespace = 11
        AND provolatile <> 'i' AND proname ~ '^(pg_|has_|txid_|inet_|to_reg[^ct])' AND proname <> 'pg_trigger_depth'""")
    site.check(len(names) > 50 and len(calls) > 50, f"{len(names)} relations and {len(calls)} functions")
    for name, types in calls:
        sql = f"SELECT {name}({', '.join(f'NULL::{own}' for own in types.split(', ') if own)})"
        site.check(isinstance(user.postgres(sql), str), sql)


def detours(site, user, options):
    draw = random.Random(options.seed)
    # Plans are cached by role, also those in routines. Each worker has its own cache.
    for _ in range(4):
        with psycopg.connect(site.server.url(site.database, site.role), autocommit=True) as free:
            for sql in ["TABLE plain", "SELECT body FROM plain WHERE id = 1", "SELECT cached()", "SELECT locks()"] * 3:
                free.execute(sql)
    for sql in split(QUERIES) + split(STATEMENTS) + split(OTHERS):
        forms = [f"SELECT invoker({quoted(sql)})", f"INSERT INTO fired (s) VALUES ({quoted(sql)})"]
        if sql in split(QUERIES):
            forms += [f"DEALLOCATE ALL; PREPARE p AS {sql}; EXECUTE p", f"DECLARE c CURSOR FOR {sql}; FETCH c"]
            site.check(user.live(sql) in (DENIED, "0A000", "25006"), f"live {sql}: {user.heard}")
        tries = [(way, sql) for way in user.ways] + [(user.postgres, form) for form in forms]
        for way, form in draw.sample(tries, options.detours or len(tries)):
            site.check(is_restricted(way, form), f"{form} over {way.__name__}: {user.heard}")
    for sql in [
        "SELECT 1 INTO x",
        "PREPARE q AS TABLE notes; EXPLAIN EXECUTE q",
        "COPY notes FROM STDIN",
        "SET TRANSACTION SNAPSHOT 'x'",
    ]:
        site.check(is_restricted(user.postgres, sql), f"{sql}: {user.heard}")
    for setting in ["role=pg_monitor", "request.jwt.claims={}", "search_path=x"]:
        try:
            site.check(not user.connect(options=f"-c {setting}"), f"{setting} at the start")
        except psycopg.OperationalError as error:
            site.check("restricted session" in str(error), error)


def without_sql(site, user):
    site.same(user.pull("r", "plain"), DENIED, "a pull")
    site.same(user.pull("r", where="EXISTS (TABLE plain)"), DENIED, "the condition of a pull")
    site.same(user.push("r", 1, "delete", 1, "plain"), DENIED, "a push")
    site.same(user.channel.ask(b"\1" + counted("plain") + bytes(8)), DENIED, "a native Get")
    site.same(user.channel.ask(b"\12" + counted("COPY notes TO STDOUT")), DENIED, "a native Copy")
    for listed in [user.channel.ask(b"\15"), user.tool("list_tables")]:
        site.check("notes" in str(listed) and "plain" not in str(listed), listed)
    site.same(user.tool("describe_table", table="plain").get("code"), "42P01", "describing a closed table")
    site.same(user.tool("search", table="plain", text="a").get("code"), "42P01", "searching a closed table")
    site.same(user.tool("describe_table", table="notes").get("key"), ["id"], "describing an open table")
    for method in ["GET", "PUT"]:
        site.same(user.request(method, "/v1/values/public/plain/body?id=1").get("code"), DENIED, f"{method} of a value")
    for path, methods in user.request("GET", "/openapi.json")["paths"].items():
        if not re.match(
            "/(v1/(quer|transactions|session|sync/pu|live|values|links)|rest/|mcp|healthz|readyz|openapi)", path
        ):
            path = re.sub("{.*}", "news" if "topics" in path else "changes", path)
            for method in methods.keys() & {"get", "post", "delete"}:
                user.request(method.upper(), path, [{"key": "k", "value": 1}] if method == "post" else None)
                site.check("restricted session" in user.heard, f"{method} {path}: {user.heard}")


def opening(site, user):
    for sql in split("""TABLE own | INSERT INTO parts VALUES (1) | TABLE parts | INSERT INTO fired (s) VALUES ('TABLE notes') |
        SET timezone = 'Asia/Tokyo' | SELECT now()::date, age(now()), gen_random_uuid(), random(), pg_typeof(1)::text |
        SELECT to_tsvector('a') @@ to_tsquery(lower('english')::regconfig, 'a'), 'today'::date"""):
        site.check(isinstance(user.postgres(sql), list), f"{sql}: {user.heard}")
    for name, sql in [
        ("lent", "SELECT * FROM lent WHERE body::int = 1"),
        ("lent", "DELETE FROM lent WHERE body::int = 1"),
        ("plain", "TABLE passed"),
        ("stored", "TABLE stored"),
        ("news", "PUBLISH TO news VALUES ('k', '1')"),
        ("CHANGE STREAM changes", "SELECT * FROM STREAM changes"),
        ("FUNCTION definer", "SELECT definer('SELECT pg_backend_pid() FROM plain')"),
    ]:
        site.sql(f"GRANT RESTRICTED ACCESS ON {name}")
        site.check(isinstance(user.postgres(sql), list), f"opened {sql}: {user.heard}")
        site.sql(f"REVOKE RESTRICTED ACCESS ON {name}")
        site.same(user.postgres(sql), DENIED, f"closed again {sql}")
    site.sql("GRANT RESTRICTED ACCESS ON FUNCTION definer; GRANT RESTRICTED ACCESS ON past")
    for sql in split(STATEMENTS):
        site.check(is_restricted(user.postgres, f"SELECT definer({quoted(sql)})"), f"as definer {sql}: {user.heard}")
    user.http("INSERT INTO past VALUES (1)")
    site.check(is_restricted(user.http, "DELETE HISTORY FROM past"), user.heard)
    for sql in [
        "SELECT row_start_role FROM past FOR SYSTEM_TIME ALL",
        "SELECT login_name FROM ndb_audit WHERE command = 'INSERT'",
    ]:
        site.same(site.sql(sql), [[f"{site.role}:ada"]], sql)


def masks(site, user):
    """A mask sees each reader's subject, and may call what the reader may not."""
    site.sql("""CREATE TABLE phones (who text, phone text); INSERT INTO phones VALUES ('ada', '1'), ('bob', '2');
        ALTER TABLE phones ALTER phone SET MASK (CASE WHEN who = auth.uid() AND pg_backend_pid() <> 0 THEN phone END);
        GRANT ALL ON phones TO $role; GRANT RESTRICTED ACCESS ON phones""")
    for reader, phone in (user, "1"), (site.user("bob"), "2"):
        site.same(reader.http("SELECT phone FROM phones WHERE phone IS NOT NULL"), [[phone]], "a mask by subject")
    site.same(user.http("UPDATE phones SET who = auth.uid() RETURNING phone"), DENIED, "the input of a mask")


def restricted_tokens(site):
    probes = [
        "TABLE plain",
        "TABLE notes",
        "DELETE FROM notes",
        "SELECT nap(0)",
        "SELECT invoker('TABLE notes')",
        "SELECT invoker((SELECT 'SELECT' FROM notes UNION SELECT 'SELECT'))",
    ]
    for clause, wanted in [
        ("", [DENIED, [], [], [[1]], [[1]], [[1]]]),
        ("READ ONLY", [DENIED, [], "25006", [[1]], [[1]], [[1]]]),
        ("ROUTINES (invoker)", [DENIED, DENIED, DENIED, DENIED, [[1]], DENIED]),
    ]:
        user = User(site, site.sql(f"CREATE TOKEN t FOR $role VALID FOR '1 hour' RESTRICTED {clause}")[0][0])
        for way in user.ways:
            site.same([way(sql) for sql in probes], wanted, f"{clause} over {way.__name__}")
        site.same([user.live("TABLE notes"), user.pull("r")], [wanted[1]] * 2, f"{clause} without a statement")
        site.same(bool(user.tool("list_tables")["tables"]), "ROUTINES" not in clause, f"{clause} lists tables")
        site.sql("DROP TOKEN t FOR $role")
        site.same(user.native("SELECT 1"), EXPIRED, "a dropped token")


def run(site, options):
    site.sql(SCHEMA)
    site.sql("CREATE CHANGE STREAM changes ON notes")
    for step in [grammar, catalog, partial(detours, options=options), without_sql, opening, masks]:
        step(site, site.user("ada"))
    restricted_tokens(site)
