//! A leader with damaged files does not pass them on.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use super::limits::until_readiness;
use super::{grow, leader_of, until};
use crate::damage::ndb;

#[tokio::test]
async fn a_leader_with_a_damaged_page_leaves_the_snapshot_to_another_node() {
    join_after_damage_to("store").await;
}

#[tokio::test]
async fn a_leader_with_a_damaged_log_leaves_the_snapshot_to_another_node() {
    join_after_damage_to("wal").await;
}

async fn join_after_damage_to(folder: &str) {
    if !nodedb_testing::is_full() {
        return;
    }
    const TEXT: &str = "QZXJKWVYPLMH";
    let (cluster, nodes) = grow().await;
    let fill = format!(
        "CREATE TABLE IF NOT EXISTS texts AS SELECT '{TEXT}'::text AS body; SELECT count(*) FROM texts"
    );
    until(&nodes[0], &fill, "1").await;
    let leader = leader_of(&nodes).await;
    let client = nodes[leader - 1].connect().await;
    client.batch_execute("CHECKPOINT").await.expect("it leads");
    assert!(damage(&cluster.data(leader).join(folder)) > 0);

    let joined = cluster.start(4, Some(&nodes[leader - 1]));
    // After its tenure the node replays its log, and stops if the damage lies in that part.
    if folder != "wal" {
        until_readiness(&nodes[leader - 1], "its files are damaged").await;
    }
    until(&joined, "SELECT body FROM texts", TEXT).await;
    joined.kill();
    let (is_good, said) = ndb(&["check"], &cluster.data(4));
    assert!(is_good, "{said}");
}
