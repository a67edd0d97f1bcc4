"""What a subject makes the server keep or compute later is limited, and takes nothing from others."""

from events.embeddings import Endpoint
from testbed.server import Server

from .budgets import is_refused, limit
from .site import DENIED, Site, until

BYTES = "system_bytes_per_day"


def insert(number, key, body, **more):
    change = {"number": number, "table": "notes", "op": "insert", "key": {"id": key}, "set": {"body": body}}
    return {**change, "time_us": 1, **more}


def push(user, changes):
    """The number of the last processed change, or the SQLSTATE of the push."""
    reply = user.request("POST", "/v1/sync/push", {"replica": "r", "confirmed": 0, "changes": changes})
    return reply.get("code") or reply["applied"]


def replies(site):
    eve, ada = limit(site, f"{BYTES} = '3kB'")
    sql = "INSERT INTO notes VALUES ({}) RETURNING repeat('x', 2000)".format
    first = eve.http(sql(1), Idempotency_Key="1")
    is_refused(site, eve, eve.http(sql(2), Idempotency_Key="2"), BYTES)
    site.same(eve.http(sql(1), Idempotency_Key="1"), first, "a stored reply stays")
    site.same(ada.http(sql(2), Idempotency_Key="2"), [["x" * 2000]], "the refused write has had no effect")


def other_rows(site):
    site.sql("CREATE TOPIC news")
    site.sql("""CREATE TABLE audited (a text) WITH (audit = true); GRANT ALL ON audited, news TO $role;
        GRANT RESTRICTED ACCESS ON audited, news""")
    eve, _ = limit(site, f"{BYTES} = '3kB'")
    long = "x" * 3500
    eve.http("INSERT INTO notes SELECT generate_series(100, 129)")
    is_refused(site, eve, push(eve, [insert(1, 3, long, until=9)]), BYTES)
    is_refused(site, eve, eve.push("r", 1, "update", 100, time_us=1, body=long), BYTES)
    for sql in ["DELETE FROM notes", f"INSERT INTO audited VALUES ('{long}')", f"PUBLISH TO news VALUE '{[0] * 2000}'"]:
        is_refused(site, eve, eve.http(sql), BYTES)
    refused = push(eve, [insert(number, "no number", "") for number in range(1, 30)])
    site.check(refused in range(1, 20), f"stored refusals: {refused}")


def written_rows(site):
    name, text = "written_bytes_per_day", "(SELECT string_agg(md5(g::text), '') FROM generate_series(1, 100) g)"
    site.sql("CREATE TABLE filled (id int PRIMARY KEY, a text); GRANT ALL ON filled TO $role")
    site.sql("GRANT RESTRICTED ACCESS ON filled")
    eve, ada = limit(site, f"{name} = '8kB'")
    fill = f"INSERT INTO filled SELECT g, {text} FROM generate_series({{}}, {{}}) g".format
    for _ in range(3):
        is_refused(site, eve, eve.http(fill(1, 3)), name)
        site.same(eve.postgres(f"BEGIN; {fill(1, 2)}; ROLLBACK"), [], "a rollback is refunded")
        eve.postgres(f"BEGIN; {fill(1, 2)}; SELECT 1 / 0")
        eve.postgres("ROLLBACK")
    site.same(eve.http(fill(1, 2)), [], "rows within the limit")
    for sql in [fill(3, 3), "UPDATE filled SET a = a || 'x' WHERE id = 1", "UPDATE filled SET a = a || 'x'"]:
        is_refused(site, eve, eve.http(sql), name)
    is_refused(site, eve, push(eve, [insert(1, 50, "x" * 3200)]), name)
    site.same([ada.http(fill(3, 4)), eve.http("DELETE FROM filled")], [[], []], "another subject, and a deletion")
    eve, _ = limit(site, "transaction_bytes = '8kB'")
    is_refused(site, eve, eve.http(fill(1, 3)), "transaction_bytes")
    is_refused(site, eve, eve.postgres(f"BEGIN; {fill(1, 2)}; {fill(3, 3)}"), "transaction_bytes")
    eve.postgres("ROLLBACK")
    site.same([eve.http(fill(key, key + 1)) for key in (11, 13)], [[], []], "two transactions")
    site.sql("CREATE INDEX words ON filled USING fulltext (a)")
    is_refused(site, eve, eve.http(fill(15, 15)), "count 8 times")
    is_refused(site, eve, eve.http("DELETE FROM filled"), "Old rows")
    site.sql("DROP INDEX words; INSERT INTO filled SELECT generate_series(1001, 1400)")
    is_refused(site, eve, eve.http("DELETE FROM filled WHERE id > 1000"), "Old rows")
    site.same(
        eve.postgres(f"BEGIN; SAVEPOINT s; {fill(1, 2)}; ROLLBACK TO s; {fill(1, 2)}; ROLLBACK"), [], "a savepoint"
    )
    eve, ada = limit(site, f"{name} = '8kB'", "TOTAL")
    site.same(eve.http(fill(1, 2)), [], "rows within the total")
    is_refused(site, ada, ada.http(fill(3, 3)), name)


def jobs_write_freely(site):
    """The limits on written bytes of a view's owner do not stop the view, or cost it rows."""
    site.sql("""CREATE ROLE $role_owner; ALTER ROLE $role_owner BUDGET (transaction_bytes = '1kB');
        CREATE TABLE counted (kind int); ALTER TABLE counted OWNER TO $role_owner""")
    site.sql("CREATE MATERIALIZED VIEW kinds WITH (incremental) AS SELECT kind, count(*) FROM counted GROUP BY kind")
    site.sql("ALTER MATERIALIZED VIEW kinds OWNER TO $role_owner; INSERT INTO counted SELECT generate_series(1, 200)")
    site.sql("WAIT FOR CONSUMER kinds")
    site.same(site.sql("SELECT count(*) FROM kinds"), [[200]], "the rows of the view")


def log_lines(site):
    eve, ada = limit(site, "log_lines_per_minute = 1")
    for user in (eve, eve, eve, ada):
        user.http("SELECT logged_column")
    # The log keeps its order.
    site.user("last").http("SELECT last_column")
    until(lambda: "last_column" in site.server.output())
    site.same(site.server.output().count("SELECT logged_column"), 2, "lines of the log")


def replica_ids(site):
    eve, ada = limit(site, "replicas = 1")
    site.same(eve.push("phone", 1, "insert", 10), None, "the first use of an id")
    site.same(ada.push("phone", 2, "insert", 11), DENIED, "the replica of another user of the device")
    site.same(ada.pull("phone"), [], "a new replica with the same id")
    site.same([ada.push("phone", n, "insert", 10 + n) for n in (1, 2)], [None] * 2, "its pushes")
    site.same(ada.http("SELECT count(*) FROM notes"), [[2]], "it has its own ledger")
    is_refused(site, eve, eve.push("tablet", 1, "insert", 13), "replicas")


def enum_labels(site):
    site.sql("""CREATE SCHEMA hidden; CREATE TYPE hidden.plan AS ENUM ('secret'); CREATE TABLE closed (a hidden.plan);
        CREATE VIEW plans AS SELECT enum_first(NULL::hidden.plan)::text;
        GRANT SELECT ON plans TO $role; GRANT RESTRICTED ACCESS ON plans""")
    eve = site.user("eve")
    for name in ("first", "last", "range"):
        site.same(eve.http(f"SELECT enum_{name}((NULL::closed).a)"), DENIED, f"enum_{name}")
    site.same(eve.http("TABLE plans"), [["secret"]], "labels in an opened view")


def embeddings(site):
    site.sql(Endpoint().model("m"))
    [[size]] = site.sql("SELECT vector_dims(embed('m', 'a'))")
    column = f"v vector({size}) EMBED (body) USING m"
    site.sql(f"""ALTER TABLE notes ADD {column}; CREATE TABLE texts (id int PRIMARY KEY, body text, {column});
        INSERT INTO texts SELECT g, 'a', embed('m', 'a') FROM generate_series(1, 3) g;
        CREATE PROCEDURE copy_texts() SECURITY DEFINER LANGUAGE sql AS 'INSERT INTO texts SELECT -id, body FROM texts';
        GRANT ALL ON texts TO $role; GRANT RESTRICTED ACCESS ON texts; GRANT RESTRICTED ACCESS ON PROCEDURE copy_texts""")
    eve, ada = limit(site, "model_calls_per_minute = 2")
    for sql in ["INSERT INTO texts SELECT id + 10, body FROM texts", "UPDATE texts SET v = NULL", "CALL copy_texts()"]:
        is_refused(site, eve, eve.http(sql), "model_calls_per_minute")
    two = "UPDATE texts SET body = 'b' WHERE id IN (1, 2)"
    free = ["INSERT INTO texts SELECT generate_series(20, 29)", "UPDATE texts SET body = body"]
    for sql in [*free, "BEGIN", "SAVEPOINT s", two, "ROLLBACK TO s", two, "ROLLBACK", two]:
        site.same(eve.postgres(sql), [], f"{sql} is free or refunded")
    is_refused(site, eve, eve.http(two.replace("'b'", "'c'")), "model_calls_per_minute")
    site.same(push(ada, [insert(n, 20 + n, "a") for n in range(1, 6)]), 2, "a push goes as far as the budget")
    site.same(ada.http("SELECT count(*) FROM notes"), [[2]], "the rows of that push")


def run(site, _):
    for check in (
        replies,
        other_rows,
        written_rows,
        jobs_write_freely,
        log_lines,
        replica_ids,
        enum_labels,
        embeddings,
    ):
        check(site)


def positions(site):
    def pull(user, table, **more):
        body = {"replica": "r", "tables": [{"table": table}], **more}
        return user.request("POST", "/v1/sync/pull", body).get("position")

    site.sql("""CREATE TABLE wide (id text PRIMARY KEY) WITH (sync = true); GRANT SELECT ON wide TO $role;
        GRANT RESTRICTED ACCESS ON wide; INSERT INTO wide SELECT g || repeat('x', 900) FROM generate_series(1, 300) g""")
    eve, ada = site.user("eve"), site.user("ada")
    position = pull(ada, "notes")
    first, *_ = [pull(eve, "wide") for _ in range(10)]
    site.check(first and not pull(eve, "wide", position=first), "the subject with the most positions loses one")
    site.check(pull(ada, "notes", position=position), "another subject keeps its position")


def transactions(site):
    site.sql("""ALTER ROLE $role BUDGET (sessions = 'unlimited'); CREATE ROLE second;
        ALTER AUTH PROVIDER login ROLES ($role, second)""")

    def begin(user):
        return "transaction" in user.request("POST", "/v1/transactions")

    for user in [site.user(f"eve{number}") for number in range(6)]:
        while begin(user):
            pass
    ada = site.user("ada", role="second")
    site.check(all(begin(ada) for _ in range(20)), "the subjects of one role leave transactions to another role")


def crowds(site, options):
    """Runs on a server with little memory, which positions fill soon."""
    with Server(options.ndb, cores=1, options=["--memory", "64MB"]) as server:
        small = Site(server, "small")
        positions(small)
        # It takes a thousand requests.
        if options.flood_seconds:
            transactions(small)
    site.results += small.results
