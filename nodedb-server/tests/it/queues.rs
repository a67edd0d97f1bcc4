//! Workers that take jobs with `FOR UPDATE SKIP LOCKED` in a subquery.

use futures::future::join_all;
use tokio_postgres::Client;

use crate::node::{Folder, block_on, connect, open};

const JOBS: i32 = 120;

/// The forms that job queues send.
const TAKES: [&str; 3] = [
    "WITH next AS (SELECT id FROM jobs WHERE NOT taken ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED)
     UPDATE jobs SET taken = true FROM next WHERE jobs.id = next.id RETURNING jobs.id",
    "UPDATE jobs SET taken = true WHERE id IN
     (SELECT id FROM jobs WHERE NOT taken ORDER BY id LIMIT 3 FOR UPDATE SKIP LOCKED) RETURNING id",
    "DELETE FROM jobs WHERE id = (SELECT id FROM jobs WHERE NOT taken LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id",
];

async fn ids(client: &Client, sql: &str) -> Vec<i32> {
    let rows = client.query(sql, &[]).await.expect(sql);
    rows.iter().map(|row| row.get(0)).collect()
}

async fn create_jobs(client: &Client) {
    let sql = format!(
        "CREATE TABLE jobs (id INT PRIMARY KEY, taken BOOL DEFAULT false);
         INSERT INTO jobs SELECT generate_series(1, {JOBS})"
    );
    client.batch_execute(&sql).await.expect("creates");
}

/// Takes jobs until none is left, and gives some back by a rollback. Returns those that it has kept.
async fn work(client: &Client, take: &str) -> Vec<i32> {
    let mut kept = Vec::new();
    for step in 1.. {
        if step % 4 == 0 {
            let undone = format!("BEGIN; {take}; ROLLBACK");
            client.batch_execute(&undone).await.expect("rolls back");
            continue;
        }
        let taken = ids(client, take).await;
        let left = "SELECT id FROM jobs WHERE NOT taken LIMIT 1";
        if taken.is_empty() && ids(client, left).await.is_empty() {
            break;
        }
        kept.extend(taken);
    }
    kept
}

#[test]
fn each_job_is_taken_once() {
    let folder = Folder::new();
    let node = open(&folder, 4);
    block_on(async {
        create_jobs(&connect(&node).await).await;
        let workers = TAKES.iter().cycle().take(6);
        let workers = workers.map(async |take| work(&connect(&node).await, take).await);
        let mut taken = join_all(workers).await.concat();
        taken.sort_unstable();
        assert_eq!(taken, Vec::from_iter(1..=JOBS));
    });
    node.stop().expect("stops");
}

#[test]
fn a_subquery_locks_only_its_rows() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (first, second) = (connect(&node).await, connect(&node).await);
        create_jobs(&first).await;
        let lock = "BEGIN;
            WITH unused AS (SELECT id FROM jobs FOR UPDATE)
            SELECT count(*) FROM (SELECT id FROM jobs ORDER BY id LIMIT 40 FOR UPDATE) q";
        first.batch_execute(lock).await.expect("locks");
        assert_eq!(ids(&second, TAKES[0]).await, [41]);
        let waits = "DELETE FROM jobs WHERE id IN (SELECT id FROM jobs FOR SHARE NOWAIT)";
        let error = second.batch_execute(waits).await.expect_err("is locked");
        assert_eq!(error.code().map(|code| code.code()), Some("55P03"));
        first.batch_execute("COMMIT").await.expect("commits");
        assert_eq!(ids(&second, TAKES[0]).await, [1]);
    });
    node.stop().expect("stops");
}
