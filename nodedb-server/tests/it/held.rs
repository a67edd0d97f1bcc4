//! No statement holds a worker or a core against the other clients.

use std::sync::{Arc, RwLock, mpsc};
use std::time::{Duration, Instant};

use nodedb_server::Node;
use tokio_postgres::NoTls;

use crate::http::ask;
use crate::node::{Folder, block_on, code, connect, open};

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
