//! Clients that connect to a node of the wrong Raft group. `oracles/groups/routing/` has more clients, and trust.

use std::process::Command;
use std::time::{Duration, Instant};

use nodedb_client::Client;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio_postgres::NoTls;
use tokio_postgres::error::SqlState;

use super::groups::until_in;
use super::{ndb, printed, reserve_processor, until};
use crate::http::{Reply, SQL, request};
use crate::load::rows;
use crate::resp;
use crate::server::{Folder, HANG_MAX, Server, address, serving};

const SHOP: &str = "Database: shop\r\n";

async fn connect(
    server: &Server,
    more: &str,
) -> Result<tokio_postgres::Client, tokio_postgres::Error> {
    let (host, port) = (server.pg.ip(), server.pg.port());
    let config = format!("host={host} port={port} user=nodedb dbname=shop {more}");
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

async fn query(server: &Server, sql: &str) -> Reply {
    let headers = format!("{SQL}{SHOP}");
    request(server, "POST /v1/query", &headers, sql.as_bytes()).await
}

/// Repeats an attempt until it gives something. The lead may move meanwhile.
async fn eventually<T>(what: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(found) = attempt().await {
            return found;
        }
        assert!(began.elapsed() < HANG_MAX, "waited in vain for {what}");
        // reason: nothing tells a client of these changes.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Starts one node of group 0, and three of group 1, which has the database `shop`.
async fn two_groups(folder: &Folder) -> (Server, Vec<Server>) {
    let data = |name: &str| folder.path().join(name);
    let start = |name: &str, more: &[&str]| {
        let mut command = serving(&data(name), &["--cluster-port", "0", "--cores", "1"]);
        command.args(["--resp-port", "0", "--points-port", "0"]);
        Server::launch(command.args(more)).expect("the node starts")
    };
    let token = printed(&ndb(&["cluster", "init"], &data("first")));
    let first = start("first", &[]);
    printed(&ndb(&["cluster", "group", "add"], &data("first")));
    let peer = address(&first.ready, "peer=").to_string();
    let joining = ["--join", &peer, "--join-token", &token, "--group", "1"];
    let owners = Vec::from_iter(["a", "b", "c"].map(|name| start(name, &joining)));
    // Through group 1, whose default database is in group 0.
    let create = "CREATE DATABASE shop WITH raft_group = 1";
    rows(&owners[2].connect().await, create).await;
    let voters = "SELECT count(*) FROM ndb_nodes WHERE role <> 'learner' AND problem IS NULL";
    until_in(&first, "shop", voters, "3").await;
    (first, owners)
}

#[tokio::test]
async fn every_client_reaches_its_group_and_goes_on_after_a_leader_is_killed() {
    let _processor = reserve_processor().await;
    let folder = Folder::new("routing");
    let (first, mut owners) = two_groups(&folder).await;

    let url = format!("ndb://{}/shop", first.native);
    // A client with a list of nodes connects again.
    let list = format!("ndb://{0},{0}/shop", first.native);
    let sdk = Client::connect(&list).await.expect("group 0 relays it");
    let create = "CREATE TABLE t AS SELECT id, 1 AS n FROM generate_series(1, 100) id";
    sdk.execute(create, &[]).await.expect(create);
    let of_group_0 = sdk.connect_again(Some("nodedb")).await.expect("a client");
    let missing = of_group_0.execute("SELECT FROM t", &[]).await;
    assert_eq!(missing.expect_err("it is in shop").sqlstate(), "42P01");
    let mut shell = Command::new(env!("CARGO_BIN_EXE_ndb"));
    shell.args(["sql", "--format", "csv", "--url", &url]);
    let shown = shell.args(["-c", "SELECT sum(n) FROM t"]).output();
    assert_eq!(printed(&shown.expect("the binary runs")), "sum\n100");

    // These protocols name no database.
    for (at, owner) in owners.iter().enumerate() {
        let mut redis = resp::Client::connect(owner).await;
        assert_eq!(redis.ask(&format!("SET k{at} v")).await, resp::text("OK"));
        let points = tokio::net::TcpStream::connect(address(&owner.ready, "points="));
        let line = format!("heat,node=n{at} value=1\n");
        let mut points = points.await.expect("it listens");
        points.write_all(line.as_bytes()).await.expect("a point");
        points.shutdown().await.expect("its end");
        // The server closes the connection when it has written the point.
        let _ = tokio::io::AsyncReadExt::read(&mut points, &mut [0]).await;
    }
    let mut redis = resp::Client::connect(&first).await;
    assert_eq!(redis.ask("GET k2").await, resp::text("v"));
    until(&first, "SELECT count(*) FROM heat", "3").await;

    reads_on_a_follower_and_cancels(&first).await;

    let client = connect(&first, "").await.expect("group 0 relays it");
    let leader = leader_among(&owners, &client).await;
    rows(&client, "BEGIN; UPDATE t SET n = 1000").await;
    owners.remove(leader).kill();
    assert!(client.batch_execute("COMMIT").await.is_err());
    assert!(
        sdk.ping().await.is_err(),
        "the end of a session is reported"
    );
    until_in(&first, "shop", "SELECT sum(n) FROM t", "100").await;
    let all = "UPDATE t SET n = 2";
    assert_eq!(sdk.execute(all, &[]).await.expect("it connects again"), 100);
    let reply = query(&first, "SELECT sum(n)::int FROM t").await;
    assert_eq!(reply.json()["rows"], json!([[200]]), "{reply:?}");

    // Without a majority, group 1 fails only what needs it. Its last leader still relays the clients of group 0.
    let client = connect(&first, "").await.expect("group 0 relays it");
    let follower = 1 - leader_among(&owners, &client).await;
    owners.remove(follower).kill();
    eventually("a refusal", async || {
        let refused = connect(&first, "").await.err()?;
        (refused.code() == Some(&SqlState::CANNOT_CONNECT_NOW)).then_some(())
    })
    .await;
    let (over_http, over_native) = tokio::join!(query(&first, "SELECT 1"), Client::connect(&url));
    over_http.refused(503, "57P03");
    assert!(over_native.is_err_and(|failure| failure.sqlstate() == "57P03"));
    until(&owners[0], "SELECT current_database()", "nodedb").await;
    for _ in 0..2 {
        let reply = request(&owners[0], "POST /v1/query", SQL, b"SELECT 7").await;
        assert_eq!(reply.json()["rows"], json!([[7]]), "{reply:?}");
    }
}

/// The position of the leader of the client's group.
async fn leader_among(nodes: &[Server], client: &tokio_postgres::Client) -> usize {
    let leader = rows(client, "SELECT pg FROM ndb_nodes WHERE role = 'leader'").await;
    let is_leader = |node: &Server| leader[0][0] == Some(node.pg.to_string());
    nodes.iter().position(is_leader).expect("one of them")
}

async fn reads_on_a_follower_and_cancels(first: &Server) {
    let reader = eventually("a follower", async || {
        let reader = connect(first, "options='-c follower_reads=on'").await;
        let reader = reader.ok()?;
        let refused = reader.batch_execute("DELETE FROM t WHERE false").await;
        let is_follower = refused.err()?.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION);
        is_follower.then_some(reader)
    })
    .await;
    assert_eq!(rows(&reader, "SELECT FROM t").await.len(), 100);
    let cancel = async {
        loop {
            let token = reader.cancel_token();
            token.cancel_query(NoTls).await.expect("it is sent");
            // reason: nothing tells when the statement has begun.
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let cancelled = tokio::select! {
        slept = reader.batch_execute("SELECT pg_sleep(300)") => slept.expect_err("it is cancelled"),
        () = cancel => unreachable!("it never ends"),
    };
    assert_eq!(cancelled.code(), Some(&SqlState::QUERY_CANCELED));
}
