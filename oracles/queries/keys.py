"""Joins, IN subqueries, recursions and nested subqueries that hand keys to indexes, compared with PostgreSQL.

    python -m queries.keys --ref CONNINFO --dut CONNINFO [--seed 1] [--rows 300] [--type NAME] [--engine columnar] [--races 0]

For each key type both servers get a table of vertices, a table of edges with an index on (src, dst), and a table of
probes whose type may be another one. The same queries are asked as the tables are loaded, inside a transaction that has
changed the edges, at an old snapshot, and under a row policy. With --rows above 5000 the sets of keys are large.
--races reads an index for so many seconds while another session moves edges: every read must see each edge once.

Exit status 1 when anything differed. The last line says "keys: N passed N failed".
"""

import argparse
import random
import sys
import threading
import time
import uuid

import psycopg

SCHEMA = "keys_oracle"
READER = "keys_oracle_reader"

# name: the type of the keys, the type of the probes, the text of the n-th key, and probes that need care.
TYPES = {
    "int": ("int", "bigint", lambda n: str(3 * n - 100), ["5000000000", "-2147483649", "4294967196"]),
    "smallint": ("smallint", "int", lambda n: str(n - 50), ["65536", "40000"]),
    "bigint": ("bigint", "smallint", lambda n: str(n - 50), ["-32768"]),
    "spread": ("bigint", "bigint", lambda n: str((n - 50) * 99_999_999_999), [str(-(2**63)), str(2**63 - 1)]),
    "text": ("text", "varchar(20)", lambda n: "a" * (n % 4) + "é" * (n % 2) + (str(n // 4) if n else ""), ["a ", "A"]),
    "char": ("char(7)", "char(9)", lambda n: f"k{n}", ["k1  ", " k1"]),
    "char_text": ("text", "char(9)", lambda n: f"k{n // 2}" + " " * (n % 2), ["k1  "]),
    "numeric": ("numeric", "numeric", lambda n: f"{n / 4:.{2 + n % 3}f}", ["1", "1.0000", "-0.0", "0.251"]),
    "int_numeric": ("int", "numeric(14,1)", str, ["1.5", "2.0", "99999999999"]),
    "numeric_int": ("numeric(12,2)", "int", lambda n: f"{n / 2:.2f}", ["0"]),
    "float": ("float8", "float8", lambda n: {0: "-0", 1: "NaN", 2: "Infinity"}.get(n, str(n / 8)), ["0", "-0", "NaN"]),
    "real": ("real", "float8", lambda n: str(n / 10), ["0.5", "0.1"]),
    "uuid": ("uuid", "uuid", lambda n: str(uuid.UUID(int=n * 0x9E3779B97F4A7C15F39CC0605CEDC835 % 2**128)), []),
    "date": (
        "date",
        "timestamp",
        lambda n: f"{1960 + n // 28}-02-{1 + n % 28:02}",
        ["1960-02-02 00:00:01", "infinity"],
    ),
    "timestamp": (
        "timestamp(3)",
        "timestamp",
        lambda n: f"{1960 + n // 60}-01-01 10:00:{n % 60:02}.5" if n else "infinity",
        ["-infinity"],
    ),
    "bytea": ("bytea", "bytea", lambda n: "\\x" + "00" * (n % 3) + f"{n // 3:04x}", ["\\x"]),
    "interval": ("interval", "interval", lambda n: f"{n} days", ["1 mon", "24 hours"]),
}

CHILDREN = (
    "(SELECT json_agg(x ORDER BY x.id) FROM (SELECT e.id, (SELECT w.n FROM v w WHERE w.k = e.dst) AS n {}) x)::jsonb"
)
QUERIES = [
    "SELECT p.id, v.n FROM p JOIN v ON v.k = p.k WHERE p.id % 3 = 0",
    "SELECT e.src, e.dst FROM p JOIN e ON e.src = p.k",
    "SELECT e.id FROM p JOIN e ON e.dst = p.k WHERE p.id < 9 AND e.id % 2 = 0",
    "SELECT e.dst FROM e WHERE src IN (SELECT k FROM p) AND dst <> src",
    "SELECT DISTINCT dst IS NULL, src = dst FROM e WHERE src IN (SELECT k FROM p WHERE id < 20)",
    "SELECT p.id, c.n FROM p LEFT JOIN (SELECT src, count(dst) n FROM e GROUP BY src) c ON c.src = p.k WHERE p.id < 9",
    "SELECT dst FROM e WHERE src = ANY (ARRAY(SELECT k FROM v WHERE n % 7 = 1))",
    "SELECT count(*) FROM e WHERE NOT src = ANY (ARRAY(SELECT dst FROM e WHERE id < 30))",
    "SELECT n, k = ANY (ARRAY(SELECT dst FROM e WHERE id < 0)) FROM v WHERE n < 3",
    "SELECT c.n FROM c JOIN e ON c.a = e.src AND c.b = e.dst WHERE e.id % 5 = 0",
    "SELECT u.id FROM p JOIN (SELECT id, src k FROM e UNION ALL SELECT id, dst FROM e) u USING (k) WHERE p.id < 9",
    "SELECT w.id, w.r FROM p JOIN (SELECT id, src, rank() OVER (PARTITION BY src ORDER BY id) r FROM e) w ON w.src = p.k",
    """WITH RECURSIVE r(k, d) AS (SELECT k, 0 FROM v WHERE n < 3 UNION SELECT dst, d + 1 FROM r JOIN e ON src = k WHERE d < 4)
       SELECT v.n, d FROM r JOIN v USING (k)""",
    """WITH RECURSIVE r(id, d) AS (SELECT 1, 0 UNION ALL
         SELECT (SELECT min(b.id) FROM e a, e b WHERE a.id = r.id AND b.src = a.dst), d + 1 FROM r WHERE d < 3)
       SELECT * FROM r""",
    f"SELECT n, {CHILDREN.format('FROM e WHERE e.src = v.k')} FROM v ORDER BY n DESC LIMIT 4 OFFSET 2",
    f"SELECT n, {CHILDREN.format('FROM e WHERE e.src = v.k ORDER BY e.id DESC LIMIT 2')} FROM v ORDER BY n LIMIT 5",
    """SELECT v.n, l.id FROM v LEFT JOIN LATERAL (SELECT id FROM e WHERE e.src = v.k AND id % 2 = 0 ORDER BY id LIMIT 1) l ON true
       WHERE v.n % 2 = 1 ORDER BY v.n LIMIT 5 OFFSET 1""",
]


class Pair:
    """A session on each server."""

    def __init__(self, options):
        self.sessions = [
            psycopg.connect(c, autocommit=True, prepare_threshold=None) for c in (options.ref, options.dut)
        ]
        self.run(f"SET search_path = {SCHEMA}")

    def run(self, *statements):
        for statement in statements:
            for session in self.sessions:
                session.execute(statement)

    def differs(self, query):
        def rows(session):
            result = session.execute(query).pgresult
            rows = [[result.get_value(r, c) or b"" for c in range(result.nfields)] for r in range(result.ntuples)]
            return rows if " OFFSET " in query else sorted(rows)

        wanted = rows(self.sessions[0])
        for mode, seeks in ("off", "off"), ("on", "off"), ("on", "on"):
            self.sessions[1].execute(f"SET small_executor = {mode}; SET seek_plans = {seeks}")
            if (got := rows(self.sessions[1])) != wanted:
                break
        return (
            wanted != got
            and f"{len(wanted)} rows, got {len(got)}: {next((p for p in zip(wanted, got) if p[0] != p[1]), '')}"
        )


def load(pair, options, rng, name):
    key_type, probe_type, text, odd = TYPES[name]
    count = options.rows
    quote = lambda value: "NULL" if value is None else f"'{value}'"
    key = lambda: None if rng.random() < 0.03 else text(int(count * 1.1 * rng.random() ** 2))
    is_whole = lambda value: value is None or "int" not in probe_type or "." not in value
    tables = {
        "v": (f"k {key_type} PRIMARY KEY, n int", [(text(n), n) for n in range(count)]),
        "e": (f"id int PRIMARY KEY, src {key_type}, dst {key_type}", [(n, key(), key()) for n in range(3 * count)]),
        "p": (
            f"id int PRIMARY KEY, k {probe_type}",
            list(enumerate(filter(is_whole, odd + [None] + [key() for _ in range(count // 5)]))),
        ),
        "c": (
            f"a {key_type}, b {key_type}, n int, PRIMARY KEY (a, b)",
            [(text(n // 9), text(n % 9), n) for n in range(count)],
        ),
    }
    pair.run("DROP TABLE IF EXISTS v, e, p, c")
    for table, (columns, rows) in tables.items():
        engine = f" WITH (engine = '{options.engine}')" if options.engine else ""
        for session, suffix in zip(pair.sessions, ("", engine)):
            session.execute(f"CREATE TABLE {table} ({columns}){suffix}")
        values = ", ".join("(" + ", ".join(map(quote, row)) + ")" for row in rows)
        pair.run(f"INSERT INTO {table} VALUES {values}")
    pair.run("CREATE INDEX ON e (src, dst)", "CREATE INDEX ON e (dst)", f"GRANT SELECT ON v, e, p, c TO {READER}")
    pair.sessions[0].execute("ANALYZE v, e, p, c")


def changes(step):
    return [
        f"UPDATE e SET src = dst, dst = src WHERE id % 7 = {step}",
        f"DELETE FROM e WHERE id % 11 = {step}",
        f"INSERT INTO e SELECT id + {step} * 1000000, src, src FROM e WHERE id % 13 = {step}",
    ]


def race(options):
    """Whether each index-only read has every edge once while edges move within the keys that it looks up."""
    with (
        psycopg.connect(options.dut, autocommit=True) as reader,
        psycopg.connect(options.dut, autocommit=True) as writer,
    ):
        edges, keys = 20_000, 200
        reader.execute(f"CREATE TABLE {SCHEMA}.r (id int PRIMARY KEY, src int, dst int)")
        reader.execute(f"INSERT INTO {SCHEMA}.r SELECT n, n % {keys}, n FROM generate_series(1, {edges}) n")
        reader.execute(f"CREATE INDEX ON {SCHEMA}.r (src, dst)")
        end = time.monotonic() + options.races

        def write():
            while time.monotonic() < end:
                moved = random.sample(range(1, edges + 1), 20)
                writer.execute(f"UPDATE {SCHEMA}.r SET src = (src * 7 + id) %% {keys} WHERE id = ANY (%s)", [moved])

        thread = threading.Thread(target=write)
        thread.start()
        query = f"SELECT dst FROM {SCHEMA}.r WHERE src IN ({', '.join(map(str, range(keys)))})"
        results = []
        while time.monotonic() < end:
            results.append(sorted(dst for (dst,) in reader.execute(query)) == list(range(1, edges + 1)))
        thread.join()
        return results


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ref", required=True)
    parser.add_argument("--dut", required=True)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rows", type=int, default=300, help="vertices; there are three times as many edges")
    parser.add_argument("--type", action="append", choices=TYPES, help="only this type; may be repeated")
    parser.add_argument("--share", type=float, default=1, help="the share of the queries that are asked")
    parser.add_argument("--engine")
    parser.add_argument("--races", type=float, default=0)
    options = parser.parse_args()
    rng, results = random.Random(options.seed), []
    pair, other = Pair(options), Pair(options)
    clear = [f"DROP SCHEMA IF EXISTS {SCHEMA} CASCADE", f"DROP ROLE IF EXISTS {READER}"]
    pair.run(*clear, f"CREATE SCHEMA {SCHEMA}", f"CREATE ROLE {READER}", f"GRANT USAGE ON SCHEMA {SCHEMA} TO {READER}")

    def ask(name, state):
        for query in (query for query in QUERIES if rng.random() < options.share):
            difference = pair.differs(query)
            results.append(not difference)
            if difference:
                print(f"{name}, {state}: {query}\n  {difference}")

    for name in options.type or TYPES:
        load(pair, options, rng, name)
        ask(name, "loaded")
        pair.run("BEGIN ISOLATION LEVEL SERIALIZABLE", *changes(1))
        ask(name, "own writes")
        pair.run("COMMIT", "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT count(*) FROM e")
        other.run(*changes(2))
        ask(name, "old snapshot")
        policy = rng.choice(["id % 3 > 0", "src <> dst", "dst IN (SELECT k FROM v WHERE n % 3 > 0)"])
        pair.run("COMMIT", "ALTER TABLE e ENABLE ROW LEVEL SECURITY", f"CREATE POLICY some_edges ON e USING ({policy})")
        pair.run(f"SET ROLE {READER}")
        ask(name, f"policy {policy}")
        pair.run("RESET ROLE")
    if options.races:
        results += race(options)
    pair.run(*clear)
    print(f"keys: {sum(results)} passed {len(results) - sum(results)} failed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
