"""Each kind of large value goes through each operator that can repeat it. None may exceed a small budget by much.

The full result of a case would take some 500 MB. It may succeed or be refused, but the server must grow by less than 100 MB,
and stop working when the statement ends.
"""

import itertools
import random

from .budgets import limit
from .limits import NO_MEMORY, TOO_LARGE, listed, little_memory, little_time

ROWS = 8000
TEXT, VECTOR = "repeat('x', 64000 + id)", "array_fill(id, ARRAY[16000])"
# Each has about 64 KB.
VALUES = {
    "text": TEXT,
    "char(64001)": "id::text",
    "bytea": TEXT,
    "jsonb": f"to_jsonb({TEXT})",
    "numeric": "repeat('7', 64000 + id)",
    "int[]": VECTOR,
    "varbit": "repeat('1', 512000 + id)",
    "vector": VECTOR,
    "vector(16000)": VECTOR,
    "pair": f"ROW(id, {TEXT})",
}
SERIES = f"generate_series(1, {ROWS})"
WINDOWS = [
    "first_value(v) OVER (ORDER BY id)",
    "lag(v, id - 1) OVER (ORDER BY id)",
    "nth_value(v, 1) OVER (ORDER BY id)",
    "max(v) OVER ()",
    "max(v) OVER (ORDER BY id)",
    f"min(v) OVER (ORDER BY id ROWS {ROWS} PRECEDING)",
    "sum(v) OVER (ORDER BY id DESC ROWS BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING)",
    "array_agg(v) FILTER (WHERE id = 1) OVER (ORDER BY id)",
    "jsonb_agg(v) FILTER (WHERE id = 1) OVER ()",
]
# The table `one` has the value in its only row, and `skewed` in the first of many. Each query returns `id` and `v`.
REPEATERS = [
    "SELECT many.id, v FROM one, many",
    "SELECT many.id, v FROM many JOIN one ON one.id = many.unit",
    "SELECT many.id, v FROM many FULL JOIN one ON one.id = many.id",
    "SELECT many.id, v FROM many JOIN skewed ON skewed.id = many.unit",
    "SELECT many.id, v FROM many ASOF JOIN one ON many.id >= one.id",
    "SELECT id, (SELECT v FROM one) v FROM many",
    "SELECT id, (SELECT v FROM one WHERE one.id <= many.id) v FROM many",
    "SELECT id, ARRAY(SELECT v FROM one WHERE one.id = many.unit) v FROM many",
    "SELECT id, v FROM many, LATERAL (SELECT v FROM one WHERE one.id <= many.id ORDER BY one.id LIMIT 1) l",
    "SELECT id, coalesce(v, (SELECT v FROM one)) v FROM skewed",
    "SELECT id, CASE WHEN id > 1 THEN (SELECT v FROM one) END v FROM many",
    "SELECT id, stored(id) v FROM many",
    f"SELECT {SERIES} id, v FROM one",
    f"SELECT g id, v FROM one, generate_series(id, {ROWS}) g",
    f"SELECT id, v FROM one GROUP BY GROUPING SETS ({listed('(id, v)', 4000)})",
    f"SELECT id, first(v, id) v FROM one GROUP BY CUBE (id, {listed('id + 1 + #', 11)})",
    "WITH RECURSIVE r AS (TABLE one UNION ALL SELECT many.id + 1, v FROM r, many WHERE r.id = 1) TABLE r",
    f"WITH RECURSIVE r AS (TABLE one UNION SELECT id + 1, v FROM r WHERE id < {ROWS}) TABLE r",
    f"SELECT time_bucket_gapfill(1, id, 1, {ROWS}) id, locf(first(v, id)) v FROM one GROUP BY 1",
    *[f"SELECT id, {call} v FROM skewed" for call in WINDOWS],
]
# Each reads the query `t`.
CONSUMERS = [
    "SELECT count(v) FROM t",
    "SELECT count(DISTINCT ROW(id, v)) FROM t",
    f"SELECT v IS NULL FROM (TABLE t ORDER BY v, -id OFFSET {ROWS - 1}) s",
    f"SELECT count(v) FROM (TABLE t ORDER BY -id LIMIT {ROWS - 1}) s",
    "SELECT count(v) FROM (SELECT DISTINCT ON (id) v FROM t) s",
    "SELECT count(*) FROM (SELECT FROM t GROUP BY id, v) s",
    "SELECT count(m) FROM (SELECT max(v) m FROM t GROUP BY id) s",
    "SELECT count(*) FROM (TABLE t INTERSECT ALL TABLE t) s",
    "SELECT count(a.v) FROM t a JOIN t b USING (id, v)",
    "SELECT count(*) FROM t WHERE v NOT IN (SELECT v FROM t)",
    "SELECT array_agg(v ORDER BY id) IS NULL FROM t",
    "SELECT mode() WITHIN GROUP (ORDER BY v) IS NULL FROM t",
    "SELECT count(w) FROM (SELECT lead(v, 4000) OVER () w FROM t) s",
    "INSERT INTO sink SELECT id, v::text FROM t",
    "UPDATE many SET unit = (v IS NULL)::int + 2 FROM t WHERE t.id = many.id RETURNING v",
    "MERGE INTO sink USING t ON t.id = sink.id WHEN NOT MATCHED THEN INSERT VALUES (t.id, t.v::text)",
]
# The operator does not exist for the type.
UNDEFINED = ("42883", "42704", "0A000")


def create_tables(site, of):
    site.sql(f"""DROP FUNCTION IF EXISTS stored; DROP TABLE IF EXISTS one;
        CREATE TABLE one (id int PRIMARY KEY, v {of}); INSERT INTO one SELECT id, ({VALUES[of]})::{of} FROM many WHERE id = 1;
        CREATE FUNCTION stored(int) RETURNS {of} STABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT v FROM one); END';
        GRANT ALL ON one, many, sink TO $role; GRANT RESTRICTED ACCESS ON one, many, sink""")


def expansions(site):
    """A set-returning function over a long column needs little memory, even if each of its rows repeats the column."""
    eve, _ = limit(site, "memory = '8MB', statement_timeout = '60s'")
    create_tables(site, "int[]")
    for sql in [
        "SELECT sum(e) FROM (SELECT unnest(v) e FROM one) t",
        "SELECT count(v) FROM (SELECT v, unnest(v) FROM one) t",
        "SELECT count(e) FROM (SELECT jsonb_array_elements(to_jsonb(v)) e FROM one) t",
    ]:
        site.same(eve.postgres(sql), [[16000]], sql)


def run(site, options):
    site.sql(f"""CREATE TYPE pair AS (a int, b text); CREATE TABLE sink (id int, v text);
        CREATE TABLE many (id int PRIMARY KEY, unit int DEFAULT 1); INSERT INTO many SELECT {SERIES}""")
    expansions(site)
    eve, _ = limit(site, "memory = '8MB', statement_timeout = '1s', temporary_bytes = '100MB'")
    cases = list(itertools.product(VALUES, REPEATERS, CONSUMERS))
    cases = random.Random(options.seed).sample(cases, min(options.growths, len(cases)))
    skewed = f"SELECT {SERIES} id, unnest(ARRAY[v]) v FROM one"
    for of, own in itertools.groupby(sorted(cases), lambda case: case[0]):
        create_tables(site, of)
        for _, repeater, consumer in own:
            what = f"{of}: {repeater[:100]}: {consumer}"
            eve.postgres("BEGIN")
            with little_memory(site, what), little_time(site, what):
                answer = eve.postgres(f"WITH skewed AS ({skewed}), t AS ({repeater}) {consumer}")
            expected = (*NO_MEMORY, *UNDEFINED, TOO_LARGE, "53400", "57014")
            site.check(isinstance(answer, list) or answer in expected, f"{what}: {eve.heard}")
            eve.postgres("ROLLBACK")
