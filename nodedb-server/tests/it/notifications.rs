//! The delivery of notifications to PostgreSQL connections.

use futures::future::join_all;
use futures::{StreamExt, stream};
use nodedb_server::Node;
use tokio::sync::mpsc;
use tokio_postgres::{AsyncMessage, Client, NoTls};

use crate::node::{Folder, block_on, connect, open};

/// A session that listens to the channel `c`. It gets payloads, and at last the SQLSTATE that ends its connection.
async fn listen(node: &Node) -> (Client, mpsc::Receiver<String>) {
    let address = node.addresses().pg;
    let (host, port) = (address.ip(), address.port());
    let url = format!("host={host} port={port} user=me dbname=nodedb");
    let connected = tokio_postgres::connect(&url, NoTls).await;
    let (client, mut connection) = connected.expect("connects");
    let (sender, received) = mpsc::channel(1000);
    tokio::spawn(async move {
        let mut messages = stream::poll_fn(|cx| connection.poll_message(cx));
        while let Some(message) = messages.next().await {
            let text = match &message {
                Ok(AsyncMessage::Notification(notification)) => notification.payload(),
                Ok(_) => continue,
                Err(error) => error.code().map_or("closed", |code| code.code()),
            };
            if sender.send(text.to_owned()).await.is_err() || message.is_err() {
                return;
            }
        }
    });
    run(&client, "LISTEN c").await;
    (client, received)
}

async fn run(client: &Client, sql: &str) {
    client.batch_execute(sql).await.expect(sql);
}

/// The payloads before the next `end`.
async fn until_end(received: &mut mpsc::Receiver<String>) -> Vec<String> {
    let mut all = Vec::new();
    loop {
        match received.recv().await.expect("is connected") {
            payload if payload == "end" => return all,
            payload => all.push(payload),
        }
    }
}

#[test]
fn only_what_commits_is_delivered() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (listener, mut received) = listen(&node).await;
        let sender = connect(&node).await;
        run(&sender, "BEGIN; NOTIFY c, 'rolled back'; ROLLBACK").await;
        let fails = sender.batch_execute("SELECT pg_notify('c', 'failed'), 1 / 0");
        fails.await.expect_err("divides by zero");
        let fails = sender.batch_execute("SELECT pg_notify('c', 'together'); SELECT 1 / 0");
        fails.await.expect_err("divides by zero");
        let sent = "BEGIN; NOTIFY c, 'a'; NOTIFY other, 'x';
            SAVEPOINT s; NOTIFY c, 'b'; SELECT pg_notify('c', 'undone'); ROLLBACK TO s;
            SELECT pg_notify('c', p) FROM unnest(ARRAY['c', 'a', 'b', 'end']) p; COMMIT";
        run(&sender, sent).await;
        assert_eq!(until_end(&mut received).await, ["a", "c", "b"]);

        run(&listener, "BEGIN").await;
        run(&sender, "NOTIFY c, 'held'").await;
        run(&listener, "NOTIFY c, 'end'").await;
        assert!(received.is_empty());
        run(&listener, "COMMIT").await;
        assert_eq!(until_end(&mut received).await, ["held"]);
    });
    node.stop().expect("stops");
}

#[test]
fn notifications_arrive_in_commit_order() {
    let folder = Folder::new();
    let node = open(&folder, 4);
    block_on(async {
        let (listener, mut received) = listen(&node).await;
        let create = "CREATE TABLE t (id INT PRIMARY KEY, n INT); INSERT INTO t VALUES (1, 0)";
        run(&listener, create).await;
        // The statement runs again when another one has changed the row, and must notify only for its last run.
        let count =
            "WITH u AS (UPDATE t SET n = n + 1 RETURNING n) SELECT pg_notify('c', n::text) FROM u";
        join_all((0..4).map(async |_| {
            let client = connect(&node).await;
            for _ in 0..15 {
                run(&client, count).await;
            }
        }))
        .await;
        run(&listener, "NOTIFY c, 'end'").await;
        let expected: Vec<String> = (1..=60).map(|n| n.to_string()).collect();
        assert_eq!(until_end(&mut received).await, expected);
    });
    node.stop().expect("stops");
}

#[test]
fn a_stalled_listener_is_disconnected() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let (stalled, mut ending) = listen(&node).await;
        let (other, mut received) = listen(&node).await;
        run(&stalled, "LISTEN large; COMMIT; BEGIN").await;
        let large = |count: u32| {
            let payload = "repeat('x', 7990) || n";
            format!(
                "SELECT count(pg_notify('large', {payload})) FROM generate_series(1, {count}) n"
            )
        };
        let too_many = other.batch_execute(&large(5000)).await;
        let error = too_many.expect_err("exceeds the limit of a transaction");
        assert_eq!(error.code().map(|code| code.code()), Some("54000"));
        for _ in 0..5 {
            run(&other, &large(3500)).await;
        }
        assert_eq!(ending.recv().await.as_deref(), Some("54000"));
        run(&other, "NOTIFY c, 'end'").await;
        assert!(until_end(&mut received).await.is_empty());
        let usage = other.query_one("SELECT pg_notification_queue_usage() = 0", &[]);
        assert!(usage.await.expect("has a usage").get::<_, bool>(0));
    });
    node.stop().expect("stops");
}
