"""Every accepted state dumps and loads (C1).

One database gets a column of every type, and objects of every kind with their options. It is copied with `ndb dump` and
`ndb load`, and with `pg_dump` and `pg_restore`. Both tools must then describe each copy as they describe the original, so
each one finds what the other leaves out. A type of the catalog without a sample here is a failure.

A second database, which has been changed for a while, is copied by both tools and by a backup. Each copy must answer as the
original does.
"""

import argparse
import difflib
import os
import re
import shutil
import subprocess
import sys
import tempfile

import psycopg

from testbed.server import Server

from .round_trip_stories import OWN, PORTABLE

# Types that no column can have.
PSEUDO = {"record", "trigger", "void"}
SAMPLES = {
    "bool": ["t"],
    "int2": ["-32768"],
    "int4": ["-2147483648"],
    "int8": ["9223372036854775807"],
    "oid": ["4294967295"],
    "float4": ["NaN", "-0", "1e-45", "3.4028235e38"],
    "float8": ["-Infinity", "5e-324", "0.30000000000000004"],
    "numeric": ["NaN", "Infinity", "1.10", "1e300", "1e-300"],
    "text": ["", "\\.", "a\tb\r\n\\N", "NULL"],
    "varchar": [" a "],
    "bpchar": ["a "],
    "name": ["a b"],
    '"char"': ["\\377", ""],
    "citext": ["Ab"],
    "bytea": ["\\x00ff5c"],
    "bit": ["1"],
    "varbit": ["", "101"],
    "uuid": ["00112233-4455-6677-8899-aabbccddeeff"],
    "date": ["4713-01-01 BC", "infinity", "5874897-12-31"],
    "time": ["24:00"],
    "timetz": ["23:59:59.999999-15:59:59"],
    "timestamp": ["0001-01-01 00:00:00.000001 BC", "-infinity"],
    "timestamptz": ["1800-01-01 00:00+00:53:28"],
    "interval": ["-1 mon 2 days -00:00:00.000001", "178000000 years"],
    "json": [' {"a": 1,\n "a": 1e400} ', '"\\u0000"'],
    "jsonb": ["null", '{"$serde_json::private::RawValue": "1"}', "[" * 200 + "1.10" + "]" * 200],
    "jsonpath": ['strict $."a b"[*] ? (@ like_regex "\\\\d" flag "i")'],
    "inet": ["::ffff:1.2.3.4/120"],
    "cidr": ["10/8"],
    "macaddr": ["08:00:2b:01:02:03"],
    "macaddr8": ["08:00:2b:01:02:03:04:05"],
    "hstore": ["", '""=>NULL, "a\\"b"=>"\\\\"'],
    "ltree": ["", "a.é_1"],
    "lquery": ["*{1,}.!a|b*@%{,2}"],
    "ltxtquery": ["a | !(b & c*) | d"],
    "point": ["(0.30000000000000004,NaN)"],
    "line": ["{1,-1,-0}"],
    "lseg": ["[(0,0),(Infinity,1e-300)]"],
    "box": ["(1,2),(3,0)"],
    "path": ["[(1,2)]", "((1,2),(3,4))"],
    "polygon": ["((0,0),(1,1),(2,0))"],
    "circle": ["<(1,2),0>"],
    "tid": ["(1,2)"],
    "refcursor": ["a"],
    "int4range": ["empty", "(,3]"],
    "int8range": ["[1,)"],
    "numrange": ["(1.0,NaN]"],
    "daterange": ["[-infinity,infinity]"],
    "tsrange": ["[2020-01-01,)"],
    "tstzrange": ["[2020-01-01,)"],
    "int4multirange": ["{}"],
    "int8multirange": ["{[1,2),[4,5)}"],
    "nummultirange": ["{(,)}"],
    "datemultirange": ["{[2020-01-01,)}"],
    "tsmultirange": ["{[2020-01-01,)}"],
    "tstzmultirange": ["{[2020-01-01,)}"],
    "tsvector": ["", "'a''b\\\\':1A"],
    "tsquery": ["", "!(a:*A <2> b) | c"],
    "regconfig": ["english"],
    "regdictionary": ["simple"],
    "regclass": ["of_int4", '"Odd one".seen', "pg_class", "-"],
    "regtype": ["integer[]", '"Odd one".mood', "timestamptz"],
    "regnamespace": ['"Odd one"'],
    "regrole": ["clerk"],
    "regproc": ["twice"],
    "regprocedure": ["twice(integer)", "counted()"],
    "regoper": ["0"],
    "regoperator": ["+(integer,integer)"],
    "regcollation": ['"C"'],
    "aclitem": ["clerk=r*w/clerk"],
    "xid": ["4294967295"],
    "cid": ["4294967295"],
    "xid8": ["9223372036854775807"],
    "pg_lsn": ["16/B374D848"],
    "pg_snapshot": ["10:20:10,14"],
    "txid_snapshot": ["10:20:"],
    "vector": ["[1e-45,-0]"],
    "halfvec": ["[65504,6e-8]"],
    "sparsevec": ["{1:1.5}/3", "{}/2"],
    "box2d": ["BOX(0.1 30.000000000000004,1 32)"],
    "box3d": ["BOX3D(0.1 2 3,4 5 30.000000000000004)"],
    "geometry": [
        "SRID=3857;POINT(0.30000000000000004 1)",
        "POINT EMPTY",
        "GEOMETRYCOLLECTION(POLYGON EMPTY)",
        "MULTIPOINT ZM (1 2 0.1 NaN,EMPTY)",
    ],
    "geography": ["LINESTRING(0 0,1 1)"],
    "h3index": ["8928308280fffff"],
}
# These are in pg_type, but they are left out or only the catalog has their values.
WITHOUT_COLUMNS = {"money", "xml", "gtsvector"}
WITHOUT_COLUMNS |= {"pg_brin_bloom_summary", "pg_brin_minmax_multi_summary"}
WITHOUT_COLUMNS |= {"pg_dependencies", "pg_mcv_list", "pg_ndistinct", "pg_node_tree"}
DECLARED = {
    "numeric(5,-2)": "1200",
    "numeric(60,50)": "1.5",
    "char(3)": "a",
    "varchar(2)[]": "{a}",
    "bit(3)": "101",
    "varbit(3)": "1",
    "time(0)": "10:00",
    "timetz(1)": "10:00+01",
    "timestamp(3)": "2020-01-01",
    "timestamptz(0)": "2020-01-01",
    "interval(2)": "1s",
    "vector(2)": "[1,2]",
    "halfvec(2)": "[1,2]",
    "sparsevec(3)": "{1:1}/3",
    "geometry(Point,3857)": "SRID=3857;POINT(1 2)",
    "geography(PointZ,4326)": "POINT(1 2 3)",
    "geography(Polygon)": "POLYGON((0 0,1 0,1 1,0 0))",
    "int[]": "[0:1][-1:-1]={{1},{NULL}}",
    'text COLLATE "C"': "a",
    'text COLLATE "de-x-icu"': "a",
    '"Odd one".mood': "it's",
    '"Odd one".mood[]': "{sad}",
    "pair": '(,"")',
    "pair[]": '{"(1,a)",NULL}',
    "positive": "1",
}

# One statement on each line.
FIRST = """
CREATE EXTENSION citext
CREATE SCHEMA "Odd one" AUTHORIZATION clerk
CREATE EXTENSION pg_trgm SCHEMA "Odd one"
CREATE TYPE "Odd one".mood AS ENUM ('sad', 'it''s')
CREATE TYPE pair AS (n int, "T t" varchar(3))
CREATE DOMAIN positive AS int DEFAULT 1 NOT NULL CHECK (VALUE > 0)
CREATE FUNCTION twice(n int) RETURNS int IMMUTABLE STRICT PARALLEL SAFE COST 3 RETURN n * 2
CREATE TABLE base (id int PRIMARY KEY, t text)
INSERT INTO base VALUES (1, 'one')
CREATE VIEW "Odd one".seen AS SELECT * FROM base
CREATE INDEX later_index ON base (t)
CREATE FUNCTION counted() RETURNS bigint STABLE BEGIN ATOMIC SELECT count(*) FROM "Odd one".seen; END
"""
OBJECTS = """
ALTER TYPE "Odd one".mood ADD VALUE 'first' BEFORE 'sad'
CREATE TYPE nothing AS ()
CREATE TYPE no_labels AS ENUM ()
CREATE DOMAIN sorted AS text COLLATE "C"
CREATE DOMAIN small AS int
CREATE DOMAIN german AS text COLLATE "de-x-icu"
CREATE TYPE of_domains AS (n positive, s sorted[])
CREATE TABLE of_german (a german, b german COLLATE "default", c of_domains DEFAULT '(1,{x})')
INSERT INTO of_german DEFAULT VALUES
CREATE TABLE of_small (n small)
INSERT INTO of_small VALUES (100)
ALTER DOMAIN small ADD CONSTRAINT below CHECK (VALUE < 10) NOT VALID
CREATE DOMAIN relation AS regclass DEFAULT 'base'
CREATE TABLE of_relation (r relation)
INSERT INTO of_relation VALUES (DEFAULT), ('"Odd one".seen')
CREATE TABLE of_fields (a interval hour to minute DEFAULT '90', b interval second(2))
CREATE COLLATION no_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false)
CREATE TABLE of_no_case (a text COLLATE no_case UNIQUE, b text)
CREATE UNIQUE INDEX ON of_no_case (b COLLATE no_case)
CREATE TABLE by_no_case (k text COLLATE no_case PRIMARY KEY, l text[] COLLATE no_case) PARTITION BY LIST (k)
CREATE TABLE by_no_case_a PARTITION OF by_no_case FOR VALUES IN ('Ann')
CREATE TABLE to_no_case (k text REFERENCES by_no_case)
INSERT INTO by_no_case VALUES ('ANN', '{x}'); INSERT INTO to_no_case VALUES ('ann')
INSERT INTO of_no_case VALUES ('Ann', 'Bob')
CREATE TEXT SEARCH CONFIGURATION "Odd one".plain (COPY = french)
ALTER TEXT SEARCH CONFIGURATION "Odd one".plain ALTER MAPPING FOR word WITH unaccent, french_stem
CREATE TABLE of_plain (a text, c regconfig, v tsvector GENERATED ALWAYS AS (to_tsvector('"Odd one".plain', a)) STORED)
INSERT INTO of_plain VALUES ('Hôtels', '"Odd one".plain')
CREATE DOMAIN even AS int CHECK (twice(VALUE) % 4 = 0)
CREATE TABLE of_rows (b base, v "Odd one".seen)
CREATE TYPE with_row AS (b base)
CREATE TABLE older (n int)
CREATE TABLE younger (n int)
ALTER TABLE older ADD y younger
CREATE TABLE naming_default (t regclass DEFAULT 'base', v regclass DEFAULT '"Odd one".seen'::regclass, CHECK (t <> 'later_index'::regclass))
CREATE VIEW naming_view AS SELECT 'later_index'::regclass AS i, '"Odd one".mood'::regtype AS t
CREATE MATERIALIZED VIEW naming_rows AS SELECT 'base'::regclass AS t
CREATE SEQUENCE down AS smallint INCREMENT -2 MINVALUE -9 MAXVALUE 5 START 3 CACHE 2 CYCLE
CREATE UNLOGGED SEQUENCE loose_numbers
SELECT setval('down', -1, false)
CREATE DOMAIN numbered AS int DEFAULT nextval('down')
CREATE TABLE ids (a smallint GENERATED ALWAYS AS IDENTITY (START 7 INCREMENT -1 MAXVALUE 9), b serial, c int GENERATED BY DEFAULT AS IDENTITY)
INSERT INTO ids DEFAULT VALUES
ALTER SEQUENCE ids_a_seq RENAME TO renamed_numbers
ALTER TABLE ids SET SCHEMA "Odd one"
CREATE TABLE only_generated (n int GENERATED ALWAYS AS (1) STORED)
INSERT INTO only_generated DEFAULT VALUES
CREATE TABLE computed (n int, d int GENERATED ALWAYS AS (twice(n)) STORED UNIQUE, CHECK (twice(n) > 0))
INSERT INTO computed VALUES (1)
CREATE UNLOGGED TABLE tuned (id int NOT NULL, t text, u int, CONSTRAINT tuned_u UNIQUE (u) INCLUDE (t) WITH (fillfactor = 60)) WITH (fillfactor = 70, autovacuum_enabled = off, toast.autovacuum_enabled = off)
CREATE UNIQUE INDEX tuned_id ON tuned (id DESC NULLS LAST) WITH (fillfactor = 80)
ALTER TABLE tuned REPLICA IDENTITY USING INDEX tuned_id, CLUSTER ON tuned_id
ALTER TABLE base REPLICA IDENTITY FULL
CREATE PUBLICATION "Some rows" FOR TABLE computed (n) WHERE (n > 0), base WITH (publish = 'insert, delete')
CREATE PUBLICATION of_schema FOR TABLES IN SCHEMA public WITH (publish_via_partition_root)
CREATE PUBLICATION whole FOR ALL TABLES
CREATE INDEX ON tuned USING hash (t)
CREATE INDEX ON tuned USING brin (id) WITH (pages_per_range = 4)
CREATE INDEX ON tuned (t COLLATE "C" text_pattern_ops, twice(id)) WHERE t <> ''
CREATE INDEX ON tuned USING gin (t "Odd one".gin_trgm_ops)
CREATE INDEX ON tuned USING gin (to_tsvector('english', t))
CREATE INDEX ON tuned USING fulltext (t) WITH (analyzer = 'german', fold_accents = true, stopwords = true, synonyms = 'tv, television; o''clock, hour')
CREATE VIEW found AS SELECT id FROM tuned WHERE text_match(tuned, 'a')
CREATE TABLE places (id int PRIMARY KEY, v vector(2), g geometry, j jsonb, a int[], r int4range, EXCLUDE USING gist (r WITH &&) WHERE (id > 0) DEFERRABLE INITIALLY DEFERRED)
CREATE INDEX ON places USING hnsw (v vector_ip_ops) WITH (m = 8, ef_construction = 32)
CREATE INDEX ON places USING gist (g)
CREATE INDEX ON places USING gin (j jsonb_path_ops)
CREATE INDEX ON places USING gin (a)
CREATE VIEW grouped AS SELECT id, j FROM places GROUP BY id
CREATE TABLE keyed (a int, b int, UNIQUE NULLS NOT DISTINCT (a), UNIQUE (b) DEFERRABLE, PRIMARY KEY (b, a))
CREATE TABLE referring (a int, b int, FOREIGN KEY (b, a) REFERENCES keyed MATCH FULL ON UPDATE CASCADE ON DELETE SET NULL (a) DEFERRABLE)
INSERT INTO referring VALUES (NULL, NULL)
ALTER TABLE referring ADD CHECK (a IS NOT NULL) NOT VALID, ADD CHECK ((a > 0) OR (b > 0)), ADD FOREIGN KEY (a) REFERENCES base NOT VALID
ALTER TABLE referring ADD FOREIGN KEY (b) REFERENCES keyed (a)
CREATE TABLE parted (k int, at date, t text DEFAULT 'a', PRIMARY KEY (k, at)) PARTITION BY RANGE (at)
CREATE TABLE parted_old PARTITION OF parted FOR VALUES FROM (MINVALUE) TO ('2020-01-01') PARTITION BY HASH (k)
CREATE TABLE parted_old_0 PARTITION OF parted_old FOR VALUES WITH (MODULUS 1, REMAINDER 0)
CREATE TABLE "Odd one".parted_rest PARTITION OF parted DEFAULT
CREATE TABLE parted_keys (id int PRIMARY KEY) PARTITION BY RANGE (id)
CREATE TABLE parted_keys_all PARTITION OF parted_keys DEFAULT
INSERT INTO parted_keys VALUES (1)
CREATE TABLE parted_users (id int REFERENCES parted_keys)
INSERT INTO parted_users VALUES (1)
CREATE INDEX ON parted (lower(t))
CREATE INDEX parted_only ON ONLY parted (t)
ALTER TABLE parted ADD FOREIGN KEY (k) REFERENCES base
CREATE TABLE to_parted (k int, at date, FOREIGN KEY (k, at) REFERENCES parted)
CREATE AGGREGATE "Odd one".gathered (anycompatible) (sfunc = array_append, stype = anycompatiblearray, initcond = '{}')
CREATE AGGREGATE doubled (int) (sfunc = int4pl, stype = int, finalfunc = twice, initcond = 0)
COMMENT ON AGGREGATE doubled (int) IS 'twice the sum'
CREATE VIEW folded AS SELECT doubled(k), "Odd one".gathered(t ORDER BY at) FROM parted
CREATE COLLATION "Odd one"."by digits" (provider = icu, locale = 'en-u-kn-true')
COMMENT ON COLLATION "Odd one"."by digits" IS 'a2 before a10'
CREATE TABLE by_digits (a text COLLATE "Odd one"."by digits", b int)
CREATE COLLATION "by digits" FROM "C"
CREATE INDEX ON by_digits (a COLLATE "by digits", b, b)
CREATE STATISTICS together (ndistinct) ON a, b FROM by_digits
CREATE STATISTICS lowered ON lower(a), b FROM by_digits
ALTER STATISTICS together SET STATISTICS 10
COMMENT ON STATISTICS together IS 'a and b'
CREATE TYPE shape AS (a int, b text)
CREATE TABLE typed OF shape (PRIMARY KEY (a), b DEFAULT 'b')
INSERT INTO parted VALUES (1, '2019-01-01'), (1, '2021-01-01')
CREATE TABLE listed (m "Odd one".mood) PARTITION BY LIST (m)
CREATE TABLE listed_sad PARTITION OF listed FOR VALUES IN ('it''s', NULL)
CREATE TABLE in_columns (id int PRIMARY KEY, n numeric) WITH (engine = 'columnar', audit = true)
CREATE TABLE points (ts timestamptz NOT NULL, host text, n float8) WITH (engine = 'timeseries', time_column = 'ts', retention = '3650 days')
CREATE TABLE pairs (key text PRIMARY KEY, value text) WITH (engine = 'kv', ttl = '1000 days')
INSERT INTO pairs (key, value) VALUES ('a', 'b')
CREATE COLLECTION documents
CREATE ARRAY grid DIMS (x INT [0..9], y INT [-2..2]) ATTRS (n INT) TILE_EXTENTS (2, 2) WITH (dense = true)
INSERT INTO grid VALUES (1, 1, 1)
CREATE TABLE versioned (a int, k int GENERATED ALWAYS AS (a + 1) STORED PRIMARY KEY, t text, n small) WITH SYSTEM VERSIONING
INSERT INTO versioned (a, t) VALUES (1, 'base'), (2, 'base')
UPDATE versioned SET a = 5 WHERE a = 2
CREATE VIEW past AS SELECT a FROM versioned FOR SYSTEM_TIME ALL
CREATE TABLE compared (id int PRIMARY KEY) WITH SYSTEM VERSIONING
CREATE VIEW changes AS SELECT * FROM diff(compared, now(), now())
CREATE TABLE timed (id int PRIMARY KEY) WITH SYSTEM VERSIONING
CREATE MATERIALIZED VIEW starts AS SELECT row_start FROM timed
CREATE TABLE searched (id int PRIMARY KEY) WITH SYSTEM VERSIONING
CREATE FUNCTION versions() RETURNS bigint BEGIN ATOMIC SELECT count(*) FROM searched FOR SYSTEM_TIME ALL; END
CREATE VIEW guarded WITH (security_barrier, security_invoker) AS SELECT id AS "a b" FROM base WHERE id > 0 WITH LOCAL CHECK OPTION
ALTER VIEW guarded ALTER "a b" SET DEFAULT 7
CREATE VIEW no_columns AS SELECT FROM base
CREATE RECURSIVE VIEW upwards (n) AS VALUES (1) UNION SELECT upwards.n + 1 FROM upwards WHERE upwards.n < 3
CREATE MATERIALIZED VIEW stored AS SELECT id, counted() FROM base
CREATE UNIQUE INDEX ON stored (id)
CREATE MATERIALIZED VIEW unfilled AS TABLE stored WITH NO DATA
CREATE FUNCTION of_stored() RETURNS bigint BEGIN ATOMIC SELECT count(*) FROM stored; END
CREATE MATERIALIZED VIEW following WITH (incremental = true) AS SELECT t, count(*) FROM base GROUP BY t
CREATE FUNCTION many(a int, INOUT b text DEFAULT 'it''s', VARIADIC c int[] DEFAULT '{}', OUT d pair) RETURNS SETOF record LANGUAGE plpgsql SECURITY DEFINER ROWS 5 SET search_path = "Odd one", pg_temp SET TimeZone = 'UTC' AS $x$ BEGIN RETURN NEXT; END -- $$ $function$ $x$
CREATE FUNCTION of_view(v "Odd one".seen) RETURNS TABLE (b base) LANGUAGE sql AS 'SELECT b FROM public.base b'
CREATE PROCEDURE "do it"(n int DEFAULT twice(1)) BEGIN ATOMIC INSERT INTO base VALUES (n) ON CONFLICT (id) DO NOTHING; END
CREATE FUNCTION by_index() RETURNS void BEGIN ATOMIC INSERT INTO tuned VALUES (1) ON CONFLICT (id) DO NOTHING; END
CREATE TABLE watched (id int PRIMARY KEY) WITH SYSTEM VERSIONING
CREATE POLICY past ON older USING (n IN (SELECT id FROM watched FOR SYSTEM_TIME ALL))
CREATE FUNCTION fired() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'
CREATE TRIGGER a BEFORE INSERT OR UPDATE OF t ON parted FOR EACH ROW WHEN (twice(NEW.k) > 0) EXECUTE FUNCTION fired('it''s', '')
CREATE TRIGGER b AFTER UPDATE ON base REFERENCING OLD TABLE AS o NEW TABLE AS n EXECUTE FUNCTION fired()
CREATE CONSTRAINT TRIGGER c AFTER DELETE ON base DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION fired()
CREATE TRIGGER d INSTEAD OF INSERT ON "Odd one".seen FOR EACH ROW EXECUTE FUNCTION fired()
ALTER TABLE base ENABLE ALWAYS TRIGGER b
ALTER TABLE parted_old_0 DISABLE TRIGGER a
ALTER TABLE computed ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY
CREATE POLICY p ON computed AS RESTRICTIVE FOR UPDATE TO clerk USING (n IN (SELECT id FROM "Odd one".seen)) WITH CHECK (counted() > 0)
GRANT SELECT (n), INSERT ON computed TO clerk WITH GRANT OPTION
GRANT USAGE ON SEQUENCE down TO PUBLIC
REVOKE ALL ON FUNCTION twice FROM PUBLIC
REVOKE USAGE ON TYPE pair FROM PUBLIC
REVOKE USAGE ON SCHEMA public FROM PUBLIC
ALTER DEFAULT PRIVILEGES IN SCHEMA "Odd one" GRANT SELECT ON TABLES TO clerk
ALTER TABLE younger OWNER TO clerk
ALTER DOMAIN even OWNER TO clerk
ALTER FUNCTION fired OWNER TO clerk
COMMENT ON SCHEMA public IS NULL
COMMENT ON TYPE pair IS 'a'
COMMENT ON DOMAIN even IS 'c'
COMMENT ON CONSTRAINT even_check ON DOMAIN even IS 'd'
COMMENT ON FUNCTION twice IS 'e'
COMMENT ON PROCEDURE "do it" IS 'f'
COMMENT ON TRIGGER c ON base IS 'g'
COMMENT ON POLICY p ON computed IS 'h'
COMMENT ON MATERIALIZED VIEW stored IS 'i'
COMMENT ON INDEX parted_pkey IS 'j'
COMMENT ON EXTENSION citext IS 'k'
"""
DATABASES = ("first", "printed", "restored", "loaded")
INCOMPLETE = "-c allow_incomplete_dump=on"
# What pg_dump leaves out. It also loads rows before indexes. Only `ndb dump` must keep these.
OWN_OBJECTS = """
INSERT INTO of_regclass VALUES (9, 'later_index')
CREATE FUNCTION overloaded(int) RETURNS int RETURN 1
CREATE TABLE of_overloaded AS SELECT 'overloaded'::regproc AS p
CREATE FUNCTION overloaded(text) RETURNS int RETURN 2
INSERT INTO documents (document) VALUES ('{"id": "a", "n": 1.10, "deep": {"x": null}}')
ALTER TABLE versioned SET (history_retention = '3650 days')
CREATE TABLE stays (id int, s date, e date, PERIOD FOR p (s, e), PRIMARY KEY (id, p WITHOUT OVERLAPS))
CREATE TABLE shared (id int PRIMARY KEY, n int) WITH (sync = true, sync_counters = 'n')
CREATE TOPIC news WITH (partitions = 2, retention = '3650 days')
CREATE VIEW of_news AS TABLE news
CREATE CONSUMER GROUP readers ON TOPIC news
CREATE CHANGE STREAM flow ON base (id) WHERE (id > 0) WITH (snapshot = true, format = 'debezium')
CREATE PROPERTY GRAPH web VERTEX TABLES (base PROPERTIES (twice(id) AS d))
CREATE TRIGGER e AFTER INSERT ON shared FOR EACH ROW ASYNC EXECUTE FUNCTION fired()
"""


def literal(text):
    return "'" + text.replace("'", "''") + "'"


def columns(connection):
    """The statements for a table of each type, and the types that have no sample."""
    known = connection.execute(
        "SELECT replace(typname, 'ndb_', ''), typarray <> 0 FROM pg_type "
        "WHERE typtype IN ('b', 'r', 'm') AND typcategory <> 'A'"
    )
    known = {'"char"' if name == "char" else name: has_array for name, has_array in known if name not in PSEUDO}
    statements = []
    for name, samples in SAMPLES.items():
        table = "of_" + name.strip('"')
        statements.append(
            f"CREATE TABLE {table} (n int PRIMARY KEY, v {name}, a {name + '[]' if known.get(name) else 'int'})"
        )
        for n, sample in enumerate(samples):
            array = f"ARRAY[{literal(sample)}::{name}, NULL]::{name}[]" if known.get(name) else "NULL"
            statements.append(f"INSERT INTO {table} VALUES ({n}, {literal(sample)}, {array})")
    for at, (name, sample) in enumerate(DECLARED.items()):
        statements.append(
            f"CREATE TABLE declared_{at} (v {name} DEFAULT {literal(sample)}); INSERT INTO declared_{at} DEFAULT VALUES"
        )
    return statements, sorted(set(known) - set(SAMPLES) - WITHOUT_COLUMNS)


class Run:
    def __init__(self, ndb, server, folder):
        self.ndb, self.server, self.folder, self.problems = ndb, server, folder, []

    def url(self, database):
        return self.server.url(database)

    def make(self, connection, statements):
        """A statement may be refused with 0A000: what is not accepted needs no dump."""
        for sql in statements:
            try:
                connection.execute(sql)
            except psycopg.Error as error:
                if error.sqlstate != "0A000":
                    self.problems.append(f"{sql[:200]}\n  {error}")

    def tool(self, *words, options=""):
        done = subprocess.run(words, capture_output=True, text=True, env={**os.environ, "PGOPTIONS": options})
        if done.returncode:
            self.problems.append(f"{' '.join(words[:2])} fails:\n{done.stderr}")
        return done.stdout

    def by_ndb(self, database):
        return self.tool(self.ndb, "dump", "--url", self.url(database))

    def by_pg(self, database):
        return re.sub(r"(?m)^\\(un)?restrict .*$", "", self.tool("pg_dump", self.url(database), options=INCOMPLETE))

    def compare(self, what, first, second):
        """The order of statements follows the OIDs, so it may differ. So may the spelling of names in `public`."""
        lines = [sorted(line for line in text.replace("public.", "").split("\n") if line) for text in (first, second)]
        changed = [
            line[:300] for line in difflib.unified_diff(*lines, n=0, lineterm="") if line[:2] not in ("--", "++", "@@")
        ]
        if changed:
            self.problems.append(f"{what}:\n  " + "\n  ".join(changed))


def without_histories(dump):
    """pg_dump has no histories. It keeps a table system-versioned only if a view needs that."""
    return re.sub(r"(?s)CREATE TEMPORARY TABLE ndb_versions.*?DROP TABLE ndb_versions;", "", dump)


def check(run):
    with psycopg.connect(run.url("nodedb"), autocommit=True) as admin:
        run.make(admin, ["CREATE ROLE clerk", *(f"CREATE DATABASE {name}" for name in DATABASES)])
    with psycopg.connect(run.url("first"), autocommit=True, prepare_threshold=None) as first:
        run.make(first, FIRST.strip().split("\n"))
        statements, unknown = columns(first)
        run.problems += [f"type {name} has no sample" for name in unknown]
        run.make(first, statements + OBJECTS.strip().split("\n"))
        # PostgreSQL's form of the definitions must load. Only the stored form can be compared as text afterwards.
        for copy, is_stored in (("printed", "off"), ("restored", "on")):
            archive, options = f"{run.folder}/{copy}.archive", f"{INCOMPLETE} -c stored_definitions={is_stored}"
            run.tool("pg_dump", "-Fc", "-f", archive, run.url("first"), options=options)
            run.tool("pg_restore", "-j", "2", "-d", run.url(copy), archive)
        run.compare("pg_restore changes", *(without_histories(run.by_ndb(name)) for name in ("first", "restored")))
        run.make(first, OWN_OBJECTS.strip().split("\n"))
    dump, path = run.by_ndb("first"), f"{run.folder}/dump.sql"
    with open(path, "w") as file:
        file.write(dump)
    run.tool(run.ndb, "load", path, "--url", run.url("loaded"))
    run.compare("ndb load changes", dump, run.by_ndb("loaded"))
    run.compare("ndb dump leaves out", run.by_pg("first"), run.by_pg("loaded"))


def answers(url, stories):
    """The rows or the SQLSTATE of each question of these stories."""
    found = {}
    with psycopg.connect(url, autocommit=True, prepare_threshold=None) as connection:
        for name, (_, questions) in stories.items():
            for sql in questions.split("; "):
                try:
                    cursor = connection.execute(sql)
                    found[name, sql] = cursor.description and sorted(cursor.fetchall(), key=repr)
                except psycopg.Error as error:
                    found[name, sql] = error.sqlstate
    return found


def check_stories(run):
    def make(stories):
        for statements, _ in stories.values():
            for sql in statements.split("; "):
                used.execute(sql)

    archive, dump, backup, data_dir = (f"{run.folder}/used.{ending}" for ending in ("archive", "sql", "backup", "data"))
    with psycopg.connect(run.url("nodedb"), autocommit=True) as admin:
        run.make(admin, ["CREATE ROLE reader", *(f"CREATE DATABASE {name}" for name in ("used", "by_pg", "by_ndb"))])
    with psycopg.connect(run.url("used"), autocommit=True, prepare_threshold=None) as used:
        make(PORTABLE)
        run.tool("pg_dump", "-Fd", "-j", "2", "-f", archive, run.url("used"))
        make(OWN)
        run.tool(run.ndb, "dump", dump, "--url", run.url("used"))
        used.execute(f"BACKUP TO '{backup}'")
    run.tool("pg_restore", "-j", "2", "-d", run.url("by_pg"), archive)
    run.tool(run.ndb, "load", dump, "--url", run.url("by_ndb"))
    run.tool(run.ndb, "restore", backup, "--data-dir", data_dir)
    right = answers(run.url("used"), PORTABLE | OWN)
    with Server(run.ndb, data_dir, 1) as restored:
        for tool, url, stories in [
            ("pg_restore", run.url("by_pg"), PORTABLE),
            ("ndb load", run.url("by_ndb"), PORTABLE | OWN),
            ("ndb restore", restored.url("used"), PORTABLE | OWN),
        ]:
            for question, found in answers(url, stories).items():
                if found != right[question]:
                    run.problems.append(f"after {tool}, {question} gives {found} instead of {right[question]}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    options, folder = parser.parse_args(), tempfile.mkdtemp(prefix="round-trips-")
    run = Run(options.ndb, Server(options.ndb, f"{folder}/data", 1, ["--shards", "4"]), folder)
    try:
        check_stories(run)
        check(run)
    finally:
        run.server.kill()
    print(*run.problems, f"round trips: {int(not run.problems)} passed {int(bool(run.problems))} failed", sep="\n")
    if run.problems:
        sys.exit(f"the dumps are in {folder}")
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
