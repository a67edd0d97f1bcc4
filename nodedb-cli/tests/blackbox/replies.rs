//! `Idempotency-Key`: a retried request is not executed again.

use std::process::Command;
use std::time::Duration;

use serde_json::{Value as Json, json};

use crate::http::{JSON, Reply, ask, request};
use crate::server::{Folder, Server, Start, serving};

fn start(folder: &Folder) -> Server {
    let start = Start {
        cores: 2,
        io: "auto",
    };
    Server::start(folder.path(), start)
}

async fn query(server: &Server, key: &str, body: &Json) -> Reply {
    let headers = match key {
        "" => JSON.to_owned(),
        key => format!("{JSON}Idempotency-Key: {key}\r\n"),
    };
    let body = body.to_string();
    request(server, "POST /v1/query", &headers, body.as_bytes()).await
}

async fn counter(server: &Server) -> i64 {
    let read = json!({"sql": "SELECT n FROM counter"});
    let reply = query(server, "", &read).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    reply.json()["rows"][0][0].as_i64().expect("a number")
}

async fn make_counter(server: &Server) {
    let make = json!({"statements": [
        {"sql": "CREATE TABLE counter (id INT PRIMARY KEY, n BIGINT)"},
        {"sql": "INSERT INTO counter VALUES (1, 0)"},
    ]});
    let reply = query(server, "make", &make).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    let again = query(server, "make", &make).await;
    assert_eq!((again.status, again.body), (200, reply.body));
}

fn add() -> Json {
    json!({"sql": "UPDATE counter SET n = n + 1 WHERE id = 1 RETURNING n"})
}

#[tokio::test]
async fn a_request_that_comes_again_gets_the_first_reply() {
    let folder = Folder::new("replies");
    let server = start(&folder);
    make_counter(&server).await;
    let first = query(&server, "a", &add()).await;
    assert_eq!(first.json()["rows"], json!([[1]]));
    let other = query(&server, "b", &add()).await;
    assert_eq!(other.json()["rows"], json!([[2]]));
    let again = query(&server, "a", &add()).await;
    assert_eq!((again.status, &again.body), (200, &first.body));
    assert_eq!(counter(&server).await, 2);
    let read = json!({"sql": "SELECT 1"});
    query(&server, "a", &read).await.refused(422, "22023");

    // One that has failed runs again.
    let wrong = json!({"statements": [add(), {"sql": "SELECT 1 / (SELECT n - 2 FROM counter)"}]});
    query(
        &server,
        "c",
        &json!({"sql": "INSERT INTO counter VALUES (1, 1)"}),
    )
    .await
    .refused(409, "23505");
    query(&server, "c", &add()).await;
    assert_eq!(counter(&server).await, 3);
    assert_eq!(query(&server, "d", &wrong).await.status, 200);

    // One that comes while the first runs waits for it.
    let slow =
        json!({"statements": [add(), {"sql": "SELECT count(*) FROM generate_series(1, 3000000)"}]});
    let both = tokio::join!(query(&server, "e", &slow), query(&server, "e", &slow));
    assert_eq!((both.0.status, &both.0.body), (200, &both.1.body));
    assert_eq!(counter(&server).await, 5);

    let long = json!({"sql": "SELECT repeat('x', 300000), n FROM counter"});
    query(&server, "f", &long).await.refused(413, "54000");
    query(&server, &"x".repeat(256), &add())
        .await
        .refused(400, "22023");
    let lines = format!("{JSON}Accept: application/x-ndjson\r\nIdempotency-Key: g\r\n");
    let body = add().to_string();
    request(&server, "POST /v1/query", &lines, body.as_bytes())
        .await
        .refused(406, "0A000");
    let within = format!("{JSON}Transaction: 0\r\nIdempotency-Key: g\r\n");
    request(&server, "POST /v1/query", &within, body.as_bytes())
        .await
        .refused(501, "0A000");
    assert_eq!(counter(&server).await, 5);
}

/// A client sends each request until it has a reply, while the server is killed again and again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reply_is_there_exactly_if_the_write_is() {
    const ROUNDS: usize = 5;
    let folder = Folder::new("replies-killed");
    let mut server = start(&folder);
    make_counter(&server).await;
    let (mut sent, mut unknown) = (0, Vec::<(String, i64)>::new());
    for round in 0..ROUNDS {
        // Those without a reply come first: what they have written must not be written again.
        for (key, wanted) in std::mem::take(&mut unknown) {
            let reply = query(&server, &key, &add()).await;
            assert_eq!(reply.status, 200, "{key}: {reply:?}");
            let n = reply.json()["rows"][0][0].as_i64().expect("a number");
            assert_eq!(n, wanted, "{key}");
        }
        assert_eq!(counter(&server).await, sent);
        let pid = server.pid().to_string();
        let killer = std::thread::spawn(move || {
            // reason: the moment of the kill is at random.
            std::thread::sleep(Duration::from_millis(30 + 37 * round as u64));
            Command::new("kill").args(["-9", &pid]).status()
        });
        loop {
            sent += 1;
            let key = format!("k{sent}");
            match try_query(&server, &key).await {
                Some(n) => assert_eq!(n, sent, "{key}"),
                None => {
                    unknown.push((key, sent));
                    break;
                }
            }
        }
        killer.join().expect("a thread").expect("a signal");
        drop(server);
        server = start(&folder);
    }
    for (key, _) in unknown {
        assert_eq!(query(&server, &key, &add()).await.status, 200);
    }
    assert_eq!(counter(&server).await, sent);
}

/// The counter after one addition; `None` when the server is gone.
async fn try_query(server: &Server, key: &str) -> Option<i64> {
    let headers = format!("{JSON}Idempotency-Key: {key}\r\n");
    let body = add().to_string();
    let reply = ask(server, "POST /v1/query", &headers, body.as_bytes()).await?;
    assert_eq!(reply.status, 200, "{reply:?}");
    reply.json()["rows"][0][0].as_i64()
}

#[tokio::test]
async fn replies_are_kept_for_their_time() {
    let folder = Folder::new("replies-old");
    let mut command = serving(folder.path(), &["--reply-retention", "400ms"]);
    let server = Server::launch(&mut command).expect("starts");
    make_counter(&server).await;
    for n in 1..=3 {
        let reply = query(&server, "a", &add()).await;
        assert_eq!(reply.json()["rows"], json!([[n]]));
        // reason: there is nothing to wait for but the time itself.
        tokio::time::sleep(Duration::from_millis(600)).await;
    }
}
