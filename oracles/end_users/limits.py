"""Short requests whose parameters, work or results are huge. Each has once escaped the limits of a statement."""

import contextlib
import os
import socket
import struct
from pathlib import Path

from .budgets import limit
from .site import EXCEEDED, counted, until

TOO_LARGE, NO_MEMORY = "54000", (EXCEEDED, "53200")
# On a busy machine the statement must time out before its transaction, whose timeout ends the session.
BUDGET = "memory = '8MB', statement_timeout = '60s', transaction_timeout = '10min'"


@contextlib.contextmanager
def little_memory(site, what):
    """Checks that the server's resident memory grows by less than 100 MB meanwhile."""
    # This resets the peak. Where that is not permitted, only a new peak is noticed.
    with contextlib.suppress(OSError):
        Path(f"/proc/{site.server.pid}/clear_refs").write_text("5")
    before = site.server.status("VmHWM")
    yield
    grown = site.server.status("VmHWM") - before
    site.check(grown < 100_000, f"{what} took {grown} kB")


@contextlib.contextmanager
def little_time(site, what):
    """Checks that the server uses less than 5 seconds of CPU time meanwhile, and afterwards until it is idle."""

    def is_idle():
        before = site.server.cpu_seconds()
        return not until(lambda: site.server.cpu_seconds() - before > 0.025, 0.2)

    end = site.server.cpu_seconds() + 5
    yield
    until(lambda: is_idle() or site.server.cpu_seconds() > end)
    site.check(site.server.cpu_seconds() < end, f"{what} goes on after its timeout")


def encoded_results(site):
    eve, _ = limit(site, BUDGET)
    for value in [
        "array_fill('a'::text, ARRAY[70])::char(1000000)[]",
        "ROW(" + "'a'::char(1000000), " * 70 + "1)",
        "ROW(" * 14 + "repeat('\"', 5000)" + ")" * 14,
    ]:
        answer = eve.postgres(f"SELECT {value}")
        site.check(answer in (TOO_LARGE, *NO_MEMORY), f"the text of {value[:40]}")
    site.sql("""CREATE TABLE wide (id int PRIMARY KEY, a char(1000000)[]); GRANT ALL ON wide TO $role;
        GRANT RESTRICTED ACCESS ON wide; INSERT INTO wide VALUES (1, array_fill('a'::text, ARRAY[14]))""")
    answer = eve.postgres("SELECT a, a, a, a, a FROM wide WHERE id = 1")
    site.check(answer in (TOO_LARGE, *NO_MEMORY), "a point select")
    site.check(eve.postgres("SELECT 'a'::char(10000000)") == EXCEEDED, "a row that is larger than the budget")
    rows = site.sql("SELECT g, ARRAY['a']::char(100000)[] FROM generate_series(1, 50) g")
    site.check(rows == [[g, ["a".ljust(100_000)]] for g in range(1, 51)], "a batch that is sent in parts")


def repeated_columns(site):
    eve, _ = limit(site, "statement_timeout = '60s'")
    sql = (
        f"SELECT {'x, ' * 120} g FROM (SELECT repeat('x', 5000) || g AS x, g FROM generate_series(1, 200) g OFFSET 0) t"
    )
    with little_memory(site, "a column that is selected 120 times"):
        eve.channel.send(2, b"\0" + counted(sql) + bytes(4))
        while (frame := eve.channel.receive())[0] not in (17, 18):
            pass
    site.check(b"SELECT 200" in frame[1], frame)


def repeated_percentiles(site):
    eve, _ = limit(site, BUDGET)
    sql = "SELECT percentile_disc(array_fill(0.5::float8, ARRAY[3000])) WITHIN GROUP (ORDER BY repeat('x', 100000))"
    with little_memory(site, sql):
        site.check(eve.postgres(sql) in NO_MEMORY, eve.heard)


def copying_operators(site):
    eve, _ = limit(site, BUDGET)
    large, cube = "repeat('x', 200000)", ", ".join(f"g + {at}" for at in range(10))
    wide = (
        f"SELECT {'x, ' * 200} g FROM (SELECT repeat('x', 5000) || g AS x, g FROM generate_series(1, 200) g OFFSET 0) t"
    )
    site.sql(f"INSERT INTO notes SELECT g, 'all', {large} FROM generate_series(101, 104) g")
    site.sql("CREATE POLICY shared ON notes USING (owner = 'all')")
    maximums = ", ".join(f"max(body) FILTER (WHERE id <> -{at})" for at in range(300))
    calls = [
        f"lag(g::text, 9999, {large})",
        *(f"{name}(CASE g WHEN 1 THEN {large} END)" for name in ("first_value", "array_agg")),
    ]
    for sql in [
        *(f"SELECT count(x) FROM (SELECT {call} OVER () AS x FROM generate_series(1, 1000) g) t" for call in calls),
        f"SELECT x FROM (SELECT {large} || g AS x, g FROM generate_series(1, 1) g OFFSET 0) t GROUP BY x, CUBE ({cube})",
        f"SELECT {maximums} FROM notes GROUP BY id",
    ]:
        with little_memory(site, sql[:70]):
            site.check(eve.postgres(sql) in NO_MEMORY, f"no refusal of {sql[:70]}")
    # This one can spill.
    with little_memory(site, "a wide union"):
        answer = eve.postgres(f"SELECT count(*) FROM ({wide} UNION {wide}) u")
        site.check(answer == [[200]] or answer in NO_MEMORY, f"a wide union gave {answer}")


def listed(item, count):
    return ", ".join(item.replace("#", str(at)) for at in range(count))


def repeated_references(site):
    """Many short references to one large expression, value or type."""
    eve, _ = limit(site, BUDGET)
    literal, ones = repr("x" * 200_000), listed("1", 1000)
    texts = "(SELECT repeat(g::text, 400000) v FROM generate_series(1, 2) g OFFSET 0) t"
    vectors = "(SELECT id, nullif(body, body)::vector(16000) v FROM notes WHERE id < 0) t"
    skewed = "(SELECT generate_series(1, 8000), unnest(ARRAY[array_fill(1, ARRAY[16000])::vector]) v) t"
    site.sql("""CREATE TABLE many AS SELECT generate_series(1, 4000) id, 'a1' word; CREATE INDEX ON many USING fulltext (word);
        GRANT SELECT ON many TO $role; GRANT RESTRICTED ACCESS ON many""")
    for sql in [
        "SELECT repeat('x', 200000) FROM many",
        "SELECT repeat('x', 200000), id, count(*) FROM many GROUP BY GROUPING SETS ((1, 2), (2))",
        f"SELECT v, id FROM {texts} JOIN many ON text_match(word, 'a' || left(v, 1))",
        f"SELECT first(v, id) FROM {vectors} GROUP BY GROUPING SETS ((id), {listed('()', 4000)})",
        f"SELECT first_value(v) OVER () FROM {skewed}",
        f"SELECT body || {literal} FROM notes ORDER BY {ones}",
        f"SELECT DISTINCT ON ({ones}) body || {literal} FROM notes",
        f"SELECT 1 WINDOW w AS (PARTITION BY {literal}), {listed('w# AS (w)', 1000)}",
        f"SELECT array_agg(1 ORDER BY {listed('v', 400)}) FROM {texts}",
        f"SELECT {listed('array_agg(# ORDER BY v)', 400)} FROM {texts}",
        f"SELECT count(x) FROM (SELECT first(ARRAY[v], g) x FROM {texts}, generate_series(1, 500) g GROUP BY g) u",
        f"SELECT count(v) FROM generate_series(1, 9000) g ASOF LEFT JOIN {vectors} ON g <= id",
        "SELECT count(CASE g WHEN 1 THEN nullif(g, g)::text::vector(16000) END) FROM generate_series(1, 9000) g",
    ]:
        with little_memory(site, sql[:70]):
            site.check(isinstance(answer := eve.postgres(sql), list) or answer in NO_MEMORY, f"{sql[:70]}: {answer}")
    nested = "SELECT 1 r"
    for _ in range(3):
        nested = f"SELECT ROW({listed('r', 30)}) r FROM ({nested}) t"
    site.same(eve.postgres(f"{nested} LIMIT 0"), "54011", "a row type with 27,000 fields")


def long_loops(site):
    """The work of a statement ends with its timeout."""
    eve, _ = limit(site, "statement_timeout = '500ms'")
    numbers = "(SELECT g, CASE g % 2 WHEN 0 THEN 1e65000 ELSE 1e-8000 END a FROM generate_series(1, 200) g OFFSET 0) t"

    for sql in [
        f"SELECT {listed('stddev(a) FILTER (WHERE g > -#)', 20)} FROM {numbers}",
        f"SELECT stddev(a) OVER (ORDER BY g) FROM {numbers}",
        f"SELECT {listed('array_agg(g + #)', 4)} FROM generate_series(1, 8000) g GROUP BY g, CUBE ({listed('g > #', 8)})",
    ]:
        with little_time(site, sql[:70]):
            site.check(eve.postgres(sql) in (EXCEEDED, "57014"), f"{sql[:70]}: {eve.heard}")


def unsent_answers(site):
    """Answers are sent before they pile up, and those that cannot be charged are short."""
    eve, _ = limit(site, "statement_timeout = '60s'")

    def message(kind, body):
        return kind + struct.pack("!I", len(body) + 4) + body

    def execution(size):
        return message(b"B", struct.pack("!IHI", 0, 1, size) + b"x" * size + bytes(2)) + message(b"E", bytes(5))

    write = message(b"P", b"\0DELETE FROM notes WHERE body = $1" + bytes(3)) + execution(1)
    wide = message(b"P", f"w\0SELECT {listed('1 AS ' + 'c' * 60, 200)}".encode() + bytes(3))
    for name, more in {"answers": wide + message(b"D", b"Sw\0") * 100, "parameters": execution(200_000) * 6}.items():
        with contextlib.closing(eve.connect()) as own, socket.socket(fileno=os.dup(own.fileno())) as raw:
            raw.settimeout(20)
            raw.sendall(write + more)
            heard = b""
            with contextlib.suppress(TimeoutError):
                while b"DELETE 0" not in heard and (piece := raw.recv(1 << 16)):
                    heard += piece
            site.check(b"DELETE 0" in heard, f"{name} pile up behind a write without Sync")
    statements = [{"sql": f"SELECT {listed('1 AS ' + 'c' * 60, 200)} LIMIT 0"}] * 20 + [{"sql": "TABLE not_reached"}]
    reply = eve.request("POST", "/v1/query", {"statements": statements}, Idempotency_Key="wide")
    site.same(reply.get("code"), TOO_LARGE, "the column lists of a reply count")
    eve.http("SELECT repeat(chr(1), 300000)::int")
    site.check(len(eve.heard) < 200_000, f"an error of {len(eve.heard)} bytes")
    eve.request("POST", "/mcp", {"jsonrpc": "2.0", "id": "x" * 5000, "method": "ping"})
    site.same(eve.response.status, 400, "a long id")


def combining_marks(site):
    before = site.server.cpu_seconds()
    answer = site.user("eve").postgres("SELECT 'a' COLLATE \"und-x-icu\" < repeat(chr(3953), 40000)")
    spent = site.server.cpu_seconds() - before
    site.check(answer == [[True]] and spent < 1.5, f"a run of marks gives {answer} after {spent} s")


def growing_parameters(site):
    eve, _ = limit(site, BUDGET)
    site.sql("ALTER TABLE notes ADD numbers numeric[]")
    sql, numbers = "SELECT $1::numeric[] IS NULL", "{" + "1e131071," * 1500 + "1}"
    binary = b"\x15" + struct.pack("<I", 10) + struct.pack("!hhHHh", 1, 32767, 0, 0, 1)

    def native(*values):
        return eve.channel.ask(b"\0" + counted(sql) + struct.pack("<I", len(values)) + b"".join(values))

    for name, send in {
        "a native text": lambda: native(b"\x08" + counted(numbers)),
        "native numbers": lambda: native(*[binary] * 1500),
        "HTTP": lambda: eve.request("POST", "/v1/query", {"sql": sql, "params": [numbers]}).get("code"),
        "a pull": lambda: eve.pull("r", where="numbers = $1", params=[numbers]),
        "a push": lambda: eve.push("r", 1, "insert", 1, numbers=numbers),
    }.items():
        with little_memory(site, name):
            site.check((answer := send()) in NO_MEMORY, f"{name} gives {answer}")


def repeated_tables(site):
    site.sql("""CREATE TABLE slow (id int PRIMARY KEY) WITH (sync = true); INSERT INTO slow VALUES (1);
        GRANT ALL ON slow TO $role; ALTER TABLE slow ENABLE ROW LEVEL SECURITY;
        CREATE POLICY slow ON slow USING (nap(0.05) = 1)""")
    eve, _ = limit(site, "statement_timeout = '200ms'")
    reply = eve.request("POST", "/v1/sync/pull", {"replica": "slow", "tables": [{"table": "slow"}] * 8})
    site.same(reply.get("code"), EXCEEDED, "a pull of many slow tables")


ATTACKS = [
    encoded_results,
    repeated_columns,
    repeated_percentiles,
    copying_operators,
    repeated_references,
    long_loops,
    unsent_answers,
    combining_marks,
    growing_parameters,
    repeated_tables,
]


def run(site, _):
    for attack in ATTACKS:
        attack(site)
