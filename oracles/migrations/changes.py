"""Two schemas in which every object differs in place, which random schemas seldom do."""

import re
from collections import Counter

from .database import Database, expect
from .pairs import check_pair

# `«a¦b»` is `a` in one schema and `b` in the other. One statement on each line.
TABLES = """
CREATE TABLE p (k int, a «int¦bigint NOT NULL» DEFAULT «1¦2»«¦, b text DEFAULT 'b' CHECK (b <> ''), PRIMARY KEY (k)») PARTITION BY RANGE (k)
CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO («10¦20»)
CREATE TABLE p2 PARTITION OF p DEFAULT
«¦CREATE TABLE p3 PARTITION OF p FOR VALUES FROM (50) TO (60)»
CREATE INDEX «by_a¦renamed» ON p (a)
«¦CREATE INDEX ON p (lower(b))»
ALTER TABLE p ADD CONSTRAINT «one¦two» CHECK (k >= 0)
CREATE VIEW of_p1 AS SELECT a FROM p1
CREATE TABLE to_p (k int«¦ REFERENCES p»)
INSERT INTO p (k) VALUES (1), (100)
CREATE TABLE parent (id «int¦text» PRIMARY KEY, n «int¦bigint», g bigint GENERATED ALWAYS AS (n + «1¦2») STORED UNIQUE)
CREATE TABLE child (id «int¦text» REFERENCES parent, i int GENERATED «ALWAYS¦BY DEFAULT» AS IDENTITY (INCREMENT «1¦2»), s «serial¦bigserial»)
CREATE POLICY seen ON child USING (id IN (SELECT id FROM parent WHERE n > 0))
CREATE PROPERTY GRAPH graph VERTEX TABLES (parent PROPERTIES (n))
INSERT INTO parent VALUES ('1', 1); INSERT INTO child VALUES ('1')
CREATE TABLE keyed (a int, b int, PRIMARY KEY («a¦b»)) WITH («shard_by = 'a'¦shard_by = 'b', fillfactor = 50»)
CREATE TABLE past (id int PRIMARY KEY, n int)«¦ WITH SYSTEM VERSIONING WITH (history_retention = '1 day')»
CREATE TABLE cache (key text PRIMARY KEY) WITH (engine = 'kv'«¦, ttl = '1 day'»)
CREATE TABLE points (a timestamptz NOT NULL, b timestamptz NOT NULL) WITH (engine = 'timeseries', time_column = «'a'¦'b', retention = '1 day'»)
CREATE TABLE shared (id int PRIMARY KEY, n int)«¦ WITH (sync = true, sync_counters = 'n', audit = true)»
CREATE TABLE stays (s date NOT NULL, e date NOT NULL«¦, PERIOD FOR during (s, e)»)
CREATE TABLE moved (n int)«¦ WITH (engine = 'columnar')»
CREATE VIEW of_moved AS TABLE moved
CREATE CHANGE STREAM flow ON moved
CREATE CONSUMER GROUP readers ON STREAM flow
"""
OTHERS = """
CREATE TYPE mood AS ENUM («'a', 'c'¦'a', 'b', 'c'»)
CREATE TYPE side AS ENUM («'l', 'r'¦'r', 'l'»)
CREATE TABLE sides (s side PRIMARY KEY) PARTITION BY LIST (s)
CREATE TABLE sides_l PARTITION OF sides FOR VALUES IN ('l')
CREATE VIEW of_sides AS TABLE sides
CREATE TABLE to_sides (s side REFERENCES sides)
INSERT INTO sides VALUES ('l'); INSERT INTO to_sides VALUES ('l')
CREATE TYPE pair AS (n «int¦bigint», m mood)
CREATE DOMAIN small AS «int¦bigint NOT NULL» DEFAULT «1¦2» CHECK (VALUE < «10¦20»)
CREATE COLLATION sorted (provider = icu, locale = «'de'¦'sv'»)
CREATE FUNCTION f(«a¦b» int) RETURNS «int¦bigint» IMMUTABLE RETURN $1
CREATE FUNCTION g(m mood) RETURNS text IMMUTABLE LANGUAGE plpgsql«¦ SECURITY DEFINER» AS 'BEGIN RETURN m; END'
CREATE TABLE t (m mood CHECK (m <> 'c'), ms mood[], p pair, s small, c text COLLATE sorted UNIQUE, n int DEFAULT f(1) CHECK (f(n) > 0))
INSERT INTO t VALUES ('a', '{c}', '(1,a)', 1, 'x')
CREATE INDEX ON t (f(n))
CREATE INDEX words ON t USING fulltext (c)«¦ WITH (analyzer = 'german')»
CREATE VIEW found AS SELECT n FROM t WHERE text_match(t, 'x')
CREATE VIEW low«¦ WITH (security_invoker)» AS SELECT n«¦, 1 AS more» FROM t
CREATE VIEW high AS SELECT n FROM low
CREATE MATERIALIZED VIEW stored AS TABLE high
COMMENT ON VIEW high IS 'kept'
COMMENT ON COLUMN t.n IS «NULL¦'n'»
GRANT «SELECT (n), UPDATE¦SELECT» ON t, high TO "combinations guest"«¦ WITH GRANT OPTION»
«¦SET ROLE "combinations guest"; GRANT SELECT ON t TO PUBLIC; RESET ROLE»
«¦REVOKE ALL ON FUNCTION g FROM PUBLIC; GRANT EXECUTE ON FUNCTION g TO "combinations guest"»
«¦ALTER VIEW high OWNER TO "combinations owner"; GRANT SELECT ON low TO "combinations owner"»
«¦ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC»
CREATE «TABLE shape (n int)¦VIEW shape AS SELECT 1 AS n»
CREATE SCHEDULE job EVERY '«1¦2» day' AS SELECT 1
"""
# Changes that need a step for another object, or a transaction of their own.
INDIRECT = """
CREATE TABLE past (a int, b int, PRIMARY KEY («a¦b»)) WITH SYSTEM VERSIONING WITH (history_retention = '1 day')
CREATE TABLE later (id int PRIMARY KEY, a text)«¦ WITH SYSTEM VERSIONING»
CREATE INDEX words ON later USING fulltext (a)«¦ WITH (analyzer = 'german')»
CREATE TABLE shared (a int, b int, n int, PRIMARY KEY («a¦b»)) WITH (sync = true, sync_counters = 'n')
CREATE ARRAY cells DIMS (x int [0..«9¦99»]) ATTRS (v int) TILE_EXTENTS (2)
CREATE TABLE numbered (a «serial¦int GENERATED ALWAYS AS IDENTITY», b «int¦serial», c «int¦bigint»)
CREATE CHANGE STREAM flow ON numbered WHERE c > 0
CREATE TABLE p (k int PRIMARY KEY) PARTITION BY RANGE (k)
CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO («10¦20»)
CREATE TABLE to_p (k int REFERENCES p)
CREATE TABLE documents (id int PRIMARY KEY«¦, a text») WITH (engine = 'document')
ALTER TABLE documents ALTER document SET MASK ('{}')
CREATE VIEW fields AS SELECT a FROM documents
CREATE MODEL m WITH (url = 'http://127.0.0.1:1/', dimensions = «2¦3»)
CREATE TABLE texts (id int PRIMARY KEY, a text, v vector(«2¦3») EMBED (a) USING m)
«INSERT INTO numbered (b) VALUES (7); INSERT INTO p VALUES (1); INSERT INTO to_p VALUES (1); INSERT INTO texts VALUES (1, 'a', '[1,2]')¦»
"""


def sides(text):
    """The two schemas of a text."""
    return [re.sub("«(.*?)¦(.*?)»", side, text) for side in (r"\1", r"\2")]


def check_indirect(node, _):
    before, after = sides(INDIRECT)
    with Database(node) as database:
        database.run_lines(before)
        losses = "past,shared,cells,numbered_a_seq,flow,documents.a,texts.v"
        plan = database.schema("apply", after.replace("\n", ";\n"), f"--allow-loss={losses}")
        expect(
            {step["loss"].removeprefix("public.") for step in plan if step["loss"]}, set(losses.split(",")), "losses"
        )
        expect(database.must("INSERT INTO numbered DEFAULT VALUES RETURNING a, b"), [("2", "8")], "the next numbers")
    with Database(node) as database:
        before, after = sides("CREATE TABLE t (k «numeric¦int» PRIMARY KEY«, gone int¦») WITH SYSTEM VERSIONING")
        database.run_lines(f"{before}\nINSERT INTO t VALUES (1, 1), (1.1, NULL)\nUPDATE t SET gone = NULL WHERE k = 1")
        counts = [(step["rejected_rows"], step["lost_rows"]) for step in database.schema("plan", after)]
        expect(counts, [(0, 1), (None, 1)], "the counts for an old version, and for keys that become equal")


def check(node, _):
    counts = Counter()
    for text in (TABLES, OTHERS):
        with Database(node) as first, Database(node) as second:
            for database, side in zip((first, second), sides(text)):
                database.run_lines(side)
            for database, wanted in [(first, second.dump()), (second, first.dump())]:
                check_pair(database, wanted, [], counts)
    expect((counts["refused"], counts["failed"]), (0, 0), "refused and failed plans")
