"""A push whose token ends while it runs fails as a whole, and succeeds with the next token."""

from concurrent.futures import ThreadPoolExecutor

import psycopg

from .site import EXPIRED, until


def run(site, _):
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
