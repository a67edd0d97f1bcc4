-- One statement or one transaction in each line, for extensions.py.
-- Names, versions and requirements.
CREATE EXTENSION "../base"
CREATE EXTENSION "a--b"
CREATE EXTENSION base VERSION '../1'
CREATE EXTENSION base VERSION '9'
CREATE EXTENSION base SCHEMA nowhere
CREATE EXTENSION escape CASCADE
CREATE EXTENSION hen CASCADE
CREATE EXTENSION nested
CREATE EXTENSION commits
SELECT to_regclass('early')
CREATE EXTENSION shop
CREATE EXTENSION fixed SCHEMA public
CREATE EXTENSION fixed
SELECT owner = current_user FROM fixed_home.who
CREATE EXTENSION fixed
CREATE EXTENSION IF NOT EXISTS fixed
DROP SCHEMA fixed_home
DROP SCHEMA fixed_home CASCADE
SELECT count(*) FROM pg_extension WHERE extname = 'fixed'
CREATE SCHEMA "it's"
CREATE EXTENSION shop SCHEMA "it's" CASCADE
DROP SCHEMA "it's"
SELECT extname FROM pg_extension ORDER BY 1

-- A script takes over nothing, and gives no privileges.
CREATE TABLE taken ()
CREATE EXTENSION greedy
DROP TABLE taken; CREATE VIEW seen AS SELECT 1 AS a
CREATE EXTENSION greedy
DROP VIEW seen; CREATE FUNCTION planted() RETURNS int LANGUAGE sql AS 'SELECT 1'
CREATE EXTENSION greedy
DROP FUNCTION planted()
CREATE EXTENSION greedy
CREATE ROLE plain; GRANT CREATE ON SCHEMA public TO plain
DO $$BEGIN EXECUTE format('GRANT CREATE ON DATABASE %I TO plain', current_database()); END$$
SET ROLE plain
CREATE EXTENSION fixed
CREATE EXTENSION sly
ALTER EXTENSION greedy UPDATE
DROP EXTENSION greedy
CREATE EXTENSION base
SELECT proowner::regrole::text FROM pg_proc WHERE proname = 'twice'
ALTER EXTENSION base ADD TABLE taken
RESET ROLE
DROP ROLE plain
DROP OWNED BY plain
DROP ROLE plain
DROP EXTENSION greedy
SELECT extname FROM pg_extension ORDER BY 1

-- Installation and updates.
CREATE SCHEMA s
BEGIN; CREATE EXTENSION shop SCHEMA s CASCADE; ROLLBACK
SELECT to_regclass('s.items')
CREATE EXTENSION shop SCHEMA s VERSION '1.0' CASCADE
SELECT current_setting('search_path'), current_setting('check_function_bodies'), current_setting('client_min_messages')
SELECT extname, extversion, extnamespace::regnamespace::text, extconfig::regclass[]::text, extcondition, obj_description(oid) FROM pg_extension WHERE extname = 'shop'
SELECT * FROM s.items
ALTER EXTENSION shop UPDATE TO '1.0'
ALTER EXTENSION shop UPDATE TO '0.9'
ALTER EXTENSION shop UPDATE TO '3.0'
SELECT extversion, to_regclass('s.half'), to_regproc('s.old')::text FROM pg_extension WHERE extname = 'shop'
ALTER EXTENSION shop UPDATE
SELECT extversion, to_regproc('s.old'), (SELECT s.total(p) FROM s.cheap) FROM pg_extension WHERE extname = 'shop'
ALTER EXTENSION shop SET SCHEMA public
SELECT pg_extension_config_dump('s.items', '')

-- Members.
DROP FUNCTION s.freed()
DROP FUNCTION s.home()
DROP FUNCTION s.home() CASCADE
DROP VIEW s.cheap
DROP TABLE shop_own.log
DROP SCHEMA shop_own CASCADE
DROP TYPE s.pair
DROP EXTENSION base
DROP EXTENSION pgcrypto
ALTER TABLE shop_own.log RENAME TO journal; TRUNCATE shop_own.journal
DROP TABLE shop_own.journal
CREATE TABLE extra (m s.mood)
ALTER EXTENSION shop DROP TABLE extra
ALTER EXTENSION shop ADD TABLE missing
ALTER EXTENSION shop ADD SCHEMA s
ALTER EXTENSION shop ADD TABLE extra
ALTER EXTENSION base ADD TABLE extra
DROP TABLE extra
ALTER EXTENSION shop DROP TABLE extra
DROP EXTENSION shop
DROP EXTENSION shop CASCADE
SELECT count(*) FROM pg_attribute WHERE attrelid = 'extra'::regclass AND attnum > 0 AND NOT attisdropped
SELECT relname FROM pg_class WHERE relnamespace = 's'::regnamespace UNION SELECT nspname FROM pg_namespace WHERE nspname = 'shop_own'
DROP TABLE extra
CREATE EXTENSION shop SCHEMA s; DROP FUNCTION s.freed()
DROP EXTENSION shop
CREATE EXTENSION shop SCHEMA s; DROP FUNCTION s.freed()
DROP EXTENSION base CASCADE
SELECT extname FROM pg_extension ORDER BY 1
CREATE EXTENSION shop SCHEMA s CASCADE; DROP FUNCTION s.freed()
DROP SCHEMA s CASCADE
SELECT extname FROM pg_extension UNION SELECT nspname FROM pg_namespace WHERE nspname = 'shop_own' ORDER BY 1

-- What is copied.
CREATE SCHEMA s; CREATE EXTENSION shop SCHEMA s CASCADE; DROP FUNCTION s.freed()
INSERT INTO s.items (note) VALUES ('mine')
CREATE TABLE orders (item int REFERENCES s.items, m s.mood); INSERT INTO orders VALUES (2, 'sad')
CREATE FUNCTION cheapest() RETURNS int LANGUAGE sql RETURN (SELECT s.twice(min(id)) FROM s.cheap)
CREATE VIEW mine AS SELECT item, m, cheapest(), length(s.digest('a', 'md5')) FROM orders JOIN s.cheap ON id = item
