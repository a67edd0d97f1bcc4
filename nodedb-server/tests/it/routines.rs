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

/// Runs `first` in an open transaction, and commits it once `second` has begun. Returns how `second` ended.
async fn race(clients: &[Client], first: &str, second: &str) -> Result<(), tokio_postgres::Error> {
    clients[0]
        .batch_execute("BEGIN")
        .await
        .expect("a transaction");
    clients[0].batch_execute(first).await.expect(first);
    let commit = async {
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE state = 'active'";
        while number(&clients[2], waiting).await < 2 {}
        clients[0].batch_execute("COMMIT").await.expect("a commit");
    };
    let both = futures::future::join(clients[1].batch_execute(second), commit);
    timeout(SOON, both)
        .await
        .expect("the second statement waits")
        .0
}

#[test]
fn a_function_is_not_dropped_under_a_new_index() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let clients = join_all((0..3).map(|_| connect(&node))).await;
        let schema =
            "CREATE TABLE u (a INT); CREATE FUNCTION k(INT) RETURNS INT IMMUTABLE RETURN $1";
        clients[0].batch_execute(schema).await.expect("a schema");
        let (index, drop) = ("CREATE INDEX i ON u (k(a))", "DROP FUNCTION k");
        let code = |ended: Result<(), tokio_postgres::Error>| {
            ended
                .expect_err("a conflict")
                .code()
                .map(|code| code.code().to_owned())
        };
        assert_eq!(
            code(race(&clients, index, drop).await).as_deref(),
            Some("2BP01")
        );
        clients[0]
            .batch_execute("DROP INDEX i")
            .await
            .expect("no index");
        let refused = code(race(&clients, drop, index).await);
        assert!(matches!(refused.as_deref(), Some("40001" | "42883")));
    });
}

#[test]
fn a_concurrent_overload_does_not_capture_a_new_view() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let clients = join_all((0..3).map(|_| connect(&node))).await;
        let (view, overload) = (
            "CREATE VIEW v AS SELECT exp(1::smallint)",
            "CREATE FUNCTION exp(smallint) RETURNS float8 RETURN 0",
        );
        assert_eq!(
            crate::node::code(race(&clients, view, overload).await),
            "0A000"
        );
        let dropped = clients[0].batch_execute("DROP VIEW v").await;
        dropped.expect("no view");
        // The view fails, unless it was bound after the commit. It then calls the overload.
        if race(&clients, overload, view).await.is_ok() {
            let named = "SELECT count(*) FROM v WHERE exp = 0";
            assert_eq!(number(&clients[0], named).await, 1);
        }
    });
}

#[test]
fn truncate_locks_its_table_before_it_fires_triggers() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let clients = join_all((0..3).map(|_| connect(&node))).await;
        let schema = "CREATE TABLE u (a INT); CREATE TABLE archive (a INT);
            CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS
                'BEGIN INSERT INTO archive SELECT * FROM u; RETURN NULL; END'";
        clients[0].batch_execute(schema).await.expect("a schema");
        let first = "CREATE TRIGGER keep BEFORE TRUNCATE ON u EXECUTE FUNCTION keep(); INSERT INTO u VALUES (1)";
        race(&clients, first, "TRUNCATE u")
            .await
            .expect("a truncation");
        assert_eq!(number(&clients[0], "SELECT count(*) FROM archive").await, 1);
    });
}

#[test]
fn retention_calls_no_function_of_a_user() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        let schema = "CREATE TABLE log (a INT);
            CREATE FUNCTION count(TIMESTAMPTZ) RETURNS BIGINT LANGUAGE sql AS 'INSERT INTO log VALUES (1) RETURNING a';
            CREATE TABLE points (time TIMESTAMPTZ NOT NULL) WITH (engine = 'timeseries', time_column = 'time', retention = '1 minute');
            INSERT INTO points VALUES ('2020-01-01')";
        client.batch_execute(schema).await.expect("a schema");
        let emptied = async {
            while number(&client, "SELECT count(*) FROM points").await > 0 {
                client
                    .batch_execute("SELECT pg_sleep(0.05)")
                    .await
                    .expect("a pause");
            }
        };
        timeout(SOON, emptied).await.expect("the row expires");
        assert_eq!(number(&client, "SELECT count(*) FROM log").await, 0);
    });
}
