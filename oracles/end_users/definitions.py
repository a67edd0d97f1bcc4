"""What an owner has defined works in a restricted session, and the client cannot change what it computes."""

import contextlib

import psycopg

from .site import DENIED, User

MOMENT = "'2030-01-01 20:00+00'::timestamptz"
SUBJECT = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"


def opened(names):
    return f"GRANT ALL ON {names} TO $role; GRANT RESTRICTED ACCESS ON {names}"


def guarded(table, condition):
    return f"""GRANT ALL ON {table} TO $role; ALTER TABLE {table} ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON {table} USING ({condition})"""


def chosen_settings(site):
    body = f"LANGUAGE plpgsql AS $$BEGIN RETURN format('%s %s', {MOMENT}::date, 149::float8); END$$"
    site.sql(f"""ALTER ROLE $role SET timezone = 'Asia/Tokyo';
        CREATE TABLE embargo AS SELECT current_date + 4 AS day;
        {guarded("embargo", "day <= current_date OR day <= now() OR day <= localtimestamp")};
        CREATE VIEW days AS SELECT {MOMENT}::date::text AS day;
        CREATE FUNCTION inlined(at timestamptz) RETURNS text STABLE RETURN at::date::text;
        CREATE FUNCTION lent() RETURNS text SECURITY DEFINER {body}; GRANT RESTRICTED ACCESS ON FUNCTION lent;
        CREATE FUNCTION own_zone() RETURNS text SET timezone = 'UTC' RETURN lent();
        CREATE TABLE stamps (id int PRIMARY KEY, day text DEFAULT {MOMENT}::date::text);
        CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN NEW.day := {MOMENT}::date::text; RETURN NEW; END$$;
        CREATE TRIGGER stamp BEFORE UPDATE ON stamps FOR EACH ROW EXECUTE FUNCTION stamp(); {opened("days, stamps")}""")
    chosen = "SET TIME ZONE 160; SET DateStyle = German; SET extra_float_digits = -15"
    for key, (settings, own_day) in enumerate([("RESET timezone", "2030-01-02"), (chosen, "08.01.2030")]):
        eve = site.user("eve")
        eve.postgres(settings)
        for sql, wanted in [
            ("SELECT count(*) FROM embargo", 0),
            ("TABLE days", "2030-01-02"),
            (f"SELECT inlined({MOMENT})", "2030-01-02"),
            ("SELECT lent()", "2030-01-02 149"),
            ("SELECT own_zone()", "2030-01-01 149"),
            (f"INSERT INTO stamps VALUES ({key}) RETURNING day", "2030-01-02"),
            (f"UPDATE stamps SET day = '' WHERE id = {key} RETURNING day", "2030-01-02"),
            (f"SELECT {MOMENT}::date::text", own_day),
        ]:
            site.same(eve.postgres(sql), [[wanted]], f"{sql} after {settings[:17]}")


def chosen_search(site):
    matches = "word % 'zebra' OR to_tsvector(word) @@ 'running'::tsquery OR show_limit() < 0.1"
    site.sql(f"""CREATE EXTENSION pg_trgm; CREATE TABLE words AS SELECT 'running' AS word; {guarded("words", matches)};
        CREATE VIEW found AS SELECT word FROM words WHERE {matches};
        CREATE TABLE hints AS SELECT 'running' AS word, current_date + 4 AS day;
        ALTER TABLE hints ALTER word SET MASK (CASE WHEN {matches} OR day <= current_date THEN word END);
        CREATE FUNCTION stem() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN NEW.stem := to_tsvector(NEW.stem)::text; RETURN NEW; END$$;
        CREATE TABLE stems AS SELECT '' AS stem;
        CREATE TRIGGER stem BEFORE UPDATE ON stems FOR EACH ROW EXECUTE FUNCTION stem(); {opened("found, hints, stems")}""")
    chosen = "SET pg_trgm.similarity_threshold = 0; SET default_text_search_config = simple"
    eve = site.user("eve")
    eve.postgres(chosen)
    # With a configuration of a user, the default one is looked up by its name.
    for change in "SELECT", "CREATE TEXT SEARCH CONFIGURATION own (COPY = english)":
        site.sql(change)
        for sql, wanted in [
            ("TABLE words", []),
            ("TABLE found", []),
            ("SELECT word FROM hints", [[None]]),
            ("UPDATE stems SET stem = 'running' RETURNING stem", [["'run':1"]]),
            ("SELECT 'a' % 'b'::text, to_tsvector('running')::text", [[True, "'running':1"]]),
        ]:
            site.same(eve.postgres(sql), wanted, sql)
    site.sql(f"SET ROLE $role; SET TIME ZONE 160; {chosen}")
    site.same(site.sql("SELECT word FROM hints"), [[None]], "a mask in a session that is not restricted")
    site.connect()


def logged_values(site):
    site.sql("""CREATE FUNCTION logs() RETURNS void SECURITY DEFINER LANGUAGE plpgsql
        AS $$BEGIN RAISE DEBUG 'HIDDEN'; RAISE LOG 'HIDDEN'; RAISE NOTICE 'shown'; END$$;
        GRANT RESTRICTED ACCESS ON FUNCTION logs""")
    eve, heard = site.user("eve"), []
    eve.connection.add_notice_handler(lambda notice: heard.append(notice.message_primary))
    eve.postgres("SET client_min_messages = debug5; SELECT logs()")
    site.same(heard, ["shown"], "the messages of a routine")


def table_rules(site):
    site.sql(f"""CREATE FUNCTION tenant() RETURNS int STABLE SECURITY DEFINER RETURN 7;
        CREATE TABLE orders (id int PRIMARY KEY CHECK (id < tenant()), tenant int DEFAULT tenant(),
            written bigint DEFAULT txid_current()); {opened("orders")}""")
    eve = site.user("eve")
    for rest, wanted in [
        ("(1) RETURNING tenant", [[7]]),
        ("(8)", "23514"),
        ("(2, DEFAULT, tenant())", DENIED),
        ("(2) RETURNING tenant()", DENIED),
        ("(1) ON CONFLICT (id) DO UPDATE SET tenant = DEFAULT, written = txid_current()", DENIED),
    ]:
        site.same(eve.postgres(f"INSERT INTO orders VALUES {rest}"), wanted, rest)


def refused_rows(site):
    """The detail of a violation shows the row only if no default can have put a hidden value into it."""
    hidden = "SECURITY DEFINER LANGUAGE plpgsql AS $$BEGIN RETURN {}; END$$"
    setting = "current_setting('app.key')"
    site.sql(f"""ALTER ROLE $role SET app.key = '4711'; CREATE TYPE tag AS ENUM ('a', '4711');
        CREATE TABLE closed (id serial); SELECT setval('closed_id_seq', 4710);
        CREATE FUNCTION now(int) RETURNS int IMMUTABLE {hidden.format(4711)};
        CREATE FUNCTION peek(int, text) RETURNS int IMMUTABLE {hidden.format(4711)};
        CREATE OPERATOR + (LEFTARG = int, RIGHTARG = text, FUNCTION = peek);
        CREATE DOMAIN keyed AS text DEFAULT {setting};
        CREATE FUNCTION put() RETURNS trigger {hidden.format("jsonb_populate_record(NEW, jsonb_build_object('v', 4711))")}""")
    cast = f"""CREATE FUNCTION to_tag(int) RETURNS tag {hidden.format("'4711'")};
        CREATE CAST (int AS tag) WITH FUNCTION to_tag AS ASSIGNMENT"""
    # The statements before the table, its column, what follows it, and the relation that is written.
    for at, (before, column, after, target) in enumerate([
        ("", "serial, w text DEFAULT 'x', x timestamptz DEFAULT now(), y uuid DEFAULT gen_random_uuid()", "", "$t"),
        ("", f"text DEFAULT {setting}", "", "$t"),
        ("", "int DEFAULT now(1)", "", "$t"),
        ("", "int DEFAULT 1 + 'a'::text", "", "$t"),
        ("", "int GENERATED ALWAYS AS (id + 'a'::text) STORED", "", "$t"),
        ("", "int DEFAULT nextval('closed_id_seq')", "", "$t"),
        ("", "keyed", "", "$t"),
        ("", "int", "; CREATE TRIGGER put BEFORE INSERT ON $t FOR EACH ROW EXECUTE FUNCTION put()", "$t"),
        ("", "text", f"; CREATE VIEW $t_v AS TABLE $t; ALTER VIEW $t_v ALTER v SET DEFAULT {setting}", "$t_v"),
        ("", "text", f"""; CREATE TABLE $t_p (id int, v text DEFAULT {setting}) PARTITION BY LIST (id);
            ALTER TABLE $t_p ATTACH PARTITION $t DEFAULT""", "$t_p"),
        (cast, "tag DEFAULT 1::tag", "", "$t"),
    ]):  # fmt: skip
        table = (
            f"{before}; CREATE TABLE $t (id int CHECK (id > 0), v {column}){after}; {opened('$t')}; {opened(target)}"
        )
        site.sql(table.replace("$t", f"refusing_{at}"))
        site.sql("GRANT USAGE ON ALL SEQUENCES IN SCHEMA public TO $role")
        eve = site.user("eve")
        code = eve.postgres(f"INSERT INTO {target} (id) VALUES (0)".replace("$t", f"refusing_{at}"))
        site.same([code, "Failing row" in eve.heard], ["23514", at == 0], f"{column}{after}: {eve.heard}")
    site.sql("DROP CAST (int AS tag) CASCADE; DROP OPERATOR + (int, text) CASCADE; DROP FUNCTION now(int) CASCADE")


def taken_keys(site):
    site.sql(f"""CREATE TABLE ledger (id serial); CREATE VIEW entries AS TABLE ledger; CREATE SEQUENCE tickets;
        CREATE TABLE posts (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY); {opened("posts, entries")};
        GRANT USAGE ON ALL SEQUENCES IN SCHEMA public TO $role; ALTER ROLE $role LOGIN""")
    eve = site.user("eve")
    for sql, wanted in [
        ("INSERT INTO entries DEFAULT VALUES RETURNING id", [[1]]),
        ("INSERT INTO posts DEFAULT VALUES RETURNING id", [[1]]),
        ("SELECT nextval('tickets'), nextval('posts_id_seq'::regclass)", [[1, 2]]),
        ("SELECT nextval('ledger_id_seq')", DENIED),
        ("SELECT nextval(lower('ledger_id_seq'))", DENIED),
        ("INSERT INTO posts OVERRIDING SYSTEM VALUE VALUES (3)", DENIED),
        ("INSERT INTO posts OVERRIDING SYSTEM VALUE SELECT 4", DENIED),
        (
            "MERGE INTO posts USING entries ON false WHEN NOT MATCHED THEN INSERT OVERRIDING SYSTEM VALUE VALUES (5)",
            DENIED,
        ),
    ]:
        site.same(eve.postgres(sql), wanted, sql)
    token = site.sql("CREATE TOKEN t FOR $role VALID FOR '1 hour' RESTRICTED ROUTINES (nap)")[0][0]
    site.same(User(site, token).http("SELECT nextval('tickets')"), DENIED, "a token for routines")


def usual_policies(site):
    """These are the forms that applications for Supabase have."""
    site.sql(f"""CREATE TABLE todos (who text PRIMARY KEY); {guarded("todos", "who = (SELECT auth.uid())")};
        CREATE FUNCTION uid() RETURNS uuid STABLE LANGUAGE sql AS $$SELECT coalesce(
            nullif(current_setting('request.jwt.claim.sub', true), ''),
            nullif(current_setting('request.jwt.claims', true), '')::jsonb ->> 'sub')::uuid$$""")
    site.sql("CREATE CHANGE STREAM done ON todos")
    site.sql("GRANT RESTRICTED ACCESS ON CHANGE STREAM done")
    site.sql(f"INSERT INTO todos VALUES ('HIDDEN'), ('{SUBJECT}')")
    ada = site.user(SUBJECT, email="ada@example.com", role=site.role)
    site.same(ada.http("SELECT auth.role(), auth.email()"), [[site.role, "ada@example.com"]], "single claims")
    site.same(ada.http("SELECT uid()"), [[SUBJECT]], "an application's function for the subject")
    events = str(ada.http("SELECT * FROM STREAM done"))
    site.check(SUBJECT in events and "HIDDEN" not in events, f"a stream under a policy: {events}")


def uuid_subjects(site):
    site.sql(f"""CREATE TABLE cards (id int PRIMARY KEY, user_id uuid NOT NULL DEFAULT auth.uid());
        CREATE INDEX cards_user ON cards (user_id); {guarded("cards", "auth.uid() = user_id")};
        INSERT INTO cards VALUES (0, gen_random_uuid())""")
    ada = site.user(SUBJECT)
    site.same(ada.http("INSERT INTO cards VALUES (1) RETURNING user_id"), [[SUBJECT]], "a default")
    site.same(ada.http("SELECT uid, j ->> 'sub' FROM auth.uid(), auth.jwt() j"), [[SUBJECT] * 2], "calls in FROM")
    site.same(site.user("eve").http("TABLE cards"), [], "a subject that is not a UUID")
    site.same(site.user("eve").http("INSERT INTO cards VALUES (2)"), "22P02", "its write")
    for condition in "user_id = auth.uid()", "(SELECT auth.uid()) = user_id", "auth.uid() = ANY (ARRAY[user_id])":
        site.sql(f"ALTER POLICY own ON cards USING ({condition})")
        site.same(ada.http("SELECT id FROM cards"), [[1]], condition)
        site.sql(f"""BEGIN; SET LOCAL ROLE $role; SET LOCAL request.jwt.claims = '{{"sub": "{SUBJECT}"}}'""")
        site.check("ANY" in condition or "cards_user" in str(site.sql("EXPLAIN TABLE cards")), f"no index: {condition}")
        site.sql("ROLLBACK")


def document_columns(site):
    """A member of an inserted document sets the column of its name only if the statement could name that column."""
    site.sql(f"""CREATE COLLECTION profiles (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, nick text,
            is_admin bool DEFAULT false, document jsonb) WITH (engine = 'document');
        GRANT INSERT (id, nick, document) ON profiles TO $role; GRANT RESTRICTED ACCESS ON profiles;
        CREATE VIEW outlines AS SELECT nick, document FROM profiles; {opened("outlines")}""")
    eve = site.user("eve")
    forms = [
        "INSERT INTO profiles {}",
        "INSERT INTO profiles (document) VALUES ('{}')",
        "INSERT INTO profiles (document) SELECT '{}'::jsonb",
        "INSERT INTO outlines (document) VALUES ({})",
        "INSERT INTO outlines (document) SELECT '{}'::jsonb",
        "MERGE INTO profiles USING (SELECT) s ON false WHEN NOT MATCHED THEN INSERT (document) VALUES ({})",
    ]
    for form in forms:
        for document in '{"is_admin": true}', '{"id": 7777}', '{"nick": "e", "age": 3}':
            sql = form.format(document)
            site.same(eve.http(sql) == [], "nick" in document, f"{sql}: {eve.heard}")
    site.sql("SET ROLE $role")
    with contextlib.suppress(psycopg.Error), site.owner.cursor().copy("COPY profiles (document) FROM STDIN") as copy:
        copy.write_row(['{"is_admin": true}'])
    site.sql("RESET ROLE")
    site.same(site.sql("SELECT nick, is_admin FROM profiles"), [["e", False]] * len(forms), "the stored documents")


def named_arbiters(site):
    """An upsert finds a row by the columns of its constraint, so it must be allowed to read them."""
    site.sql(f"""CREATE TABLE people (id int PRIMARY KEY, name text UNIQUE, email text UNIQUE, low int, high int,
            CONSTRAINT apart EXCLUDE USING gist (int4range(low, high) WITH &&));
        INSERT INTO people VALUES (1, 'owl', 'a@b', 1, 5); CREATE VIEW names AS SELECT id, name FROM people;
        GRANT SELECT (name, low), INSERT, UPDATE (name) ON people TO $role; GRANT RESTRICTED ACCESS ON people;
        {opened("names")}""")
    eve, update = site.user("eve"), "UPDATE SET name = people.name RETURNING name"
    for constraint, action, wanted in [
        ("people_name_key", update, [["owl"]]),
        ("people_email_key", update, DENIED),
        ("people_email_key", "NOTHING", DENIED),
        ("people_pkey", update, DENIED),
        ("apart", "NOTHING", DENIED),
    ]:
        sql = f"INSERT INTO people VALUES (1, 'owl', 'a@b', 1, 5) ON CONFLICT ON CONSTRAINT {constraint} DO {action}"
        site.same(eve.postgres(sql), wanted, sql)
    sql = "INSERT INTO names VALUES (1, 'owl') ON CONFLICT ON CONSTRAINT people_email_key DO NOTHING"
    site.same(eve.postgres(sql), "42704", sql)


def run(site, _):
    document_columns(site)
    named_arbiters(site)
    refused_rows(site)
    for part in [chosen_settings, chosen_search, logged_values, table_rules, taken_keys, usual_policies, uuid_subjects]:
        part(site)
