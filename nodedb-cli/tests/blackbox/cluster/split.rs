//! A read replica becomes a new group. `oracles/groups/splits.py` has splits under load and faults.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use tokio_postgres::Client;

use super::groups::open;
use super::{Cluster, ndb, printed, reserve_processor, until};
use crate::load::rows;
use crate::server::{Folder, HANG_MAX, Server, address};

/// A value that only one database has. Compression leaves it as it is.
const MARKS: [(&str, &str); 3] = [
    ("nodedb", "Zq7xW1vKp3RtY8mB5nLc"),
    ("kept", "h4JdS9fGa2Ue6oXi0TyV"),
    ("moved", "Mw8bN3kQz5CrE1uPl7Dg"),
];
const STAGES: &str = "SELECT string_agg(id || ' ' || split, ', ' ORDER BY id) FROM ndb_groups";

/// Waits until a node serves a database.
async fn connect(server: &Server, database: &str) -> Client {
    let began = Instant::now();
    loop {
        match open(server, "nodedb", database).await {
            Ok(client) => return client,
            Err(error) => assert!(began.elapsed() < HANG_MAX, "{database}: {error:?}"),
        }
        // reason: nothing tells a client of an election.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn value(server: &Server, database: &str, sql: &str) -> String {
    let found = rows(&connect(server, database).await, sql).await;
    found[0][0].clone().unwrap_or_default()
}

async fn wait_until(what: &str, is_so: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_so() {
        assert!(began.elapsed() < HANG_MAX, "it never happens that {what}");
        // reason: the nodes do this in the background.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let below = |path: PathBuf| {
        if path.is_dir() {
            files(&path)
        } else {
            vec![path]
        }
    };
    entries.flat_map(|entry| below(entry.path())).collect()
}

fn has_mark(folder: &Path, mark: &str) -> bool {
    let mut grep = Command::new("grep");
    let found = grep.args(["-rqsF", mark]).arg(folder).status();
    found.expect("grep runs").success()
}

fn split(cluster: &Cluster, options: &str) -> Output {
    let words = ["cluster", "split"].into_iter().chain(options.split(' '));
    ndb(&Vec::from_iter(words), &cluster.data(1))
}

#[track_caller]
fn assert_fails(output: &Output, complaint: &str) {
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && errors.contains(complaint),
        "{output:?}"
    );
}

/// The command of a node. Node 2 is a read replica of `first`, and always has the same options.
fn command(cluster: &Cluster, first: Option<&Server>) -> Command {
    let mut command = cluster.command(1 + usize::from(first.is_some()));
    command
        .arg("--archive")
        .arg(cluster.folder.path().join("archive"));
    command.args(["--archive-every", "1s"]);
    if let Some(first) = first {
        let peer = address(&first.ready, "peer=").to_string();
        command.args(["--no-vote", "--join", &peer, "--join-token", &cluster.token]);
    }
    command
}

/// Starts a voter with three databases, and a read replica with a planted `fault`.
async fn start(fault: &str) -> (Cluster, Server, Server) {
    let mut cluster = Cluster {
        folder: Folder::new("split"),
        token: String::new(),
        _processor: reserve_processor().await,
    };
    cluster.token = printed(&ndb(
        &["cluster", "init", "--shards", "4"],
        &cluster.data(1),
    ));
    let first = Server::launch(&mut command(&cluster, None)).expect("the node starts");
    for (database, mark) in MARKS {
        if database != "nodedb" {
            rows(
                &connect(&first, "nodedb").await,
                &format!("CREATE DATABASE {database}"),
            )
            .await;
        }
        let fill = format!(
            "CREATE TABLE t (id SERIAL PRIMARY KEY, body TEXT); CREATE INDEX ON t (body);
             INSERT INTO t (body) SELECT md5(n::text) FROM generate_series(1, 999) n; INSERT INTO t (body) VALUES ('{mark}')"
        );
        rows(&connect(&first, database).await, &fill).await;
    }
    let mut replica = command(&cluster, Some(&first));
    let replica =
        Server::launch(replica.env("NODEDB_TEST_FAULT", fault)).expect("the replica starts");
    until(
        &first,
        "SELECT count(*) FROM ndb_nodes WHERE problem IS NULL",
        "2",
    )
    .await;
    (cluster, first, replica)
}

#[tokio::test]
async fn a_replica_takes_a_database_along_and_each_side_erases_the_other() {
    let (cluster, first, second) = start("none").await;
    let lake = cluster.folder.path().join("lake");
    let definitions = format!(
        "CREATE TABLESPACE lake LOCATION 'file://{}' WITH (keep = '0 seconds'); CREATE TABLE cold AS SELECT 7 AS n",
        lake.display()
    );
    for sql in [
        &*definitions,
        "ALTER TABLE cold SET TABLESPACE lake",
        "CREATE ROLE ada",
        "ALTER ROLE ada IN DATABASE moved SET work_mem = '8MB'",
        "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO ada",
        "CREATE SUBSCRIPTION away CONNECTION 'host=db1 user=u' PUBLICATION p WITH (connect = false)",
    ] {
        rows(&connect(&first, "moved").await, sql).await;
    }
    for (options, complaint) in [
        (
            "--nodes 1 --databases moved",
            "node 1 is not a read replica",
        ),
        ("--nodes 7 --databases moved", "group 0 has no node 7"),
        ("--nodes 1,2 --databases moved", "one, three or five"),
        ("--nodes 2,2,2 --databases moved", "named twice"),
        ("--nodes 2 --databases absent", "does not exist"),
        ("--nodes 2 --databases nodedb", "not supported"),
    ] {
        assert_fails(&split(&cluster, options), complaint);
    }
    let done = split(&cluster, "--nodes 2 --databases moved --timeout 300");
    assert_eq!(printed(&done), "group 1");
    until(&first, STAGES, "0 finished, 1 finished").await;
    until(&first, "SELECT count(*) FROM ndb_nodes", "1").await;
    until(
        &first,
        "SELECT raft_group FROM ndb_databases WHERE name = 'moved'",
        "1",
    )
    .await;
    until(&first, "SELECT count(*) FROM pg_db_role_setting", "1").await;
    for (database, mark) in MARKS {
        let [own, other] = if database == "moved" { [2, 1] } else { [1, 2] };
        assert!(has_mark(&cluster.data(own), mark), "{database}");
        wait_until(&format!("{database} is erased"), || {
            !has_mark(&cluster.data(other), mark)
        })
        .await;
    }

    second.kill();
    let second =
        Server::launch(&mut command(&cluster, Some(&first))).expect("it starts as a voter");
    let next = "INSERT INTO t (body) VALUES ('after') RETURNING id > 1000";
    assert_eq!(value(&second, "moved", next).await, "t");
    assert_eq!(value(&first, "kept", next).await, "t");
    assert_eq!(
        value(&second, "moved", "SELECT count(*) FROM t").await,
        "1001"
    );
    let granted =
        "CREATE TABLE later (n INT); SELECT has_table_privilege('ada', 'later', 'SELECT')";
    assert_eq!(value(&second, "moved", granted).await, "t");
    // The cold files now belong to the new group alone.
    rows(&connect(&first, "nodedb").await, "VACUUM").await;
    assert_eq!(value(&second, "moved", "SELECT n FROM cold").await, "7");
    rows(&connect(&second, "moved").await, "DROP TABLE cold").await;
    wait_until("the cold files are deleted", || files(&lake).is_empty()).await;

    let archive = cluster.folder.path().join("archive");
    let own = archive.join("groups/1/nodes/2");
    wait_until("the new group has an archive", || !files(&own).is_empty()).await;
}

#[tokio::test]
async fn a_split_without_its_replica_is_cancelled() {
    let (cluster, first, second) = start("split_ready").await;
    let mut splitting = Command::new(env!("CARGO_BIN_EXE_ndb"));
    splitting.args("cluster split --nodes 2 --databases moved --timeout 15 --data-dir".split(' '));
    splitting.arg(cluster.data(1));
    let splitting = tokio::task::spawn_blocking(move || splitting.output());
    until(&first, STAGES, "0 cut").await;
    until(&first, "DROP DATABASE moved", "55006").await;
    until(&first, "ALTER DATABASE moved RENAME TO other", "55006").await;
    let output = splitting.await.expect("a thread").expect("the binary runs");
    assert_fails(&output, "the split was cancelled");
    until(&first, STAGES, "0 cancelled").await;
    until(&first, "SELECT count(*) FROM ndb_nodes", "1").await;
    assert_eq!(
        value(&first, "moved", "SELECT count(*) FROM t").await,
        "1000"
    );
    drop(second);
    let refused = command(&cluster, Some(&first))
        .output()
        .expect("the binary runs");
    assert_fails(&refused, "again");
}
