//! Statements in which a shortcut of the binder could change the answer without an error.

use tokio_postgres::{Client, SimpleQueryMessage};

use crate::node::{Folder, block_on, connect, open};

/// Runs `setup`, and then each case. An answer is its rows, with `|` between values, or its SQLSTATE.
pub fn check(setup: &str, cases: &[(&str, &str)]) {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let client = connect(&node).await;
        client.batch_execute(setup).await.expect("the setup");
        for (sql, expected) in cases {
            assert_eq!(answer(&client, sql).await, *expected, "{sql}");
        }
    });
}

async fn answer(client: &Client, sql: &str) -> String {
    match client.simple_query(sql).await {
        Ok(messages) => Vec::from_iter(messages.iter().filter_map(row_text)).join("\n"),
        Err(error) => error.code().expect("a SQLSTATE").code().to_owned(),
    }
}

fn row_text(message: &SimpleQueryMessage) -> Option<String> {
    let SimpleQueryMessage::Row(row) = message else {
        return None;
    };
    let values = (0..row.len()).map(|at| row.get(at).unwrap_or("NULL"));
    Some(Vec::from_iter(values).join("|"))
}

#[test]
fn an_aggregate_competes_with_the_built_in_one_of_its_name() {
    let setup = "CREATE TABLE t (v int); INSERT INTO t VALUES (3), (4);
        CREATE VIEW earlier AS SELECT count(v) FROM t;
        CREATE AGGREGATE sum(int) (sfunc = int4mul, stype = int);
        CREATE AGGREGATE count(int) (sfunc = int4mul, stype = int)";
    let cases = [
        (
            "SELECT sum(v), count(v), count(*), count(v::text) FROM t",
            "7|12|2|2",
        ),
        ("SELECT * FROM earlier", "2"),
        ("SET search_path = public, pg_catalog", ""),
        ("SELECT sum(v), sum(v::bigint) FROM t", "12|7"),
        (
            "CREATE VIEW later AS SELECT sum(v) AS own, sum(v::bigint) AS other FROM t",
            "",
        ),
        ("RESET search_path", ""),
        ("SELECT * FROM later", "12|7"),
    ];
    check(setup, &cases);
}

#[test]
fn an_operand_without_a_position_does_not_hide_an_operator() {
    let setup = "CREATE FUNCTION own(int, int[]) RETURNS text RETURN 'own';
        CREATE FUNCTION own(text, text) RETURNS text RETURN 'own';
        CREATE OPERATOR || (leftarg = int, rightarg = int[], function = own);
        CREATE OPERATOR ### (leftarg = text, rightarg = text, function = own)";
    let cases = [
        ("SELECT 'a' ### COLLATION FOR ('a'::text)", "own"),
        ("SELECT 1 || ARRAY[]::int[]", "0A000"),
        ("SELECT 1 || '{}'::int[]", "own"),
        ("SELECT 1 OPERATOR(public.||) ARRAY[]::int[]", "own"),
        ("SELECT true || ARRAY[]::boolean[]", "{t}"),
    ];
    check(setup, &cases);
}

#[test]
fn a_before_trigger_updates_the_generated_columns() {
    let setup = "CREATE TABLE t (a int, b int, twice int GENERATED ALWAYS AS (b * 2) STORED);
        INSERT INTO t VALUES (1, 1);
        CREATE TABLE log (twice int);
        CREATE FUNCTION bump() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.b := NEW.b + 1; RETURN NEW; END';
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log VALUES (NEW.twice); RETURN NEW; END';
        CREATE TRIGGER note AFTER UPDATE OF twice ON t FOR EACH ROW EXECUTE FUNCTION note()";
    let cases = [
        ("UPDATE t SET a = 2; SELECT * FROM log", ""),
        (
            "CREATE TRIGGER bump BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION bump()",
            "",
        ),
        ("UPDATE t SET a = 3; SELECT * FROM log", "4"),
    ];
    check(setup, &cases);
}

#[test]
fn the_pages_of_a_fusion_have_one_depth() {
    let setup = "CREATE TABLE t (id int PRIMARY KEY, v vector(1));
        INSERT INTO t SELECT n, ARRAY[n]::vector FROM generate_series(1, 150) n";
    let cases = [
        (
            "SELECT id FROM t ORDER BY rrf(v <-> '[0]') DESC LIMIT 1 OFFSET 99",
            "100",
        ),
        (
            "SELECT id FROM t ORDER BY rrf(v <-> '[0]') DESC LIMIT 1 OFFSET 100",
            "22023",
        ),
        (
            "SELECT id FROM t ORDER BY rrf(v <-> '[0]', depth => 200) DESC LIMIT 1 OFFSET 100",
            "101",
        ),
        (
            "SELECT count(*) FROM (SELECT id FROM t ORDER BY rrf(v <-> '[0]') DESC LIMIT 120) s",
            "120",
        ),
    ];
    check(setup, &cases);
}

#[test]
fn a_diff_tells_null_from_a_json_null() {
    let setup = "CREATE TABLE t (id int PRIMARY KEY, j jsonb, list jsonb[]) WITH SYSTEM VERSIONING;
        INSERT INTO t VALUES (1, NULL, NULL), (2, NULL, '{NULL}'), (3, 'null', NULL)";
    let cases = [
        (
            "CREATE TABLE mark AS SELECT max(row_start_commit) AS at FROM t",
            "",
        ),
        ("UPDATE t SET j = 'null' WHERE id <> 2", ""),
        ("UPDATE t SET list = ARRAY['null'::jsonb] WHERE id = 2", ""),
        (
            "SELECT key->>'id', change, fields FROM diff(t, (SELECT at FROM mark), 'infinity'::timestamptz) ORDER BY 1",
            "1|update|{j}\n2|update|{list}",
        ),
    ];
    check(setup, &cases);
}

#[test]
fn no_part_of_a_text_query_is_ignored() {
    let setup = "CREATE TABLE t (id int PRIMARY KEY, body text);
        CREATE INDEX ON t USING fulltext (body);
        INSERT INTO t VALUES (1, 'fox ' || repeat('a', 300))";
    let cases = [
        (
            "SELECT id FROM t WHERE text_match(t, repeat('fox ', 1024))",
            "1",
        ),
        (
            "SELECT id FROM t WHERE text_match(t, repeat('fox ', 1024) || 'owl')",
            "54001",
        ),
        (
            "SELECT id FROM t WHERE text_search(t, repeat('fox ', 1024) || '-fox')",
            "54001",
        ),
        (
            "SELECT id FROM t WHERE text_match(t, repeat('a', 200) || '*')",
            "1",
        ),
        (
            "SELECT id FROM t WHERE text_match(t, repeat('a', 200) || 'b*')",
            "54001",
        ),
        (
            "SELECT id FROM t WHERE text_match(t, repeat('a', 299) || 'b~1')",
            "54001",
        ),
    ];
    check(setup, &cases);
}

#[test]
fn a_statement_sees_the_settings_that_its_functions_change() {
    let setup = "CREATE FUNCTION direct(v text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN set_config('a.b', v, false); END $$;
        CREATE FUNCTION indirect(v text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN direct(v); END $$;
        CREATE FUNCTION plain() RETURNS text LANGUAGE plpgsql AS $$ BEGIN SET a.b = 'four'; RETURN 'four'; END $$;
        SET a.b = 'one'";
    let cases = [
        (
            "SELECT current_setting('a.b'), direct('two'), current_setting('a.b')",
            "one|two|two",
        ),
        (
            "SELECT indirect('three'), current_setting('a.b')",
            "three|three",
        ),
        ("SELECT plain(), current_setting('a.b')", "four|four"),
    ];
    check(setup, &cases);
}

#[test]
fn a_statement_sees_the_settings_that_it_changes_without_naming_a_function() {
    let setup = "CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN PERFORM set_config('a.b', NEW.id::text, false); RETURN NEW; END $$;
        CREATE TABLE noted (id int PRIMARY KEY, v text DEFAULT current_setting('a.b'));
        CREATE TRIGGER note BEFORE INSERT ON noted FOR EACH ROW EXECUTE FUNCTION note();
        CREATE TABLE checked (id int, v text CHECK (v = current_setting('a.b')));
        CREATE TRIGGER note BEFORE INSERT ON checked FOR EACH ROW EXECUTE FUNCTION note();
        CREATE FUNCTION put(text, text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN set_config($1, $2, false); END $$;
        CREATE OPERATOR ### (leftarg = text, rightarg = text, function = put);
        CREATE TABLE filled (a text DEFAULT put('a.b', 'default'), b text);
        CREATE VIEW putting AS SELECT put('a.b', 'view') AS x;
        SET a.b = 'old'";
    let cases = [
        (
            "INSERT INTO noted VALUES (1) RETURNING v, current_setting('a.b')",
            "old|1",
        ),
        ("INSERT INTO noted VALUES (2), (3) RETURNING v", "1\n2"),
        ("INSERT INTO checked VALUES (4, '4'), (5, '5')", ""),
        ("INSERT INTO checked VALUES (6, '5')", "23514"),
        (
            "SELECT current_setting('a.b'), 'a.b' ### 'operator', current_setting('a.b')",
            "5|operator|operator",
        ),
        (
            "INSERT INTO filled (b) VALUES (current_setting('a.b')) RETURNING *",
            "default|default",
        ),
        ("SELECT x, current_setting('a.b') FROM putting", "view|view"),
    ];
    check(setup, &cases);
}

#[test]
fn a_cursor_without_locks_writes_no_other_row_than_its_own() {
    let cases = [
        ("UPDATE t SET v = 1 WHERE id = 1", "1|11"),
        ("DELETE FROM t WHERE id = 2", ""),
        ("UPDATE t SET id = 30 WHERE id = 3", "40001"),
        (
            "BEGIN; DELETE FROM t WHERE id = 4; INSERT INTO t VALUES (4, 0); COMMIT",
            "40001",
        ),
        (
            "BEGIN; DELETE FROM t WHERE id = 5; UPDATE t SET id = 5 WHERE id = 30; COMMIT",
            "40001",
        ),
    ];
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (client, other) = (connect(&node).await, connect(&node).await);
        let setup = "CREATE TABLE t (id int PRIMARY KEY, v int);
            INSERT INTO t SELECT generate_series(1, 5), 0";
        client.batch_execute(setup).await.expect("the setup");
        for (id, (change, expected)) in (1..).zip(cases) {
            let fetch =
                format!("BEGIN; DECLARE c CURSOR FOR SELECT id FROM t WHERE id = {id}; FETCH c");
            assert_eq!(answer(&client, &fetch).await, id.to_string());
            other.batch_execute(change).await.expect(change);
            let write = "UPDATE t SET v = v + 10 WHERE CURRENT OF c RETURNING *";
            assert_eq!(answer(&client, write).await, expected, "{change}");
            client.batch_execute("ROLLBACK").await.expect("a rollback");
        }
    });
}

#[test]
fn a_trigger_that_has_kept_dangling_edges_stays_until_they_are_gone() {
    let setup = "CREATE TABLE v (id int PRIMARY KEY);
        CREATE TABLE e (a int REFERENCES v ON DELETE CASCADE, b int REFERENCES v ON DELETE CASCADE, PRIMARY KEY (a, b));
        CREATE PROPERTY GRAPH g VERTEX TABLES (v)
            EDGE TABLES (e SOURCE KEY (a) REFERENCES v (id) DESTINATION KEY (b) REFERENCES v (id));
        INSERT INTO v VALUES (1), (2); INSERT INTO e VALUES (1, 2);
        CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
        CREATE TRIGGER skip BEFORE DELETE ON e FOR EACH ROW EXECUTE FUNCTION skip()";
    let cases = [
        ("DELETE FROM v WHERE id = 2", ""),
        ("DROP TRIGGER skip ON e", "23503"),
        ("DROP FUNCTION skip CASCADE", "23503"),
        (
            "CREATE OR REPLACE TRIGGER skip AFTER DELETE ON e FOR EACH ROW EXECUTE FUNCTION skip()",
            "23503",
        ),
        (
            "SELECT * FROM GRAPH_TABLE (g MATCH (x)-[]->(y) COLUMNS (y.id))",
            "",
        ),
        ("ALTER TABLE e DISABLE TRIGGER skip", ""),
        ("DELETE FROM e RETURNING *", "1|2"),
        ("DROP TRIGGER skip ON e", ""),
    ];
    check(setup, &cases);
}

#[test]
fn a_change_of_datum_needs_accurate_parameters() {
    let cases = [
        (
            "SELECT ST_SRID(ST_Transform(ST_Point(100, 15, 4240), 4326))",
            "0A000",
        ),
        (
            "SELECT ST_SRID(ST_Transform(ST_Point(100, 15, 4240), 24047))",
            "24047",
        ),
        (
            "SELECT ST_SRID(ST_Transform(ST_Point(28, -18, 4209), 4326))",
            "0A000",
        ),
        (
            "SELECT ST_AsText(ST_Transform(ST_Point(565000, 484000, 3844), 4326), 5)",
            "POINT(25.83555 45.85267)",
        ),
        (
            "SELECT ST_AsText(ST_Transform(ST_Point(193000, 586000, 2039), 4326), 5)",
            "POINT(34.92636 31.36553)",
        ),
    ];
    check("CREATE EXTENSION postgis", &cases);
}
