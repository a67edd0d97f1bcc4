"""What a subject can observe is the same whether or not a hidden row satisfies its conditions."""

import re
import time

from .site import User

POLICIES = {
    "plain": "owner = (SELECT auth.uid())",
    "listed": "owner = auth.uid() OR id IN (SELECT id FROM notes)",
    "called": "is_mine(owner)",
}


def create(site, table, policy):
    site.sql(f"""CREATE TABLE {table} (id int PRIMARY KEY, owner text, body text, n int DEFAULT 0);
        INSERT INTO {table} VALUES (1, 'ada', 'secret'); GRANT ALL ON {table} TO $role;
        ALTER TABLE {table} ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON {table} USING ({policy})""")


def serialization_failures(site):
    site.sql("""CREATE FUNCTION is_mine(o text) RETURNS bool STABLE LANGUAGE plpgsql AS 'BEGIN RETURN o = auth.uid(); END';
        INSERT INTO notes VALUES (9, 'eve')""")
    for table, policy in POLICIES.items():
        create(site, table, policy)
    site.sql("""CREATE VIEW lent AS SELECT * FROM plain WHERE is_mine(owner);
        GRANT ALL ON lent TO $role; GRANT RESTRICTED ACCESS ON lent""")
    eve = site.user("eve")

    def outcome(verb, name, guess):
        refusal = eve.postgres(f"BEGIN ISOLATION LEVEL SERIALIZABLE; {verb} FROM {name} WHERE body = '{guess}'")
        site.sql(f"UPDATE {name if name in POLICIES else 'plain'} SET n = n + 1")
        answer = refusal or eve.postgres("UPDATE notes SET body = ''; COMMIT")
        eve.postgres("ROLLBACK")
        return answer

    for name in [*POLICIES, "lent"]:
        wanted = [] if name == "plain" else "0A000"
        for verb in ("SELECT id", "DELETE"):
            site.same([outcome(verb, name, guess) for guess in ("secret", "other")], [wanted] * 2, f"{verb} of {name}")
    eve.postgres("SET default_transaction_isolation = serializable")
    site.same(eve.postgres("DELETE FROM listed"), "0A000", "a statement outside of a block")
    site.same(eve.postgres("BEGIN ISOLATION LEVEL REPEATABLE READ"), [], "a lower level")
    site.same(eve.postgres("TABLE listed; COMMIT"), [], "a query at that level")


def live_runs(site):
    create(site, "watched", "owner = auth.uid()")
    eve, monitor = site.user("eve"), User(site, None)

    def runs():
        monitor.request("GET", "/metrics")
        return int(re.search(r"(?m)^\w*live\w*runs\w* (\d+)", monitor.heard)[1])

    # A query is indexed by the condition that the fewest others have, so the first one takes that of the policy.
    eve.live("SELECT 1 FROM watched WHERE n % 2 = 7")
    eve.live("SELECT count(*) FROM watched WHERE body = 'secret'", 2)
    before = runs()
    site.sql("UPDATE watched SET n = 1")
    # Nothing signals that a run is left out. Without a pause, both writes could share one.
    time.sleep(0.3)
    site.sql("INSERT INTO watched VALUES (2, 'eve', 'secret')")
    site.check("[1]" in eve.socket.recv(60), "a visible write is sent")
    site.same(runs() - before, 1, "the runs after a hidden and a visible write")
    eve.socket.close()


def run(site, _):
    serialization_failures(site)
    live_runs(site)
