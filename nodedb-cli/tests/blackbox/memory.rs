//! Rows and indexes outgrow the memory that the server may use for them.
//!
//! Four times the memory in rows is written and then read by key, by a scan and through an index,
//! changed, checked, and read again after the server was killed and has another number of cores.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use nodedb_testing::is_full;
use tokio_postgres::Client;

use crate::server::{Folder, Server, address, serving};

const MEMORY: &str = "32MB";
/// Bytes of rows and keys that a core keeps, whatever the server was told.
const LEAST: u64 = 16 << 20;
const ROW_BYTES: i64 = 32 << 10;
const STATEMENTS: i64 = 32;
const ROWS_EACH: i64 = 64;
const ROWS: i64 = STATEMENTS * ROWS_EACH;
/// What a turn may bring in before the next takes as much away.
const SLACK: u64 = 4 << 20;
/// Rounds of reads until a checkpoint must have ended.
const READS_MAX: u32 = 50;

#[tokio::test]
async fn a_view_catches_up_with_more_than_a_statement_may_write() {
    let folder = Folder::new("memory-view");
    let server = start(folder.path(), 1);
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (id int PRIMARY KEY, payload text)").await;
    run(
        &client,
        "CREATE MATERIALIZED VIEW v WITH (incremental) AS SELECT * FROM t",
    )
    .await;
    run(&client, "ALTER CONSUMER v PAUSE").await;
    for n in 0..6 {
        let rows =
            format!("SELECT {n} * 20 + g, repeat('x', 100000) FROM generate_series(1, 20) g");
        run(&client, &format!("INSERT INTO t {rows}")).await;
    }
    run(&client, "ALTER CONSUMER v RESUME").await;
    run(&client, "SET statement_timeout = '5min'").await;
    run(&client, "WAIT FOR CONSUMER v").await;
    let count = client.query_one("SELECT count(*) FROM v", &[]).await;
    assert_eq!(count.expect("a count").get::<_, i64>(0), 120);
}

#[tokio::test]
async fn rows_outgrow_memory() {
    let folder = Folder::new("memory");
    let server = start(folder.path(), 1);
    let client = server.connect().await;
    for sql in [
        "CREATE TABLE big (id BIGINT PRIMARY KEY, grp INT, payload TEXT NOT NULL)",
        "CREATE INDEX big_grp ON big (grp)",
    ] {
        run(&client, sql).await;
    }
    for n in 0..STATEMENTS {
        let (from, to) = (n * ROWS_EACH, (n + 1) * ROWS_EACH - 1);
        let sql = format!(
            "INSERT INTO big SELECT g, (g % 100)::int, repeat(lpad(g::text, 8, '0'), {}) \
             FROM generate_series({from}, {to}) AS s(g)",
            ROW_BYTES / 8
        );
        run(&client, &sql).await;
    }
    // Nothing can go before a checkpoint, which comes beside the writes, has written it.
    let mut leaves = Leaves::of(&server);
    for _ in 0..READS_MAX {
        reads(&client, ROWS, 0).await;
        leaves = Leaves::of(&server);
        if leaves.read > 0 {
            break;
        }
    }
    assert!(leaves.evicted > 0 && leaves.read > 0, "{leaves:?}");
    assert_eq!(leaves.max, LEAST);
    assert!(leaves.held <= leaves.most(), "{leaves:?}");

    run(
        &client,
        "UPDATE big SET payload = payload || 'changed' WHERE grp = 7",
    )
    .await;
    run(&client, "DELETE FROM big WHERE grp = 8").await;
    let (changed, deleted) = (in_group(7), in_group(8));
    reads(&client, ROWS - deleted, changed).await;
    server.kill();

    let server = start(folder.path(), 2);
    let client = server.connect().await;
    reads(&client, ROWS - deleted, changed).await;
    let again = Leaves::of(&server);
    assert!(again.read > 0, "{again:?}");
    assert!(again.held <= again.most(), "{again:?}");
}

/// The vector index alone is larger than the memory of a core, and pushes the pages of the others out.
#[tokio::test]
async fn indexes_outgrow_memory() {
    // It cannot be made smaller. The test above covers eviction at the quick level.
    if !is_full() {
        return;
    }
    let folder = Folder::new("index-memory");
    let mut server = start(folder.path(), 1);
    let client = server.connect().await;
    for sql in [
        "CREATE TABLE wide (id BIGINT PRIMARY KEY, n INT, body TEXT, spot GEOMETRY, v VECTOR(4000))",
        "CREATE INDEX ON wide (n)",
        "CREATE INDEX ON wide USING fulltext (body)",
        "CREATE INDEX ON wide USING rtree (spot)",
        "CREATE INDEX ON wide USING hnsw (v vector_l2_ops)",
    ] {
        run(&client, sql).await;
    }
    for from in (0..2000).step_by(50) {
        let sql = format!(
            "INSERT INTO wide SELECT g, -g, 'row' || g || ' group' || g % 10, ST_MakePoint(g, 0), \
             ('[' || g || repeat(',1', 3999) || ']')::vector FROM generate_series({from}, {from} + 49) AS s(g)"
        );
        run(&client, &sql).await;
    }
    let probe = format!("'[1003.2{}]'", ",1".repeat(3999));
    for (cores, first) in [(1, 1003), (2, 1004), (4, 1002)] {
        let client = server.connect().await;
        for rest in [
            format!("ORDER BY v <-> {probe} LIMIT 1"),
            "ORDER BY spot <-> ST_MakePoint(1003.2, 0) LIMIT 1".to_owned(),
            format!("WHERE n = -{first}"),
            format!(
                "WHERE text_match(body, '\"row{first} group{}\"')",
                first % 10
            ),
        ] {
            assert_eq!(
                number(&client, &format!("SELECT id FROM wide {rest}")).await,
                first
            );
        }
        let leaves = Leaves::of(&server);
        assert!(
            leaves.read > 0 && leaves.held <= leaves.most(),
            "{leaves:?}"
        );
        run(
            &client,
            &format!(
                "DELETE FROM wide WHERE text_match(body, 'group{}')",
                first % 10
            ),
        )
        .await;
        server.kill();
        server = start(folder.path(), cores);
        let found = server
            .connect()
            .await
            .query("CHECK COLLECTION wide", &[])
            .await;
        assert!(found.expect("a check").is_empty(), "indexes and rows agree");
    }
}

/// 24 clients of each protocol stop in the middle of a request: 560 MB, if the server kept it all.
#[test]
fn half_sent_requests_share_a_limit() {
    const SENT: usize = 12 << 20;
    let folder = Folder::new("half-sent");
    let options = ["--memory", "256MB", "--cores", "1", "--resp-port", "0"];
    let server = Server::launch(&mut serving(folder.path(), &options)).expect("a server");
    let resp = address(&server.ready, "resp=");
    let length = SENT + 1000;
    let http =
        format!("POST /v1/query HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n");
    let word = format!("$400000\r\n{}\r\n", "x".repeat(400_000));
    let requests = [
        (server.http, http + &" ".repeat(SENT)),
        (
            resp,
            "*100\r\n".to_owned() + &word.repeat(SENT / word.len()),
        ),
    ];
    let before = server.peak_bytes();
    for (address, request) in requests {
        let send = |_| {
            let mut socket = TcpStream::connect(address).expect("a connection");
            // The server closes the connections that it has no memory for.
            let _ = socket.write_all(request.as_bytes());
            socket
        };
        let _open: Vec<_> = (0..24).map(send).collect();
        let grown = server.peak_bytes() - before;
        assert!(grown < 160 << 20, "{grown} bytes for {address}");
    }
}

/// Each of these statements would take gigabytes if its memory were not counted.
#[tokio::test]
async fn values_and_syntax_trees_count_while_they_grow() {
    let folder = Folder::new("growing");
    let options = ["--memory", "256MB", "--shards", "4", "--cores", "2"];
    let server = Server::launch(&mut serving(folder.path(), &options)).expect("a server");
    let client = server.connect().await;
    let doublings = [r#"{"op": "copy", "from": "/a", "path": "/a/-"}"#; 24].join(",");
    let rows = vec!["(1)"; 3_000_000].join(",");
    for sql in [
        format!(r#"SELECT jsonb_patch('{{"a": ["xxxxxxxxxxxxxxxx"]}}', '[{doublings}]') IS NULL"#),
        "SELECT cardinality(string_to_array(repeat('a', 20000000), NULL))".to_owned(),
        format!("SELECT count(*) FROM (VALUES {rows}) x"),
    ] {
        let error = client.batch_execute(&sql).await.expect_err("a refusal");
        let code = error.code().map(|code| code.code());
        assert_eq!(code, Some("53200"), "{sql:.60}");
        assert!(server.peak_bytes() < 384 << 20, "{sql:.60}");
    }
}

/// Rows with this `grp`.
fn in_group(grp: i64) -> i64 {
    (0..ROWS).filter(|id| id % 100 == grp).count() as i64
}

fn start(folder: &Path, cores: u32) -> Server {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    command
        .arg("serve")
        .args(["--pg-port", "0", "--http-port", "0", "--native-port", "0"])
        .args(["--shards", "4", "--cores", &cores.to_string()])
        .args(["--memory", MEMORY])
        .arg("--data-dir")
        .arg(folder)
        .stdin(Stdio::null());
    Server::launch(&mut command).expect("a server with little memory")
}

async fn run(client: &Client, sql: &str) {
    client.simple_query(sql).await.expect(sql);
}

async fn number(client: &Client, sql: &str) -> i64 {
    client.query_one(sql, &[]).await.expect(sql).get(0)
}

/// All rows by a scan, some by key, some through the index, and the check. `changed` of them are
/// seven characters longer.
async fn reads(client: &Client, rows: i64, changed: i64) {
    let sql = "SELECT sum(length(payload))::bigint FROM big";
    assert_eq!(
        number(client, sql).await,
        rows * ROW_BYTES + changed * "changed".len() as i64
    );
    let by_key = client
        .prepare("SELECT payload FROM big WHERE id = $1")
        .await
        .expect("a statement");
    for id in (0..ROWS)
        .step_by(37)
        .filter(|id| ![7, 8].contains(&(id % 100)))
    {
        let row = client.query_one(&by_key, &[&id]).await.expect("the row");
        let payload: &str = row.get(0);
        assert_eq!(payload, format!("{id:08}").repeat(ROW_BYTES as usize / 8));
    }
    let sql = "SELECT count(*) FROM big WHERE grp = 5 AND length(payload) > 8";
    assert_eq!(number(client, sql).await, in_group(5));
    let found = client.query("CHECK COLLECTION big", &[]).await;
    assert!(found.expect("a check").is_empty(), "indexes and rows agree");
}

/// What the server says of rows and keys in memory, all cores together.
#[derive(Debug)]
struct Leaves {
    held: u64,
    unwritten: u64,
    max: u64,
    read: u64,
    evicted: u64,
}

impl Leaves {
    fn most(&self) -> u64 {
        self.max + self.unwritten + SLACK
    }

    fn of(server: &Server) -> Leaves {
        let metrics = metrics(server.http);
        let sum = |name: &str| {
            let lines = metrics.lines().filter(|l| {
                l.strip_prefix(name)
                    .is_some_and(|rest| rest.starts_with(['{', ' ']))
            });
            let values: Vec<f64> = lines
                .map(|l| l.rsplit(' ').next().expect("a value"))
                .map(|v| v.parse().expect("a number"))
                .collect();
            assert!(!values.is_empty(), "{name} is told");
            values.iter().sum::<f64>() as u64
        };
        Leaves {
            held: sum("ndb_buffer_pool_bytes"),
            unwritten: sum("ndb_buffer_pool_dirty_bytes"),
            max: sum("ndb_buffer_pool_max_bytes"),
            read: sum("ndb_buffer_pool_reads_total"),
            evicted: sum("ndb_buffer_pool_evictions_total"),
        }
    }
}

fn metrics(http: SocketAddr) -> String {
    let mut stream = TcpStream::connect(http).expect("the server listens");
    let request = format!("GET /metrics HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("a request");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    answer
}
