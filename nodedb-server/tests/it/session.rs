//! What belongs to a session: its temporary tables, and the schemas in which it looks up names.

use std::time::Duration;

use tokio_postgres::{Client, SimpleQueryMessage};

use crate::node::{Folder, block_on, code, connect, open};

/// How long the tables of a session that has ended may still be there.
const CLEARED: Duration = Duration::from_secs(120);
/// A statement that has not ended after this waits.
const WAITS: Duration = Duration::from_millis(100);

async fn number(client: &Client, sql: &str) -> i64 {
    let messages = client.simple_query(sql).await.expect(sql);
    let mut rows = messages.iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0),
        _ => None,
    });
    rows.next().expect("a row").parse().expect("a number")
}

#[test]
fn temporary_tables_end_with_their_session() {
    for cores in nodedb_testing::core_counts() {
        let folder = Folder::new();
        let node = open(&folder, cores);
        block_on(async {
            let (one, other) = (connect(&node).await, connect(&node).await);
            let make = "CREATE TEMP TABLE t (id SERIAL PRIMARY KEY, a INT UNIQUE); \
                        CREATE TEMP VIEW v AS SELECT a FROM t; CREATE TEMP SEQUENCE s";
            for (client, value) in [(&one, 1), (&other, 2)] {
                client.batch_execute(make).await.expect("creates");
                let insert = format!("INSERT INTO t (a) VALUES ({value})");
                client.batch_execute(&insert).await.expect("inserts");
            }
            for (client, value) in [(&one, 1), (&other, 2)] {
                for from in ["t", "v", "pg_temp.t"] {
                    assert_eq!(
                        number(client, &format!("SELECT sum(a) FROM {from}")).await,
                        value
                    );
                }
            }
            // Nobody reads those of another session by their full name.
            let schema = "SELECT nspname FROM pg_namespace n JOIN pg_class c \
                          ON c.relnamespace = n.oid WHERE c.relname = 't' AND NOT pg_table_is_visible(c.oid)";
            let schema = other.query_one(schema, &[]).await.expect("a schema");
            let schema: String = schema.get(0);
            let foreign = format!("SELECT * FROM {schema}.t");
            let refused = other.batch_execute(&foreign).await;
            assert_eq!(code(refused), "42P01");
            // An open transaction is no hindrance.
            other
                .batch_execute("BEGIN; INSERT INTO t (a) VALUES (3)")
                .await
                .expect("inserts");
            drop(other);
            let left = "SELECT count(*) FROM pg_class WHERE relpersistence = 't' AND relkind IN ('r', 'v', 'S')";
            let begun = std::time::Instant::now();
            while number(&one, left).await != 4 {
                assert!(begun.elapsed() < CLEARED, "the tables are still there");
                // reason: another look at a server that is busy needs no hurry.
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            assert_eq!(number(&one, "SELECT sum(a) FROM t").await, 1);
            let last = connect(&node).await;
            last.batch_execute(
                "CREATE SCHEMA app; CREATE TABLE app.t (a INT); INSERT INTO app.t VALUES (7)",
            )
            .await
            .expect("creates");
        });
        node.stop().expect("stops");
        let node = open(&folder, cores % 4 + 1);
        block_on(async {
            let client = connect(&node).await;
            let left = "SELECT count(*) FROM pg_class WHERE relpersistence = 't'";
            assert_eq!(number(&client, left).await, 0);
            assert_eq!(number(&client, "SELECT a FROM app.t").await, 7);
            client
                .batch_execute("CREATE TEMP TABLE t (a INT)")
                .await
                .expect("the name is free");
        });
        node.stop().expect("stops");
    }
}

/// The SQLSTATE of a statement that waits for another session's transaction, once that has committed.
async fn refused_behind(first: &Client, second: &Client, sql: &str) -> String {
    let mut waits = std::pin::pin!(second.batch_execute(sql));
    let early = tokio::time::timeout(WAITS, &mut waits).await;
    assert!(early.is_err(), "{sql} does not wait");
    first.batch_execute("COMMIT").await.expect("commits");
    code(waits.await)
}

#[test]
fn a_schema_is_dropped_before_or_after_what_others_make_in_it() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (one, other) = (connect(&node).await, connect(&node).await);
        one.batch_execute("CREATE SCHEMA s").await.expect("creates");
        one.batch_execute("BEGIN; CREATE TABLE s.t (a INT)")
            .await
            .expect("creates");
        // It has a table by then.
        assert_eq!(refused_behind(&one, &other, "DROP SCHEMA s").await, "2BP01");
        other
            .batch_execute("BEGIN; DROP SCHEMA s CASCADE")
            .await
            .expect("drops");
        let create = "CREATE TABLE s.u (a INT)";
        assert_eq!(refused_behind(&other, &one, create).await, "3F000");
        // Two that make the same one.
        let make = "CREATE SCHEMA IF NOT EXISTS s; CREATE TABLE IF NOT EXISTS s.t (a INT)";
        let both = futures::join!(one.batch_execute(make), other.batch_execute(make));
        both.0.expect("creates");
        both.1.expect("creates");
    });
    node.stop().expect("stops");
}

#[test]
fn changes_of_types_reach_the_temporary_tables_of_other_sessions() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (one, other) = (connect(&node).await, connect(&node).await);
        let make = "CREATE TYPE e AS ENUM ('a', 'z'); CREATE DOMAIN d AS int; \
                    CREATE TEMP TABLE t (x e PRIMARY KEY, n d); INSERT INTO t VALUES ('a', 1), ('z', 2)";
        one.batch_execute(make).await.expect(make);
        for label in 0..80 {
            let add = format!("ALTER TYPE e ADD VALUE 'l{label}' AFTER 'a'");
            other.batch_execute(&add).await.expect(&add);
        }
        let narrow = "ALTER DOMAIN d ADD CHECK (VALUE > 0)";
        other.batch_execute(narrow).await.expect(narrow);
        assert_eq!(number(&one, "SELECT sum(n) FROM t WHERE x > 'l0'").await, 2);
    });
}
