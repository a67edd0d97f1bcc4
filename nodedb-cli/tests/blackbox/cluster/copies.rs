//! A copy of a cluster's data directory leaves the files of the original alone (O4).

use super::{Cluster, ndb, printed, reserve_processor, until};
use crate::load::rows;
use crate::server::Folder;

const SETS: &str = "SELECT coalesce(string_agg(concat_ws(' ', table_name, state, inherited), ', '), '') FROM ndb_file_sets";

#[tokio::test]
async fn a_copied_node_deletes_only_the_cold_files_that_it_has_written() {
    let cluster = Cluster {
        folder: Folder::new("copied-cluster"),
        token: String::new(),
        _processor: reserve_processor().await,
    };
    printed(&ndb(&["cluster", "init"], &cluster.data(1)));
    let original = cluster.start(1, None);
    until(&original, "SELECT 1", "1").await;
    let lake = cluster.folder.path().join("lake");
    let cold = |name: &str| {
        format!("CREATE TABLE {name} AS SELECT 7 AS n; ALTER TABLE {name} SET TABLESPACE lake")
    };
    let tablespace = format!(
        "CREATE TABLESPACE lake LOCATION 'file://{}' WITH (keep = '0')",
        lake.display()
    );
    for sql in [tablespace, cold("old")] {
        rows(&original.connect().await, &sql).await;
    }
    original.kill();
    let mut copying = std::process::Command::new("cp");
    copying.arg("-a").args([cluster.data(1), cluster.data(2)]);
    assert!(copying.status().expect("cp").success());

    let copy = cluster.start(2, None);
    until(&copy, "DROP TABLE IF EXISTS old; SELECT 1", "1").await;
    until(&copy, SETS, "old released t").await;
    rows(&copy.connect().await, &cold("new")).await;
    // A restart makes no further copy.
    copy.kill();
    let copy = cluster.start(2, None);
    until(&copy, "DROP TABLE IF EXISTS new; SELECT 1", "1").await;
    until(&copy, SETS, "old released t").await;
    copy.kill();

    let original = cluster.start(1, None);
    until(&original, "SELECT n FROM old", "7").await;
    until(&original, "DROP TABLE IF EXISTS old; SELECT 1", "1").await;
    until(&original, SETS, "").await;
}
