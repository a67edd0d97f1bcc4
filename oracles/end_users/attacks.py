"""Attacks by a client that has only an end user's token. Each has once succeeded."""

import contextlib
import resource
import socket
import struct
import time

from testbed.server import cpu_seconds

from .budgets import ENDLESS, limit
from .site import DENIED, EXCEEDED, until

# It returns a row at once, and then computes for hours.
LATE = f"SELECT 1 UNION ALL {ENDLESS}"
CLOSED = "CREATE TABLE IF NOT EXISTS closed AS SELECT 'HIDDEN' AS body"


def message(kind, body=b""):
    return kind + struct.pack("!I", len(body) + 4) + body


def bind(sql):
    """The messages that make the portal `p`."""
    return message(b"P", b"\0" + sql.encode() + bytes(3)) + message(b"B", b"p" + bytes(8))


def exchange(user, messages):
    """Sends messages and a Sync on the user's connection, and returns the bytes of the answer."""
    with socket.fromfd(user.connection.fileno(), socket.AF_INET, socket.SOCK_STREAM) as own:
        own.settimeout(120)
        own.sendall(messages + message(b"S"))
        answer = b""
        while answer[-6:-1] != b"Z\0\0\0\5" and (more := own.recv(1 << 16)):
            answer += more
        return answer


def planted_plan(site):
    """A no-break space is a name, so it must stay in the key of the plan cache."""
    for at, start in enumerate(["", "PREPARE p AS "]):
        sql = f"DELETE FROM notes n{at} RETURNING id"
        for eve in [site.user("eve") for _ in range(6)]:
            eve.postgres(f"{start}{sql} \u00a0")
        site.same(site.user("ada").connection.execute(sql).description[0].name, "id", f"a column after {start}{sql}")


def planted_cursor(site):
    """The text of a plan that statements with different literals share is no key for its tree."""
    sql = "SELECT id FROM notes WHERE id > {}"
    for eve in [site.user("eve") for _ in range(4)]:
        for number in range(1, 7):
            eve.postgres("ROLLBACK; BEGIN")
            exchange(eve, bind(sql.format(number)))
            answer = eve.postgres("FETCH p")
        site.same(answer, [], "FETCH from a portal with a shared plan")
        eve.connection.close()
    ada = site.user("ada")
    site.same(ada.postgres(f"DECLARE c CURSOR FOR {sql.format(0)}; FETCH c"), [], "the cursor of another subject")


def aggregate(site):
    site.sql(f"""{CLOSED}; CREATE FUNCTION step(text, int) RETURNS text SECURITY DEFINER LANGUAGE sql AS 'TABLE closed';
        CREATE AGGREGATE folded(int) (sfunc = step, stype = text)""")
    eve = site.user("eve")
    for sql in ["SELECT folded(1)", "SELECT folded(1) OVER ()"]:
        site.same(eve.http(sql), DENIED, f"a closed function in {sql}")
    site.sql("GRANT RESTRICTED ACCESS ON FUNCTION step")
    site.same(eve.http("SELECT folded(1)"), [["HIDDEN"]], "an opened function in an aggregate")


def definer(site, name, returns, body):
    site.sql(f"""{CLOSED}; CREATE FUNCTION {name}() RETURNS {returns} SECURITY DEFINER LANGUAGE plpgsql AS $${body}$$;
        GRANT RESTRICTED ACCESS ON FUNCTION {name}""")


def left_cursor(site):
    for name, returns, value, wanted in [("leaves", "int", 1, "34000"), ("gives", "refcursor", "c", [["HIDDEN"]])]:
        definer(site, name, returns, f"DECLARE c CURSOR FOR SELECT * FROM closed; BEGIN OPEN c; RETURN {value}; END")
        eve = site.user("eve")
        eve.postgres(f"BEGIN; DECLARE own CURSOR FOR SELECT 1; SELECT {name}(); SELECT nap(0)")
        site.same([eve.postgres("FETCH own"), eve.postgres("FETCH c")], [[[1]], wanted], f"the cursor of {name}()")
        eve.connection.close()


def error_context(site):
    """A client can make any statement fail, here by a read-only transaction."""
    text = "'DELETE FROM closed WHERE body <> ' || quote_literal((SELECT body FROM closed))"
    definer(site, "builds", "void", f"BEGIN EXECUTE {text}; END")
    eve = site.user("eve")
    answer = eve.postgres("BEGIN READ ONLY; SELECT builds()")
    site.check(answer == "25006" and "HIDDEN" not in eve.heard, eve.heard)


def is_idle(site):
    before = cpu_seconds(site.server.process.pid)
    time.sleep(0.5)
    return 0 <= cpu_seconds(site.server.process.pid) - before < 0.02


def paused_queries(site):
    eve, _ = limit(site, "statement_timeout = '500ms'")
    site.same(eve.postgres(f"BEGIN; DECLARE c CURSOR FOR {LATE}"), EXCEEDED, "a cursor that computes on")
    eve.postgres("ROLLBACK")
    answer = exchange(eve, bind(LATE) + message(b"E", b"p\0\0\0\0\1"))
    site.check(EXCEEDED.encode() in answer, f"a portal that computes on: {answer}")


def unread_result(site):
    eve, _ = limit(site, "statement_timeout = '2s'")
    sql = f"SELECT repeat('x', 12000000) UNION ALL {ENDLESS}".replace("count(*)", "count(*)::text")
    eve.connection.pgconn.send_query(sql.encode())
    time.sleep(2)
    site.check(until(lambda: is_idle(site), 10), "a query computes on while its client does not read")
    eve.connection.close()


def kept_memory(site):
    eve, _ = limit(site, "memory = '8MB'")
    sql = "CURSOR WITH HOLD FOR SELECT repeat('x', 1000) || g FROM generate_series(1, 1000) g"
    users = [eve.copy() for _ in range(4)]
    is_refused = any(users[at % 4].postgres(f"DECLARE c{at} {sql}") == EXCEEDED for at in range(24))
    site.check(is_refused, "held cursors of 24 MB in a budget of 8 MB")
    for user in users:
        user.connection.close()


def free_requests(site):
    for name, send in {
        "syntax errors": lambda eve: eve.postgres("SELEC"),
        "refused statements": lambda eve: eve.postgres("TABLE pg_roles"),
        "chained transactions": lambda eve: eve.postgres("BEGIN; COMMIT AND CHAIN"),
        "statements that never run": lambda eve: exchange(eve, bind("TABLE notes")),
        "logins": lambda eve: eve.request("POST", "/v1/session", {"token": eve.token}),
    }.items():
        eve, _ = limit(site, "requests_per_second = 1000")
        for _ in range(10):
            send(eve)
        [[counted]] = eve.http("SELECT requests FROM ndb_budget_use")
        site.check(counted >= 10, f"10 {name} and a query count as {counted} requests")


def idle_connections(site):
    limit(site, "sessions = 2")
    pid, users = site.server.process.pid, [site.user(f"idle{at // 70}") for at in range(280)]
    before = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (400, before[1]))
    users += [site.user(f"late{at // 5}") for at in range(15)]
    for user in users:
        with contextlib.suppress(OSError):
            user.request("GET", "/v1/session")
    site.same(site.user("ada").http("SELECT 1"), [[1]], "a request beside the idle connections of seven subjects")
    resource.prlimit(pid, resource.RLIMIT_NOFILE, before)
    for user in users:
        user.web.close()


def idle_connections_of_a_payer(site):
    """The payer's budget says how many idle connections of a subject are safe from eviction."""
    site.sql("CREATE ROLE $role_payer; ALTER ROLE $role_payer BUDGET (sessions = 2)")
    site.sql("ALTER ROLE $role BUDGET DEFAULT; ALTER ROLE $role BUDGET (payer = '$role_payer')")
    pid, users = site.server.process.pid, [site.user("paid") for _ in range(5)]
    before = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (400, before[1]))
    for user in users:
        user.request("GET", "/v1/session")
    silent = [socket.create_connection(site.server.address("http")) for _ in range(200)]
    # Connections are accepted in their order.
    site.user("ada").request("GET", "/healthz")
    kept = 0
    for user in users:
        with contextlib.suppress(OSError):
            user.request("GET", "/healthz")
            kept += 1
    site.same(kept, 2, "the idle connections that outlast an eviction")
    resource.prlimit(pid, resource.RLIMIT_NOFILE, before)
    for link in silent + users:
        link.close()
    site.sql("ALTER ROLE $role BUDGET DEFAULT; DROP ROLE $role_payer")


def shadowed_table(site):
    site.sql("CREATE TABLE seats (who text); CREATE VIEW seat AS SELECT who FROM seats WHERE who = auth.uid()")
    site.sql("CREATE TEMP TABLE seats (who text)")
    [[text]] = site.sql("SELECT pg_get_viewdef('seat')")
    site.check("public.seats" in text and "auth.uid()" in text, f"a definition names its table: {text}")


ATTACKS = [
    idle_connections,
    shadowed_table,
    planted_plan,
    planted_cursor,
    aggregate,
    left_cursor,
    error_context,
    paused_queries,
    unread_result,
    kept_memory,
    free_requests,
]


def run(site, _):
    # It creates a role, so it is not among the attacks that `hostile` runs against a full catalog.
    idle_connections_of_a_payer(site)
    for attack in ATTACKS:
        limit(site, "requests_per_second = 'unlimited'")
        attack(site)
