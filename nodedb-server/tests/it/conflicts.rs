//! Two transactions that want the same key or the same table.

use std::pin::pin;

use tokio::time::timeout;

use crate::node::{Folder, block_on, code, connect, open};
use crate::transactions::{SOON, WAITS, rows, run};

/// The statements take each of the ways that an upsert has: one core, several cores, and a unique index.
#[test]
fn an_upsert_tests_its_condition_on_the_row_that_it_has_waited_for() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (a, b) = (connect(&node).await, connect(&node).await);
        let action = "DO UPDATE SET n = 100 WHERE t.n > 0";
        let upserts = [
            ("", format!("VALUES (1, 1, 0) ON CONFLICT (id) {action}")),
            (
                "",
                format!("VALUES (1, 1, 0) ON CONFLICT (id) {action} RETURNING n + 1"),
            ),
            (
                "",
                format!("SELECT g, g, 0 FROM generate_series(1, 20) g ON CONFLICT (id) {action}"),
            ),
            (
                "UNIQUE",
                format!("VALUES (2, 1, 0) ON CONFLICT (u) {action}"),
            ),
        ];
        for (unique, upsert) in upserts {
            let table = format!("CREATE TABLE t (id INT PRIMARY KEY, u INT {unique}, n INT)");
            run(&a, &format!("{table}; INSERT INTO t VALUES (1, 1, 0)")).await;
            let upsert = format!("INSERT INTO t {upsert}");

            // A false condition still locks the row.
            run(&a, &format!("BEGIN; {upsert}")).await;
            let locked = b.simple_query("SELECT 1 FROM t WHERE id = 1 FOR UPDATE NOWAIT");
            assert_eq!(code(locked.await), "55P03", "{upsert}");

            run(&a, "ROLLBACK; BEGIN; UPDATE t SET n = 1").await;
            let mut waiting = pin!(b.simple_query(&upsert));
            assert!(timeout(WAITS, &mut waiting).await.is_err(), "{upsert}");
            run(&a, "COMMIT").await;
            timeout(SOON, waiting)
                .await
                .expect("goes on")
                .expect("writes");
            assert_eq!(
                rows(&a, "SELECT n FROM t WHERE id = 1").await,
                ["100"],
                "{upsert}"
            );
            run(&a, "DROP TABLE t").await;
        }
    });
    node.stop().expect("stops");
}

#[test]
fn a_key_that_a_serializable_transaction_found_absent_is_a_serialization_failure() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (a, b) = (connect(&node).await, connect(&node).await);
        run(&a, "CREATE TABLE t (id INT PRIMARY KEY, u INT UNIQUE)").await;
        let in_with = "WITH w AS (INSERT INTO t VALUES (1, 2)) SELECT 1";
        for (level, read, write, expected) in [
            (
                "SERIALIZABLE",
                "* FROM t WHERE id = 1",
                "INSERT INTO t VALUES (1, 2)",
                "40001",
            ),
            (
                "SERIALIZABLE",
                "* FROM t WHERE u = 1",
                "INSERT INTO t VALUES (2, 1)",
                "40001",
            ),
            ("SERIALIZABLE", "count(*) FROM t", in_with, "40001"),
            ("SERIALIZABLE", "1", "INSERT INTO t VALUES (1, 2)", "23505"),
            (
                "REPEATABLE READ",
                "* FROM t",
                "INSERT INTO t VALUES (1, 2)",
                "23505",
            ),
            ("REPEATABLE READ", "* FROM t", in_with, "23505"),
        ] {
            run(&a, &format!("BEGIN ISOLATION LEVEL {level}; SELECT {read}")).await;
            run(&b, "INSERT INTO t VALUES (1, 1)").await;
            let refused = timeout(SOON, a.simple_query(write)).await.expect("ends");
            assert_eq!(code(refused), expected, "{level}: {read}: {write}");
            run(&a, "ROLLBACK; DELETE FROM t").await;
        }
    });
    node.stop().expect("stops");
}

#[test]
fn a_condition_that_fails_on_a_concurrent_row_is_a_serialization_failure() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (a, b) = (connect(&node).await, connect(&node).await);
        run(&a, "CREATE TABLE t (id int PRIMARY KEY, n int)").await;
        run(&a, "BEGIN ISOLATION LEVEL SERIALIZABLE").await;
        run(&a, "SELECT * FROM t WHERE 10 / n > 2").await;
        run(&a, "INSERT INTO t VALUES (1, 5)").await;
        run(&b, "INSERT INTO t VALUES (2, 0)").await;
        assert_eq!(code(a.simple_query("COMMIT").await), "40001");
    });
    node.stop().expect("stops");
}

/// A hash join would read all rows of group 2. The commit would then test the new row, and the cast would fail.
#[test]
fn a_serializable_commit_does_not_test_a_row_that_no_lookup_needs() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (a, b) = (connect(&node).await, connect(&node).await);
        let setup = "CREATE TABLE t (g int, k int, note text, PRIMARY KEY (g, k)); \
            INSERT INTO t SELECT 1, k, '1' FROM generate_series(1, 100) k; \
            INSERT INTO t VALUES (2, 1, '2'); SET seek_plans = off";
        run(&a, setup).await;
        run(&a, "BEGIN ISOLATION LEVEL SERIALIZABLE").await;
        let count = "SELECT count(*) FROM t WHERE g = 1 AND NOT EXISTS \
            (SELECT FROM t u WHERE u.g = 2 AND u.k = t.k AND u.note::int = 2)";
        assert_eq!(rows(&a, count).await, ["99"]);
        run(&a, "INSERT INTO t VALUES (3, 1, '3')").await;
        run(&b, "INSERT INTO t VALUES (2, 999, 'x')").await;
        run(&a, "COMMIT").await;
    });
    node.stop().expect("stops");
}

#[test]
fn rollback_to_releases_the_table_locks_taken_after_the_savepoint() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (a, b) = (connect(&node).await, connect(&node).await);
        run(&a, "CREATE TABLE early (n INT); CREATE TABLE late (n INT)").await;
        let try_lock = async |table: &str| {
            let lock = format!("BEGIN; LOCK TABLE {table} NOWAIT");
            let locked = b.simple_query(&lock).await;
            run(&b, "ROLLBACK").await;
            locked
        };
        run(&a, "BEGIN; INSERT INTO early VALUES (1); SAVEPOINT s").await;
        for statement in [
            "LOCK TABLE late",
            "ALTER TABLE late ADD m INT",
            "TRUNCATE late",
            "INSERT INTO late VALUES (1)",
        ] {
            run(&a, &format!("{statement}; LOCK TABLE early")).await;
            assert_eq!(code(try_lock("late").await), "55P03", "{statement}");
            run(&a, "ROLLBACK TO s").await;
            try_lock("late").await.expect("is free");
            assert_eq!(code(try_lock("early").await), "55P03", "{statement}");
            timeout(SOON, run(&b, "INSERT INTO early VALUES (2)"))
                .await
                .expect("writers share it");
        }
        run(&a, "COMMIT").await;
    });
    node.stop().expect("stops");
}

#[test]
fn a_serializable_score_depends_on_every_document() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (a, b) = (connect(&node).await, connect(&node).await);
        run(&a, "CREATE TABLE d (id int PRIMARY KEY, g int, b text)").await;
        run(&a, "CREATE INDEX ON d USING fulltext (b)").await;
        run(&a, "INSERT INTO d VALUES (1, 1, 'cat')").await;
        for (client, id) in [(&a, 2), (&b, 3)] {
            run(client, "BEGIN ISOLATION LEVEL SERIALIZABLE").await;
            run(client, "SELECT bm25_score(d, 'cat') FROM d WHERE g = 1").await;
            run(client, &format!("INSERT INTO d VALUES ({id}, 2, 'cat')")).await;
        }
        run(&a, "COMMIT").await;
        assert_eq!(code(b.batch_execute("COMMIT").await), "40001");
    });
    node.stop().expect("stops");
}

#[test]
fn a_new_graph_and_a_write_without_foreign_keys_exclude_each_other() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (a, b) = (connect(&node).await, connect(&node).await);
        let write = "SET session_replication_role = replica; INSERT INTO e VALUES (1, 1)";
        let create = "CREATE PROPERTY GRAPH g VERTEX TABLES (v) \
            EDGE TABLES (e SOURCE KEY (s) REFERENCES v (id) DESTINATION KEY (t) REFERENCES v (id))";
        for (first, second, expected) in [(write, create, "23503"), (create, write, "0A000")] {
            run(&a, "CREATE TABLE v (id int PRIMARY KEY)").await;
            run(
                &a,
                "CREATE TABLE e (s int REFERENCES v, t int REFERENCES v)",
            )
            .await;
            run(&a, &format!("BEGIN; {first}")).await;
            let mut waiting = pin!(b.batch_execute(second));
            assert!(timeout(WAITS, &mut waiting).await.is_err());
            run(&a, "COMMIT").await;
            assert_eq!(code(waiting.await), expected);
            run(&a, "DROP TABLE v, e CASCADE").await;
        }
    });
    node.stop().expect("stops");
}
