//! A cluster at its limits: a follower that lags, slow handshakes, a join under writes, backups by several leaders, and
//! many databases.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use tokio_postgres::{Client, NoTls};

use super::{Cluster, grow, leader_of, ndb, printed, reserve_processor, until};
use crate::http::request;
use crate::load::rows;
use crate::server::{Folder, HANG_MAX, Server, address, serving};

fn text_of(log: &Path) -> String {
    std::fs::read_to_string(log).unwrap_or_default()
}

/// Waits until a log file has a text.
async fn until_logged(log: &Path, text: &str) {
    let began = Instant::now();
    while !text_of(log).contains(text) {
        assert!(
            began.elapsed() < HANG_MAX,
            "no {text:?} in {}",
            text_of(log)
        );
        // reason: a file tells nobody that it has grown.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

pub(super) const HEALTHY: &str =
    "SELECT count(*) FROM ndb_nodes WHERE role <> 'learner' AND problem IS NULL";

/// Waits until the answer of `/readyz` has a text.
pub(super) async fn until_readiness(server: &Server, text: &str) {
    let began = Instant::now();
    loop {
        let ready = request(server, "GET /readyz", "", b"").await;
        if ready.body.contains(text) {
            return;
        }
        assert!(began.elapsed() < HANG_MAX, "{ready:?}");
        // reason: nothing tells a client of these changes.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Runs a node that must stop by itself, and returns its standard error.
pub(super) fn refusal(command: &mut Command) -> String {
    let command = command.stdout(Stdio::null()).stderr(Stdio::piped());
    let (mut child, began) = (command.spawn().expect("it runs"), Instant::now());
    while child.try_wait().expect("a child").is_none() && began.elapsed() < HANG_MAX {
        // reason: a wait for a process has no time limit.
        std::thread::sleep(Duration::from_millis(20));
    }
    let _ = child.kill();
    let output = child.wait_with_output().expect("it ends");
    assert!(output.status.code() > Some(0), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Stops a follower of a new cluster, and starts it with a changed command. Gives its number.
async fn restart_follower(
    cluster: &Cluster,
    nodes: &mut Vec<Server>,
    change: impl FnOnce(&mut Command),
) -> usize {
    let node = leader_of(nodes).await % 3 + 1;
    assert!(nodes.remove(node - 1).terminate().success());
    let mut command = cluster.command(node);
    change(&mut command);
    nodes.insert(node - 1, Server::launch(&mut command).expect("it starts"));
    node
}

#[tokio::test]
#[cfg(debug_assertions)]
async fn a_follower_that_lags_is_not_ready_and_does_not_lead() {
    let (cluster, mut nodes) = grow().await;
    let plant = |command: &mut Command| {
        command.env("NODEDB_TEST_FAULT", "feed_nothing");
    };
    let slow = restart_follower(&cluster, &mut nodes, plant).await;
    let other = slow % 3 + 1;
    rows(&nodes[other - 1].connect().await, "UPDATE t SET n = 1").await;
    // Whether or not the lag shows as a problem yet.
    let transfer = ["cluster", "transfer", &slow.to_string()];
    let refused = ndb(&transfer, &cluster.data(other));
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(said.contains("is not a healthy voter"), "{refused:?}");

    let lagging = "SELECT min(id) FROM ndb_nodes WHERE problem = 'it lags behind the leader' AND lag_seconds >= 5";
    until(&nodes[other - 1], lagging, &slow.to_string()).await;
    let ready = request(&nodes[slow - 1], "GET /readyz", "", b"").await;
    assert!(
        ready.status == 503 && ready.body.contains("lags"),
        "{ready:?}"
    );

    // Either of the others may win the election, but only one of them can serve.
    let leader = leader_of(&nodes).await;
    let survivor = 6 - leader - slow;
    let mut nodes: Vec<Option<Server>> = nodes.into_iter().map(Some).collect();
    nodes[leader - 1].take().expect("it runs").kill();
    let (server, began) = (
        nodes[survivor - 1].as_ref().expect("it runs"),
        Instant::now(),
    );
    while request(server, "GET /readyz", "", b"").await.body != "ready: leader\n" {
        assert!(began.elapsed() < HANG_MAX, "node {survivor} does not lead");
        // reason: nothing tells a client of an election.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    until(server, "SELECT sum(n) FROM t", "100").await;
}

/// Copies bytes until either side closes. With `gate` it stops after 3 MiB, and closes both when the gate is dropped.
fn forward(mut from: TcpStream, mut to: TcpStream, gate: Option<&Gate>) {
    let (mut buffer, mut copied) = (vec![0; 64 << 10], 0);
    while let Ok(read @ 1..) = from.read(&mut buffer) {
        if to.write_all(&buffer[..read]).is_err() {
            break;
        }
        copied += read;
        let gate = gate.filter(|_| copied > 3 << 20);
        if let Some(opened) = gate.and_then(|gate| gate.lock().expect("no panic").take()) {
            let _ = opened.recv();
            break;
        }
    }
    for socket in [from, to] {
        let _ = socket.shutdown(Shutdown::Both);
    }
}

type Gate = std::sync::Mutex<Option<mpsc::Receiver<()>>>;

/// Returns a command for a node that the others reach only through a proxy. The proxy delays each new connection by
/// `delay`. With `stall`, the first large transfer stalls, and breaks when the channel's sender is dropped.
fn behind_proxy(data: &Path, delay: Duration, stall: Option<mpsc::Receiver<()>>) -> Command {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let proxy = listener.local_addr().expect("it is bound");
    let connect = move |near: TcpStream, gate: &Gate| {
        // reason: it stands for the handshakes of a slow network.
        std::thread::sleep(delay);
        let far = TcpStream::connect(("127.0.0.2", proxy.port()))?;
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        let (near_too, far_too) = (near.try_clone()?, far.try_clone()?);
        std::thread::spawn(move || forward(far_too, near_too, None));
        forward(near, far, Some(gate));
        std::io::Result::Ok(())
    };
    let gate = std::sync::Arc::new(Gate::new(stall));
    std::thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let gate = gate.clone();
            std::thread::spawn(move || connect(near, &gate));
        }
    });
    let mut command = serving(data, &["--listen", "127.0.0.2", "--cores", "1"]);
    command.args(["--cluster-port", &proxy.port().to_string()]);
    command.args(["--advertise", &proxy.to_string()]);
    command
}

#[tokio::test]
async fn a_leader_is_elected_although_connecting_takes_longer_than_a_vote_may() {
    let _processor = reserve_processor().await;
    let folder = Folder::new("slow-handshakes");
    let data = |node: usize| folder.path().join(format!("node{node}"));
    let command = |node| behind_proxy(&data(node), Duration::from_millis(600), None);
    let token = printed(&ndb(&["cluster", "init"], &data(1)));
    let mut nodes = vec![Server::launch(&mut command(1)).expect("it starts")];
    rows(&nodes[0].connect().await, "CREATE TABLE t AS SELECT 7 AS n").await;
    let peer = address(&nodes[0].ready, "peer=").to_string();
    for node in [2, 3] {
        let join = ["--join", &peer, "--join-token", &token];
        nodes.push(Server::launch(command(node).args(join)).expect("it joins"));
    }
    let voters = "SELECT count(*) FROM ndb_nodes WHERE role <> 'learner' AND problem IS NULL";
    until(&nodes[0], voters, "3").await;

    printed(&ndb(&["cluster", "transfer", "2"], &data(2)));
    until(&nodes[1], voters, "3").await;
    nodes.remove(1).kill();
    until(&nodes[0], "SELECT n FROM t", "7").await;
}

/// A leader, and a node that joins it through a proxy that stalls.
struct Join {
    leader: Server,
    joining: std::process::Child,
    stall: Option<mpsc::Sender<()>>,
    /// Of the leader and of the node that joins.
    logs: [PathBuf; 2],
    _folder: Folder,
}

impl Drop for Join {
    fn drop(&mut self) {
        let _ = self.joining.kill();
        let _ = self.joining.wait();
    }
}

/// Begins a join, and writes far more than `--raft-log` while its snapshot stalls. `fault` is planted in the leader.
async fn write_during_a_join(fault: &str) -> Join {
    let folder = Folder::new("slow-join");
    let [first, second] = ["first", "second"].map(|name| folder.path().join(name));
    let logs = ["first.log", "second.log"].map(|name| folder.path().join(name));
    let token = printed(&ndb(&["cluster", "init"], &first));
    let mut command = serving(&first, &["--cluster-port", "0", "--cores", "1"]);
    command
        .args(["--raft-log", "1MB", "--log-file"])
        .arg(&logs[0]);
    let leader = Server::launch(command.env("NODEDB_TEST_FAULT", fault)).expect("it starts");
    let client = leader.connect().await;
    rows(&client, "CREATE TABLE t (id INT PRIMARY KEY, b TEXT)").await;
    // The Raft log compresses only what repeats within 64 KiB.
    let hasher = std::hash::RandomState::new();
    let word = |n| format!("{:016x}", std::hash::BuildHasher::hash_one(&hasher, n));
    let noise: String = (0..5000).map(word).collect();
    let write = async |ids: std::ops::Range<u32>| {
        for id in ids {
            let sql = format!("INSERT INTO t VALUES ({id}, repeat('{noise}', 5))");
            rows(&client, &sql).await;
        }
    };
    write(0..15).await;

    let (stall, stalled) = mpsc::channel();
    let peer = address(&leader.ready, "peer=").to_string();
    let mut command = behind_proxy(&second, Duration::ZERO, Some(stalled));
    command.args(["--join", &peer, "--join-token", &token]);
    command.stderr(std::fs::File::create(&logs[1]).expect("a file"));
    let join = Join {
        leader,
        joining: command.stdout(Stdio::null()).spawn().expect("it runs"),
        stall: Some(stall),
        logs,
        _folder: folder,
    };
    until_logged(&join.logs[1], "copying a snapshot").await;
    write(15..45).await;
    join
}

#[tokio::test]
async fn a_join_under_writes_keeps_the_log_and_resumes_its_snapshot() {
    let _processor = reserve_processor().await;
    let mut join = write_during_a_join("").await;
    until_logged(&join.logs[0], "the log is kept beyond --raft-log").await;
    join.stall = None;
    let voters = "SELECT count(*) FROM ndb_nodes WHERE role <> 'learner' AND problem IS NULL";
    until(&join.leader, voters, "2").await;
    until_logged(&join.logs[1], "resuming a snapshot").await;
    let logged = text_of(&join.logs[0]);
    assert_eq!(logged.matches("sending a snapshot").count(), 1, "{logged}");
    let differences = rows(&join.leader.connect().await, "CHECK CLUSTER").await;
    assert!(differences.is_empty(), "{differences:?}");
}

#[tokio::test]
#[cfg(debug_assertions)]
async fn a_join_fails_with_a_reason_if_the_leader_has_no_room_for_its_log() {
    let _processor = reserve_processor().await;
    let mut join = write_during_a_join("no_room").await;
    until_logged(&join.logs[0], "a node cannot catch up").await;
    join.stall = None;
    until_logged(&join.logs[1], "the leader's disk has no room").await;
    assert!(!join.joining.wait().expect("it ends").success());
    until(&join.leader, "SELECT count(*) FROM t", "45").await;
}

#[tokio::test]
async fn each_new_leader_continues_the_folder_of_backups() {
    let (cluster, nodes) = grow().await;
    let folder = cluster.folder.path().join("backup");
    let back_up = format!("BACKUP TO '{}'", folder.display());
    let (mut moments, mut sum) = (Vec::new(), 0);
    // A node that has only followed, and one whose own last backup is no longer the folder's.
    for leader in [1, 2, 1] {
        let transfer = ["cluster", "transfer", &leader.to_string()];
        printed(&ndb(&transfer, &cluster.data(leader)));
        let client = nodes[leader - 1].connect().await;
        rows(&client, &back_up).await;
        for _ in 0..2 {
            rows(&client, "UPDATE t SET n = n + 1").await;
            sum += 100;
            if sum % 200 == 100 {
                let newest = rows(&client, "SELECT max(commit_ts) FROM STREAM changes").await;
                moments.push((newest[0][0].clone(), sum));
            }
        }
        rows(&client, &back_up).await;
        let healthy = "SELECT count(*) FROM ndb_nodes WHERE problem IS NULL";
        until(&nodes[leader - 1], healthy, "3").await;
    }
    drop(nodes);
    moments.push((None, sum));
    for (moment, sum) in moments {
        let restored = Folder::new("restored");
        let mut restore = vec!["restore", folder.to_str().expect("a plain path")];
        restore.extend(moment.iter().flat_map(|moment| ["--to", moment]));
        printed(&ndb(&restore, restored.path()));
        let single = Server::launch(&mut serving(restored.path(), &[])).expect("it starts");
        let found = rows(&single.connect().await, "SELECT sum(n) FROM t").await;
        assert_eq!(found, [[Some(sum.to_string())]], "at {moment:?}");
    }
}

async fn connect_to(server: &Server, database: &str, options: &str) -> Client {
    let mut config = tokio_postgres::Config::new();
    config.hostaddr(server.pg.ip()).port(server.pg.port());
    config.user("nodedb").dbname(database).options(options);
    let (client, connection) = config.connect(NoTls).await.expect("a session");
    tokio::spawn(connection);
    client
}

#[tokio::test]
async fn a_follower_reads_only_the_catalogs_that_have_changed() {
    const CATALOG: &str = "SELECT relname::text || relkind::text || relnatts FROM pg_class \
        WHERE relnamespace <> 'pg_catalog'::regnamespace \
        UNION ALL SELECT nspname FROM pg_namespace UNION ALL SELECT rolname FROM pg_roles \
        UNION ALL SELECT datname FROM pg_database UNION ALL SELECT indexdef FROM pg_indexes \
        WHERE schemaname <> 'pg_catalog' ORDER BY 1";
    let (cluster, mut nodes) = grow().await;
    let log = cluster.folder.path().join("follower.log");
    let logging = |command: &mut Command| {
        command.args(["--log-level", "debug", "--log-format", "json"]);
        command.arg("--log-file").arg(&log);
    };
    let node = restart_follower(&cluster, &mut nodes, logging).await;
    let follower = &nodes[node - 1];
    rows(&follower.connect().await, "CREATE DATABASE other").await;
    let mut sessions = Vec::new();
    for database in ["nodedb", "other"] {
        let reader = connect_to(follower, database, "-c follower_reads=on").await;
        sessions.push((connect_to(follower, database, "").await, reader));
    }
    for (database, sql) in [
        (1, "CREATE TABLE a (id SERIAL PRIMARY KEY, n INT)"),
        (0, "CREATE INDEX i ON t (n)"),
        (1, "CREATE INDEX i ON a (n)"),
        (1, "CREATE SCHEMA s"),
        (0, "CREATE VIEW v AS SELECT n FROM t"),
        (1, "CREATE ROLE r"),
        (1, "CREATE CHANGE STREAM c ON a"),
        (1, "ALTER TABLE a ADD m INT"),
        (1, "ALTER TABLE a ALTER n TYPE BIGINT"),
        (0, "CREATE DATABASE third"),
        (0, "DROP INDEX i"),
        (1, "CREATE SEQUENCE s.q"),
        (0, "DROP DATABASE third"),
        (0, "DROP ROLE r"),
        (1, "DROP SCHEMA s CASCADE"),
        (1, "DROP TABLE a CASCADE"),
        (0, "DROP VIEW v"),
    ] {
        rows(&sessions[database].0, sql).await;
        for (writer, reader) in &sessions {
            let expected = rows(writer, CATALOG).await;
            assert_eq!(rows(reader, CATALOG).await, expected, "after {sql}");
        }
    }
    drop(sessions);
    assert!(nodes.remove(node - 1).terminate().success());
    let logged = text_of(&log);
    let reads = logged
        .lines()
        .filter(|line| line.contains("catalogs were read"));
    let databases = |line: &str| {
        let event: serde_json::Value = serde_json::from_str(line).expect(line);
        event["databases"].as_u64().expect(line)
    };
    let reads: Vec<u64> = reads.map(databases).collect();
    assert!(
        reads.len() > 17 && reads[1..].iter().all(|count| *count <= 1),
        "{reads:?}"
    );
}

#[tokio::test]
async fn a_follower_keeps_its_first_clients_after_a_quick_restart() {
    let (cluster, mut nodes) = grow().await;
    let node = leader_of(&nodes).await % 3 + 1;
    for downtime_ms in [300, 800, 1300] {
        nodes.remove(node - 1).kill();
        // reason: the old process's last status is to expire before the leader has reached the new process.
        tokio::time::sleep(Duration::from_millis(downtime_ms)).await;
        let mut command = behind_proxy(&cluster.data(node), Duration::from_millis(800), None);
        nodes.insert(node - 1, Server::launch(&mut command).expect("it starts"));
        until(&nodes[node - 1], "SELECT 1", "1").await;
        rows(&nodes[node - 1].connect().await, "SELECT pg_sleep(1.5)").await;
    }
}
