//! Nodes that come back from older files, a clone, and a node whose history the cluster has lost.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use nodedb_testing::is_full;

use super::limits::{HEALTHY, refusal, until_readiness};
use super::{Cluster, grow, leader_of, ndb, printed, until};
use crate::http::request;
use crate::load::rows;
use crate::server::{HANG_MAX, Server};

/// Makes `to` equal to `from`. Files are overwritten in place, so they look like those of a volume that was rolled back.
pub(super) fn put_back(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder");
    let entries = |folder: &Path| fs::read_dir(folder).expect("a folder").flatten();
    for newer in entries(to).filter(|entry| !from.join(entry.file_name()).exists()) {
        let removed = fs::remove_file(newer.path());
        let removed = removed.or_else(|_| fs::remove_dir_all(newer.path()));
        removed.expect("it is removed");
    }
    for entry in entries(from).filter(|entry| entry.file_name() != "reserve") {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            put_back(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).expect("it is copied");
        }
    }
}

/// A cluster whose nodes can be stopped by their numbers, and the numbers of the leader and the followers.
async fn numbered() -> (Cluster, Vec<Option<Server>>, [usize; 3]) {
    let (cluster, nodes) = grow().await;
    let leader = leader_of(&nodes).await;
    let nodes = [None].into_iter().chain(nodes.into_iter().map(Some));
    let order = [0, 1, 2].map(|step| (leader - 1 + step) % 3 + 1);
    (cluster, nodes.collect(), order)
}

fn running(nodes: &[Option<Server>], node: usize) -> &Server {
    nodes[node].as_ref().expect("it runs")
}

/// The Raft term of a node. It has no metrics while it loads its data.
async fn term(server: &Server) -> u64 {
    let began = Instant::now();
    loop {
        let metrics = request(server, "GET /metrics", "", b"").await.body;
        let mut lines = metrics.lines();
        if let Some(term) = lines.find_map(|line| line.strip_prefix("ndb_raft_term ")) {
            return term.parse().expect("a number");
        }
        assert!(began.elapsed() < HANG_MAX, "{metrics}");
        // reason: nothing tells a client that the data is loaded.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn an_older_directory_does_not_vote_and_a_clone_does_not_run() {
    let (cluster, mut nodes, [leader, outdated, away]) = numbered().await;
    let copy = cluster.folder.path().join("copy");
    nodes[outdated] = None;
    put_back(&cluster.data(outdated), &copy);
    nodes[outdated] = Some(cluster.start(outdated, None));
    // It has seen that start before the node was ready.
    nodes[away] = None;
    let update = "UPDATE t SET n = 1; SELECT sum(n) FROM t";
    until(running(&nodes, leader), update, "100").await;
    (nodes[leader], nodes[outdated]) = (None, None);

    put_back(&copy, &cluster.data(outdated));
    for node in [away, outdated] {
        nodes[node] = Some(cluster.start(node, None));
    }
    until_readiness(running(&nodes, outdated), "does not vote").await;
    if is_full() {
        until(running(&nodes, away), "SELECT 1", "57P03").await;
    }
    nodes[leader] = Some(cluster.start(leader, None));
    until(running(&nodes, away), HEALTHY, "3").await;
    until(running(&nodes, away), "SELECT sum(n) FROM t", "100").await;
    let client = running(&nodes, away).connect().await;
    assert!(rows(&client, "CHECK CLUSTER").await.is_empty());

    if is_full() {
        let mut clone = crate::server::serving(&copy, &["--cluster-port", "0", "--cores", "1"]);
        let said = refusal(&mut clone);
        assert!(said.contains("is already running at"), "{said}");

        // The log notes within seconds how far the data files are.
        rows(&client, "SELECT pg_sleep(3)").await;
        nodes[outdated] = None;
        for folder in ["wal", "store", "inventory"] {
            put_back(&copy.join(folder), &cluster.data(outdated).join(folder));
        }
        fs::copy(copy.join("synced"), cluster.data(outdated).join("synced")).expect("it is copied");
        let said = refusal(&mut cluster.command(outdated));
        assert!(
            said.contains("are missing from the folders wal and store"),
            "{said}"
        );
    }
}

#[tokio::test]
async fn a_node_stops_if_the_cluster_has_lost_its_commits() {
    if !is_full() {
        return;
    }
    let (cluster, mut nodes, [leader, first, second]) = numbered().await;
    let copy = |node: usize| cluster.folder.path().join(format!("copy{node}"));
    // Both followers go back, so neither knows better.
    (nodes[first], nodes[second]) = (None, None);
    for node in [first, second] {
        put_back(&cluster.data(node), &copy(node));
    }
    nodes[first] = Some(cluster.start(first, None));
    let update = "UPDATE t SET n = 1; SELECT sum(n) FROM t";
    until(running(&nodes, leader), update, "100").await;
    // A commit is acknowledged before the leader applies it. A later read waits for that.
    until(running(&nodes, leader), "SELECT sum(n) FROM t", "100").await;
    nodes[leader] = None;
    let lost_term = term(running(&nodes, first)).await;
    nodes[first] = None;
    put_back(&copy(first), &cluster.data(first));
    // The history with the higher term wins. The cluster holds elections until that is its own.
    loop {
        (nodes[first], nodes[second]) = (None, None);
        for node in [first, second] {
            let started = Server::launch(cluster.command(node).args(["--raft-log", "1MB"]));
            nodes[node] = Some(started.expect("it starts"));
        }
        until(running(&nodes, first), "SELECT sum(n) FROM t", "0").await;
        if term(running(&nodes, first)).await > lost_term {
            break;
        }
    }
    let stops = || {
        let said = refusal(&mut cluster.command(leader));
        assert!(said.contains("another history than this node"), "{said}");
    };
    // Its log is unchanged, so each start ends in the same way.
    stops();
    stops();

    // The cluster purges its log beyond the end of that node's, and can only send a snapshot.
    // The starts above may have caused an election.
    let update = "UPDATE t SET n = n + 1 WHERE id = 1; SELECT 1";
    for _ in 0..50 {
        until(running(&nodes, first), update, "1").await;
    }
    rows(&running(&nodes, first).connect().await, "VACUUM FULL").await;
    stops();
}

#[tokio::test]
async fn old_nodes_and_a_recovered_one_do_not_mix() {
    if !is_full() {
        return;
    }
    let (cluster, nodes) = grow().await;
    drop(nodes);
    let recover = ["cluster", "recover", "--accept-data-loss"];
    printed(&ndb(&recover, &cluster.data(1)));
    // All three listen where they did before.
    let [recovered, old, _other] = [1, 2, 3].map(|node| cluster.start(node, None));
    let set = |n: u32| format!("UPDATE t SET n = {n}; SELECT sum(n) FROM t");
    until(&recovered, &set(1), "100").await;
    until(&old, &set(2), "200").await;
    until(&old, HEALTHY, "2").await;
    until(&recovered, "SELECT count(*) FROM ndb_nodes", "1").await;
    until(&recovered, "SELECT sum(n) FROM t", "100").await;
}

#[tokio::test]
async fn a_recovered_node_refuses_the_stream_positions_that_it_has_missed() {
    if !is_full() {
        return;
    }
    let (cluster, mut nodes, [leader, behind, _]) = numbered().await;
    nodes[behind].take().expect("it runs").kill();
    let set = |n: u32| format!("UPDATE t SET n = {n}; SELECT sum(n) FROM t");
    until(running(&nodes, leader), &set(1), "100").await;
    let client = running(&nodes, leader).connect().await;
    let found = rows(&client, "SELECT max(commit_ts) FROM STREAM changes").await;
    let position = found[0][0].as_deref().expect("a position");
    drop(nodes);
    let recover = ["cluster", "recover", "--accept-data-loss"];
    printed(&ndb(&recover, &cluster.data(behind)));
    let recovered = cluster.start(behind, None);
    until(&recovered, &set(2), "200").await;
    let read = format!("SELECT count(*) FROM STREAM changes SINCE {position}");
    until(&recovered, &read, "55000").await;
}

#[tokio::test]
async fn versions_have_wall_times_right_after_a_failover() {
    if !is_full() {
        return;
    }
    let (cluster, nodes, [_, next, _]) = numbered().await;
    let node = running(&nodes, next);
    let create =
        "CREATE TABLE IF NOT EXISTS v (id int PRIMARY KEY) WITH SYSTEM VERSIONING; SELECT 1";
    until(node, create, "1").await;
    printed(&ndb(
        &["cluster", "transfer", &next.to_string()],
        &cluster.data(next),
    ));
    for id in ["1", "2"] {
        let insert =
            format!("INSERT INTO v VALUES ({id}) ON CONFLICT DO NOTHING; SELECT max(id) FROM v");
        until(node, &insert, id).await;
    }
    let sql = "SELECT count(*), (SELECT max(row_start) <= now() FROM v) \
         FROM v FOR SYSTEM_TIME AS OF (SELECT row_start FROM v WHERE id = 1)";
    let found = rows(&node.connect().await, sql).await;
    assert_eq!(found, [["1", "t"].map(|value| Some(value.to_owned()))]);
}

#[tokio::test]
async fn a_cluster_from_an_older_copy_leaves_the_backup_of_its_lost_commits_alone() {
    if !is_full() {
        return;
    }
    let (cluster, nodes) = grow().await;
    drop(nodes);
    let path = |name: &str| cluster.folder.path().join(name);
    let back_up = |name: &str| format!("BACKUP TO '{}'", path(name).display());
    let restart = |goes_back: bool| {
        for node in 1..=3 {
            let (data, copy) = (cluster.data(node), path(&format!("copy{node}")));
            if goes_back {
                put_back(&copy, &data);
            } else {
                put_back(&data, &copy);
            }
        }
        [1, 2, 3].map(|node| cluster.start(node, None))
    };
    let first = restart(false);
    until(&first[0], "UPDATE t SET n = 1; SELECT sum(n) FROM t", "100").await;
    rows(&first[0].connect().await, &back_up("backup")).await;
    drop(first);

    let second = restart(true);
    // It writes more than the cluster had written since the copy.
    for sum in ["200", "300", "400"] {
        let update = format!("UPDATE t SET n = {sum} / 100; SELECT sum(n) FROM t");
        until(&second[0], &update, sum).await;
    }
    until(&second[0], &back_up("backup"), "55000").await;
    rows(&second[0].connect().await, &back_up("new")).await;
    drop(second);
    for (name, sum) in [("backup", "100"), ("new", "400")] {
        let restored = path(&format!("restored-{name}"));
        printed(&ndb(&["restore", &path(name).to_string_lossy()], &restored));
        let single = Server::launch(&mut crate::server::serving(&restored, &[]));
        until(&single.expect("it starts"), "SELECT sum(n) FROM t", sum).await;
    }
}
