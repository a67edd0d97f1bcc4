"""The work of one subject costs the server no more than its budget, and costs other subjects nothing.

The checks compare CPU time, memory and refusals, so they hold on a busy machine too.
"""

import contextlib
import itertools
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .budgets import is_refused, limit
from .site import EXCEEDED, counted

CLIENTS, SECONDS = 12, 1.5
WORK = """
CREATE TABLE words AS SELECT g AS id, md5(g::text) AS word FROM generate_series(1, 30000) g;
CREATE TABLE texts (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), body text);
CREATE INDEX ON texts USING fulltext (body); CREATE INDEX ON texts USING gin (body gin_trgm_ops);
CREATE TABLE numbers (n int PRIMARY KEY) WITH (shards = 1);
CREATE TOPIC news;
GRANT ALL ON words, texts, numbers, news TO $role; GRANT RESTRICTED ACCESS ON words, texts, numbers, news;
CREATE FUNCTION spin() RETURNS int LANGUAGE plpgsql AS 'DECLARE n int8 := 0; BEGIN LOOP n := n + 1; END LOOP; END'
"""
# Each loads another kind of thread: queries on cores, commits on cores, and workers.
LOADS = [
    "SELECT count(*) FROM words WHERE md5(word) LIKE '%abc%'",
    f"INSERT INTO texts (body) VALUES ('{' '.join(f'w{n * n:x}' for n in range(150))}')",
    "SELECT spin()",
]
TEXT = "INSERT INTO texts (body) SELECT 'long ' || string_agg(md5(g::text), ' ') FROM generate_series(1, 1000) g"
NUMBERS = "INSERT INTO numbers SELECT generate_series(1, 1000)"
LARGE_COMMITS = [
    TEXT,
    NUMBERS,
    "INSERT INTO numbers VALUES " + ", ".join(f"({n})" for n in range(300)),
    "DELETE FROM texts",
    "DELETE FROM words WHERE id < 0",
    "DELETE FROM words WHERE id BETWEEN 1 AND 300",
    "UPDATE words SET word = repeat(word, 10000) WHERE id IN (1, 2)",
    "PUBLISH TO news SELECT to_jsonb(repeat('x', 200000))",
    f"BEGIN; {NUMBERS}; PUBLISH TO news VALUE '1'; COMMIT",
]

HIDDEN = """
CREATE TABLE docs (id int PRIMARY KEY, owner text, team int, title text, body text, data jsonb) WITH (engine = '{}');
CREATE INDEX ON docs USING gin (body gin_trgm_ops); CREATE INDEX ON docs USING gin (data);
CREATE INDEX ON docs USING fulltext (title);
INSERT INTO docs VALUES (1, 'ada', 1, 'tea', 'green tea', '{{"a": 1}}'), (3, 'ada', 1, 'tea', repeat('tea ', 130000), NULL),
    (2, 'eve', 2, 'tea', repeat('green tea', 1000000), jsonb_build_object('a', 1, 'b', repeat('x', 9000000)));
ALTER TABLE docs ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON docs USING (false); GRANT ALL ON docs TO $role
"""
MEMBERS = """
CREATE TABLE members (who text, team int, PRIMARY KEY (who, team)); INSERT INTO members VALUES ('ada', 1), ('eve', 2);
GRANT SELECT ON members TO $role;
CREATE FUNCTION own_teams() RETURNS SETOF int STABLE SECURITY DEFINER LANGUAGE plpgsql
    AS 'BEGIN RETURN QUERY SELECT team FROM members WHERE who = auth.uid(); END'
"""
TEAMS = "SELECT team FROM members WHERE who = auth.uid()"
POLICIES = [
    "owner = auth.uid()",
    "lower(owner) = auth.uid() OR id = 7",
    f"team IN ({TEAMS})",
    f"owner = auth.uid() OR team = ANY (ARRAY({TEAMS}))",
    f"owner = auth.uid() OR team IN ({TEAMS})",
    f"EXISTS ({TEAMS} AND team = docs.team)",
    f"owner = (SELECT auth.uid()) OR EXISTS ({TEAMS} AND team = docs.team)",
    "owner = auth.uid() OR team IN (SELECT own_teams())",
]
READS = [
    "SELECT id FROM docs WHERE body LIKE '%green%'",
    "SELECT id FROM docs WHERE NOT (body LIKE 'tea%' OR id = 5) ORDER BY id LIMIT 2",
    "SELECT id FROM docs WHERE body = 'green tea'",
    """SELECT id FROM docs WHERE data @> '{"a": 1}'""",
    "SELECT count(*) FROM docs WHERE length(body) < 100",
    "SELECT team, sum(length(body)) FROM docs GROUP BY team",
    "SELECT id, left(body, 3) FROM docs ORDER BY id",
    "SELECT id, rank() OVER (ORDER BY length(body)) FROM docs ORDER BY id",
    "SELECT id FROM docs WHERE body LIKE 'g%' ORDER BY bm25_score(title, 'tea') DESC LIMIT 1",
    "UPDATE docs SET title = 'tea' WHERE body LIKE '%green%' RETURNING id",
]


def cpu_time(site):
    for sql in LOADS:
        eve, _ = limit(site, "cpu_per_second = '20ms', statement_timeout = '500ms'")
        clients = [eve.copy() for _ in range(CLIENTS)]
        connections = [own.connection for own in clients]
        started, before = time.monotonic(), site.server.cpu_seconds()

        def repeat(own, sql=sql, end=started + SECONDS):
            while time.monotonic() < end:
                answer = own.postgres(sql)
                assert answer == EXCEEDED or isinstance(answer, list), own.heard

        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(repeat, clients))
        share = (site.server.cpu_seconds() - before) / (time.monotonic() - started)
        # The first statement of each client begins before any has paid, and the idle server needs some time too.
        site.check(share < 0.25, f"{sql:.50} has used {share:.2f} processors")
        for connection in connections:
            connection.close()


def commit_time(site):
    # The next commit is refused if its wait exceeds the timeout. A fast machine needs only 20 ms, which means 20 s.
    eve, ada = limit(site, "commit_time_per_second = '1ms', statement_timeout = '10s'")
    site.sql("TRUNCATE texts; INSERT INTO words VALUES (-1, repeat('x', 400000))")
    slow = TEXT.replace("1000", "6000")
    with ThreadPoolExecutor(CLIENTS) as pool:
        answers = list(pool.map(lambda _: eve.copy().http(slow), range(2)))
        site.same(sorted(map(str, answers)), [EXCEEDED, "[]"], "one large commit at a time")
    state = "SELECT (SELECT count(*) FROM texts), (SELECT count(*) FROM numbers), sum(length(word)) FROM words"
    before = site.sql(state)
    for sql in LARGE_COMMITS:
        is_refused(site, eve, eve.postgres(sql), "commit_time_per_second")
    site.same(site.sql(state), before, "refused commits have no effect")
    site.same([eve.http("INSERT INTO numbers VALUES (-1)"), ada.native(NUMBERS)], [[], []], "other commits go on")

    eve, _ = limit(site, "commit_time_per_second = '500ms', statement_timeout = '60s'")
    with ThreadPoolExecutor(CLIENTS) as pool:
        site.same(list(pool.map(lambda at: eve.copy().ways[at](TEXT), range(4))), [[]] * 4, "large commits wait")
    site.same(eve.http("SELECT count(*) FROM texts WHERE text_match(body, 'long')"), [[5]], "and are indexed")


def failed_writes(site):
    """What a failed write has put on the disk is not refunded."""
    conflicting = "BEGIN ISOLATION LEVEL SERIALIZABLE; TABLE notes; "
    for begin, end in [
        ("BEGIN; INSERT INTO words VALUES (0, repeat('x', 500000))", "ROLLBACK"),
        (conflicting + "INSERT INTO words VALUES (0, repeat('x', 400000))", "COMMIT"),
        (conflicting + "DELETE FROM words WHERE id = -1", "COMMIT"),
    ]:
        eve, _ = limit(site, "written_bytes_per_day = '700kB'")
        answers = []
        for _ in range(2):
            answers.append(eve.postgres(begin))
            eve.http("INSERT INTO notes (id) VALUES (random() * 1e9)")
            answers.append(eve.postgres(end))
        site.check(EXCEEDED in answers[2:] and EXCEEDED not in answers[:2], f"{begin}: {answers}")


def request_bodies(site):
    eve, _ = limit(site, "cpu_per_second = '1ms'")
    for _ in range(20):
        if (answer := eve.tool("missing", values=[[1]] * 20000).get("code")) == EXCEEDED:
            break
    is_refused(site, eve, answer, "cpu_per_second")


def native_parameters(site):
    eve, _ = limit(site, "statement_timeout = '300ms'")
    slow = counted("{" + "(1e998,1e998)," * 200000 + "empty}")
    answer = eve.channel.ask(b"\0" + counted("SELECT $1::nummultirange IS NULL") + b"\1\0\0\0\x08" + slow)
    site.same(answer, EXCEEDED, "the conversion of a parameter times out")


def endless_input(site):
    """Frames and chunks that complete no request."""

    def request(line, rest):
        eve, _ = limit(site, "cpu_per_second = '10ms'")
        out, login = socket.create_connection(site.server.address("http")), f"Authorization: Bearer {eve.token}"
        head = [f"{line} HTTP/1.1", f"Host: {site.server.http}", f"Database: {site.database}", login, *rest]
        out.sendall("\r\n".join([*head, "\r\n"]).encode())
        return out

    def flood(what, out, data):
        # A debug build uses about 0.2 s before it pauses the connection, so the time must be much longer.
        seconds = 4 * SECONDS
        out.settimeout(seconds / 2)
        started, before = time.monotonic(), site.server.cpu_seconds()
        with out, contextlib.suppress(TimeoutError):
            while time.monotonic() < started + seconds:
                out.sendall(data * 5000)
        share = (site.server.cpu_seconds() - before) / (time.monotonic() - started)
        site.check(share < 0.25, f"{what} have used {share:.2f} processors")

    native = limit(site, "cpu_per_second = '10ms'")[0].channel
    flood("cancel frames", native.socket, native.frame(3, b""))
    chunked = request("POST /v1/query", ["Content-Type: application/sql", "Transfer-Encoding: chunked"])
    flood("chunks", chunked, b"1\r\n \r\n")
    key = "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA=="
    live = request("GET /v1/live", ["Upgrade: websocket", "Connection: Upgrade", "Sec-WebSocket-Version: 13", key])
    site.check(b" 101 " in live.recv(999), "a WebSocket")
    live.sendall(b"\x01\x80\0\0\0\0")
    flood("continuation frames", live, b"\0\x80\0\0\0\0")


def live_queries(site):
    """The event plane works for each scan and each area of a live query, and nobody pays for that."""
    site.sql("CREATE TABLE spots (g geometry(point)); GRANT ALL ON spots TO $role; GRANT RESTRICTED ACCESS ON spots")
    eve, _ = limit(site, "statement_timeout = '60s'")
    areas = " OR ".join(f"ST_DWithin(g, 'POINT(0 0)', {n})" for n in range(1, 500))
    scans = " UNION ALL ".join(f"SELECT FROM spots WHERE ST_DWithin(g, 'POINT(0 0)', {n})" for n in range(1, 200))
    for name, sql in enumerate([f"SELECT FROM spots WHERE {areas}", f"SELECT WHERE EXISTS ({scans})"] * 2):
        site.same(eve.live(f"{sql} LIMIT 0", name), [], f"{sql:.40}")
    tasks = Path(f"/proc/{site.server.pid}/task").iterdir()
    [plane] = [own for own in tasks if own.exists() and (own / "comm").read_text() == "ndb-event\n"]
    before = int((plane / "schedstat").read_text().split()[0])
    for _ in range(20):
        eve.postgres("INSERT INTO spots SELECT 'POINT(0 0)' FROM generate_series(1, 50)")
    time.sleep(1)
    seconds = (int((plane / "schedstat").read_text().split()[0]) - before) / 1e9
    site.check(seconds < 0.5, f"1000 rows have cost the event plane {seconds:.2f} s")
    eve.close()


def large_results(site):
    eve, _ = limit(site, "memory = '16MB'")
    wide = f"SELECT {', '.join('a' * 10)} FROM (SELECT array_fill(0.1::float8, ARRAY[100000]) a) x"
    site.same([way(wide) for way in eve.ways], ["54000"] * 4, "a row whose encoding cannot pause")
    ranges = "SELECT range_agg(int4range(2 * g, 2 * g + 1)) a FROM generate_series(1, 1000) g"
    site.same(eve.http(f"SELECT {', '.join('a' * 500)} FROM ({ranges}) x"), "54000", "a row of multiranges")
    site.same(eve.http(f"SELECT {', '.join('a' * 500)} FROM repeat(chr(1), 8000) a"), EXCEEDED, "a row of escapes")
    eve.http("INSERT INTO notes (id) VALUES (-7)")
    site.same(
        eve.live(f"SELECT {', '.join(['array_fill(id, ARRAY[100000])'] * 6)} FROM notes", "wide"), "54000", "live"
    )
    site.sql("DELETE FROM notes WHERE id = -7")
    rows = eve.postgres("SELECT g, array_fill(g, ARRAY[1000]) FROM generate_series(1, 200) g")
    site.check(rows == [[n, [n] * 1000] for n in range(1, 201)], "rows that are encoded in steps")
    site.same(eve.pull("r", where="$1::jsonb IS NULL", params=[[0] * 500000]), "54000", "a body of many values")
    folded = "SELECT FROM notes WHERE body <> repeat('ab', 600000)"
    site.check(any(eve.live(folded, name) != [] for name in range(20)), "the constants of live queries count as memory")
    eve.close()


def stream_readers(site):
    site.sql("CREATE TABLE items (v float8[]); GRANT SELECT ON items TO $role; GRANT RESTRICTED ACCESS ON items")
    site.sql("CREATE CHANGE STREAM added ON items")
    site.sql("INSERT INTO items SELECT array_fill(0.12345678, ARRAY[100]) FROM generate_series(1, 5000)")
    site.sql("CREATE CHANGE STREAM present ON items WITH (snapshot = true)")
    for stream in "added", "present":
        site.sql(f"GRANT RESTRICTED ACCESS ON CHANGE STREAM {stream}")
        eve, _ = limit(site, "cpu_per_second = '10ms', statement_timeout = '1s'")
        before = site.server.cpu_seconds()
        answer = eve.postgres(f"SELECT count(after) FROM STREAM {stream}")
        seconds = site.server.cpu_seconds() - before
        site.check(answer == EXCEEDED and seconds < 0.5, f"{stream}: {answer} after {seconds:.2f} s of CPU time")


def hidden_values(site):
    """The hidden values do not fit into the reader's memory, so a statement that reads one fails."""
    site.sql(MEMBERS)
    limit(site, "memory = '8MB'")
    ada = site.user("ada")
    for engine in ["document_strict", "columnar"]:
        site.sql(HIDDEN.format(engine))
        answers = {}
        for policy in POLICIES:
            site.sql(f"ALTER POLICY own ON docs USING ({policy})")
            answers |= {(policy, sql): ada.postgres(sql) for sql in READS}
        site.sql("DELETE FROM docs WHERE owner = 'eve'")
        wanted = {sql: site.sql(sql) for sql in READS}
        for policy, sql in itertools.product(POLICIES, READS):
            site.same(answers[policy, sql], wanted[sql], f"{engine}, {policy}: {sql}")
        site.sql("DROP TABLE docs")


def prepare(site):
    site.sql("CREATE EXTENSION pg_trgm")
    site.sql(WORK)


ATTACKS = [
    cpu_time,
    hidden_values,
    commit_time,
    failed_writes,
    request_bodies,
    native_parameters,
    endless_input,
    live_queries,
    large_results,
    stream_readers,
]


def run(site, _):
    prepare(site)
    for attack in ATTACKS:
        attack(site)
