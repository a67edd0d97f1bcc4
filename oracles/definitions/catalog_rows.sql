-- Objects for catalog_rows.py, beyond those of objects.sql.
CREATE TYPE app.level AS ENUM ('low', 'high');
CREATE DOMAIN positive AS int NOT NULL DEFAULT 1 CONSTRAINT above_zero CHECK (VALUE > 0);
CREATE DOMAIN words AS text[];
CREATE TYPE address AS (street varchar(20), zip numeric(5), lines text[], level app.level);
CREATE TABLE typed (a smallint, b bigint, c real, d float8, e numeric, f numeric(7,3), g char(3), h varchar, i bytea, j bool,
    k date, l time(3), m timetz, n timestamp(2), o interval, p interval(2), q uuid, r json, s inet, t macaddr,
    u bit(3), v varbit(5), w tsvector, x int4range, y int[][], z varchar(4)[], aa mood, ab mood[], ac app.pair, ad amount,
    ae positive, af words, ag citext, ah oid, ai name, aj "char", ak tstzrange, al float8[], am tsquery, an cidr);
CREATE TABLE changed (id smallserial, gone int, a int, b int GENERATED ALWAYS AS (a * 2) STORED, c text, last int,
    CONSTRAINT pair UNIQUE (a, b) INCLUDE (c), CHECK (a > 0 AND b > 0));
ALTER TABLE changed DROP gone, ADD later int NOT NULL DEFAULT 7, ADD CONSTRAINT unchecked CHECK (c <> '') NOT VALID,
    ALTER a SET STATISTICS 50, ALTER c SET STORAGE EXTERNAL, ALTER a SET (n_distinct = 5), CLUSTER ON pair;
CREATE TABLE child (id int PRIMARY KEY, a int, b int, FOREIGN KEY (a, b) REFERENCES changed (a, b) ON DELETE SET NULL (b)
    DEFERRABLE INITIALLY DEFERRED, "user" int REFERENCES users ON DELETE RESTRICT ON UPDATE SET DEFAULT);
CREATE INDEX child_mixed ON child (a DESC NULLS LAST, (a + b), abs(b)) INCLUDE (id) WHERE b > 0;
CREATE TABLE regions (name text, n int UNIQUE) PARTITION BY LIST (n);
CREATE TABLE regions_one PARTITION OF regions FOR VALUES IN (1, 2);
CREATE TABLE regions_rest PARTITION OF regions DEFAULT;
CREATE SEQUENCE app.down AS smallint INCREMENT -2 CYCLE CACHE 5 OWNED BY app.orders.total;
CREATE TRIGGER watched BEFORE UPDATE OF a, c ON changed FOR EACH ROW WHEN (old.a <> new.a) EXECUTE FUNCTION app.touch('x', 'y');
CREATE TRIGGER instead INSTEAD OF INSERT ON named FOR EACH ROW EXECUTE FUNCTION app.touch();
CREATE FUNCTION secured(a amount, m mood[], u users) RETURNS users STRICT SECURITY DEFINER LEAKPROOF LANGUAGE sql AS 'SELECT u';
CREATE AGGREGATE total(int) (sfunc = int4pl, stype = int, initcond = '0');
CREATE STATISTICS both_columns ON a, b FROM changed;
CREATE POLICY narrow ON child AS RESTRICTIVE FOR UPDATE TO definitions_reader USING (a > 0) WITH CHECK (b > 0);
COMMENT ON VIEW stars IS 'all';
COMMENT ON COLUMN stars.email IS 'again';
COMMENT ON SEQUENCE counter IS 'counts';
COMMENT ON DOMAIN positive IS 'above';
COMMENT ON POLICY narrow ON child IS 'few';
GRANT SELECT ON stars TO PUBLIC;
GRANT EXECUTE ON PROCEDURE app.reset TO definitions_reader;
