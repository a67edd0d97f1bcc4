//! The details of errors show only values that the role may read.

use bytes::Bytes;
use futures::SinkExt;
use tokio_postgres::Client;

use crate::node::{Folder, block_on, connect, open};
use crate::transactions::run;

async fn detail(client: &Client, sql: &str) -> Option<String> {
    let error = client.simple_query(sql).await.expect_err("is refused");
    let error = error.as_db_error().expect("of the server");
    assert!(error.code().code().starts_with("23"), "{sql}: {error}");
    error.detail().map(str::to_owned)
}

#[test]
fn dropped_columns_and_unreadable_keys_are_not_shown() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        let schema = "CREATE ROLE eve;
            CREATE TABLE t (id INT NOT NULL, gone TEXT, n INT CHECK (n > 0));
            CREATE INDEX ON t ((n + 41));
            INSERT INTO t VALUES (1, 'secret', 1);
            ALTER TABLE t DROP gone;
            CREATE TABLE parent (word TEXT PRIMARY KEY);
            CREATE TABLE child (word TEXT REFERENCES parent DEFERRABLE INITIALLY DEFERRED);
            INSERT INTO parent VALUES ('secret');
            INSERT INTO child VALUES ('secret');
            GRANT SELECT, UPDATE ON t TO eve;
            GRANT DELETE ON parent TO eve";
        run(&client, schema).await;
        run(&client, "SET ROLE eve").await;
        for (sql, expected) in [
            ("UPDATE t SET n = 0", Some("Failing row contains (1, 0).")),
            (
                "UPDATE t SET id = NULL",
                Some("Failing row contains (null, 1)."),
            ),
            ("DELETE FROM parent", None),
            ("DELETE FROM parent; SELECT 1", None),
            ("BEGIN; DELETE FROM parent; COMMIT", None),
        ] {
            assert_eq!(detail(&client, sql).await.as_deref(), expected, "{sql}");
        }
    });
    node.stop().expect("stops");
}

#[test]
fn a_copy_shows_no_default_of_an_unreadable_column() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        let schema = "CREATE ROLE eve;
            CREATE TABLE t (id INT NOT NULL, pin TEXT DEFAULT 'secret');
            GRANT INSERT ON t TO eve";
        run(&client, schema).await;
        run(&client, "SET ROLE eve").await;
        let sink = client.copy_in("COPY t (id) FROM STDIN").await;
        let mut sink = std::pin::pin!(sink.expect("begins"));
        let row = Bytes::from_static(b"\\N\n");
        sink.send(row).await.expect("is sent");
        let error = sink.finish().await.expect_err("is refused");
        let error = error.as_db_error().expect("of the server");
        assert_eq!((error.code().code(), error.detail()), ("23502", None));
    });
    node.stop().expect("stops");
}
