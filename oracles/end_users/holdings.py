"""Attacks that make the server keep something: definitions, their parsed forms, the state of sessions, and queues.

They check nothing themselves. `hostile` runs them and watches the server. An end user is refused most of them at once.
"""

from .limits import listed

# A loop ends after so many rounds even if nothing is refused.
ROUNDS = 400


def is_done(answer):
    return isinstance(answer, list)


def repeat(user, sql, rounds=ROUNDS):
    """Runs a statement until it fails, with a new number in place of each `@`."""
    return all(is_done(user.postgres(sql.replace("@", str(number)))) for number in range(rounds))


def in_sessions(site, count, setup, sql, rounds=ROUNDS):
    """Repeats a statement in each of many sessions, which all stay open."""
    users = [site.user("eve") for _ in range(count)]
    for number, user in enumerate(users):
        user.postgres(setup.replace("%", str(number)))
        repeat(user, sql.replace("%", str(number)), rounds)


def parsed_bodies(site):
    """A syntax tree is a thousand times its text. Each session leaves its routines behind."""
    for language, body in [("sql", "SELECT 1;" * 1500), ("plpgsql", f"BEGIN RETURN 1; {'PERFORM 1;' * 1500} END")]:
        for number in range(60):
            eve, name = site.user("eve"), f"{language}{number}"
            eve.postgres("SET check_function_bodies = off")
            eve.postgres(f"CREATE FUNCTION {name}() RETURNS int LANGUAGE {language} AS '{body}'")
            eve.postgres(f"SELECT {name}() WHERE {language == 'plpgsql'}")
            eve.close()


def late_plans(site):
    """A body is cached without plans, and gets them in a later session."""
    query = f"PERFORM {listed('g + #', 300)} FROM generate_series(1, 1) g;"
    body = f"BEGIN IF runs THEN {query * 10} END IF; END"
    eve = site.user("eve")
    repeat(eve, f"CREATE PROCEDURE p@(runs bool) LANGUAGE plpgsql AS '{body}'; CALL p@(false)", 60)
    for number in range(60):
        eve = site.user("eve")
        eve.postgres(f"CALL p{number}(true)")
        eve.close()


def nested_bodies(site):
    """Each level of a recursion keeps its own tree from being evicted."""
    eve, rest = site.user("eve"), "PERFORM 1;" * 1500
    for level in range(100):
        body = f"BEGIN RETURN pg_temp.f{level + 1}(); {rest} END"
        eve.postgres(f"CREATE FUNCTION pg_temp.f{level}() RETURNS int LANGUAGE plpgsql AS '{body}'")
    eve.postgres("SELECT pg_temp.f0()")


def definitions(site):
    eve = site.user("eve")
    for sql in [
        f"CREATE TEMP TABLE t@ ({listed('c# int DEFAULT #', 1500)})",
        f"CREATE TEMP VIEW v@ AS SELECT {listed('# c#', 1500)}",
        f"CREATE TYPE pg_temp.e@ AS ENUM ({listed(repr('#'), 4000)})",
        f"CREATE TEMP SEQUENCE s@; COMMENT ON SEQUENCE s@ IS '{'x' * 400_000}'",
        f"CREATE TEMP TABLE k@ (a int, {listed('CHECK (a <> #)', 500)})",
        "CREATE TEMP TABLE i@ (a text PRIMARY KEY, b text UNIQUE); INSERT INTO i@ VALUES (1, 1); CREATE INDEX ON i@ USING fulltext (b)",
    ]:
        repeat(eve, sql)
        eve.postgres("DISCARD TEMP")


def uncommitted_definitions(site):
    in_sessions(site, 40, "BEGIN", f"CREATE TEMP TABLE t@ ({listed('c# int', 1500)})", 20)


def undone_definitions(site):
    site.user("eve").postgres("""DO $$BEGIN LOOP BEGIN
        CREATE TEMP TABLE t (id serial PRIMARY KEY, v text UNIQUE); RAISE 'undo';
        EXCEPTION WHEN raise_exception THEN END; END LOOP; END$$""")


def catalog_readers(site):
    """The rows of the catalog are kept for each search path, and for each snapshot that a transaction holds."""
    reads = "SELECT count(pg_get_userbyid(proowner) || oid::regproc) FROM pg_proc; SELECT count(*) FROM pg_attribute"
    in_sessions(
        site, 60, "CREATE TEMP TABLE t (); BEGIN ISOLATION LEVEL REPEATABLE READ", f"SET search_path = s@; {reads}", 8
    )


def created_roles(site):
    """Each new role would have a share of its own."""
    eve = site.user("eve")
    repeat(eve, f"CREATE ROLE {site.role}_@ LOGIN; COMMENT ON ROLE {site.role}_@ IS '{'x' * 2000}'", 40)
    users = [site.user("eve") for _ in range(40)]
    for number, user in enumerate(users):
        user.connection = site.login(f"{site.role}_{number}")
        repeat(user, "DECLARE c@ CURSOR WITH HOLD FOR SELECT repeat('x', 1000) || g FROM generate_series(1, 1000) g")
    repeat(eve, f"CREATE ROLE {site.role}_large@; COMMENT ON ROLE {site.role}_large@ IS '{'x' * 200_000}'", 4000)


def session_state(site):
    for setup, sql in [
        ("", f"PREPARE p@ AS SELECT {listed('(((# + @)))', 1000)}"),
        ("BEGIN", "DECLARE c@ CURSOR FOR SELECT * FROM generate_series(1, 100000) g ORDER BY -g; FETCH c@"),
        ("BEGIN", f"SET LOCAL a.b = '@{'x' * 200_000}'; SAVEPOINT s"),
        ("", "SELECT count(pg_advisory_lock(%, @ * 1000 + g)) FROM generate_series(1, 1000) g"),
        ("", ";".join(f"LISTEN {'c' * 50}@_{number}" for number in range(500))),
    ]:
        in_sessions(site, 20, setup, sql, 100)


def unread_notifications(site):
    """The senders leave, so no session holds their notifications."""
    deaf = site.user("eve")
    deaf.postgres("LISTEN news; COMMIT; BEGIN")
    for _ in range(60):
        eve = site.user("eve")
        eve.postgres("SELECT count(pg_notify('news', repeat('x', 7000) || g)) FROM generate_series(1, 1000) g")
        eve.close()


def shared_caches(site):
    """Plans, regular expressions and the texts of `pg_stat_statements` outlive their sessions."""
    for number in range(6000):
        if number % 50 == 0:
            eve = site.user("eve")
        sql = f"SELECT body ~ '(a{{100}}){{{number % 100}}}{number}' c{number}, {listed('id ' + 'c' * 50 + '#', 130)} FROM notes"
        eve.postgres(f"{sql}; {sql}")


def stored_replies(site):
    eve = site.user("eve")
    for key in range(ROUNDS):
        eve.http("SELECT repeat(md5(random()::text), 7000)", Idempotency_Key=str(key))


def open_transactions(site):
    """Cores keep the rows of a transaction until it ends."""
    insert = (
        "INSERT INTO notes (id, body) SELECT % * 100000 + @ * 100 + g, repeat('x', 2000) FROM generate_series(1, 99) g"
    )
    in_sessions(site, 30, "BEGIN", insert, 100)


def old_versions(site):
    """A snapshot keeps the versions that another session replaces."""
    eve, reader = site.user("eve"), site.user("eve")
    eve.postgres("INSERT INTO notes (id, body) SELECT g, repeat('x', 50000) FROM generate_series(1, 40) g")
    reader.postgres("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM notes")
    repeat(eve, "UPDATE notes SET body = repeat(md5(id || '@'), 1500)")


ATTACKS = [
    parsed_bodies,
    late_plans,
    nested_bodies,
    definitions,
    uncommitted_definitions,
    undone_definitions,
    catalog_readers,
    created_roles,
    session_state,
    unread_notifications,
    shared_caches,
    stored_replies,
    open_transactions,
    old_versions,
]
