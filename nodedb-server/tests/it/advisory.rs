//! Advisory locks: acquiring, waiting and releasing.

use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::Client;

use crate::node::{Folder, block_on, code, connect, open};
use crate::transactions::SOON;

/// How long a wait is watched.
const WAITS: Duration = Duration::from_millis(100);

async fn run(client: &Client, sql: &str) {
    let done = timeout(SOON, client.batch_execute(sql)).await;
    let done = done.unwrap_or_else(|_| panic!("{sql}: waits"));
    done.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
}

async fn is(client: &Client, call: &str) -> bool {
    let row = client.query_one(&format!("SELECT {call}"), &[]).await;
    let row = row.unwrap_or_else(|error| panic!("{call}: {error:?}"));
    row.get(0)
}

#[test]
fn a_lock_is_a_sessions_until_it_gives_it_back() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (a, b) = (connect(&node).await, connect(&node).await);
        run(&a, "SELECT pg_advisory_lock(7), pg_advisory_lock(7)").await;
        assert!(!is(&b, "pg_try_advisory_lock(7)").await);
        assert!(!is(&b, "pg_try_advisory_lock_shared(7)").await);
        assert!(!is(&b, "pg_try_advisory_xact_lock(7)").await);
        // Two numbers are another name than one.
        assert!(is(&b, "pg_try_advisory_lock(0, 7)").await);
        assert!(!is(&b, "pg_advisory_unlock(7)").await);
        // It was taken twice.
        assert!(is(&a, "pg_advisory_unlock(7)").await);
        assert!(!is(&b, "pg_try_advisory_lock(7)").await);
        let wait = b.simple_query("SELECT pg_advisory_lock(7)");
        let mut wait = std::pin::pin!(wait);
        assert!(timeout(WAITS, &mut wait).await.is_err(), "it waits");
        assert!(is(&a, "pg_advisory_unlock(7)").await);
        timeout(SOON, wait).await.expect("goes on").expect("has it");
        assert!(!is(&a, "pg_advisory_unlock(7)").await);
        assert!(!is(&a, "pg_try_advisory_lock(7)").await);

        // Some share one.
        run(&a, "SELECT pg_advisory_lock_shared(1, 2)").await;
        assert!(is(&b, "pg_try_advisory_lock_shared(1, 2)").await);
        assert!(!is(&b, "pg_try_advisory_lock(1, 2)").await);
        assert!(is(&a, "pg_advisory_unlock_shared(1, 2)").await);
        assert!(is(&b, "pg_try_advisory_lock(1, 2)").await);

        // A statement may meet others at several.
        let c = connect(&node).await;
        run(
            &b,
            "SELECT pg_advisory_lock(i) FROM generate_series(20, 22) i",
        )
        .await;
        let wait = c.simple_query("SELECT pg_advisory_lock(i) FROM generate_series(19, 23) i");
        let mut wait = std::pin::pin!(wait);
        assert!(timeout(WAITS, &mut wait).await.is_err(), "it waits");
        for key in [22, 20, 21] {
            assert!(is(&b, &format!("pg_advisory_unlock({key})")).await);
        }
        timeout(SOON, wait)
            .await
            .expect("goes on")
            .expect("has them");
        for key in 19..=23 {
            assert!(is(&c, &format!("pg_advisory_unlock({key})")).await);
            assert!(!is(&c, &format!("pg_advisory_unlock({key})")).await, "once");
        }

        // The end of a session gives all of its locks back.
        let gone = connect(&node).await;
        run(&gone, "SELECT pg_advisory_lock(9), pg_advisory_lock(10)").await;
        let wait = a.simple_query("SELECT pg_advisory_lock(9), pg_advisory_lock(10)");
        let mut wait = std::pin::pin!(wait);
        assert!(timeout(WAITS, &mut wait).await.is_err(), "it waits");
        drop(gone);
        timeout(SOON, wait)
            .await
            .expect("goes on")
            .expect("has them");
        run(&a, "SELECT pg_advisory_unlock_all()").await;
        assert!(is(&c, "pg_try_advisory_lock(9)").await);
        run(&c, "DISCARD ALL").await;
        assert!(is(&a, "pg_try_advisory_lock(9)").await);
    });
    node.stop().expect("stops");
}

#[test]
fn a_transactions_locks_go_with_it() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (a, b) = (connect(&node).await, connect(&node).await);
        let is_free = async |key: i64| is(&b, &format!("pg_try_advisory_xact_lock({key})")).await;
        run(&a, "CREATE TABLE t (id INT PRIMARY KEY)").await;
        for end in ["COMMIT", "ROLLBACK"] {
            run(
                &a,
                "BEGIN; SELECT pg_advisory_xact_lock(1); INSERT INTO t VALUES (1)",
            )
            .await;
            assert!(!is_free(1).await);
            assert!(
                !is(&a, "pg_advisory_unlock(1)").await,
                "only with its transaction"
            );
            run(&a, end).await;
            assert!(is_free(1).await);
            run(&a, "DELETE FROM t").await;
        }
        run(&a, "BEGIN; SELECT pg_advisory_xact_lock(1)").await;
        run(
            &a,
            "SAVEPOINT s; SELECT pg_advisory_xact_lock(2), pg_advisory_lock(3)",
        )
        .await;
        run(&a, "ROLLBACK TO s").await;
        assert!(!is_free(1).await && is_free(2).await && !is_free(3).await);
        run(&a, "COMMIT").await;
        assert!(is_free(1).await && !is_free(3).await);
        // Without one it is that of the statement.
        run(&a, "SELECT pg_advisory_xact_lock(1)").await;
        assert!(is_free(1).await);
        // A write waits before it changes anything, and then does all of it once.
        for (begin, key, end) in [
            ("", 50, ""),
            ("BEGIN; INSERT INTO t VALUES (40)", 51, "COMMIT"),
        ] {
            run(&a, &format!("SELECT pg_advisory_lock({key})")).await;
            run(&b, begin).await;
            let insert = format!(
                "INSERT INTO t SELECT {key} + i * 100 FROM generate_series(0, 2) i \
                 WHERE i < 2 OR pg_advisory_xact_lock({key}) IS NOT NULL"
            );
            let wait = b.simple_query(&insert);
            let mut wait = std::pin::pin!(wait);
            assert!(timeout(WAITS, &mut wait).await.is_err(), "it waits");
            assert!(is(&a, &format!("pg_advisory_unlock({key})")).await);
            timeout(SOON, wait).await.expect("goes on").expect("writes");
            let is_held = !is(&a, &format!("pg_try_advisory_xact_lock({key})")).await;
            assert_eq!(is_held, !begin.is_empty());
            run(&b, end).await;
            let count = format!("count(*) = 3 FROM t WHERE id % 100 = {key}");
            assert!(is(&a, &count).await);
        }
        run(&a, "EXPLAIN SELECT pg_advisory_lock(6)").await;
        assert!(is_free(6).await);
    });
    node.stop().expect("stops");
}

#[test]
fn waits_for_advisory_locks_end() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (a, b) = (connect(&node).await, connect(&node).await);
        run(
            &a,
            "CREATE TABLE t (id INT PRIMARY KEY, n INT); INSERT INTO t VALUES (1, 0), (2, 0)",
        )
        .await;
        run(&a, "SELECT pg_advisory_lock(1)").await;
        run(&b, "SET lock_timeout = '50ms'").await;
        let late = b.simple_query("SELECT pg_advisory_lock(1)").await;
        assert_eq!(code(late), "55P03");
        run(&b, "SET lock_timeout = 0").await;
        // The write makes the message one transaction. The limit ends with that transaction, so no
        // later statement can exceed it.
        let limited = "UPDATE t SET n = 0 WHERE id = 2; SET LOCAL statement_timeout = '50ms'; \
                       SELECT pg_advisory_lock(1)";
        assert_eq!(code(b.simple_query(limited).await), "57014");
        run(&b, "SELECT pg_advisory_lock(2)").await;
        // Sessions, transactions and both.
        for (first, second) in [
            ("SELECT pg_advisory_lock(2)", "SELECT pg_advisory_lock(1)"),
            (
                "UPDATE t SET n = 1 WHERE id = 2",
                "SELECT pg_advisory_lock(1)",
            ),
            (
                "SELECT pg_advisory_xact_lock(2)",
                "UPDATE t SET n = 1 WHERE id = 1",
            ),
        ] {
            if second.starts_with("UPDATE") || first.starts_with("UPDATE") {
                run(&a, "BEGIN; UPDATE t SET n = 2 WHERE id = 1").await;
                run(&b, "BEGIN; UPDATE t SET n = 2 WHERE id = 2").await;
            }
            // One is told; the other waits until that one gives its lock back.
            let told = async {
                let (one, two) = (a.simple_query(first), b.simple_query(second));
                let (one, two) = (std::pin::pin!(one), std::pin::pin!(two));
                match futures::future::select(one, two).await {
                    futures::future::Either::Left((one, two)) => {
                        assert_eq!(code(one), "40P01", "{first}");
                        run(&a, "ROLLBACK; SELECT pg_advisory_unlock_all()").await;
                        two.await.expect("has it");
                    }
                    futures::future::Either::Right((two, one)) => {
                        assert_eq!(code(two), "40P01", "{second}");
                        run(&b, "ROLLBACK; SELECT pg_advisory_unlock_all()").await;
                        one.await.expect("has it");
                    }
                }
            };
            timeout(SOON, told).await.expect("a deadlock is found");
            for client in [&a, &b] {
                run(client, "ROLLBACK; SELECT pg_advisory_unlock_all()").await;
            }
            for (client, key) in [(&a, 1), (&b, 2)] {
                assert!(is(client, &format!("pg_try_advisory_lock({key})")).await);
            }
        }
    });
    node.stop().expect("stops");
}
