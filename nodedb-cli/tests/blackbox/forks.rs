//! Forks have their source's commits, live apart from it, call no other system, and leave nothing behind (F1 to F5).

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use tokio_postgres::{Client, NoTls};

use crate::cluster::until;
use crate::damage::ndb;
use crate::load::rows;
use crate::server::{Folder, HANG_MAX, Server, connect, serving};
use crate::users::revoked::until_closed;
use crate::users::{other_user, postgres};

/// Returns a range of ports for four forks. It lies below those that the system gives to other sockets.
fn port_range() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let first = 10_000 + std::process::id() % 100 * 200 + NEXT.fetch_add(8, Ordering::Relaxed);
    format!("{first}-{}", first + 7)
}

fn source(data: &Path, ports: &str, options: &[&str]) -> Command {
    let mut command = serving(data, options);
    command.args(["--cores", "2", "--fork-ports", ports]);
    command
}

fn start(data: &Path, ports: &str, options: &[&str]) -> Server {
    Server::launch(&mut source(data, ports, options)).expect("it starts")
}

async fn value(client: &Client, sql: &str) -> String {
    let mut found = rows(client, sql).await;
    found.remove(0).remove(0).expect("a value")
}

async fn refusal(client: &Client, sql: &str) -> String {
    let error = client.simple_query(sql).await.expect_err(sql);
    error.code().expect("a SQLSTATE").code().to_owned()
}

fn address_in(url: &str) -> SocketAddr {
    let address = url.split('/').nth(2).expect("a URL");
    address.parse().expect("an address")
}

/// Runs a statement that returns the URL of a fork, and connects to that fork.
async fn fork(client: &Client, sql: &str) -> Client {
    connect(address_in(&value(client, sql).await)).await
}

fn entries(folder: &Path) -> Vec<String> {
    let all = std::fs::read_dir(folder).expect("a folder").flatten();
    Vec::from_iter(all.map(|entry| entry.file_name().to_string_lossy().into_owned()))
}

async fn until_ended(pid: &str) {
    let began = Instant::now();
    // Nobody may wait for an orphan. Its other threads end after the first one.
    let has_ended = || match std::fs::read_to_string(format!("/proc/{pid}/status")) {
        Ok(status) => status.contains("State:\tZ") && status.contains("Threads:\t1\n"),
        Err(_) => true,
    };
    while !has_ended() {
        assert!(began.elapsed() < HANG_MAX, "process {pid} goes on");
        // reason: only the parent of a process can wait for it.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

const IDS: &str = "SELECT string_agg(id::text, ' ' ORDER BY id) FROM t";
const STATE: &str = "SELECT string_agg(state, ' ') FROM ndb_forks";

#[tokio::test]
async fn both_sides_keep_their_own_rows() {
    let (folder, ports) = (Folder::new("fork-sides"), port_range());
    let [data, forks, key] = ["data", "forks", "key"].map(|name| folder.path().join(name));
    std::fs::write(&key, "ab".repeat(32)).expect("a key");
    let [forks_path, key] = [&forks, &key].map(|path| path.to_str().expect("UTF-8"));
    let options = ["--fork-dir", forks_path, "--key-file", key];
    let server = start(&data, &ports, &options);
    let client = server.connect().await;
    rows(
        &client,
        "CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1)",
    )
    .await;
    let open = server.connect().await;
    rows(&open, "BEGIN; INSERT INTO t VALUES (2)").await;
    let url = value(&client, "CREATE FORK f").await;
    rows(&open, "COMMIT").await;
    let copy = connect(address_in(&url)).await;
    rows(&copy, "INSERT INTO t VALUES (3)").await;
    assert_eq!(value(&client, IDS).await, "1 2");
    assert_eq!(value(&copy, IDS).await, "1 3");
    assert_eq!(value(&client, "SHOW ndb_fork").await, "");
    assert_eq!(value(&copy, "SHOW ndb_fork").await, "f");
    assert_eq!(refusal(&copy, "CREATE FORK g").await, "55000");
    assert_eq!(refusal(&client, "CREATE FORK f").await, "42710");

    let pid = value(&client, "SELECT pid FROM ndb_forks").await;
    server.kill();
    until_ended(&pid).await;
    let server = start(&data, &ports, &options);
    until(&server, STATE, "running").await;
    assert_eq!(value(&connect(address_in(&url)).await, IDS).await, "1 3");

    let client = server.connect().await;
    assert_eq!(value(&client, "ALTER FORK f RESET").await, url);
    let copy = connect(address_in(&url)).await;
    rows(&copy, "INSERT INTO t VALUES (4)").await;
    assert!(server.terminate().success());
    std::fs::remove_dir_all(&data).expect("the source is deleted");
    assert_eq!(entries(&forks), ["f"]);
    let (is_good, said) = ndb(&["check", "--key-file", key], &forks.join("f"));
    assert!(is_good, "{said}");
    let alone = Server::launch(&mut serving(&forks.join("f"), &["--key-file", key]));
    let alone = alone.expect("it starts");
    assert_eq!(value(&alone.connect().await, IDS).await, "1 2 4");
}

#[tokio::test]
async fn a_fork_under_writes_has_whole_transactions_and_current_views() {
    let folder = Folder::new("fork-writes");
    let server = start(folder.path(), &port_range(), &[]);
    let (client, writer) = (server.connect().await, server.connect().await);
    for sql in [
        "CREATE TABLE accounts (id INT PRIMARY KEY, half INT, balance INT NOT NULL)",
        "INSERT INTO accounts SELECT n, n % 2, 100 FROM generate_series(0, 19) n",
        "CREATE CHANGE STREAM changes ON accounts",
        "CREATE MATERIALIZED VIEW halves WITH (incremental) AS \
         SELECT half, sum(balance) AS total FROM accounts GROUP BY half",
    ] {
        rows(&client, sql).await;
    }
    let writing = async {
        for n in 0..=u32::MAX {
            let (from, to) = (n % 20, (n * 7 + 1) % 20);
            let transfer = format!(
                "UPDATE accounts SET balance = balance - 1 WHERE id = {from}; \
                 UPDATE accounts SET balance = balance + 1 WHERE id = {to}"
            );
            rows(&writer, &transfer).await;
        }
    };
    let forking = async {
        for sql in ["CREATE FORK f", "ALTER FORK f RESET", "ALTER FORK f RESET"] {
            let copy = fork(&client, sql).await;
            assert_eq!(
                value(&copy, "SELECT sum(balance) FROM accounts").await,
                "2000"
            );
            rows(&copy, "WAIT FOR CONSUMERS").await;
            let computed = "SELECT half, sum(balance) FROM accounts GROUP BY 1 ORDER BY 1";
            let stored = "SELECT half, total FROM halves ORDER BY 1";
            assert_eq!(rows(&copy, stored).await, rows(&copy, computed).await);
        }
    };
    tokio::select! {
        () = writing => unreachable!("the transfers do not end"),
        () = forking => {}
    }
}

#[tokio::test]
async fn a_fork_from_the_past_has_that_moment_and_the_present_password() {
    let folder = Folder::new("fork-past");
    let [data, archive] = ["data", "archive"].map(|name| folder.path().join(name));
    let archive = archive.to_str().expect("UTF-8");
    let options = ["--archive", archive, "--archive-every", "1h"];
    let server = start(&data, &port_range(), &options);
    let client = server.connect().await;
    rows(&client, &format!("BACKUP TO '{archive}'")).await;
    rows(
        &client,
        "CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1)",
    )
    .await;
    rows(&client, "CREATE FORK marker").await;
    let commit = value(&client, "SELECT commit_ts FROM ndb_forks").await;
    rows(
        &client,
        "INSERT INTO t VALUES (2); ALTER ROLE nodedb PASSWORD 'later'",
    )
    .await;

    // The archive has not stored that moment yet.
    let address = address_in(&value(&client, &format!("CREATE FORK past AS OF {commit}")).await);
    let login = format!("host={} port={} user=nodedb", address.ip(), address.port());
    assert!(tokio_postgres::connect(&login, NoTls).await.is_err());
    let login = format!("{login} password=later");
    let (past, connection) = tokio_postgres::connect(&login, NoTls)
        .await
        .expect("a login");
    tokio::spawn(connection);
    assert_eq!(value(&past, IDS).await, "1");
    let stored = "SELECT count(rolpassword) FROM pg_authid";
    assert_eq!(value(&past, stored).await, "0");
    assert_eq!(
        refusal(&client, "CREATE FORK early AS OF '2001-01-01'").await,
        "22023"
    );
    assert_eq!(entries(&data.join("forks")).len(), 2);
}

#[tokio::test]
async fn a_member_has_its_own_forks_for_a_limited_time() {
    let folder = Folder::new("fork-members");
    let server = start(folder.path(), &port_range(), &[]);
    let client = server.connect().await;
    rows(&client, "CREATE FORK other").await;
    rows(
        &client,
        "CREATE ROLE ada IN ROLE pg_create_fork; SET ROLE ada",
    )
    .await;
    rows(&client, "CREATE FORK a VALID FOR '1 day'").await;
    rows(&client, "CREATE FORK b VALID FOR '1 week'").await;
    let seen = "SELECT string_agg(name || ' ' || owner, ', ') || count(pid) FROM ndb_forks";
    assert_eq!(value(&client, seen).await, "a ada, b ada0");
    for (sql, code) in [
        ("CREATE FORK c VALID FOR '1 day'", "53400"),
        ("ALTER FORK other RESET", "42501"),
        ("DROP FORK other", "42501"),
        ("ALTER FORK a VALID FOR '1 week'", "22023"),
    ] {
        assert_eq!(refusal(&client, sql).await, code, "{sql}");
    }
    rows(&client, "RESET ROLE").await;
    let pid = value(&client, "SELECT pid FROM ndb_forks WHERE name = 'a'").await;
    rows(&client, "ALTER FORK a VALID FOR '1 millisecond'").await;
    rows(&client, "DROP FORK b").await;
    until(
        &server,
        "SELECT string_agg(name, ' ') FROM ndb_forks",
        "other",
    )
    .await;
    until_ended(&pid).await;
    assert_eq!(entries(&folder.path().join("forks")), ["other"]);
    let audited = "SELECT count(*) FROM ndb_audit WHERE command LIKE '% FORK'";
    assert_eq!(value(&client, audited).await, "5");
}

#[tokio::test]
async fn a_fork_calls_no_other_system() {
    let folder = Folder::new("fork-calls");
    let [data, lake] = ["data", "lake"].map(|name| folder.path().join(name));
    let server = start(&data, &port_range(), &["--outbound-allow", "127.0.0.1"]);
    let client = server.connect().await;
    let receiver = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/", receiver.local_addr().expect("an address"));
    let secret = "A".repeat(32);
    std::fs::create_dir(&lake).expect("a folder");
    for sql in [
        "CREATE TOPIC outbox; CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1)",
        &format!("CREATE WEBHOOK w ON TOPIC outbox URL '{url}' SECRET 'whsec_{secret}'"),
        &format!("CREATE MODEL m WITH (url = '{url}', dimensions = 3)"),
        &format!(
            "CREATE TABLESPACE lake LOCATION 'file://{}'",
            lake.display()
        ),
    ] {
        rows(&client, sql).await;
    }
    let copy = fork(&client, "CREATE FORK f").await;
    rows(&copy, "RESUME JOBS").await;
    rows(&copy, "PUBLISH TO outbox SELECT 'key', '1'::jsonb").await;
    for sql in [
        "SELECT embed('m', 'text')",
        "SELECT * FROM 's3://bucket/file.parquet'",
        "BACKUP TO 's3://bucket/backup'",
        "ALTER TABLE t SET TABLESPACE lake",
        &format!("COPY t TO '{}/export.parquet'", lake.display()),
        &format!("BACKUP TO '{}/backup'", lake.display()),
    ] {
        assert_eq!(refusal(&copy, sql).await, "42501", "{sql}");
    }
    assert!(!lake.join("export.parquet").exists() && !lake.join("backup").exists());
    let began = Instant::now();
    while value(
        &copy,
        "SELECT failures > 0 FROM ndb_consumers WHERE name = 'w'",
    )
    .await
        != "t"
    {
        assert!(began.elapsed() < HANG_MAX, "the webhook is not tried");
    }
    receiver.set_nonblocking(true).expect("a mode");
    receiver.accept().expect_err("nothing has called");
}

#[tokio::test]
async fn a_kill_leaves_a_whole_fork_or_none() {
    let (folder, ports) = (Folder::new("fork-kills"), port_range());
    let data = folder.path();
    for (point, sql, left) in [
        ("fork_cloning", "CREATE FORK f", 0),
        ("fork_copied", "CREATE FORK f", 0),
        ("fork_recorded", "CREATE FORK f", 0),
        ("fork_swapping", "ALTER FORK f RESET", 1),
        ("fork_dropping", "DROP FORK f", 0),
    ] {
        let mut faulty = source(data, &ports, &[]);
        let server = Server::launch(faulty.env("NODEDB_TEST_FAULT", point)).expect("it starts");
        let client = server.connect().await;
        if point == "fork_swapping" {
            rows(&client, "CREATE FORK f").await;
        }
        let error = client.simple_query(sql).await.expect_err(point);
        assert_eq!(error.code(), None, "{point}");
        server.kill();
        let server = start(data, &ports, &[]);
        let running = "SELECT count(*) FROM ndb_forks WHERE state = 'running'";
        until(&server, running, &left.to_string()).await;
        assert_eq!(entries(&data.join("forks")).len(), left, "{point}");
        assert!(server.terminate().success());
    }
}

#[tokio::test]
async fn a_rotation_reaches_a_running_fork_after_a_failure() {
    let folder = Folder::new("fork-rotation");
    let [data, key] = ["data", "key"].map(|name| folder.path().join(name));
    std::fs::write(&key, "ab".repeat(32)).expect("a key");
    let server = start(
        &data,
        &port_range(),
        &["--key-file", key.to_str().expect("UTF-8")],
    );
    let client = server.connect().await;
    rows(&client, "CREATE FORK f").await;
    let obstacle = data.join("forks/f/data-key.new");
    std::fs::create_dir(&obstacle).expect("a folder");
    let lines = format!("{}\n{}", "cd".repeat(32), "ab".repeat(32));
    std::fs::write(&key, lines).expect("two keys");
    rows(&client, "SELECT pg_reload_conf()").await;
    let until_shown = async |line: &str| {
        let began = Instant::now();
        loop {
            let metrics = crate::http::request(&server, "GET /metrics", "", b"").await;
            if metrics.body.lines().any(|own| own == line) {
                break;
            }
            assert!(began.elapsed() < HANG_MAX, "no metric is {line}");
        }
    };
    until_shown("ndb_reload_failed 1").await;
    std::fs::remove_dir(&obstacle).expect("it is empty");
    until_shown("ndb_reload_failed 0").await;
    let stored = |dir: &str| std::fs::read(data.join(dir).join("data-key.copy")).expect("a file");
    assert_eq!(stored("forks/f"), stored("."));
}

#[tokio::test]
async fn a_fork_of_a_schedule_leaves_no_low_priority() {
    let folder = Folder::new("fork-schedule");
    let server = start(folder.path(), &port_range(), &[]);
    let client = server.connect().await;
    rows(
        &client,
        "CREATE SCHEDULE s EVERY '1 second' AS CREATE FORK f",
    )
    .await;
    until(&server, STATE, "running").await;
    rows(&client, "DROP SCHEDULE s").await;
    // The fields of `stat` after the name begin with the third. The 4th is the parent, and the 41st the policy.
    let field = |path: &Path, number: usize| {
        let stat = std::fs::read_to_string(path.join("stat")).ok()?;
        let (name, fields) = stat.rsplit_once(") ")?;
        Some((
            name.to_owned(),
            fields.split(' ').nth(number - 3)?.to_owned(),
        ))
    };
    let pid = value(&client, "SELECT pid FROM ndb_forks").await;
    let (_, parent) = field(&Path::new("/proc").join(pid), 4).expect("a parent");
    let parent = Path::new("/proc").join(parent);
    let (_, ordinary) = field(&parent, 41).expect("a policy");
    let (tasks, mut policies) = (parent.join("task"), Vec::new());
    for task in entries(&tasks) {
        let found = field(&tasks.join(task), 41).filter(|(name, _)| name.ends_with("ndb-forks"));
        policies.extend(found.map(|(_, policy)| policy));
    }
    policies.dedup();
    assert_eq!(policies, [ordinary]);
}

#[tokio::test]
async fn the_list_follows_a_rename_whose_sync_fails() {
    let (folder, ports) = (Folder::new("fork-sync"), port_range());
    let server = start(folder.path(), &ports, &[]);
    rows(&server.connect().await, "CREATE FORK old").await;
    assert!(server.terminate().success());
    let mut faulty = source(folder.path(), &ports, &[]);
    let server =
        Server::launch(faulty.env("NODEDB_TEST_FAULT", "fork_syncing")).expect("it starts");
    let client = server.connect().await;
    let listed = "SELECT string_agg(name || ' ' || commit_ts, ' ') FROM ndb_forks";
    let before = value(&client, listed).await;
    assert_eq!(refusal(&client, "CREATE FORK new").await, "58030");
    assert!(!folder.path().join("forks/new").exists());
    assert_eq!(value(&client, listed).await, before);
    assert_eq!(refusal(&client, "ALTER FORK old RESET").await, "58030");
    assert_ne!(value(&client, listed).await, before);
    until(&server, STATE, "running").await;
}

#[tokio::test]
async fn a_drop_ends_a_creation() {
    let folder = Folder::new("fork-cancel");
    let server = start(folder.path(), &port_range(), &[]);
    let (creator, client) = (server.connect().await, server.connect().await);
    let dropping = async {
        while value(&client, "SELECT count(*) FROM ndb_forks").await == "0" {}
        rows(&client, "DROP FORK f").await;
    };
    let (created, ()) = tokio::join!(creator.simple_query("CREATE FORK f"), dropping);
    if let Err(error) = created {
        assert_eq!(error.code().map(|code| code.code()), Some("57014"));
    }
    assert_eq!(value(&client, "SELECT count(*) FROM ndb_forks").await, "0");
    assert!(entries(&folder.path().join("forks")).is_empty());
}

async fn admits(url: &str, user: &str, password: &str) -> bool {
    let (host, port) = (address_in(url).ip(), address_in(url).port());
    let login = format!("host={host} port={port} dbname=nodedb user={user} password={password}");
    tokio_postgres::connect(&login, NoTls).await.is_ok()
}

async fn until_admits(url: &str, user: &str, password: &str) {
    let began = Instant::now();
    while !admits(url, user, password).await {
        assert!(began.elapsed() < HANG_MAX, "{user} cannot log in");
        // reason: the source restarts its fork in the background.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_revocation_reaches_a_fork() {
    let (folder, ports) = (Folder::new("fork-revocations"), port_range());
    let server = start(folder.path(), &ports, &[]);
    let client = server.connect().await;
    let mut logins = Vec::new();
    for name in ["changed", "dropped", "locked", "expired", "kept"] {
        rows(&client, &format!("CREATE USER {name} PASSWORD 'old'")).await;
    }
    let token = value(&client, "CREATE TOKEN t FOR kept VALID FOR '1 day'").await;
    let url = value(&client, "CREATE FORK f").await;
    rows(
        &connect(address_in(&url)).await,
        "CREATE USER of_fork PASSWORD 'old'",
    )
    .await;
    let kept = postgres(address_in(&url), "kept", "old")
        .await
        .expect("a login");
    for (user, password, revocation) in [
        ("changed", "old", "ALTER ROLE changed PASSWORD 'new'"),
        ("dropped", "old", "DROP ROLE dropped"),
        ("locked", "old", "ALTER ROLE locked NOLOGIN"),
        (
            "expired",
            "old",
            "ALTER ROLE expired VALID UNTIL '2000-01-01'",
        ),
        ("token", &token, "DROP TOKEN t FOR kept"),
    ] {
        let session = postgres(address_in(&url), user, password)
            .await
            .expect(user);
        rows(&client, revocation).await;
        until_closed(&session).await;
        assert!(!admits(&url, user, password).await, "{revocation}");
        logins.push((user, password));
    }
    assert_eq!(value(&kept, "SELECT current_user").await, "kept");
    if other_user::is_root() {
        other_user::assert_only_root_is_trusted(address_in(&url));
    }

    assert!(server.terminate().success());
    let _server = start(folder.path(), &ports, &[]);
    until_admits(&url, "of_fork", "old").await;
    for (user, password) in logins {
        assert!(!admits(&url, user, password).await, "{user}");
    }
}

#[tokio::test]
async fn a_revoked_privilege_ends_the_logins_of_a_fork() {
    let (folder, ports) = (Folder::new("fork-privileges"), port_range());
    let server = start(folder.path(), &ports, &[]);
    let client = server.connect().await;
    for name in ["reader", "member", "heir", "admin", "kept"] {
        rows(&client, &format!("CREATE USER {name} PASSWORD 'pw'")).await;
    }
    let prepare = "CREATE TABLE t (id int); CREATE TABLE gone (id int); CREATE ROLE staff; CREATE ROLE team; \
        GRANT SELECT ON t TO reader, team, kept; GRANT SELECT ON gone TO kept; \
        GRANT staff TO member; GRANT team TO heir; ALTER ROLE admin SUPERUSER";
    rows(&client, prepare).await;
    for name in ["guarded", "masked", "closed", "narrowed", "limited"] {
        let own = format!(
            "CREATE USER {name} PASSWORD 'pw'; CREATE TABLE {name} (id int); GRANT SELECT ON {name} TO {name}"
        );
        rows(&client, &own).await;
    }
    let rules = "GRANT RESTRICTED ACCESS ON closed; GRANT SELECT, UNMASK ON masked TO kept; \
        ALTER TABLE narrowed ENABLE ROW LEVEL SECURITY; ALTER TABLE limited ENABLE ROW LEVEL SECURITY; \
        CREATE POLICY p ON narrowed TO narrowed USING (true); GRANT SELECT ON narrowed TO kept";
    rows(&client, rules).await;
    let url = value(&client, "CREATE FORK f").await;
    rows(&client, "DROP TABLE gone; GRANT INSERT ON t TO kept").await;
    rows(&client, "CREATE POLICY more ON narrowed USING (id = 1)").await;
    for (user, revocation) in [
        ("reader", "REVOKE SELECT ON t FROM reader"),
        ("member", "REVOKE staff FROM member"),
        ("heir", "REVOKE SELECT ON t FROM team"),
        ("admin", "ALTER ROLE admin NOSUPERUSER"),
        ("guarded", "ALTER TABLE guarded ENABLE ROW LEVEL SECURITY"),
        ("masked", "ALTER TABLE masked ALTER id SET MASK (0)"),
        ("closed", "REVOKE RESTRICTED ACCESS ON closed"),
        ("narrowed", "ALTER POLICY p ON narrowed USING (id > 0)"),
        (
            "limited",
            "CREATE POLICY p ON limited AS RESTRICTIVE USING (id > 0)",
        ),
    ] {
        let session = postgres(address_in(&url), user, "pw").await.expect(user);
        rows(&client, revocation).await;
        until_closed(&session).await;
        assert!(!admits(&url, user, "pw").await, "{revocation}");
    }
    assert!(admits(&url, "kept", "pw").await);
    rows(&client, "GRANT SELECT ON t TO reader").await;
    until_admits(&url, "reader", "pw").await;
}

#[tokio::test]
async fn revoked_superusers_cannot_log_in() {
    let folder = Folder::new("fork-revoked");
    let [data, archive] = ["data", "archive"].map(|name| folder.path().join(name));
    let archive = archive.to_str().expect("UTF-8");
    let server = start(&data, &port_range(), &["--archive", archive]);
    let client = server.connect().await;
    rows(&client, &format!("BACKUP TO '{archive}'")).await;
    for name in ["dropped", "demoted", "changed"] {
        rows(
            &client,
            &format!("CREATE USER {name} SUPERUSER PASSWORD 'old'"),
        )
        .await;
    }
    let token = value(&client, "CREATE TOKEN t FOR changed VALID FOR '1 day'").await;
    let present = value(&client, "CREATE FORK present").await;
    let commit = value(&client, "SELECT commit_ts FROM ndb_forks").await;
    assert!(admits(&present, "nodedb", "any").await);
    for sql in [
        "ALTER ROLE nodedb PASSWORD 'root'",
        "DROP ROLE dropped",
        "ALTER ROLE demoted NOSUPERUSER",
        "ALTER ROLE changed PASSWORD 'new'",
        "DROP TOKEN t FOR changed",
    ] {
        rows(&client, sql).await;
    }
    let began = Instant::now();
    while admits(&present, "nodedb", "any").await {
        assert!(began.elapsed() < HANG_MAX, "the fork trusts local users");
    }
    until_admits(&present, "nodedb", "root").await;
    assert!(!admits(&present, "nodedb", "any").await);
    assert!(!admits(&present, "token", &token).await);

    let past = value(&client, &format!("CREATE FORK past AS OF {commit}")).await;
    assert!(admits(&past, "changed", "new").await);
    for user in ["dropped", "demoted", "changed"] {
        assert!(!admits(&past, user, "old").await, "{user}");
    }
    assert!(!admits(&past, "token", &token).await);
    rows(&client, "ALTER ROLE demoted SUPERUSER").await;
    until_admits(&past, "demoted", "old").await;
}

#[test]
fn an_embedded_node_makes_only_the_directory() {
    let folder = Folder::new("fork-embedded");
    let run = |sql: &str, dir: &Path| {
        let (is_good, said) = ndb(&["--format", "csv", "-c", sql], dir);
        assert!(is_good, "{sql}: {said}");
        said
    };
    let (data, copy) = (folder.path(), folder.path().join("forks/f"));
    run("CREATE TABLE t AS SELECT 41 + 1 AS id", data);
    let said = run("CREATE FORK f", data);
    assert!(said.contains(copy.to_str().expect("UTF-8")), "{said}");
    run("DELETE FROM t", data);
    assert!(run("TABLE t", &copy).contains("id\n42\n"));
    run("DROP FORK f", data);
    assert!(!copy.exists());
}
