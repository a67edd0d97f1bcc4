//! A cluster of real processes, as each kind of client sees it. `oracles/cluster/` has the faults and the histories.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use nodedb_client::Client;
use serde_json::json;

use crate::http::{JSON, request};
use crate::load::rows;
use crate::resp;
use crate::server::{Folder, Server, Start, address, serving};

const PATIENCE: Duration = Duration::from_secs(60);

fn ndb(arguments: &[&str], data: &Path) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    command.args(arguments).arg("--data-dir").arg(data);
    command.output().expect("the binary runs")
}

fn printed(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

struct Cluster {
    folder: Folder,
    token: String,
}

impl Cluster {
    fn data(&self, node: usize) -> PathBuf {
        self.folder.path().join(format!("node{node}"))
    }

    /// Node n has n cores.
    fn start(&self, node: usize, other: Option<&Server>) -> Server {
        let cores = node.to_string();
        let options = ["--cluster-port", "0", "--resp-port", "0", "--cores", &cores];
        let mut command = serving(&self.data(node), &options);
        if let Some(other) = other {
            let peer = address(&other.ready, "peer=").to_string();
            command.args(["--join", &peer, "--join-token", &self.token]);
        }
        Server::launch(&mut command).expect("the node starts")
    }
}

/// Repeats a query until it has this one value.
async fn until(server: &Server, sql: &str, expected: &str) {
    let began = Instant::now();
    while rows(&server.connect().await, sql).await != [[Some(expected.to_owned())]] {
        assert!(began.elapsed() < PATIENCE, "{sql} does not give {expected}");
        // reason: nothing tells a client of these changes.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Makes three nodes of a single one that has data and a change stream.
async fn grow() -> (Cluster, Vec<Server>) {
    let mut cluster = Cluster {
        folder: Folder::new("cluster"),
        token: String::new(),
    };
    let start = Start {
        cores: 2,
        io: "auto",
    };
    let single = Server::start(&cluster.data(1), start);
    let client = single.connect().await;
    for sql in [
        "CREATE TABLE t (id INT PRIMARY KEY, n INT)",
        "CREATE CHANGE STREAM changes ON t",
        "INSERT INTO t SELECT id, 0 FROM generate_series(1, 100) id",
    ] {
        client.batch_execute(sql).await.expect(sql);
    }
    assert!(!ndb(&["cluster", "init"], &cluster.data(1)).status.success());
    single.kill();
    cluster.token = printed(&ndb(&["cluster", "init"], &cluster.data(1)));
    let mut nodes = vec![cluster.start(1, None)];
    nodes.push(cluster.start(2, nodes.first()));
    // A follower passes the request on.
    nodes.push(cluster.start(3, nodes.last()));
    let voters = "SELECT count(*) FROM ndb_nodes WHERE role <> 'learner' AND problem IS NULL";
    until(&nodes[2], voters, "3").await;
    (cluster, nodes)
}

async fn add_once(server: &Server) -> serde_json::Value {
    let headers = format!("{JSON}Idempotency-Key: once\r\n");
    let body = json!({"sql": "UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n"}).to_string();
    let reply = request(server, "POST /v1/query", &headers, body.as_bytes()).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    reply.json()["rows"].clone()
}

#[tokio::test]
async fn every_protocol_goes_on_after_the_leader_is_killed() {
    let (cluster, mut nodes) = grow().await;
    let addresses: Vec<String> = nodes.iter().map(|node| node.native.to_string()).collect();
    let sdk = Client::connect(&addresses.join(","))
        .await
        .expect("a node answers");
    let backup = cluster.folder.path().join("backup");
    let back_up = format!("BACKUP TO '{}'", backup.display());
    sdk.execute(&back_up, &[]).await.expect("a backup");
    let all = "UPDATE t SET n = n + 10";
    assert_eq!(sdk.execute(all, &[]).await.expect("an update"), 100);
    assert_eq!(add_once(&nodes[1]).await, json!([[11]]));
    let mut redis = resp::Client::connect(&nodes[2]).await;
    assert_eq!(redis.ask("SET greeting hello").await, resp::text("OK"));

    let leader = rows(
        &nodes[0].connect().await,
        "SELECT id FROM ndb_nodes WHERE role = 'leader'",
    )
    .await;
    let leader: usize = leader[0][0]
        .as_deref()
        .and_then(|id| id.parse().ok())
        .expect("a number");
    nodes.remove(leader - 1).kill();
    assert!(
        sdk.ping().await.is_err(),
        "the end of a session is reported"
    );
    assert_eq!(sdk.execute(all, &[]).await.expect("it connects again"), 100);
    assert_eq!(add_once(&nodes[0]).await, json!([[11]]));
    let mut redis = resp::Client::connect(&nodes[1]).await;
    assert_eq!(redis.ask("GET greeting").await, resp::text("hello"));
    // The new leader's WAL has the events from before it joined, and those that it has followed.
    until(&nodes[1], "SELECT count(*) FROM STREAM changes", "301").await;

    nodes.push(cluster.start(leader, None));
    until(
        &nodes[2],
        "SELECT count(*) FROM ndb_nodes WHERE problem IS NULL",
        "3",
    )
    .await;
    assert_eq!(sdk.execute("CHECK CLUSTER", &[]).await.expect("a check"), 0);
    sdk.execute(&back_up, &[])
        .await
        .expect("a backup by another node");
    for node in nodes {
        assert!(node.terminate().success());
    }
    let restored = cluster.folder.path().join("restored");
    printed(&ndb(&["restore", &backup.to_string_lossy()], &restored));
    let single = Server::launch(&mut serving(&restored, &[])).expect("it is a single node");
    until(&single, "SELECT sum(n) FROM t", "2001").await;
}

#[test]
fn a_node_joins_only_with_the_token_and_an_empty_folder() {
    let folder = Folder::new("join");
    let [first, other, new] = ["first", "other", "new"].map(|name| folder.path().join(name));
    let [token, foreign] = [&first, &other].map(|data| printed(&ndb(&["cluster", "init"], data)));
    let server = Server::launch(&mut serving(&first, &["--cluster-port", "0"])).expect("a node");
    let peer = address(&server.ready, "peer=").to_string();
    let refusal = |data: &Path, token: &str| {
        let options = [
            "--cluster-port",
            "0",
            "--join",
            &peer,
            "--join-token",
            token,
        ];
        let output = serving(data, &options).output().expect("it runs");
        assert!(!output.status.success());
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    assert!(refusal(&new, &foreign).contains("not that of the cluster"));
    // The secret is at the token's end.
    let at = token.len() - 5;
    let letter = if &token[at..=at] == "A" { "B" } else { "A" };
    let guessed = format!("{}{letter}{}", &token[..at], &token[at + 1..]);
    assert!(refusal(&new, &guessed).contains("the join token is wrong"));
    std::fs::remove_dir_all(other.join("raft")).expect("it is a single node again");
    assert!(refusal(&other, &token).contains("is a data directory already"));
}
