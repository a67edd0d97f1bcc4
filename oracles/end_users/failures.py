"""A policy or an opened view that fails shows nothing about hidden rows, and grants nothing.

Each condition that can fail is put into each place of a policy. An ordinary session evaluates that policy for one row at
a time. An end user must get exactly the rows for which it is true, or one error whatever the statement's conditions are.
"""

import itertools
import json
import random

import psycopg

SCHEMA = """
CREATE TABLE members (who text, team int, PRIMARY KEY (who, team));
INSERT INTO members VALUES ('ada', 1), ('eve', 2), ('eve', 3), ('bob', 4), ('cy', 4);
CREATE TABLE calls (team int);
CREATE FUNCTION in_team(t int) RETURNS bool STABLE SECURITY DEFINER LANGUAGE sql
    AS 'SELECT t = (SELECT team FROM members WHERE who = auth.uid())';
CREATE FUNCTION inlined(t int) RETURNS bool STABLE RETURN t = (auth.jwt() ->> 'team')::int;
CREATE FUNCTION my_team() RETURNS int STABLE SECURITY DEFINER LANGUAGE sql
    AS 'SELECT (SELECT team FROM members WHERE who = auth.uid())';
CREATE FUNCTION my_teams() RETURNS SETOF int STABLE SECURITY DEFINER LANGUAGE sql AS 'SELECT my_team()';
CREATE FUNCTION asserts(t int) RETURNS bool SECURITY DEFINER LANGUAGE plpgsql AS $$ BEGIN
    RAISE NOTICE 'team %', t;
    IF t > 2 THEN INSERT INTO calls VALUES (t); RAISE insufficient_privilege; END IF;
    RETURN t = 1; END $$;
CREATE FUNCTION step(a int, b int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN a + b; END';
CREATE AGGREGATE total(int) (sfunc = step, stype = int, initcond = 0);
CREATE TABLE teams (id int PRIMARY KEY, lead text);
INSERT INTO teams VALUES (1, 'ada'), (2, 'eve'), (3, 'eve'), (4, 'bob');
ALTER TABLE teams ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON teams USING (in_team(id));
CREATE TABLE plain (id int PRIMARY KEY, owner text, team int, tag text, pin int, body text DEFAULT 'word');
INSERT INTO plain VALUES (1, 'ada', 1, '1', 1), (2, 'eve', 2, '2', 2), (3, 'bob', 4, 'secret', 4711), (4, 'cy', 1, '1', 4);
CREATE TABLE guarded (LIKE plain INCLUDING ALL); INSERT INTO guarded TABLE plain;
CREATE INDEX ON guarded (pin); CREATE INDEX ON guarded (team); CREATE INDEX ON guarded USING fulltext (body);
ALTER TABLE guarded ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON guarded USING (false);
CREATE VIEW opened AS TABLE plain;
GRANT ALL ON members, teams, plain, guarded, opened TO $role; GRANT RESTRICTED ACCESS ON opened
"""

CLAIM = "(auth.jwt() ->> 'team')::int"
MEMBER = "SELECT {} FROM members m WHERE m.team = $t.team"
CONDITIONS = [
    "in_team($t.team)",
    "inlined($t.team)",
    "asserts($t.team)",
    "$t.tag::int = 1",
    "$t.pin * 1000000 = 1000000",
    f"$t.team = {CLAIM}",
    f"$t.team = (SELECT {CLAIM})",
    "$t.team = my_team()",
    "$t.team = ANY (ARRAY[my_team()])",
    "(SELECT my_team() = 1)",
    "$t.team IN (SELECT my_teams())",
    "$t.tag::int IN (SELECT team FROM members WHERE who = auth.uid())",
    "$t.team = (SELECT team FROM members WHERE who = auth.uid())",
    f"$t.team IN (SELECT team FROM members WHERE team = {CLAIM})",
    "$t.team >= ALL (SELECT my_teams())",
    f"EXISTS (SELECT FROM members WHERE team = {CLAIM})",
    f"EXISTS ({MEMBER.format('')} AND m.team = {CLAIM})",
    f"EXISTS ({MEMBER.format('')} AND in_team(m.team))",
    f"EXISTS ({MEMBER.format('')} AND $t.tag::int = 1)",
    "EXISTS (SELECT FROM teams WHERE teams.id = $t.team)",
    "EXISTS (SELECT FROM jsonb_array_elements_text(auth.jwt() -> 'teams') x WHERE x::int = $t.team)",
    f"EXISTS (SELECT FROM unnest(ARRAY[$t.team]) x WHERE x = {CLAIM})",
    f"({MEMBER.format('who')}) = auth.uid()",
    f"({MEMBER.format('who = auth.uid()')})",
    f"({MEMBER.format('count(*)')} AND in_team(m.team)) > 0",
    f"({MEMBER.format('1 / (4 - max(m.team))')}) = 0",
    f"({MEMBER.format('sum(1e308::float8)')}) > 0",
    f"({MEMBER.format('total(1 / (4 - m.team))')}) = 0",
    f"1 IN ({MEMBER.format('ntile(4 - $t.team) OVER ()')})",
    "date_trunc(CASE $t.team WHEN 4 THEN 'timezone' ELSE 'day' END, now()) <= now()",
    f"({MEMBER.format('count(*)')} AND CASE WHEN auth.uid() ~ '^[0-9]+$' THEN auth.uid()::int = 1 ELSE true END) = 1",
    "(SELECT lead FROM teams WHERE teams.id = $t.team) = auth.uid()",
]
OR_OWN = "$t.owner = auth.uid() OR "
BUT_FIRST = "CASE WHEN $t.id > 1 THEN "
PLACES = [
    "{}",
    "NOT ({})",
    OR_OWN + "{}",
    "({}) IS NOT TRUE",
    "coalesce({}, true)",
    "CASE WHEN {} THEN false ELSE true END",
    BUT_FIRST + "{} ELSE true END",
    "EXISTS (SELECT FROM members o WHERE o.who = $t.owner AND {})",
    "NOT EXISTS (SELECT FROM members o WHERE o.who = $t.owner AND {})",
]
# Each statement returns the ids of the rows that it finds.
STATEMENTS = [
    "SELECT id FROM $t WHERE {}",
    "SELECT id FROM $t WHERE {} ORDER BY pin LIMIT 9",
    "SELECT id FROM $t WHERE {} FOR UPDATE",
    "SELECT id FROM generate_series(1, 4) g JOIN $t ON id = g WHERE {}",
    "SELECT g FROM generate_series(1, 4) g WHERE EXISTS (SELECT FROM $t WHERE id = g AND {})",
    "UPDATE $t SET body = body WHERE {} RETURNING id",
    "DELETE FROM $t WHERE {} RETURNING id",
]
SEARCH = "SELECT id FROM $t WHERE {} ORDER BY bm25_score(body, 'word') DESC LIMIT 9"
# A condition of the client, and the rows that satisfy it.
PROBES = {"true": {1, 2, 3, 4}, "pin >= 4711": {3}, "pin >= 4712": set(), "id = 3": {3}, "id = 1": {1}}
SUBJECTS = {"ada": {"team": 1, "teams": [1]}, "eve": {"team": "none", "teams": "none"}}


def allowed_rows(site, reference, policy, subject, as_role):
    reference.execute(f"SET ROLE {site.role}" if as_role else "RESET ROLE")
    reference.execute(f"SET request.jwt.claims = '{json.dumps({'sub': subject, **SUBJECTS[subject]})}'")
    rows = set()
    for key in PROBES["true"]:
        try:
            query = f"SELECT {policy} FROM (SELECT * FROM plain WHERE id = {key} LIMIT 1) $t"
            rows |= {key} if reference.execute(query.replace("$t", "own")).fetchone()[0] else set()
        except psycopg.Error as error:
            assert error.sqlstate[:2] in ("0A", "21", "22") or error.sqlstate == "42501", (policy, error)
    # The reference may evaluate an uncorrelated subquery that the row does not reach.
    rows |= {2} if subject == "eve" and policy.startswith(OR_OWN) else set()
    return rows | ({1} if policy.startswith(BUT_FIRST) else set())


def check(site, user, statement, allowed, what):
    answers = {}
    for probe in PROBES:
        rows = user.postgres("BEGIN") or user.postgres(statement.format(probe))
        user.postgres("ROLLBACK")
        answers[probe] = rows if isinstance(rows, str) else {row[0] for row in rows}
    # A view that cannot be rewritten is computed whole, so it always fails.
    fails_always = "opened" in statement and all(own == answers["true"] != "XX000" for own in answers.values())
    wanted = {probe: rows & allowed for probe, rows in PROBES.items()}
    if statement.startswith("UPDATE"):
        # The check of a new row reports its error. That row was visible.
        answers |= {probe: rows for probe, rows in wanted.items() if rows and answers[probe] in ("21000", "22023")}
    if not (fails_always and isinstance(answers["true"], str)):
        site.same(answers, wanted, f"{what}: {statement}")


def definitions_fail(site, eve):
    """A trigger or a policy that looks for a ban must not miss it because the policy of the bans fails."""
    site.sql("""CREATE FUNCTION is_banned() RETURNS bool STABLE LANGUAGE plpgsql
            AS 'BEGIN RETURN EXISTS (SELECT FROM teams WHERE lead = auth.uid()); END';
        CREATE FUNCTION refuse_banned() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN IF is_banned() THEN RAISE $$banned$$; END IF; RETURN NEW; END';
        CREATE TRIGGER bans BEFORE INSERT ON notes FOR EACH ROW EXECUTE FUNCTION refuse_banned();
        ALTER POLICY own ON guarded USING (NOT is_banned())""")
    for _ in range(2):
        site.same(eve.postgres("SELECT is_banned()"), [[False]], "the client's own call")
        site.same(eve.postgres("INSERT INTO notes (id) VALUES (1)"), "21000", "a call by a trigger")
        site.same(eve.postgres("SELECT id FROM guarded"), [], "a call by a policy")
    site.sql("""CREATE FUNCTION may_post() RETURNS bool STABLE RETURN NOT is_banned();
        CREATE DOMAIN post AS text CHECK (NOT is_banned() OR VALUE IS NULL);
        CREATE TABLE by_check (a text CHECK (may_post())); CREATE TABLE by_domain (a post);
        CREATE VIEW led WITH (security_invoker) AS SELECT * FROM teams WHERE lead = auth.uid();
        CREATE VIEW unless_led AS SELECT * FROM plain WHERE NOT EXISTS (TABLE led);
        GRANT ALL ON by_check, by_domain, led, unless_led TO $role; GRANT RESTRICTED ACCESS ON by_check, by_domain, unless_led""")
    for table in ("by_check", "by_domain"):
        site.same(eve.postgres(f"INSERT INTO {table} VALUES ('x')"), "21000", table)
    for verb in ("SELECT id FROM unless_led", "DELETE FROM unless_led RETURNING id"):
        site.same(eve.postgres(verb), [], verb)
    site.sql("ALTER POLICY own ON guarded USING (in_team(team))")
    for way in eve.ways:
        site.same(way("SELECT id FROM guarded WHERE pin >= 4711"), [], way.__name__)
    site.same(eve.live("SELECT id FROM guarded WHERE pin >= 4711"), [], "a live query")
    site.same(eve.postgres("INSERT INTO guarded (id, team) VALUES (9, 2)"), "21000", "the check of a new row")
    site.check("a row policy has failed" in site.server.output(0), "the failure is logged")


def views_fail(site, eve):
    """Neither a computed column nor the policy of a view's owner is evaluated for hidden rows with an error."""
    site.sql("""CREATE VIEW joined AS SELECT id, pin, tag::int AS n FROM plain JOIN members m USING (team)
            WHERE m.who = auth.uid();
        CREATE VIEW grouped AS SELECT pin, tag::int AS n, count(*) FROM plain
            WHERE owner = auth.uid() OR team IN (SELECT team FROM members WHERE who = auth.uid()) GROUP BY 1, 2;
        CREATE VIEW optional AS SELECT p.pin, coalesce(o.id, 1) AS n FROM plain p LEFT JOIN plain o
            ON o.id = p.id AND o.tag::int = 1 WHERE p.team IN (SELECT team FROM members WHERE who = auth.uid());
        CREATE VIEW lent AS SELECT *, id AS n FROM guarded;
        CREATE ROLE $role_api; GRANT ALL ON guarded TO $role_api; ALTER VIEW lent OWNER TO $role_api;
        GRANT ALL ON joined, grouped, optional, lent TO $role; GRANT RESTRICTED ACCESS ON joined, grouped, optional, lent""")
    reads = [
        f"SELECT pin FROM {view} WHERE n > 0 AND pin >= {{}}" for view in ("joined", "grouped", "optional", "lent")
    ]
    writes = ["UPDATE lent SET pin = 1 WHERE pin >= {}", "DELETE FROM lent WHERE pin >= {}", reads[-1] + " FOR UPDATE"]
    for statement in reads + writes:
        site.same(eve.postgres(statement.format(4711)), eve.postgres(statement.format(4712)), statement)
    site.sql("""CREATE VIEW newest AS SELECT DISTINCT ON (body) id FROM plain WHERE tag::int > 0 ORDER BY body, pin DESC;
        GRANT SELECT ON newest TO $role; GRANT RESTRICTED ACCESS ON newest""")
    site.check(
        eve.postgres("TABLE newest") == "22P02" and "secret" not in eve.heard, f"no older row instead: {eve.heard}"
    )


def moments_fail(site, eve):
    """The client's FOR SYSTEM_TIME is not evaluated for hidden rows."""
    site.sql("""CREATE TABLE past (LIKE plain INCLUDING ALL) WITH SYSTEM VERSIONING; INSERT INTO past TABLE plain;
        ALTER TABLE past ENABLE ROW LEVEL SECURITY; GRANT SELECT ON past TO $role;
        CREATE POLICY own ON past USING (owner = (SELECT auth.uid()))""")
    for policy, wanted in [("", [[2]]), ("team IN (SELECT team FROM members WHERE who = auth.uid())", "42501")]:
        if policy:
            site.sql(f"ALTER POLICY own ON past USING (owner = auth.uid() OR {policy})")
        site.same(eve.postgres("SELECT id FROM past FOR SYSTEM_TIME ALL"), wanted, f"a closed history: {policy}")
    site.sql("GRANT RESTRICTED ACCESS ON past")
    several = "coalesce((SELECT now() WHERE false), (SELECT now() FROM generate_series(1, 2)))"
    for moment, clause, by_key in itertools.product(
        [
            several,
            "'2000-01-01'",
            "(SELECT timestamptz '2000-01-01')",
            "now() + (1 / 0) * interval '1s'",
            "asserts(9)::int",
            "(SELECT asserts(9)::int)",
            f"CASE WHEN EXISTS (TABLE members) THEN {several} ELSE {several} END",
            f"(SELECT {several} WHERE g = 1)",
            "g / (g - 1)",
        ],
        ["AS OF {0}", "BETWEEN {0} AND {0}"],
        ["", "id = 3 AND"],
    ):
        query = f"SELECT id FROM past FOR SYSTEM_TIME {clause.format(moment)} WHERE {by_key} pin >= $pin"
        if "g " in moment:
            query = f"SELECT ({query}) FROM generate_series(1, 1) g"
        site.same(*(eve.postgres(query.replace("$pin", pin)) for pin in ("4711", "4712")), query)
    for moment in ("now()", "(SELECT now())"):
        site.same(eve.postgres(f"SELECT id FROM past FOR SYSTEM_TIME AS OF {moment}"), [[2]], moment)


def run(site, options):
    site.sql(SCHEMA)
    reference = psycopg.connect(site.server.url(site.database), autocommit=True, prepare_threshold=None)
    users, notices = {name: site.user(name, **more) for name, more in SUBJECTS.items()}, []
    for user in users.values():
        user.connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    chance, cases = random.Random(options.seed), list(itertools.product(CONDITIONS, PLACES))
    for condition, place in chance.sample(cases, min(options.policies or len(cases), len(cases))):
        policy = place.format(condition)
        site.sql(f"ALTER POLICY own ON guarded USING ({policy}) WITH CHECK (true)".replace("$t", "guarded"))
        site.sql(f"CREATE OR REPLACE VIEW opened AS SELECT * FROM plain WHERE {policy}".replace("$t", "plain"))
        for (subject, user), table in itertools.product(users.items(), ("guarded", "opened")):
            allowed = allowed_rows(site, reference, policy, subject, table == "guarded")
            statement = chance.choice(STATEMENTS + [SEARCH] * (table == "guarded"))
            check(site, user, statement.replace("$t", table), allowed, f"{subject} under {policy}")
            # The new rows of an UPDATE are visible, and their check is not silent.
            site.check(not notices or statement.startswith("UPDATE"), f"notices under {policy}: {notices}")
            notices.clear()
    site.sql("ALTER POLICY own ON guarded USING (asserts(team)) WITH CHECK (in_team(team))")
    site.same(sorted(users["eve"].postgres("SELECT id FROM guarded")), [[1], [4]], "a routine that writes and fails")
    site.same(site.sql("TABLE calls"), [], "its writes")
    definitions_fail(site, users["eve"])
    views_fail(site, users["eve"])
    moments_fail(site, users["eve"])
    for user in users.values():
        user.close()
