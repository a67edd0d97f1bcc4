//! A COPY that is larger than the server's memory is there as a whole or not at all, whenever the server is
//! killed. `COPY TO` gives the same text on every node.

use std::process::{Command, Stdio};
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt, TryStreamExt, pin_mut};
use nodedb_testing::by_level;
use tokio_postgres::Client;

use crate::server::{Folder, Server};

const ROWS: u64 = 50_000;
const TEXT_BYTES: usize = 1000;
/// Rows of one message.
const PIECE: u64 = 250;
const MEMORY: &str = "32MB";

/// When the server is killed.
#[derive(Clone, Copy, Debug)]
enum Kill {
    /// So many rows were sent.
    After(u64),
    /// So long after the client has said that there are no more.
    Ending(Duration),
    /// As soon as the client has been told that the rows are there.
    Done,
}

fn start(folder: &Folder, cores: usize) -> Server {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    command
        .arg("serve")
        .args(["--pg-port", "0", "--http-port", "0", "--native-port", "0"])
        .args(["--shards", "4", "--cores", &cores.to_string()])
        .args(["--memory", MEMORY])
        .arg("--data-dir")
        .arg(folder.path())
        .stdin(Stdio::null());
    Server::launch(&mut command).unwrap_or_else(|problem| panic!("{problem}"))
}

/// Copies the rows into a table and kills the server; true when they were acknowledged.
async fn copy(server: Server, client: &Client, table: &str, kill: Kill) -> bool {
    let sink = client.copy_in(&format!("COPY {table} FROM STDIN")).await;
    let sink = sink.expect("begins");
    pin_mut!(sink);
    let (text, before) = ("z".repeat(TEXT_BYTES), server.anonymous_bytes());
    for from in (0..ROWS).step_by(PIECE as usize) {
        if let Kill::After(rows) = kill
            && from >= rows
        {
            server.kill();
            return false;
        }
        let lines = (from..from + PIECE).map(|id| format!("{id}\t{text}\n"));
        let lines = Bytes::from(lines.collect::<String>());
        sink.send(lines).await.expect("is taken");
    }
    let grown = server.anonymous_bytes().saturating_sub(before);
    assert!(grown < ROWS * TEXT_BYTES as u64, "{grown} bytes");
    let finished = sink.finish();
    pin_mut!(finished);
    if let Kill::Ending(after) = kill {
        let done = tokio::time::timeout(after, &mut finished).await;
        server.kill();
        return match done {
            Ok(done) => done.is_ok(),
            Err(_) => finished.await.is_ok(),
        };
    }
    assert_eq!(finished.await.expect("loads"), ROWS);
    server.kill();
    true
}

#[tokio::test]
async fn a_copy_is_whole_whenever_the_server_is_killed() {
    let folder = Folder::new("copy");
    let ms = |ms| Kill::Ending(Duration::from_millis(ms));
    let kills = [
        Kill::After(ROWS / 3),
        ms(0),
        Kill::Done,
        ms(30),
        ms(150),
        Kill::After(ROWS - 1),
    ];
    let mut expected = Vec::new();
    for (round, kill) in kills.into_iter().take(by_level(2, kills.len())).enumerate() {
        let server = start(&folder, [2, 1, 4][round % 3]);
        let client = server.connect().await;
        check(&client, &expected).await;
        let table = format!("t{round}");
        let create = format!("CREATE TABLE {table} (id bigint PRIMARY KEY, s text)");
        client.simple_query(&create).await.expect("creates");
        let is_done = copy(server, &client, &table, kill).await;
        expected.push((table, is_done, kill));
    }
    let server = start(&folder, 2);
    check(&server.connect().await, &expected).await;
}

/// Each table has all of its rows or none, and all if they were acknowledged.
async fn check(client: &Client, expected: &[(String, bool, Kill)]) {
    for (table, is_done, kill) in expected {
        let sql = format!("SELECT count(*), coalesce(sum(id), 0)::bigint FROM {table}");
        let row = client.query_one(&sql, &[]).await.expect("counts");
        let found: (i64, i64) = (row.get(0), row.get(1));
        let all = (ROWS as i64, (ROWS * (ROWS - 1) / 2) as i64);
        assert!(
            found == all || !is_done && found == (0, 0),
            "{kill:?}: {found:?}"
        );
        let problems = client
            .query(&format!("CHECK COLLECTION {table}"), &[])
            .await;
        assert!(problems.expect("checks").is_empty(), "{kill:?}");
    }
}

async fn export(client: &Client, table: &str) -> String {
    let parts = client.copy_out(&format!("COPY {table} TO STDOUT")).await;
    let parts: Vec<Bytes> = parts.expect("begins").try_collect().await.expect("ends");
    String::from_utf8(parts.concat()).expect("text")
}

#[tokio::test]
async fn an_export_has_the_order_of_the_keys_or_of_the_inserts() {
    let lines = |ids: &mut dyn Iterator<Item = u32>| -> String {
        ids.map(|id| format!("{id}\tx{id}\n")).collect()
    };
    let (shuffled, sorted) = (
        lines(&mut (0..3000).map(|n| n * 77 % 3000)),
        lines(&mut (0..3000)),
    );
    for (cores, engine) in [
        (1, "document_strict"),
        (2, "columnar"),
        (4, "document_strict"),
    ] {
        let folder = Folder::new("export");
        let server = start(&folder, cores);
        let client = server.connect().await;
        let run = async |sql: &str| client.batch_execute(sql).await.expect(sql);
        run(&format!(
            "CREATE TABLE t (id INT, body TEXT) WITH (engine = {engine})"
        ))
        .await;
        assert_eq!(export(&client, "t").await, "");
        let sink = client.copy_in("COPY t FROM STDIN").await.expect("begins");
        pin_mut!(sink);
        sink.send(Bytes::from(shuffled.clone()))
            .await
            .expect("is taken");
        sink.finish().await.expect("is stored");
        assert!(export(&client, "t").await == shuffled);
        run("ALTER TABLE t ADD PRIMARY KEY (id)").await;
        assert!(export(&client, "t (id, body)").await == sorted);
    }
}

#[tokio::test]
async fn an_export_can_be_larger_than_the_memory() {
    let folder = Folder::new("export-large");
    let server = start(&folder, 2);
    let client = server.connect().await;
    let run = async |sql: &str| client.batch_execute(sql).await.expect(sql);
    run("CREATE TABLE t (id SERIAL PRIMARY KEY, body TEXT)").await;
    for round in 1..=64_usize {
        run("INSERT INTO t (body) SELECT repeat('x', 60000) FROM generate_series(1, 10)").await;
        if round.is_power_of_two() {
            assert_eq!(export(&client, "t").await.lines().count(), 10 * round);
        }
    }
}
