//! Requests to a bucket, against a strict store.

use std::fs::{self, File};
use std::time::{Duration, Instant};

use tokio_postgres::Client;

use super::store::Store;
use crate::load::rows;
use crate::server::{Folder, HANG_MAX, Server, serving};

fn start(folder: &Folder, store: &Store, options: &[&str]) -> Server {
    let mut command = serving(&folder.path().join("data"), options);
    let log = File::create(folder.path().join("log")).expect("a file");
    store.configure(command.args(["--cores", "1"]).stderr(log));
    Server::launch(&mut command).expect("a server")
}

async fn value(client: &Client, sql: &str) -> String {
    rows(client, sql).await.remove(0).remove(0).expect(sql)
}

#[tokio::test]
async fn every_kind_of_request_follows_the_specification() {
    let (folder, store) = (Folder::new("bucket-signatures"), Store::start());
    let server = start(&folder, &store, &[]);
    let client = server.connect().await;
    let noise = Vec::from_iter((0..18).map(|_| {
        let mut bytes = vec![0; 1 << 20];
        getrandom::fill(&mut bytes).expect("random bytes");
        bytes
    }));
    client
        .batch_execute("CREATE TABLE noise (b bytea); CREATE TABLE t AS SELECT 7 AS n")
        .await
        .expect("tables");
    client
        .batch_execute("BACKUP TO 's3://b/backup'")
        .await
        .expect("a backup");
    for bytes in &noise {
        client
            .execute("INSERT INTO noise VALUES ($1)", &[bytes])
            .await
            .expect("a row");
    }
    for sql in [
        "COPY noise TO 's3://b/large.parquet'",
        "COPY t TO 's3://b/a b+ü=(1)/t.parquet'",
        "CREATE TABLESPACE lake LOCATION 's3://b/lake' WITH (keep = '0')",
        "ALTER TABLE t SET TABLESPACE lake",
        "ALTER TABLE t SET TABLESPACE pg_default",
        "VACUUM",
    ] {
        client.batch_execute(sql).await.expect(sql);
    }
    assert_eq!(
        value(&client, "SELECT n FROM 's3://b/a b+ü=(1)/*.parquet'").await,
        "7"
    );
    assert_eq!(
        value(&client, "SELECT sum(length(b)) FROM 's3://b/large.parquet'").await,
        (18 << 20).to_string()
    );
    let state = store.state();
    assert_eq!(state.completed_parts, 3);
    assert!(
        state
            .refusals
            .iter()
            .all(|(status, _)| [404, 412].contains(status)),
        "{:?}",
        state.refusals
    );
}

#[tokio::test]
async fn a_statement_outlasts_a_busy_store_and_its_credentials() {
    let (folder, store) = (Folder::new("bucket-busy"), Store::start());
    let server = start(&folder, &store, &[]);
    let client = server.connect().await;
    let (write, read) = (
        "COPY (SELECT 7 AS n) TO 's3://b/t.parquet'",
        "SELECT n FROM 's3://b/t.parquet'",
    );
    store.state().failures = [
        (503, "SlowDown"),
        (429, "TooManyRequests"),
        (400, "RequestTimeout"),
        (500, "InternalError"),
    ]
    .repeat(2);
    client.batch_execute(write).await.expect("the ninth try");
    store.state().failures = vec![(409, "OperationAborted")];
    client.batch_execute(write).await.expect("the second try");

    store.state().lacks_credentials = true;
    assert_eq!(value(&client, read).await, "7");
    store.state().lacks_credentials = false;
    for sql in [write, write, read] {
        store.state().generation += 1;
        client.batch_execute(sql).await.expect("new credentials");
    }

    store.state().failures = vec![(403, "AccessDenied"); 20];
    let error = client.batch_execute(write).await.expect_err("a refusal");
    assert!(
        error
            .as_db_error()
            .is_some_and(|own| own.message().contains("AccessDenied")),
        "{error:?}"
    );
}

#[test]
fn a_server_says_before_it_is_ready_that_its_archive_cannot_be_written() {
    for refusal in [(403, "AccessDenied"), (503, "SlowDown")] {
        let (folder, store) = (Folder::new("bucket-archive"), Store::start());
        store.state().failures = vec![refusal; 1000];
        let _server = start(&folder, &store, &["--archive", "s3://b/archive"]);
        let begun = Instant::now();
        let before = loop {
            let log = fs::read_to_string(folder.path().join("log")).expect("the log");
            if let Some((before, _)) = log.split_once("the server has started") {
                break before.to_owned();
            }
            assert!(begun.elapsed() < HANG_MAX, "{log}");
            // reason: a thread of another process writes the log.
            std::thread::sleep(Duration::from_millis(20));
        };
        assert!(before.contains("the archive cannot be written"), "{before}");
    }
}
