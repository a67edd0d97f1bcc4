//! No statement holds a worker or a core against the other clients.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::{Arc, RwLock, mpsc};
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt};
use nodedb_server::{Config, Node};
use tokio_postgres::{NoTls, SimpleQueryMessage};

use crate::http::ask;
use crate::node::{Folder, block_on, code, connect, open, open_with};

/// Blocks the threads of the control workers for as long as `gate` is locked for writing.
fn hold_workers(node: &Node, gate: &Arc<RwLock<()>>) {
    let (held, is_held) = mpsc::channel();
    let pool = node.workers().expect("a single node");
    for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
        let (gate, held) = (gate.clone(), held.clone());
        let submitted = pool.submit(Box::new(move |_| {
            // Only the first report is awaited.
            let _ = held.send(());
            drop(gate.read());
            Box::pin(async {})
        }));
        submitted.expect("there is room");
    }
    is_held.recv().expect("a worker takes a job");
}

#[test]
fn a_superuser_cancels_while_all_workers_are_held() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    let gate = Arc::new(RwLock::new(()));
    let (runtime, sql) = (
        tokio::runtime::Runtime::new().expect("a runtime"),
        ("Content-Type", "application/sql"),
    );
    let victim = runtime.block_on(connect(&node));
    let created = runtime.block_on(victim.batch_execute("CREATE USER eve"));
    created.expect("a role");
    let locked = gate.write();
    hold_workers(&node, &gate);

    assert_eq!(ask(&node, "GET", "/healthz", &[], "").0, 200);
    assert_eq!(ask(&node, "GET", "/metrics", &[], "").0, 200);
    assert_eq!(ask(&node, "POST", "/v1/query", &[sql], "SELECT 1").0, 200);
    let url = format!("postgres://eve@{}/nodedb", node.addresses().pg);
    let eve = runtime.spawn(async move {
        let (client, connection) = tokio_postgres::connect(&url, NoTls).await?;
        tokio::spawn(connection);
        client.query_one("SELECT current_user::text", &[]).await
    });
    runtime.block_on(async {
        let cancelled = victim.cancel_token().cancel_query(NoTls).await;
        cancelled.expect("the request is accepted");
        let terminate = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
                         WHERE pid <> pg_backend_pid() AND usename = 'nodedb'";
        let ended = connect(&node).await.query_one(terminate, &[]).await;
        assert!(ended.expect("an answer").get::<_, i64>(0) >= 1);
    });

    // A session of another role waits for a control worker, and loses nothing.
    drop(locked);
    let user = runtime.block_on(eve).expect("no panic").expect("a session");
    assert_eq!(user.get::<_, &str>(0), "eve");
    node.stop().expect("stops");
}

#[test]
fn a_superuser_uses_every_protocol_while_all_workers_are_held() {
    let folder = Folder::new();
    let settings = Config {
        resp_port: Some(0),
        points_port: Some(0),
        ..Config::default()
    };
    let node = open_with(&folder, 1, settings);
    let (sql, root) = (
        ("Content-Type", "application/sql"),
        ("Authorization", "Token nodedb:pw"),
    );
    let password = "ALTER ROLE nodedb PASSWORD 'pw'";
    assert_eq!(ask(&node, "POST", "/v1/query", &[sql], password).0, 200);
    let gate = Arc::new(RwLock::new(()));
    let locked = gate.write();
    hold_workers(&node, &gate);

    assert_eq!(ask(&node, "POST", "/write", &[root], "m v=1 1").0, 204);
    // Returns the first line of the answer, which is empty if the server has closed the connection.
    let answer = |address: Option<std::net::SocketAddr>, request: &str| {
        let mut socket = TcpStream::connect(address.expect("a port")).expect("connects");
        socket.write_all(request.as_bytes()).expect("sends");
        socket.shutdown(std::net::Shutdown::Write).expect("ends");
        let mut line = String::new();
        BufReader::new(socket).read_line(&mut line).expect("reads");
        line
    };
    let addresses = node.addresses();
    assert_eq!(answer(addresses.resp, "AUTH pw\r\n"), "+OK\r\n");
    assert_eq!(
        answer(addresses.resp, "HELLO 3 AUTH nodedb pw\r\n"),
        "%7\r\n"
    );
    let points = "Authorization: Token nodedb:pw\nm v=2 2\n";
    assert_eq!(answer(addresses.points, points), "");
    let (_, count) = ask(
        &node,
        "POST",
        "/v1/query",
        &[sql, root],
        "SELECT count(*) FROM m",
    );
    assert!(count.contains("[[2]]"), "{count}");
    drop(locked);
    node.stop().expect("stops");
}

#[test]
fn busy_http_connections_leave_the_listener_to_its_other_tasks() {
    const BUSY: usize = 100;
    let folder = Folder::new();
    let node = open(&folder, 1);
    let address = node.addresses().http;
    let sockets = Vec::from_iter((0..BUSY).map(|_| TcpStream::connect(address).expect("connects")));
    // Connections are accepted in their order.
    assert_eq!(ask(&node, "GET", "/healthz", &[], "").0, 200);

    // The job holds the listener until all requests are sent. It then needs two rounds, as accepting a client does.
    let (held, is_held) = mpsc::channel();
    let (sent, are_sent) = mpsc::channel::<Vec<TcpStream>>();
    let (counted, count) = mpsc::channel();
    let pool = node.workers().expect("a single node");
    let submitted = pool.submit_to_listener(Box::new(move |_| {
        Box::pin(async move {
            held.send(()).expect("the test waits");
            let sockets = are_sent.recv().expect("the sockets");
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
            let answered = sockets.iter().filter(|own| own.peek(&mut [0]).is_ok());
            let answered = answered.count();
            counted.send((answered, sockets)).expect("the test waits");
        })
    }));
    submitted.expect("there is room");
    is_held.recv().expect("the listener takes the job");
    let (token, cookies) = ("0".repeat(64), "ndb_session_=;".repeat(180));
    let request = format!(
        "GET /v1/streams HTTP/1.1\r\nHost: {address}\r\nX-CSRF-Token: {token}\r\nCookie: {cookies}\r\n\r\n"
    );
    let requests = request.repeat(16);
    for mut socket in &sockets {
        socket.write_all(requests.as_bytes()).expect("sends");
        socket.set_nonblocking(true).expect("a socket");
    }
    sent.send(sockets).expect("the job waits");
    let (answered, sockets) = count.recv().expect("the job ends");
    assert!(answered < BUSY, "{answered}");

    for socket in sockets {
        socket.set_nonblocking(false).expect("a socket");
        let mut line = String::new();
        BufReader::new(socket).read_line(&mut line).expect("reads");
        assert!(line.starts_with("HTTP/1.1 401"), "{line}");
    }
    node.stop().expect("stops");
}

#[test]
fn commits_overtake_a_slow_one_on_another_table() {
    const SLOW: &str =
        "INSERT INTO texts SELECT repeat('the quick brown fox ', 500) FROM generate_series(1, 60)";
    let folder = Folder::new();
    let node = open(&folder, 1);
    let written = block_on(async {
        let (slow, quick) = (connect(&node).await, connect(&node).await);
        let index = "CREATE INDEX ON texts USING fulltext (body) WITH (analyzer = 'ngram');";
        let tables =
            "CREATE TABLE texts (body text) WITH (shards = 1); CREATE TABLE notes (id int);";
        let created = slow
            .batch_execute(&(tables.to_owned() + &index.repeat(4)))
            .await;
        created.expect("tables");
        let begun = Instant::now();
        let slow = tokio::spawn(async move { slow.batch_execute(&[SLOW; 3].join(";")).await });
        let (mut written, mut longest) = (0_i64, Duration::ZERO);
        while !slow.is_finished() {
            let sent = Instant::now();
            let inserted = quick.batch_execute("INSERT INTO notes VALUES (1)").await;
            inserted.expect("a row");
            (written, longest) = (written + 1, longest.max(sent.elapsed()));
        }
        slow.await.expect("no panic").expect("rows");
        let allowed = (begun.elapsed() / 2).max(Duration::from_millis(200));
        assert!(longest < allowed, "{longest:?} of {:?}", begun.elapsed());
        written
    });
    node.stop().expect("stops");
    let node = open(&folder, 1);
    block_on(async {
        let counts = "SELECT (SELECT count(*) FROM notes), (SELECT count(*) FROM texts)";
        let row = connect(&node)
            .await
            .query_one(counts, &[])
            .await
            .expect("counts");
        assert_eq!((row.get(0), row.get(1)), (written, 180_i64));
        // The checksum of a long text is computed on another thread.
        let client = connect(&node).await;
        let long = "CREATE TABLE long AS SELECT body FROM texts LIMIT 2; \
                    CREATE INDEX ON long USING fulltext (body)";
        client.batch_execute(long).await.expect("an index");
        let problems = client.query("CHECK COLLECTION long", &[]).await;
        assert!(problems.expect("it is checked").is_empty());
    });
    node.stop().expect("stops");
}

#[test]
fn a_table_has_a_limited_number_of_costly_indexes() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        let columns = Vec::from_iter((0..16).map(|at| format!("c{at}")));
        let table = format!("CREATE TABLE t ({} int[]);", columns.join(" int[], "));
        let index = format!("CREATE INDEX ON t USING gin ({});", columns.join(", "));
        let created = client.batch_execute(&(table + &index + &index)).await;
        created.expect("two indexes");
        assert_eq!(code(client.batch_execute(&index).await), "54000");
        let others = client
            .batch_execute("CREATE INDEX ON t (c0); REINDEX TABLE t")
            .await;
        others.expect("there is room for these");
        let again = format!("BEGIN; {}", "REINDEX TABLE t;".repeat(3));
        assert_eq!(code(client.batch_execute(&again).await), "54000");
    });
    node.stop().expect("stops");
}

#[test]
fn the_timeout_stops_rows_that_are_computed_faster_than_they_are_sent() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        let set = client.batch_execute("SET statement_timeout = 50").await;
        set.expect("a setting");
        for (columns, rows) in [(30, 1_000_000), (1600, 100_000)] {
            let list = vec![format!("generate_series(1, {rows})"); columns].join(", ");
            let sent = client.batch_execute(&format!("SELECT {list}")).await;
            assert_eq!(code(sent), "57014", "{columns} columns");
        }
    });
    node.stop().expect("stops");
}

#[test]
fn the_timeout_stops_the_encoding_of_a_row() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    // It is quick to compute, and its text has 100 MB.
    let row = format!(
        "SELECT {} FROM (SELECT array_fill(1.2345678901234567e-300::float8, ARRAY[100000]) a OFFSET 0) s",
        ["a"; 40].join(", ")
    );
    block_on(async {
        let client = connect(&node).await;
        let set = client.batch_execute("SET statement_timeout = 500").await;
        set.expect("a setting");
        let messages = client.simple_query_raw(&row).await.expect("it is sent");
        let mut messages = std::pin::pin!(messages);
        let failure = loop {
            match messages.next().await.expect("an error comes first") {
                Ok(message) => assert!(!matches!(message, SimpleQueryMessage::Row(_))),
                Err(failure) => break failure,
            }
        };
        assert_eq!(code::<()>(Err(failure)), "57014");
    });
    node.stop().expect("stops");
}

#[test]
fn offloaded_rows_arrive_whole_and_in_order() {
    const LENGTHS: [usize; 4] = [1, 50_000, 2, 40_000];
    const ALL: &str = "SELECT a FROM t ORDER BY id";
    let folder = Folder::new();
    let node = open(&folder, 1);
    let items = LENGTHS.map(|length| vec!["7"; length].join(","));
    block_on(async {
        let client = connect(&node).await;
        let table = format!(
            "CREATE TABLE t (id int8 PRIMARY KEY, a int8[]); \
             INSERT INTO t SELECT id, array_fill(7::int8, ARRAY[n]) \
             FROM unnest(ARRAY{LENGTHS:?}) WITH ORDINALITY u (n, id)"
        );
        client.batch_execute(&table).await.expect("rows");
        let length = |row: &tokio_postgres::Row| row.get::<_, Vec<i64>>(0).len();
        let rows = client.query(ALL, &[]).await.expect("rows");
        assert_eq!(Vec::from_iter(rows.iter().map(length)), LENGTHS);
        let point = client.query_one("SELECT a FROM t WHERE id = 2", &[]).await;
        assert_eq!(length(&point.expect("a row")), LENGTHS[1]);
        let copy = client
            .copy_out(format!("COPY ({ALL}) TO STDOUT").as_str())
            .await;
        let lines = copy.expect("it begins").map_ok(|line| line.to_vec());
        let lines: Vec<Vec<u8>> = lines.try_collect().await.expect("lines");
        let expected = items.each_ref().map(|own| format!("{{{own}}}\n"));
        assert!(lines.concat() == expected.concat().as_bytes());
    });
    let sql = ("Content-Type", "application/sql");
    let (_, json) = ask(&node, "POST", "/v1/query", &[sql], ALL);
    assert!(json.contains(&items.map(|own| format!("[[{own}]]")).join(",")));
    node.stop().expect("stops");
}

#[test]
fn costly_verifiers_of_created_roles_delay_no_other_login() {
    const ROLES: usize = 12;
    let folder = Folder::new();
    let node = open(&folder, 1);
    let key = format!("{}=", "A".repeat(43));
    let roles = (0..ROLES).map(|at| {
        format!("CREATE USER u{at} PASSWORD 'SCRAM-SHA-256$300000:c2FsdA==${key}:{key}';")
    });
    let setup = format!(
        "CREATE USER eve CREATEROLE; SET ROLE eve; {} RESET ROLE; ALTER ROLE nodedb PASSWORD 'pw'",
        String::from_iter(roles)
    );
    block_on(async { connect(&node).await.batch_execute(&setup).await }).expect("roles");
    let address = node.addresses().http;
    let guesses = Vec::from_iter((0..ROLES).map(|at| {
        let mut socket = TcpStream::connect(address).expect("connects");
        let request = format!(
            "GET /v1/session HTTP/1.1\r\nHost: {address}\r\nAuthorization: Token u{at}:x\r\n\r\n"
        );
        socket.write_all(request.as_bytes()).expect("sends");
        socket.set_nonblocking(true).expect("a socket");
        socket
    }));
    // One thread reads all requests, so it has seen the guesses after this.
    assert_eq!(ask(&node, "GET", "/healthz", &[], "").0, 200);
    let root = ("Authorization", "Token nodedb:pw");
    assert_eq!(ask(&node, "GET", "/v1/session", &[root], "").0, 200);
    let answered = guesses.iter().filter(|own| own.peek(&mut [0]).is_ok());
    assert!(answered.count() < ROLES / 3);
    drop(guesses);
    node.stop().expect("stops");
}
