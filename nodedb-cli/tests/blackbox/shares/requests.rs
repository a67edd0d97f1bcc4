//! Small requests that would take much memory or time, in each protocol other than PostgreSQL's.

use std::iter::repeat_n;

use nodedb_types::Value;
use nodedb_types::wire::{
    self, HEADER_BYTES, Header, Hello, Kind, Login, Order, Reader, Request, SetQuery, Term,
};

use super::*;
use crate::http::JSON;
use crate::resp::{self, Reply};

/// Sends a native request as eve, and returns its SQLSTATE.
async fn native(node: &Node, request: &Request) -> String {
    let mut socket = TcpStream::connect(node.server.native)
        .await
        .expect("connects");
    let hello = Hello {
        version: wire::VERSION,
        agent: String::new(),
        database: None,
    };
    let login = Login {
        user: "eve".to_owned(),
        pass: String::new(),
        proof: String::new(),
    };
    for (kind, payload) in [
        (Kind::Hello, hello.encode()),
        (Kind::Login, login.encode()),
        (Kind::Request, request.encode()),
    ] {
        let frame = wire::frame(1, kind, &payload).expect("a frame");
        socket.write_all(&frame).await.expect("sent");
    }
    loop {
        let mut head = [0; HEADER_BYTES];
        socket.read_exact(&mut head).await.expect("an answer");
        let header = Header::decode(&head).expect("a header");
        let mut payload = vec![0; header.length];
        socket.read_exact(&mut payload).await.expect("a payload");
        match header.kind {
            Kind::Done => return "00000".to_owned(),
            Kind::Failed => {
                return Reader::new(&payload)
                    .failure()
                    .expect("a failure")
                    .code()
                    .code()
                    .to_owned();
            }
            _ => {}
        }
    }
}

#[tokio::test]
async fn a_native_request_has_a_limited_tree() {
    let node = Node::start("requests-native").await;
    let columns = Vec::from_iter((0..1000).map(|at| format!("c{at} int"))).join(", ");
    run(
        &node.eve,
        &format!("CREATE TABLE t (id int PRIMARY KEY, {columns})"),
    )
    .await;
    for (terms, wanted) in [(2000, "00000"), (20_000, "54001"), (1_000_000, "54000")] {
        let query = SetQuery {
            collection: "t".to_owned(),
            filter: Some(Term::And(vec![Term::And(Vec::new()); terms])),
            order: Order::Any,
            limit: None,
            offset: 0,
            columns: Vec::new(),
            score: None,
            count: true,
            options: Default::default(),
        };
        assert_eq!(native(&node, &Request::Query(query)).await, wanted);
    }
    let put = Request::Put {
        collection: "t".to_owned(),
        rows: vec![Vec::new(); 2000],
    };
    assert_eq!(native(&node, &put).await, "54000");
    assert!(node.server.peak_bytes() < 400 << 20);
}

#[tokio::test]
async fn a_native_value_is_within_the_range_of_its_type() {
    let node = Node::start("requests-values").await;
    for (value, wanted) in [
        (Value::Text("a\0b".to_owned()), "22021"),
        (Value::Date(i32::MAX - 1), "22008"),
        (Value::TimestampTz(i64::MIN + 1), "22008"),
        (Value::Date(i32::MAX), "00000"),
    ] {
        let request = Request::Sql {
            text: "SELECT $1".to_owned(),
            params: vec![value],
        };
        assert_eq!(native(&node, &request).await, wanted);
    }
}

#[tokio::test]
async fn a_body_is_counted_before_it_is_decoded() {
    let node = Node::start("requests-http").await;
    let values = format!("[{}0]", "[0],".repeat(260_000));
    for (path, member) in [
        ("/v1/query", "schema"),
        ("/v1/query", "statements"),
        ("/v1/live", "sql"),
        ("/v1/topics/t/messages", "x"),
        ("/v1/sync/pull", "tables"),
        ("/mcp", "x"),
    ] {
        let body = format!("{{\"{member}\": {values}}}");
        let reply = request(&node.server, &format!("POST {path}"), JSON, body.as_bytes()).await;
        reply.refused(507, "53200");
    }
    let tags = Vec::from_iter((0..100_000).map(|at| format!("t{at}=1"))).join(",");
    let reply = request(
        &node.server,
        "POST /write",
        "",
        format!("m,{tags} v=1").as_bytes(),
    )
    .await;
    assert!(reply.body.contains("more than 1600 tags"), "{reply:?}");
}

fn is_out_of_memory(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("OOM"))
}

#[tokio::test]
async fn what_a_redis_client_holds_is_counted() {
    let node = Node::start("requests-redis").await;
    let mut client = resp::Client::connect(&node.server).await;
    for write in ["SET k", "HSET h f", "SADD s", "XADD x 1 f"] {
        client
            .ask_long(write, repeat_n("x".repeat(100_000), 1))
            .await;
    }
    for (read, word, times) in [
        ("MGET", "k", 4000),
        ("HMGET h", "f", 4000),
        ("SRANDMEMBER s", "-4000", 1),
    ] {
        let mut client = resp::Client::connect(&node.server).await;
        let reply = client
            .ask_long(read, repeat_n(word.to_owned(), times))
            .await;
        assert!(is_out_of_memory(&reply), "{read}");
    }
    // One stream is named many times, and a long name is repeated for each pending entry.
    for _ in 0..200 {
        client.ask("XADD p * f v").await;
    }
    client.ask("XGROUP CREATE p g 0").await;
    let name = "c".repeat(1 << 20);
    client
        .ask(&format!("XREADGROUP GROUP g {name} STREAMS p >"))
        .await;
    let many = format!("XREAD STREAMS{}{}", " x".repeat(4000), " 0".repeat(4000));
    for read in [
        many.as_str(),
        "XPENDING p g - + 200",
        "XINFO STREAM p FULL COUNT 0",
    ] {
        let mut client = resp::Client::connect(&node.server).await;
        assert!(is_out_of_memory(&client.ask(read).await), "{read:.20}");
    }
    // The server disconnects the client, which may still be sending then.
    let mut client = resp::Client::connect(&node.server).await;
    client.ask("MULTI").await;
    let (word, mut queued) = ("x".repeat(1 << 20), 0);
    while client.send(&["ECHO", &word]).await.is_ok()
        && (client.read().await).is_ok_and(|reply| !matches!(reply, Reply::Error(_)))
    {
        queued += 1;
        assert!(queued < 160, "the queue is not counted");
    }
    assert!(queued > 0);
}

#[tokio::test]
async fn a_session_ends_whatever_its_protocol_waits_for() {
    let node = Node::start("requests-terminated").await;
    run(&node.root, "CREATE TABLE t (id int)").await;
    let mut scanning = resp::Client::connect(&node.server).await;
    scanning
        .ask_long("SADD s", repeat_n("a".repeat(400_000), 1))
        .await;
    let pattern = format!("*[{}]", "x".repeat(400_000));
    scanning
        .send(&["SSCAN", "s", "0", "MATCH", &pattern])
        .await
        .expect("sent");
    let mut stalled = resp::Client::connect(&node.server).await;
    stalled
        .send(&["ECHO", &"x".repeat(20 << 20)])
        .await
        .expect("sent");

    let body = r#"{"statements": [{"sql": "LOCK t"}, {"sql": "SELECT repeat('x', 10000) FROM generate_series(1, 1000000)"}]}"#;
    let mut unread = TcpStream::connect(node.server.http)
        .await
        .expect("connects");
    let text = format!(
        "POST /v1/query HTTP/1.1\r\nHost: {}\r\n{JSON}Accept: application/x-ndjson\r\nContent-Length: {}\r\n\r\n{body}",
        node.server.http,
        body.len()
    );
    unread.write_all(text.as_bytes()).await.expect("sent");
    unread.read_exact(&mut [0]).await.expect("a reply");

    let end = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE client_port > 0 AND pid <> pg_backend_pid()";
    assert!(count(&node.root, end).await >= 3);
    while count(&node.root, end).await > 0 {}
    run(&node.root, "BEGIN; LOCK t").await;
}

#[tokio::test]
async fn cursors_and_lists_of_streams_are_not_for_everybody() {
    let node = Node::start("requests-private").await;
    let mut client = resp::Client::connect(&node.server).await;
    client.ask("MSET a 1 b 2").await;
    client.ask("SCAN 0 COUNT 1").await;
    assert!(matches!(client.ask("SCAN 1").await, Reply::Array(_)));
    client.ask("AUTH eve any").await;
    assert!(matches!(client.ask("SCAN 1").await, Reply::Error(text) if text.contains("cursor")));

    run(&node.root, "REVOKE CONNECT ON DATABASE nodedb FROM PUBLIC").await;
    let eve = format!("Authorization: Basic {}\r\n", STANDARD.encode("eve:"));
    for what in ["GET /v1/streams", "POST /v1/uploads"] {
        request(&node.server, what, &eve, b"")
            .await
            .refused(403, "42501");
    }
}

#[tokio::test]
async fn a_request_does_not_outlive_its_login() {
    let node = Node::start("requests-parked").await;
    let body = "SELECT 'answered'";
    for revoke in ["ALTER ROLE eve PASSWORD 'new'", "ALTER ROLE eve NOLOGIN"] {
        run(&node.root, "ALTER ROLE eve PASSWORD 'old'").await;
        let mut parked = TcpStream::connect(node.server.http)
            .await
            .expect("connects");
        let head = format!(
            "POST /v1/query HTTP/1.1\r\nHost: {}\r\n{SQL}Authorization: Basic {}\r\nConnection: close\r\n\
             Expect: 100-continue\r\nContent-Length: {}\r\n\r\n",
            node.server.http,
            STANDARD.encode("eve:old"),
            body.len()
        );
        parked.write_all(head.as_bytes()).await.expect("sent");
        // The server asks for the body after it has checked the credentials.
        let mut asked = [0; "HTTP/1.1 100 Continue\r\n\r\n".len()];
        parked.read_exact(&mut asked).await.expect("a reply");
        assert!(asked.starts_with(b"HTTP/1.1 100"));
        run(&node.root, revoke).await;
        parked.write_all(body.as_bytes()).await.expect("sent");
        let mut reply = String::new();
        parked.read_to_string(&mut reply).await.expect("a reply");
        assert!(reply.contains("28000"), "{revoke}: {reply}");
    }
}
