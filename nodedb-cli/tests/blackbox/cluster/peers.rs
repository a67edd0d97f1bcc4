//! A cluster is one peer. Its leader pulls and answers, also after a failover.

use super::{grow, leader_of, until};
use crate::load::rows;
use crate::server::{Server, serving};

const TABLE: &str =
    "CREATE TABLE stock (id INT PRIMARY KEY, n BIGINT) WITH (sync = 'peers', sync_counters = 'n')";
const SUM: &str = "SELECT sum(n) FROM stock";

#[tokio::test]
async fn a_cluster_and_a_single_node_stay_peers_after_a_failover() {
    let (cluster, mut nodes) = grow().await;
    let single = Server::launch(&mut serving(&cluster.data(9), &["--cores", "1"])).expect("a node");
    let leader = leader_of(&nodes).await;
    let killed = nodes.remove(leader - 1);
    let follower = &nodes[0];
    for (own, other) in [(follower, &single), (&single, follower)] {
        let peer = format!(
            "CREATE PEER p CONNECTION 'http://{}' FOR TABLE stock",
            other.http
        );
        rows(
            &own.connect().await,
            &format!("{TABLE}; {peer}; INSERT INTO stock VALUES (1, 1)"),
        )
        .await;
    }
    for node in [follower, &single] {
        until(node, SUM, "2").await;
    }
    killed.kill();
    rows(&single.connect().await, "UPDATE stock SET n = n + 10").await;
    until(follower, SUM, "12").await;
    // It adds only once, however often it is repeated.
    let add = format!("UPDATE stock SET n = n + 100 WHERE n = 12; {SUM}");
    until(follower, &add, "112").await;
    until(&single, SUM, "112").await;
}
