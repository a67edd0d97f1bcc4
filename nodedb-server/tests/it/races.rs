//! Schema changes beside each other, and beside the end of a session or a database (D1).

use nodedb_server::Node;
use tokio::task::JoinHandle;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::node::{Folder, block_on, open};

/// A client, and the task whose end closes its connection.
pub(crate) async fn connect(
    node: &Node,
    database: &str,
) -> (Client, JoinHandle<impl Sized + use<>>) {
    let mut config = tokio_postgres::Config::new();
    config.host("127.0.0.1").port(node.addresses().pg.port());
    config.user("nodedb").dbname(database);
    let (client, connection) = config.connect(NoTls).await.expect("connects");
    (client, tokio::spawn(connection))
}

/// All cells of the answer, or the SQLSTATE.
pub(crate) async fn ask(client: &Client, sql: &str) -> String {
    let messages = match client.simple_query(sql).await {
        Ok(messages) => messages,
        Err(error) => return error.code().expect(sql).code().to_owned(),
    };
    let mut cells = Vec::new();
    for message in &messages {
        if let SimpleQueryMessage::Row(row) = message {
            cells.extend((0..row.len()).map(|at| row.get(at).unwrap_or("NULL")));
        }
    }
    cells.join(" ")
}

pub(crate) async fn run(client: &Client, sql: &str) {
    client.batch_execute(sql).await.expect(sql);
}

/// Repeats a query until its answer has this word.
async fn until(client: &Client, sql: &str, word: &str) {
    while !ask(client, sql).await.split(' ').any(|cell| cell == word) {}
}

const OBJECTS: &str = "CREATE SCHEMA own; CREATE SCHEMA other; CREATE ROLE r; CREATE ROLE q; \
    CREATE DOMAIN d AS int; CREATE TYPE mood AS ENUM ('a'); CREATE SEQUENCE s; \
    CREATE FUNCTION f(v int) RETURNS int IMMUTABLE RETURN v; CREATE FUNCTION h(v int) RETURNS int IMMUTABLE RETURN -v; \
    CREATE FUNCTION leaf(v int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN v; END'; \
    CREATE FUNCTION root(v int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN leaf (v); END'; \
    CREATE TABLE e (id int); CREATE INDEX ON e (f(id)); INSERT INTO e VALUES (1); \
    CREATE TABLE t (id int PRIMARY KEY, a int, u int UNIQUE); INSERT INTO t VALUES (1, 2, 3); CREATE INDEX i ON t (u); \
    CREATE TABLE p (u int UNIQUE); INSERT INTO p VALUES (1); CREATE TABLE to_p (u int REFERENCES p (u)); \
    CREATE TABLE c (t int REFERENCES t, n int); INSERT INTO c VALUES (1, 1)";

const NEW_LEAF: &str = "CREATE OR REPLACE FUNCTION leaf(v int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 7; END'";

/// The open transaction, the statement that waits with its SQLSTATE, and a query with its answer.
#[rustfmt::skip]
const RACES: &[[&str; 5]] = &[
    ["ALTER TABLE t ADD z int; UPDATE t SET z = 9", "ALTER INDEX t_pkey RENAME TO k", "", "TABLE t", "1 2 3 9"],
    ["COMMENT ON INDEX i IS 'kept'", "ALTER INDEX i RENAME TO j", "", "SELECT obj_description('j'::regclass)", "kept"],
    ["ALTER TABLE t ALTER a TYPE text", "ALTER INDEX i RENAME TO j", "", "DROP INDEX j", ""],
    ["CREATE OR REPLACE FUNCTION f(v int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT h(v)'", "DROP FUNCTION h", "2BP01", "SELECT id FROM e WHERE f(id) = -1", "1"],
    ["CREATE OR REPLACE FUNCTION f(v int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT h(v)'", "CREATE OR REPLACE FUNCTION h(v int) RETURNS int IMMUTABLE RETURN 7", "", "SELECT id FROM e WHERE f(id) = 7", "1"],
    ["CREATE OR REPLACE FUNCTION f(v int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT v::d'", "DROP DOMAIN d", "2BP01", "TABLE e", "1"],
    [NEW_LEAF, "CREATE INDEX ON t (leaf(a))", "", "SELECT id FROM t WHERE leaf(a) = 7", "1"],
    [NEW_LEAF, "CREATE INDEX ON t (root(a))", "", "SELECT id FROM t WHERE root(a) = 7", "1"],
    ["CREATE INDEX ON t (root(a))", NEW_LEAF, "", "SELECT id FROM t WHERE root(a) = 7", "1"],
    ["DROP TYPE mood", "CREATE CHANGE STREAM x ON t WHERE ('a'::mood IS NOT NULL)", "42704", "DROP CHANGE STREAM x", "42704"],
    ["ALTER TYPE mood RENAME VALUE 'a' TO 'b'", "CREATE CHANGE STREAM x ON t WHERE ('a'::mood IS NOT NULL)", "22P02", "DROP CHANGE STREAM x", "42704"],
    ["INSERT INTO to_p VALUES (1)", "REINDEX TABLE p; DELETE FROM p", "23503", "TABLE p", "1"],
    ["DROP INDEX i", "ALTER INDEX i RENAME TO j", "42P01", "DROP INDEX j", "42704"],
    ["ALTER INDEX i RENAME TO j", "DROP INDEX i", "42704", "DROP INDEX j", ""],
    ["ALTER TABLE t DROP a", "CREATE INDEX j ON t (a)", "42703", "DROP INDEX j", "42704"],
    ["ALTER TABLE t RENAME a TO b", "CREATE INDEX j ON t (u) WHERE a > 0", "42703", "DROP INDEX j", "42704"],
    ["ALTER TABLE t SET SCHEMA other", "CREATE INDEX j ON t (a)", "42P01", "DROP INDEX j", "42704"],
    ["ALTER TABLE t DROP CONSTRAINT t_u_key", "CREATE TABLE n (u int REFERENCES t (u))", "42830", "TABLE n", "42P01"],
    ["ALTER TABLE t DROP u", "ALTER TABLE c ADD FOREIGN KEY (n) REFERENCES t (u) NOT VALID", "42703", "INSERT INTO c VALUES (1, 8)", ""],
    ["ALTER TABLE t DROP a", "ALTER SEQUENCE s OWNED BY t.a", "42703", "DROP TABLE t CASCADE; SELECT nextval('s')", "1"],
    ["ALTER SEQUENCE s INCREMENT 5", "ALTER SEQUENCE s MAXVALUE 99", "", "SELECT nextval('s'), nextval('s')", "1 6"],
    ["ALTER TABLE c ALTER n TYPE text", "ALTER TABLE t ALTER id TYPE bigint", "", "INSERT INTO c VALUES (7, '')", "23503"],
    ["ALTER TABLE t ADD z int; DROP DOMAIN d", "ALTER TABLE c ADD x d REFERENCES t", "42704", "TABLE c", "1 1"],
    ["LOCK t; DROP SCHEMA other", "CREATE VIEW other.v AS TABLE t", "3F000", "DROP TABLE c, t", ""],
    ["DROP ROLE r", "GRANT SELECT ON t TO r", "42704", "SELECT relacl FROM pg_class WHERE relname = 't'", "NULL"],
    ["DROP ROLE r", "CREATE ROLE n IN ROLE r", "42704", "DROP ROLE n", "42704"],
    ["GRANT r TO q", "GRANT q TO r", "0LP01", "SELECT pg_has_role('r', 'q', 'member')", "f"],
    ["CREATE ROLE n LOGIN", "ALTER ROLE r RENAME TO n", "42710", "SELECT rolcanlogin FROM pg_roles WHERE rolname = 'n'", "t"],
    ["ALTER ROLE m LOGIN", "DROP ROLE r", "", "SELECT rolcanlogin FROM pg_roles WHERE rolname = 'm'", "t"],
];

#[test]
fn a_statement_that_has_waited_is_run_on_the_new_definitions() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (first, _) = connect(&node, "nodedb").await;
        let (second, _) = connect(&node, "nodedb").await;
        let (watcher, _) = connect(&node, "nodedb").await;
        for client in [&first, &second] {
            run(client, "SET search_path = own; SET deadlock_timeout = 1").await;
        }
        let pid = ask(&second, "SELECT pg_backend_pid()").await;
        let waits = format!("SELECT cardinality(pg_blocking_pids({pid})) > 0");
        for [holds, racing, error, query, answer] in RACES {
            run(
                &first,
                "DROP SCHEMA IF EXISTS own, other CASCADE; DROP ROLE IF EXISTS m, n, q, r",
            )
            .await;
            for sql in [OBJECTS, "CREATE ROLE m IN ROLE r", "BEGIN", holds] {
                run(&first, sql).await;
            }
            let commit = async {
                until(&watcher, &waits, "t").await;
                run(&first, "COMMIT").await;
            };
            let (outcome, ()) = futures::join!(ask(&second, racing), commit);
            assert_eq!(outcome, *error, "{holds}; {racing}");
            assert_eq!(ask(&first, query).await, *answer, "{holds}; {racing}");
        }
    });
}

#[test]
fn an_index_build_blocks_no_other_table_and_ends_with_its_connection() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (builder, connection) = connect(&node, "nodedb").await;
        let (other, _) = connect(&node, "nodedb").await;
        // To finish this build would take minutes.
        let table = "CREATE TABLE t AS SELECT repeat(md5(g::text), 1000) AS s FROM generate_series(1, 2000) g";
        run(&builder, table).await;
        let build = "CREATE INDEX i ON t USING fulltext (s) WITH (analyzer = 'ngram')";
        let beside = async {
            until(&other, "SHOW JOBS", "running").await;
            run(&other, "CREATE TABLE u (a serial UNIQUE); CREATE ROLE r").await;
            connection.abort();
            until(&other, "SHOW JOBS", "failed").await;
        };
        let (built, ()) = futures::join!(builder.batch_execute(build), beside);
        assert!(built.is_err());
        assert_eq!(ask(&other, "DROP TABLE t; DROP INDEX i").await, "42704");
    });
}

#[test]
fn dropping_a_database_ends_its_jobs() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    let runs = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'schedule j'";
    block_on(async {
        let (admin, _) = connect(&node, "nodedb").await;
        run(&admin, "CREATE DATABASE x").await;
        let (inside, _) = connect(&node, "x").await;
        let schedule = "CREATE SCHEDULE j EVERY '1 second' AS \
            DO $$ BEGIN CREATE TABLE report (a int); PERFORM pg_sleep(3600); END $$";
        run(&inside, schedule).await;
        until(&admin, runs, "1").await;
        run(&admin, "DROP DATABASE x WITH (FORCE)").await;
        until(&admin, runs, "0").await;
    });
    node.stop().expect("stops");
    open(&folder, 2).stop().expect("stops");
}

#[test]
fn a_definition_locks_only_routines_in_reach_and_their_names_first() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (admin, _) = connect(&node, "nodedb").await;
        let (other, _) = connect(&node, "nodedb").await;
        let (watcher, _) = connect(&node, "nodedb").await;
        let replace = "CREATE OR REPLACE FUNCTION private.pay() RETURNS int RETURN 1";
        run(&admin, "CREATE ROLE eve; CREATE SCHEMA private").await;
        run(&admin, replace).await;
        let spoof = "BEGIN; SET LOCAL ROLE eve; CREATE TEMP TABLE t (a text DEFAULT 'pay(')";
        run(&other, spoof).await;
        run(&admin, &format!("SET lock_timeout = '120s'; {replace}")).await;
        run(&other, "ROLLBACK").await;

        // The overload holds the name. The definition must wait for that without holding the routine.
        let overload = "BEGIN; CREATE FUNCTION private.pay(text) RETURNS int RETURN 2";
        run(&admin, overload).await;
        let define = ask(&other, "CREATE TABLE t (a int DEFAULT private.pay())");
        let finish = async {
            let waits = "SELECT cardinality(pg_blocking_pids(pid)) > 0 FROM pg_stat_activity";
            until(&watcher, waits, "t").await;
            run(&admin, &format!("{replace}; COMMIT")).await;
        };
        assert_eq!(futures::join!(define, finish).0, "");
    });
}

#[test]
fn one_role_has_a_share_of_runs_and_settings_across_databases() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    let runs = "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'schedule s%'";
    block_on(async {
        let (admin, _) = connect(&node, "nodedb").await;
        run(&admin, "CREATE ROLE eve LOGIN; CREATE TABLE ticks (a int)").await;
        for at in 0..4 {
            run(&admin, &format!("CREATE DATABASE d{at} OWNER eve")).await;
            let (inside, _) = connect(&node, &format!("d{at}")).await;
            run(&inside, "SET ROLE eve").await;
            for n in 0..8 {
                let sql = format!("CREATE SCHEDULE s{n} EVERY '1 second' AS SELECT pg_sleep(3600)");
                run(&inside, &sql).await;
            }
            let value = "x".repeat(200_000);
            let set = format!("ALTER ROLE eve IN DATABASE d{at} SET app.big = '{value}'");
            assert_eq!(ask(&inside, &set).await, if at == 0 { "" } else { "54000" });
        }
        until(&admin, runs, "24").await;
        let tick = "CREATE SCHEDULE tick EVERY '1 second' AS INSERT INTO ticks VALUES (1)";
        run(&admin, tick).await;
        until(&admin, "TABLE ticks", "1").await;
        assert_eq!(ask(&admin, runs).await, "24");
    });
}

#[test]
fn an_undo_keeps_earlier_writes_and_their_locks() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (first, _) = connect(&node, "nodedb").await;
        let (second, _) = connect(&node, "nodedb").await;
        let (watcher, _) = connect(&node, "nodedb").await;
        let tables = "CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p VALUES (1), (2); \
            CREATE TABLE c (v int, x int REFERENCES p ON DELETE SET NULL, y int REFERENCES p ON DELETE SET NULL); \
            CREATE TABLE d (v int, x int REFERENCES p ON DELETE CASCADE); INSERT INTO d VALUES (1, 1)";
        run(&first, tables).await;
        let pid = ask(&first, "SET deadlock_timeout = 1; SELECT pg_backend_pid()").await;
        run(&first, "BEGIN; INSERT INTO c VALUES (7, 1, 1)").await;
        run(&second, "BEGIN; UPDATE d SET v = 2").await;
        let commit = async {
            until(
                &watcher,
                &format!("SELECT cardinality(pg_blocking_pids({pid})) > 0"),
                "t",
            )
            .await;
            run(&second, "COMMIT").await;
        };
        // The deletion writes the row of `c` twice, meets a conflict in `d`, and runs again.
        futures::join!(run(&first, "DELETE FROM p WHERE id = 1; COMMIT"), commit);
        assert_eq!(ask(&first, "TABLE c").await, "7 NULL NULL");

        run(
            &first,
            "BEGIN; DELETE FROM p; SAVEPOINT s; INSERT INTO p VALUES (2)",
        )
        .await;
        assert_eq!(
            ask(&second, "SET lock_timeout = 1; INSERT INTO d VALUES (1, 2)").await,
            "55P03"
        );
    });
}

#[test]
fn an_old_view_does_not_show_the_rows_that_were_committed_with_the_new_one() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (owner, _) = connect(&node, "nodedb").await;
        let (reader, _) = connect(&node, "nodedb").await;
        let (watcher, _) = connect(&node, "nodedb").await;
        run(
            &owner,
            "CREATE TABLE t (k int PRIMARY KEY, v text); INSERT INTO t VALUES (1, '')",
        )
        .await;
        let pid = ask(&reader, "SET deadlock_timeout = 1; SELECT pg_backend_pid()").await;
        for read in [
            "SELECT v FROM w FOR UPDATE",
            "UPDATE w SET v = v RETURNING v",
        ] {
            run(
                &owner,
                "CREATE OR REPLACE VIEW w AS TABLE t; UPDATE t SET v = 'open'",
            )
            .await;
            let narrow = "BEGIN; CREATE OR REPLACE VIEW w AS SELECT * FROM t WHERE v <> 'secret'; UPDATE t SET v = 'secret'";
            run(&owner, narrow).await;
            let commit = async {
                let waits = format!("SELECT cardinality(pg_blocking_pids({pid})) > 0");
                until(&watcher, &waits, "t").await;
                run(&owner, "COMMIT").await;
            };
            assert_eq!(futures::join!(ask(&reader, read), commit).0, "", "{read}");
        }
    });
}
