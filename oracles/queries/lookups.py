"""Random queries of the kinds that the small executor runs, compared with PostgreSQL.

    python -m queries.lookups --ref DSN --dut DSN [--seed 1] [--queries 300] [--small-executor on] [--sharded]

Relations with the columns (k, a, b) are nested in joins, subqueries, groups, windows and set operations, under
orders and limits.
The tables have ties, NULLs and one frequent value, so row goals fall short and lists of lookups overflow. Every other
query is prepared and run with two sets of parameters. The first half runs with and without seek plans. The second
quarter runs in a transaction that has written. The second half runs in a serializable one, which has no seek plans.
"""

import argparse
import random
import sys

import psycopg

TABLES = ["plain", "wide", "parted", "fenced", "guarded"]
SCHEMA = """
CREATE SCHEMA lookups; SET search_path = lookups;
CREATE TABLE plain (k int PRIMARY KEY, a int, b int);
CREATE TABLE wide (k int, a int, b int, PRIMARY KEY (a, k));
CREATE TABLE parted (k int PRIMARY KEY, a int, b int) PARTITION BY HASH (k);
CREATE TABLE parted_0 PARTITION OF parted FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE parted_1 PARTITION OF parted FOR VALUES WITH (MODULUS 2, REMAINDER 1);
CREATE VIEW fenced WITH (security_barrier) AS SELECT * FROM plain WHERE k % 7 > 0;
CREATE VIEW guarded WITH (security_barrier) AS SELECT * FROM wide w WHERE EXISTS (SELECT FROM plain p WHERE p.k = w.b AND p.a < 4);
CREATE FUNCTION same(n int) RETURNS int LANGUAGE sql STABLE SECURITY DEFINER AS 'SELECT n';
CREATE INDEX ON plain (a, b DESC); CREATE INDEX ON plain (b); CREATE INDEX ON wide (b); CREATE INDEX ON parted (a);
INSERT INTO plain SELECT g, nullif(g * 7 % 13, 4), nullif(g * 5 % 17, 2) FROM generate_series(1, 40) g;
INSERT INTO wide SELECT g, CASE WHEN g > 30 THEN 3 ELSE g % 9 END, nullif(g * 3 % 23, 1) FROM generate_series(1, 130) g;
INSERT INTO parted SELECT g, nullif(g % 7, 5), g * g % 11 FROM generate_series(1, 25) g
"""
SHARDING = """
ALTER TABLE plain DROP CONSTRAINT plain_pkey, ADD UNIQUE (k), SET (shard_by = 'a');
ALTER TABLE wide SET (shard_by = 'a'); ALTER TABLE parted_0 SET (shards = 1); ALTER TABLE parted_1 SET (shard_by = 'k')
"""
WRITES = "UPDATE plain SET a = b, b = a WHERE k IN (2, 3); DELETE FROM wide WHERE a = 1 AND k = 1"


class Generator:
    def __init__(self, seed):
        self.random, self.aliases = random.Random(seed), 0

    def pick(self, *choices):
        choice = self.random.choice(choices)
        return choice() if callable(choice) else choice

    def alias(self):
        self.aliases += 1
        return f"t{self.aliases}"

    def column(self, alias):
        return f"{alias}.{self.pick(*'kab')}"

    def order(self):
        """An order of all columns, so that a limit has one answer."""
        ways = ("", "", "", " DESC", " DESC", " NULLS FIRST")
        return ", ".join(column + self.pick(*ways) for column in self.random.sample("kab", 3))

    def limit(self):
        return f"ORDER BY {self.order()} LIMIT {self.pick(1, 2, 5, '$2')}{self.pick('', '', ' OFFSET 2')}"

    def link(self, x, y):
        def equal():
            return f"{self.column(y)} = {self.column(x)}"

        return self.pick(
            equal,
            equal,
            lambda: f"{equal()} + 1",
            lambda: f"{equal()} AND {equal()}",
            lambda: f"{equal()} AND {y}.a = $1",
            lambda: f"{y}.a = {x}.a AND {y}.{self.pick(*'kb')} = {self.column(x)}",
            lambda: f"({equal()} OR {equal()})",
            lambda: f"{equal()} AND {self.column(y)} < {self.column(x)}",
            lambda: f"{equal()} AND {self.condition(self.pick(x, y), 0)}",
            lambda: f"{y}.k BETWEEN {x}.a AND {x}.a + 1",
        )

    def condition(self, x, depth):
        c, y = self.column(x), self.alias()
        if self.random.random() < 0.1:
            fields = ", ".join(f"{x}.{column}" for column in self.pick("ab", "ak", "bk", "ka"))
            return f"({fields}) {self.pick('<', '<=', '>', '>=')} ({self.pick('$1, 9', '3, $1', '$1, NULL')})"
        if depth == 0 or self.random.random() < 0.5:
            return self.pick(
                "true", f"{c} = $1", f"{c} < $1", f"{c} > $1", f"{c} % 5 = 0", f"{c} IN (1, 3, $1)", f"{c} IS NULL"
            )
        rows = f"FROM {self.relation(depth - 1)} {y} WHERE {self.pick(self.link(x, y), self.condition(y, 0))}"
        return self.pick("", "", "NOT ", f"{x}.k < 3 OR ") + self.pick(
            f"EXISTS (SELECT {rows})",
            f"{c} {self.pick('IN', 'IN', '> ALL', '< ANY')} (SELECT {self.column(y)} {rows})",
            f"({x}.a, {x}.k) IN (SELECT a, k {rows})",
            f"{c} {self.pick('=', '>')} (SELECT {self.pick('min', 'max', 'count')}({self.column(y)}) {rows})",
        )

    def relation(self, depth):
        if depth == 0 or self.random.random() < 0.2:
            return self.pick(*TABLES)
        x, y = self.alias(), self.alias()
        one, other = f"{self.relation(depth - 1)} {x}", f"{self.relation(self.pick(0, depth - 1))} {y}"
        both, link, order = f"{x}.k, {self.pick(x, y)}.a, {y}.b", self.link(x, y), self.order()
        window = self.pick("rank()", "sum(b)", "count(*)", "dense_rank()")
        over = self.pick("PARTITION BY a", "ORDER BY a", "PARTITION BY a ORDER BY k", "ORDER BY k DESC")
        near = self.pick("lead(b)", "lead(b, 3)", "lag(b, 2)", "lag(b, -1)", "sum(b)", "last_value(b)")
        frame = f"ROWS BETWEEN 2 PRECEDING AND {self.pick('1 PRECEDING', 'CURRENT ROW', '2 FOLLOWING')}"
        operation = f"{self.pick('INTERSECT', 'EXCEPT')} {self.pick('', 'ALL')}"
        query = self.pick(
            f"SELECT k, a, ({near} OVER (ORDER BY {order} {frame}))::int b FROM {one}",
            f"SELECT {order[0]} k, 1 a, 2 b FROM (SELECT * FROM {one} ORDER BY {order} LIMIT 5) w",
            f"WITH {x}c AS (SELECT * FROM {one} {self.limit()}) SELECT {both} FROM {x}c {x} JOIN {x}c {y} ON {link}",
            f"SELECT {both} FROM {one} JOIN {other} ON {link}",
            f"SELECT {both} FROM {one} {self.pick('LEFT', 'RIGHT')} JOIN {other} ON {link}",
            f"SELECT {both} FROM {one} {self.pick('', 'LEFT')} JOIN LATERAL (SELECT * FROM {other} WHERE {link} {self.limit()}) {y} ON true",
            f"SELECT k, a, (SELECT b FROM {other} WHERE {link} ORDER BY {order} LIMIT 1) FROM {one}",
            f"SELECT k, a, (SELECT min(k) + max(b) FROM {other} WHERE {link}) b FROM {one}",
            f"SELECT * FROM {one} WHERE {self.condition(x, depth)}",
            f"SELECT * FROM {one} {self.limit()}",
            f"SELECT * FROM {one} ORDER BY {order[0]} FETCH FIRST 4 ROWS WITH TIES",
            f"SELECT count(*)::int k, a, max(b) FILTER (WHERE k > 3) b FROM {one} GROUP BY a",
            f"SELECT sum(k)::int k, a, b FROM {one} GROUP BY a, b",
            f"SELECT DISTINCT k % 2 k, a, b FROM {one}",
            f"SELECT DISTINCT ON ({order[0]}) * FROM {one} ORDER BY {order}",
            f"SELECT k, a, ({window} OVER ({over}))::int b FROM {one}",
            f"SELECT n::int k, a, b FROM (SELECT *, row_number() OVER (ORDER BY {order}) n FROM {one}) w WHERE n <= 7",
            f"SELECT * FROM {one} UNION {self.pick('', 'ALL')} SELECT * FROM {other}",
            f"SELECT k % 3 k, a, 1 b FROM {one} {operation} SELECT k % 2, a, 1 FROM {other} WHERE {self.condition(y, 0)}",
            f"SELECT {both} FROM (VALUES (1, 3, NULL), ($1, 3, 5), (7, NULL, 5)) {x} (k, a, b) JOIN {other} ON {link}",
            f"SELECT k, a, g b FROM {one}, generate_series(1, b % 3) g",
            f"WITH RECURSIVE {x}r AS (SELECT * FROM {one} WHERE k = $1 UNION SELECT p.* FROM {x}r r JOIN plain p ON p.k = r.b) SELECT * FROM {x}r",
        )
        return f"({query})"

    def query(self):
        end = self.pick(self.limit, self.limit, f"ORDER BY {self.order()}")
        rows = f"FROM {self.relation(self.pick(1, 2, 2))} t WHERE {self.condition('t', 1)}"
        if self.random.random() < 0.75:
            return f"SELECT * {rows} {end}"
        # The small executor computes only a part of these, or runs after a routine.
        return self.pick(
            f"SELECT *, random() < 2 {rows} {end}",
            f"SELECT count(random()) {rows}",
            f"SELECT * {rows} AND k > same($1) {end}",
            f"SELECT * {rows} {self.pick('EXCEPT', 'INTERSECT ALL')} SELECT * FROM {self.relation(1)} u {end}",
            # PostgreSQL 15 does not sort by a column that an equality fixes, although ROLLUP adds NULLs to that column.
            # Any relation in `rows` may have such an equality, so the sort must not see the query.
            f"WITH totals AS MATERIALIZED (SELECT count(*) k, a, b {rows} GROUP BY ROLLUP (a, b)) SELECT * FROM totals {end}",
        )


def answers(connection, query, values):
    try:
        if len(values) == 1:
            return connection.execute(query.replace("$1", str(values[0])).replace("$2", "3")).fetchall()
        connection.execute(f"DEALLOCATE ALL; PREPARE q (int, bigint) AS {query}")
        return [connection.execute(f"EXECUTE q ({value}, {value})").fetchall() for value in values]
    except psycopg.Error as error:
        return f"{error.sqlstate} {error}"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ref", required=True)
    parser.add_argument("--dut", required=True)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--queries", type=int, default=300)
    parser.add_argument("--small-executor", choices=["auto", "on", "off"], default="on")
    parser.add_argument("--sharded", action="store_true", help="give NodeDB's tables shard_by or shards = 1")
    options = parser.parse_args()
    both = [psycopg.connect(dsn, autocommit=True, prepare_threshold=None) for dsn in (options.ref, options.dut)]
    for connection, setting in zip(both, ["jit = off", f"small_executor = {options.small_executor}"], strict=True):
        for statement in [f"SET {setting}", "DROP SCHEMA IF EXISTS lookups CASCADE", *SCHEMA.split(";")]:
            connection.execute(statement)
    if options.sharded:
        both[1].execute(SHARDING)
    failed = 0
    for number in range(options.queries):
        level = "SERIALIZABLE" if number >= options.queries // 2 else "REPEATABLE READ"
        if number == options.queries // 2:
            for connection in both:
                connection.execute("ROLLBACK")
        if number >= options.queries // 4 and both[1].info.transaction_status == psycopg.pq.TransactionStatus.IDLE:
            for connection in both:
                connection.execute(f"BEGIN ISOLATION LEVEL {level}; {WRITES}")
        generator = Generator(options.seed * 1_000_003 + number)
        query, values = generator.query(), generator.random.sample(range(9), 1 + number % 2)
        expected = answers(both[0], query, values)
        for seeks in "on", "off":
            both[1].execute(f"SET seek_plans = {seeks}")
            found = answers(both[1], query, values)
            if expected != found or isinstance(found, str) or level == "SERIALIZABLE":
                break
        if expected != found:
            failed += 1
            print(f"#{number} {values} seek_plans = {seeks}: {query};")
            print(f"  PostgreSQL: {str(expected)[:300]}\n  NodeDB:     {str(found)[:300]}")
        # An error has aborted the transaction. The next query gets a new one.
        if isinstance(expected, str) or isinstance(found, str):
            for connection in both:
                connection.execute("ROLLBACK")
    for connection in both:
        connection.execute("ROLLBACK")
        connection.execute("DROP SCHEMA lookups CASCADE")
    print(f"lookups: {options.queries - failed} passed {failed} failed")
    return failed > 0


if __name__ == "__main__":
    sys.exit(main())
