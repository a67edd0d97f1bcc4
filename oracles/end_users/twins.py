"""Two tables that differ only in their hidden rows give a subject the same rows, in the same order, and the same errors.

The statements fail for some of the subject's own rows, and have conditions that count hidden rows in an index. So they
show each choice of the executor that depends on such a count.
"""

import random

from .site import DENIED

OWN, HIDDEN = 600, 2400
MEMBERS = """CREATE TABLE members (who text, owner text, PRIMARY KEY (who, owner));
INSERT INTO members VALUES ('eve', 'eve'); GRANT SELECT ON members TO $role"""
TWIN = f"""CREATE TABLE {{0}} (id int PRIMARY KEY, owner text, pin int, plain int) WITH (shards = 1);
INSERT INTO {{0}} SELECT g, CASE WHEN g % 5 = 0 THEN 'eve' ELSE 'ada' END, pin, pin
    FROM generate_series(1, {OWN + HIDDEN}) g, LATERAL (SELECT CASE WHEN g % 5 = 0 THEN g * 37 % 1001 ELSE {{1}} END) p (pin);
CREATE INDEX ON {{0}} (owner); CREATE INDEX ON {{0}} (pin);
ALTER TABLE {{0}} ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON {{0}} USING (false); GRANT SELECT ON {{0}} TO $role"""
OWNERS = "SELECT owner FROM members WHERE who = auth.uid()"
POLICIES = ["owner = auth.uid()", "lower(owner) = auth.uid()", f"owner IN ({OWNERS})", f"id < 0 OR owner IN ({OWNERS})"]
QUERIES = [
    "SELECT id FROM $t WHERE {} LIMIT 3",
    "SELECT id FROM $t WHERE {} ORDER BY pin LIMIT 8",
    "SELECT id FROM $t WHERE {} ORDER BY id LIMIT 2",
    "SELECT count(*) FROM $t WHERE {}",
    "SELECT id FROM $t WHERE {} AND random() < 2 LIMIT 1",
]


def condition(rng, depth=2):
    if depth and rng.random() < 0.8:
        return f"({condition(rng, depth - 1)} {rng.choice(['AND', 'OR'])} {condition(rng, depth - 1)})"
    low, column = rng.randrange(1000), rng.choice(["pin", "pin", "plain"])
    selects = f"{column} BETWEEN {low} AND {low + rng.choice([10, 40, 400])}"
    divides = f"1 / (id % {rng.choice([35, 305])} - {5 * rng.randrange(7)}) < {rng.choice([0, 5])}"
    return rng.choice([selects, selects, divides, f"sqrt({rng.randrange(3000)} - id) > 9"])


def competing_terms(rng):
    """Two terms whose order the cores choose. The first rejects the row for which the second fails."""
    low, own = rng.randrange(400), 5 * rng.randrange(OWN)
    constants = ["ARRAY[ROW(1)] = ARRAY[ROW('a'::text)]", "interval '3000000 hours' IS NULL"]
    fails = rng.choice([f"1 / (id - {own}) < 5", f"CASE WHEN id = {own} THEN {rng.choice(constants)} END"])
    return f"(pin BETWEEN {low} AND {low + 50} OR length(owner) < 0) AND (pin > 850 OR {fails})"


def same_answers(site, rng, count):
    site.sql(";".join([MEMBERS, TWIN.format("one", "-1"), TWIN.format("other", "g % 500")]))
    eve = site.user("eve")
    for policy in POLICIES:
        site.sql(f"ALTER POLICY own ON one USING ({policy}); ALTER POLICY own ON other USING ({policy})")
        for _ in range(count):
            sql = rng.choice(QUERIES).format(rng.choice([condition, condition, competing_terms])(rng))
            site.same(*(eve.postgres(sql.replace("$t", table)) for table in ("one", "other")), f"{policy}: {sql}")


def extreme_values(site):
    """A policy hides its row if it fails for a value that the subject has chosen."""
    site.sql("""CREATE TABLE follows (since date, path jsonpath); GRANT SELECT ON follows TO $role;
        INSERT INTO follows VALUES ('5874897-01-01', '$x == 1');
        CREATE TABLE posts (pin int, at timestamp, data jsonb); INSERT INTO posts VALUES (7, now(), '{}');
        ALTER TABLE posts ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON posts USING (false); GRANT ALL ON posts TO $role""")
    for test in ("at >= since", "data @@ path", "length('\\xff'::bytea || data::text::bytea, 'UTF8') > 0"):
        site.sql(f"ALTER POLICY own ON posts USING (EXISTS (SELECT FROM follows WHERE {test}))")
        site.same(site.user("eve").http("SELECT FROM posts WHERE pin >= 7"), [], test)


FAILING_VIEWS = [
    "SELECT id, facet(owner) OVER () FROM tags WHERE tag::int > 0 AND owner = auth.uid()",
    "SELECT count(*) FROM tags WHERE (SELECT tag FROM tags own WHERE own.id = tags.id)::int > 0",
    "SELECT (SELECT max(tag) FROM tags)::int",
    "SELECT count(*) FROM tags, parts(tag)",
    "SELECT count(*) FROM tags WHERE step(0, tag) > 0",
    "SELECT avg(tag::int) FROM tags",
    "SELECT total(tag) FROM tags",
    "SELECT tag::int FROM tags",
    "SELECT id, (SELECT avg(tag::int) FROM tags) FROM tags WHERE owner = auth.uid()",
    "SELECT id, rank() OVER (ORDER BY tag::int) FROM tags",
]


def errors_of_views(site):
    site.sql("""CREATE TABLE tags (id int PRIMARY KEY, owner text, tag text);
        INSERT INTO tags VALUES (1, 'ada', 'secret'), (2, 'eve', '2');
        CREATE FUNCTION parts(t text) RETURNS SETOF int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN NEXT t::int; END';
        CREATE FUNCTION step(n int, t text) RETURNS int LANGUAGE plpgsql AS 'BEGIN RAISE NOTICE $$%$$, t; RETURN t::int; END';
        CREATE AGGREGATE total(text) (sfunc = step, stype = int)""")
    eve, notices = site.user("eve"), []
    eve.connection.add_notice_handler(lambda own: notices.append(own.message_primary))
    for query in FAILING_VIEWS:
        site.sql(f"CREATE VIEW failing AS {query}; GRANT ALL ON failing TO $role; GRANT RESTRICTED ACCESS ON failing")
        eve.heard = ""
        answer = eve.postgres("TABLE failing")
        site.check(answer != "XX000" and "secret" not in f"{eve.heard} {notices}", f"{query}: {eve.heard} {notices}")
        site.sql("DROP VIEW failing")


def masked_values(site):
    mask = "SET MASK (CASE WHEN author = auth.uid() THEN phone END)"
    site.sql(f"""CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.author := auth.uid(); RETURN NEW; END';
        CREATE TABLE states (id int PRIMARY KEY); INSERT INTO states VALUES (1), (2);
        CREATE TABLE moved (state int REFERENCES states ON UPDATE CASCADE, author text, phone text) PARTITION BY LIST (state);
        CREATE TABLE moved_1 PARTITION OF moved FOR VALUES IN (1); CREATE TABLE moved_2 PARTITION OF moved DEFAULT;
        INSERT INTO moved VALUES (1, 'ada', 'secret'); ALTER TABLE moved ALTER phone {mask};
        CREATE TRIGGER stamp BEFORE INSERT ON moved FOR EACH ROW EXECUTE FUNCTION stamp();
        CREATE TABLE filled (id int PRIMARY KEY, note text, phone varchar(9) DEFAULT 'secret') WITH SYSTEM VERSIONING;
        INSERT INTO filled VALUES (1); ALTER TABLE filled ALTER phone SET MASK ('*');
        CREATE TABLE derived (author text, raw text, phone text GENERATED ALWAYS AS (lower(raw)) STORED);
        ALTER TABLE derived ALTER phone {mask};
        GRANT SELECT, INSERT, UPDATE ON states, moved, filled, derived TO $role;
        GRANT RESTRICTED ACCESS ON states, moved, filled, derived""")
    eve, upsert = site.user("eve"), "INSERT INTO filled VALUES (1) ON CONFLICT (id) DO UPDATE SET"
    for sql in [
        "UPDATE moved SET state = 2",
        "MERGE INTO moved USING (SELECT) own ON true WHEN MATCHED THEN UPDATE SET state = 2",
        "UPDATE states SET id = 3 WHERE id = 1",
        f"{upsert} note = excluded.phone",
        f"{upsert} note = (SELECT excluded::text)",
        f"{upsert} note = '' WHERE excluded.phone > 's'",
        "SELECT row_start_role FROM filled",
        "SELECT row_end_role FROM filled FOR SYSTEM_TIME ALL",
        "UPDATE derived SET author = 'eve'",
    ]:
        site.check(eve.http(sql) == DENIED and "UNMASK" in eve.heard, f"{sql}: {eve.heard}")
    for sql in [f"{upsert} phone = excluded.phone", "UPDATE derived SET raw = ''"]:
        site.same(eve.http(sql), [], sql)
    site.sql(f"""ALTER TABLE filled ADD author text; ALTER TABLE filled ALTER phone {mask};
        CREATE TRIGGER stamp BEFORE INSERT ON filled FOR EACH ROW EXECUTE FUNCTION stamp()""")
    site.same(eve.http(f"{upsert} phone = excluded.phone"), DENIED, "a copy into a row whose mask may be open")


def hidden_order(site):
    site.sql("""CREATE TABLE bids (id int PRIMARY KEY, lot int, amount int) WITH (shards = 1);
        INSERT INTO bids SELECT g, g % 2, -g FROM generate_series(1, 2000) g; CREATE INDEX ON bids (lot, amount, id);
        CREATE VIEW shown AS SELECT id, lot FROM bids;
        GRANT SELECT (id, lot) ON bids, shown TO $role; GRANT RESTRICTED ACCESS ON bids, shown""")
    for table in ("bids", "shown"):
        site.same(site.user("eve").http(f"SELECT id FROM {table} WHERE lot = 1 LIMIT 2"), [[1], [3]], table)
        groups = site.user("eve").http(f"SELECT id, count(*) FROM {table} WHERE lot = 1 GROUP BY id")
        site.check(groups != sorted(groups, reverse=True), f"the groups of {table} are in the order of the index")


def borders_of_batches(site):
    """One hidden row more or less must not decide which of the subject's own rows fails."""
    site.sql("""CREATE TABLE long (id int PRIMARY KEY, owner text, pin int, n int) WITH (shards = 1);
        INSERT INTO long VALUES (0, 'ada', 7, 1); CREATE INDEX ON long (pin);
        INSERT INTO long SELECT g, 'eve', 100 + g, (g <> 4096)::int FROM generate_series(1, 5000) g;
        ALTER TABLE long ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON long USING (owner = auth.uid());
        CREATE VIEW ratios AS SELECT pin, 100 / n AS ratio FROM long JOIN members USING (owner) WHERE who = auth.uid();
        GRANT SELECT ON long, ratios TO $role; GRANT RESTRICTED ACCESS ON ratios""")
    for sql in [
        "SELECT ratio FROM ratios WHERE pin >= {} LIMIT 1",
        "SELECT 1 / (id < 400)::int, sqrt(20 - id) FROM long WHERE pin BETWEEN {} AND 620 AND n < 9 LIMIT 520",
    ]:
        site.same(*(site.user("eve").http(sql.format(guess)) for guess in (7, 8)), sql)


def forbidden_rows(site):
    """A check option refuses a row before it can conflict with a hidden one."""
    site.sql("""CREATE TABLE slots (owner text, span int4range, EXCLUDE USING gist (owner WITH =, span WITH &&));
        CREATE VIEW own_slots AS SELECT * FROM slots WHERE owner = auth.uid() WITH CHECK OPTION;
        INSERT INTO slots VALUES ('ada', '[1,2)'); GRANT ALL ON own_slots TO $role; GRANT RESTRICTED ACCESS ON own_slots""")
    for rest in ("", "ON CONFLICT DO NOTHING"):
        answers = [
            site.user("eve").http(f"INSERT INTO own_slots VALUES ('{own}', '(,)') {rest}") for own in ("ada", "eve")
        ]
        site.same(answers, ["44000", []], f"a check option {rest}")


def run(site, options):
    same_answers(site, random.Random(options.seed), options.requests // 5)
    extreme_values(site)
    errors_of_views(site)
    masked_values(site)
    hidden_order(site)
    borders_of_batches(site)
    forbidden_rows(site)
