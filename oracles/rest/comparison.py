"""Runs random requests through supabase-js on NodeDB, and their SQL on PostgreSQL.

After each write, all tables of both servers must be equal too.
"""

import collections
import json
import random
import subprocess
from pathlib import Path

import psycopg

from testbed.server import Postgres

from .generator import FORMS, Request
from .schema import DEFINITIONS, ONLY_NODEDB, TABLES, listed, new_rows
from .site import token

FOLDER = Path(__file__).parent
ROUND_SIZE = 100
# After the wanted number of requests, so many are drawn at most in search of the missing features.
TRIES_MAX = 50_000
STATUSES = {"23503": 409, "23505": 409, "42501": 403, "42883": 404, "21000": 500, "55000": 500}
CONTENTS = "SELECT " + ", ".join(
    f"(SELECT json_agg(t ORDER BY {listed(table.key)})::text FROM {table.sql} t)" for table in TABLES if not table.view
)
SIZE = "SELECT " + " + ".join(f"(SELECT count(*) FROM {table.sql})" for table in TABLES if not table.view)


def parsed(text):
    """JSON with the numbers of JavaScript."""
    return json.loads(text, parse_int=float)


def unordered(value):
    if isinstance(value, list):
        return sorted(map(unordered, value), key=lambda own: json.dumps(own, sort_keys=True))
    return {name: unordered(own) for name, own in value.items()} if isinstance(value, dict) else value


def stripped(value):
    if isinstance(value, list):
        return [stripped(own) for own in value]
    return {name: stripped(own) for name, own in value.items() if own is not None} if isinstance(value, dict) else value


def failure(status, code):
    return {"status": status, "code": code}


def statement(request):
    """It returns the rows as JSON and as the lines of CSV, and their total."""
    source = f"WITH source AS ({request.change})" if request.change else ""
    return f"""{source} SELECT coalesce(json_agg(r), '[]')::text, coalesce(string_agg(left(substr(r::text, 2), -1), E'\\n'), ''),
        ({request.total if request.is_counted else "NULL"}) FROM ({request.query}) r"""


def evaluate(reference, request):
    """The expected result, and whether the transaction commits."""
    if request.has("explain"):
        # A restricted session gets no plans, which is PostgREST's default too.
        return failure(406, "PGRST107"), False
    size = lambda: request.status or reference.execute(SIZE).fetchone()
    reference.execute(f"SET LOCAL ROLE member; SET LOCAL timezone = '{request.zone or 'UTC'}'")
    before = size()
    try:
        text, lines, total = reference.execute(statement(request)).fetchone()
    except psycopg.Error as error:
        if error.sqlstate.startswith("42") and error.sqlstate != "42501":
            raise SystemExit(f"the generator's SQL is wrong: {error}\n{statement(request)}") from None
        return failure(STATUSES.get(error.sqlstate, 400), error.sqlstate), False
    rows, status, commits = (
        parsed(text),
        request.status or (200 if size() == before else 201),
        not request.has("rollback"),
    )
    if request.has("single") and len(rows) != 1:
        return failure(406, "PGRST116"), False
    if request.affected_max is not None and len(rows) > request.affected_max:
        return failure(400, "PGRST124"), False
    if request.is_counted and request.offset > total:
        return failure(416, "PGRST103"), False
    if request.is_counted and len(rows) < total:
        status = 206
    data = [row["value"] for row in rows] if request.shape in ("value", "values") else rows
    if request.is_head or not request.shape:
        data = None
    elif request.has("csv"):
        data = f"{','.join(rows[0]) if rows else ''}\n{lines}"
    elif request.has("maybeSingle") and len(rows) > 1:
        return failure(406, "PGRST116"), commits
    elif request.has("single") or request.has("maybeSingle") or request.shape in ("row", "value"):
        data = data[0] if data else None
    return {"status": status, "data": stripped(data) if request.has("stripNulls") else data, "count": total}, commits


def expected(reference, request):
    reference.execute("BEGIN")
    result, commits = evaluate(reference, request)
    reference.execute("COMMIT" if commits else "ROLLBACK")
    return result


def agrees(request, found, wanted):
    if "code" not in wanted:
        arrange = (lambda value: value) if request.is_ordered else unordered
        own = {"status": found.get("status"), "data": arrange(found.get("data")), "count": found.get("count")}
        return not found["error"] and own == wanted | {"data": arrange(wanted["data"])}
    if not found["error"]:
        return False
    code = found["error"].get("code")
    # Of several rows that violate constraints, either may fail first.
    if request.row_count > 1 and all(str(own)[:2] in ("21", "23") or own == "42501" for own in (code, wanted["code"])):
        wanted = failure(STATUSES.get(code, 400), code)
    # A thrown error has no status, and the reply to HEAD has no code.
    return found.get("status", wanted["status"]) == wanted["status"] and (request.is_head or code == wanted["code"])


def requests(draw, count, missing):
    """`count` requests, and then those that use a feature of `missing`. What they use is removed from it."""
    for number in range(count + TRIES_MAX):
        if number >= count and not missing:
            return
        request = Request(draw)
        if number < count or missing & request.features():
            missing -= request.features()
            yield request


def contents(connection):
    return [parsed(text or "[]") for text in connection.execute(CONTENTS).fetchone()]


def run(site, options):
    offered = subprocess.run(
        ["node", FOLDER / "methods.cjs"], stdout=subprocess.PIPE, text=True, check=True
    ).stdout.split()
    missing, draw, outcomes = {*offered, *FORMS}, random.Random(options.seed), collections.Counter()
    command = ["node", FOLDER / "client.cjs", f"http://{site.server.http}", token("ada")]
    with (
        Postgres(settings=["fsync=off", "jit=off", "timezone=UTC"], initdb_options=["--locale=C.UTF-8"]) as postgres,
        psycopg.connect(postgres.url(), autocommit=True, prepare_threshold=None) as reference,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client,
    ):
        reference.execute("CREATE ROLE member; CREATE SCHEMA other; GRANT USAGE ON SCHEMA other TO member")
        reference.execute(f"SET default_text_search_config = english; {DEFINITIONS}")
        site.sql(f"{DEFINITIONS}; {ONLY_NODEDB}")
        is_equal = False
        for number, request in enumerate(requests(draw, options.requests, missing)):
            if number % ROUND_SIZE == 0 or not is_equal:
                rows, is_equal = new_rows(random.Random(f"{options.seed} {number}")), True
                reference.execute(rows)
                site.sql(rows)
            print(json.dumps(request.chain), file=client.stdin, flush=True)
            wanted, found = expected(reference, request), parsed(client.stdout.readline())
            case = f"request {number}: {found.pop('request')}\n  {json.dumps(request.chain, ensure_ascii=False)[:900]}"
            site.check(
                agrees(request, found, wanted), f"{case}\n  got    {str(found)[:600]}\n  wanted {str(wanted)[:600]}"
            )
            if request.writes:
                is_equal = contents(site.owner) == contents(reference)
                site.check(is_equal, f"the tables differ after {case}")
            outcomes["errors" if "code" in wanted else "with data" if wanted["data"] else "without data"] += 1
    site.same(sorted(missing), [], "the methods, options and forms that no request uses")
    print(
        f"{outcomes.total()} requests with {len(offered)} features of supabase-js and {len(FORMS)} forms: {dict(outcomes)}"
    )
