//! Concurrent writable CTEs and MERGE statements.

use futures::future::join_all;
use tokio_postgres::Client;

use crate::node::{Folder, block_on, connect, open};

const SESSIONS: usize = 6;
const STEPS: usize = 40;
/// All of them change the same rows, in each core's own order.
const MERGES: usize = 6;

async fn number(client: &Client, sql: &str) -> i64 {
    client.query_one(sql, &[]).await.expect(sql).get(0)
}

/// Runs a statement until no other transaction is in its way; gives the rows that it changed.
async fn run(client: &Client, sql: &str) -> u64 {
    loop {
        match client.execute(sql, &[]).await {
            Ok(rows) => return rows,
            Err(error) => {
                let code = error.code().expect(sql).code();
                assert!(["40001", "40P01"].contains(&code), "{sql}: {error:?}");
            }
        }
    }
}

#[test]
fn rows_that_move_are_neither_lost_nor_doubled() {
    for cores in nodedb_testing::by_level(vec![4], vec![1, 4]) {
        let folder = Folder::new();
        let node = open(&folder, cores);
        block_on(async {
            let client = connect(&node).await;
            let tables = "CREATE TABLE a (id INT PRIMARY KEY, name TEXT UNIQUE);
                          CREATE TABLE b (id INT PRIMARY KEY, name TEXT UNIQUE);
                          INSERT INTO a SELECT x, 'r' || x FROM generate_series(1, 30) AS x";
            client.batch_execute(tables).await.expect("creates");
            let work = (0..SESSIONS).map(|session| {
                let node = &node;
                async move {
                    let client = connect(node).await;
                    for step in 0..STEPS {
                        let (from, to) = match (session + step) % 2 {
                            0 => ("a", "b"),
                            _ => ("b", "a"),
                        };
                        let rest = (session * 7 + step) % 5;
                        let sql = format!(
                            "WITH moved AS (DELETE FROM {from} WHERE id % 5 = {rest} RETURNING *)
                             INSERT INTO {to} SELECT * FROM moved"
                        );
                        run(&client, &sql).await;
                    }
                }
            });
            join_all(work).await;
            let all = "SELECT count(*) FROM (SELECT * FROM a UNION SELECT * FROM b) x";
            assert_eq!(number(&client, all).await, 30);
            let both = "SELECT (SELECT count(*) FROM a) + (SELECT count(*) FROM b)";
            assert_eq!(number(&client, both).await, 30);
        });
        node.stop().expect("stops");
    }
}

#[test]
fn merges_count_each_other_in() {
    for cores in nodedb_testing::by_level(vec![4], vec![1, 4]) {
        let folder = Folder::new();
        let node = open(&folder, cores);
        block_on(async {
            let client = connect(&node).await;
            let table = "CREATE TABLE c (id INT PRIMARY KEY, n INT);
                         INSERT INTO c SELECT x, 0 FROM generate_series(0, 9) AS x";
            client.batch_execute(table).await.expect("creates");
            let merge = "MERGE INTO c USING generate_series(0, 9, 3) AS x ON id = x
                         WHEN MATCHED THEN UPDATE SET n = n + 1
                         WHEN NOT MATCHED THEN INSERT VALUES (x, 1)";
            let work = (0..SESSIONS).map(|_| {
                let node = &node;
                async move {
                    let client = connect(node).await;
                    for _ in 0..MERGES {
                        assert_eq!(run(&client, merge).await, 4);
                    }
                }
            });
            join_all(work).await;
            let expected = (4 * SESSIONS * MERGES) as i64;
            assert_eq!(number(&client, "SELECT sum(n) FROM c").await, expected);
        });
        node.stop().expect("stops");
    }
}
