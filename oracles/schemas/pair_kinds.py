"""The kinds of change that `pairs.py` races, and the objects that they work on.

Each pair has a schema of its own. `@` stands for its name, which also makes the names of roles unique. The changes
meet in a few objects on purpose: the table `t`, its columns `a`, `v` and `m`, the type `mood` and the function `f`.
"""

from dataclasses import dataclass

TRIGGER_FUNCTION = "FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'"
# Nothing listens at this address, and no pair makes an event or a text that would be sent there.
URL = "'http://127.0.0.1:9/'"
ENDPOINT = f"URL {URL} SECRET 'whsec_{'QUFB' * 8}'"

# Name: (what it needs, its statements). Every pair has the first one. An object stands after those that it needs.
OBJECTS = {
    "t": (
        "",
        """CREATE TYPE mood AS ENUM ('sad', 'glad');
        CREATE TABLE t (id int PRIMARY KEY, a int, v text, m mood);
        INSERT INTO t VALUES (1, 1, 'one', 'sad'), (2, 2, 'two', 'glad')""",
    ),
    "index": ("", "CREATE INDEX i ON t (a)"),
    "unique": ("", "ALTER TABLE t ADD CONSTRAINT u UNIQUE (a)"),
    "check": ("", "ALTER TABLE t ADD CONSTRAINT k CHECK (a < 50) NOT VALID"),
    "parent": ("", "CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p VALUES (1), (2)"),
    "child": (
        "",
        "CREATE TABLE c (id int PRIMARY KEY, t int CONSTRAINT fk REFERENCES t ON DELETE CASCADE); INSERT INTO c VALUES (1, 2)",
    ),
    "view": ("", "CREATE VIEW w AS SELECT id, a FROM t"),
    "materialized": ("", "CREATE MATERIALIZED VIEW mv AS SELECT id, a FROM t"),
    "incremental": ("", "CREATE MATERIALIZED VIEW iv WITH (incremental) AS SELECT a, count(*) FROM t GROUP BY a"),
    "function": ("", "CREATE FUNCTION f(x int) RETURNS int IMMUTABLE LANGUAGE sql RETURN x + 1"),
    "touch": ("", f"CREATE {TRIGGER_FUNCTION}"),
    "trigger": ("touch", "CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION touch()"),
    "domain": ("", "CREATE DOMAIN d AS int"),
    "composite": ("", "CREATE TYPE pair AS (x int, y mood)"),
    "sequence": ("", "CREATE SEQUENCE q"),
    "role": ("", "CREATE ROLE @_r"),
    "policy": ("", "CREATE POLICY pol ON t USING (a > 0)"),
    "stream": ("", "CREATE CHANGE STREAM @_st ON t"),
    "topic": ("", "CREATE TOPIC tp"),
    "schedule": ("", "CREATE SCHEDULE sc CRON '0 0 29 2 *' AS SELECT 1"),
    "graph": ("", "CREATE PROPERTY GRAPH pg VERTEX TABLES (t PROPERTIES (id, a))"),
    "partitioned": ("", "CREATE TABLE whole (LIKE t) PARTITION BY RANGE (id)"),
    "partition": ("partitioned", "CREATE TABLE part PARTITION OF whole FOR VALUES FROM (100000) TO (200000)"),
    "schema": ("", "CREATE SCHEMA @_other"),
    "webhook": (
        "topic",
        f"GRANT USAGE ON SCHEMA @ TO PUBLIC; GRANT SELECT ON tp TO PUBLIC; CREATE WEBHOOK @_h ON TOPIC tp {ENDPOINT}",
    ),
    "model": ("", f"CREATE MODEL @_m WITH (url = {URL}, dimensions = 2)"),
    "extension": ("", "CREATE EXTENSION fuzzystrmatch SCHEMA @"),
    "database": ("", "CREATE DATABASE @_db"),
}


@dataclass(frozen=True)
class Kind:
    name: str
    sql: str
    needs: str = ""
    # The input of a COPY.
    data: str = None
    is_job: bool = False
    # A statement that its transaction runs just before the commit.
    last: str = None

    @property
    def is_alone(self):
        """Whether it cannot run in a transaction block, and so cannot stay open."""
        return is_alone(self.sql)


def is_alone(sql):
    return "CHANGE STREAM" in sql or sql.startswith(("CREATE DATABASE", "DROP DATABASE"))


def rows(count, width):
    return "".join(f"{key}\t{key}\t{'y' * width}\tsad\n" for key in range(100, 100 + count))


READ = "SELECT count(*) FROM t"
KINDS = [
    Kind(
        "insert",
        "INSERT INTO t (id, a, v, m) VALUES (3, 2, 'three', 'sad'), (4, NULL, repeat('x', 3000), NULL)",
        last=READ,
    ),
    Kind("update", "UPDATE t SET a = a + 60"),
    Kind("delete", "DELETE FROM t WHERE id = 2"),
    Kind("insert child", "INSERT INTO c VALUES (2, 1)", "child"),
    Kind("delete parent", "DELETE FROM p WHERE id = 2", "parent"),
    Kind("insert partitioned", "INSERT INTO whole (id, a) VALUES (100001, 1)", "partition"),
    Kind("large copy", "COPY t (id, a, v, m) FROM STDIN", data=rows(200, 3000), last=READ),
    Kind("job writes", "UPDATE t SET a = a + 60", is_job=True),
    Kind("job creates", "CREATE TABLE report AS SELECT id, m FROM t", is_job=True),
    Kind("add column", "ALTER TABLE t ADD b text; UPDATE t SET b = 'new'"),
    Kind("add default column", "ALTER TABLE t ADD e int NOT NULL DEFAULT 5"),
    Kind("add generated column", "ALTER TABLE t ADD n int GENERATED ALWAYS AS (f(a)) STORED", "function"),
    Kind("add domain column", "ALTER TABLE t ADD o d DEFAULT 7", "domain"),
    Kind("add composite column", "ALTER TABLE t ADD r pair DEFAULT ROW(1, 'sad')", "composite"),
    Kind("drop column", "ALTER TABLE t DROP a CASCADE"),
    Kind("drop column restrict", "ALTER TABLE t DROP a"),
    Kind("rename column", "ALTER TABLE t RENAME a TO z"),
    Kind("change type", "ALTER TABLE t ALTER a TYPE bigint USING a * 2"),
    Kind("change key type", "ALTER TABLE t ALTER id TYPE bigint"),
    Kind("set default", "ALTER TABLE t ALTER a SET DEFAULT f(1)", "function"),
    Kind("set sequence default", "ALTER TABLE t ALTER a SET DEFAULT nextval('q')", "sequence"),
    Kind("set not null", "ALTER TABLE t ALTER a SET NOT NULL"),
    Kind("add check", "ALTER TABLE t ADD CHECK (a < 50 AND m <> 'sad' OR id < 3 AND a < 50)"),
    Kind("validate", "ALTER TABLE t VALIDATE CONSTRAINT k", "check"),
    Kind("rename constraint", "ALTER TABLE t RENAME CONSTRAINT k TO k2", "check"),
    Kind("add unique", "ALTER TABLE t ADD UNIQUE (a)"),
    Kind("drop unique", "ALTER TABLE t DROP CONSTRAINT u", "unique"),
    Kind("drop primary key", "ALTER TABLE t DROP CONSTRAINT t_pkey CASCADE"),
    Kind("add foreign key", "ALTER TABLE t ADD FOREIGN KEY (a) REFERENCES p", "parent"),
    Kind("drop foreign key", "ALTER TABLE c DROP CONSTRAINT fk", "child"),
    Kind("create child", "CREATE TABLE c2 (a int REFERENCES t (a)); INSERT INTO c2 VALUES (2)", "unique"),
    Kind("drop parent", "DROP TABLE p CASCADE", "parent"),
    Kind("drop child", "DROP TABLE c", "child"),
    Kind("rename table", "ALTER TABLE t RENAME TO t2"),
    Kind("replace table", "ALTER TABLE t RENAME TO old; CREATE TABLE t (v text, a text, id int PRIMARY KEY)"),
    Kind("set schema", "ALTER TABLE t SET SCHEMA @_other", "schema"),
    Kind("drop table", "DROP TABLE t CASCADE"),
    Kind("drop table restrict", "DROP TABLE t"),
    Kind("truncate", "TRUNCATE t CASCADE"),
    Kind("set option", "ALTER TABLE t SET (audit = true)"),
    Kind("add versioning", "ALTER TABLE t ADD SYSTEM VERSIONING"),
    Kind("create like", "CREATE TABLE t2 (LIKE t INCLUDING ALL)"),
    Kind("create as", "CREATE TABLE t2 AS SELECT id, m FROM t"),
    Kind("comment", "COMMENT ON COLUMN t.a IS 'a comment'"),
    Kind("comment index", "COMMENT ON INDEX i IS 'a comment'", "index"),
    Kind("create index", "CREATE INDEX j ON t (v, a)"),
    Kind("create unique index", "CREATE UNIQUE INDEX j ON t (a)"),
    Kind("create expression index", "CREATE INDEX j ON t (f(a)) WHERE m = 'sad'", "function"),
    Kind("create text index", "CREATE INDEX j ON t USING fulltext (left(v, 20))"),
    Kind("rename index", "ALTER INDEX i RENAME TO j", "index"),
    Kind("rename key", "ALTER INDEX t_pkey RENAME TO key"),
    Kind("drop index", "DROP INDEX i", "index"),
    Kind("reindex", "REINDEX TABLE t", "index"),
    Kind("cluster", "CLUSTER t USING i", "index"),
    Kind("create view", "CREATE VIEW w2 AS SELECT f(a), m FROM t WHERE m = 'sad'", "function"),
    Kind("create view of view", "CREATE VIEW w2 AS SELECT a FROM w", "view"),
    Kind("replace view", "CREATE OR REPLACE VIEW w AS SELECT id, a, v FROM t", "view"),
    Kind("rename view", "ALTER VIEW w RENAME TO w3", "view"),
    Kind("drop view", "DROP VIEW w CASCADE", "view"),
    Kind("create materialized", "CREATE MATERIALIZED VIEW mv2 AS SELECT id, a, m FROM t"),
    Kind("refresh", "REFRESH MATERIALIZED VIEW mv", "materialized"),
    Kind("create incremental", "CREATE MATERIALIZED VIEW iv2 WITH (incremental) AS SELECT id, a FROM t"),
    Kind("drop incremental", "DROP MATERIALIZED VIEW iv", "incremental"),
    Kind(
        "replace function",
        "CREATE OR REPLACE FUNCTION f(x int) RETURNS int IMMUTABLE LANGUAGE sql RETURN 1 + x",
        "function",
    ),
    Kind("rename function", "ALTER FUNCTION f RENAME TO f2", "function"),
    Kind("drop function", "DROP FUNCTION f CASCADE", "function"),
    Kind(
        "create function",
        "CREATE FUNCTION f3(x mood) RETURNS int LANGUAGE sql RETURN (SELECT max(a) FROM t WHERE m = x)",
    ),
    Kind(
        "create trigger",
        "CREATE TRIGGER g2 BEFORE UPDATE OF a ON t FOR EACH ROW WHEN (NEW.m = 'sad') EXECUTE FUNCTION touch()",
        "touch",
    ),
    Kind(
        "create async trigger",
        "CREATE TRIGGER g2 AFTER INSERT ON t FOR EACH ROW ASYNC EXECUTE FUNCTION touch()",
        "touch",
    ),
    Kind("rename trigger", "ALTER TRIGGER g ON t RENAME TO g2", "trigger"),
    Kind("disable trigger", "ALTER TABLE t DISABLE TRIGGER g", "trigger"),
    Kind("drop trigger function", "DROP FUNCTION touch CASCADE", "trigger"),
    Kind("add label", "ALTER TYPE mood ADD VALUE 'calm' BEFORE 'glad'"),
    Kind("rename label", "ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'"),
    Kind("rename type", "ALTER TYPE mood RENAME TO temper"),
    Kind("drop type", "DROP TYPE mood CASCADE"),
    Kind("rename attribute", "ALTER TYPE pair RENAME ATTRIBUTE x TO x2", "composite"),
    Kind("constrain domain", "ALTER DOMAIN d ADD CHECK (VALUE < 5)", "domain"),
    Kind("drop domain", "DROP DOMAIN d CASCADE", "domain"),
    Kind("own sequence", "ALTER SEQUENCE q OWNED BY t.a", "sequence"),
    Kind("rename sequence", "ALTER SEQUENCE q RENAME TO q2", "sequence"),
    Kind("drop sequence", "DROP SEQUENCE q CASCADE", "sequence"),
    Kind("grant", "GRANT SELECT (a), INSERT ON t TO @_r", "role"),
    Kind("grant all", "GRANT SELECT ON ALL TABLES IN SCHEMA @ TO @_r", "role"),
    Kind("default privileges", "ALTER DEFAULT PRIVILEGES IN SCHEMA @ GRANT SELECT ON TABLES TO @_r", "role"),
    Kind("change owner", "ALTER TABLE t OWNER TO @_r", "role"),
    Kind("drop role", "DROP OWNED BY @_r CASCADE; DROP ROLE @_r", "role"),
    Kind("create policy", "CREATE POLICY pol2 ON t TO @_r USING (a IN (SELECT id FROM p))", "role parent"),
    Kind("alter policy", "ALTER POLICY pol ON t USING (m = 'sad')", "policy"),
    Kind("drop policy", "DROP POLICY pol ON t", "policy"),
    Kind("enable security", "ALTER TABLE t ENABLE ROW LEVEL SECURITY", "policy"),
    Kind("create stream", "CREATE CHANGE STREAM @_st2 ON t (id, a) WHERE a > 0"),
    Kind("drop stream", "DROP CHANGE STREAM @_st", "stream"),
    Kind("create stream group", "CREATE CONSUMER GROUP @_g ON STREAM @_st", "stream"),
    Kind("create topic group", "CREATE CONSUMER GROUP @_g ON TOPIC tp", "topic"),
    Kind("rename topic", "ALTER TOPIC tp RENAME TO tp2", "topic"),
    Kind("drop topic", "DROP TOPIC tp CASCADE", "topic"),
    Kind("change schedule", "ALTER SCHEDULE sc OWNER TO @_r", "schedule role"),
    Kind("drop schedule", "DROP SCHEDULE sc", "schedule"),
    Kind("create graph", "CREATE PROPERTY GRAPH pg2 VERTEX TABLES (t PROPERTIES (id, a, m))"),
    Kind("rename graph", "ALTER PROPERTY GRAPH pg RENAME TO pg2", "graph"),
    Kind("attach", "ALTER TABLE whole ATTACH PARTITION t FOR VALUES FROM (0) TO (4)", "partitioned"),
    Kind("detach", "ALTER TABLE whole DETACH PARTITION part", "partition"),
    Kind("create partition", "CREATE TABLE rest PARTITION OF whole DEFAULT", "partitioned"),
    Kind("alter partitioned", "ALTER TABLE whole ADD b int DEFAULT 1", "partition"),
    Kind("index partitioned", "CREATE INDEX ON whole (a)", "partition"),
    Kind("rename schema", "ALTER SCHEMA @ RENAME TO @_renamed"),
    Kind("drop schema", "DROP SCHEMA @ CASCADE"),
    Kind("drop other schema", "DROP SCHEMA @_other", "schema"),
    Kind("rename role", "ALTER ROLE @_r RENAME TO @_r2", "role"),
    Kind("create webhook", f"CREATE WEBHOOK @_h2 ON TOPIC tp {ENDPOINT}", "topic"),
    Kind("change webhook", "ALTER WEBHOOK @_h OWNER TO @_r", "webhook role"),
    Kind("add embedding", "ALTER TABLE t ADD words text, ADD meaning vector(2) EMBED (words) USING @_m", "model"),
    Kind("change model", "ALTER MODEL @_m SET (dimensions = 3); ALTER MODEL @_m RENAME TO @_m2", "model"),
    Kind("drop model", "DROP MODEL @_m CASCADE", "model"),
    Kind("use extension", "CREATE INDEX j ON t (soundex(v))", "extension"),
    Kind("drop extension", "DROP EXTENSION fuzzystrmatch CASCADE", "extension"),
    Kind("create database", "CREATE DATABASE @_db2 OWNER @_r TEMPLATE @_db", "database role"),
    Kind("change database", "ALTER DATABASE @_db OWNER TO @_r; ALTER DATABASE @_db RENAME TO @_db2", "database role"),
    Kind("drop database", "DROP DATABASE @_db", "database"),
]


def objects_for(kinds):
    """The statements that create what these kinds need, joined where they can share a transaction."""
    wanted = {"t"} | {name for kind in kinds for name in kind.needs.split()}
    wanted |= {name for own in wanted for name in OBJECTS[own][0].split()}
    statements = [sql for name, (_, sql) in OBJECTS.items() if name in wanted]
    return ["; ".join(sql for sql in statements if not is_alone(sql)), *filter(is_alone, statements)]
