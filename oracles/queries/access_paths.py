"""Conditions and orders that keys and ordered indexes answer, compared with an unindexed copy and with PostgreSQL.

    python -m queries.access_paths --ndb PATH [--ref CONNINFO] [--seed 1] [--cases 60] [--seconds N] [--type NAME] [--low-thresholds]

The family is the product of the lists below: column types, index shapes, constants of other types, tests of one
column, conditions around them, and statements. Each pair of a type and a shape gets --cases members: first on committed
rows, then among a transaction's own writes, then at an old snapshot. Last, a serializable transaction must fail
if a concurrent insert meets the condition that it has read.

Exit status 1 when anything differed. The last line says "paths: N passed N failed".
"""

import argparse
import contextlib
import itertools
import random
import sys
import time

import psycopg

from testbed.server import Postgres, Server

SCHEMA = "access_paths"
SETUP = f"""DROP SCHEMA IF EXISTS {SCHEMA} CASCADE; CREATE SCHEMA {SCHEMA};
CREATE TYPE {SCHEMA}.mood AS ENUM ('sad', 'fine', 'glad'); CREATE DOMAIN {SCHEMA}.little AS smallint"""


def typed(name, texts):
    return [f"'{text}'::{name}" for text in texts.split("|")]


NUMBERS = [
    *typed("smallint", "0|2"),
    *typed("int", "-32769|-1|1|32767|32768|16777217"),
    *typed("bigint", f"2|{-(2**31) - 1}|{2**31}|{2**53 + 1}|{2**63 - 1}|{-(2**63)}"),
    *typed("numeric", f"-32768.5|-1.5|-0.5|0.1|0.105|1.00|1.5|32767.5|{2**63 - 1}.5|1e30|-1e30|NaN|Infinity"),
    *typed("numeric(4,1)", "1.5|2.0"),
    *typed("real", "0.1|2|NaN"),
    *typed("float8", f"-0|-0.5|0.1|1.5|2|1e-60|-1e-60|{2**53}|1e300|-1e300|NaN|Infinity|-Infinity"),
]
DAYS = "-infinity|1969-12-31|2024-03-30|2024-03-31|2024-10-27|2024-10-28|infinity"
# The clocks of Berlin change in these hours.
MOMENTS = DAYS + "|1969-12-31 12:00|2024-03-31 01:59:59.5|2024-03-31 02:30|2024-03-31 03:10|2024-10-27 02:30"
TIMES = [
    *typed("date", DAYS),
    *typed("timestamp", MOMENTS),
    *typed("timestamptz", MOMENTS + "|2024-03-31 01:20Z|2024-10-27 00:30Z|2024-10-27 01:30Z"),
]
WORDS = "|a|a |a b|a%|a.|a\t|ab|abb|ac|b|A|1a|1B|é|a\ud7ff|a\ue000|a\U0010ffff|\U0010ffff"
TEXTS = [*typed("text", WORDS + "|abbbbbbb"), *typed("char(3)", "ab|b")]
LIKES = "a%|a %|a|a   |ab_|a_b|a%b|a\\%|a\\%%|%|1a%|1b%|é%|a\ud7ff%|a\U0010ffff%|\U0010ffff%".split("|")
REGEXES = r"^a ^ab ^ab? ^ab* ^ab+ ^ab{0} ^a|b ^a. ^a\. ^a\.? ^a\w ^ab$ ^(ab)$ ^(a)?(b)$ ^a(b)? ^ab(?#)? ^[ab] b".split()
PATTERNS = [
    *(f"v {op} '{pattern}'" for op in ("LIKE", "ILIKE", "SIMILAR TO") for pattern in LIKES),
    *(f"v ~ '{pattern}'" for pattern in REGEXES),
    *(form.format(word) for form in ("v ^@ '{}'", "starts_with(v, '{}')") for word in WORDS.split("|")),
    *(f"v LIKE 'a%%' ESCAPE '{escape}'" for escape in ("a", "!", "")),
]

# A column's type: its values, constants of other types, and further tests.
TYPES = {
    "smallint": ("-32768|-2|-1|0|1|2|32767", NUMBERS, []),
    "little": ("-1|0|1|2|32767", NUMBERS, []),
    "int": (f"{-(2**31)}|-1|0|1|2|255|256|16777217|{2**31 - 1}", NUMBERS, []),
    "bigint": (f"{-(2**63)}|-1|0|1|2|{2**53}|{2**53 + 1}|{2**63 - 1}", NUMBERS, []),
    "numeric(8,2)": ("-1.5|0|0.1|0.11|1|1.5|2|NaN", NUMBERS, []),
    "numeric": ("-Infinity|-1.5|0|0.105|1.0|2|1e30|Infinity|NaN", NUMBERS, []),
    "real": ("-Infinity|-3.4028235e38|-0|1e-45|0.1|1.5|2|16777216|3.4028235e38|Infinity|NaN", NUMBERS, []),
    "float8": (f"-Infinity|-0.5|0|0.1|2|{2**53}|Infinity|NaN", NUMBERS, []),
    "date": (DAYS, TIMES, []),
    "timestamp": (MOMENTS, TIMES, []),
    "timestamp(0)": (MOMENTS, TIMES, []),
    "timestamptz": (MOMENTS, TIMES, []),
    "text": (WORDS, TEXTS, PATTERNS),
    'text COLLATE "en-US-x-icu"': ("a|A|ab|Ab|b|B|é|f", typed("text", "a|B"), ["v LIKE 'a%'", "v ^@ 'A'"]),
    "varchar(4)": (WORDS, TEXTS, PATTERNS),
    "char(4)": (WORDS.replace("|a |", "|"), TEXTS, PATTERNS),
    "bool": ("f|t", [], ["v", "NOT v", "v IS TRUE", "v IS NOT FALSE", "v IS UNKNOWN"]),
    "mood": ("sad|fine|glad", [], []),
    "uuid": ("|".join(digit * 32 for digit in "07f"), [], []),
    "bytea": (r"\x|\x00|\x0000|\x0001|\x00ff|\xff|\xffff", [], []),
    "interval": ("-1 day|0|24 hours|1 mon|31 days", typed("interval", "1 day|30 days"), []),
    "time": ("00:00|12:00|24:00", [], []),
    "inet": ("10.0.0.0/8|10.0.0.1|9.0.0.1|::1", typed("cidr", "10.0.0.0/8"), []),
    "cidr": (
        "9.0.0.0/8|10.0.0.0/8|10.0.0.0/16|10.0.0.1|::1",
        typed("inet", "10.0.0.0/8|10.1.0.5/8|10.0.0.1|::1/9"),
        [],
    ),
    "int[]": ("{}|{1}|{1,2}|{1,NULL}|[0:0]={1}|{2}", [], []),
}
# The primary key, and the indexes.
SHAPES = [
    ("v", []),
    ("g, v", ["(w)"]),
    ("g, v, id", []),
    ("v, g, id", ["(g, w)"]),
    ("id", ["(v)", "(g)"]),
    ("id", ["(g, v DESC, id DESC)"]),
    ("id", ["(v NULLS FIRST, g DESC NULLS LAST)", "(g DESC, w, v)"]),
    ("id", ["(g, v) WHERE w > 0", "(g, (id % 5) DESC) WHERE w > 0"]),
    ("id", ["(v DESC, id) WHERE g = 1", "(v) WHERE g IS NULL AND w = 1"]),
    (None, ["(v DESC)", "(g, v)", "((id % 5))"]),
]
# Each {…} is drawn anew: c and l are constants, o an operator, g and i are values of g and id, and t is a test.
TESTS = [
    *["v {o} {c}", "v = {c}", "{c} {o} v", "v BETWEEN {c} AND {c}", "v IN ({c}, {c}, {c})"] * 2,
    "v = ANY (ARRAY[{c}, {c}, {c}, {c}, {c}, {c}, {c}, {c}, {c}, {c}])",
    "v IS NULL",
    "v IS NOT NULL",
    "v IS NOT DISTINCT FROM {c}",
    "({c} IS NULL OR v {o} {c})",
    "v = coalesce({c}, v)",
    "CASE WHEN {c} IS NULL THEN true ELSE v {o} {c} END",
    "(v, id) {o} ({c}, {i})",
    "(g, v) {o} ({g}, {c})",
    "(g, v, id) {o} ({g}, {c}, {i})",
    "(g, v) IN (({g}, {c}), ({g}, {c}), ({g}, {c}))",
]
CONDITIONS = [
    *["{t}", "g = {g} AND {t}"] * 3,
    "g = {g}",
    "w > 0",
    "g IN ({g}, {g}) AND {t}",
    "g IS NULL AND {t} AND w > 0",
    "g {o} {g} AND {t}",
    "g = {g} AND {t} AND w > 0",
    "{t} AND w > 0",
    "g = {g} AND w IN (0, 1) AND {t}",
    "g = {g} AND {t} AND id {o} {i}",
    "{t} AND {t}",
    "{t} OR {t}",
    "w + 0 <> 0 AND ({t} OR id % 3 = 0)",
    "w + 0 = 0 OR {t} AND id % 3 = 0",
    "g = {g} AND ({t} OR {t} OR w = 1)",
    "g = {g} AND {t} OR g = {g} AND {t} AND id % 2 = 0",
    "({t} OR g = {g}) AND ({t} OR id {o} {i})",
    "NOT (g = {g} AND {t})",
    "NOT ({t})",
    "NOT (g <> {g} OR {t} OR {t})",
    "({t}) = true AND ({t}) IS FALSE",
    "NOT (({t}) = false OR ({t}) IS TRUE)",
    "({t} OR g = {g}) IS NULL",
]
ORDERS = ["v{d}, id{d}", "g{d}, v{d}, id{d}", "v{d}, g{d}, id", "g{d}, w{d}, v{d}, id", "id{d}", "id % 5{d}, id{d}"]
DIRECTIONS = [*["", " DESC"] * 3, " NULLS FIRST", " DESC NULLS LAST"]
READS = [
    *["SELECT id FROM @ WHERE {where}"] * 3,
    *["SELECT id FROM @ WHERE {where} ORDER BY {order} LIMIT {n} OFFSET {n} - 1"] * 4,
    "SELECT id FROM @ WHERE {where} ORDER BY {order}",
    "SELECT g FROM @ WHERE {where} ORDER BY g{d} LIMIT {n}",
    "SELECT count(*) FROM @ WHERE {where}",
    "SELECT {where} FROM @ WHERE {where} LIMIT {n}",
    "SELECT min(g), max(g) FROM @ WHERE {where}",
    "SELECT max(id % 5) FROM @ WHERE {where}",
    "SELECT id FROM @ WHERE v = (SELECT {extreme}(v) FROM @ WHERE {where})",
]
WRITES = [
    "UPDATE @ SET w = 1 - w WHERE {where} RETURNING id",
    "DELETE FROM @ WHERE ({where}) AND id % 3 = 0 RETURNING id",
    "SELECT id FROM @ WHERE {where} ORDER BY {order} LIMIT {n} FOR UPDATE",
]


class Family:
    """Draws rows and statements for one column type and one primary key."""

    def __init__(self, rng, name, key):
        values, others, self.tests = TYPES[name]
        cast = name.split(" COLLATE")[0]
        own = typed(cast, values)
        self.rng, self.where = rng, None
        self.constants = [own, others or own, others or own, [*own, f"NULL::{cast}"]]
        key = (key or "id").split(", ")
        groups = ["1"] if key == ["v"] else ["0", "1", "2", *["NULL"] * ("g" not in key)]
        pairs = list(itertools.product(groups, own + ["NULL"] * ("v" not in key))) * (2 if "id" in key else 1)
        rng.shuffle(pairs)
        self.rows = [f"({i}, {g}, {v}, {rng.choice([0, 1, 1, 'NULL'])})" for i, (g, v) in enumerate(pairs)]

    def __getitem__(self, name):
        choices = {
            "c": self.rng.choice(self.constants),
            "o": ["<", "<=", ">", ">=", "<", "<=", ">", ">=", "=", "<>"],
            "g": [0, 1, 1, 1, 2, 2, "1.0", "0.5", 70000],
            "i": range(len(self.rows)),
            "n": [1, 1, 2, 3, 7],
            "d": DIRECTIONS,
            "extreme": ["min", "max"],
            "where": [self.where],
            "order": ORDERS,
            "t": TESTS,
        }[name]
        if name == "t" and self.tests and self.rng.random() < 0.5:
            return f"({self.rng.choice(self.tests)})"
        choice = self.rng.choice(choices)
        return choice.format_map(self) if name in ("t", "order") else choice

    def statement(self, forms):
        self.where = self.rng.choice(CONDITIONS).format_map(self)
        return self.rng.choice(forms).format_map(self)


def answer(connection, statement, table):
    """The rows of a statement on a table, or its SQLSTATE."""
    is_open = connection.info.transaction_status != psycopg.pq.TransactionStatus.IDLE
    try:
        with connection.transaction() if is_open else contextlib.nullcontext():
            cursor = connection.execute(statement.replace(" @ ", f" {table} "))
            rows = cursor.fetchall() if cursor.description else []
    except psycopg.Error as error:
        return error.sqlstate
    return rows if "ORDER BY" in statement else sorted(rows, key=repr)


class Run:
    def __init__(self, ours, reference):
        def connect(url):
            connection = psycopg.connect(url, autocommit=True, prepare_threshold=None, client_encoding="UTF8")
            connection.execute(f"SET search_path = {SCHEMA}")
            return connection

        self.ours, self.other, self.reference = connect(ours), connect(ours), connect(reference)
        self.passed, self.failed, self.label = 0, 0, ""
        self.both(SETUP)

    def both(self, statement):
        self.ours.execute(statement)
        self.reference.execute(statement)

    def judge(self, is_right, report):
        self.passed += is_right
        self.failed += not is_right
        if not is_right:
            print(f"{self.label}: {report!a}", flush=True)

    def compare(self, statement):
        expected = answer(self.reference, statement, "plain")
        # PostgreSQL lacks some aggregates, and casts constants that no row needs. Our tables must then stay unchanged too.
        is_excused = expected in ("42883", "22003")
        with self.ours.transaction(force_rollback=True) if is_excused else contextlib.nullcontext():
            indexed, plain = answer(self.ours, statement, "indexed"), answer(self.ours, statement, "plain")
        is_right = indexed == plain and (indexed == expected or is_excused)
        self.judge(is_right, f"{statement}: {indexed} with indexes, {plain} without, {expected} in PostgreSQL")

    def conflict(self, family, row):
        """Reads a condition in a serializable transaction, while another inserts a row."""
        read = family.statement(READS[:1])
        self.ours.execute("BEGIN ISOLATION LEVEL SERIALIZABLE")
        before = answer(self.ours, read, "indexed")
        self.other.execute(f"INSERT INTO indexed VALUES {row}")
        is_met = answer(self.other, read, "indexed") != before
        try:
            self.ours.execute(f"INSERT INTO plain VALUES {row}; COMMIT")
            self.judge(not is_met, f"{read}: no conflict with {row}")
        except psycopg.errors.SerializationFailure:
            self.ours.execute("ROLLBACK")

    def table(self, rng, name, shape, cases):
        (key, indexes), zone = shape, rng.choice(["UTC", "Europe/Berlin"])
        self.label, family = f"{name} {shape} {zone}", Family(rng, name, key)
        columns = f"id int NOT NULL, g smallint, v {name}, w int"
        self.other.execute(f"SET timezone = '{zone}'")
        self.both(f"SET timezone = '{zone}'; CREATE TABLE plain ({columns})")
        self.ours.execute(f"CREATE TABLE indexed ({columns}{f', PRIMARY KEY ({key})' if key else ''})")
        for index in indexes:
            self.ours.execute(f"CREATE INDEX ON indexed {index}")
        count = max(1, len(family.rows) // 5)
        late = family.rows[:count]
        self.compare(f"INSERT INTO @ VALUES {', '.join(family.rows[count:])}")
        for _ in range(cases * 2 // 3):
            self.compare(family.statement(READS))

        self.both("BEGIN")
        self.compare(f"INSERT INTO @ VALUES {', '.join(late)}")
        for _ in range(cases // 6):
            self.compare(family.statement(READS + WRITES * 3))
        self.both("ROLLBACK")

        self.ours.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM indexed")
        self.other.execute("DELETE FROM indexed WHERE id % 4 = 0; UPDATE indexed SET g = g + 3 WHERE id % 4 = 1")
        for _ in range(cases // 6):
            self.compare(family.statement(READS))
        self.ours.execute("ROLLBACK")

        for row in late[: 1 + cases // 20]:
            self.conflict(family, row)
        self.both("DROP TABLE IF EXISTS plain, indexed")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--ref", help="a PostgreSQL with the locale C.UTF-8; without it, one is started")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--cases", type=int, default=60)
    parser.add_argument("--seconds", type=float, default=float("inf"), help="start no further table after this time")
    parser.add_argument("--type", choices=TYPES, action="append")
    parser.add_argument("--low-thresholds", action="store_true")
    arguments = parser.parse_args()
    tables = list(itertools.product(arguments.type or TYPES, SHAPES))
    random.Random(arguments.seed).shuffle(tables)
    with contextlib.ExitStack() as stack:
        environment = {"NODEDB_TEST_THRESHOLDS": "low"} if arguments.low_thresholds else {}
        server = stack.enter_context(Server(arguments.ndb, cores=2, environment=environment))
        reference = arguments.ref or stack.enter_context(Postgres(initdb_options=["--locale=C.UTF-8"])).url()
        run, deadline = Run(server.url(), reference), time.monotonic() + arguments.seconds
        for name, shape in itertools.takewhile(lambda _: time.monotonic() < deadline, tables):
            run.table(random.Random(f"{arguments.seed} {name} {shape}"), name, shape, arguments.cases)
        run.both(f"DROP SCHEMA {SCHEMA} CASCADE")
    print(f"paths: {run.passed} passed {run.failed} failed")
    return run.failed > 0


if __name__ == "__main__":
    sys.exit(main())
