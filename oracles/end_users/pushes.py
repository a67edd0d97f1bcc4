"""A push gets past no constraint, and loses no change when its token ends."""

import time
from concurrent.futures import ThreadPoolExecutor

import psycopg

from .site import EXPIRED, User, until


def refusals(site, *writes):
    """Pushes one transaction from a new replica. Returns the codes of the refusals, or that of the failed push."""
    common = {"until": len(writes), "time_us": time.time_ns() // 1000}
    changes = [
        {**common, "number": number, "table": table, "op": op, "key": {"id": key}, "set": values}
        for number, (table, op, key, values) in enumerate(writes, 1)
    ]
    reply = site.user("eve").request("POST", "/v1/sync/push", {"replica": f"r{len(site.results)}", "changes": changes})
    return {own["code"] for own in reply["refused"]} if "refused" in reply else reply["code"]


def passing_violations(site):
    """A trigger must not act on a row that violates a constraint, and that the same push repairs again."""
    site.sql("""CREATE TABLE coupons (id int PRIMARY KEY, code text UNIQUE, span int4range,
            EXCLUDE USING gist (span WITH &&)) WITH (sync = true);
        CREATE TABLE orders (id int PRIMARY KEY) WITH (sync = true); CREATE TABLE paid (code text);
        CREATE TABLE seats (id int PRIMARY KEY) WITH (sync = true);
        INSERT INTO coupons VALUES (1, 'once', '[1,9)'), (8, 'a', NULL), (9, 'b', NULL); INSERT INTO seats VALUES (1);
        CREATE TABLE uses (coupon int REFERENCES coupons ON DELETE RESTRICT); INSERT INTO uses VALUES (1);
        GRANT ALL ON coupons, orders, seats TO $role; GRANT RESTRICTED ACCESS ON coupons, orders, seats;
        CREATE FUNCTION pay() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql
            AS 'BEGIN INSERT INTO paid SELECT code FROM coupons WHERE id = 2; RETURN NULL; END';
        CREATE TRIGGER pay AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION pay();
        CREATE FUNCTION is_free() RETURNS trigger LANGUAGE plpgsql
            AS $$BEGIN IF (SELECT count(*) FROM seats) > 1 THEN RAISE 'taken'; END IF; RETURN NULL; END$$;
        CREATE CONSTRAINT TRIGGER is_free AFTER INSERT ON seats FOR EACH ROW EXECUTE FUNCTION is_free()""")

    def coupon(op, key, **values):
        return "coupons", op, key, values

    duplicate, order = coupon("insert", 2, code="once"), ("orders", "insert", 1, {})
    for wanted, *writes in [
        (set(), coupon("update", 8, code="b"), coupon("update", 9, code="a"), coupon("update", 8, code="c")),
        ({"23505"}, duplicate, coupon("delete", 2)),
        ({"23505"}, duplicate, order, coupon("update", 2, code="other")),
        ({"23P01"}, coupon("insert", 2, span="[2,3)"), order, coupon("delete", 2)),
        ({"23503"}, coupon("delete", 1), coupon("insert", 1, code="new")),
        ({"P0001"}, ("seats", "insert", 2, {}), ("seats", "delete", 2, {})),
    ]:
        site.same(refusals(site, *writes), wanted, writes)
    site.sql("""CREATE TABLE payments (coupon int REFERENCES coupons ON DELETE CASCADE); INSERT INTO payments VALUES (9);
        CREATE TABLE shipments (coupon int REFERENCES coupons); INSERT INTO shipments VALUES (9);
        CREATE TRIGGER pay AFTER DELETE ON payments FOR EACH ROW EXECUTE FUNCTION pay()""")
    site.same(refusals(site, coupon("delete", 9), coupon("insert", 9)), {"23503"}, "a cascade to a trigger")
    site.same(site.sql("TABLE paid"), [], "the effects of the trigger")
    site.sql("CHECK COLLECTION coupons")


def forged_memberships(site):
    """Only members can invite, and only the invited can join. A push must not let each row justify the other."""
    site.sql("""CREATE TABLE members (id int PRIMARY KEY, team int, code text) WITH (sync = true);
        CREATE PROPERTY GRAPH teams VERTEX TABLES (members); GRANT ALL ON members TO $role; GRANT RESTRICTED ACCESS ON members;
        CREATE FUNCTION is_member(t int) RETURNS bool STABLE LANGUAGE sql AS 'SELECT EXISTS (SELECT FROM members WHERE team = t)';
        CREATE FUNCTION all_member(so_far bool, t int) RETURNS bool STABLE LANGUAGE sql AS 'SELECT is_member(t)';
        CREATE AGGREGATE admitted(int) (sfunc = all_member, stype = bool)""")
    site.sql("""CREATE TABLE rights (id int PRIMARY KEY, kind text CHECK (kind IN ('read', 'execute'))) WITH (sync = true);
        CREATE TABLE grants (id int PRIMARY KEY, own int REFERENCES rights) WITH (sync = true);
        GRANT ALL ON rights, grants TO $role; GRANT RESTRICTED ACCESS ON rights, grants""")
    writes = [("grants", "insert", 1, {"own": 1}), ("rights", "insert", 1, {})]
    site.same(refusals(site, *writes), set(), "a check that reads no table")
    domain = "CREATE DOMAIN own_team AS int CHECK (is_member(VALUE))"
    for before, column, policy in [
        ("", "int", "is_member(team)"),
        ("", "int", "(SELECT admitted(own) FROM (VALUES (team)) v (own))"),
        ("", "int", "team IN (SELECT own FROM GRAPH_TABLE (teams MATCH (m) COLUMNS (m.team AS own)))"),
        ("", "int", "team + 94 <= (SELECT 100 + count(*) FROM wcc('teams'))"),
        ("", "int CHECK (is_member(team))", "true"),
        ("", "int, is_allowed bool NOT NULL DEFAULT nullif(is_member(7), false)", "true"),
        (domain, "own_team", "true"),
        ("", "int", "team::own_team IS NOT NULL"),
    ]:
        site.sql(f"""{before}; CREATE TABLE invites (id int PRIMARY KEY, code text, team {column}, UNIQUE (team, code))
                WITH (sync = true); ALTER TABLE members ADD FOREIGN KEY (team, code) REFERENCES invites (team, code);
            ALTER TABLE invites ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON invites USING (true) WITH CHECK ({policy});
            GRANT ALL ON invites TO $role""")
        writes = [(table, "insert", 1, {"team": 7, "code": "x"}) for table in ("members", "invites")]
        site.same(refusals(site, *writes), {"23503"}, f"{column}; {policy}")
        site.sql("DELETE FROM members; DROP TABLE invites CASCADE")


def restricted_tokens(site):
    """A restricted token cannot read or move the state of the replicas of its role's other logins."""
    site.sql("""ALTER ROLE $role LOGIN; CREATE TABLE pay (id int PRIMARY KEY, sum text CHECK (sum !~ 'bad')) WITH (sync = true);
        INSERT INTO pay VALUES (1, 'new'); GRANT ALL ON pay TO $role""")
    backend, page = (
        User(site, site.sql(f"CREATE TOKEN {name} FOR $role VALID FOR '1 day' {clause}")[0][0])
        for name, clause in [("backend", ""), ("page", "RESTRICTED")]
    )
    backend.push("office", 1, "update", 1, "pay", time_us=1, sum="secret")
    backend.push("office", 2, "update", 1, "pay", sum="bad secret")
    site.same(page.http("TABLE ndb_sync_conflicts"), [], "the conflicts of another login")
    page.pull("office")
    site.check("secret" not in page.heard, f"the refusals of another login: {page.heard}")
    page.push("office", 3, "delete", 99)
    backend.push("office", 3, "insert", 2, "pay", sum="kept")
    site.same(site.sql("SELECT sum FROM pay WHERE id = 2"), [["kept"]], "the next change of the other login")


def work_of_others(site):
    """What others have written to a shared row, or below it, does not block a replica."""
    site.sql("""CREATE TABLE posts (id int PRIMARY KEY, body text) WITH (sync = true); INSERT INTO posts VALUES (1), (2);
        CREATE TABLE comments (post int REFERENCES posts ON DELETE CASCADE); GRANT ALL ON posts TO $role;
        GRANT RESTRICTED ACCESS ON posts; INSERT INTO comments SELECT 2 FROM generate_series(1, 6000);
        UPDATE posts SET body = repeat('"', 40000) WHERE id = 1;
        ALTER ROLE $role BUDGET (system_bytes_per_day = '64kB', transaction_bytes = '128kB')""")
    site.same(refusals(site, ("posts", "update", 1, {"body": "tea"})), set(), "a losing value beyond the budget")
    kept = site.sql("SELECT reason FROM ndb_sync_conflicts WHERE table_name = 'posts' AND value IS NOT NULL")
    site.same(kept, [["overwritten"]], "its conflict")
    site.same(refusals(site, ("posts", "delete", 2, {})), {"53N01"}, "a cascade beyond the budget")
    site.sql("INSERT INTO posts VALUES (3, repeat('x', 200000)); ALTER TABLE posts ADD title text")
    site.same(refusals(site, ("posts", "update", 3, {"title": "tea"})), {"53N01"}, "a row beyond the budget")
    site.sql("""CREATE TABLE likes (id int PRIMARY KEY, post int REFERENCES posts ON DELETE CASCADE) WITH (sync = true);
        INSERT INTO posts VALUES (4); INSERT INTO likes SELECT g, 4 FROM generate_series(1, 600) g""")
    site.same(refusals(site, ("posts", "delete", 4, {})), {"53N01"}, "tombstones beyond the budget")
    site.sql("INSERT INTO posts SELECT g, repeat('x', 12000) FROM generate_series(31, 38) g")
    for key in range(31, 39):
        site.same(refusals(site, ("posts", "update", key, {"body": "tea"})), set(), "many losing values")
    site.sql("INSERT INTO posts SELECT g, repeat('x', 50000) FROM generate_series(11, 20) g")
    common = {"table": "posts", "op": "delete", "time_us": time.time_ns() // 1000}
    changes = [{**common, "number": number, "key": {"id": 10 + number}} for number in range(1, 11)]
    reply = site.user("ada").request("POST", "/v1/sync/push", {"replica": "many", "changes": changes})
    site.check(not reply["refused"] and reply["applied"] < 10, f"deletions that fit one by one wait: {reply}")
    site.sql("""CREATE TABLE replies (id int PRIMARY KEY, parent int REFERENCES replies ON DELETE CASCADE) WITH (sync = true);
        CREATE INDEX ON replies (parent); INSERT INTO replies SELECT g, nullif(g - 1, 0) FROM generate_series(1, 100) g;
        CREATE FUNCTION slow() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(9); RETURN NULL; END';
        CREATE TRIGGER slow AFTER DELETE ON replies FOR EACH ROW WHEN (OLD.id = 9) EXECUTE FUNCTION slow();
        GRANT ALL ON replies TO $role; GRANT RESTRICTED ACCESS ON replies;
        ALTER ROLE $role BUDGET DEFAULT; ALTER ROLE $role BUDGET (statement_timeout = '3s')""")
    with psycopg.connect(site.server.url(site.database)) as holder:
        holder.execute("SELECT FROM replies WHERE id = 5 FOR UPDATE")
        site.same(refusals(site, ("replies", "delete", 1, {})), "55P03", "a cascade that waits for a lock")
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(refusals, site, ("replies", "delete", 1, {}))
            until(lambda: waiting.done() or site.sql("SELECT 1 FROM pg_locks WHERE NOT granted"))
            holder.rollback()
        site.check(waiting.result() in ("53N01", "55P03"), f"a timeout after a lock wait: {waiting.result()}")
    site.same(refusals(site, ("replies", "delete", 1, {})), {"53N01"}, "a cascade beyond the timeout")
    site.sql("ALTER ROLE $role BUDGET DEFAULT")


def system_bytes(site):
    """Each transaction of a push pays for its messages, and each push for a large ledger."""
    site.sql("""CREATE TOPIC outbox; CREATE TABLE mails (id int PRIMARY KEY) WITH (sync = true);
        CREATE FUNCTION send() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql
            AS $$BEGIN PUBLISH TO outbox SELECT 'k', to_jsonb(repeat('x', 20000)); RETURN NULL; END$$;
        CREATE TRIGGER send AFTER INSERT ON mails FOR EACH ROW EXECUTE FUNCTION send();
        GRANT ALL ON mails TO $role; GRANT RESTRICTED ACCESS ON mails; ALTER ROLE $role BUDGET (system_bytes_per_day = '64kB')""")

    def push(user, keys):
        common = {"table": "mails", "op": "insert", "time_us": time.time_ns() // 1000}
        changes = [{**common, "number": number, "key": {"id": key}} for number, key in enumerate(keys, 1)]
        return user.request("POST", "/v1/sync/push", {"replica": "own", "changes": changes})

    site.same(push(site.user("sender"), range(9)).get("applied"), 3, "the transactions whose messages fit")
    user = site.user("refused")
    site.same(len(push(user, ["x" * 400] * 40)["refused"]), 40, "refusals that are never confirmed")
    site.check("53N01" in [push(user, []).get("code") for _ in range(5)], "empty pushes with a large ledger are free")
    site.sql("ALTER ROLE $role BUDGET (system_bytes_per_day = DEFAULT, transaction_bytes = '64kB')")
    site.same(push(site.user("writer"), range(10, 19)).get("applied"), 3, "the messages that fit into one commit")
    site.sql("ALTER ROLE $role BUDGET DEFAULT")


def run(site, _):
    system_bytes(site)
    work_of_others(site)
    passing_violations(site)
    restricted_tokens(site)
    forged_memberships(site)
    site.user("ada").push("phone", 1, "insert", 1, body="old")
    with ThreadPoolExecutor() as pool, psycopg.connect(site.server.url(site.database)) as holder:
        holder.execute("SELECT 1 FROM notes FOR UPDATE")
        waiting = pool.submit(site.user("ada").push, "phone", 2, "update", 1, body="new")
        site.check(until(lambda: site.sql("SELECT 1 FROM pg_locks WHERE NOT granted"), 5), "the push waits")
        site.sql("ALTER AUTH PROVIDER login ROLE CLAIM 'other'")
    # The server may have closed the session already.
    site.check(waiting.result() in (EXPIRED, "57P01"), f"the first push: {waiting.result()}")
    site.same(site.user("ada").push("phone", 2, "update", 1, body="new"), None, "the repeated push")
    site.same(site.sql("SELECT body FROM notes"), [["new"]], "the row")
