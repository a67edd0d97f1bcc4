//! `pg_stat_activity`, and cancelling or terminating sessions.

use tokio::time::timeout;
use tokio_postgres::Client;

use crate::node::{Folder, block_on, code, connect, open};
use crate::transactions::SOON;

/// Keeps a session busy until it is stopped.
const LONG: &str =
    "SELECT count(*) FROM generate_series(1, 100000000) a(n), generate_series(1, 1000) b(m)";

async fn process(client: &Client) -> i32 {
    let row = client.query_one("SELECT pg_backend_pid()", &[]).await;
    row.expect("a number").get(0)
}

/// Waits until a session runs what is looked for.
async fn until_active(client: &Client, process: i32) {
    let sql = "SELECT query FROM pg_stat_activity WHERE pid = $1 AND state = 'active'";
    loop {
        let rows = client.query(sql, &[&process]).await.expect("the sessions");
        if rows.iter().any(|row| row.get::<_, &str>(0) == LONG) {
            return;
        }
    }
}

#[test]
fn sessions_are_shown_and_ended() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let (watcher, worker) = (connect(&node).await, connect(&node).await);
        let number = process(&worker).await;
        let name = "SET application_name = 'report'";
        worker.batch_execute(name).await.expect("a setting");
        let sql = "SELECT usename, application_name, host(client_addr), client_port > 0, state, \
                   wait_event, query, backend_start <= state_change, xact_start IS NULL, \
                   datname, backend_type FROM pg_stat_activity WHERE pid = $1";
        let row = watcher
            .query_one(sql, &[&number])
            .await
            .expect("it is there");
        let text = |at: usize| row.get::<_, &str>(at);
        assert_eq!(
            (text(0), text(1), text(2)),
            ("nodedb", "report", "127.0.0.1")
        );
        assert_eq!((text(4), text(5), text(6)), ("idle", "ClientRead", name));
        assert_eq!((text(9), text(10)), ("nodedb", "client backend"));
        assert!([3, 7, 8].iter().all(|at| row.get::<_, bool>(*at)));
        let sql = "SELECT ssl, version IS NULL FROM pg_stat_ssl WHERE pid = $1";
        let row = watcher.query_one(sql, &[&number]).await.expect("a row");
        assert_eq!((row.get(0), row.get(1)), (false, true));

        for (function, expected) in [
            ("pg_cancel_backend", "57014"),
            ("pg_terminate_backend", "57P01"),
        ] {
            let stop = async {
                until_active(&watcher, number).await;
                let sql = format!("SELECT {function}(pid) FROM pg_stat_activity WHERE pid = $1");
                let row = watcher.query_one(&sql, &[&number]).await.expect("is told");
                assert!(row.get::<_, bool>(0));
            };
            let (ended, ()) = tokio::join!(worker.simple_query(LONG), stop);
            assert_eq!(code(ended), expected);
        }
        let none = "SELECT pg_terminate_backend($1), pg_cancel_backend(NULL) IS NULL";
        while !worker.is_closed() {
            tokio::task::yield_now().await;
        }
        // The client may see the end before the server has removed the session.
        let listed = "SELECT pid FROM pg_stat_activity WHERE pid = $1";
        let find = async || watcher.query_opt(listed, &[&number]).await;
        let removed = async { while find().await.expect("the sessions").is_some() {} };
        timeout(SOON, removed).await.expect("the session ends");
        let row = watcher.query_one(none, &[&number]).await.expect("is told");
        assert!(!row.get::<_, bool>(0) && row.get::<_, bool>(1));
    });
    node.stop().expect("stops");
}

#[test]
fn an_idle_session_is_ended_too() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let (watcher, idle) = (connect(&node).await, connect(&node).await);
        let number = process(&idle).await;
        let explain = format!("EXPLAIN SELECT pg_terminate_backend({number})");
        watcher.batch_execute(&explain).await.expect("a plan");
        assert_eq!(process(&idle).await, number, "only shown");
        let sql = "SELECT pg_terminate_backend($1)";
        watcher.query_one(sql, &[&number]).await.expect("is told");
        while !idle.is_closed() {
            tokio::task::yield_now().await;
        }
    });
    node.stop().expect("stops");
}
