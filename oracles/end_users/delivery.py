"""Results and reads that outlive their statement: they stay within the budget, and never hide a commit."""

import contextlib
import itertools
import os
import select
import struct

import psycopg

from .budgets import limit
from .limits import BUDGET, NO_MEMORY, TOO_LARGE, listed, little_memory, little_time
from .requests import word
from .site import EXCEEDED, counted

COMMITTED, UNTRANSLATABLE = "40003", "22P05"


def exchange(connection, *messages):
    """Sends messages of PostgreSQL's protocol, and returns all bytes until the server is ready again."""
    descriptor, reply = connection.fileno(), bytearray()
    os.set_blocking(descriptor, True)
    os.write(descriptor, b"".join(own[:1] + struct.pack(">I", len(own) + 3) + own[1:] for own in messages))
    while reply[-6:-1] != b"Z\0\0\0\5" and (more := os.read(descriptor, 1 << 20)):
        reply += more
    os.set_blocking(descriptor, False)
    return reply


def undelivered_rows(site):
    eve, _ = limit(site, BUDGET)
    for way in (eve.http, eve.postgres, eve.native):
        site.same(way("INSERT INTO notes (id) VALUES (1) RETURNING repeat('x', 7000000)"), EXCEEDED, "a large row")
        site.same(site.sql("DELETE FROM notes RETURNING id"), [], "a refused write")
    eve.postgres("SET client_encoding = 'LATIN1'")
    site.same(eve.postgres("INSERT INTO notes (id) VALUES (1) RETURNING chr(8364)"), COMMITTED, "an unsent row")
    site.same(site.sql("DELETE FROM notes RETURNING id"), [[1]], "its write")
    write = "INSERT INTO notes (id, owner) VALUES (1, 'a') RETURNING chr(8364)"
    site.sql(f"CREATE FUNCTION add_note() RETURNS text LANGUAGE sql AS $${write}$$")
    owner = psycopg.connect(
        site.server.url(site.database), autocommit=True, sslmode="disable", client_encoding="LATIN1"
    )
    owner.execute(f"PREPARE p AS {write}")
    for sql in ["EXECUTE p", "SELECT add_note()", f"COPY ({write}) TO STDOUT"]:
        site.check(COMMITTED.encode() in exchange(owner, f"Q{sql}\0".encode()), sql)
        site.same(site.sql("DELETE FROM notes RETURNING id"), [[1]], sql)
    owner.close()


def commit_paths(site):
    """Each path of a write says that it has committed, and no other statement does. LATIN1 has no euro sign."""
    site.sql("""CREATE TABLE plain (id int PRIMARY KEY, body text);
        CREATE TABLE indexed (id int PRIMARY KEY, body text UNIQUE);
        CREATE FUNCTION euro() RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN chr(8364); END';
        CREATE PROCEDURE reads(OUT t text) LANGUAGE plpgsql AS 'BEGIN t := chr(8364); END';
        CREATE PROCEDURE writes(OUT t text) LANGUAGE plpgsql
            AS $$BEGIN INSERT INTO plain VALUES (3, 'a'); COMMIT; t := chr(8364); END$$""")
    owner = psycopg.connect(
        site.server.url(site.database), autocommit=True, sslmode="disable", client_encoding="LATIN1"
    )
    for path, sql, code in [
        ("one core", "INSERT INTO plain VALUES (1, chr(8364)) RETURNING body", COMMITTED),
        ("two phases", "INSERT INTO plain VALUES (2, 'a') RETURNING body || chr(8364)", COMMITTED),
        ("its own transaction", "INSERT INTO indexed VALUES (1, chr(8364)) RETURNING body", COMMITTED),
        ("a procedure", "CALL writes(NULL)", COMMITTED),
        ("a notification", "SELECT chr(8364), pg_notify('channel', '')", COMMITTED),
        ("a read after a commit", "SELECT body FROM plain WHERE id = 1", UNTRANSLATABLE),
        ("only row locks", "SELECT euro() FROM plain FOR UPDATE", UNTRANSLATABLE),
        ("a procedure without writes", "CALL reads(NULL)", UNTRANSLATABLE),
        ("an open transaction", "BEGIN; INSERT INTO plain VALUES (4, chr(8364)) RETURNING body", UNTRANSLATABLE),
    ]:
        reply = exchange(owner, f"Q{sql}\0".encode())
        site.check(f"C{code}\0".encode() in reply, f"{path}: {bytes(reply)}")
    owner.close()
    site.same(
        site.sql("SELECT id FROM plain UNION ALL SELECT -id FROM indexed ORDER BY 1"), [[-1], [1], [2], [3]], "rows"
    )


def slow_fetches(site):
    eve, _ = limit(site, "cpu_per_second = '200ms', statement_timeout = '60s'")
    rows = f"SELECT {listed('b', 300)} FROM (SELECT g > 0 b FROM generate_series(1, 50000) g) x"
    site.same(eve.postgres(f"DECLARE c CURSOR WITH HOLD FOR {rows}; SET statement_timeout = 300"), [], "a cursor")
    site.check(eve.postgres("FETCH ALL c") == "57014", "computed rows have a timeout")


def suspended_fetches(site):
    eve, _ = limit(site, BUDGET)
    heard = exchange(eve.connection, b"QBEGIN\0")
    for portal in (b"p%d\0" % number for number in range(12)):
        heard += exchange(
            eve.connection, b"QDECLARE c CURSOR FOR SELECT repeat('x', 10000) || g FROM generate_series(1, 100) g\0"
        )
        heard += exchange(
            eve.connection, b"P\0FETCH ALL c\0\0\0", b"B" + portal + bytes(7), b"E" + portal + b"\0\0\0\1", b"S"
        )
        heard += exchange(eve.connection, b"QCLOSE c\0")
    site.check(any(code.encode() in heard for code in NO_MEMORY), "the rows of closed cursors")
    eve.close()


def read_sets(site):
    eve, _ = limit(site, "statement_timeout = '60s', transaction_timeout = '600s'")
    eve.postgres("BEGIN ISOLATION LEVEL SERIALIZABLE")
    for number in range(10):
        eve.postgres(f"SELECT id FROM notes WHERE id + 0 = ANY (array_fill({number}, ARRAY[10000]))")
    [[held]] = eve.postgres("SELECT memory FROM ndb_budget_use WHERE NOT is_total")
    site.check(held > 3_000_000, f"the lists of a read set count as {held} bytes")
    eve.close()


def large_arguments(site):
    site.sql("CREATE FUNCTION one(a text) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'")
    eve, _ = limit(site, BUDGET)
    eve.http("INSERT INTO notes (id, body) VALUES (1, repeat('x', 1900))")
    nulls = struct.pack(">5i", 1, 0, 23, 4_000_000, 1) + b"\xff" * 16_000_000
    with little_memory(site, "a binary array"):
        eve.connection.pgconn.exec_params(b"SELECT cardinality($1::int[])", [nulls], None, [1])
    with little_memory(site, "a constant argument of many calls"):
        eve.connection.pgconn.exec_params(b"SELECT one($1) FROM generate_series(1, 100)", [b"x" * 2_000_000], [25])
    inner = f"SELECT count(*) FROM generate_series(s.id, 1000) g WHERE g::text IN ({listed('c#', 150)})"
    with little_memory(site, "outer columns"):
        eve.postgres(
            f"SELECT ({inner}) FROM (SELECT id, {listed('body || # c#', 150)} FROM notes WHERE id = 1 LIMIT 1) s"
        )
    with little_time(site, "a long name"):
        get = b"\1" + counted("notes") + word(0) + word(1) + counted("c" * 600_000)
        site.same(eve.channel.ask(get), TOO_LARGE, "a long name")
    for name in ("enum(20000)", "char(4000000000)"):
        site.same(eve.postgres(f"""SELECT 'a'::"{name}" """), "42704", name)


def swept_row_types(site):
    """New row types make the server discard unused ones. Those of others' plans and cursors are in use."""
    site.sql("""CREATE FUNCTION shown(i int) RETURNS text STABLE LANGUAGE sql AS 'SELECT ROW(i, true, 1.5)::text';
        CREATE FUNCTION pair() RETURNS record LANGUAGE plpgsql
            AS $$DECLARE r record; BEGIN EXECUTE 'SELECT 1 p, 2 q' INTO r; RETURN r; END$$""")
    eve, ada = limit(site, "statement_timeout = '60s', requests_per_second = 'unlimited'")
    ada.postgres("INSERT INTO notes (id) VALUES (2)")
    ada.postgres("DECLARE c CURSOR WITH HOLD FOR SELECT pair()")
    queries = ["SELECT shown(id) FROM notes", "SELECT * FROM pair() x (a int, b int)"] * 3
    before = [ada.postgres(query) for query in queries]
    wide = listed(f"1 {'c' * 58}#", 500)
    for turn in range(4):
        for number in range(34):
            eve.postgres(f"SELECT r FROM (SELECT 1 a{turn}_{number}) r")
        eve.postgres(
            f"WITH w AS (SELECT {wide}) SELECT {listed(f'(SELECT r IS NULL FROM w r (a{turn}_#))', 32)}, unknown"
        )
    site.same([ada.postgres(query) for query in queries], before, "cached plans")
    site.same(ada.postgres("FETCH c"), [[("1", "2")]], "a cursor")


def repeated_values(site):
    """A core or a worker would copy one value many times, without a chance to stop."""
    site.sql("""CREATE TABLE wide (id int PRIMARY KEY, j jsonb, n numeric);
        GRANT ALL ON wide TO $role; GRANT RESTRICTED ACCESS ON wide""")
    site.sql("CREATE CHANGE STREAM s ON wide")
    site.sql("GRANT RESTRICTED ACCESS ON CHANGE STREAM s")
    site.sql(f"""INSERT INTO wide VALUES (0, '{"[" * 10}"{"x" * 450_000}"{"]" * 10}', 1e131000)""")
    site.sql("INSERT INTO wide SELECT generate_series(1, 100)")
    fields = [f'"field"(j, {str(path)[1:-1]})' for path in itertools.product(["0", "-1"], repeat=9)]
    escaped = listed('NULL::int "' + "\1" * 59 + '#"', 1000)
    for sql in [
        f"SELECT count(*) FROM wide WHERE coalesce({', '.join(fields)}) IS NULL",
        f"SELECT {', '.join(f'count({own})' for own in fields)} FROM wide",
        f"SELECT max(id || repeat('x', 40000)) FROM wide GROUP BY id, CUBE ({listed('id > #', 6)})",
        f"SELECT {listed('after', 500)} FROM STREAM s",
        f"SELECT {listed('n', 1600)} FROM wide ORDER BY id LIMIT 1",
        f"SELECT array_fill(r, ARRAY[400]) FROM (SELECT {escaped}) r",
    ]:
        eve, _ = limit(site, "memory = '8MB', statement_timeout = '2s'")
        with little_memory(site, sql[:50]):
            eve.http(sql)


def measured_sessions(site):
    """No account of the budget knows the buffer of an unfinished message, but the allocator does."""
    eve, ada = limit(site, f"{BUDGET}, sessions = 'unlimited'")
    workers = -(-len(os.sched_getaffinity(0)) // 4)
    channels = [eve.copy().channel for _ in range(8 * workers)]
    for channel in channels:
        with contextlib.suppress(OSError):
            channel.socket.sendall(struct.pack("<IIII", 31 << 20, 0, 1, 2) + bytes(30 << 20))
    ended, _, _ = select.select([channel.socket for channel in channels], [], [], 20)
    site.check(0 < len(ended) < len(channels), f"{len(ended)} sessions have ended")
    site.same(ada.postgres("SELECT 1"), [[1]], "another subject")
    for channel in channels:
        channel.close()


ATTACKS = [
    undelivered_rows,
    commit_paths,
    slow_fetches,
    suspended_fetches,
    read_sets,
    large_arguments,
    swept_row_types,
    repeated_values,
    measured_sessions,
]


def run(site, _):
    for attack in ATTACKS:
        attack(site)
