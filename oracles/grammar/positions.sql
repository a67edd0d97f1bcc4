-- The positions of a name. @ stands for the word. Each paragraph runs in a transaction that is rolled back.

-- A column
CREATE TABLE t_ (@ int PRIMARY KEY, b_ int CHECK (@ > 0), c_ int GENERATED ALWAYS AS (@ + 1) STORED, UNIQUE (b_, @));
INSERT INTO t_ (@, b_) VALUES (1, 2) ON CONFLICT (@) DO UPDATE SET @ = excluded.@ RETURNING @;
SELECT @ FROM t_;
SELECT @, @ + 1, @ - 1, @ * 2, -@, (@), @::text, abs(@), ARRAY[@], ROW(@), t_.@, (t_).@, @ x_, @ AS y_ FROM t_;
SELECT DISTINCT @ FROM t_ WHERE @ = 1 AND @ IN (@) AND @ IS NOT NULL AND @ BETWEEN @ AND @ AND NOT @ < 0;
SELECT CASE @ WHEN @ THEN @ ELSE @ END, CAST(@ AS text), coalesce(@, @), (SELECT @), @ NOT IN (2) FROM t_;
SELECT @, count(@), sum(DISTINCT @ ORDER BY @) FROM t_ GROUP BY @ HAVING @ > 0 ORDER BY @ DESC, @ LIMIT 1;
SELECT 1 FROM t_ GROUP BY ROLLUP (@), b_, @ ORDER BY @;
SELECT sum(@) FILTER (WHERE @ > 0) OVER (PARTITION BY @ ORDER BY @ ROWS 1 PRECEDING) FROM t_;
SELECT sum(@) OVER (ORDER BY @), substring('abc' FROM @ FOR @), substring('abc', @) FROM t_;
SELECT @ FROM t_ JOIN t_ u_ USING (@) WHERE true UNION SELECT @ FROM t_ WHERE 1 = @;
UPDATE t_ SET @ = @ + 1, b_ = @ WHERE @ = 1 RETURNING @;
UPDATE t_ SET b_ = 1, @ = 1;
UPDATE t_ SET (@, b_) = (1, 2);
MERGE INTO t_ USING (SELECT 5) s_ (k_) ON @ = k_ WHEN MATCHED THEN UPDATE SET @ = 1 WHEN NOT MATCHED THEN INSERT (@) VALUES (k_);
CREATE INDEX ON t_ (@, (@ + 1)) INCLUDE (@) WHERE @ > 0;
CREATE VIEW v_ (@) AS SELECT @ FROM t_ WHERE @ > 0;
SELECT @ FROM v_;
CREATE POLICY p_ ON t_ USING (@ > 0);
GRANT SELECT (@) ON t_ TO PUBLIC;
COMMENT ON COLUMN t_.@ IS 'a';
COPY t_ (@) TO STDOUT CSV FORCE QUOTE @;
DELETE FROM t_ WHERE @ = 1 RETURNING @;

-- A column that is changed
CREATE TABLE t_ (a_ int);
ALTER TABLE t_ ADD @ int;
ALTER TABLE t_ ALTER @ SET DEFAULT 1, ALTER COLUMN @ TYPE bigint USING @;
ALTER TABLE t_ RENAME @ TO b_;
ALTER TABLE t_ RENAME b_ TO @;
ALTER TABLE t_ DROP @;
CREATE TYPE c_ AS (@ int);
SELECT (ROW(1)::c_).@;
CREATE TABLE p_ (@ int) PARTITION BY LIST (@);

-- A column of another type
SELECT @ || 'b', @ LIKE 'a', 'a' LIKE @, @ COLLATE "C", trim(@), position(@ IN @), trim(BOTH @ FROM @) FROM (SELECT 'a'::text) s_ (@);
SELECT @[1], @[1:1], 1 = ANY (@), s_.@[1] FROM (SELECT ARRAY[1]) s_ (@);
SELECT @ ->> 'a', @ ? 'a', @['a'] FROM (SELECT '{"a": 1}'::jsonb) s_ (@);
SELECT extract(year FROM @), @ AT TIME ZONE 'UTC' IS NULL FROM (SELECT timestamp '2020-01-01') s_ (@) ORDER BY @ NULLS FIRST;
SELECT NOT @, @ AND @, @ IS TRUE FROM (SELECT true) s_ (@) WHERE @ ORDER BY 1;

-- A table
CREATE TABLE @ (a_ int PRIMARY KEY);
CREATE TABLE t_ (LIKE @, FOREIGN KEY (a_) REFERENCES @);
INSERT INTO @ VALUES (1);
INSERT INTO @ (a_) SELECT 2 RETURNING @.a_;
SELECT @.a_, @.*, @, to_json(@) FROM @;
SELECT * FROM @ x_, ONLY @, public.@ AS y_ WHERE true;
SELECT * FROM (@ JOIN @ x_ ON true);
SELECT * FROM t_ JOIN @ ON true;
SELECT * FROM @ WHERE a_ = 1 FOR UPDATE OF @;
TABLE @;
UPDATE @ SET a_ = @.a_;
UPDATE t_ SET a_ = 1 FROM @;
DELETE FROM t_ USING @ WHERE false;
MERGE INTO @ USING t_ ON true WHEN MATCHED THEN DELETE;
MERGE INTO t_ USING @ ON true WHEN MATCHED THEN DELETE;
DELETE FROM @;
CREATE VIEW v_ AS SELECT @.a_ FROM @;
TABLE v_;
CREATE INDEX ON @ (a_);
GRANT SELECT ON @ TO PUBLIC;
GRANT SELECT ON @, t_ TO PUBLIC;
REVOKE ALL ON TABLE @ FROM PUBLIC;
COMMENT ON TABLE @ IS 'a';
COMMENT ON CONSTRAINT @_pkey ON @ IS 'a';
COPY @ TO STDOUT;
COPY @ (a_) FROM STDIN;
LOCK @;
ANALYZE @;
TRUNCATE @ CASCADE;
ALTER TABLE @ ADD b_ int;
ALTER TABLE @ RENAME TO u_;
ALTER TABLE u_ RENAME TO @;
DROP TABLE @ CASCADE;
SELECT 1 AS a_ INTO @;
DROP TABLE IF EXISTS @;
CREATE VIEW @ AS SELECT 1 AS a_;
SELECT * FROM @ ORDER BY 1;

-- An alias
CREATE TABLE t_ (a_ int);
SELECT 1 AS @;
SELECT 1 @;
SELECT a_ @, 'a' @, (1) @, abs(1) @, 1::int @, t_.* @ FROM t_;
SELECT abs(a_) @ FROM t_;
SELECT interval '1' @;
SELECT @.a_ FROM t_ @;
SELECT @.b_ FROM t_ @ (b_);
SELECT @.* FROM t_ AS @ WHERE @.a_ = 1;
SELECT 1 FROM t_ @ JOIN t_ ON true;
SELECT 1 FROM t_ @ LEFT JOIN t_ USING (a_);
SELECT 1 FROM t_ JOIN t_ @ ON @.a_ = 1;
SELECT 1 FROM t_ JOIN t_ @ (b_) ON true;
SELECT * FROM (SELECT 1) @ ORDER BY 1;
SELECT @ FROM generate_series(1, 2) @;
WITH @ AS (SELECT 1) SELECT * FROM @;
WITH @ (b_) AS (SELECT 1) SELECT @.b_ FROM @;
SELECT count(*) OVER @, count(*) OVER (@ ORDER BY a_) FROM t_ WINDOW @ AS ();
INSERT INTO t_ AS @ VALUES (1) RETURNING @.a_ @;
UPDATE t_ @ SET a_ = @.a_;
UPDATE public.t_ AS @ SET a_ = 1;
DELETE FROM t_ @ WHERE @.a_ = 2;
MERGE INTO t_ @ USING t_ ON true WHEN MATCHED THEN DELETE;

-- A schema
CREATE SCHEMA @;
CREATE TABLE @.t_ (a_ int);
CREATE FUNCTION @.f_() RETURNS int RETURN 1;
CREATE DOMAIN @.d_ AS int;
CREATE TABLE @.u_ (a_ @.d_ DEFAULT @.f_());
INSERT INTO @.t_ VALUES (1);
SELECT @.t_.a_, @.f_() FROM @.t_, @.f_();
SELECT 1::@.d_, @.d_ '1';
UPDATE @.t_ SET a_ = 2;
GRANT SELECT ON @.t_ TO PUBLIC;
GRANT USAGE ON SCHEMA @ TO PUBLIC;
COMMENT ON SCHEMA @ IS 'a';
SET LOCAL search_path = @, public;
TABLE t_;
DROP SCHEMA @ CASCADE;

-- A function
CREATE FUNCTION @(a_ int, b_ int, c_ int, d_ uuid, e_ bool) RETURNS int RETURN 7;
SELECT @(1, 2, 3, NULL, true);
SELECT public.@(1, 2, 3, NULL, true);
SELECT * FROM @(1, 2, 3, NULL, true);
GRANT EXECUTE ON FUNCTION public.@ TO PUBLIC;
COMMENT ON FUNCTION @(int, int, int, uuid, bool) IS 'a';
DROP FUNCTION @(int, int, int, uuid, bool);
CREATE PROCEDURE @(a_ int, b_ int, c_ int, d_ uuid, e_ bool) LANGUAGE sql AS '';
CALL @(1, 2, 3, NULL, true);

-- A parameter
CREATE FUNCTION f_(@ int) RETURNS int LANGUAGE sql AS 'SELECT @ + f_.@';
SELECT f_(@ => 1), f_(@ := 2);
CREATE FUNCTION g_(@ text, OUT b_ text) LANGUAGE plpgsql AS 'BEGIN b_ := @; END';
SELECT g_('a');
CREATE FUNCTION h_() RETURNS TABLE (@ int) LANGUAGE sql AS 'SELECT 1';
SELECT @ FROM h_();

-- A variable
CREATE FUNCTION f_() RETURNS int LANGUAGE plpgsql AS 'DECLARE @ int := 1; BEGIN @ := @ + 1; @ = @ + 1; RETURN @; END';
SELECT f_();
DO 'DECLARE a_ int; @ int; BEGIN SELECT 1 INTO @; IF @ = 1 THEN RAISE DEBUG ''%'', @; END IF; PERFORM @; END';
DO 'BEGIN FOR @ IN 1..2 LOOP EXIT WHEN @ > 1; END LOOP; END';
DO 'DECLARE @ record; BEGIN FOR @ IN SELECT 1 AS a_ LOOP @.a_ := @.a_; END LOOP; END';
DO 'DECLARE r_ record; BEGIN SELECT 1 AS @ INTO r_; r_.@ := r_.@; END';
DO 'BEGIN <<@>> LOOP EXIT @; END LOOP @; END';
DO 'DECLARE @ CURSOR FOR SELECT 1; a_ int; BEGIN OPEN @; FETCH @ INTO a_; CLOSE @; END';

-- A type
CREATE TYPE @ AS ENUM ('1');
CREATE TABLE t_ (a_ @, b_ @[], c_ public.@);
SELECT pg_typeof(a_) = pg_typeof(c_) FROM (SELECT) s_ LEFT JOIN t_ ON true;
SELECT '1'::@ IS NULL, CAST('1' AS @) IS NULL;
SELECT @ '1' IS NULL;
CREATE FUNCTION f_(@, a_ @) RETURNS @ LANGUAGE sql AS 'SELECT $1';
DO 'DECLARE a_ @; BEGIN END';
GRANT USAGE ON TYPE @ TO PUBLIC;
COMMENT ON TYPE public.@ IS 'a';
ALTER TYPE public.@ ADD VALUE 'b';

-- A role
CREATE ROLE @;
CREATE ROLE r_ IN ROLE @;
CREATE TABLE t_ (a_ int);
ALTER ROLE @ LOGIN;
ALTER USER @ SET work_mem = 4096;
GRANT SELECT ON t_ TO @;
REVOKE @ FROM r_;
GRANT @ TO r_;
CREATE POLICY p_ ON t_ TO @;
ALTER TABLE t_ OWNER TO @;
COMMENT ON ROLE @ IS 'a';
SET LOCAL ROLE @;
SELECT current_user;
RESET ROLE;
DROP OWNED BY @;
DROP ROLE @;

-- Other objects
CREATE TABLE t_ (a_ int CONSTRAINT @ UNIQUE);
INSERT INTO t_ VALUES (1) ON CONFLICT ON CONSTRAINT @ DO NOTHING;
ALTER TABLE t_ DROP CONSTRAINT @;
CREATE INDEX @ ON t_ (a_);
REINDEX INDEX @;
ALTER INDEX @ SET (fillfactor = 50);
DROP INDEX @;
CREATE SEQUENCE @;
SELECT nextval('@');
ALTER SEQUENCE @ RESTART;
GRANT USAGE ON SEQUENCE @ TO PUBLIC;
CREATE POLICY @ ON t_ USING (true);
DROP POLICY @ ON t_;
CREATE TRIGGER @ BEFORE UPDATE ON t_ FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
ALTER TABLE t_ DISABLE TRIGGER @;
CREATE COLLATION @ FROM "C";
SELECT 'a' COLLATE @;
DECLARE @ CURSOR FOR SELECT 1;
FETCH @;
CLOSE @;
PREPARE @ AS SELECT 1;
EXECUTE @;
DEALLOCATE @;
LISTEN @;
NOTIFY @;
SET LOCAL @.a_ = 1;
SHOW @.a_;
SET LOCAL a_.@ TO @;
SHOW a_.@;
