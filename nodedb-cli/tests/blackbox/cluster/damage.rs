//! A leader with damaged files does not pass them on.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::limits::{HEALTHY, until_readiness};
use super::{grow, leader_of, printed, until};
use crate::damage::ndb;
use crate::load::rows;

const TEXT: &str = "QZXJKWVYPLMH";

/// Changes a byte wherever those files of a folder whose names end with `suffix` have [`TEXT`]. Returns the number of these
/// places.
fn damage(folder: &Path, suffix: &str) -> usize {
    let mut count = 0;
    for entry in fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        if !path.to_string_lossy().ends_with(suffix) {
            continue;
        }
        // A spare segment may be renamed meanwhile.
        let bytes = fs::read(&path).unwrap_or_default();
        let windows = bytes.windows(TEXT.len()).zip(0..);
        for (_, at) in windows.filter(|(window, _)| *window == TEXT.as_bytes()) {
            let file = File::options().write(true).open(&path).expect("a file");
            file.write_all_at(b"?", at).expect("it is written");
            count += 1;
        }
    }
    count
}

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
    let (cluster, nodes) = grow().await;
    let fill = format!(
        "CREATE TABLE IF NOT EXISTS texts AS SELECT '{TEXT}'::text AS body; SELECT count(*) FROM texts"
    );
    until(&nodes[0], &fill, "1").await;
    let leader = leader_of(&nodes).await;
    let client = nodes[leader - 1].connect().await;
    client.batch_execute("CHECKPOINT").await.expect("it leads");
    assert!(damage(&cluster.data(leader).join(folder), "") > 0);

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

#[tokio::test]
async fn a_snapshot_leaves_out_retained_log_that_is_damaged() {
    if !nodedb_testing::is_full() {
        return;
    }
    let (cluster, nodes) = grow().await;
    let fill = format!(
        "CREATE TABLE IF NOT EXISTS texts AS SELECT '{TEXT}'::text AS body; SELECT count(*) FROM texts"
    );
    until(&nodes[0], &fill, "1").await;
    let leader = leader_of(&nodes).await;
    // The log goes on in new segments, and the stream retains the old ones.
    let client = nodes[leader - 1].connect().await;
    client.batch_execute("VACUUM FULL").await.expect("it leads");
    // A background job may have logged the text again in a new segment.
    assert!(damage(&cluster.data(leader).join("wal"), "-00000000.log") > 0);

    let joined = cluster.start(4, Some(&nodes[leader - 1]));
    until(&joined, HEALTHY, "4").await;
    assert_eq!(leader_of(&nodes).await, leader);
    assert!(rows(&client, "CHECK CLUSTER").await.is_empty());
    // The stream does not take the log that was left out for log that retention has removed.
    printed(&super::ndb(&["cluster", "transfer", "4"], &cluster.data(4)));
    until(
        &joined,
        "SELECT id FROM ndb_nodes WHERE role = 'leader'",
        "4",
    )
    .await;
    until(&joined, "SELECT count(*) FROM STREAM changes", "55000").await;
    joined.kill();
    let (is_good, said) = ndb(&["check"], &cluster.data(4));
    assert!(is_good, "{said}");
}
