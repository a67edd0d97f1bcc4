//! Points as clients of InfluxDB send them over HTTP.

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nodedb_testing::by_level;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::http::{Reply, request};
use crate::server::{Folder, HANG_MAX, Server, Start, address, serving};

async fn write(server: &Server, address: &str, points: &str) -> Reply {
    request(server, &format!("POST {address}"), "", points.as_bytes()).await
}

async fn rows(server: &Server, sql: &str) -> serde_json::Value {
    let header = "Content-Type: application/sql\r\n";
    let reply = request(server, "POST /v1/query", header, sql.as_bytes()).await;
    assert_eq!(reply.status, 200, "{sql}: {reply:?}");
    reply.json()["rows"].clone()
}

#[tokio::test]
async fn points_become_rows_and_bad_lines_are_named() {
    let folder = Folder::new("line_protocol");
    let server = Server::start(
        folder.path(),
        Start {
            cores: 2,
            io: "auto",
        },
    );
    let points = "cpu,host=a,zone=eu\\ west usage=1.5,cores=4i,on=t 1700000000000000000\n\
                  cpu,host=b usage=2,note=\"say \\\"hi\\\"\" 1700000001000000000\n\
                  disk free=7u 1700000002\n";
    let reply = write(&server, "/write?db=nodedb", points).await;
    // The last time is that of nanoseconds, too.
    assert_eq!((reply.status, &*reply.body), (204, ""), "{reply:?}");
    let found = rows(
        &server,
        "SELECT host, zone, usage, cores, \"on\", note, time FROM cpu ORDER BY time",
    )
    .await;
    let expected = serde_json::json!([
        ["a", "eu west", 1.5, 4, true, null, "2023-11-14 22:13:20+00"],
        [
            "b",
            null,
            2,
            null,
            null,
            "say \"hi\"",
            "2023-11-14 22:13:21+00"
        ],
    ]);
    assert_eq!(found, expected);
    let found = rows(&server, "SELECT free, time FROM disk").await;
    assert_eq!(
        found,
        serde_json::json!([["7", "1970-01-01 00:00:01.7+00"]])
    );

    // New columns, times in other units, and lines that do not fit.
    let points = "cpu,host=c usage=3,temperature=40.5 1700000002\n\
                  cpu,host=d usage=\n\
                  cpu,host=e usage=\"high\" 1700000003\n\
                  cpu,host=f usage=4i 1700000003\n\
                  cpu,host=g usage=5 1700000004\n";
    let reply = write(
        &server,
        "/api/v2/write?org=o&bucket=public&precision=s",
        points,
    )
    .await;
    assert_eq!(reply.status, 400, "{reply:?}");
    assert_eq!(reply.json()["code"], "invalid");
    let message = reply.json()["message"]
        .as_str()
        .unwrap_or_default()
        .to_owned();
    for part in [
        "line 2: ",
        "line 3: field type conflict",
        "line 4: field type conflict",
        "dropped=3",
    ] {
        assert!(message.contains(part), "{message}");
    }
    let found = rows(
        &server,
        "SELECT host, temperature FROM cpu WHERE time >= '2023-11-14 22:13:22' ORDER BY 1",
    )
    .await;
    assert_eq!(found, serde_json::json!([["c", 40.5], ["g", null]]));

    // No text has a NUL, also in a line that has the form of the lines before it.
    let reply = write(
        &server,
        "/write",
        "m v=\"\0\" 1\nm v=\"a\" 2\nm v=\"b\" 3\nm v=\"\0\" 4\n",
    )
    .await;
    assert!(reply.body.contains("dropped=2"), "{reply:?}");

    let reply = write(&server, "/write?db=other", "cpu usage=1").await;
    assert_eq!(reply.status, 404, "{reply:?}");
    let message = reply.json()["error"]
        .as_str()
        .unwrap_or_default()
        .to_owned();
    assert!(
        message.starts_with("database not found: \"other\""),
        "{message}"
    );
    rows(&server, "CREATE SCHEMA other").await;
    let reply = write(&server, "/write?db=other", "cpu usage=1").await;
    assert_eq!(reply.status, 204, "{reply:?}");
    assert_eq!(
        rows(&server, "SELECT count(*) FROM other.cpu").await,
        serde_json::json!([[1]])
    );

    // Other tables are not written to.
    rows(
        &server,
        "CREATE TABLE plain (time timestamptz, v double precision)",
    )
    .await;
    let reply = write(&server, "/write", "plain v=1").await;
    assert_eq!(reply.status, 400, "{reply:?}");
    assert!(reply.body.contains("is not a time series"), "{reply:?}");
}

/// Each case has a body, the status of its reply, and the rows that it leaves. The rules are InfluxDB's.
#[tokio::test]
async fn odd_points_keep_their_values_or_are_refused() {
    let folder = Folder::new("odd_points");
    let server = start(&folder, "data", 1);
    #[rustfmt::skip]
    let cases = [
        (r#"@,the\ room=a\,b\=c,dir=C:\tmp note="x=1, \\",a\ b=1 1"#, 204, r#""the room", dir, note, "a b""#, r"a,b=c|C:\tmp|x=1, \|1"),
        ("@ note=\"one\ntwo\" 1\n# a remark\n\n@ note=\"\" 2\n", 204, "note", "one\ntwo;"),
        ("@ f=1e3,g=-.5,i=-9223372036854775808i,u=18446744073709551615u,b=T 1", 204, "f, g, i, u, b", "1000|-0.5|-9223372036854775808|18446744073709551615|t"),
        ("@ f=NaN 1\n@ f=1e999 2\n@ i=9223372036854775808i 3\n@ f=4 4", 400, "f", "4"),
        ("@ v=1 1\n@ v=\"x\" 2\n@ v=true 3\n@ v=9007199254740993i 4\n@ v=5 5", 400, "v", "1;5"),
        ("@ Temp=1,temp=2 1", 204, r#""Temp", temp"#, "1|2"),
        ("@,h=a,h=b v=1 1\n@,h=c v=2 2", 400, "h, v", "c|2"),
        ("@ v=1,v=2 1", 204, "v", "2"),
        ("@ v=1 -1", 204, "time", "1969-12-31 23:59:59.999999+00"),
    ];
    for (number, (body, status, columns, expected)) in cases.into_iter().enumerate() {
        let table = format!("odd{number}");
        let reply = write(&server, "/write?precision=us", &body.replace('@', &table)).await;
        assert_eq!(reply.status, status, "{body}: {reply:?}");
        let sql =
            format!("SELECT string_agg(concat_ws('|', {columns}), ';' ORDER BY time) FROM {table}");
        assert_eq!(rows(&server, &sql).await[0][0], expected, "{body}");
    }
}

#[tokio::test]
async fn many_points_of_many_writers_are_all_there() {
    let folder = Folder::new("line_protocol_many");
    let server = Server::start(
        folder.path(),
        Start {
            cores: 2,
            io: "auto",
        },
    );
    let server = &server;
    let batches = by_level(1, 5);
    let writer = |number: usize| async move {
        for batch in 0..batches {
            let line = |row: usize| {
                format!(
                    "m{},w=w{number} f{number}={row},v=1i {}\n",
                    row % 3,
                    batch * 3000 + row
                )
            };
            let points: String = (0..3000).map(line).collect();
            let reply = write(server, "/write?precision=ms", &points).await;
            assert_eq!(reply.status, 204, "{reply:?}");
        }
    };
    tokio::join!(writer(0), writer(1), writer(2), writer(3));
    let sql = "SELECT count(*), sum(v)::bigint, count(DISTINCT w) FROM (SELECT w, v FROM m0 UNION ALL \
               SELECT w, v FROM m1 UNION ALL SELECT w, v FROM m2) AS m";
    assert_eq!(
        rows(server, sql).await,
        serde_json::json!([[12_000 * batches, 12_000 * batches, 4]])
    );
}

/// Lines with the names of those before them take a shorter way. It must keep all rules of the table.
#[tokio::test]
async fn lines_that_are_alike_keep_the_rules_of_their_table() {
    let folder = Folder::new("line_protocol_alike");
    let start = Start {
        cores: 2,
        io: "auto",
    };
    let server = Server::start(folder.path(), start);
    const LINES: i64 = 12_000;
    for (table, host, more, has_rule) in [
        ("plain", "TEXT", "", false),
        ("defaults", "TEXT", ", more INT DEFAULT 7", false),
        ("unique_n", "TEXT", ", UNIQUE (n)", false),
        ("checked", "TEXT", ", CHECK (length(host) < 9)", true),
        ("short", "VARCHAR(8)", "", true),
    ] {
        let create = format!(
            "CREATE TABLE {table} (time TIMESTAMPTZ, host {host}, gone INT, n BIGINT NOT NULL, x FLOAT8, \
             s TEXT, b BOOL{more}) WITH (engine = 'timeseries', time_column = 'time')"
        );
        rows(&server, &create).await;
        rows(&server, &format!("ALTER TABLE {table} DROP COLUMN gone")).await;
        let line = |n: i64| match n {
            1000 => format!("{table},host=h n=1.5,x=1,s=\"a\",b=t {n}\n"),
            2000 => format!("{table},host=h n=1i,x=1,s=\"a\",b=t 9223372036854775807\n"),
            3000..3004 => format!("{table},host=h x=1 {n}\n"),
            4000 => "# a comment\n".to_owned(),
            9000 => format!("{table},host=far_too_long n=0i,x=0,s=\"a\\\"\",b=f {n}\n"),
            9001 => format!("{table},host=far_too_long n=-1i,x=0,s=\"a\",b=f {n}\r\n"),
            _ => format!(
                "{table},host=h{} n={n}i,x={n}.5,s=\"s {n}\",b=t {n}\n",
                n % 9
            ),
        };
        let points: String = (1..=LINES).map(line).collect();
        let reply = write(&server, "/write?precision=s", &points).await;
        let said = reply.json()["error"].to_string();
        let named = said.split("line ").filter_map(|part| {
            let (number, _) = part.split_once(':')?;
            number.parse::<i64>().ok()
        });
        let mut refused = vec![1000, 2000, 3000, 3001, 3002, 3003];
        refused.extend([9000, 9001].into_iter().filter(|_| has_rule));
        assert_eq!(named.collect::<Vec<_>>(), refused, "{table}: {said}");
        let has_default = if table == "defaults" { "more = 7" } else { "b" };
        let sql = format!(
            "SELECT count(*), count(*) FILTER (WHERE host = 'h' || n % 9 AND x = n + 0.5 AND s = 's ' || n \
             AND b AND time = to_timestamp(n) AND {has_default}) FROM {table}"
        );
        let expected = [LINES - 1 - refused.len() as i64, LINES - 9];
        assert_eq!(rows(&server, &sql).await, serde_json::json!([expected]));
    }
}

#[tokio::test]
async fn points_come_over_tcp() {
    let folder = Folder::new("points_tcp");
    let free = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = free.local_addr().expect("its address");
    drop(free);
    let port = address.port().to_string();
    let mut command = serving(folder.path(), &["--points-port", &port]);
    let server = Server::launch(&mut command).expect("a server");
    let mut socket = TcpStream::connect(address).await.expect("a connection");
    for part in [
        "cpu,host=a note=\"one\n",
        "two\",v=1 1000\nbad\n",
        "cpu,host=b v=2 20",
        "00\n",
    ] {
        socket.write_all(part.as_bytes()).await.expect("sent");
        socket.flush().await.expect("sent");
    }
    let begun = Instant::now();
    let count = "SELECT count(*) FROM pg_class WHERE relname = 'cpu'";
    while rows(&server, count).await[0][0] == 0 {
        assert!(begun.elapsed() < HANG_MAX);
        // reason: nobody is told when points over TCP are written.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    socket
        .write_all(b"cpu,host=c v=3 3000")
        .await
        .expect("sent");
    socket.shutdown().await.expect("closed");
    let all = "SELECT host, v, note FROM cpu ORDER BY time";
    let expected = serde_json::json!([["a", 1, "one\ntwo"], ["b", 2, null], ["c", 3, null]]);
    while rows(&server, all).await != expected {
        assert!(begun.elapsed() < HANG_MAX);
        // reason: as above.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    // With a password, the first line says who writes.
    rows(&server, "CREATE ROLE meter LOGIN PASSWORD 'secret'").await;
    rows(&server, "GRANT ALL ON SCHEMA public TO meter").await;
    rows(&server, "ALTER ROLE nodedb PASSWORD 'other'").await;
    for (first, is_let_in) in [
        ("", false),
        ("Authorization: Token meter:wrong\n", false),
        ("Authorization: Token meter:secret\n", true),
    ] {
        let mut socket = TcpStream::connect(address).await.expect("a connection");
        let points = format!("{first}mine v={is_let_in}\n");
        socket.write_all(points.as_bytes()).await.expect("sent");
        // The server closes it when it has written all, or refuses the client.
        socket.shutdown().await.expect("closed");
        let mut nothing = Vec::new();
        let _ = socket.read_to_end(&mut nothing).await;
        assert!(nothing.is_empty());
    }
    let header = format!(
        "Content-Type: application/sql\r\nAuthorization: Basic {}\r\n",
        STANDARD.encode("meter:secret")
    );
    let reply = request(&server, "POST /v1/query", &header, b"SELECT v FROM mine").await;
    assert_eq!(
        reply.json()["rows"],
        serde_json::json!([[true]]),
        "{reply:?}"
    );
}

#[tokio::test]
async fn a_web_page_writes_nothing_through_the_other_ports() {
    let folder = Folder::new("points_browser");
    let mut command = serving(folder.path(), &["--points-port", "0", "--resp-port", "0"]);
    let server = Server::launch(&mut command).expect("a server");
    let send = async |port: &str, text: &str| {
        let socket = TcpStream::connect(address(&server.ready, port)).await;
        let mut socket = socket.expect("a connection");
        // The server may close the connection at any time. Otherwise it does so when it has written all.
        let _ = socket.write_all(text.as_bytes()).await;
        let _ = socket.shutdown().await;
        let mut reply = Vec::new();
        let _ = socket.read_to_end(&mut reply).await;
        String::from_utf8_lossy(&reply).into_owned()
    };
    let long = "a".repeat(100_000);
    for (method, path) in [
        ("POST", ""),
        ("POST", &*long),
        ("GET", ""),
        ("HEAD", ""),
        ("OPTIONS", ""),
    ] {
        let head = format!("{method} /{path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
        send("points=", &format!("{head}web v=1\n")).await;
        let reply = send("resp=", &format!("{head}PING\r\n")).await;
        assert!(!reply.contains("PONG"), "{method}: {reply}");
    }
    // A measurement may have the name of a method.
    send("points=", "POST v=1\n").await;
    let tables = "SELECT lower(relname) FROM pg_class WHERE lower(relname) IN ('web', 'post')";
    assert_eq!(rows(&server, tables).await, serde_json::json!([["post"]]));
}

#[tokio::test]
async fn points_go_to_partitions_that_a_job_creates_and_drops() {
    let folder = Folder::new("partitions");
    let server = Server::start(
        folder.path(),
        Start {
            cores: 2,
            io: "auto",
        },
    );
    let create = "CREATE TABLE cpu (at timestamptz NOT NULL) PARTITION BY RANGE (at) \
                  WITH (period = '1 day')";
    rows(&server, create).await;
    let past = "CREATE PARTITIONS OF cpu FROM ('2023-11-14') TO ('2023-11-15')";
    rows(&server, past).await;
    let points = "cpu,host=a usage=1 1700000000\ncpu,host=b usage=2 100\ncpu,host=c usage=3\n";
    let reply = write(&server, "/write?precision=s", points).await;
    assert_eq!(reply.status, 400, "{reply:?}");
    assert!(reply.body.contains("line 2: no partition"), "{reply:?}");
    let hosts = "SELECT host FROM cpu ORDER BY at";
    assert_eq!(
        rows(&server, hosts).await,
        serde_json::json!([["a"], ["c"]])
    );

    let next = "SELECT 'cpu_' || to_char(now() + interval '2 days', 'YYYYMMDD')";
    let next = rows(&server, next).await[0][0].as_str().map(str::to_owned);
    let next = next.expect("a name");
    rows(&server, &format!("DROP TABLE IF EXISTS {next}")).await;
    rows(&server, "ALTER TABLE cpu SET (retention = '1 year')").await;
    let is_done = format!("SELECT to_regclass('{next}') IS NOT NULL AND count(*) = 1 FROM cpu");
    let begun = Instant::now();
    while rows(&server, &is_done).await[0][0] != true {
        assert!(begun.elapsed() < HANG_MAX, "the job does nothing");
        // reason: nothing tells when the job has run.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(rows(&server, hosts).await, serde_json::json!([["c"]]));
}

#[tokio::test]
async fn rows_go_when_they_are_too_old() {
    let folder = Folder::new("retention");
    let server = Server::start(
        folder.path(),
        Start {
            cores: 2,
            io: "auto",
        },
    );
    let create = "CREATE TABLE log (at timestamptz NOT NULL, n int) \
                  WITH (engine = 'timeseries', time_column = 'at', retention = '1000 seconds')";
    rows(&server, create).await;
    let oldest = by_level(3_000, 60_000);
    let insert = format!(
        "INSERT INTO log SELECT now() - i * interval '1 second', i FROM generate_series(0, {oldest}) i"
    );
    let before_insert = Instant::now();
    rows(&server, &insert).await;
    let begun = Instant::now();
    loop {
        let left = rows(&server, "SELECT count(*), max(n) < 1100 FROM log").await;
        if left[0][1] == true {
            let count = left[0][0].as_i64().unwrap_or_default();
            // Each second makes one more row too old.
            let least = 990 - before_insert.elapsed().as_secs() as i64;
            assert!((least..=1100).contains(&count), "{left}");
            break;
        }
        assert!(begun.elapsed() < HANG_MAX, "{left}");
        // reason: nothing tells when rows have gone.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn rows_stay_until_their_whole_period_is_too_old() {
    let folder = Folder::new("period");
    let server = Server::start(
        folder.path(),
        Start {
            cores: 2,
            io: "auto",
        },
    );
    // The present period began with the year 2000.
    let create = "CREATE TABLE log (at timestamptz, n int) \
                  WITH (engine = 'timeseries', time_column = 'at', period = '500 years', retention = '1 second')";
    rows(&server, create).await;
    let oldest = by_level(-2_000, -21_000);
    let insert = format!(
        "INSERT INTO log SELECT timestamptz '2000-01-01 00:00Z' + i * interval '1 second', i \
         FROM generate_series({oldest}, 99) i UNION ALL SELECT '0001-01-01', -1 UNION ALL SELECT NULL, 0"
    );
    rows(&server, &insert).await;
    let begun = Instant::now();
    while rows(&server, "SELECT min(n) < 0 FROM log").await[0][0] == true {
        assert!(begun.elapsed() < HANG_MAX);
        // reason: nothing tells when rows have gone.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert_eq!(rows(&server, "SELECT count(*) FROM log").await[0][0], 101);
}

fn start(folder: &Folder, name: &str, cores: u32) -> Server {
    Server::start(&folder.path().join(name), Start { cores, io: "auto" })
}

async fn accept(server: &Server, points: &str) {
    let reply = write(server, "/write", points).await;
    assert_eq!(reply.status, 204, "{reply:?}");
}

#[tokio::test]
async fn points_that_are_sent_again_are_merged() {
    let folder = Folder::new("merged_points");
    let server = start(&folder, "first", 2);
    let all = "SELECT host, rack, v, w FROM m ORDER BY time, v";
    let first = "m,host=a v=1 1001\nm,host=a v=2 1002\nm v=3 1001\nm,host=a w=4 1001\n";
    accept(&server, first).await;
    accept(&server, first).await;
    // A tag that comes later, tags in another order, and a time in another unit.
    accept(&server, "m,host=a,rack=r v=0,w=5 2000\nm,host=a v=6 2000").await;
    let reply = write(&server, "/write?precision=us", "m,rack=r,host=a v=7 2").await;
    assert_eq!(reply.status, 204, "{reply:?}");
    let expected = serde_json::json!([
        ["a", null, 1, 4],
        ["a", null, 2, null],
        [null, null, 3, null],
        ["a", null, 6, null],
        ["a", "r", 7, 5]
    ]);
    assert_eq!(rows(&server, all).await, expected);

    // Rows are found again after a crash, a rewrite of the table, and a dump that was loaded.
    server.kill();
    let server = start(&folder, "first", 1);
    accept(&server, first).await;
    rows(
        &server,
        "ALTER TABLE m ADD COLUMN r float8 DEFAULT random()",
    )
    .await;
    accept(&server, first).await;
    assert_eq!(rows(&server, all).await, expected);
    let (other, dump) = (start(&folder, "other", 2), folder.path().join("dump.sql"));
    for (server, command) in [(&server, "dump"), (&other, "load")] {
        let done = crate::dump::ndb(server, command, &dump);
        assert!(done.status.success(), "{done:?}");
    }
    accept(&other, first).await;
    assert_eq!(rows(&other, all).await, expected);

    // Points without a time are never the same, and other tables append.
    accept(&other, "untimed v=1\nuntimed v=1\nuntimed v=1").await;
    rows(&other, "ALTER TABLE m SET (merge_points = false)").await;
    let by_hand =
        "CREATE TABLE own (time timestamptz) WITH (engine = 'timeseries', time_column = 'time')";
    rows(&other, by_hand).await;
    accept(&other, "m v=3 1001\nown v=1 1\nown v=1 1").await;
    let counts = "SELECT (SELECT count(*) FROM untimed), (SELECT count(*) FROM m), (SELECT count(*) FROM own)";
    assert_eq!(rows(&other, counts).await, serde_json::json!([[3, 6, 2]]));
}

#[tokio::test]
async fn concurrent_retries_write_each_point_once() {
    let folder = Folder::new("retried_points");
    let server = start(&folder, "data", 2);
    accept(&server, "m,host=h a=1i,b=1i,c=1i 0").await;
    // Few points are written at once, many as a load.
    for (from, count) in [(1, 300), (1000, 8000)] {
        let points = |field: &str| -> String {
            let line = |n: i64| format!("m,host=h{} {field}=1i {}\n", n % 7, n * 500);
            (from..from + count).map(line).collect()
        };
        let [a, b, c] = ["a", "b", "c"].map(points);
        let send = |points| accept(&server, points);
        tokio::join!(send(&a), send(&b), send(&a), send(&c));
    }
    let sql = "SELECT count(*), count(a + b + c) FROM m";
    assert_eq!(rows(&server, sql).await, serde_json::json!([[8301, 8301]]));
}

#[tokio::test]
async fn only_a_point_that_changes_its_row_needs_to_update_it() {
    let folder = Folder::new("corrected_points");
    let server = start(&folder, "data", 2);
    accept(&server, "m v=1 1").await;
    let client = server.connect().await;
    let run = async |sql: &str| client.batch_execute(sql).await.expect(sql);
    run("CREATE ROLE meter LOGIN PASSWORD 'secret'; GRANT INSERT ON m TO meter").await;
    run("ALTER TABLE m ADD COLUMN w float8; ALTER TABLE m ADD CHECK (v <> w)").await;
    run("ALTER TABLE m ADD COLUMN sum float8 GENERATED ALWAYS AS (v + w) STORED").await;
    run("ALTER ROLE nodedb PASSWORD 'other'").await;
    let send = async |points: &str| {
        let header = "Authorization: Token meter:secret\r\n";
        let reply = request(&server, "POST /write", header, points.as_bytes()).await;
        reply.status
    };
    assert_eq!(send("m v=1 1\nm v=2 2000\nm w=3 2000").await, 204);
    assert_eq!(send("m w=5 1").await, 403);
    run("GRANT SELECT, UPDATE ON m TO meter").await;
    assert_eq!(send("m w=1 1").await, 400);
    assert_eq!(send("m w=5 1").await, 204);
    let sums = crate::load::rows(&client, "SELECT sum FROM m ORDER BY time").await;
    assert_eq!(sums, [[Some("6".to_owned())], [Some("5".to_owned())]]);
    // An equal point is not acknowledged when the stored one is hidden from its sender.
    run("ALTER TABLE m ADD COLUMN tenant text DEFAULT current_user; ALTER TABLE m ENABLE ROW LEVEL SECURITY").await;
    run("CREATE POLICY own ON m USING (tenant = current_user)").await;
    assert_eq!(send("m v=1 1").await, 403);
    assert_eq!(send("m v=7 7000").await, 204);
    assert_eq!(send("m v=7 7000").await, 204);
}

/// The row gets too old while the transaction that ends the retention is open, so its deletion waits for the table.
#[tokio::test]
async fn a_deletion_that_has_waited_heeds_the_new_definition() {
    let folder = Folder::new("retention_ended");
    let server = start(&folder, "data", 2);
    let (client, other) = (server.connect().await, server.connect().await);
    let run = async |sql: &str| client.batch_execute(sql).await.expect(sql);
    let until = async |sql: &str| {
        let mut ticks = tokio::time::interval(Duration::from_millis(50));
        let begun = Instant::now();
        while crate::load::rows(&other, sql).await.is_empty() {
            assert!(begun.elapsed() < HANG_MAX, "{sql}");
            ticks.tick().await;
        }
    };
    let options = "WITH (engine = 'timeseries', time_column = 'at', retention = '1 second')";
    run(&format!(
        "CREATE TABLE t (at timestamptz) {options}; CREATE TABLE witness (at timestamptz) {options}"
    ))
    .await;
    run("CREATE TABLE begun AS SELECT now() AS at; INSERT INTO t VALUES (now())").await;
    run("BEGIN; ALTER TABLE t RESET (retention)").await;
    let before = crate::load::rows(&client, "SELECT count(*) FROM t").await;
    until("SELECT 1 FROM begun WHERE now() > at + interval '3 seconds'").await;
    run("COMMIT; INSERT INTO witness VALUES ('2001-01-01+00')").await;
    until("SELECT 1 FROM witness HAVING count(*) = 0").await;
    assert_eq!(
        crate::load::rows(&client, "SELECT count(*) FROM t").await,
        before
    );
}

#[tokio::test]
async fn rows_that_cannot_be_deleted_keep_no_others() {
    let folder = Folder::new("kept_rows");
    let log = folder.path().join("log");
    let mut command = serving(&folder.path().join("data"), &["--cores", "2"]);
    let server = Server::launch(command.arg("--log-file").arg(&log)).expect("a server");
    let client = server.connect().await;
    // Row 1 is referred to, the deletion of 2 cascades to a row that is, and 4 has a young child.
    for sql in [
        "CREATE TABLE t (id int PRIMARY KEY, at date, parent int REFERENCES t) \
         WITH (engine = 'timeseries', time_column = 'at')",
        "INSERT INTO t SELECT n, date '2000-01-01' + n / 20, NULL FROM generate_series(1, 40) n",
        "INSERT INTO t VALUES (41, '2000-01-01', 5), (99, '2999-01-01', 4)",
        "CREATE TABLE note (about int REFERENCES t)",
        "CREATE TABLE part (id int PRIMARY KEY REFERENCES t ON DELETE CASCADE)",
        "CREATE TABLE screw (part int REFERENCES part)",
        "INSERT INTO note VALUES (1); INSERT INTO part VALUES (2), (6); INSERT INTO screw VALUES (2)",
    ] {
        client.batch_execute(sql).await.expect(sql);
    }
    let locker = server.connect().await;
    // The rows must be locked before they expire. If the machine is too slow for that, they get a longer life.
    for seconds in (1..).map(|doublings| 1 << doublings) {
        let begun = Instant::now();
        for sql in [
            "CREATE TABLE cache (k int PRIMARY KEY, expires_at timestamptz) WITH (engine = 'kv')",
            &format!(
                "CREATE TABLE slow (at timestamptz) WITH (engine = 'timeseries', time_column = 'at', retention = '{seconds} seconds')"
            ),
            &format!(
                "INSERT INTO cache SELECT n, now() + interval '{seconds} seconds' FROM generate_series(1, 900) n"
            ),
            "INSERT INTO slow SELECT now() + n * interval '1 microsecond' FROM generate_series(1, 8) n",
        ] {
            client.batch_execute(sql).await.expect(sql);
        }
        let lock = "BEGIN; SELECT FROM cache WHERE k <= 300 FOR UPDATE; SELECT FROM slow ORDER BY at LIMIT 1 FOR UPDATE";
        locker.batch_execute(lock).await.expect(lock);
        if begun.elapsed() < Duration::from_secs(seconds) {
            break;
        }
        for sql in ["ROLLBACK", "DROP TABLE cache", "DROP TABLE slow"] {
            locker.batch_execute(sql).await.expect(sql);
        }
    }
    let keep = "ALTER TABLE t SET (retention = '1 second')";
    client.batch_execute(keep).await.expect(keep);
    let begun = Instant::now();
    loop {
        let left = rows(
            &server,
            "SELECT string_agg(id::text, ' ' ORDER BY id) FROM t",
        )
        .await;
        let said = std::fs::read_to_string(&log).expect("the log");
        let is_logged = said.contains("some old rows cannot be deleted")
            && said.contains("some expired rows are locked");
        let locked = rows(&server, "SELECT count(*) FROM slow").await;
        if left[0][0] == "1 2 4 99" && locked[0][0] == 1 && is_logged {
            break;
        }
        assert!(begun.elapsed() < HANG_MAX, "{left} {said}");
        // reason: nothing tells when rows have gone.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
