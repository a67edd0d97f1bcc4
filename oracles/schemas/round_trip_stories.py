"""Schemas that have been changed for a while. A copy of them must answer as the original does.

Each story has the statements that make it and those that are asked afterwards. Both are separated by "; " and run one by
one. So no blank follows a semicolon within a body.
"""

# Both `pg_dump` and `ndb dump` must keep these.
PORTABLE = {
    "sequences": (
        "CREATE TABLE first_name (id serial PRIMARY KEY, n int GENERATED ALWAYS AS IDENTITY (START -5 INCREMENT -2)); "
        "INSERT INTO first_name DEFAULT VALUES; ALTER TABLE first_name RENAME TO counted; CREATE SEQUENCE unused START 7",
        "SELECT nextval('first_name_id_seq') > 1, nextval('unused'); INSERT INTO counted DEFAULT VALUES RETURNING n < -5",
    ),
    "keys in a circle": (
        "CREATE TABLE a (x int, y int, b int, UNIQUE (y, x)); "
        "CREATE TABLE b (id int, x int, y int, FOREIGN KEY (x, y) REFERENCES a (x, y) ON DELETE CASCADE); "
        "CREATE UNIQUE INDEX ON b (id); ALTER TABLE a ADD FOREIGN KEY (b) REFERENCES b (id) INITIALLY DEFERRED; "
        "INSERT INTO a VALUES (1, 2); INSERT INTO b VALUES (5, 1, 2); UPDATE a SET b = 5",
        "INSERT INTO b VALUES (6, 2, 1); DELETE FROM a; TABLE b",
    ),
    "columns that have changed names": (
        "CREATE TABLE renamed (a int CHECK (a < 5), b int); INSERT INTO renamed VALUES (1, 2); "
        "CREATE UNIQUE INDEX ON renamed ((a + 1)) WHERE b > 0; "
        "ALTER TABLE renamed RENAME a TO c; ALTER TABLE renamed RENAME b TO a; ALTER TABLE renamed ADD b int DEFAULT 3",
        "TABLE renamed; INSERT INTO renamed VALUES (9, 1); INSERT INTO renamed VALUES (1, 7)",
    ),
    "names that a later column hides": (
        "CREATE TABLE doc (id int, org int); CREATE TABLE paid (id int, org_id int); "
        "INSERT INTO doc VALUES (1, 1), (2, 2); INSERT INTO paid VALUES (1, 1); "
        "CREATE VIEW natural_pairs AS SELECT * FROM doc NATURAL JOIN paid; "
        "CREATE VIEW pairs AS SELECT org, org_id FROM doc JOIN paid USING (id); "
        "GRANT SELECT (id) ON doc TO reader; GRANT SELECT ON paid TO reader; ALTER TABLE doc ENABLE ROW LEVEL SECURITY; "
        "CREATE POLICY p ON doc TO reader USING (EXISTS (SELECT FROM paid WHERE org_id = org)); "
        "ALTER TABLE paid ADD org int DEFAULT 9",
        "TABLE natural_pairs; TABLE pairs; SET ROLE reader; SELECT id FROM doc; SELECT org FROM doc; RESET ROLE",
    ),
    "a view in a schema": (
        "CREATE SCHEMA s; CREATE TABLE twin AS SELECT 'public' AS x; CREATE TABLE s.twin AS SELECT 'own' AS x; "
        "SET search_path = s; CREATE VIEW v AS TABLE twin; RESET search_path",
        "TABLE s.v",
    ),
    "odd columns": (
        """CREATE TABLE "or""der" ("select" int, "from" text DEFAULT 'it''s \\'); INSERT INTO "or""der" VALUES (1, 'a'); """
        "CREATE TABLE emptied (a int); INSERT INTO emptied VALUES (1); ALTER TABLE emptied DROP a",
        """INSERT INTO "or""der" DEFAULT VALUES; TABLE "or""der"; SELECT count(*) FROM emptied""",
    ),
    "functions in a generated column, a check and indexes": (
        "CREATE EXTENSION unaccent; CREATE EXTENSION pg_trgm; "
        "CREATE FUNCTION plain(text) RETURNS text IMMUTABLE LANGUAGE sql AS $$ SELECT public.unaccent('public.unaccent', $1) $$; "
        "CREATE FUNCTION digits(t text) RETURNS text IMMUTABLE LANGUAGE plpgsql "
        "AS $$ BEGIN RETURN regexp_replace(t, '\\D', '', 'g');END $$; "
        "CREATE TABLE town (name text, zip text CHECK (digits(zip) <> ''), slug text GENERATED ALWAYS AS (plain(name)) STORED UNIQUE); "
        "CREATE UNIQUE INDEX ON town (digits(zip)); CREATE INDEX ON town USING gin (plain(name) gin_trgm_ops); "
        "INSERT INTO town VALUES ('Orléans', '4-5')",
        "SELECT * FROM town WHERE plain(name) LIKE '%lean%'; INSERT INTO town VALUES ('Orleans', '1'); "
        "INSERT INTO town VALUES ('Ely', '45'); INSERT INTO town VALUES ('Ely', 'x')",
    ),
    "types in a schema of their own": (
        "CREATE SCHEMA k; CREATE TYPE k.state AS ENUM ('b', 'd'); CREATE DOMAIN k.open AS k.state DEFAULT 'b' CHECK (VALUE < 'd'); "
        "CREATE TYPE k.pair AS (s k.state, n numeric(4, 1)); SET search_path = k, public; "
        "CREATE TABLE public.ticket (o open, l state[] DEFAULT '{d}', p pair DEFAULT ROW('b', 1)); RESET search_path; "
        "INSERT INTO ticket DEFAULT VALUES",
        "INSERT INTO ticket DEFAULT VALUES; SELECT t::text FROM ticket t; INSERT INTO ticket VALUES ('d')",
    ),
    "partitions with triggers and identities": (
        "CREATE TABLE ev (id bigint GENERATED ALWAYS AS IDENTITY, k int, v text, PRIMARY KEY (id, k)) PARTITION BY LIST (k); "
        "CREATE TABLE ev1 PARTITION OF ev (v DEFAULT 'own', CHECK (v <> 'no')) FOR VALUES IN (1); "
        "CREATE TABLE ev0 PARTITION OF ev DEFAULT; CREATE INDEX ON ev (lower(v)); "
        "CREATE FUNCTION mark() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.v := NEW.v || TG_ARGV[0];RETURN NEW;END $$; "
        "CREATE TRIGGER m BEFORE INSERT ON ev FOR EACH ROW WHEN (NEW.v <> 'no') EXECUTE FUNCTION mark('it''s'); "
        "INSERT INTO ev (k, v) VALUES (1, 'a'), (2, 'b'); ALTER TABLE ev0 DISABLE TRIGGER m",
        "INSERT INTO ev (k, v) VALUES (1, 'c'), (2, 'd'); SELECT k, v, id > 2 FROM ev; INSERT INTO ev (k, v) VALUES (1, 'no')",
    ),
    "functions and views that need each other": (
        "CREATE TABLE base AS SELECT 1 AS n; CREATE VIEW v1 AS TABLE base; "
        "CREATE FUNCTION rows_of(low int DEFAULT 0) RETURNS SETOF v1 STABLE SECURITY DEFINER "
        "SET search_path = public, pg_temp LANGUAGE sql AS 'SELECT * FROM v1 WHERE n > $1'; "
        "CREATE MATERIALIZED VIEW m1 AS SELECT * FROM public.rows_of(); CREATE MATERIALIZED VIEW a2 AS SELECT sum(n) FROM m1; "
        "CREATE MATERIALIZED VIEW empty AS SELECT 1 AS x WITH NO DATA; "
        "CREATE FUNCTION total() RETURNS numeric BEGIN ATOMIC SELECT sum(sum) FROM a2;END",
        "SELECT total(); TABLE empty",
    ),
    "constraints that old rows break": (
        "CREATE TABLE old (n int UNIQUE NULLS NOT DISTINCT, r int4range, up int, EXCLUDE USING gist (r WITH &&) WHERE (n > 0) DEFERRABLE); "
        "INSERT INTO old VALUES (-1, '[1,5)', 9), (1, '[1,5)', NULL), (NULL, NULL, NULL); "
        "ALTER TABLE old ADD CHECK (n > 0) NOT VALID, ADD FOREIGN KEY (up) REFERENCES old (n) NOT VALID",
        "TABLE old; INSERT INTO old VALUES (-2); INSERT INTO old VALUES (2, '[2,3)'); INSERT INTO old VALUES (NULL)",
    ),
}
# Only `ndb dump` must keep these.
OWN = {
    "documents": (
        "CREATE COLLECTION docs; INSERT INTO docs {_id: 'a', name: 'Ida', n: 12345678901234567890, o: {k: [1, null]}}; "
        "CREATE UNIQUE INDEX ON docs (o.k); CREATE INDEX ON docs USING gin (o.k); "
        "ALTER COLLECTION docs REQUIRE name text NOT NULL; CREATE VIEW names AS SELECT name, o.k FROM docs; "
        "CREATE COLLECTION hidden (id int PRIMARY KEY) WITH (engine = 'document'); INSERT INTO hidden {id: 1, extra: true}",
        "TABLE docs; TABLE names; TABLE hidden; SELECT extra FROM hidden; INSERT INTO docs {name: 'x', o: {k: [1, null]}}",
    ),
    "other engines": (
        "CREATE TABLE kv (id int PRIMARY KEY) WITH (engine = 'kv', ttl = '1 day'); "
        "INSERT INTO kv VALUES (1, NULL), (2, '2090-01-01'), (3, '2001-01-01'); "
        "CREATE TABLE ts (v int) WITH (engine = 'timeseries', retention = '9 years'); INSERT INTO ts (v) VALUES (1); "
        "ALTER TABLE ts RENAME time TO at; CREATE VIEW last AS SELECT v FROM ts LATEST ON at PARTITION BY v; "
        "CREATE TABLE col (a int, b text) WITH (engine = 'columnar'); INSERT INTO col VALUES (1, 'x'), (1, 'x'); "
        "CREATE INDEX ON col USING fulltext (b) WITH (analyzer = 'english')",
        "TABLE kv; INSERT INTO kv VALUES (4) RETURNING expires_at IS NULL; TABLE ts; TABLE last; "
        "SELECT count(*) FROM col WHERE text_match(col, 'x')",
    ),
    "an expiry that has ended": (
        "CREATE TABLE lasting (id int PRIMARY KEY) WITH (engine = 'kv', ttl = '1 day'); "
        "INSERT INTO lasting VALUES (-1, '2001-01-01'), (1, DEFAULT); "
        "ALTER TABLE lasting ADD CHECK (id > 0); ALTER TABLE lasting DROP expires_at",
        "TABLE lasting",
    ),
    "a default that makes an old row large": (
        "CREATE TABLE wide AS SELECT repeat('a', 480000) AS a; ALTER TABLE wide ADD b text DEFAULT repeat('b', 20000)",
        "SELECT md5(a || b) FROM wide",
    ),
    "default privileges": (
        "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO reader",
        "CREATE TABLE later (x int); SET ROLE reader; TABLE later; RESET ROLE",
    ),
}
