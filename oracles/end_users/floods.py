"""One subject floods the server against each limit of its budget. The p99 of another subject may at most double.

This measures time, so it needs a release build and a machine on which nothing else runs.
"""

import multiprocessing
import os
import threading
import time
from collections import defaultdict

from .budgets import EMBEDDING, ENDLESS, LARGE, MANY, SPILLING, create_model, limit
from .site import EXCEEDED

BUDGET = """statement_timeout = '500ms', transaction_timeout = '1s', memory = '24MB', temporary_bytes = '1MB',
    concurrent_statements = 2, sessions = 20, live_queries = 10, requests_per_second = 200, rows_returned = 1000,
    model_calls_per_minute = 10, system_bytes_per_day = '64kB', replicas = 5, written_bytes_per_day = '1MB',
    transaction_bytes = '512kB'"""
CLIENTS, ROUNDS = 16, 3
TABLES = """
CREATE TABLE words AS SELECT g AS id, md5(g::text) AS word FROM generate_series(1, 300000) g;
GRANT SELECT ON words TO $role; GRANT RESTRICTED ACCESS ON words;
CREATE INDEX ON notes USING fulltext (body);
INSERT INTO notes SELECT g, 'ada', md5(g::text) FROM generate_series(1, 50) g
"""
FLOODS = {
    "statement_timeout": lambda user: user.http(ENDLESS),
    "memory": lambda user: user.http(LARGE),
    "temporary_bytes": lambda user: user.http(SPILLING),
    "rows_returned": lambda user: user.http(MANY),
    "concurrent_statements": lambda user: user.http("SELECT nap(0.4)"),
    "requests_per_second": lambda user: user.http("TABLE notes"),
    "model_calls_per_minute": lambda user: user.http(EMBEDDING),
    "live_queries": lambda user: user.live("SELECT count(*), now() FROM notes", time.time_ns()),
    "sessions": lambda user: user.request("POST", "/v1/transactions").get("code"),
    "system_bytes_per_day": lambda user: user.http(
        "DELETE FROM notes RETURNING *", Idempotency_Key=str(time.time_ns())
    ),
    "written_bytes_per_day": lambda user: user.http(
        "INSERT INTO notes (id, body) VALUES (-1 - (random() * 2e9)::int, repeat(md5('a'), 1000))"
    ),
    "transaction_bytes": lambda user: user.http(
        "INSERT INTO notes (id, body) SELECT -g, repeat(md5(g::text), 1000) FROM generate_series(1, 40) g"
    ),
    "cpu_per_second": lambda user: user.http("SELECT count(*) FROM words WHERE md5(word) LIKE '%abc%'"),
    "commit_time_per_second": lambda user: user.http(
        """INSERT INTO notes (id, body)
        SELECT -1 - (random() * 2e9)::int, string_agg(left(md5(random()::text), 8), ' ') FROM generate_series(1, 6000)"""
    ),
    "replicas": lambda user: user.push(f"r{time.time_ns()}", 1, "delete", 0),
    # These load the data plane and the planner, and reach only the limit on concurrent statements.
    "scans": lambda user: user.http("SELECT count(*) FROM words WHERE md5(word) LIKE '%abc%'"),
    "plans": lambda user: user.postgres(" UNION ".join(f"SELECT id + {time.time_ns()} FROM notes" for _ in range(30))),
}
# These floods would reach another limit first.
OWN_BUDGETS = {
    # The other subject has the same limit, and must stay below it.
    "cpu_per_second": "concurrent_statements = 16, cpu_per_second = '500ms'",
    "commit_time_per_second": "written_bytes_per_day = '1GB'",
}
# What the other subject runs. The second needs the general executor.
PROBES = {
    "by key": "SELECT body FROM notes WHERE id = 1",
    "window": "SELECT id, rank() OVER (ORDER BY body) FROM notes ORDER BY 2 LIMIT 5",
}


def flood(user, attack, is_on, refusals):
    """Runs in a process of its own, at the lowest priority: a real attacker does not use the server's processors."""
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))

    def repeat(own):
        while True:
            try:
                is_refused = attack(own) == EXCEEDED
                refusals.value += is_refused
            except Exception:
                own = user.copy()

    for _ in range(CLIENTS):
        threading.Thread(target=repeat, args=[user.copy()]).start()
    is_on.set()
    threading.Event().wait()


def probe(site, user, seconds, times):
    """Adds the latencies of each probe to `times`."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for name, sql in PROBES.items():
            started = time.monotonic()
            if isinstance(answer := user.http(sql), str):
                site.check(False, f"the other subject has got {answer}")
            times[name].append(time.monotonic() - started)
            time.sleep(0.005)


def run(site, options):
    if not options.flood_seconds:
        return
    create_model(site)
    site.sql(TABLES)
    processes, seconds, ada = multiprocessing.get_context("fork"), options.flood_seconds / ROUNDS, site.user("ada")
    for name in options.floods:
        limit(site, BUDGET)
        if name in OWN_BUDGETS:
            site.sql(f"ALTER ROLE $role BUDGET ({OWN_BUDGETS[name]})")
        refusals, calm, flooded = processes.RawValue("i"), defaultdict(list), defaultdict(list)
        # In turns, so that other load on the machine counts for both.
        for _ in range(ROUNDS):
            probe(site, ada, seconds, calm)
            is_on = processes.Event()
            process = processes.Process(
                target=flood, args=[site.user(name), FLOODS[name], is_on, refusals], daemon=True
            )
            process.start()
            is_on.wait()
            probe(site, ada, seconds, flooded)
            process.kill()
            time.sleep(0.6)
        for kind in PROBES:
            before, during = (1000 * sorted(own[kind])[len(own[kind]) * 99 // 100] for own in (calm, flooded))
            print(f"{name}, {kind}: p99 {before:.1f} ms alone, {during:.1f} ms in the flood; {refusals.value} refusals")
            site.check(refusals.value and during <= 2 * before, f"{name}, {kind}")
