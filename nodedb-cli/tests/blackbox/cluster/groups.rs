//! A cluster of several Raft groups. `oracles/groups/` tries every statement on the directory, and the faults.

use std::time::{Duration, Instant};

use tokio_postgres::{Client, Error, NoTls, SimpleQueryMessage};

use super::{Cluster, ndb, printed, reserve_processor, until};
use crate::server::{Folder, HANG_MAX, Server, address};
use crate::users::other_user;
use crate::users::revoked::{outcome, until_closed};

impl Cluster {
    /// Starts node `node` of the test as a node of `group`. It joins through `other`.
    pub(super) fn join_group(&self, node: usize, group: usize, other: &Server) -> Server {
        let (mut command, peer) = (self.command(node), address(&other.ready, "peer="));
        command.args(["--join", &peer.to_string(), "--join-token", &self.token]);
        command.args(["--group", &group.to_string()]);
        Server::launch(&mut command).expect("the node starts")
    }
}

/// Starts so many groups of one node each. Group g has node g + 1 of the test.
pub(super) async fn start(count: usize) -> (Cluster, Vec<Server>) {
    let mut cluster = Cluster {
        folder: Folder::new("groups"),
        token: String::new(),
        _processor: reserve_processor().await,
    };
    cluster.token = printed(&ndb(&["cluster", "init"], &cluster.data(1)));
    let mut nodes = vec![cluster.start(1, None)];
    for group in 1..count {
        // Any group passes the command and the join on.
        let added = ndb(&["cluster", "group", "add"], &cluster.data(group));
        assert_eq!(printed(&added), format!("group {group}"));
        nodes.push(cluster.join_group(group + 1, group, &nodes[group - 1]));
        let ready =
            "SELECT count(*) FROM ndb_groups WHERE problem IS NULL AND directory_version > 0";
        until(&nodes[0], ready, &(group + 1).to_string()).await;
    }
    (cluster, nodes)
}

pub(super) async fn open(server: &Server, user: &str, database: &str) -> Result<Client, Error> {
    let (host, port) = (server.pg.ip(), server.pg.port());
    let config = format!("host={host} port={port} user={user} dbname={database}");
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// Runs statements in a new session of the superuser. Returns the first value, or the SQLSTATE of the failure.
pub(super) async fn answer(server: &Server, database: &str, sql: &str) -> String {
    let run = async {
        open(server, "nodedb", database)
            .await?
            .simple_query(sql)
            .await
    };
    let first = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    };
    match run.await {
        Ok(messages) => messages.iter().find_map(first).unwrap_or_default(),
        Err(error) => (error.code()).map_or_else(|| error.to_string(), |own| own.code().to_owned()),
    }
}

/// Like [`until`], in any database.
pub(super) async fn until_in(server: &Server, database: &str, sql: &str, expected: &str) {
    let began = Instant::now();
    loop {
        let found = answer(server, database, sql).await;
        if found == expected {
            return;
        }
        assert!(began.elapsed() < HANG_MAX, "{sql} gives {found}");
        // reason: nothing tells a client of these changes.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Each step has a group, a database, statements, and what [`answer`] must return.
async fn check(nodes: &[Server], steps: &[(usize, &str, &str, &str)]) {
    for (group, database, sql, expected) in steps {
        assert_eq!(
            answer(&nodes[*group], database, sql).await,
            *expected,
            "{sql}"
        );
    }
}

#[tokio::test]
async fn a_superuser_drops_an_orphaned_database() {
    let (cluster, mut nodes) = start(2).await;
    let backup = cluster.folder.path().join("backup").display().to_string();
    let setup = [
        (0, "nodedb", "CREATE DATABASE home WITH raft_group = 1", ""),
        (0, "nodedb", "CREATE DATABASE gone WITH raft_group = 1", ""),
        (1, "gone", "CREATE TABLE t AS SELECT 1 AS n", ""),
    ];
    check(&nodes, &setup).await;
    let id = "SELECT oid FROM pg_database WHERE datname = 'gone'";
    let drop = format!(
        "DROP DATABASE orphaned_{}",
        answer(&nodes[1], "home", id).await
    );
    answer(&nodes[1], "home", &format!("BACKUP TO '{backup}'")).await;
    // Group 0 forgets a drop when all groups have its newest version. The last statement waits for that.
    let later = [
        (1, "home", &*drop, "3D000"),
        (0, "nodedb", "DROP DATABASE gone", ""),
        (0, "nodedb", "CREATE USER ada", ""),
    ];
    check(&nodes, &later).await;
    nodes.remove(1).kill();
    let (data, peer) = (
        cluster.data(3),
        address(&nodes[0].ready, "peer=").to_string(),
    );
    printed(&ndb(&["restore", &backup, "--group", "1"], &data));
    let recover = ["cluster", "recover", "--accept-data-loss"];
    let join = ["--join", &peer, "--join-token", &cluster.token];
    printed(&ndb(&[&recover[..], &join[..]].concat(), &data));
    let recovered = cluster.start(3, None);
    let tables = "SELECT count(*) FROM ndb_space WHERE kind = 'table' AND database = 'gone'";
    until_in(&recovered, "home", tables, "1").await;
    let ada = open(&recovered, "ada", "home").await.expect("a session");
    let refused = ada.simple_query(&drop).await.expect_err("no superuser");
    assert_eq!(refused.code().map(|own| own.code()), Some("42501"));
    assert_eq!(answer(&recovered, "home", &drop).await, "");
    until_in(&recovered, "home", tables, "0").await;
}

#[tokio::test]
async fn logins_end_in_every_group() {
    let (cluster, mut nodes) = start(2).await;
    let setup = [
        "CREATE DATABASE far WITH raft_group = 1",
        "CREATE USER ada",
        "CREATE USER bob PASSWORD 'old'",
    ];
    for sql in setup {
        assert_eq!(answer(&nodes[0], "nodedb", sql).await, "");
    }
    if other_user::is_root() {
        // This node relays the client to group 0.
        other_user::assert_only_root_is_trusted(nodes[1].pg);
    }
    let token = answer(
        &nodes[0],
        "nodedb",
        "CREATE TOKEN t FOR ada VALID FOR '1 day'",
    )
    .await;
    let log_in = async |user: &str, password: &str| {
        let (host, port) = (nodes[1].pg.ip(), nodes[1].pg.port());
        let config = format!("host={host} port={port} user={user} password={password} dbname=far");
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await.expect(user);
        tokio::spawn(connection);
        client
    };
    let by_token = log_in("token", &token).await;
    assert_eq!(
        outcome(&by_token, "CREATE TOKEN long VALID FOR '2 days'").await,
        "42501"
    );
    assert_eq!(
        answer(&nodes[0], "nodedb", "DROP TOKEN t FOR ada").await,
        ""
    );
    until_closed(&by_token).await;
    let (own, other) = (log_in("bob", "old").await, log_in("bob", "old").await);
    assert_eq!(outcome(&own, "ALTER ROLE bob PASSWORD 'new'").await, "");
    until_closed(&other).await;
    assert_eq!(outcome(&own, "SELECT current_user").await, "bob");

    // With low thresholds, a group is cut off after some seconds.
    nodes.remove(1).kill();
    let far = Server::launch(cluster.command(2).env("NODEDB_TEST_THRESHOLDS", "low"));
    let far = far.expect("the node starts");
    let admits_ada = async || {
        let began = Instant::now();
        loop {
            match open(&far, "ada", "far").await {
                Ok(client) => break client,
                Err(error) => assert!(began.elapsed() < HANG_MAX, "{error:?}"),
            }
            // reason: nothing tells a client of this change.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    // Until the node has its catalog, it relays clients through group 0.
    until_in(&far, "far", "SELECT 1", "1").await;
    let session = admits_ada().await;
    nodes.remove(0).kill();
    until_closed(&session).await;
    let refusal = open(&far, "ada", "far").await.expect_err("a refusal");
    assert_eq!(refusal.code().map(|own| own.code()), Some("57P03"));
    assert_eq!(answer(&far, "far", "SELECT 1").await, "1");
    let _first = cluster.start(1, None);
    admits_ada().await;
}

#[tokio::test]
async fn a_removal_in_any_group_replaces_the_keys() {
    let (mut cluster, nodes) = start(2).await;
    for (group, member) in nodes.iter().enumerate() {
        let _added = cluster.join_group(group + 3, group, member);
        let data = cluster.data(group + 1);
        let status = || printed(&ndb(&["cluster", "status"], &data));
        let began = Instant::now();
        while !status().contains("follower") {
            assert!(began.elapsed() < HANG_MAX, "the node does not vote");
        }
        printed(&ndb(&["cluster", "remove", "2"], &data));
        let token = printed(&ndb(&["cluster", "token"], &cluster.data(1)));
        assert_ne!(token, cluster.token, "group {group}");
        cluster.token = token;
    }
}

#[tokio::test]
async fn databases_are_placed_copied_and_dropped() {
    let (cluster, mut nodes) = start(3).await;
    let placed = "SELECT string_agg(name || raft_group, ' ' ORDER BY name) FROM ndb_databases WHERE length(name) = 1";
    #[rustfmt::skip]
    check(&nodes, &[
        (0, "nodedb", "CREATE DATABASE a", ""),
        (0, "nodedb", "CREATE DATABASE b", ""),
        (1, "b", "CREATE DATABASE c", ""),
        (2, "c", "CREATE DATABASE x WITH raft_group = 7", "42704"),
        (1, "b", "CREATE TABLE t AS SELECT generate_series(1, 1000) AS n", ""),
        (2, "c", "CREATE DATABASE x TEMPLATE b raft_group = 2", "0A000"),
        (2, "c", "CREATE DATABASE d TEMPLATE b", ""),
        (1, "d", "SELECT count(*) FROM t", "1000"),
        (0, "template1", "CREATE TABLE common (n INT)", ""),
        (2, "c", "CREATE DATABASE e", ""),
        (2, "c", placed, "a0 b1 c2 d1 e0"),
        (1, "d", "SELECT (pg_database_size('b') > 0 AND pg_database_size('c') IS NULL)::text", "true"),
        // The name gets another database, in another group.
        (2, "c", "DROP DATABASE b", ""),
        (2, "c", "CREATE DATABASE b TEMPLATE template0 raft_group = 2", ""),
        (2, "b", "TABLE t", "42P01"),
        (1, "d", placed, "a0 b2 c2 d1 e0"),
    ]).await;
    nodes.remove(1).kill();
    nodes.insert(1, cluster.start(2, None));
    until_in(&nodes[1], "d", "SELECT count(*) FROM t", "1000").await;

    let refusal = |arguments: &[&str]| {
        let output = ndb(arguments, &cluster.data(1));
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let remove = ["cluster", "group", "remove", "1"];
    assert!(refusal(&remove).contains("still has the database \"d\""));
    let session = open(&nodes[1], "nodedb", "d").await.expect("a session");
    #[rustfmt::skip]
    check(&nodes, &[
        (0, "a", "DROP DATABASE d", "55006"),
        (1, "d", "SELECT count(*) FROM t", "1000"),
        (0, "a", "DROP DATABASE d WITH (FORCE)", ""),
    ]).await;
    assert!(session.simple_query("SELECT 1").await.is_err());
    printed(&ndb(&remove, &cluster.data(3)));
    let groups = "SELECT string_agg(id::text, ' ' ORDER BY id) FROM ndb_groups";
    until_in(&nodes[2], "c", groups, "0 2").await;
}

#[tokio::test]
async fn a_change_of_a_role_ends_its_sessions_in_every_group() {
    let (cluster, mut nodes) = start(2).await;
    nodes.push(cluster.join_group(3, 1, &nodes[0]));
    until(&nodes[0], "SELECT max(voters) FROM ndb_groups", "2").await;
    #[rustfmt::skip]
    check(&nodes, &[
        (0, "nodedb", "CREATE DATABASE shop WITH raft_group = 1", ""),
        (2, "shop", "CREATE ROLE ada LOGIN", ""),
        (2, "shop", "CREATE TABLE t (n INT); ALTER TABLE t OWNER TO ada", ""),
        (0, "nodedb", "DROP ROLE ada", "2BP01"),
        (2, "shop", "GRANT CREATE ON SCHEMA public TO ada", ""),
    ]).await;
    let session = open(&nodes[2], "ada", "shop").await.expect("a session");
    check(&nodes, &[(0, "nodedb", "ALTER ROLE ada NOLOGIN", "")]).await;
    assert!(session.simple_query("SELECT 1").await.is_err());
    assert!(open(&nodes[1], "ada", "shop").await.is_err());
    #[rustfmt::skip]
    check(&nodes, &[
        (1, "shop", "DROP OWNED BY ada", ""),
        (1, "shop", "DROP ROLE ada", ""),
        (1, "shop", "SELECT count(*) FROM pg_roles WHERE rolname = 'ada'", "0"),
        (1, "shop", "CHECK CLUSTER", ""),
    ]).await;
}
