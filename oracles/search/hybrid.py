"""Fusion, facets, grouping sets and EXPLAIN WHY against a naive model.

The model keeps the rows in a dictionary. It tests conditions, sorts, fuses and counts in Python. It takes only the
distance and the text score of each row from the server, because other oracles check those. Queries run

* as the owner, and as a role from which a row policy hides rows;
* in a transaction that has written rows, and whose snapshot is older than the writes of another session.

With --cost, the CPU time of each feature is measured beside that of the statements that it replaces.
"""

import argparse
import collections
import random
import shutil
import sys
import tempfile

import psycopg

from search.fusion import fuse
from testbed.server import Server

WORDS = "ash birch cedar elm fir hazel larch maple oak pine rowan willow yew".split()
COLUMNS = ["id", "tenant", "kind", "price", "tags", "body", "embedding"]
SCHEMA = """
CREATE TABLE t (id INT PRIMARY KEY, tenant INT, kind TEXT, price INT, tags TEXT[], body TEXT, embedding VECTOR(3))
  WITH (engine = '{engine}');
CREATE INDEX ON t (kind);
CREATE INDEX ON t USING fulltext (body) WITH (analyzer = 'simple');
CREATE INDEX ON t USING hnsw (embedding vector_l2_ops);
CREATE ROLE reader;
GRANT ALL ON t TO reader;
ALTER TABLE t ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON t USING (tenant <> 0) WITH CHECK (true)
"""


def strict(column, test):
    return lambda row: None if row[column] is None else test(row[column])


def condition(draw, depth=0):
    """SQL, and a function that gives its value for a row."""
    n, word, kind = draw.randrange(100), draw.choice(WORDS), draw.choice("abcd")
    if depth < 2 and draw.random() < 0.25:
        (a, f), (b, g) = condition(draw, depth + 1), condition(draw, depth + 1)
        if draw.random() < 0.3:
            return f"NOT ({a})", lambda row: None if f(row) is None else not f(row)
        return f"({a} OR {b})", lambda row: True if f(row) or g(row) else None if None in (f(row), g(row)) else False
    return draw.choice(
        [
            (f"price < {n}", strict("price", lambda price: price < n)),
            (f"kind <> '{kind}'", strict("kind", lambda own: own != kind)),
            (f"kind = '{kind}'", strict("kind", lambda own: own == kind)),
            (f"text_match(t, '{word}')", strict("body", lambda body: word in body.split())),
            (
                f"id IN (SELECT generate_series(0, 2000, {n % 3 + 1}))",
                lambda row: row["id"] <= 2000 and row["id"] % (n % 3 + 1) == 0,
            ),
        ]
    )


def new_row(draw, key):
    values = [
        draw.choice("abcd"),
        draw.randrange(100),
        draw.choices(WORDS[:4], k=draw.randrange(4)),
        " ".join(draw.choices(WORDS, k=draw.randint(1, 5))),
        str([draw.randrange(6) for _ in range(3)]),
    ]
    return dict(zip(COLUMNS, [key, draw.randrange(3), *(None if draw.random() < 0.08 else value for value in values)]))


def facet(rows, column, limit):
    counts = collections.Counter()
    for row in rows:
        counts.update(set(row[column]) if isinstance(row[column], list) else [row[column]])
    ordered = sorted(counts.items(), key=lambda item: (-item[1], item[0] is not None, item[0]))
    return [{"value": value, "count": count} for value, count in ordered[:limit]]


class Run:
    def __init__(self, options):
        self.options, self.draw = options, random.Random(options.seed)
        self.passed = self.failed = 0

    def check(self, got, expected, what):
        self.passed += got == expected
        if got != expected:
            self.failed += 1
            print(f"FAILED: {what}\n  got      {got}\n  expected {expected}")

    def connect(self):
        return psycopg.connect(self.server.url(), autocommit=True)

    def ask(self, sql):
        return self.db.execute(sql).fetchall()

    def write(self, db, keys):
        """Replaces or deletes rows, and returns the new ones."""
        rows = {key: new_row(self.draw, key) for key in keys if self.draw.random() < 0.8}
        db.execute("DELETE FROM t WHERE id = ANY (%s)", [list(keys)])
        with db.cursor().copy("COPY t FROM STDIN") as copy:
            for row in rows.values():
                copy.write_row(list(row.values()))
        return rows

    def ranked(self, expression, rows, depth):
        """A ranking as `fuse` takes it."""
        values, is_score = dict(self.ask(f"SELECT id, {expression} FROM t")), "bm25" in expression
        keys = [row["id"] for row in rows if values[row["id"]] is not None and (not is_score or values[row["id"]] > 0)]
        keys.sort(key=lambda key: (-values[key] if is_score else values[key], key))
        words = len(expression.split("'")[1].split()) if is_score else 0
        return words, [(key, values[key]) for key in keys[:depth]]

    def order(self, rows, limit, offset):
        """An ORDER BY clause, the score as SQL, and the keys with their scores in that order."""
        draw = self.draw
        distance = lambda: f"embedding <-> '{[draw.randrange(6) for _ in range(3)]}'"
        score = lambda: f"bm25_score(t, '{' '.join(draw.sample(WORDS, draw.randint(1, 2)))}')"
        if draw.random() < 0.25:
            rows = sorted(rows, key=lambda row: (row["price"] is not None, -(row["price"] or 0), row["id"]))
            return "price DESC, id", "price", [(row["id"], row["price"]) for row in rows]
        rankings = [distance(), score()] + draw.choice([[], [], [distance()], [score()]])
        weights, k, depth, named = [1.0] * len(rankings), 60, max(100, limit + offset), []
        if draw.random() < 0.5:
            weights = [draw.choice([0.25, 0.7, 1.0, 3.0]) for _ in rankings]
            named.append(f"weights => ARRAY{weights}")
        if draw.random() < 0.3:
            k = draw.choice([0, 1, 20])
            named.append(f"k => {k}")
        if draw.random() < 0.4:
            depth = draw.choice([1, 7, 30])
            named.append(f"depth => {depth}")
        elif offset and depth > 100:
            named.append(f"depth => {depth}")
        strength = draw.random() < 0.7
        if not strength:
            named.append("strength => false")
        lists = [self.ranked(ranking, rows, depth) for ranking in rankings]
        call = f"rrf({', '.join(rankings + named)})"
        return f"{call} DESC", call, fuse(lists, weights, k, strength)

    def question(self, visible):
        draw = self.draw
        conditions = [condition(draw) for _ in range(draw.randrange(3))]
        where = " WHERE " + " AND ".join(sql for sql, _ in conditions) if conditions else ""
        rows = [row for row in visible.values() if all(test(row) for _, test in conditions)]
        limit, offset = draw.choice([1, 5, 10, 120]), draw.choice([0, 0, 3])
        order, score, ordered = self.order(rows, limit, offset)
        page, tail = ordered[offset : offset + limit], f"FROM t{where} ORDER BY {order} LIMIT {limit} OFFSET {offset}"

        facets = [
            (column, draw.choice([None, 2, 5]))
            for column in draw.sample(["kind", "price", "tags", "tenant"], draw.randrange(4))
        ]
        items = ["id", score, "count(*) OVER ()"] + [
            f"facet({column}, {most or 'NULL'}) OVER ()" for column, most in facets
        ]
        beside = (len(rows), *(facet(rows, column, most) for column, most in facets))
        sql = f"SELECT {', '.join(items)} {tail}"
        self.check(self.ask(sql), [(*row, *beside) for row in page], sql)

        sql = f"SELECT GROUPING(kind, tenant), kind, tenant, count(*), sum(price) FROM t{where} GROUP BY CUBE (kind, tenant)"
        groups = {(3, None, None): []}
        for row in rows:
            for key in [
                (0, row["kind"], row["tenant"]),
                (1, row["kind"], None),
                (2, None, row["tenant"]),
                (3, None, None),
            ]:
                groups.setdefault(key, []).append(row["price"])
        total = lambda prices: sum(filter(None, prices)) if any(price is not None for price in prices) else None
        self.check(
            sorted(self.ask(sql), key=repr),
            sorted(((*key, len(all), total(all)) for key, all in groups.items()), key=repr),
            sql,
        )

        key = (
            draw.choice(ordered[: 2 * limit + offset])[0]
            if ordered and draw.random() < 0.5
            else draw.randrange(self.options.rows)
        )
        self.why(
            f"EXPLAIN WHY {key} SELECT id {tail}", visible.get(key), conditions, [key for key, _ in ordered], dict(page)
        )

    def why(self, sql, row, conditions, ordered, page):
        steps = self.ask(sql)
        if row is None:
            return self.check(steps, [("result", None, "no such row", False, None)], sql)
        truths, key = [test(row) for _, test in conditions], row["id"]
        self.check([step[3] for step in steps if step[0].startswith("condition") and "." not in step[0]], truths, sql)
        if not all(truths):
            reason = f"excluded by condition {[bool(truth) for truth in truths].index(False) + 1}"
        else:
            reason = (
                "returned"
                if key in page
                else "outside of LIMIT and OFFSET"
                if key in ordered
                else "in none of the rankings"
            )
        self.check(
            steps[-1], ("result", None, reason, key in page, ordered.index(key) + 1 if key in ordered else None), sql
        )

    def questions(self, rows):
        for _ in range(self.options.queries):
            is_restricted = self.draw.random() < 0.4
            self.db.execute("SET ROLE reader" if is_restricted else "RESET ROLE")
            self.question({key: row for key, row in rows.items() if row["tenant"] or not is_restricted})
        self.db.execute("RESET ROLE")

    def run(self, engine):
        self.db = self.connect()
        self.db.execute(SCHEMA.format(engine=engine))
        rows = self.write(self.db, range(self.options.rows))
        self.db.execute("CHECKPOINT")
        if self.options.cost:
            return self.cost()
        self.db.execute("SET vector_recall = 1")
        self.questions(rows)
        self.db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        own = range(0, self.options.rows, 9)
        rows = {key: row for key, row in rows.items() if key not in own} | self.write(self.db, own)
        with self.connect() as other:
            self.write(other, range(1, self.options.rows, 3))
        self.questions(rows)

    def cost(self):
        near, words = "embedding <-> '[1,2,3]'", "bm25_score(t, 'oak yew')"
        keys = [f"price % {n}" for n in range(2, 18)] + ["kind", "tenant", "price", "kind IS NULL"]
        rows = "FROM t WHERE price < 90"
        cases = {
            "top 10 by distance": [f"SELECT id {rows} ORDER BY {near} LIMIT 10"],
            "two rankings of 100": [
                f"SELECT id {rows} ORDER BY {order} LIMIT 100" for order in [near, f"{words} DESC"]
            ],
            "rrf": [f"SELECT id {rows} ORDER BY rrf({near}, {words}) DESC LIMIT 10"],
            "20 GROUP BY": [f"SELECT {key}, count(*) {rows} GROUP BY 1" for key in keys],
            "top 10 and 20 facets": [
                f"SELECT id, {', '.join(f'facet({key}, 10) OVER ()' for key in keys)} {rows} ORDER BY {near} LIMIT 10"
            ],
            "EXPLAIN WHY": [f"EXPLAIN WHY 5 SELECT id {rows} ORDER BY {near} LIMIT 10"],
        }
        for name, statements in cases.items():
            for _ in range(2):  # The first round fills caches.
                before = self.server.cpu_seconds()
                for sql in statements * self.options.queries:
                    self.ask(sql)
            print(f"{name:22} {(self.server.cpu_seconds() - before) / self.options.queries * 1000:9.2f} ms of CPU time")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rows", type=int, default=400)
    parser.add_argument("--queries", type=int, default=100, help="for each server, outside and inside of a transaction")
    parser.add_argument(
        "--servers", default="1:document_strict,2:columnar,4:document_strict", help="cores and engine of each"
    )
    parser.add_argument("--cost", action="store_true")
    run = Run(parser.parse_args())
    for cores, engine in (server.split(":") for server in run.options.servers.split(",")):
        folder = tempfile.mkdtemp(prefix="ndb-hybrid-")
        run.server = Server(run.options.ndb, f"{folder}/data", cores)
        try:
            run.run(engine)
        finally:
            run.server.kill()
            shutil.rmtree(folder, ignore_errors=True)
    print(f"hybrid: {run.passed} passed {run.failed} failed")
    sys.exit(1 if run.failed else 0)


if __name__ == "__main__":
    main()
