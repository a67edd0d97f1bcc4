//! Online backups and point-in-time recovery.
//!
//! A change stream says what was committed when, so the rows at any commit are known. Beside the
//! writers of that table, others move amounts between accounts in transactions, and make and drop
//! tables together with a row that says so. Whatever moment a backup is restored to, the rows are
//! those of the stream up to there, the sum of the accounts is the same, and the tables are those
//! that the rows name.

mod second_events;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Output};

use nodedb_testing::by_level;
use serde_json::json;
use tokio_postgres::Client;

use crate::import::text;
use crate::server::{Folder, Server, Start};
use crate::streams::{Event, Rows, apply, over_sql, texts, write};
use crate::workload::random::{Random, setting};

const ACCOUNTS: i64 = 40;
const OPENING: i64 = 1_000;
/// Changes that are made one after the other before each backup.
const STEPS: u64 = 60;

async fn run(client: &Client, statements: &[&str]) {
    for sql in statements {
        client.simple_query(sql).await.expect(sql);
    }
}

async fn prepare(client: &Client) {
    let accounts = format!(
        "INSERT INTO accounts SELECT i, {OPENING} FROM generate_series(1, {ACCOUNTS}) g(i)"
    );
    run(
        client,
        &[
            "CREATE TABLE c (id BIGINT PRIMARY KEY, mark TEXT)",
            "CREATE INDEX c_mark ON c (mark)",
            "CREATE CHANGE STREAM changes ON c",
            "CREATE TABLE accounts (id BIGINT PRIMARY KEY, balance BIGINT)",
            &accounts,
            "CREATE TABLE made (name TEXT PRIMARY KEY)",
        ],
    )
    .await;
}

/// Moves amounts in transactions of several statements until it is cut off.
async fn transfer(client: Client, mut random: Random) {
    loop {
        let amount = random.below(50);
        let (from, to) = (1 + random.below(40), 1 + random.below(40));
        let both = [
            "BEGIN".to_owned(),
            format!("UPDATE accounts SET balance = balance - {amount} WHERE id = {from}"),
            format!("UPDATE accounts SET balance = balance + {amount} WHERE id = {to}"),
            "COMMIT".to_owned(),
        ];
        for sql in both {
            if let Err(error) = client.simple_query(&sql).await {
                if error.as_db_error().is_none() {
                    return;
                }
                // Others held the rows the other way round.
                let _ = client.simple_query("ROLLBACK").await;
                break;
            }
        }
    }
}

/// Makes tables and drops them, each in one transaction with the row that names it.
async fn make_tables(client: Client, seed: u64) {
    for n in seed * 100_000.. {
        let drop =
            format!("BEGIN; DROP TABLE made_{n}; DELETE FROM made WHERE name = 'made_{n}'; COMMIT");
        let make = format!(
            "BEGIN; CREATE TABLE made_{n} (a INT); INSERT INTO made_{n} VALUES ({n}); \
             INSERT INTO made VALUES ('made_{n}'); COMMIT"
        );
        for sql in [Some(make), (n % 2 == 0).then_some(drop)]
            .into_iter()
            .flatten()
        {
            if client.simple_query(&sql).await.is_err() {
                return;
            }
        }
    }
}

/// Runs `ndb` with a data directory of its own.
fn restore(backup: &Path, data: &Path, to: Option<&String>) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    command
        .arg("restore")
        .arg(backup)
        .arg("--data-dir")
        .arg(data);
    command.args(to.iter().flat_map(|to| ["--to", to.as_str()]));
    command.output().expect("it runs")
}

/// Makes a backup; gives the last commit in it.
async fn back_up(client: &Client, target: &Path) -> u64 {
    let sql = format!("BACKUP TO '{}'", target.display());
    let row = texts(client, &sql).await.remove(0);
    let until = row[0].as_deref().expect("a timestamp");
    until.parse().expect("a number")
}

/// Compares a restored directory with what was committed up to the moment.
async fn check(data: &Path, cores: u32, events: &[Event], moment: u64) {
    let expected = apply(events);
    let server = Server::start(data, Start { cores, io: "auto" });
    let client = server.connect().await;
    let rows = texts(&client, "SELECT id, mark FROM c").await;
    let row = |row: &Vec<Option<String>>| {
        let id: i64 = row[0]
            .as_deref()
            .and_then(|id| id.parse().ok())
            .expect("an id");
        (id, json!({"id": id, "mark": row[1]}))
    };
    let found: Rows = rows.iter().map(row).collect();
    assert_eq!(found, expected, "at {moment}");
    assert!(over_sql(&client).await == events, "events at {moment}");
    let sum = texts(&client, "SELECT sum(balance), count(*) FROM accounts").await;
    let all = [ACCOUNTS * OPENING, ACCOUNTS].map(|n| Some(n.to_string()));
    assert_eq!(sum[0], all, "at {moment}");
    let names = |rows: Vec<Vec<Option<String>>>| -> BTreeSet<String> {
        let names = rows.into_iter().filter_map(|mut row| row.remove(0));
        names.filter(|name| name.starts_with("made_")).collect()
    };
    let tables = names(texts(&client, "SHOW COLLECTIONS").await);
    assert_eq!(names(texts(&client, "SELECT name FROM made").await), tables);
    for table in ["c", "accounts", "made"]
        .into_iter()
        .chain(tables.iter().map(String::as_str))
    {
        let problems = texts(&client, &format!("CHECK COLLECTION {table}")).await;
        assert!(problems.is_empty(), "{table} at {moment}: {problems:?}");
    }
    // It is a node like any other.
    run(
        &client,
        &[
            "INSERT INTO c VALUES (-1, 'new')",
            "DELETE FROM c WHERE id = -1",
        ],
    )
    .await;
    assert!(server.terminate().success());
}

/// Lets everybody write, for as long as it takes to make some changes beside them, and backs up.
async fn round(server: &Server, target: &Path, seed: u64, backups: u64) -> Vec<u64> {
    let mut writing = Vec::new();
    for writer in 0..3 {
        let random = Random::new(seed + writer as u64);
        writing.push(tokio::spawn(write(
            server.connect().await,
            random,
            seed,
            writer,
        )));
    }
    for n in 10..12 {
        writing.push(tokio::spawn(transfer(
            server.connect().await,
            Random::new(seed + n),
        )));
    }
    writing.push(tokio::spawn(make_tables(server.connect().await, seed)));
    let client = server.connect().await;
    let mut moments = Vec::new();
    for _ in 0..backups {
        for n in 0..by_level(STEPS / 4, STEPS) {
            let sql = format!(
                "INSERT INTO c VALUES ({}, 'step') ON CONFLICT DO NOTHING",
                1000 + n
            );
            run(
                &client,
                &[&sql, &format!("DELETE FROM c WHERE id = {}", 1000 + n)],
            )
            .await;
        }
        moments.push(back_up(&client, target).await);
    }
    writing.iter().for_each(|task| task.abort());
    moments
}

/// The directory keeps the backup before.
async fn kill_during_a_backup(server: Server, target: &Path) {
    let (client, other) = (server.connect().await, server.connect().await);
    let sql = format!("BACKUP TO '{}'", target.display());
    let backup = tokio::spawn(async move { client.simple_query(&sql).await.is_ok() });
    run(
        &other,
        &[
            "INSERT INTO c VALUES (-2, 'late')",
            "DELETE FROM c WHERE id = -2",
        ],
    )
    .await;
    server.kill();
    eprintln!("the backup was over: {}", backup.await.expect("a task"));
}

#[tokio::test]
async fn backups_under_load_are_restored_to_any_moment() {
    let folder = Folder::new("backup");
    let (data, target) = (folder.path().join("data"), folder.path().join("backup"));
    let seed = setting("NODEDB_TEST_SEED", 1);
    let mut moments = Vec::new();
    for (number, cores) in [2, 1, 4].into_iter().enumerate() {
        let server = Server::start(&data, Start { cores, io: "auto" });
        if number == 0 {
            prepare(&server.connect().await).await;
        }
        moments.extend(round(&server, &target, seed + 100 * number as u64, 2).await);
        match number {
            0 => {
                kill_during_a_backup(server, &target).await;
                for killed in [&target, &data] {
                    let (good, said) = check_files(killed);
                    assert!(good, "{said}");
                }
            }
            _ => assert!(server.terminate().success()),
        }
    }
    let list = std::fs::read_to_string(target.join("backup.list")).expect("the list");
    let runs = list.lines().filter(|line| line.starts_with("run ")).count();
    assert_eq!(runs, 1, "no log is missing between the backups");
    let bases = files(&target)
        .iter()
        .filter(|f| f.contains("-shard-000"))
        .count();
    assert!(bases < moments.len(), "each backup has copied everything");
    let server = Server::start(
        &data,
        Start {
            cores: 2,
            io: "auto",
        },
    );
    let events = over_sql(&server.connect().await).await;
    assert!(server.terminate().success());
    let (first, last) = (moments[0], moments[moments.len() - 1]);
    let between: Vec<u64> = events.iter().map(|event| event.commit_ts).collect();
    let between: Vec<u64> = between
        .into_iter()
        .filter(|ts| (first..last).contains(ts))
        .collect();
    assert!(
        between.len() > 100,
        "{} changes between the backups",
        between.len()
    );
    let mut random = Random::new(seed);
    for number in 0..setting("NODEDB_TEST_RESTORES", by_level(3, 10)) {
        let moment = match number {
            0 => first,
            1 => last,
            _ => random.pick(&between) - random.below(2),
        };
        let moment = moment.max(first);
        let before = events.partition_point(|event| event.commit_ts <= moment);
        let restored = folder.path().join(format!("restored-{number}"));
        let to = moment.to_string();
        let done = restore(&target, &restored, (number != 1).then_some(&to));
        assert!(done.status.success(), "{}", text(&done.stderr));
        let cores = 1 + random.below(4) as u32;
        check(&restored, cores, &events[..before], moment).await;
        std::fs::remove_dir_all(&restored).expect("a stopped server's folder");
    }
    for beyond in [last + 1, 1] {
        let done = restore(
            &target,
            &folder.path().join("none"),
            Some(&beyond.to_string()),
        );
        assert!(text(&done.stderr).contains("does not cover"), "{done:?}");
    }
}

/// Names in a folder, in order.
fn files(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).expect("a folder");
    let name = |entry: std::io::Result<std::fs::DirEntry>| {
        entry
            .expect("an entry")
            .file_name()
            .into_string()
            .expect("UTF-8")
    };
    let mut names: Vec<String> = entries.map(name).collect();
    names.sort_unstable();
    names
}

fn check_files(folder: &Path) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    let done = command.arg("check").arg(folder).output().expect("it runs");
    let said = text(&done.stdout) + &text(&done.stderr);
    (done.status.success(), said)
}

/// Turns one bit of a file round.
fn flip(path: &Path, bit: u64) {
    let mut bytes = std::fs::read(path).expect("a file");
    bytes[(bit / 8) as usize] ^= 1 << (bit % 8);
    std::fs::write(path, bytes).expect("a file");
}

#[tokio::test]
async fn a_changed_bit_is_found_wherever_it_is() {
    let folder = Folder::new("bits");
    let (data, target) = (folder.path().join("data"), folder.path().join("backup"));
    let server = Server::start(
        &data,
        Start {
            cores: 2,
            io: "auto",
        },
    );
    let client = server.connect().await;
    prepare(&client).await;
    back_up(&client, &target).await;
    run(&client, &["INSERT INTO c VALUES (1, 'later')"]).await;
    back_up(&client, &target).await;
    let refused = |sql: String| {
        let client = &client;
        async move {
            let error = client.simple_query(&sql).await.expect_err("is refused");
            error.code().expect("from the server").code().to_owned()
        }
    };
    assert_eq!(refused("BACKUP TO 'here'".into()).await, "22023");
    assert_eq!(
        refused(format!("BACKUP TO '{}/x'", data.display())).await,
        "22023"
    );
    assert_eq!(
        refused(format!("BACKUP TO '{}'", folder.path().display())).await,
        "55000"
    );
    assert!(
        check_files(&data).1.contains("is open in"),
        "a server has it"
    );
    assert!(server.terminate().success());
    for whole in [&data, &target] {
        let (good, said) = check_files(whole);
        assert!(good, "{said}");
    }
    let mut random = Random::new(setting("NODEDB_TEST_SEED", 1));
    for name in files(&target) {
        let path = target.join(&name);
        let bits = 8 * std::fs::metadata(&path).expect("a file").len();
        for _ in 0..3 {
            let bit = random.below(bits);
            flip(&path, bit);
            let (good, said) = check_files(&target);
            assert!(!good && said.contains(&name), "bit {bit} of {name}: {said}");
            flip(&path, bit);
        }
    }
    // A damaged file is not restored from, and leaves nothing that looks like a data directory.
    let base = target.join("base-000001-shard-002.data");
    flip(&base, 8 * 20_000);
    let restored = folder.path().join("restored");
    let done = restore(&target, &restored, None);
    assert!(!done.status.success() && text(&done.stderr).contains("checksum"));
    flip(&base, 8 * 20_000);
    assert!(restore(&target, &restored, None).status.success());
    assert!(
        !restore(&target, &restored, None).status.success(),
        "it is not empty"
    );
    let shard = restored.join("store/shard-001.data");
    flip(&shard, 8 * 8192 * 3);
    let (good, said) = check_files(&restored);
    assert!(!good && said.contains("shard-001.data: block"), "{said}");
}

#[tokio::test]
async fn a_restored_consumer_gets_the_events_from_before_the_first_backup() {
    let folder = Folder::new("backup-consumers");
    let [data, target, restored] =
        ["data", "backup", "restored"].map(|name| folder.path().join(name));
    let start = |data: &Path, cores| Server::start(data, Start { cores, io: "auto" });
    let schema = "CREATE TABLE t (n int PRIMARY KEY); CREATE TABLE copies (n int);
        CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN INSERT INTO copies VALUES (NEW.n); RETURN NULL; END $$;
        CREATE TRIGGER a AFTER INSERT ON t FOR EACH ROW ASYNC EXECUTE FUNCTION f()";
    for (cores, statements) in [
        (
            2,
            &[
                schema,
                "ALTER CONSUMER t.a PAUSE",
                "INSERT INTO t SELECT generate_series(1, 10)",
            ][..],
        ),
        (1, &["INSERT INTO t SELECT generate_series(11, 20)"]),
        (4, &[&format!("BACKUP TO '{}'", target.display())]),
    ] {
        let server = start(&data, cores);
        run(&server.connect().await, statements).await;
        server.kill();
    }
    let done = restore(&target, &restored, None);
    assert!(done.status.success(), "{}", text(&done.stderr));
    let server = start(&restored, 2);
    let client = server.connect().await;
    run(
        &client,
        &["ALTER CONSUMER t.a RESUME", "WAIT FOR CONSUMER t.a"],
    )
    .await;
    let sum = texts(&client, "SELECT sum(n) FROM copies").await;
    assert_eq!(sum[0][0].as_deref(), Some("210"));
}

#[tokio::test]
async fn a_restored_stream_has_the_events_before_the_newest_base() {
    let folder = Folder::new("backup-streams");
    let (data, target) = (folder.path().join("data"), folder.path().join("backup"));
    let start = |data: &Path, cores| Server::start(data, Start { cores, io: "auto" });
    let fill = "INSERT INTO t SELECT repeat('x', 100000) FROM generate_series(1, 40)";
    let server = start(&data, 2);
    let client = server.connect().await;
    run(
        &client,
        &["CREATE TABLE t (v TEXT)", "CREATE CHANGE STREAM s ON t"],
    )
    .await;
    let first = back_up(&client, &target).await;
    run(&client, &[fill, "TRUNCATE t"]).await;
    server.kill();
    let server = start(&data, 1);
    let client = server.connect().await;
    run(&client, &[fill, "ALTER TABLE t ADD n SERIAL"]).await;
    back_up(&client, &target).await;
    let read = format!(
        "SELECT commit_ts, op, key FROM STREAM s SINCE {}",
        first + 1
    );
    let events = texts(&client, &read).await;
    assert_eq!(events.len(), 82);
    server.kill();
    assert!(
        files(&target)
            .iter()
            .any(|name| name.contains("base-000002"))
    );
    // To the end, and to the commit of the TRUNCATE.
    for (count, to) in [(82, None), (41, events[40][0].as_ref())] {
        let restored = folder.path().join(format!("restored-{count}"));
        let done = restore(&target, &restored, to);
        assert!(done.status.success(), "{}", text(&done.stderr));
        let server = start(&restored, 4);
        assert_eq!(texts(&server.connect().await, &read).await, events[..count]);
        server.kill();
    }
}
