"""Short requests whose parameters, work or results are huge. Each has once escaped the limits of a statement."""

import contextlib
import struct
from pathlib import Path

from .budgets import limit
from .site import EXCEEDED, counted

TOO_LARGE, NO_MEMORY = "54000", (EXCEEDED, "53200")
BUDGET = "memory = '8MB', statement_timeout = '60s'"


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
        f"SELECT count(*) FROM ({wide} UNION {wide}) u",
        f"SELECT {maximums} FROM notes GROUP BY id",
    ]:
        with little_memory(site, sql[:70]):
            site.check(eve.postgres(sql) in NO_MEMORY, f"no refusal of {sql[:70]}")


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


def run(site, _):
    for attack in [
        encoded_results,
        repeated_columns,
        repeated_percentiles,
        copying_operators,
        combining_marks,
        growing_parameters,
        repeated_tables,
    ]:
        attack(site)
