"""What a subject can observe is the same whether or not a hidden row satisfies its conditions."""

import re
import time

import psycopg

from .site import User

POLICIES = {
    "plain": "owner = (SELECT auth.uid())",
    "listed": "owner = auth.uid() OR id IN (SELECT id FROM notes)",
    "called": "is_mine(owner)",
    "wrapped": "wraps(owner)",
}


def create(site, table, policy):
    site.sql(f"""CREATE TABLE {table} (id int PRIMARY KEY, owner text, body text, n int DEFAULT 0);
        INSERT INTO {table} VALUES (1, 'ada', 'secret'); GRANT ALL ON {table} TO $role;
        ALTER TABLE {table} ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON {table} USING ({policy})""")


def ordinary(site):
    """A client with the role of the end users, whose session is not restricted."""
    user = User(site, None)
    user.connection = psycopg.connect(site.server.url(site.database), autocommit=True)
    user.connection.execute(f"SET ROLE {site.role}")
    return user


def serialization_failures(site):
    create(site, "other", "true")
    create(site, "written", "true")
    site.sql("""CREATE FUNCTION is_mine(o text) RETURNS bool STABLE LANGUAGE plpgsql
            AS 'BEGIN PERFORM n FROM other; RETURN o = auth.uid(); END';
        CREATE FUNCTION wraps(o text) RETURNS bool STABLE RETURN is_mine(o)""")
    for table, policy in {**POLICIES, "masked": "true"}.items():
        create(site, table, policy)
    site.sql("""CREATE VIEW lent WITH (security_barrier) AS SELECT * FROM plain WHERE is_mine(owner);
        GRANT ALL ON lent TO $role; GRANT RESTRICTED ACCESS ON lent;
        ALTER TABLE masked ALTER COLUMN body SET MASK (left(body, 1))""")

    def outcome(user, statement, changed):
        refusal = user.postgres(f"BEGIN ISOLATION LEVEL SERIALIZABLE; {statement}")
        if changed:
            site.sql(f"UPDATE {changed} SET n = n + 1")
        answer = refusal or user.postgres("UPDATE written SET n = 1; COMMIT")
        user.postgres("ROLLBACK")
        return answer

    # What is read, the table that changes meanwhile, and the result of the commit.
    cases = [
        ("plain", "plain", []),
        ("masked", "masked", []),
        ("listed", "listed", "40001"),
        ("listed", "other", []),
        ("called", "called", "40001"),
        ("called", "other", "40001"),
        ("called", None, []),
        ("wrapped", "other", "40001"),
        ("lent", "plain", "40001"),
        ("lent", "other", "40001"),
    ]
    for who, user in (("an end user", site.user("eve")), ("a role", ordinary(site))):
        for name, changed, wanted in cases:
            for verb in ("SELECT id", "DELETE"):
                got = [outcome(user, f"{verb} FROM {name} WHERE body = '{own}'", changed) for own in ("secret", "sec")]
                site.same(got, [wanted] * 2, f"{verb} of {name} by {who}, with a write to {changed}")
        if who == "an end user":
            site.same(outcome(user, "SELECT FROM plain WHERE id = 1", "plain"), [], "a read of a hidden key")
            site.same(
                outcome(user, "SELECT FROM other WHERE id = 1 AND n >= 0", "other"), "40001", "one of a visible key"
            )
        user.postgres("SET default_transaction_isolation = serializable")
        site.same(user.postgres("UPDATE written SET n = (SELECT count(*) FROM listed)"), [], f"autocommit by {who}")
        user.close()


def live_runs(site):
    site.sql("CREATE ROLE $role_member LOGIN IN ROLE $role")
    [[token]] = site.sql("CREATE TOKEN live FOR $role_member VALID FOR '1 hour'")
    check_runs(site, site.user("eve"), "watched")
    check_runs(site, User(site, token), "watched_by_role")


def check_runs(site, eve, table):
    create(site, table, "owner = 'eve'")
    monitor = User(site, None)

    def runs():
        monitor.request("GET", "/metrics")
        return int(re.search(r"(?m)^\w*live\w*runs\w* (\d+)", monitor.heard)[1])

    # A query is indexed by the condition that the fewest others have, so the first one takes that of the policy.
    eve.live(f"SELECT 1 FROM {table} WHERE n % 2 = 7")
    eve.live(f"SELECT count(*) FROM {table} WHERE body = 'secret'", 2)
    before = runs()
    site.sql(f"UPDATE {table} SET n = 1")
    # Nothing signals that a run is left out. Without a pause, both writes could share one.
    time.sleep(0.3)
    site.sql(f"INSERT INTO {table} VALUES (2, 'eve', 'secret')")
    site.check("[1]" in eve.socket.recv(60), "a visible write is sent")
    site.same(runs() - before, 1, "the runs after a hidden and a visible write")
    eve.socket.close()


def run(site, _):
    serialization_failures(site)
    live_runs(site)
