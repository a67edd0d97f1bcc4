//! A restored copy holds its jobs until they are resumed, and no tool takes a URL for a directory (W4).

use std::net::TcpListener;
use std::path::Path;

use tokio_postgres::Client;

use crate::cluster::until;
use crate::damage::ndb;
use crate::load::rows;
use crate::server::{Folder, Server, Start, serving};

fn start(data: &Path) -> Server {
    Server::start(
        data,
        Start {
            cores: 2,
            io: "auto",
        },
    )
}

async fn back_up_and_restore(client: &Client, copy: &Path) {
    let backup = copy.with_extension("backup").display().to_string();
    rows(client, &format!("BACKUP TO '{backup}'")).await;
    let (is_good, said) = ndb(&["restore", &backup, "--data-dir"], copy);
    assert!(is_good && said.contains("RESUME JOBS"), "{said}");
}

async fn held(client: &Client) -> Vec<String> {
    let found = rows(
        client,
        "SELECT name FROM ndb_consumers WHERE state = 'held' ORDER BY 1",
    )
    .await;
    found.concat().into_iter().flatten().collect()
}

#[tokio::test]
async fn a_restored_copy_holds_its_jobs_until_they_are_resumed() {
    let folder = Folder::new("held");
    let [data, copy, second] = ["data", "copy", "second"].map(|name| folder.path().join(name));
    let server = start(&data);
    let client = server.connect().await;
    for sql in [
        "CREATE TABLE runs (name TEXT)",
        "CREATE TABLE old (at TIMESTAMPTZ NOT NULL) WITH (engine = 'timeseries', retention = '1 second')",
        "CREATE SCHEDULE a EVERY '1 second' AS INSERT INTO runs VALUES ('a')",
        "CREATE SCHEDULE b EVERY '1 second' AS INSERT INTO runs VALUES ('b')",
    ] {
        rows(&client, sql).await;
    }
    back_up_and_restore(&client, &copy).await;
    assert!(held(&client).await.is_empty());
    server.kill();

    let server = start(&copy);
    let client = server.connect().await;
    assert_eq!(held(&client).await, ["a", "b"]);
    rows(
        &client,
        "DELETE FROM runs; INSERT INTO old VALUES ('2001-01-01')",
    )
    .await;
    rows(&client, "ALTER CONSUMER a RESUME").await;
    server.kill();
    let server = start(&copy);
    // While `a` runs, the others would too.
    until(
        &server,
        "SELECT count(*) > 1 FROM runs WHERE name = 'a'",
        "t",
    )
    .await;
    let client = server.connect().await;
    assert_eq!(held(&client).await, ["b"]);
    let state = "SELECT (SELECT count(*) > 0 FROM runs WHERE name = 'b') || ' ' || (SELECT count(*) FROM old)";
    assert_eq!(rows(&client, state).await, [[Some("false 1".to_owned())]]);

    rows(&client, "CREATE ROLE ada; SET ROLE ada").await;
    let refused = client
        .simple_query("RESUME JOBS")
        .await
        .expect_err("not hers");
    assert_eq!(refused.code().map(|code| code.code()), Some("42501"));
    for sql in ["RESET ROLE", "RESUME JOBS", "RESUME JOBS"] {
        rows(&client, sql).await;
    }
    until(&server, state, "true 0").await;
    server.kill();
    let server = start(&copy);
    let client = server.connect().await;
    assert!(held(&client).await.is_empty());

    back_up_and_restore(&client, &second).await;
    assert_eq!(held(&start(&second).connect().await).await, ["a", "b"]);
}

#[tokio::test]
async fn a_restored_copy_calls_no_other_server_until_its_jobs_are_resumed() {
    let folder = Folder::new("held-calls");
    let [data, copy, home] = ["data", "copy", "home"].map(|name| folder.path().join(name));
    let calling = |data: &Path| {
        let options = ["--cores", "1", "--outbound-allow", "127.0.0.1"];
        Server::launch(&mut serving(data, &options)).expect("it starts")
    };
    let (server, home) = (calling(&data), start(&home));
    let (client, at_home) = (server.connect().await, home.connect().await);
    rows(
        &at_home,
        "CREATE TABLE synced (id INT PRIMARY KEY) WITH (sync = true)",
    )
    .await;
    let receivers = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let [hook, model] = receivers
        .each_ref()
        .map(|own| own.local_addr().expect("an address"));
    for sql in [
        "CREATE TABLE synced (id INT PRIMARY KEY); CREATE TABLE runs (n INT); CREATE TOPIC outbox",
        &format!(
            "CREATE SUBSCRIPTION s CONNECTION 'http://{}' FOR TABLE synced",
            home.http
        ),
        &format!(
            "CREATE WEBHOOK w ON TOPIC outbox URL 'http://{hook}/' SECRET 'whsec_{}'",
            "A".repeat(32)
        ),
        &format!("CREATE MODEL m WITH (url = 'http://{model}/', dimensions = 3)"),
        "CREATE TABLE notes (id INT PRIMARY KEY, body TEXT, meaning VECTOR(3) EMBED (body) USING m)",
        "CREATE SCHEDULE clock EVERY '1 second' AS INSERT INTO runs VALUES (1)",
    ] {
        rows(&client, sql).await;
    }
    back_up_and_restore(&client, &copy).await;
    server.kill();

    rows(&at_home, "INSERT INTO synced VALUES (1)").await;
    let server = calling(&copy);
    let client = server.connect().await;
    for sql in [
        "DELETE FROM runs; INSERT INTO notes VALUES (1, 'a'); INSERT INTO synced VALUES (2)",
        "PUBLISH TO outbox SELECT 'key', '1'::jsonb",
        "ALTER CONSUMER clock RESUME",
    ] {
        rows(&client, sql).await;
    }
    // While the schedule runs, the other jobs would too.
    until(&server, "SELECT count(*) > 2 FROM runs", "t").await;
    assert_eq!(held(&client).await.len(), 2);
    for side in [&client, &at_home] {
        assert_eq!(rows(side, "TABLE synced").await.len(), 1);
    }
    for receiver in &receivers {
        receiver.set_nonblocking(true).expect("a mode");
        receiver.accept().expect_err("nothing has called");
    }

    rows(&client, "RESUME JOBS").await;
    for side in [&server, &home] {
        until(side, "SELECT count(*) FROM synced", "2").await;
    }
    for receiver in receivers {
        let receiver = tokio::net::TcpListener::from_std(receiver).expect("a listener");
        receiver.accept().await.expect("a call");
    }
}

#[tokio::test]
async fn a_restored_replica_lists_the_changes_that_its_original_has_overtaken() {
    let folder = Folder::new("overtaken");
    let [data, copy, home] = ["data", "copy", "home"].map(|name| folder.path().join(name));
    let (original, home) = (start(&data), start(&home));
    let (client, table) = (
        original.connect().await,
        "CREATE TABLE t (id INT PRIMARY KEY)",
    );
    rows(
        &home.connect().await,
        &format!("{table} WITH (sync = true)"),
    )
    .await;
    let subscribe = format!(
        "CREATE SUBSCRIPTION s CONNECTION 'http://{}' FOR TABLE t",
        home.http
    );
    for sql in [table, &subscribe, "INSERT INTO t VALUES (1)"] {
        rows(&client, sql).await;
    }
    until(&home, "SELECT max(id) IS NOT NULL FROM t", "t").await;
    until(&original, "SELECT pending FROM ndb_subscriptions", "0").await;
    back_up_and_restore(&client, &copy).await;
    let copy = start(&copy);
    rows(&copy.connect().await, "INSERT INTO t VALUES (2)").await;
    rows(&client, "INSERT INTO t VALUES (3)").await;
    until(&home, "SELECT max(id) FROM t", "3").await;
    original.kill();
    for sql in ["INSERT INTO t VALUES (4)", "RESUME JOBS"] {
        rows(&copy.connect().await, sql).await;
    }
    until(&home, "SELECT max(id) FROM t", "4").await;
    until(&copy, "SELECT count(*) FROM ndb_sync_conflicts", "1").await;
}

#[tokio::test]
async fn a_url_is_not_taken_for_a_directory() {
    let folder = Folder::new("url");
    let server = start(folder.path());
    let refused = server
        .connect()
        .await
        .simple_query("BACKUP TO 'ftp://bucket/x'")
        .await;
    assert_eq!(
        refused.expect_err("a URL").code().map(|code| code.code()),
        Some("0A000")
    );
    let url = format!("ndb://{}", server.native);
    for arguments in [
        &["backup", "--url", &url][..],
        &["restore", "--data-dir", "/nowhere"],
        &["restore", "/nowhere", "--data-dir"],
        &["check"],
    ] {
        let (is_good, said) = ndb(arguments, Path::new("ftp://bucket/x"));
        assert!(
            !is_good && said.contains("a URL (ftp://)"),
            "{arguments:?}: {said}"
        );
    }
}
