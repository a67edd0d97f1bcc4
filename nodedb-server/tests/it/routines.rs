//! Functions under concurrency.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use tokio_postgres::Client;

use crate::node::{Folder, block_on, connect, open};

const SOON: Duration = Duration::from_secs(120);

const SCHEMA: &str = "
    CREATE TABLE t (a INT PRIMARY KEY, n BIGINT);
    INSERT INTO t VALUES (1, 0), (2, 0), (3, 0);
    CREATE TABLE log (id SERIAL PRIMARY KEY);
    CREATE FUNCTION pairs(k INT) RETURNS BIGINT LANGUAGE sql AS
        'SELECT pg_sleep(0.05); SELECT count(*) FROM t x JOIN t y ON x.a < y.a + k';
    CREATE FUNCTION one() RETURNS INT BEGIN ATOMIC INSERT INTO log DEFAULT VALUES; SELECT 1; END";

async fn number(client: &Client, sql: &str) -> i64 {
    let row = client.query_one(sql, &[]).await;
    row.unwrap_or_else(|e| panic!("{sql}: {e:?}")).get(0)
}

#[test]
fn more_sessions_than_query_threads_call_functions_with_queries() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let clients = join_all((0..100).map(|_| connect(&node))).await;
        clients[0].batch_execute(SCHEMA).await.expect("a schema");
        let sql = "SELECT max(pairs(x.a)) FROM t x JOIN t y USING (a)";
        let all = join_all(clients.iter().map(|client| number(client, sql)));
        assert_eq!(timeout(SOON, all).await.expect("all finish"), [9; 100]);
    });
}

#[test]
fn a_statement_that_runs_again_keeps_only_its_last_calls() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let clients = join_all((0..8).map(|_| connect(&node))).await;
        clients[0].batch_execute(SCHEMA).await.expect("a schema");
        let add = async |client: &Client| {
            for _ in 0..10 {
                let done = client.batch_execute("UPDATE t SET n = n + one() WHERE a = 1");
                done.await.expect("an update");
            }
        };
        let all = join_all(clients.iter().map(add));
        timeout(SOON, all).await.expect("all finish");
        assert_eq!(number(&clients[0], "SELECT max(n) FROM t").await, 80);
        assert_eq!(number(&clients[0], "SELECT count(*) FROM log").await, 80);
    });
}
