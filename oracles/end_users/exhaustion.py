"""No expression of a client is evaluated for a hidden row, not even tentatively.

An error of such an attempt can be discarded, but a limit on memory ends the statement. So each statement has an expression
that exhausts the subject's memory for the hidden rows, and for no others.
"""

import itertools
import random

import psycopg

from .budgets import limit

TABLES = """CREATE TABLE members (who text, team int, PRIMARY KEY (who, team)); INSERT INTO members VALUES ('eve', 1);
CREATE TABLE keys (id int PRIMARY KEY, word text); INSERT INTO keys SELECT g, 'a' FROM generate_series(1, 9) g;
CREATE FUNCTION is_member(t int) RETURNS bool STABLE LANGUAGE plpgsql AS 'BEGIN RETURN t = 1; END';
GRANT SELECT ON members, keys TO $role; GRANT RESTRICTED ACCESS ON keys"""
TABLE = """CREATE TABLE docs (id int PRIMARY KEY, owner text, team int, n int, secret text, body text, v vector(2))
    WITH (engine = '{}');
INSERT INTO docs SELECT g, (ARRAY['eve', 'ada', NULL])[g % 3 + 1], (ARRAY[1, 2, NULL])[g % 3 + 1], g % 2,
    CASE WHEN g % 3 = 0 THEN 'a' ELSE 'tea' END, 'word', ARRAY[g, 1]::vector FROM generate_series(1, 300) g;
CREATE INDEX ON docs (n); CREATE INDEX ON docs USING fulltext (body); GRANT ALL ON docs TO $role"""
CONDITIONS = [
    "owner = 'eve'",
    "lower(owner) = 'eve'",
    "owner = 'eve' OR team + 0 = 7",
    "team IN (SELECT team FROM members WHERE who = 'eve')",
    "id < 0 OR EXISTS (SELECT FROM members WHERE who = lower('EVE') AND team = docs.team)",
    "is_member(team)",
]
# The planner knows that the functions of the second one raise no error.
VALUES = [
    "length(repeat(secret, CASE WHEN secret > 'guess' THEN 9000000 ELSE 1 END))",
    f"length(concat_ws(CASE WHEN secret > 'guess' THEN repeat('x', 400000) ELSE '' END{', secret' * 60}))",
    "length(CASE WHEN secret > 'guess' THEN repeat(secret, 9000000) ELSE 'a' END)",
]
FILTERS = [
    "$x > 0",
    "id = 1 AND $x > 0",
    "id IN (1, 2, 3) AND $x > 0",
    "id < 20 AND $x > 0",
    "n = 1 AND $x > 0",
    "n = 1 OR $x > 0",
    "NOT ($x = 0 OR n = 7)",
    "$x > 0 AND $x < 999",
    "text_match(body, 'word') AND $x > 0",
    "$x IN (SELECT id FROM keys)",
    "EXISTS (SELECT FROM keys WHERE keys.id = $x)",
    "(SELECT count(*) FROM keys WHERE keys.id < $x) >= 0",
]
STATEMENTS = [
    *(
        form.format(condition)
        for condition in FILTERS
        for form in [
            "SELECT id FROM $t WHERE {}",
            "SELECT count(*) FROM $t WHERE {}",
            "SELECT id FROM $t WHERE {} ORDER BY n LIMIT 2",
            "SELECT n, max(id) FROM $t WHERE {} GROUP BY n",
            "SELECT id FROM $t WHERE {} ORDER BY v <-> '[0,0]' LIMIT 2",
            "SELECT id FROM $t WHERE {} LIMIT 2 FOR UPDATE",
            "UPDATE $t SET n = n WHERE {}",
            "DELETE FROM $t WHERE {} AND n = 7",
        ]
    ),
    "SELECT $x FROM $t",
    "SELECT $x FROM $t WHERE id = 1",
    "SELECT id FROM $t ORDER BY $x LIMIT 1",
    "SELECT sum($x) FROM $t",
    "SELECT count(*) FILTER (WHERE $x > 0) FROM $t",
    "SELECT $x FROM $t GROUP BY 1",
    "SELECT DISTINCT $x FROM $t",
    "SELECT secret FROM $t GROUP BY secret HAVING $x > 0",
    "SELECT rank() OVER (ORDER BY $x) FROM $t",
    "SELECT id FROM $t WHERE text_match(body, 'word') AND $x > 0 ORDER BY bm25_score(body, 'word') DESC LIMIT 2",
    "SELECT FROM keys JOIN $t d ON d.id = keys.id AND $x > length(word) - 1",
    "SELECT FROM keys JOIN $t d ON $x = keys.id",
    "SELECT FROM keys LEFT JOIN $t d ON d.id = keys.id AND $x > 0",
    "SELECT FROM keys FULL JOIN $t d ON d.id = keys.id AND $x > 0",
    "SELECT (SELECT $x FROM $t d WHERE d.id = keys.id) FROM keys",
    "SELECT FROM keys WHERE NOT EXISTS (SELECT FROM $t d WHERE d.id = keys.id AND $x > keys.id)",
    "SELECT FROM keys, LATERAL (SELECT FROM $t d WHERE d.n = keys.id AND $x > 0 ORDER BY d.id LIMIT 1) l",
    "SELECT FROM $t, generate_series(1, $x)",
    "SELECT FROM (SELECT secret FROM $t UNION ALL SELECT word FROM keys) u WHERE $x > 0",
    "WITH c AS (SELECT * FROM $t) SELECT FROM c JOIN (SELECT id FROM c) e USING (id) WHERE $x > 0",
    "UPDATE $t SET n = n + 0 * $x",
    "UPDATE $t SET n = n + 0 * $x WHERE id = 1",
    "UPDATE $t d SET n = n FROM keys WHERE d.id = keys.id AND $x > 0",
    "DELETE FROM $t WHERE id = 1 RETURNING $x",
    "MERGE INTO docs d USING keys ON d.id = keys.id AND $x > 0 WHEN MATCHED AND $x > 0 THEN UPDATE SET n = n",
    "INSERT INTO $t AS d (id, owner, team) VALUES (1, 'eve', 1) ON CONFLICT (id) DO UPDATE SET n = 1 WHERE $d > 0",
]


# Comparisons may run before a policy, but not these: they fail, or need much memory.
COMPARISONS = [
    "ARRAY[ROW(1)] = ARRAY[ROW('a'::text)]",
    "interval '3000000 hours' IS NULL",
    "took > %(long)s",
    "(id < 0 OR (id > 0 AND " * 20 + "1 / (id - 1) > 0" + "))" * 20,
    "doc > %(tree)s::jsonb",
    "tags > %(many)s::text[]",
]


def failing_comparisons(site, eve):
    site.sql("""CREATE TABLE logs (id int PRIMARY KEY, team int, secret text, took interval, doc jsonb, tags text[]);
        INSERT INTO logs VALUES (1, 2, 'tea', '1 day', '{"k": 1}', '{a}');
        ALTER TABLE logs ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON logs USING (false); GRANT ALL ON logs TO $role""")
    values = {"long": "3000000 hours", "tree": '{"k":[' + "[0]," * 100000 + "0]}", "many": "{" + "a," * 200000 + "a}"}
    forms = [
        "SELECT FROM logs WHERE id = 1 AND {}",
        "SELECT FROM logs WHERE {} AND 1 / team >= 0",
        "DELETE FROM logs WHERE {}",
    ]

    def answer(sql):
        try:
            return eve.connection.execute(sql, values).rowcount
        except psycopg.Error as error:
            return error.sqlstate

    for policy in ["abs(team) = 1", CONDITIONS[3]]:
        site.sql(f"ALTER POLICY own ON logs USING ({policy})")
        for form, test in itertools.product(forms, COMPARISONS):
            right, wrong = (answer(form.format(f"(secret < '{guess}' OR {test})")) for guess in "au")
            site.same(right, wrong, f"{policy}: {form.format(test)}")


def run(site, options):
    site.sql(TABLES)
    limit(site, "memory = '8MB', requests_per_second = 'unlimited'")
    eve, rng = site.user("eve"), random.Random(options.seed)
    for value in VALUES:
        site.same(eve.postgres(f"SELECT {value} FROM (VALUES ('a'), ('tea')) t (secret)"), "53N01", value)
    failing_comparisons(site, eve)
    cases = list(itertools.product(STATEMENTS, VALUES))
    for engine in ["document_strict", "columnar"]:
        site.sql(TABLE.format(engine))
        for condition, name in itertools.product(CONDITIONS, ["docs", "shown"]):
            site.sql(
                f"ALTER TABLE docs ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON docs USING ({condition})"
                if name == "docs"
                else f"""DROP POLICY own ON docs; CREATE VIEW shown AS SELECT * FROM docs WHERE {condition};
                    GRANT ALL ON shown TO $role; GRANT RESTRICTED ACCESS ON shown"""
            )
            for form, value in rng.sample(cases, min(len(cases), options.requests // 12)):
                sql = form.replace("$t", name).replace("$d", value.replace("secret", "d.secret")).replace("$x", value)
                answer = eve.postgres(sql)
                holds = isinstance(answer, list) or answer in ("42501", "55000", "0A000")
                site.check(holds, f"{engine}, {condition}: {form.replace('$t', name)}, {value:.20}: {eve.heard}")
            site.sql("DROP VIEW IF EXISTS shown")
        site.sql("DROP TABLE docs")
