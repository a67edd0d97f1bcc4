"""Two tables that differ only in their hidden rows give a subject the same rows, in the same order, and the same errors.

The statements fail for some of the subject's own rows, and have conditions that count hidden rows in an index. So they
show each choice of the executor that depends on such a count.
"""

import itertools
import random

from .budgets import limit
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
    deep = f"'{'|'.join('a' * 4096)}'::tsquery"
    constants.append(f"(CASE WHEN id >= 0 THEN {deep} END && {deep} && {deep}) IS NULL")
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


def growing_terms(site):
    """The second term needs too much memory for the subject's one large row, which the first term rejects."""
    for table, pin in [("low", 10), ("high", 900)]:
        site.sql(f"""CREATE TABLE {table} (id int PRIMARY KEY, owner text, pin int, body text) WITH (shards = 1);
            CREATE INDEX ON {table} (owner); CREATE INDEX ON {table} (pin); GRANT SELECT ON {table} TO $role;
            INSERT INTO {table} SELECT g, 'ada', {pin}, '' FROM generate_series(1, 600) g;
            INSERT INTO {table} VALUES (0, 'eve', 500, repeat('x', 1000000));
            ALTER TABLE {table} ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON {table} USING (owner = auth.uid())""")
    limit(site, "memory = '24MB'")
    eve = site.user("eve")
    for function in ["concat(body, {})", "concat_ws(body, {})", "greatest(body, {})"]:
        grows = function.format(", ".join(["upper(body)"] * 40))
        for form in QUERIES:
            sql = form.format(f"(pin < 50 OR length(owner) < 0) AND (pin > 850 OR {grows} = '')")
            site.same(*(eve.postgres(sql.replace("$t", table)) for table in ("low", "high")), f"{function}: {form}")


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
    "SELECT count(*) FROM tags, jsonb_path_query(to_jsonb(tag), '$.datetime()')",
    "SELECT count(*) FROM tags, regexp_matches('a', 'a', substr(tag, 5))",
    "SELECT count(*) FROM tags, ts_parse(tag, 'a')",
    "SELECT first_tag()::int > 0",
]
FAILING_COLUMNS = [
    "(SELECT avg(tag::int) FROM tags)",
    "(SELECT count(*) FROM tags own WHERE own.tag::int < tags.id)",
    "(SELECT max(step(0, tag)) FROM tags)",
    "secret::int",
    "step(0, secret)",
]
USES = [
    "UPDATE $v SET id = id RETURNING n",
    "UPDATE $v SET id = n",
    "DELETE FROM $v WHERE n < 0",
    "DELETE FROM $v RETURNING *",
    "INSERT INTO $v (id) VALUES (2) ON CONFLICT (id) DO UPDATE SET id = 2 WHERE $v.n < 0",
    "INSERT INTO $v (id) VALUES (2) ON CONFLICT (id) DO UPDATE SET id = excluded.n",
    "INSERT INTO $v (id) VALUES (3) RETURNING n",
]


def errors_of_views(site):
    site.sql("""CREATE TABLE tags (id int PRIMARY KEY, owner text, tag text);
        INSERT INTO tags VALUES (1, 'ada', 'secret'), (2, 'eve', '2');
        CREATE FUNCTION parts(t text) RETURNS SETOF int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN NEXT t::int; END';
        CREATE FUNCTION step(n int, t text) RETURNS int LANGUAGE plpgsql AS 'BEGIN RAISE NOTICE $$%$$, t; RETURN t::int; END';
        CREATE FUNCTION first_tag() RETURNS text STABLE SECURITY DEFINER RETURN (SELECT tag FROM tags WHERE id = 1);
        CREATE AGGREGATE total(text) (sfunc = step, stype = int)""")
    eve, notices = site.user("eve"), []
    eve.connection.add_notice_handler(lambda own: notices.append(own.message_primary))
    for query in FAILING_VIEWS:
        site.sql(f"CREATE VIEW failing AS {query}; GRANT ALL ON failing TO $role; GRANT RESTRICTED ACCESS ON failing")
        eve.heard = ""
        answer = eve.postgres("TABLE failing")
        site.check(answer != "XX000" and "secret" not in f"{eve.heard} {notices}", f"{query}: {eve.heard} {notices}")
        site.sql("DROP VIEW failing")
    site.sql("ALTER TABLE tags ADD secret text DEFAULT 'secret'")
    for column in FAILING_COLUMNS:
        site.sql(f"""CREATE VIEW failing AS SELECT id, {column} AS n FROM tags WHERE owner = auth.uid();
            CREATE VIEW above WITH (security_invoker) AS TABLE failing; CREATE VIEW lent AS TABLE failing;
            GRANT ALL ON failing, above, lent TO $role; GRANT RESTRICTED ACCESS ON failing, lent""")
        for use, view in itertools.product(USES, ["failing", "above", "lent"]):
            eve.heard, notices[:] = "", []
            answer, sql = eve.postgres(use.replace("$v", view)), f"{column}: {use} with {view}"
            is_quiet = "secret" not in f"{eve.heard} {notices}"
            site.check(answer in ("22P02", DENIED) and is_quiet, f"{sql}: {answer} {eve.heard} {notices}")
        site.sql("DROP VIEW failing CASCADE")


def columns_of_hidden_rows(site):
    """A write through a view does not test the client's conditions on the computed columns of rows that it hides."""
    site.sql("""CREATE TABLE buyers (id int PRIMARY KEY, owner text, name text); INSERT INTO buyers VALUES (1, 'eve'), (2, 'ada');
        CREATE TABLE sales (buyer int, amount int); INSERT INTO sales VALUES (1, 5), (2, 4700), (2, 11);
        CREATE FUNCTION best() RETURNS int STABLE SECURITY DEFINER RETURN (SELECT sum(amount) FROM sales WHERE buyer = 2)""")
    eve, test = site.user("eve"), "spent > 100 AND ('x' || spent)::int > 0"
    for column, owner in [
        ("(SELECT sum(amount) FROM sales WHERE buyer = id)", "auth.uid()"),
        ("(SELECT sum(amount) FROM sales WHERE buyer = 2)", "'nobody'"),
        ("best()", "'nobody'"),
        ("4711", "'nobody'"),
    ]:
        site.sql(f"""CREATE VIEW me AS SELECT id, name, {column} AS spent FROM buyers WHERE owner = {owner};
            GRANT ALL ON me TO $role; GRANT RESTRICTED ACCESS ON me""")
        for sql in [
            f"SELECT FROM me WHERE {test}",
            f"UPDATE me SET name = name WHERE {test}",
            f"UPDATE me SET name = name WHERE id = 2 AND {test}",
            "UPDATE me SET name = ('x' || spent)::int WHERE id = 2",
            "DELETE FROM me WHERE id = 2 RETURNING ('x' || spent)::int",
            f"DELETE FROM me USING generate_series(1, 3000) k WHERE k = id AND {test}",
            f"DELETE FROM me WHERE EXISTS (SELECT FROM generate_series(1, 3) k WHERE k > 0 AND {test})",
        ]:
            site.same(eve.http(sql), [], f"{column}: {sql}: {eve.heard}")
        site.sql("DROP VIEW me")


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
        CREATE TABLE indexed (n int, name text, phone text); CREATE INDEX ON indexed (n, name, phone);
        CREATE TABLE joined (name text, phone text); CREATE INDEX ON joined ((name || phone));
        ALTER TABLE indexed ALTER phone SET MASK ('*'); ALTER TABLE joined ALTER phone SET MASK ('*');
        CREATE TABLE searched (name text, phone text, words tsvector GENERATED ALWAYS AS (to_tsvector('simple', name || phone)) STORED);
        ALTER TABLE searched ALTER phone SET MASK ('*');
        GRANT SELECT, INSERT, UPDATE ON states, moved, filled, derived, indexed, joined, searched TO $role;
        GRANT RESTRICTED ACCESS ON states, moved, filled, derived, indexed, joined, searched""")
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
        "UPDATE indexed SET name = ''",
        "UPDATE joined SET name = ''",
        "UPDATE searched SET name = ''",
        "UPDATE derived SET author = 'eve'",
        "UPDATE derived SET author = 'eve', phone = DEFAULT",
        "MERGE INTO derived USING (SELECT) own ON true WHEN MATCHED THEN UPDATE SET author = 'eve', phone = DEFAULT",
    ]:
        site.check(eve.http(sql) == DENIED and "UNMASK" in eve.heard, f"{sql}: {eve.heard}")
    for sql in [f"{upsert} phone = excluded.phone", "UPDATE derived SET raw = ''", "UPDATE indexed SET n = 1"]:
        site.same(eve.http(sql), [], sql)
    site.sql(f"""ALTER TABLE filled ADD author text; ALTER TABLE filled ALTER phone {mask};
        CREATE TRIGGER stamp BEFORE INSERT ON filled FOR EACH ROW EXECUTE FUNCTION stamp()""")
    site.same(eve.http(f"{upsert} phone = excluded.phone"), DENIED, "a copy into a row whose mask may be open")


CHOOSING = [
    "CASE WHEN tier <> 'private' THEN name END",
    "CASE WHEN tier <> 'private' THEN (SELECT name) END",
    "(SELECT name WHERE tier <> 'private')",
    "shown(name, tier)",
    "coalesce(nullif(tier, '***'), name)",
    "left(name, 7 - length(tier))",
    "json_agg(name) FILTER (WHERE tier <> 'private')",
    "json_agg(name) FILTER (WHERE tier <> 'private') OVER ()",
    "(array_agg(name ORDER BY tier))[1]",
    "first_value(name) OVER (ORDER BY tier)",
    "name || generate_series(length(tier), 3)",
    "(SELECT name FROM generate_series(length(tier), 3))",
    "shown_row(tiers)",
    "(SELECT CASE WHEN own ->> 'tier' <> 'private' THEN own ->> 'name' END FROM (SELECT to_jsonb(tiers) AS own) s)",
    "name || nullif(tier, 'private')",
    "format(CASE WHEN tier = 'private' THEN '' ELSE '%s' END, name)",
    "CASE WHEN tier <> 'private' THEN string_agg(name, ',') END",
    "CASE WHEN tier <> 'private' THEN phone END",
    "perk(tier)",
    "(SELECT name || own FROM (SELECT nullif(tier, 'private') AS own) s)",
    "(SELECT name FROM invoked WHERE tier <> 'private')",
    "(SELECT row_number() OVER () FROM (SELECT FROM tiers ORDER BY tier) s)",
    "(SELECT DISTINCT ON (id > 0) name FROM (SELECT * FROM tiers ORDER BY tier) s)",
    "(SELECT max(name) FROM tiers GROUP BY tier HAVING min(id) = 1)",
    """jsonb_path_query_first(to_jsonb(tiers), '$ ? (@.tier != "private").name')""",
]
NOT_CHOOSING = [
    "upper(tier)",
    "name || ' ' || upper(tier)",
    "json_build_object('a', name, 'b', tier)",
    "to_jsonb(tiers)",
    "CASE WHEN id > 0 THEN tier END",
    "coalesce(name, tier)",
    "tier BETWEEN 'a' AND 'b'",
    "jsonb_object_agg(name, tier)",
    "json_agg(tiers)",
    "coalesce(json_agg(tiers), '[]')",
    "to_jsonb(tiers) - 'id'",
    "name || CASE WHEN tier IS NULL THEN '' ELSE tier END",
    "phone || tier",
    "(SELECT 1 FROM notes WHERE EXISTS (SELECT * FROM tiers own))",
    "(SELECT own.tier FROM tiers own GROUP BY own.id HAVING count(*) > 0)",
    "(SELECT sum(own.id) / count(*) FROM tiers own GROUP BY own.tier)",
]


def choices_by_masks(site):
    """With the mask in place of a value, a view could show what it hides by that value. It is refused, for writes too."""
    site.sql("""CREATE TABLE tiers (id int PRIMARY KEY, name text, tier text, phone text);
        INSERT INTO tiers VALUES (1, 'a', 'private', '123'); CREATE VIEW invoked WITH (security_invoker) AS TABLE tiers;
        ALTER TABLE tiers ENABLE ROW LEVEL SECURITY; CREATE POLICY open ON tiers USING (true); GRANT SELECT ON tiers TO $role;
        CREATE FUNCTION perk(t text) RETURNS text STABLE SECURITY DEFINER RETURN (SELECT 'hidden' WHERE t <> 'private');
        ALTER TABLE tiers ALTER tier SET MASK ('***'), ALTER phone SET MASK (right(phone, 2));
        CREATE FUNCTION shown(n text, tier text) RETURNS text IMMUTABLE
            LANGUAGE plpgsql AS $$BEGIN RETURN CASE WHEN tier <> 'private' THEN n END; END$$;
        CREATE FUNCTION shown_row(own tiers) RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN shown(own.name, own.tier); END'""")
    eve = site.user("eve")
    for column in CHOOSING + NOT_CHOOSING:
        groups = "GROUP BY id" if "agg" in column else ""
        site.sql(f"""CREATE VIEW choice AS SELECT id, {column} AS n FROM tiers {groups};
            CREATE VIEW nested AS TABLE choice; GRANT ALL ON choice, nested TO $role; GRANT RESTRICTED ACCESS ON choice, nested""")
        for sql in [
            "TABLE choice",
            *(f"UPDATE {own} SET id = id RETURNING n" for own in ("choice", "nested") if not groups),
        ]:
            answer = eve.postgres(sql)
            site.same(answer in (DENIED, "55000"), column in CHOOSING, f"{column}: {sql}: {answer}")
        site.sql("DROP VIEW choice CASCADE")


def unchecked_rows(site):
    """What a trigger or a view looks up for a row is not shown before that row has passed its rules."""
    site.sql("""CREATE TABLE teams (id int PRIMARY KEY, name text); INSERT INTO teams VALUES (1, '1'), (7, 'secret');
        CREATE TABLE joined_teams (id int PRIMARY KEY); INSERT INTO joined_teams VALUES (1); GRANT SELECT ON joined_teams TO $role;
        CREATE FUNCTION name_of(t int) RETURNS text STABLE SECURITY DEFINER RETURN (SELECT name FROM teams WHERE id = t);
        CREATE FUNCTION is_joined(t int) RETURNS bool STABLE LANGUAGE plpgsql AS 'BEGIN RETURN t = 1; END';
        CREATE FUNCTION fill() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql
            AS 'BEGIN NEW.name := name_of(NEW.team); RETURN NEW; END'""")
    rules = [
        "ALTER TABLE entries ADD FOREIGN KEY (team) REFERENCES joined_teams",
        "ALTER TABLE entries ADD FOREIGN KEY (team) REFERENCES entries",
        "ALTER TABLE entries ADD CHECK (is_joined(team))",
        "ALTER TABLE entries ADD UNIQUE (team); INSERT INTO entries VALUES (9, 7)",
        "ALTER TABLE entries ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON entries USING (team IN (TABLE joined_teams))",
    ]
    view = "CREATE VIEW named AS SELECT id, team, note, {} AS name FROM entries"
    lookups = [
        ("entries", "CREATE TRIGGER fill BEFORE INSERT OR UPDATE ON entries FOR EACH ROW EXECUTE FUNCTION fill()"),
        ("named", view.format("(SELECT teams.name FROM teams WHERE teams.id = team)")),
        ("named", view.format("name_of(team)")),
    ]
    upsert, eve = "INSERT INTO $t VALUES (1, 7) ON CONFLICT (id) DO UPDATE SET", site.user("eve")
    for rule, (name, lookup) in itertools.product(rules, lookups):
        # The policies of a table do not apply in its owner's view.
        if name == "named" and "POLICY" in rule:
            continue
        site.sql(f"""CREATE TABLE entries (id int PRIMARY KEY, team int, note text, name text); INSERT INTO entries VALUES (1, 1);
            {rule}; {lookup}; GRANT ALL ON {name} TO $role; GRANT RESTRICTED ACCESS ON {name}""")
        for sql in [
            "INSERT INTO $t VALUES (2, 7) RETURNING name::int",
            "UPDATE $t SET team = 7 WHERE id = 1 RETURNING name::int",
            "WITH own AS (UPDATE $t SET team = 7 WHERE id = 1 RETURNING name) SELECT name::int FROM own",
            f"{upsert} team = 7 RETURNING name::int",
            *([] if "UNIQUE" in rule else [f"{upsert} note = excluded.name RETURNING note"]),
        ]:
            answer = eve.http(sql.replace("$t", name))
            site.check(answer != "XX000" and "secret" not in eve.heard, f"{rule}; {lookup}: {sql}: {eve.heard}")
        allowed = f"UPDATE {name} SET note = '' WHERE id = 1 RETURNING name::int"
        site.same(eve.http(allowed), [[1]], f"{rule}; {lookup}: {allowed}")
        site.sql("DROP TABLE entries CASCADE")


def hidden_order(site):
    site.sql("""CREATE TABLE bids (id int PRIMARY KEY, lot int, amount int) WITH (shards = 1);
        INSERT INTO bids SELECT g, g % 2, -g FROM generate_series(1, 2000) g; CREATE INDEX ON bids (lot, amount, id);
        CREATE VIEW shown AS SELECT id, lot FROM bids;
        GRANT SELECT (id, lot) ON bids, shown TO $role; GRANT RESTRICTED ACCESS ON bids, shown""")
    for table in ("bids", "shown"):
        site.same(site.user("eve").http(f"SELECT id FROM {table} WHERE lot = 1 LIMIT 2"), [[1], [3]], table)
        groups = site.user("eve").http(f"SELECT id, count(*) FROM {table} WHERE lot = 1 GROUP BY id")
        site.check(groups != sorted(groups, reverse=True), f"the groups of {table} are in the order of the index")


def hidden_keys(site):
    """The order of a write shows in its rows and its first error, and does not depend on a key that it cannot read."""
    for table, email in [("rising", "g"), ("falling", "-g")]:
        site.sql(f"""CREATE TABLE {table} (team int, email int, id int, n int, PRIMARY KEY (team, email)) WITH (shards = 1);
            INSERT INTO {table} SELECT 1, {email}, g, 0 FROM generate_series(1, 6) g;
            GRANT SELECT (team, id, n), UPDATE, DELETE ON {table} TO $role;
            ALTER TABLE {table} ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON {table} USING (true)""")
    eve, source = site.user("eve"), "(VALUES (1), (2), (3)) own (k)"
    for sql in [
        "UPDATE $t SET n = n WHERE team = 1 RETURNING id",
        f"UPDATE $t SET n = n FROM {source} WHERE id = k RETURNING id",
        f"MERGE INTO $t USING {source} ON id = k WHEN MATCHED THEN UPDATE SET n = ('x' || id)::int",
        "MERGE INTO $t USING (VALUES (1), (1)) own (k) ON id = k WHEN MATCHED THEN UPDATE SET n = 1",
        "SELECT id FROM $t WHERE team = 1 LIMIT 2 FOR UPDATE",
        "DELETE FROM $t WHERE team = 1 RETURNING id",
    ]:
        answers = []
        for table in ("rising", "falling"):
            eve.heard = ""
            answers.append([eve.postgres(sql.replace("$t", table)), eve.heard])
        site.same(*answers, sql)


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
    columns_of_hidden_rows(site)
    masked_values(site)
    choices_by_masks(site)
    unchecked_rows(site)
    hidden_order(site)
    hidden_keys(site)
    borders_of_batches(site)
    forbidden_rows(site)
    growing_terms(site)
