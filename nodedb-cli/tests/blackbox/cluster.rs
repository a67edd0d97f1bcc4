//! A cluster of real processes, as each kind of client sees it. `oracles/cluster/` has the faults and the histories.

mod ancestry;
mod copies;
mod damage;
mod groups;
mod keys;
mod limits;
mod links;
mod peers;
mod routing;
mod split;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use nodedb_client::Client;
use serde_json::json;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinHandle;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Error, NoTls, SimpleQueryMessage};

use crate::expression_builds::{KEYED, KEYLESS, assert_catches_up};
use crate::http::{JSON, request};
use crate::load::rows;
use crate::resp;
use crate::server::{Folder, HANG_MAX, Server, Start, address, serving};
use crate::sorted_builds::{assert_built, build_beside_a_writer};
use crate::web::log_in;

fn ndb(arguments: &[&str], data: &Path) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    command.args(arguments).arg("--data-dir").arg(data);
    command.output().expect("the binary runs")
}

fn printed(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Waits until the test may start a cluster. At most one runs for each processor, whatever the number of test threads.
/// Nodes that get too little CPU time miss their heartbeats and lose the lead.
pub async fn reserve_processor() -> SemaphorePermit<'static> {
    static PROCESSORS: LazyLock<Semaphore> = LazyLock::new(|| {
        Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from))
    });
    PROCESSORS.acquire().await.expect("it is never closed")
}

struct Cluster {
    folder: Folder,
    token: String,
    _processor: SemaphorePermit<'static>,
}

impl Cluster {
    fn data(&self, node: usize) -> PathBuf {
        self.folder.path().join(format!("node{node}"))
    }

    /// Node n has n cores, and at most one for each of the four shards.
    fn command(&self, node: usize) -> Command {
        let cores = node.min(4).to_string();
        let options = ["--cluster-port", "0", "--resp-port", "0", "--cores", &cores];
        serving(&self.data(node), &options)
    }

    fn start(&self, node: usize, other: Option<&Server>) -> Server {
        let mut command = self.command(node);
        if let Some(other) = other {
            let peer = address(&other.ready, "peer=").to_string();
            command.args(["--join", &peer, "--join-token", &self.token]);
        }
        Server::launch(&mut command).expect("the node starts")
    }
}

/// Repeats statements until they have this one value or fail with this SQLSTATE. The lead may move meanwhile.
pub async fn until(server: &Server, sql: &str, expected: &str) {
    let began = Instant::now();
    loop {
        let config = format!(
            "host={} port={} user=test dbname=nodedb",
            server.pg.ip(),
            server.pg.port()
        );
        let answer = async {
            let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
            tokio::spawn(connection);
            client.simple_query(sql).await
        };
        let found = match answer.await {
            Ok(messages) => messages.iter().find_map(|message| match message {
                SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
                _ => None,
            }),
            Err(error) => error.code().map(|code| code.code().to_owned()),
        };
        if found.as_deref() == Some(expected) {
            return;
        }
        assert!(began.elapsed() < HANG_MAX, "{sql} gives {found:?}");
        // reason: nothing tells a client of these changes.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Makes three nodes of a single one that has data and a change stream.
async fn grow() -> (Cluster, Vec<Server>) {
    let mut cluster = Cluster {
        folder: Folder::new("cluster"),
        token: String::new(),
        _processor: reserve_processor().await,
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

    let leader = leader_of(&nodes).await;
    // The console works through a follower, although only the leader knows its session.
    let follower = &nodes[leader % 3];
    let session = log_in(follower, "nodedb", "").await.concat();
    let metrics = request(follower, "GET /v1/metrics", &session, b"").await;
    assert!(metrics.body.contains("\nndb_leader 1\n"), "{metrics:?}");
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

#[tokio::test]
async fn an_interrupted_join_goes_on_at_another_address() {
    let (cluster, nodes) = grow().await;
    // The leader must learn the new address, although the node knows only a follower.
    let follower = &nodes[leader_of(&nodes).await % 3];
    let peer = address(&follower.ready, "peer=").to_string();
    // Nothing answers there, so no snapshot arrives.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let wrong = silent.local_addr().expect("its address").to_string();
    let mut command = cluster.command(4);
    command.args(["--join", &peer, "--join-token", &cluster.token]);
    command.args(["--advertise", &wrong]);
    let mut first = command.spawn().expect("the binary starts");
    let (began, identity) = (Instant::now(), cluster.data(4).join("raft/identity"));
    while !identity.exists() && began.elapsed() < HANG_MAX {
        // reason: the node prints nothing before it is ready.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    first.kill().expect("the process can be killed");
    first.wait().expect("the process ends");
    assert!(identity.exists(), "the node has not joined");

    let joined = cluster.start(4, Some(follower));
    let voters = "SELECT count(*) FROM ndb_nodes WHERE role <> 'learner' AND problem IS NULL";
    until(&joined, voters, "4").await;
}

async fn leader_of(nodes: &[Server]) -> usize {
    let sql = "SELECT id FROM ndb_nodes WHERE role = 'leader'";
    let found = rows(&nodes[0].connect().await, sql).await;
    let id = found[0][0].as_deref().and_then(|id| id.parse().ok());
    id.expect("a number")
}

#[tokio::test]
async fn a_node_that_lacks_a_table_leads_only_if_all_nodes_lack_it() {
    let (cluster, mut nodes) = grow().await;
    let restart_failing = |nodes: &mut Vec<Server>, node: usize| {
        assert!(nodes.remove(node - 1).terminate().success());
        let mut command = serving(
            &cluster.data(node),
            &["--cluster-port", "0", "--cores", "2"],
        );
        command.env("NODEDB_TEST_FAULT", "fail_updates");
        nodes.insert(
            node - 1,
            Server::launch(&mut command).expect("the node starts"),
        );
    };
    let healthy = "SELECT count(*) FROM ndb_nodes WHERE problem IS NULL";
    restart_failing(&mut nodes, 1);
    until(&nodes[0], healthy, "3").await;
    printed(&ndb(&["cluster", "transfer", "1"], &cluster.data(1)));
    // The node may give up the lead before it has answered.
    let _ = nodes[0]
        .connect()
        .await
        .batch_execute("UPDATE t SET n = 1")
        .await;
    let lacking =
        "SELECT string_agg(id || ' ' || role, ',') FROM ndb_nodes WHERE problem LIKE '%set aside%'";
    until(&nodes[0], lacking, "1 follower").await;
    until(&nodes[0], "SELECT sum(n) FROM t", "100").await;

    restart_failing(&mut nodes, 2);
    until(&nodes[0], healthy, "2").await;
    restart_failing(&mut nodes, 3);
    until(&nodes[0], healthy, "2").await;
    until(&nodes[0], "SELECT sum(n) FROM t", "100").await;
    let _ = nodes[0]
        .connect()
        .await
        .batch_execute("UPDATE t SET n = 2")
        .await;
    until(&nodes[0], healthy, "3").await;
    until(&nodes[0], "SELECT sum(n) FROM t", "XX001").await;
    let others = "CREATE TABLE IF NOT EXISTS u AS SELECT 7 AS n; DROP TABLE IF EXISTS t CASCADE; SELECT n FROM u";
    until(&nodes[1], others, "7").await;
}

#[tokio::test]
async fn large_values_reach_every_node() {
    let (cluster, mut nodes) = grow().await;
    let value = |letter: char| format!("repeat('{letter}' || md5('{letter}'), 40000)");
    let run = async |node: &Server, sql: &str| rows(&node.connect().await, sql).await;
    run(&nodes[1], "ALTER TABLE t ADD body TEXT").await;
    run(
        &nodes[1],
        &format!("UPDATE t SET body = {} WHERE id = 1", value('a')),
    )
    .await;
    let leader = leader_of(&nodes).await;
    nodes.remove(leader - 1).kill();
    until(
        &nodes[0],
        &format!("SELECT id FROM t WHERE body = {}", value('a')),
        "1",
    )
    .await;
    run(
        &nodes[1],
        &format!("UPDATE t SET body = {} WHERE id = 1", value('b')),
    )
    .await;
    let events = format!(
        "SELECT count(*) FROM STREAM changes WHERE before ->> 'body' = {} OR after ->> 'body' = {0}",
        value('a')
    );
    until(&nodes[0], &events, "2").await;
    nodes.push(cluster.start(leader, None));
    until(
        &nodes[2],
        "SELECT count(*) FROM ndb_nodes WHERE problem IS NULL",
        "3",
    )
    .await;
    assert!(run(&nodes[2], "CHECK CLUSTER").await.is_empty());
}

#[tokio::test]
async fn a_follower_has_the_indexes_that_were_built_beside_a_writer() {
    let (_cluster, mut nodes) = grow().await;
    build_beside_a_writer(&nodes[0]).await;
    let leader = leader_of(&nodes).await;
    nodes.remove(leader - 1).kill();
    until(&nodes[0], "SELECT id FROM s WHERE u = 7919", "1").await;
    assert_built(&nodes[0].connect().await).await;
}

/// A leader acknowledges a write before it applies it. The build deletes, loads and reads the same rows within that time.
#[tokio::test]
async fn a_build_catches_up_although_its_own_writes_are_pending() {
    let (_cluster, nodes) = grow().await;
    for definition in [KEYED, KEYLESS] {
        assert_catches_up(&nodes[0], definition).await;
    }
    let client = nodes[2].connect().await;
    assert!(rows(&client, "CHECK CLUSTER").await.is_empty());
}

/// A session with startup options, and the task that ends with its connection.
async fn session(
    server: &Server,
    options: &str,
) -> (tokio_postgres::Client, JoinHandle<Result<(), Error>>) {
    let mut config = tokio_postgres::Config::new();
    config.hostaddr(server.pg.ip()).port(server.pg.port());
    config.user("nodedb").options(options);
    let (client, connection) = config.connect(NoTls).await.expect("a session");
    (client, tokio::spawn(connection))
}

#[tokio::test]
async fn a_node_that_stops_finishes_commits_and_ends_transactions_with_57p01() {
    let (cluster, mut nodes) = grow().await;
    for (turn, stops_leader) in [(1, false), (2, true)] {
        let leader = leader_of(&nodes).await - 1;
        let follower = (leader + 1) % 3;
        let (open, ended) = session(&nodes[follower], r"-c application_name=left\ open").await;
        let begin = "BEGIN; UPDATE t SET n = 100 WHERE id = 1";
        open.batch_execute(begin).await.expect(begin);
        let holder = nodes[leader].connect().await;
        rows(&holder, "BEGIN; SELECT id FROM t WHERE id = 2 FOR UPDATE").await;
        let busy = format!("-c application_name=busy{turn}");
        let (client, _) = session(&nodes[follower], &busy).await;
        let waits = "UPDATE t SET n = n + 1 WHERE id = 2";
        let running = tokio::spawn(async move { client.batch_execute(waits).await });
        let (client, _) = session(&nodes[leader], &busy).await;
        let endless =
            tokio::spawn(async move { client.batch_execute("SELECT pg_sleep(1000)").await });
        let all = format!(
            "SELECT string_agg(left(query, 6), ' ' ORDER BY pid) FILTER (WHERE state = 'active') || ' of ' || count(*) \
             FROM pg_stat_activity \
             WHERE application_name = 'left open' OR application_name = 'busy{turn}' AND state = 'active'"
        );
        until(&nodes[leader], &all, "UPDATE SELECT of 3").await;

        let at = if stops_leader { leader } else { follower };
        let node = nodes.remove(at);
        let stopped = tokio::task::spawn_blocking(|| node.terminate());
        // reason: the update is to commit early in the grace period. It also commits if the signal comes later.
        tokio::time::sleep(Duration::from_millis(200)).await;
        drop(holder);
        running.await.expect("it ends").expect("it is committed");
        let error = ended.await.expect("it ends").expect_err("it is told why");
        assert_eq!(error.code(), Some(&SqlState::ADMIN_SHUTDOWN), "{error:?}");
        if stops_leader {
            let error = endless.await.expect("it ends").expect_err("it is canceled");
            assert_eq!(error.code(), Some(&SqlState::ADMIN_SHUTDOWN), "{error:?}");
        }
        assert!(stopped.await.expect("it ends").success());
        nodes.insert(at, cluster.start(at + 1, None));
        until(&nodes[at], "SELECT sum(n) FROM t", &turn.to_string()).await;
    }
}

#[tokio::test]
async fn a_follower_shows_no_row_without_the_policy_that_came_with_it() {
    let (_cluster, nodes) = grow().await;
    let leader = leader_of(&nodes).await - 1;
    let owner = nodes[leader].connect().await;
    let setup =
        "CREATE ROLE guest; GRANT SELECT ON t TO guest; CREATE POLICY zero ON t USING (n = 0)";
    owner.batch_execute(setup).await.expect(setup);
    let (reader, _) = session(&nodes[(leader + 1) % 3], "-c follower_reads=on").await;
    reader
        .batch_execute("SET ROLE guest")
        .await
        .expect("it exists");
    let hide =
        "BEGIN; ALTER TABLE t ENABLE ROW LEVEL SECURITY; UPDATE t SET n = 1 WHERE id = 1; COMMIT";
    // One message has many statements, so the follower's clock moves between them and while they are planned.
    let reads = "SELECT max(n) FROM t;".repeat(600);
    let (found, hidden) = tokio::join!(reader.simple_query(&reads), owner.batch_execute(hide));
    hidden.expect(hide);
    for message in found.expect("no read fails") {
        if let SimpleQueryMessage::Row(row) = message {
            assert_eq!(row.get(0), Some("0"));
        }
    }
    let found = rows(&reader, "SELECT count(*) FROM t").await;
    assert_eq!(found, [[Some("99".to_owned())]]);
}

#[tokio::test]
async fn sessions_with_follower_reads_are_read_only_and_up_to_date_on_every_node() {
    let (_cluster, nodes) = grow().await;
    let owner = nodes[0].connect().await;
    owner
        .batch_execute("CREATE SEQUENCE s")
        .await
        .expect("a sequence");
    for (turn, node) in (1..).zip(&nodes) {
        let (reader, _) = session(node, "-c follower_reads=on").await;
        let (stale, _) = session(node, "-c follower_reads=stale").await;
        for sql in [
            "BEGIN READ WRITE; DELETE FROM t",
            "BEGIN; LOCK t",
            "SELECT pg_try_advisory_lock(1)",
            "SELECT pg_notify('a', 'b')",
        ] {
            let error = reader.batch_execute(sql).await.expect_err(sql);
            assert_eq!(error.code(), Some(&SqlState::READ_ONLY_SQL_TRANSACTION));
            reader.batch_execute("ROLLBACK").await.expect("it ends");
        }
        let draw = "SELECT max(nextval('s')) FROM generate_series(1, 500)";
        owner.batch_execute(draw).await.expect(draw);
        let ahead = format!("SELECT last_value >= {turn} * 500 FROM s");
        assert_eq!(rows(&reader, &ahead).await, [[Some("t".to_owned())]]);

        let refill = "BEGIN; TRUNCATE t; INSERT INTO t SELECT generate_series(1, 100), 0; COMMIT";
        owner.batch_execute(refill).await.expect(refill);
        for _ in 0..40 {
            let found = rows(&stale, "SELECT count(*) FROM t").await;
            assert_eq!(found, [[Some("100".to_owned())]]);
        }
    }
}

#[test]
fn the_token_admits_an_empty_folder_and_the_folder_sets_the_password() {
    let folder = Folder::new("join");
    let [first, other, new] = ["first", "other", "new"].map(|name| folder.path().join(name));
    let [token, foreign] = [&first, &other].map(|data| printed(&ndb(&["cluster", "init"], data)));
    let server = Server::launch(&mut serving(&first, &["--cluster-port", "0"])).expect("a node");
    let peer = address(&server.ready, "peer=").to_string();
    let mut passwd = Command::new(env!("CARGO_BIN_EXE_ndb"));
    passwd.args(["cluster", "passwd", "--data-dir", "first"]);
    let typed = folder.path().join("typed");
    std::fs::write(&typed, "a new one\n").expect("a file");
    passwd.stdin(std::fs::File::open(typed).expect("it is there"));
    printed(&passwd.current_dir(folder.path()).output().expect("it runs"));
    let logs_in = |password: &str| {
        let mut sql = Command::new(env!("CARGO_BIN_EXE_ndb"));
        sql.args([
            "sql",
            "-c",
            "SELECT 1",
            "--url",
            &format!("ndb://{}", server.native),
        ]);
        let output = sql.env("PGPASSWORD", password).output();
        output.expect("it runs").status.success()
    };
    assert!(logs_in("a new one") && !logs_in("another"));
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
    assert!(refusal(&new, &foreign).contains("does not match the cluster"));
    // The secret is at the token's end.
    let at = token.len() - 5;
    let letter = if &token[at..=at] == "A" { "B" } else { "A" };
    let guessed = format!("{}{letter}{}", &token[..at], &token[at + 1..]);
    assert!(refusal(&new, &guessed).contains("the join token is wrong"));
    assert!(refusal(&other, &token).contains("belongs to a different cluster"));
    std::fs::remove_dir_all(other.join("raft")).expect("it is a single node again");
    assert!(refusal(&other, &token).contains("is already a data directory"));
}

#[tokio::test]
async fn followers_survive_an_index_that_races_with_a_value_too_long_for_it() {
    let (_cluster, nodes) = grow().await;
    let (builder, writer) = (nodes[0].connect().await, nodes[0].connect().await);
    for round in 0..nodedb_testing::by_level(10, 40) {
        rows(
            &builder,
            "DROP TABLE t CASCADE; CREATE TABLE t (id INT PRIMARY KEY, v TEXT)",
        )
        .await;
        let insert = async {
            // reason: each round meets the build at another moment.
            tokio::time::sleep(Duration::from_millis(round)).await;
            let sql = "INSERT INTO t VALUES (1, repeat('x', 70000))";
            writer
                .batch_execute(&[sql, ["", "; SELECT 1"][round as usize % 2]].concat())
                .await
        };
        let (built, written) = tokio::join!(builder.batch_execute("CREATE INDEX ON t (v)"), insert);
        let refused = built.err().xor(written.err()).expect("exactly one fails");
        assert_eq!(
            refused.code(),
            Some(&SqlState::PROGRAM_LIMIT_EXCEEDED),
            "{refused:?}"
        );
    }
    until(
        &nodes[2],
        "SELECT count(*) FROM ndb_nodes WHERE problem IS NULL",
        "3",
    )
    .await;
}
