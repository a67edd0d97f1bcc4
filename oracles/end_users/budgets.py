"""Each limit of a budget stops the subject that reaches it, and no other."""

import contextlib
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg

from events.embeddings import Endpoint

from .site import DENIED, EXCEEDED, until

ENDLESS = "SELECT count(*) FROM generate_series(1, 1000000) a, generate_series(1, 1000000) b WHERE a + b = 0"
LARGE = "SELECT length(string_agg(repeat('x', 10000), '')) FROM generate_series(1, 5000)"
SPILLING = "SELECT repeat(md5(g::text), 8) FROM generate_series(1, 400000) g ORDER BY 1 OFFSET 399999"
MANY = "SELECT generate_series(1, 100000)"
EMBEDDING = "SELECT count(embed('m', random()::text)) FROM generate_series(1, 40)"


def limit(site, limits, kind=""):
    """Replaces the budget. Returns two new subjects."""
    site.set_budget(limits, kind)
    return [site.user(f"{name}{len(site.results)}") for name in ("eve", "ada")]


def create_model(site):
    site.sql(Endpoint().model("m"))
    site.same(site.user("eve").http(EMBEDDING), DENIED, "a model without USAGE")
    site.sql("GRANT USAGE ON MODEL m TO $role")


def is_refused(site, user, answer, name):
    site.check(answer == EXCEEDED and name in user.heard, f"{name}: {answer!r:.80} {user.heard}")


def cpu_seconds(site, name):
    """The CPU time of the server's threads that have this name."""
    ticks = 0
    for path in Path(f"/proc/{site.server.process.pid}/task").glob("*/stat"):
        with contextlib.suppress(OSError):
            ticks += sum(map(int, path.read_text().partition(f"({name})")[2].split()[11:13]))
    return ticks / os.sysconf("SC_CLK_TCK")


def run(site, _):
    create_model(site)
    pool = ThreadPoolExecutor(8)
    for limits, sql in [
        ("statement_timeout = '100ms'", ENDLESS),
        ("memory = '8MB'", LARGE),
        ("temporary_bytes = '100kB', memory = '24MB'", SPILLING),
        ("model_calls_per_minute = 5", EMBEDDING),
        ("rows_returned = 10", MANY),
    ]:
        eve, ada = limit(site, limits)
        eve.postgres("SET statement_timeout = 0")
        is_refused(site, eve, eve.postgres(sql), limits.split()[0])
    # Each has keys of its own, so that they cannot deadlock.
    sql = "INSERT INTO notes (id) SELECT {} * 100 + generate_series(1, 11) RETURNING id"
    tries = [pool.submit(eve.copy().ways[at], sql.format(at)) for at in range(4)] + [pool.submit(eve.live, MANY)]
    site.same([own.result() for own in tries], [EXCEEDED] * 5, "too many rows over each way")
    site.same(site.sql("TABLE notes"), [], "a refused write has no effect")

    eve, ada = limit(site, "statement_timeout = '100ms'")
    reply = eve.request("POST", "/v1/query", {"sql": "SELECT nap(60)", "timeout_ms": 600_000})
    site.same([reply.get("status"), eve.response.headers["Retry-After"]], [429, "1"], "timeout_ms and a definer")
    site.sql("CREATE ROLE free; GRANT free TO $role; ALTER ROLE $role LOGIN CREATEROLE")
    eve.connection = psycopg.connect(site.server.url(site.database, site.role), autocommit=True)
    site.same(eve.postgres(f"ALTER ROLE {site.role} BUDGET DEFAULT"), DENIED, "lifting one's own budget")
    site.same(eve.postgres("SET ROLE free; SELECT pg_sleep(60)"), EXCEEDED, "an ordinary login after SET ROLE")
    site.sql("ALTER ROLE $role BUDGET (statement_timeout = DEFAULT, rows_returned = 1)")
    site.sql("CREATE TABLE explained (n int); GRANT ALL ON explained TO $role")
    eve.connection = psycopg.connect(site.server.url(site.database, site.role), autocommit=True)
    answer = eve.postgres("EXPLAIN ANALYZE INSERT INTO explained VALUES (1)")
    site.same([answer, site.sql("TABLE explained")], [EXCEEDED, []], "a refused EXPLAIN ANALYZE has no effect")

    eve, ada = limit(site, "statement_timeout = '1s', cpu_per_second = '50ms'")
    before = cpu_seconds(site, "query")
    site.same(list(pool.map(lambda _: eve.copy().http(ENDLESS), range(2))), [EXCEEDED] * 2, "throttled queries")
    site.check((used := cpu_seconds(site, "query") - before) < 0.4, f"throttled queries have used {used} s")

    eve, ada = limit(site, "transaction_timeout = '100ms'")
    eve.postgres("BEGIN; INSERT INTO notes VALUES (1)")
    site.same(site.sql("INSERT INTO notes VALUES (1, 'x') RETURNING id"), [[1]], "the lock of an idle transaction ends")

    eve, ada = limit(site, "sessions = 1")
    site.same([way("TABLE notes") for way in (eve.postgres, eve.http, ada.http)], [[], EXCEEDED, []], "sessions")
    eve, ada = limit(site, "requests_per_second = 1")
    tries = [pool.submit(until, lambda at=at: eve.copy().ways[at]("SELECT 1") == EXCEEDED) for at in range(4)]
    site.check(all(own.result() for own in tries) and ada.http("SELECT 1") == [[1]], "requests")
    for kind, wanted in [("", []), ("TOTAL", EXCEEDED)]:
        eve, ada = limit(site, "concurrent_statements = 1", kind)
        running = pool.submit(eve.postgres, "SELECT nap(60)")
        until(lambda: site.sql("SELECT 1 FROM ndb_budget_use WHERE concurrent_statements = 1 AND role_name = '$role'"))
        answers = pool.map(lambda user: user.http("TABLE notes"), [eve, ada])
        site.same(list(answers), [EXCEEDED, wanted], f"{kind} concurrent statements")
        eve.connection.cancel()
        site.same(running.result(), "57014", "a cancelled statement")
    # This comes last, because their reruns count as statements.
    eve, ada = limit(site, "live_queries = 1")
    site.same(
        [user.live("TABLE notes") for user in (eve, eve, eve.copy(), ada)], [[], [], EXCEEDED, []], "live queries"
    )
