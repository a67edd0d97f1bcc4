//! Values of up to 64 MiB: through each protocol, kills, dumps and backups, within the memory and in short turns.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use futures::{SinkExt, TryStreamExt};
use nodedb_client::Value;
use nodedb_types::limits::VALUE_BYTES_MAX;
use serde_json::json;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::disk::SmallDisk;
use crate::http::{JSON, request};
use crate::load::rows;
use crate::server::{Folder, HANG_MAX, Server, serving};
use crate::workload::random::Random;
use crate::{dump, resp};

const MIB: usize = 1 << 20;

fn start(data: &Path, cores: &str, memory: &str) -> Server {
    let options = ["--cores", cores, "--memory", memory, "--resp-port", "0"];
    Server::launch(&mut serving(data, &options)).expect("a server")
}

/// Letters that cannot be compressed. Their period is prime, so a misplaced piece shows.
fn letters(seed: u64, bytes: usize) -> String {
    let mut random = Random::new(seed);
    let period: String = (0..100_003)
        .map(|_| char::from(b'a' + random.below(26) as u8))
        .collect();
    let mut all = period.repeat(bytes / period.len() + 1);
    all.truncate(bytes);
    all
}

async fn insert(client: &Client, id: i32, body: &str) {
    let sql = "INSERT INTO t VALUES ($1, $2)";
    client.execute(sql, &[&id, &body]).await.expect(sql);
}

async fn body(client: &Client, id: i32) -> String {
    let found = client
        .query_one("SELECT body FROM t WHERE id = $1", &[&id])
        .await;
    found.expect("a row").get(0)
}

async fn metrics(server: &Server) -> String {
    request(server, "GET /metrics", "", b"").await.body
}

/// The sum of a metric's lines with this label.
fn sum(metrics: &str, name: &str, label: &str) -> f64 {
    let lines = metrics
        .lines()
        .filter(|line| line.starts_with(name) && line.contains(label));
    let values: Vec<f64> = lines
        .filter_map(|line| line.rsplit(' ').next()?.parse().ok())
        .collect();
    assert!(!values.is_empty(), "no metric {name}");
    values.iter().sum()
}

async fn long_turns(server: &Server) -> f64 {
    let page = metrics(server).await;
    let up_to = |bound| sum(&page, "ndb_turn_seconds_bucket", bound);
    up_to("\"+Inf\"") - up_to("\"0.002\"")
}

#[tokio::test]
async fn the_largest_value_survives_kills_in_short_turns() {
    let folder = Folder::new("large");
    let server = start(folder.path(), "1", "1GB");
    let client = server.connect().await;
    rows(
        &client,
        "CREATE TABLE t (id INT PRIMARY KEY, body TEXT, n INT)",
    )
    .await;
    let mut value = letters(1, VALUE_BYTES_MAX + 1);
    let refused = client
        .execute("INSERT INTO t VALUES (1, $1)", &[&value])
        .await;
    assert_eq!(
        refused.expect_err("too big").code(),
        Some(&SqlState::PROGRAM_LIMIT_EXCEEDED)
    );
    value.pop();
    insert(&client, 1, &value).await;
    rows(
        &client,
        "BEGIN; UPDATE t SET body = repeat('uncommitted', 1000000)",
    )
    .await;
    rows(&server.connect().await, "CHECKPOINT").await;
    server.kill();

    let server = start(folder.path(), "4", "1GB");
    let client = server.connect().await;
    rows(&client, "UPDATE t SET n = 1 WHERE id = 1").await;
    // A thread's CPU time includes interrupts, and page faults of the host. So single turns may be long by chance, but
    // a pass over the value in one turn would be long in every round.
    for sql in [
        "SELECT body FROM t WHERE id = 1",
        "SELECT id FROM t WHERE body LIKE '%?%'",
        "SELECT body, id FROM t ORDER BY id LIMIT 1",
        "SELECT max(body) IS NULL FROM t",
    ] {
        let mut rounds = 0..5;
        loop {
            assert!(rounds.next().is_some(), "{sql} always has long turns");
            let before = long_turns(&server).await;
            client.query(sql, &[]).await.expect(sql);
            if long_turns(&server).await == before {
                break;
            }
        }
    }
    assert!(server.peak_bytes() < 1 << 30, "{}", server.peak_bytes());
    server.kill();

    let server = start(folder.path(), "2", "1GB");
    assert!(body(&server.connect().await, 1).await == value);
}

#[tokio::test]
async fn large_values_outgrow_memory_and_give_their_space_back() {
    let folder = Folder::new("large-memory");
    let server = start(folder.path(), "2", "192MB");
    let client = server.connect().await;
    rows(
        &client,
        "CREATE TABLE t (id INT PRIMARY KEY, body TEXT); BEGIN",
    )
    .await;
    // The pages of a debug build take much of the memory by themselves.
    let at_start = server.resident_bytes();
    let value = letters(2, 4 * MIB);
    for id in 0..56 {
        insert(&client, id, &value).await;
    }
    rows(&client, "COMMIT").await;
    let all = client
        .query_raw("SELECT body FROM t", [0; 0])
        .await
        .expect("rows");
    let equal = all.try_fold(0, async |equal, row| {
        Ok(equal + usize::from(row.get::<_, &str>(0) == value))
    });
    assert_eq!(equal.await.expect("all rows"), 56);
    let grown = server.peak_bytes() - at_start;
    assert!(grown < 192 << 20, "{grown} bytes");
    let refused = client
        .batch_execute("INSERT INTO t VALUES (-1, repeat('x', 60000000))")
        .await;
    assert_eq!(
        refused.expect_err("no memory").code(),
        Some(&SqlState::OUT_OF_MEMORY)
    );

    rows(
        &client,
        "UPDATE t SET body = 'short' WHERE id = 0; DELETE FROM t WHERE id > 1",
    )
    .await;
    rows(&client, "BEGIN").await;
    insert(&client, 100, &letters(3, 8 * MIB)).await;
    rows(&client, "CHECKPOINT; ROLLBACK").await;
    let began = Instant::now();
    loop {
        rows(&client, "CHECKPOINT").await;
        let page = metrics(&server).await;
        let used = sum(&page, "ndb_store_bytes", "") - sum(&page, "ndb_store_free_bytes", "");
        if used < (8 * MIB) as f64 {
            break;
        }
        assert!(began.elapsed() < HANG_MAX, "{used} bytes stay in use");
    }
    assert!(body(&client, 1).await == value);
}

#[tokio::test]
async fn large_values_pass_every_protocol_a_dump_and_a_backup() {
    let folder = Folder::new("large-ways");
    let path = |name: &str| folder.path().join(name);
    let server = start(&path("data"), "2", "1GB");
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t (id INT PRIMARY KEY, body TEXT)").await;
    rows(&client, "CREATE CHANGE STREAM changes ON t").await;
    let values = [1, 2, 3].map(|seed| letters(seed, 2 * MIB));

    let returning = "INSERT INTO t VALUES ($1, $2) RETURNING body";
    let over_http = json!({"sql": returning, "params": [0, values[0]]}).to_string();
    let reply = request(&server, "POST /v1/query", JSON, over_http.as_bytes()).await;
    assert!(reply.json()["rows"] == json!([[values[0]]]));
    let back_up = format!("BACKUP TO '{}'", path("backup").display());
    rows(&client, &back_up).await;

    let sdk = nodedb_client::Client::connect(&server.native.to_string())
        .await
        .expect("a connection");
    let parameters = [Value::Int4(1), Value::Text(values[1].clone())];
    sdk.execute(returning, &parameters)
        .await
        .expect("an insert");

    let mut copy = std::pin::pin!(client.copy_in("COPY t FROM STDIN").await.expect("a COPY"));
    let lines = format!("3\tshort\n2\t{}\n4\tshort\n", values[2]);
    copy.send(std::io::Cursor::new(lines))
        .await
        .expect("the rows");
    assert_eq!(copy.finish().await.expect("the COPY"), 3);

    let mut redis = resp::Client::connect(&server).await;
    assert_eq!(
        redis.ask(&format!("SET k {}", values[0])).await,
        resp::text("OK")
    );
    assert_eq!(
        redis.ask("APPEND k !").await,
        resp::Reply::Number(2 * MIB as i64 + 1)
    );
    // The stream needs the before image of the expired key.
    rows(&client, "CREATE CHANGE STREAM keys ON redis.db0").await;
    assert_eq!(
        redis.ask("SETRANGE gone 1000000 x").await,
        resp::Reply::Number(1_000_001)
    );
    assert_eq!(redis.ask("PEXPIRE gone 1").await, resp::Reply::Number(1));
    let began = Instant::now();
    while rows(&client, "SELECT op FROM STREAM keys WHERE op = 'delete'")
        .await
        .is_empty()
    {
        assert!(began.elapsed() < HANG_MAX, "the expired key stays");
    }

    rows(&client, &back_up).await;
    assert!(
        dump::ndb(&server, "dump", &path("dump.sql"))
            .status
            .success()
    );
    server.kill();
    let mut restore = Command::new(env!("CARGO_BIN_EXE_ndb"));
    restore
        .arg("restore")
        .arg(path("backup"))
        .arg("--data-dir")
        .arg(path("restored"));
    assert!(restore.output().expect("it runs").status.success());
    let (restored, loaded) = (
        start(&path("restored"), "1", "1GB"),
        start(&path("loaded"), "4", "1GB"),
    );
    let done = dump::ndb(&loaded, "load", &path("dump.sql"));
    assert!(done.status.success(), "{done:?}");
    for server in [&restored, &loaded] {
        let client = server.connect().await;
        for (id, value) in (0..).zip(&values) {
            assert!(body(&client, id).await == *value, "row {id}");
        }
        let found = resp::Client::connect(server).await.ask("GET k").await;
        assert!(found == resp::text(&format!("{}!", values[0])));
    }
    let events = "SELECT after ->> 'body' FROM STREAM changes WHERE (key ->> 'id')::int < 3";
    assert!(rows(&restored.connect().await, events).await == values.map(|value| [Some(value)]));
}

#[tokio::test]
async fn a_stream_keeps_its_first_events_when_the_log_of_an_earlier_transaction_is_gone() {
    let folder = Folder::new("large-stream");
    let server = start(folder.path(), "1", "1GB");
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t (id INT PRIMARY KEY, body TEXT)").await;
    // Its Prepare records begin in an earlier segment than its outcome.
    insert(&client, 0, &letters(4, 20 * MIB)).await;
    let began = Instant::now();
    while folder
        .path()
        .join("wal/wal-00000001-00000-00000001.log")
        .exists()
    {
        assert!(began.elapsed() < HANG_MAX, "the log stays");
        rows(&client, "CHECKPOINT").await;
    }
    rows(&client, "CREATE CHANGE STREAM s ON t").await;
    for id in 1..4 {
        insert(&client, id, "short").await;
    }
    insert(&client, 4, &letters(5, 600_000)).await;
    assert_eq!(rows(&client, "SELECT op FROM STREAM s").await.len(), 4);
}

#[tokio::test]
async fn a_large_value_that_fills_the_disk_is_refused_as_a_whole() {
    let disk = match SmallDisk::mount() {
        Ok(disk) => disk,
        Err(reason) => return nodedb_testing::skip("full_disk", &reason),
    };
    let (data, spare) = (disk.path().join("data"), disk.path().join("spare"));
    std::fs::write(&spare, vec![1; 24 * MIB]).expect("room");
    let server = start(&data, "2", "1GB");
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t (id INT PRIMARY KEY, body TEXT)").await;
    let (value, mut stored) = (letters(5, 3 * MIB), 0_i32);
    let refused = loop {
        match client
            .execute("INSERT INTO t VALUES ($1, $2)", &[&stored, &value])
            .await
        {
            Ok(_) => stored += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(refused.code(), Some(&SqlState::DISK_FULL), "{refused:?}");
    assert!(body(&client, stored - 1).await == value);
    server.kill();

    std::fs::remove_file(spare).expect("it exists");
    let server = start(&data, "1", "1GB");
    let all = server
        .connect()
        .await
        .query("SELECT body FROM t", &[])
        .await
        .expect("rows");
    assert_eq!(all.len(), stored as usize);
    assert!(all.iter().all(|row| row.get::<_, &str>(0) == value));
}
