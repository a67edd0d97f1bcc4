//! Readers whose snapshot is older than the rewrite of a table or the refresh of a materialized view.

use tokio_postgres::Error;
use tokio_postgres::error::SqlState;

use crate::load::rows;
use crate::server::{Folder, Server, Start};

/// Runs `change` after a statement has taken its snapshot, and before its `STABLE` function counts the rows of `relation`.
async fn count_across(server: &Server, relation: &str, change: &str) -> Result<i64, Error> {
    let (client, reader) = (server.connect().await, server.connect().await);
    let function = format!(
        "CREATE OR REPLACE FUNCTION counted() RETURNS bigint STABLE LANGUAGE plpgsql AS $$ BEGIN \
         PERFORM pg_advisory_xact_lock_shared(1); RETURN (SELECT count(*) FROM {relation}); END $$"
    );
    rows(&client, &function).await;
    rows(&client, "SELECT pg_advisory_lock(1)").await;
    let read = tokio::spawn(async move { reader.query_one("SELECT counted()", &[]).await });
    while rows(&client, "SELECT 1 FROM pg_locks WHERE NOT granted")
        .await
        .is_empty()
    {
        assert!(!read.is_finished(), "the function waits for the lock");
    }
    rows(&client, change).await;
    rows(&client, "SELECT pg_advisory_unlock(1)").await;
    read.await.expect("ends").map(|row| row.get(0))
}

#[tokio::test]
async fn a_stable_function_does_not_read_an_unfinished_copy() {
    let folder = Folder::new("rewrite-snapshots");
    let server = Server::start(
        folder.path(),
        Start {
            cores: 2,
            io: "auto",
        },
    );
    let client = server.connect().await;
    for sql in [
        "CREATE TABLE s (id INT PRIMARY KEY, t TEXT)",
        "INSERT INTO s VALUES (1, 'A'), (2, 'B')",
        "CREATE MATERIALIZED VIEW m AS SELECT id FROM s",
    ] {
        rows(&client, sql).await;
    }
    let counted = count_across(&server, "m", "REFRESH MATERIALIZED VIEW m").await;
    assert_eq!(counted.expect("a refresh fails no reader"), 2);
    let counted = count_across(&server, "s", "CREATE INDEX ON s (lower(t))").await;
    let refused = counted.expect_err("the snapshot sees no row of the copy");
    assert_eq!(refused.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
}
