--- Objects that the manual's examples assume; see fixtures.py. `@` is the name that was asked for.
-- my_table tbl table1 table_name tablename my_broken_table bigtable fattable othertable sometable tab1 tab2 transfer paired_items measurements transactions kinds
CREATE TABLE @ (a int, b int, c int, id serial, jsonb_field jsonb, col1 int, col2 int, my_column text);
INSERT INTO @ (a, b, c, col1, col2) VALUES (1, 2, 3, 1, 1), (7, 5, 0, 2, 3), (NULL, 1, 1, 3, 2);
-- my_table tbl
CREATE TABLE @ (a text, b text);
INSERT INTO @ VALUES ('1', 'one'), ('zoo', 'two');
-- table1 sometablename table2
CREATE TABLE @ (f1 text, f3 text, f5 text, f7 text, text_field_1 text, text_field_2 text);
INSERT INTO @ VALUES ('a', 'b', 'c', 'd', 'x', 'Y');
-- mytable
CREATE TABLE mytable (a int, b int, c int, id int, key int, col1 int, column1 int, name text, data text, category int, n int, x int, somecol text, val text);
INSERT INTO mytable VALUES (1, 2, 3, 42, 1, 5, 1, 'one', 'd', 1, 1, 4, 'b', 'foo'), (0, 0, 0, 2, 2, 6, 2, 'two', 'e', 2, 2, 12, 'A', 'bar');
-- myschema.mytable my_schema.my_table myschema.distributors
CREATE TABLE @ (id int);
-- dept
CREATE TABLE dept (name text, floor int);
-- households
CREATE TABLE households AS SELECT g * 1500.0::float8 AS income FROM generate_series(1, 8) g;
-- states
CREATE TABLE states AS VALUES ('North'), ('South');
ALTER TABLE states RENAME column1 TO name;
-- cities
CREATE TABLE cities AS SELECT * FROM (VALUES ('North', 10), ('North', 30)) v (state, pop);
-- t
CREATE TABLE t AS SELECT 1 AS f1, 'two'::text AS f2;
-- somefunc
CREATE FUNCTION somefunc() RETURNS boolean LANGUAGE sql AS 'SELECT false';
-- somefunc
CREATE FUNCTION somefunc(inventory_item) RETURNS numeric LANGUAGE sql AS 'SELECT $1.price + 1';
-- tab
CREATE TABLE tab (x int, y int, z int, col int, col1 int, col2 text, domcol int);
INSERT INTO tab VALUES (1, 2, 3, 4, 5, 'barbeque', 1), (2, 0, 2, 1, 6, 'soup', 2);
-- tab
CREATE TABLE tab (x text, y int, z int);
INSERT INTO tab VALUES ('key', 1, 2), ('other', 50, 60);
-- f
CREATE FUNCTION f(text) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT length($1) - 3';
-- departments
CREATE TABLE departments AS SELECT g AS employees, 100 * g AS expenses FROM generate_series(1, 3) g;
-- other_table
CREATE TABLE other_table (c1 int, c2 int, PRIMARY KEY (c1, c2));
-- products new_products products_log
CREATE TABLE @ (product_no int, name text, price numeric, product_group_id int, release_date date, obsoletion_date date, date date, product_id int UNIQUE, cost numeric);
INSERT INTO @ VALUES (1, 'nail', 5, 1, current_date, NULL, '2010-10-05', NULL, 1), (2, 'saw', 120, NULL, NULL, NULL, '2011-01-01', NULL, 80);
-- product_groups suppliers
CREATE TABLE @ (id int PRIMARY KEY);
INSERT INTO @ VALUES (1);
-- sales
CREATE TABLE sales AS SELECT 1 AS product_id, 2000 AS units, current_date AS date;
-- accounts
CREATE TABLE accounts (acctnum int, balance numeric, name text, sales_person int, contact_first_name text, contact_last_name text);
INSERT INTO accounts VALUES (12345, 10, 'Acme Corporation', 1), (11111, 20, 'Other', 2), (22222, 30, 'Third', 9);
-- users
CREATE TABLE users (user_name text, usrid int, f_name text);
-- logs
CREATE TABLE logs (usrid int, date date);
-- measurement
CREATE TABLE measurement (city_id int NOT NULL, logdate date NOT NULL, peaktemp int, unitsales int) PARTITION BY RANGE (logdate);
-- measurement_y2006m02
CREATE TABLE @ PARTITION OF measurement FOR VALUES FROM ('2006-02-01') TO ('2006-03-01');
-- measurement_y2015m12
CREATE TABLE @ PARTITION OF measurement FOR VALUES FROM ('2015-12-01') TO ('2016-01-01');
-- measurement_y2008m02 measurement_y2016m07
CREATE TABLE @ (LIKE measurement);
-- cities
CREATE TABLE cities (name text) PARTITION BY LIST (name);
-- cities_ab cities_partdef
CREATE TABLE @ (name text);
-- orders
CREATE TABLE orders (region text, product text, quantity int, amount numeric, order_nr int, billed boolean);
INSERT INTO orders VALUES ('east', 'nail', 3, 6000, 3501, false), ('east', 'saw', 1, 20, 2, NULL), ('west', 'saw', 1, 5, 3, true);
-- orders
CREATE TABLE orders (id int) PARTITION BY HASH (id);
-- orders_p4
CREATE TABLE orders_p4 (id int);
-- t1
CREATE TABLE t1 (num int, name text, a int, b int);
INSERT INTO t1 VALUES (1, 'p', 1, 1), (2, 'q', 2, 2), (4, 'r', 4, 4);
-- t2
CREATE TABLE t2 (num int, value text, a int, b int);
INSERT INTO t2 VALUES (1, 'xxx', 1, 1), (4, 'other', 4, 5), (6, 'last', 6, 7);
-- some_very_long_table_name another_fairly_long_name people foo bar a b c x y test3 big_table some_table name
CREATE TABLE @ AS SELECT g AS id, g AS num, g - 1 AS mother_id, g AS bar_id, g * 3 AS val, g AS ref, g AS bid, g AS cid, 121 + g AS key, g AS i, g AS x, g AS f1, 'John' AS first_name, 'Smith' AS last_name, g AS fooid, 'n' AS fooname FROM generate_series(1, 3) g;
-- foo
CREATE TABLE foo (foo_timestamp int DEFAULT 0);
INSERT INTO foo VALUES (86400);
-- foo
CREATE TABLE foo (a int, b text, c boolean, d numeric);
-- foo
CREATE VIEW foo AS SELECT 1 AS id;
-- foo my_matview order_summary annual_statistics_basis
CREATE MATERIALIZED VIEW @ AS SELECT 1 AS id;
-- foo myseq serial my_sequence distributors_serial myschema.foo
CREATE SEQUENCE @;
-- foo sqrt
CREATE FUNCTION @(integer) RETURNS int LANGUAGE sql AS 'SELECT 1';
CREATE FUNCTION @(bigint) RETURNS int LANGUAGE sql AS 'SELECT 2';
-- manufacturers
CREATE TABLE manufacturers AS SELECT g AS id, 'maker ' || g AS name FROM generate_series(0, 2) g;
-- get_product_names
CREATE FUNCTION get_product_names(int) RETURNS SETOF text LANGUAGE sql AS 'SELECT g::text FROM generate_series(1, $1) g';
-- test1
CREATE TABLE test1 (x text, y int, col1 text);
INSERT INTO test1 VALUES ('b', 1, 'Value'), ('b', 6, 'v'), ('d', 2, NULL);
-- test2
CREATE TABLE test2 (info text);
-- test
CREATE TABLE test AS SELECT g AS a, g AS id, g AS foo, g AS bar FROM generate_series(1, 3) g;
-- items_sold
CREATE TABLE items_sold (brand text, size text, make text, model text, sales int);
INSERT INTO items_sold VALUES ('p', 'S', 'p', 'one', 4), ('p', 'M', 'p', 'two', 7), ('q', 'S', 'q', 'one', 9);
-- parts
CREATE TABLE parts (sub_part text, part text, quantity int);
INSERT INTO parts VALUES ('wheel', 'our_product', 4), ('bolt', 'wheel', 5), ('key', 'lock', 1);
-- tree graph
CREATE TABLE @ (id int, link int, data text, f1 int, f2 text);
INSERT INTO @ VALUES (1, 2, 'one', 1, 'a'), (2, 3, 'two', 2, 'b'), (3, NULL, 'three', 3, 'c');
-- very_expensive_function
CREATE FUNCTION very_expensive_function(int) RETURNS int LANGUAGE sql AS 'SELECT $1 % 2';
-- websites api
CREATE TABLE @ (doc jsonb, jdoc jsonb);
INSERT INTO @ SELECT d, d FROM (VALUES ('{"site_name": "s", "guid": 1, "name": "n", "company": "Magnafone", "tags": ["qui", {"term": "paris"}, {"term": "food"}]}'::jsonb), ('{"tags": []}')) v (d);
-- inventory_item
CREATE TABLE inventory_item (name text, supplier_id int, price numeric);
INSERT INTO inventory_item VALUES ('dice', 1, 2), ('piano', 1, 4000);
-- mytab
CREATE TABLE mytab (class int, value int, firstname text, lastname text);
INSERT INTO mytab VALUES (1, 5), (1, 6), (2, 70);
-- mytab
CREATE TABLE mytab (complex_col complex);
-- complex
CREATE TYPE complex AS (r float8, i float8);
-- complex_add complex_sub
CREATE FUNCTION @(complex, complex) RETURNS complex LANGUAGE sql STRICT AS 'SELECT $1.r + $2.r, $1.i + $2.i';
-- test_complex
CREATE TABLE test_complex (a complex, b complex);
INSERT INTO test_complex VALUES ('(1,2)', '(3,4)'), ('(5,6)', '(7,8)');
-- myfunc
CREATE FUNCTION myfunc(int, OUT a int, OUT b int, OUT c int) LANGUAGE sql AS 'SELECT $1, $1 + 1, $1 + 2';
CREATE FUNCTION myfunc(int, text) RETURNS int LANGUAGE sql AS 'SELECT 1';
-- arrays
CREATE TABLE arrays AS SELECT ARRAY[g, g * 2] AS a FROM generate_series(1, 2) g;
-- myschema.widget electronic_mail email compfoo
CREATE TYPE @ AS (f1 int, f2 text);
-- mytext zipcode my_domain
CREATE DOMAIN @ AS text;
-- dom
CREATE DOMAIN dom AS int CONSTRAINT dom_col_constr CHECK (VALUE > 0);
-- zipchk
ALTER DOMAIN zipcode ADD CONSTRAINT zipchk CHECK (VALUE <> '');
-- zipchk
ALTER TABLE distributors ADD CONSTRAINT zipchk CHECK (zipcode <> '');
-- colors
CREATE TYPE colors AS ENUM ('red', 'purple');
-- access_log
CREATE TABLE access_log AS SELECT '/index.html'::varchar AS url, inet '212.78.10.32' AS client_ip;
-- tests
CREATE TABLE tests AS SELECT 'some-subject' AS subject, 't' AS target, true AS success;
-- test_table
CREATE TABLE test_table (col varchar);
-- messages docs pgweb tt apod
CREATE TABLE @ (mid int, did int, title text, author text, abstract text, keyword text, body text, last_mod_date date, config_name regconfig, ti tsvector, textsearch tsvector, vector tsvector);
INSERT INTO @ VALUES (12, 12, 'Creating tables', 'Ada', 'short', 'key', 'Friends of dark matter', '2020-01-01', 'english', NULL, 'dark:1 matter:2', 'dark:1A matter:2');
-- website
CREATE TABLE website AS SELECT 9 AS hits;
-- tenk1 tenk2 onek
CREATE TABLE @ AS SELECT g AS unique1, 200 - g AS unique2, g % 4 AS four, g % 10 AS ten, g % 100 AS hundred, g AS fivethous, 'x' || g AS stringu1 FROM generate_series(0, 199) g;
CREATE INDEX ON @ (unique1);
-- parent
CREATE TABLE parent (f1 int, f2 int);
-- zipcodes
CREATE TABLE zipcodes AS SELECT 'San Francisco' AS city, 'CA' AS state, '94105' AS zip;
-- pgbench_accounts
CREATE TABLE pgbench_accounts (filler text);
-- emp
CREATE TABLE emp AS SELECT 'Bill' AS name, g * 100 AS salary FROM generate_series(-1, 1) g;
-- bank
CREATE TABLE bank AS SELECT 17 AS accountno, 500.0 AS balance;
-- nodes
CREATE TABLE nodes AS SELECT * FROM (VALUES ('Top', NULL), ('left', 'Top'), ('right', 'Top'), ('leaf', 'left')) v (name, parent);
-- trigf check_account_update log_account_update view_insert_row check_transfer_balances_to_zero check_matching_pairs
CREATE FUNCTION @() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN coalesce(NEW, OLD); END';
-- emp_stamp
CREATE TRIGGER @ BEFORE UPDATE ON emp FOR EACH ROW EXECUTE FUNCTION trigf();
-- my_trigger
CREATE TRIGGER @ BEFORE UPDATE ON my_table FOR EACH ROW EXECUTE FUNCTION trigf();
-- if_dist_exists
CREATE TRIGGER @ BEFORE UPDATE ON films FOR EACH ROW EXECUTE FUNCTION trigf();
-- shoelace_data shoelace
CREATE TABLE @ (sl_name text, sl_avail int, sl_color text, sl_len real, sl_unit text, sl_len_cm real);
INSERT INTO @ VALUES ('sl7', 3, 'black', 20, 'cm', 20), ('sl3', 0, 'white', 1, 'm', 100);
-- shoe
CREATE TABLE shoe AS SELECT 'boot' AS shoename, 'black' AS slcolor;
-- flight
CREATE TABLE flight AS SELECT 1 AS flightid, current_date AS flightdate;
-- table_1 table_2
CREATE TABLE @ AS SELECT 1 AS id;
-- test1 test2
CREATE TABLE @ (a int, x int);
-- myavg
CREATE AGGREGATE myavg(integer) (sfunc = int4pl, stype = integer);
CREATE AGGREGATE myavg(bigint) (sfunc = int8pl, stype = bigint);
-- my_aggregate
CREATE AGGREGATE my_aggregate(float8) (sfunc = float8pl, stype = float8);
-- agg
CREATE AGGREGATE agg(integer) (sfunc = int4larger, stype = integer);
-- check_password
CREATE FUNCTION check_password(text) RETURNS boolean LANGUAGE sql AS 'SELECT true';
-- check_password
CREATE PROCEDURE check_password(text) LANGUAGE sql AS 'SELECT 1';
-- insert_data my_proc my_routine
CREATE PROCEDURE @(integer, integer) LANGUAGE sql AS 'SELECT 1';
-- do_db_maintenance
CREATE PROCEDURE do_db_maintenance() LANGUAGE sql AS 'SELECT 1';
-- do_db_maintenance
CREATE PROCEDURE do_db_maintenance(text, OUT text) LANGUAGE sql AS 'SELECT $1';
-- my_function
CREATE FUNCTION my_function(timestamp) RETURNS int LANGUAGE sql AS 'SELECT 1';
-- update_employee_salaries
CREATE FUNCTION update_employee_salaries() RETURNS int LANGUAGE sql AS 'SELECT 1';
-- country_code_to_name
CREATE FUNCTION country_code_to_name(text) RETURNS text LANGUAGE sql AS 'SELECT upper($1)';
-- distributors actors
CREATE TABLE @ (did serial PRIMARY KEY, name varchar(40), dname text, zipcode text, code int, is_active boolean);
INSERT INTO @ VALUES (111, 'West', 'w', '12345', 2, true), (8, 'East', 'e', '54321', 1, false);
-- distributors
CREATE TABLE distributors (dist_id int, name varchar(40), address varchar(30), street text, zipcode text);
INSERT INTO distributors VALUES (1, 'West', NULL, 'Main', '12345');
-- distributors
CREATE TABLE distributors (did int, name text);
-- distributors my_index title_idx
CREATE TABLE IF NOT EXISTS indexed (id int);
CREATE INDEX @ ON indexed (id);
-- addresses
CREATE TABLE addresses (address varchar(30) PRIMARY KEY);
-- measured
CREATE TABLE measured (x int, y int, z int, t int);
-- employees
CREATE TABLE employees (id int, sales_count int, first_name text, last_name text, depno int, sales int, salary numeric);
INSERT INTO employees VALUES (1, 0, 'Ada', 'King', 1, 300000, 10), (2, 5, 'Bo', 'Li', 2, 1, 20);
CREATE INDEX employees_ind ON employees (id);
-- employees_log
CREATE TABLE employees_log (LIKE employees, at timestamptz);
-- employee
CREATE TABLE employee AS SELECT * FROM (VALUES ('Ada', 'Mary'), ('Bo', 'Ada')) v (employee_name, manager_name);
-- bar_col_cons
ALTER TABLE bar ADD CONSTRAINT bar_col_cons CHECK (id > 0);
-- my_policy
CREATE POLICY my_policy ON mytable USING (true);
-- p1
CREATE POLICY p1 ON my_table USING (true);
-- my_statistics
CREATE STATISTICS my_statistics ON a, b FROM mytable;
-- my_view
CREATE VIEW my_view AS SELECT 1 AS id;
-- country
CREATE TABLE country AS SELECT 'NO' AS code, 'Norway' AS country_name;
-- films tmp_films
CREATE TABLE @ (code text, title text, did int, date_prod date, kind text, len interval, director text, rating int, id int, name text, classification text, country_code text, producer_id int, studio text);
INSERT INTO @ VALUES ('c1', 'First', 111, '2003-01-01', 'Comedy', '1 hour', 'd', 3, 1, 'n', 'U', 'no', 1, 'MGM');
-- de_DE
CREATE COLLATION "de_DE" (provider = icu, locale = 'de-DE');
-- documents_table
CREATE TABLE documents_table (locations text[]);
-- sales_table
CREATE TABLE sales_table (quantity int);
-- user_ratings films_user_comments producers
CREATE TABLE @ AS SELECT 1 AS id, 1 AS film_id, 4 AS rating, 'foo' AS name;
-- tasks
CREATE TABLE tasks AS SELECT g AS id, (ARRAY['DONE', 'OPEN'])[g] AS status FROM generate_series(1, 2) g;
-- c_tasks
DECLARE c_tasks CURSOR FOR SELECT * FROM tasks FOR UPDATE;
MOVE c_tasks;
-- c_films
DECLARE c_films CURSOR FOR SELECT * FROM films FOR UPDATE;
MOVE c_films;
-- liahona curs1 curs3 curs4
DECLARE @ SCROLL CURSOR WITH HOLD FOR SELECT g FROM generate_series(1, 9) g ORDER BY g;
-- tictactoe
CREATE TABLE tictactoe (game int, board text[][]);
-- customer_account
CREATE TABLE customer_account AS SELECT 1 AS customer_id, 10 AS balance;
-- recent_transactions
CREATE TABLE recent_transactions AS SELECT g AS customer_id, 5 AS transaction_value FROM generate_series(1, 2) g;
-- wines
CREATE TABLE wines AS SELECT 'red' AS winename, 3 AS stock;
-- wine_stock_changes
CREATE TABLE wine_stock_changes AS SELECT * FROM (VALUES ('red', -3), ('white', 2)) v (winename, stock_delta);
-- weather_reports
CREATE TABLE weather_reports AS SELECT g % 2 AS location, g AS time, 'report ' || g AS report FROM generate_series(1, 4) g;
-- weather
CREATE TABLE weather AS SELECT 'San Francisco' AS city, date '2003-07-03' AS date, 10 AS temp_lo, 20 AS temp_hi, 0.5 AS prcp;
-- summary
CREATE TABLE summary (group_id int, sum_x int, sum_y int, avg_x numeric, avg_y numeric);
INSERT INTO summary VALUES (1), (2);
-- data
CREATE TABLE data AS SELECT 1 AS group_id, g AS x, 2 * g AS y FROM generate_series(1, 3) g;
-- machines
CREATE TABLE machines AS SELECT inet '192.168.0.10' AS ip_address;
