"""Every kind of search in every place of a query, and under random row policies, against a model.

A case combines a feature (ranked text, nearest vectors, fusion, facets, highlights), a place (a view, a subquery, a
partitioned table) and a source of its words and its vector (constants, subqueries, routines, the rows of a join). The
model holds only the rows that the role may see, so scores that count a hidden row differ. The plan of a ranking must
name its index. Texts and vectors have many ties.

    python -m search.search_places --ndb ../target/debug/ndb [--share 1] [--policies 200] [--seed 1]
"""

import argparse
import collections
import copy
import itertools
import math
import random
import sys

import psycopg

from search.fusion import fuse
from testbed.server import Server

Row = collections.namedtuple("Row", "id shop body v")
WORDS = ["tea", "milk", "green", "cup", "honey", "pot"]
ASKS = [(1, "tea", [0, 1]), (2, "milk green", [3, 2]), (3, "tea", [2, 2]), (4, "absent", [0, 1])]
COLUMNS = "id int, shop int, body text, v vector(2)"
TABLES = {
    "plain": f"({COLUMNS}, PRIMARY KEY (id))",
    "paired": f"({COLUMNS}, part int DEFAULT 0, PRIMARY KEY (id, part)) WITH (shards = 1)",
    "keyless": f"({COLUMNS})",
    "parted": f"({COLUMNS}, PRIMARY KEY (id)) PARTITION BY RANGE (id)",
    "scattered": f"({COLUMNS}) PARTITION BY RANGE (id)",
}
SCHEMA = """
CREATE TABLE asks (id int PRIMARY KEY, words text, v vector(2));
CREATE TABLE shares (doc int, shop int, who text);
CREATE FUNCTION words_of(n int) RETURNS text STABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT words FROM asks WHERE id = n); END';
CREATE FUNCTION vector_of(n int) RETURNS vector STABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT v FROM asks WHERE id = n); END';
CREATE FUNCTION is_odd(n int) RETURNS bool STABLE LANGUAGE plpgsql AS 'BEGIN RETURN coalesce(n, 1) % 2 = 1; END';
CREATE FUNCTION is_third(n int) RETURNS bool VOLATILE LANGUAGE plpgsql AS 'BEGIN RETURN n % 3 = 0; END';
CREATE FUNCTION shared() RETURNS SETOF int STABLE SECURITY DEFINER LANGUAGE sql AS 'SELECT doc FROM shares';
CREATE TABLE members AS SELECT n AS doc, role FROM generate_series(0, 99) n, generate_series(0, n % 3) role;
CREATE ROLE ada
"""
VIEWS = """
CREATE VIEW {t}_view WITH (security_invoker) AS SELECT v, body, shop, id FROM {t} WHERE id > 9;
CREATE VIEW {t}_barrier WITH (security_invoker, security_barrier) AS SELECT * FROM {t} WHERE id + 1 > 10;
CREATE VIEW {t}_listed WITH (security_invoker, security_barrier) AS SELECT * FROM {t} WHERE id IN (SELECT generate_series(10, 99));
CREATE VIEW {t}_joined WITH (security_invoker, security_barrier) AS SELECT t.* FROM {t} t JOIN members ON doc = id WHERE doc > 9 AND role = 0;
CREATE VIEW {t}_matched WITH (security_invoker, security_barrier) AS SELECT * FROM {t} WHERE id > 9 OR text_match(body, 'absent')
"""
# The FROM item, the least id that it shows, and the least id that its scores count.
PLACES = {
    "table": ("{t}", 0, 0),
    "view": ("{t}_view", 10, 0),
    "barrier": ("{t}_barrier", 10, 10),
    "barrier with a subquery": ("{t}_listed", 10, 10),
    "subquery": (
        "(SELECT id, shop, b AS body, v FROM (SELECT id, shop, body AS b, v FROM {t}) x WHERE id >= 45)",
        45,
        0,
    ),
    "cte": ("(WITH c AS (SELECT * FROM {t}_view) SELECT * FROM c)", 10, 0),
    "barrier with a match": ("{t}_matched", 10, 10),
}
# Here the executor may sort.
UNRANKED_PLACES = {
    "barrier with a join": ("{t}_joined", 10, 10),
    "shared cte": ("(WITH c AS (SELECT * FROM {t} LIMIT 99) SELECT b.* FROM c a JOIN c b ON a.id = b.id)", 0, 0),
    "grouping": ("(SELECT id, body, v, count(*) FROM {t} JOIN members ON doc = id GROUP BY 1, 2, 3)", 0, 0),
    "distinct": ("(SELECT DISTINCT id, body, v FROM {t}, generate_series(1, 2))", 0, 0),
    "union all": ("(SELECT * FROM {t} WHERE id < 30 UNION ALL SELECT * FROM {t} WHERE id >= 30)", 0, 0),
    "union": ("(SELECT * FROM {t} WHERE id < 40 UNION SELECT * FROM {t} WHERE id >= 20)", 0, 0),
    "intersect": ("(TABLE {t} INTERSECT SELECT * FROM {t} WHERE id > 9)", 10, 0),
    "except": ("(TABLE {t} UNION ALL TABLE {t} EXCEPT SELECT * FROM {t} WHERE id < 10)", 10, 0),
}
PLACES |= UNRANKED_PLACES
# The words, the vector, and what follows the searched relation in FROM.
SOURCES = {
    "constant": ("'milk green'", "'[3, 2]'", ""),
    "subquery": ("(SELECT words FROM asks WHERE id = 2)", "(SELECT v FROM asks WHERE id = 2)", ""),
    "routine": ("words_of(2)", "vector_of(2)", ""),
    "join": ("a.words", "a.v", ", (SELECT words, v FROM asks WHERE id = 2) a"),
    "lateral": ("a.words", "a.v", ""),
}
TERMS = [
    "shop = {n}",
    "id IN (SELECT doc FROM shares WHERE who = 'ada')",
    "shop IN (SELECT shop FROM shares WHERE doc < {n}0)",
    "id NOT IN (SELECT doc FROM shares WHERE shop = {n})",
    "EXISTS (SELECT FROM shares s WHERE s.doc = {t}.id AND s.shop <> {n})",
    "EXISTS (SELECT FROM shares s WHERE s.doc > {t}.id AND s.shop = {t}.shop)",
    "EXISTS (SELECT FROM shares WHERE doc = {n})",
    "id > (SELECT avg(doc) FROM shares WHERE shop = {n})",
    "(SELECT count(*) FROM shares s WHERE s.shop = {t}.shop) > 5 + {n}",
    "id = ANY (ARRAY(SELECT doc FROM shares))",
    "id IN (SELECT shared())",
    "is_odd(shop)",
    "is_odd({n})",
    "is_third(id + shop)",
    "{n} > 1",
    "CASE WHEN shop > 0 THEN id / shop IN (SELECT doc FROM shares) END",
]


class Model:
    """The rows that a query sees, and those that its scores count."""

    def __init__(self, rows, counted):
        self.rows, self.texts = rows, [row.body.split() for row in counted if row.body]

    def matches(self, words):
        return [row for row in self.rows if row.body and set(words.split()) <= set(row.body.split())]

    def score(self, row, words):
        if row.body is None:
            return None
        own, total = row.body.split(), 0.0
        norm = 1.2 * (0.25 + 0.75 * len(own) / (sum(map(len, self.texts)) / len(self.texts)))
        for word in words.split():
            having, times = sum(word in text for text in self.texts), own.count(word)
            total += math.log(1 + (len(self.texts) - having + 0.5) / (having + 0.5)) * times * 2.2 / (times + norm)
        return total

    def best(self, words, rows):
        return sorted(((row.id, self.score(row, words)) for row in rows), key=lambda x: 1 if x[1] is None else -x[1])

    def nearest(self, v):
        return sorted(((row.id, math.dist(row.v, v)) for row in self.rows), key=lambda x: x[1])

    def fused(self, words, v):
        return fuse([(0, self.nearest(v)), (len(words.split()), [x for x in self.best(words, self.rows) if x[1]])])

    def fused_members(self, words, v):
        """A row has as many members with a role above 0 as the remainder of its id says."""
        members = copy.copy(self)
        members.rows = [row for row in self.rows if row.id % 3]
        return [pair for pair in members.fused(words, v) for _ in range(pair[0] % 3)]

    def facet(self, words):
        counts = collections.Counter(row.id % 3 for row in self.matches(words))
        return [{"value": value, "count": n} for value, n in sorted(counts.items(), key=lambda x: (-x[1], x[0]))]


def marked(row, words):
    return " ".join(f"<b>{word}</b>" if word in words.split() else word for word in row.body.split())


MATCH, SCORE = "text_match(d, {w})", "bm25_score(d, {w})"
# The query, the index that must rank, and the model's answer for some words and a vector.
FEATURES = {
    "count": (f"SELECT count(*) FROM {{d}} WHERE {MATCH}", None, lambda m, w, v: [(len(m.matches(w)),)]),
    "best": (
        f"SELECT id, {SCORE} FROM {{d}} WHERE {MATCH} ORDER BY 2 DESC LIMIT 4 OFFSET 1",
        "fulltext",
        lambda m, w, v: m.best(w, m.matches(w))[1:5],
    ),
    "late page": (
        f"SELECT id, {SCORE} FROM {{d}} ORDER BY 2 DESC LIMIT 25 OFFSET 8",
        "fulltext",
        lambda m, w, v: m.best(w, m.rows)[8:33],
    ),
    "all scores": (
        f"SELECT id, {SCORE} FROM {{d}} WHERE 1 / (id - {{hidden}}) < 9 ORDER BY id",
        None,
        lambda m, w, v: sorted(m.best(w, m.rows)),
    ),
    "nearest": (
        "SELECT id, d.v <-> {v} FROM {d} ORDER BY 2 LIMIT 5 OFFSET 3",
        "hnsw",
        lambda m, w, v: m.nearest(v)[3:8],
    ),
    "nearest match": (
        f"SELECT id, d.v <-> {{v}} FROM {{d}} WHERE {MATCH} ORDER BY 2 LIMIT 3",
        "hnsw",
        lambda m, w, v: Model(m.matches(w), []).nearest(v)[:3],
    ),
    "fusion": (
        f"SELECT id, rrf(d.v <-> {{v}}, {SCORE}) FROM {{d}} ORDER BY 2 DESC LIMIT 5",
        "fulltext",
        lambda m, w, v: m.fused(w, v)[:5],
    ),
    **{
        f"fusion of members by {link}": (
            f"SELECT id, rrf(d.v <-> {{v}}, {SCORE}) FROM {{d}}, members WHERE {link} AND role > 0 ORDER BY 2 DESC LIMIT 7",
            "fulltext",
            lambda m, w, v: m.fused_members(w, v)[:7],
        )
        for link in ("doc = id", "doc BETWEEN id AND id")
    },
    "two scores": (
        f"SELECT id, {SCORE}, bm25_score(d, 'cup') FROM {{d}} WHERE bm25_score(d, 'pot') = 0 ORDER BY id",
        None,
        lambda m, w, v: [(row.id, m.score(row, w), m.score(row, "cup")) for row in m.rows if m.score(row, "pot") == 0],
    ),
    "facet": (
        f"SELECT id, facet(id % 3) OVER () FROM {{d}} WHERE {MATCH} ORDER BY {SCORE} DESC LIMIT 2",
        None,
        lambda m, w, v: [(id, m.facet(w)) for id, _ in m.best(w, m.matches(w))[:2]],
    ),
    "highlight": (
        "SELECT id, highlight(body, {w}) FROM {d} WHERE text_search(body, {w}) ORDER BY id",
        None,
        lambda m, w, v: [(row.id, marked(row, w)) for row in m.matches(w)],
    ),
}
# Each query returns the pairs of a search and a match. The letters name the sides whose other rows it returns too.
JOINS = [
    (f"asks a JOIN {{d}} ON {MATCH}", ""),
    (f"{{d}}, asks a, asks b WHERE b.id = a.id AND {MATCH}", ""),
    (f"asks a LEFT JOIN {{d}} ON {MATCH}", "a"),
    (f"{{d}} LEFT JOIN asks a ON {MATCH}", "d"),
    (f"{{d}} RIGHT JOIN asks a ON {MATCH}", "a"),
    (f"asks a FULL JOIN {{d}} ON {MATCH}", "ad"),
    (f"asks a, {{d}} WHERE {MATCH} OR d.id < 0", ""),
    ("asks a, {d} WHERE EXISTS (SELECT FROM asks b WHERE b.id = a.id AND text_match(d, b.words))", ""),
]


def is_refused(place, source):
    """Whether docs/guides/text.md lists a combination as refused. `source` is a key of SOURCES or an item of JOINS."""
    if place == "shared cte":
        return source != "constant"
    needs_key = source in JOINS and ("d" in source[1] or "EXISTS" in source[0])
    return needs_key and place in UNRANKED_PLACES and "barrier" not in place


class Oracle:
    def __init__(self, connection, rng):
        self.run, self.rng, self.passed, self.failed, self.policy = connection.execute, rng, 0, 0, ""
        shop = lambda: rng.choice([0, 1, 2, 3, None])
        text = lambda: " ".join(rng.choices(WORDS, k=rng.randrange(6))) or None
        self.rows = [Row(id, shop(), text(), [rng.randrange(4), rng.randrange(4)]) for id in range(60)]
        self.run(SCHEMA)
        insert = connection.cursor().executemany
        insert("INSERT INTO asks VALUES (%s, %s, %s)", [(id, words, str(v)) for id, words, v in ASKS])
        shares = [(rng.choice([*range(60), None, None]), shop(), rng.choice(["ada", "bob"])) for _ in range(40)]
        insert("INSERT INTO shares VALUES (%s, %s, %s)", shares)
        for t, definition in TABLES.items():
            self.run(f"CREATE TABLE {t} {definition}")
            for n in (0, 20, 40) if "PARTITION" in definition else ():
                self.run(f"CREATE TABLE {t}{n} PARTITION OF {t} FOR VALUES FROM ({n}) TO ({n + 20})")
            self.run(f"CREATE INDEX ON {t} USING fulltext (body) WITH (analyzer = 'simple')")
            self.run(f"CREATE INDEX ON {t} USING hnsw (v vector_l2_ops)")
            insert(f"INSERT INTO {t} VALUES (%s, %s, %s, %s)", [(*row[:3], str(row.v)) for row in self.rows])
            self.run(f"ALTER TABLE {t} ENABLE ROW LEVEL SECURITY; {VIEWS.format(t=t)}")
        self.run("GRANT SELECT ON ALL TABLES IN SCHEMA public TO ada; SET vector_recall = 1")

    def check(self, sql, expected, is_ordered, index=None):
        def normal(rows):
            rows = [tuple(round(x, 5) if isinstance(x, float) else x for x in row) for row in rows]
            return rows if is_ordered else sorted(rows, key=lambda row: str(row[:2]))

        try:
            found = normal(self.run(sql).fetchall())
            problem = found != normal(expected) and f"{found[:9]} instead of {normal(expected)[:9]}"
            plan = [line for (line,) in self.run(f"EXPLAIN {sql}")]
            if index and expected and not any("ranked by" in line and index in line for line in plan):
                problem = problem or "no index ranks:\n" + "\n".join(plan)
        except psycopg.Error as error:
            problem = f"{error.sqlstate} {error}"
        self.passed, self.failed = self.passed + (not problem), self.failed + bool(problem)
        if problem:
            print(f"FAILED {sql}{self.policy}\n  {problem}")

    def case(self, rows, table, place, feature, source):
        item, shown, counted = PLACES[place]
        model = Model([row for row in rows if row.id >= shown], [row for row in rows if row.id >= counted])
        item = item.format(t=table) + " d"
        if is_refused(place, source):
            return None
        if feature == "join":
            return self.join(model, item, *source)
        (query, index, answer), (words, vector, other) = FEATURES[feature], SOURCES[source]
        # Without a primary key, a policy may stay a barrier. Conditions that can fail are then tested above the scan.
        if self.policy and "PRIMARY" not in TABLES[table] and "barrier" in place:
            index = None
        if place in UNRANKED_PLACES or "rrf" in query and source == "join":
            index = None
        hidden = next((row.id for row in reversed(self.rows) if row not in rows), -1)
        sql = query.format(d=item + other, w=words, v=vector, hidden=hidden)
        if source == "lateral":
            expected = [(id, *row) for id, *ask in ASKS for row in answer(model, *ask)]
            return self.check(f"SELECT a.id, x.* FROM asks a, LATERAL ({sql}) x", expected, False, index)
        return self.check(sql, answer(model, *ASKS[1][1:]), True, index)

    def join(self, model, item, clauses, preserved):
        pairs = [(id, row.id, model.score(row, words)) for id, words, _ in ASKS for row in model.matches(words)]
        pairs += [(id, None, None) for id, *_ in ASKS if "a" in preserved and all(x[0] != id for x in pairs)]
        pairs += [(None, id, None) for id, *_ in model.rows if "d" in preserved and all(x[1] != id for x in pairs)]
        self.check(f"SELECT a.id, d.id, {SCORE} FROM {clauses}".format(d=item, w="a.words"), pairs, False)

    def write(self, table, source):
        """Scores of the written rows count the whole table as it was before the statement."""
        (words, _, other), model = SOURCES[source], Model(self.rows, self.rows)
        score, scores = SCORE.format(w=words), model.best(ASKS[1][1], self.rows)
        found = [(id, int(value * 100)) for id, value in scores if value and value > 0.9]
        update = f"UPDATE {table} d SET shop = floor({score} * 100), body = 'milk' {other.replace(',', 'FROM', 1)}"
        delete = f"DELETE FROM {table} d {other.replace(',', 'USING', 1)}"
        for start, shown, expected in (update, "id, shop", found), (delete, "id", [row[:1] for row in found]):
            self.run("BEGIN")
            self.check(f"{start} WHERE {score} > 0.9 RETURNING {shown}", expected, False)
            self.run("ROLLBACK")

    def condition(self, table, depth):
        if depth == 0 or self.rng.random() < 0.3:
            return self.rng.choice(TERMS).format(t=table, n=self.rng.randrange(4))
        form = self.rng.choice(["({} OR {})", "({} OR {})", "({} AND {})", "NOT ({})"])
        return form.format(self.condition(table, depth - 1), self.condition(table, depth - 1))

    def under_policy(self, table, searches):
        condition = self.condition(table, 2)
        ids = {id for (id,) in self.run(f"SELECT id FROM {table} WHERE {condition}")}
        rows, self.policy = [row for row in self.rows if row.id in ids], f" -- under {condition}"
        self.run(f"CREATE POLICY p ON {table} USING ({condition}); SET ROLE ada")
        for feature in "best", "nearest", "fusion", "all scores":
            self.case(rows, table, "table", feature, "constant")
        for search in self.rng.sample(searches, 4):
            self.case(rows, table, self.rng.choice(list(PLACES)), *search)
        self.run(f"RESET ROLE; DROP POLICY p ON {table}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--share", type=float, default=1, help="the part of the combinations that runs")
    parser.add_argument("--policies", type=int, default=200)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    rng = random.Random(options.seed)
    searches = list(itertools.product(FEATURES, SOURCES))
    searches += [("join", join) for join in JOINS]
    with Server(options.ndb) as server, psycopg.connect(server.url(), autocommit=True) as connection:
        oracle = Oracle(connection, rng)
        for table, place, search in itertools.product(TABLES, PLACES, searches):
            if rng.random() < options.share:
                oracle.case(oracle.rows, table, place, *search)
        for table, source in itertools.product(TABLES, ["constant", "subquery", "join"]):
            oracle.write(table, source)
        for table in itertools.islice(itertools.cycle(TABLES), options.policies):
            oracle.under_policy(table, searches)
    print(f"hybrid: {oracle.passed} passed {oracle.failed} failed")
    return 1 if oracle.failed else 0


if __name__ == "__main__":
    sys.exit(main())
