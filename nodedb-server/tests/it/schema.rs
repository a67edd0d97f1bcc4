//! Tables change while others read and write them, and are what they were after a restart.

use std::time::Duration;

use nodedb_server::Node;
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::node::{Folder, block_on, connect, open};

const WRITERS: i32 = 3;
const STEPS: i32 = 120;
/// A statement that has not ended after this waits.
const WAITS: Duration = Duration::from_millis(100);

/// Every row of a table as text, sorted.
async fn rows(client: &Client, sql: &str) -> Vec<String> {
    let messages = client.simple_query(sql).await.expect("rows");
    let mut rows: Vec<String> = Vec::new();
    for message in messages {
        if let SimpleQueryMessage::Row(row) = message {
            let cells = (0..row.len()).map(|at| row.get(at).unwrap_or("NULL"));
            rows.push(cells.collect::<Vec<_>>().join("|"));
        }
    }
    rows.sort();
    rows
}

/// Inserts rows and counts in each of them; nothing of what the others do to the table may reach it.
async fn write(node: &Node, session: i32) {
    let client = connect(node).await;
    for step in 0..STEPS {
        let id = step * WRITERS + session;
        let insert = format!("INSERT INTO t (id, n) VALUES ({id}, 0)");
        client.batch_execute(&insert).await.expect("inserts");
        let count = "UPDATE t SET n = n + 1 WHERE id = $1::int8";
        let changed = client.execute(count, &[&i64::from(id)]).await;
        assert_eq!(changed.expect("counts"), 1, "row {id}");
        let read = "SELECT id::text FROM t WHERE id = $1::int8";
        let found = client.query(read, &[&i64::from(id)]).await.expect("reads");
        assert_eq!(found.len(), 1, "row {id}");
    }
}

#[test]
fn tables_change_beside_writers() {
    for cores in nodedb_testing::core_counts() {
        let folder = Folder::new();
        let node = open(&folder, cores);
        let before = block_on(async {
            let client = connect(&node).await;
            let table = "CREATE TABLE t (id INT PRIMARY KEY, n INT); CREATE INDEX ON t (n)";
            client.batch_execute(table).await.expect("creates");
            let change = async {
                let client = connect(&node).await;
                for round in 0..4 {
                    let changes = [
                        format!("ALTER TABLE t ADD COLUMN a{round} INT DEFAULT {round}"),
                        format!(
                            "ALTER TABLE t ALTER n TYPE {}",
                            ["BIGINT", "INT"][round % 2]
                        ),
                        format!("ALTER TABLE t ADD COLUMN s{round} SERIAL UNIQUE"),
                        format!("ALTER TABLE t DROP COLUMN s{round}"),
                        "ALTER TABLE t DROP CONSTRAINT t_pkey".to_owned(),
                        "ALTER TABLE t ADD PRIMARY KEY (id)".to_owned(),
                    ];
                    for text in changes {
                        client.batch_execute(&text).await.expect(&text);
                    }
                }
            };
            futures::join!(write(&node, 0), write(&node, 1), write(&node, 2), change);
            let counted = rows(&client, "SELECT count(*), sum(n) FROM t").await;
            let all = WRITERS * STEPS;
            assert_eq!(counted, [format!("{all}|{all}")]);
            rows(&client, "SELECT * FROM t").await
        });
        node.stop().expect("stops");
        let node = open(&folder, cores % 4 + 1);
        block_on(async {
            let client = connect(&node).await;
            assert_eq!(rows(&client, "SELECT * FROM t").await, before);
            let check = rows(&client, "CHECK COLLECTION t").await;
            assert_eq!(check, Vec::<String>::new());
        });
        node.stop().expect("stops");
    }
}

/// A transaction sees its own changes of a table, and takes them back with its rows.
#[test]
fn changes_are_part_of_a_transaction() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (client, other) = (connect(&node).await, connect(&node).await);
        let run = async |sql: &str| client.batch_execute(sql).await.expect(sql);
        run("CREATE TABLE t (id INT PRIMARY KEY, a INT); INSERT INTO t VALUES (1, 1)").await;
        run("BEGIN; INSERT INTO t VALUES (2, 2); ALTER TABLE t ADD b INT DEFAULT 5").await;
        assert_eq!(rows(&client, "TABLE t").await, ["1|1|5", "2|2|5"]);
        assert_eq!(rows(&other, "TABLE t").await, ["1|1"]);
        run("SAVEPOINT s; ALTER TABLE t DROP a; ALTER TABLE t RENAME TO u").await;
        run("INSERT INTO u VALUES (3, 3)").await;
        assert_eq!(rows(&client, "TABLE u").await, ["1|5", "2|5", "3|3"]);
        run("ROLLBACK TO s; ALTER TABLE t ALTER b TYPE TEXT USING 'b' || b").await;
        assert_eq!(rows(&client, "TABLE t").await, ["1|1|b5", "2|2|b5"]);
        run("TRUNCATE t; INSERT INTO t VALUES (7, 7, 'x')").await;
        assert_eq!(rows(&client, "TABLE t").await, ["7|7|x"]);
        run("ROLLBACK").await;
        assert_eq!(rows(&client, "TABLE t").await, ["1|1"]);
        run("ALTER TABLE t ADD t TEXT DEFAULT 'text'").await;
        assert_eq!(rows(&other, "TABLE t").await, ["1|1|text"]);
        // What a lock protects is not rewritten.
        run("BEGIN; SELECT * FROM t WHERE id = 1 FOR UPDATE").await;
        let wait = "SET lock_timeout = 50; ALTER TABLE t ALTER a TYPE TEXT";
        let refused = other.batch_execute(wait).await.expect_err("waits");
        assert_eq!(refused.code().map(|code| code.code()), Some("55P03"));
        run("COMMIT").await;
    });
    node.stop().expect("stops");
}

/// A schema change waits for transactions that changed or wrote the table, and then sees their result.
#[test]
fn changes_of_one_table_follow_each_other() {
    const WIDEN: &str = "ALTER TABLE c ALTER n TYPE BIGINT";
    // A statement of a transaction, one that comes before its end, a query afterwards and its rows.
    let pairs = [
        (WIDEN, "TRUNCATE c", "SELECT count(*) FROM c", "0"),
        (
            WIDEN,
            "ALTER TABLE c ALTER n TYPE TEXT",
            "SELECT n || 'x' FROM c WHERE id = 1",
            "1x",
        ),
        (
            WIDEN,
            "DROP TABLE c",
            "SELECT count(*) FROM pg_class WHERE relname = 'c'",
            "0",
        ),
        (
            WIDEN,
            "CREATE INDEX c_id ON c (id)",
            "SELECT count(*) FROM c WHERE id > 0",
            "2",
        ),
        (
            WIDEN,
            "DROP INDEX c_n",
            "SELECT count(*) FROM pg_class WHERE relname = 'c_n'",
            "0",
        ),
        (WIDEN, "DELETE FROM p WHERE id = 1", "SELECT id FROM c", "2"),
        (
            WIDEN,
            "UPDATE p SET id = 7 WHERE id = 1",
            "SELECT p FROM c WHERE id = 1",
            "7",
        ),
        ("TRUNCATE c", "TRUNCATE c", "SELECT count(*) FROM c", "0"),
        (
            "UPDATE c SET n = 5",
            "DROP TABLE c",
            "SELECT count(*) FROM pg_class WHERE relname = 'c'",
            "0",
        ),
        // What refers to a table that is dropped refers to nothing afterwards.
        (
            "CREATE TABLE d (p INT REFERENCES p)",
            "DROP TABLE p CASCADE",
            "INSERT INTO d VALUES (9) RETURNING p",
            "9",
        ),
        (
            "DROP TABLE p CASCADE",
            WIDEN,
            "INSERT INTO c VALUES (3, 9, 9) RETURNING p",
            "9",
        ),
    ];
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (client, other) = (connect(&node).await, connect(&node).await);
        let run = async |sql: &str| client.batch_execute(sql).await.expect(sql);
        for (first, second, query, expected) in pairs {
            run("DROP TABLE IF EXISTS d, c, p").await;
            run("CREATE TABLE p (id INT PRIMARY KEY); INSERT INTO p VALUES (1), (2)").await;
            run("CREATE TABLE c (id INT PRIMARY KEY, n INT, \
                 p INT REFERENCES p ON DELETE CASCADE ON UPDATE CASCADE)")
            .await;
            run("CREATE INDEX c_n ON c (n); INSERT INTO c VALUES (1, 1, 1), (2, 2, 2)").await;
            run("BEGIN").await;
            run(first).await;
            let mut waits = std::pin::pin!(other.batch_execute(second));
            let early = tokio::time::timeout(WAITS, &mut waits).await;
            assert!(
                early.is_err(),
                "{second} does not wait for {first}: {early:?}"
            );
            run("COMMIT").await;
            waits
                .await
                .unwrap_or_else(|e| panic!("{second} after {first}: {e:?}"));
            assert_eq!(
                rows(&client, query).await,
                [expected],
                "{second} after {first}"
            );
        }
    });
    node.stop().expect("stops");
}

/// A snapshot from before a change that writes all rows again holds neither the old nor the new ones.
#[test]
fn no_transaction_sees_a_part_of_a_table() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (client, other) = (connect(&node).await, connect(&node).await);
        let run = async |sql: &str| client.batch_execute(sql).await.expect(sql);
        run("CREATE TABLE t (id INT PRIMARY KEY, n INT); CREATE TABLE u (id INT PRIMARY KEY)")
            .await;
        run("INSERT INTO t VALUES (1, 1), (2, 2); INSERT INTO u VALUES (1)").await;
        for change in [
            "ALTER TABLE t ALTER n TYPE BIGINT",
            "ALTER TABLE t ALTER n SET NOT NULL",
            "ALTER TABLE t ADD s SERIAL",
            "CREATE TABLE v AS SELECT * FROM t",
            "TRUNCATE t",
        ] {
            run("BEGIN ISOLATION LEVEL REPEATABLE READ").await;
            assert_eq!(rows(&client, "SELECT id FROM u").await, ["1"]);
            other.batch_execute(change).await.expect(change);
            let table = if change.contains('v') { "v" } else { "t" };
            run("SAVEPOINT s").await;
            for sql in [
                format!("SELECT * FROM {table}"),
                format!("SELECT * FROM {table} WHERE id = 1"),
                format!("SELECT count(*) FROM u LEFT JOIN {table} USING (id)"),
                format!("DELETE FROM {table}"),
            ] {
                let refused = client.batch_execute(&sql).await.expect_err(&sql);
                assert_eq!(
                    refused.code().map(|code| code.code()),
                    Some("40001"),
                    "{sql}"
                );
                run("ROLLBACK TO s").await;
            }
            assert_eq!(rows(&client, "SELECT id FROM u").await, ["1"]);
            run("COMMIT").await;
            let count = format!("SELECT count(*) FROM {table}");
            let left = if change.contains("TRUNCATE") {
                "0"
            } else {
                "2"
            };
            assert_eq!(rows(&client, &count).await, [left]);
        }
    });
    node.stop().expect("stops");
}

/// A schema change that waits for the lock of another must act on what that one has left.
#[test]
fn a_schema_change_looks_again_after_a_lock_wait() {
    let tables = "CREATE TABLE a (id INT PRIMARY KEY, x INT, y INT); INSERT INTO a VALUES (1, 10, 20); \
         CREATE SEQUENCE s; CREATE TABLE b (r INT CONSTRAINT k REFERENCES a, n INT DEFAULT nextval('s')); \
         CREATE VIEW v AS SELECT id FROM a; CREATE POLICY p ON b USING (r IN (SELECT id FROM a))";
    let (drop_a, policies) = ("DROP TABLE a CASCADE", "SELECT count(*) FROM pg_policies");
    let swap = "ALTER TABLE a RENAME x TO z; ALTER TABLE a RENAME y TO x";
    let reads_v = "CREATE POLICY q ON b USING (r IN (TABLE v))";
    // The open transaction, the statement that waits with its error, and a query with its answer.
    #[rustfmt::skip]
    let cases = [
        ("ALTER TABLE b RENAME TO c", drop_a, None, "INSERT INTO c VALUES (7, 0) RETURNING r", "7"),
        ("ALTER TABLE b RENAME CONSTRAINT k TO l", drop_a, None, "INSERT INTO b VALUES (7, 0) RETURNING r", "7"),
        ("ALTER POLICY p ON b USING (r = 1)", drop_a, None, policies, "1"),
        ("ALTER TABLE b ALTER n SET DEFAULT 7", "DROP SEQUENCE s CASCADE", None, "INSERT INTO b VALUES (1) RETURNING n", "7"),
        ("CREATE OR REPLACE VIEW v AS SELECT 7 AS id", drop_a, None, "TABLE v", "7"),
        ("ALTER TABLE b ALTER n DROP DEFAULT; ALTER TABLE a ALTER x SET DEFAULT nextval('s')", "DROP SEQUENCE s", Some("2BP01"), "SELECT nextval('s')", "1"),
        ("DROP SEQUENCE s CASCADE", "ALTER TABLE a ALTER x SET DEFAULT nextval('s')", Some("42P01"), "INSERT INTO a VALUES (2) RETURNING id", "2"),
        ("DROP SEQUENCE s CASCADE", "CREATE VIEW w AS SELECT nextval('own.s')", Some("42P01"), "TABLE v", "1"),
        (reads_v, "DROP VIEW v", Some("2BP01"), policies, "2"),
        (swap, "CREATE VIEW w AS SELECT x, y FROM a", Some("42703"), "SELECT x FROM a", "20"),
    ];
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (first, second) = (connect(&node).await, connect(&node).await);
        for (holds, waits, error, query, answer) in cases {
            let fresh =
                "DROP SCHEMA IF EXISTS own CASCADE; CREATE SCHEMA own; SET search_path = own";
            for sql in [fresh, tables, "BEGIN", holds] {
                first.batch_execute(sql).await.expect(sql);
            }
            second
                .batch_execute("SET search_path = own")
                .await
                .expect("a path");
            let mut waiting = std::pin::pin!(second.batch_execute(waits));
            assert!(
                tokio::time::timeout(WAITS, &mut waiting).await.is_err(),
                "{holds}"
            );
            first.batch_execute("COMMIT").await.expect(holds);
            let failure = waiting.await.err();
            let code = failure
                .as_ref()
                .and_then(|f| f.code())
                .map(|code| code.code());
            assert_eq!(code, error, "{holds}");
            assert_eq!(rows(&first, query).await, [answer], "{holds}");
        }
    });
}
