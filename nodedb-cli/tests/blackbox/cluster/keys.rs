//! Replacing the keys of a running cluster.

use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nodedb_testing::is_full;

use super::ancestry::put_back;
use super::limits::{HEALTHY, refusal};
use super::{Cluster, grow, leader_of, ndb, printed, reserve_processor, until};
use crate::load::rows;
use crate::server::{Folder, HANG_MAX, Server, address};

const GENERATIONS: &str = "SELECT string_agg(key_generation::text, ' ' ORDER BY key_generation) FROM ndb_nodes WHERE problem IS NULL";

/// A cluster whose first node has not started yet.
async fn founded() -> Cluster {
    let mut cluster = Cluster {
        folder: Folder::new("keys"),
        token: String::new(),
        _processor: reserve_processor().await,
    };
    cluster.token = printed(&ndb(&["cluster", "init"], &cluster.data(1)));
    cluster
}

fn assert_token_is_refused(cluster: &Cluster, member: &Server) {
    let peer = address(&member.ready, "peer=").to_string();
    let mut intruder = cluster.command(4);
    intruder.args(["--join", &peer, "--join-token", &cluster.token]);
    let said = refusal(&mut intruder);
    assert!(said.contains("its keys have been replaced"), "{said}");
}

#[tokio::test]
async fn new_keys_replace_the_token_and_end_no_session() {
    let cluster = founded().await;
    let first = cluster.start(1, None);
    let _second = cluster.start(2, Some(&first));
    until(&first, HEALTHY, "2").await;
    let client = first.connect().await;
    let rotated = rows(&client, "ROTATE CLUSTER KEYS").await;
    assert_eq!(rotated, [[Some("2".to_owned()), None]]);
    assert_token_is_refused(&cluster, &first);
    if is_full() {
        // The connections with the old keys end meanwhile.
        rows(&client, "SELECT pg_sleep(25)").await;
    }
    until(&first, GENERATIONS, "2 2").await;
    assert_eq!(rows(&client, "SELECT 1").await.len(), 1);
}

#[tokio::test]
async fn new_keys_reach_a_node_that_was_down_and_keep_a_removed_one_out() {
    if !is_full() {
        return;
    }
    let (mut cluster, mut nodes) = grow().await;
    until(&nodes[0], GENERATIONS, "1 1 1").await;
    let away = leader_of(&nodes).await % 3 + 1;
    nodes.remove(away - 1).kill();
    let client = nodes[0].connect().await;
    let rotated = rows(&client, "ROTATE CLUSTER KEYS").await;
    assert_eq!(rotated, [[Some("2".to_owned()), Some(away.to_string())]]);
    assert_token_is_refused(&cluster, &nodes[0]);

    // The old token may stay in the definition of a member's service.
    let back = cluster.start(away, nodes.first());
    until(&back, GENERATIONS, "2 2 2").await;
    // No session has ended.
    assert_eq!(rows(&client, "SELECT 1").await.len(), 1);

    back.kill();
    let member = cluster.data(away % 3 + 1);
    printed(&ndb(&["cluster", "remove", &away.to_string()], &member));
    let said = refusal(&mut cluster.command(away));
    assert!(said.contains("was removed from its cluster"), "{said}");
    let kept = printed(&ndb(&["cluster", "token"], &cluster.data(away)));
    assert_eq!(kept, printed(&ndb(&["cluster", "token"], &member)));
    cluster.token = printed(&ndb(&["cluster", "rotate-keys"], &member));
    assert_ne!(cluster.token, kept);
    nodes.push(cluster.start(4, nodes.first()));
    until(&nodes[2], GENERATIONS, "3 3 3").await;

    // The keys are durable.
    drop(nodes);
    let members = (1..=4).filter(|node| *node != away);
    let nodes: Vec<_> = members.map(|node| cluster.start(node, None)).collect();
    until(&nodes[0], GENERATIONS, "3 3 3").await;
}

#[tokio::test]
async fn a_rotation_goes_on_after_a_crash_of_all_nodes() {
    if !is_full() {
        return;
    }
    let cluster = founded().await;
    let first = cluster.start(1, None);
    let second = cluster.start(2, Some(&first));
    until(&first, HEALTHY, "2").await;
    let keys = || fs::read(cluster.data(1).join("raft/identity")).expect("a file");
    let (before, began) = (keys(), Instant::now());
    let mut asking = Command::new(env!("CARGO_BIN_EXE_ndb"));
    asking.args(["cluster", "rotate-keys", "--data-dir"]);
    asking.arg(cluster.data(1)).stdout(Stdio::null());
    let mut asking = asking.spawn().expect("it runs");
    while keys() == before && began.elapsed() < HANG_MAX {
        // reason: a file tells nobody that it has changed.
        std::thread::sleep(Duration::from_millis(1));
    }
    asking.kill().expect("it is a child");
    drop((second, first));
    asking.wait().expect("it ends");

    let nodes = [1, 2].map(|node| cluster.start(node, None));
    until(&nodes[0], GENERATIONS, "2 2").await;
    assert_token_is_refused(&cluster, &nodes[1]);
}

#[tokio::test]
async fn a_holder_of_the_old_authority_cannot_pose_as_a_member() {
    if !is_full() {
        return;
    }
    let cluster = founded().await;
    // A copy of the first node issues a certificate for node 2.
    let (thief, minted, genuine) = (5, 6, 7);
    put_back(&cluster.data(1), &cluster.data(thief));
    let stolen = cluster.start(thief, None);
    cluster.start(minted, Some(&stolen)).kill();
    stolen.kill();

    let first = cluster.start(1, None);
    let [_second, third] = [2, 3].map(|node| cluster.start(node, Some(&first)));
    until(&first, HEALTHY, "3").await;
    let raft = |node: usize| cluster.data(node).join("raft");
    fs::create_dir_all(raft(genuine)).expect("a folder");
    for (file, to) in [
        ("identity", genuine),
        ("address", genuine),
        ("address", minted),
    ] {
        fs::copy(raft(2).join(file), raft(to).join(file)).expect("it is copied");
    }
    // The old generation stays in use for the absent node.
    third.kill();
    printed(&ndb(&["cluster", "rotate-keys"], &cluster.data(1)));
    let is_answered = |node: usize| {
        let status = ndb(&["cluster", "status"], &cluster.data(node));
        status.status.success()
    };
    assert!(is_answered(genuine) && !is_answered(minted));
}
