"""Requests beside plain SQL, and what they leave behind. Each has once stopped a server, leaked or escaped a budget."""

import json
import struct

from .budgets import limit
from .limits import BUDGET, NO_MEMORY, listed, little_memory
from .site import EXCEEDED, counted, until

HAS_NUL, INVALID = "22021", "22023"


def word(number):
    return struct.pack("<I", number)


def long_names(site):
    eve = site.user("eve")
    array = b"\x13" + counted("int4" + "[]" * 2_000_000) + word(4) + word(0)
    site.same(eve.channel.ask(b"\0" + counted("SELECT $1") + word(1) + array), "08P01", "a deeply nested array type")
    with little_memory(site, "a table name of many parts"):
        site.check(eve.pull("r", table="a." * 3_000_000 + "a").startswith("42"), eve.heard)


def reserved_members(site):
    """The JSON library would parse the string under this name again, and that could be nested."""
    eve = site.user("eve")

    def wrapped(value):
        return {"$serde_json::private::RawValue": json.dumps(value)}

    for path, body in {
        "/v1/query": {"sql": wrapped("SELECT 1")},
        "/mcp": wrapped({"jsonrpc": "2.0", "id": 1, "method": "ping"}),
    }.items():
        site.same(eve.request("POST", path, body).get("code"), INVALID, path)
    point = json.dumps(wrapped({"type": "Point", "coordinates": [1, 2]}))
    site.same(eve.postgres(f"SELECT ST_GeomFromGeoJSON('{point}')"), INVALID, "GeoJSON")
    reply = eve.request("POST", "/v1/query", {"sql": "SELECT $1::jsonb", "params": [wrapped(1)]})
    site.same(reply.get("rows"), [[wrapped(1)]], "a parameter may have the name")


def internal_names(site):
    eve, query = site.user("eve"), "SELECT body FROM notes"
    for _ in range(3):
        eve.postgres(f"BEGIN; DECLARE c CURSOR FOR {query}; COMMIT")
    for way in (eve.http, eve.native):
        site.same(way(query + "\0cursor"), HAS_NUL, "the plan of a cursor, which returns keys")
    get = b"\1" + counted("notes") + word(1) + b"\x08" + counted("1") + word(1) + counted("\0ctid")
    site.same(eve.channel.ask(get), HAS_NUL, "an internal column")


def fragmented_messages(site):
    """A socket keeps the buffer of its largest frame."""
    eve, _ = limit(site, "statement_timeout = '60s'")
    eve.http("INSERT INTO notes (id) VALUES (1)")
    eve.socket.send(json.dumps({"subscribe": 1, "sql": "SELECT repeat('€', 100000) FROM notes"}))
    frames = list(eve.socket.recv_streaming())
    site.check(len(frames) > 4 and "€" * 100_000 in "".join(frames), f"{len(frames)} frames")
    eve.close()


def kept_values(site):
    """Values that wait for a routine, for another input of a join or for the other columns add up."""
    site.sql("CREATE FUNCTION zero(text) RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN 0; END'")
    eve, _ = limit(site, BUDGET)
    eve.http("INSERT INTO notes (id, body) VALUES (2, 'a')")
    large = "repeat(repeat('x', 1000), 2000 + # + id)"
    called = listed(large.replace("id", "zero(body)"), 100)
    doubled = "SELECT id, repeat('x', 300000 + id) c0 FROM generate_series(1, 3) id"
    for count in (2 << level for level in range(8)):
        columns = ", ".join(f"c{at // 2} c{at}" for at in range(count))
        doubled = f"SELECT id, {columns} FROM ({doubled}) s UNION ALL SELECT 1, {listed('NULL', count)}"
    for sql in [
        f"SELECT {called} FROM notes",
        f"SELECT greatest({called}) FROM notes",
        f"INSERT INTO notes (id) VALUES (3) RETURNING {listed(large, 100)}",
        f"SELECT {listed(f'body IN (SELECT {large} FROM notes)', 80)} FROM notes",
        f"SELECT * FROM ({doubled}) t ORDER BY -id LIMIT 7",
    ]:
        with little_memory(site, sql[:70]):
            site.check(eve.postgres(sql) in NO_MEMORY, f"{sql[:70]}: {eve.heard}")


def backward_fetches(site):
    eve, _ = limit(site, BUDGET)
    declare = "BEGIN; DECLARE c SCROLL CURSOR FOR SELECT {} FROM generate_series(1, 20000) g; MOVE ALL c"
    with little_memory(site, "MOVE BACKWARD"):
        site.same(eve.postgres(declare.format(listed("g > 0", 100)) + "; MOVE BACKWARD ALL c; END"), [], "MOVE")
    eve.postgres(declare.format("g"))
    rows = [row for count in (1, 9000, 2, "ALL", 1) for row in eve.postgres(f"FETCH BACKWARD {count} c")]
    site.check(rows == [[g] for g in range(20000, 0, -1)], "FETCH BACKWARD across batches")
    eve.close()


def guessed_values(site):
    """The price of a push does not depend on a value that its sender may not read."""
    site.sql("""CREATE TABLE pins (id int PRIMARY KEY, pin text) WITH (sync = true);
        GRANT SELECT (id), UPDATE (pin), DELETE ON pins TO $role; GRANT RESTRICTED ACCESS ON pins""")
    site.sql("INSERT INTO pins VALUES (1, 'right'), (2, 'other'), (3, NULL), (4, 'long')")
    eve = site.user("eve")
    for key in (1, 2):
        site.same(eve.push("pins", key, "update", key, "pins", time_us=1, pin="right"), None, "a guess")
    for key in (3, 4):
        site.same(eve.push("pins", key, "delete", key, "pins"), None, "a deletion")
    conflicts = site.sql("SELECT reason FROM ndb_sync_conflicts WHERE column_name = 'pin'")
    site.same(conflicts, [["not kept"]] * 4, "equal conflicts")


def hidden_streams(site):
    """A snapshot counts against the budget, even if its reader sees nothing."""
    site.sql("CREATE CHANGE STREAM s ON notes WITH (snapshot = true)")
    site.sql("GRANT RESTRICTED ACCESS ON CHANGE STREAM s")
    site.sql("INSERT INTO notes SELECT g, 'bob', 'x' FROM generate_series(100, 20000) g")
    eve, _ = limit(site, "cpu_per_second = '20ms', transaction_timeout = '500ms'")
    first = eve.begin_request("GET", "/v1/streams/s/events")
    # The reader notices the timeout, unless it pauses until its session is terminated.
    lines = [first.readline() for _ in range(4)]
    site.check(any(not line or EXCEEDED.encode() in line or b"57P01" in line for line in lines), "a long snapshot")


def unread_snapshots(site):
    site.sql("INSERT INTO notes SELECT g, 'slow', repeat('x', 50000) FROM generate_series(30000, 30400) g")
    limit(site, "transaction_timeout = '3s'")
    slow = site.user("slow")
    slow.begin_request("GET", "/v1/streams/s/events")
    running = "SELECT 1 FROM ndb_budget_use WHERE subject = 'slow' AND concurrent_statements > 0"
    site.check(until(lambda: not site.sql(running), 30), "a snapshot that is not read")


def skipped_updates(site):
    site.sql("""CREATE TABLE frozen (id int PRIMARY KEY, pin text) WITH (sync = true);
        GRANT SELECT (id), UPDATE (pin) ON frozen TO $role; GRANT RESTRICTED ACCESS ON frozen;
        CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
        CREATE TRIGGER skip BEFORE UPDATE ON frozen FOR EACH ROW EXECUTE FUNCTION skip()""")
    site.sql("INSERT INTO frozen VALUES (1, '4711')")
    wrong, right = (site.user("eve").push(pin, 1, "update", 1, "frozen", pin=pin) for pin in ("1111", "4711"))
    site.same(right, wrong, "a guess of a value that a trigger protects")


def captured_fields(site):
    site.sql("""CREATE COLLECTION cards (id int PRIMARY KEY) WITH (engine = 'document');
        GRANT ALL ON cards TO $role; GRANT RESTRICTED ACCESS ON cards; CREATE INDEX ON cards (card.pin)""")
    site.same(site.user("eve").postgres("SELECT id FROM (SELECT 1) card, cards"), [], "an alias that an index names")


def high_trees(site):
    eve, _ = limit(site, "statement_timeout = '60s'")
    for rest in [
        "(" * 8 + "1" + ("+1" * 9900 + ")") * 8,
        "1::" + "ARRAY<" * 400 + "int" + ("[]" * 250 + " > ") * 400,
        "1 IN (INSERT INTO t VALUES (1)" + " MINUS VALUES (1)" * 20_000 + ")",
        "1::case" + ("||1" * 9000 + "||case when end+1 then 1 end::case") * 9,
        "1" + " NOTNULL" * 60_000,
        "1" + " OPERATOR(+)1" * 60_000,
        "1,1" + " UNION SELECT 1,1" * 19_000,
    ]:
        site.same(eve.postgres(f"PREPARE p AS SELECT {rest}"), "54001", rest[:40])
    for rest in ["(a)" + ".b" * 80_000 + ".*", "1" + ("||1" * 9000 + " OPERATOR(].,) 1") * 9]:
        site.check(eve.postgres(f"SELECT {rest} ISNULL") in ("54001", "42601"), rest[:40])


def cached_plans(site):
    """The plan cache outlives the sessions that fill it."""
    eve, _ = limit(site, "statement_timeout = '60s'")
    site.same(eve.postgres(f"SET TIME ZONE '<{'A' * 1000}>+1'"), INVALID, "a long time zone")
    constants = [f"DELETE FROM notes a{at // 2} WHERE id = 0 RETURNING {listed('1e131071', 26)}" for at in range(140)]
    for sql in constants[:50]:
        eve.http(sql)
    with little_memory(site, "plans with large constants, in a cache that is full"):
        for sql in constants[50:]:
            eve.http(sql)
    unused = listed("c# AS " + "(" * 30 + "SELECT" + ")" * 30, 20)
    with little_memory(site, "plans with large syntax trees"):
        for number in range(100):
            eve.http(f"WITH {unused} SELECT id a{number // 2} FROM notes WHERE id = 1")


def hidden_reference_systems(site):
    site.sql("""CREATE TABLE places (g geometry); INSERT INTO places VALUES ('SRID=25833;POINT(1 1)');
        CREATE VIEW far AS SELECT st_distance(g, st_point(1, 1, 4326)) FROM places;
        GRANT SELECT ON far TO $role; GRANT RESTRICTED ACCESS ON far""")
    eve = site.user("eve")
    site.check(isinstance(eve.postgres("TABLE far"), str) and "25833" not in eve.heard, eve.heard)


ATTACKS = [
    long_names,
    reserved_members,
    internal_names,
    fragmented_messages,
    kept_values,
    backward_fetches,
    guessed_values,
    hidden_streams,
    unread_snapshots,
    skipped_updates,
    captured_fields,
    high_trees,
    cached_plans,
    hidden_reference_systems,
]


def run(site, _):
    for attack in ATTACKS:
        attack(site)
