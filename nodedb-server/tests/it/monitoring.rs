//! The monitoring views across sessions: who waits for whom, and what a role sees of other databases.

use tokio::time::timeout;
use tokio_postgres::{Client, NoTls};

use crate::node::{Folder, block_on, connect, open};
use crate::transactions::{SOON, run};

async fn texts(client: &Client, sql: &str) -> Vec<String> {
    let rows = client.query(sql, &[]).await;
    let rows = rows.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    rows.iter().map(|row| row.get(0)).collect()
}

#[test]
fn a_waiter_is_shown_with_its_blocker() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (holder, waiter) = (connect(&node).await, connect(&node).await);
        run(
            &holder,
            "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)",
        )
        .await;
        for (statement, expected) in [
            (
                "UPDATE t SET n = n + 1 WHERE id = 1",
                "transactionid ShareLock true",
            ),
            ("LOCK TABLE t", "relation AccessExclusiveLock true"),
            (
                "SELECT pg_advisory_xact_lock(1)",
                "advisory ExclusiveLock true",
            ),
        ] {
            let sql = format!("BEGIN; {statement}");
            run(&holder, &sql).await;
            let watch = async {
                let waits = "SELECT locktype || ' ' || mode || ' ' || \
                    (pg_blocking_pids(pid) = ARRAY[pg_backend_pid()])::text FROM pg_locks WHERE NOT granted";
                while texts(&holder, waits).await != [expected] {}
                run(&holder, "COMMIT").await;
            };
            let both = futures::future::join(run(&waiter, &sql), watch);
            timeout(SOON, both).await.expect(statement);
            run(&waiter, "COMMIT").await;
            assert!(
                texts(&holder, "SELECT mode FROM pg_locks WHERE NOT granted")
                    .await
                    .is_empty()
            );
        }
    });
    node.stop().expect("stops");
}

#[test]
fn statements_of_the_protocol_are_listed_for_their_session() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let (own, other) = (connect(&node).await, connect(&node).await);
        let statement = own.prepare("SELECT $1::int8").await.expect("prepares");
        own.execute(&statement, &[&1i64]).await.expect("runs");
        let listed = "SELECT concat_ws(' ', parameter_types::text, from_sql, custom_plans) \
            FROM pg_prepared_statements WHERE statement = 'SELECT $1::int8'";
        assert_eq!(texts(&own, listed).await, ["{bigint} f 1"]);
        assert!(texts(&other, listed).await.is_empty());
        drop(statement);
        assert!(texts(&own, listed).await.is_empty());
    });
    node.stop().expect("stops");
}

#[test]
fn a_role_sees_nothing_of_another_database() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let first = connect(&node).await;
        run(&first, "CREATE DATABASE second").await;
        run(
            &first,
            "CREATE ROLE watcher; CREATE EXTENSION pg_stat_statements",
        )
        .await;
        run(
            &first,
            "SET ROLE watcher; SELECT pg_advisory_lock(1) AS private",
        )
        .await;
        let url = format!("postgres://nodedb@{}/second", node.addresses().pg);
        let (second, connection) = tokio_postgres::connect(&url, NoTls)
            .await
            .expect("connects");
        tokio::spawn(connection);
        run(&second, "CREATE EXTENSION pg_stat_statements").await;
        let seen = "SELECT 'statement' FROM pg_stat_statements WHERE query LIKE '%private' \
            UNION ALL SELECT 'lock' FROM pg_locks WHERE locktype = 'advisory' \
            UNION ALL SELECT 'counter' FROM pg_stat_database WHERE datname = 'nodedb' AND xact_commit > 0";
        assert_eq!(texts(&second, seen).await.len(), 3);
        run(&second, "SET ROLE watcher").await;
        assert!(texts(&second, seen).await.is_empty());
    });
    node.stop().expect("stops");
}
