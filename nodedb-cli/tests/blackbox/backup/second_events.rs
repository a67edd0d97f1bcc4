//! Backups after something else has happened: an older copy came back (H1), a stored file is damaged, or retained log is (W5).

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use nodedb_testing::by_level;

use super::{back_up, files, run};
use crate::damage::ndb;
use crate::load::rows;
use crate::server::{Folder, Server, Start};

fn start(data: &Path) -> Server {
    let (cores, io) = (1, "auto");
    Server::start(data, Start { cores, io })
}

/// Copies the directory of a running server at one moment, as a snapshot of its volume does.
fn copy(server: &Server, from: &Path, to: &Path) {
    let script =
        r#"kill -STOP $0; cp -a --sparse=always "$1" "$2"; done=$?; kill -CONT $0; exit $done"#;
    let mut command = Command::new("sh");
    let done = command
        .args(["-c", script, &server.pid().to_string()])
        .args([from, to]);
    assert!(done.status().expect("it runs").success());
}

async fn value(server: &Server, sql: &str) -> String {
    let mut found = rows(&server.connect().await, sql).await;
    found.remove(0).remove(0).expect("a value")
}

/// The SQLSTATE, the message and the detail with which a statement fails.
async fn refusal(server: &Server, sql: &str) -> String {
    let error = server.connect().await.simple_query(sql).await;
    let error = error.expect_err(sql);
    let error = error.as_db_error().expect("an answer");
    let detail = error.detail().unwrap_or_default();
    format!("{} {} {detail}", error.code().code(), error.message())
}

/// Restores a backup. Returns the sum of the ids in `t`, or the error of the restore.
async fn restored(backup: &Path, options: &[&str]) -> Result<String, String> {
    let data = backup.with_file_name("restored");
    let _ = fs::remove_dir_all(&data);
    let backup = backup.to_str().expect("UTF-8");
    let (is_done, said) = ndb(
        &[&["restore", backup], options, &["--data-dir"]].concat(),
        &data,
    );
    if !is_done {
        return Err(said);
    }
    let server = start(&data);
    let sum = value(&server, "SELECT sum(id) FROM t").await;
    server.kill();
    Ok(sum)
}

#[tokio::test]
async fn an_older_copy_is_not_mixed_with_its_lost_future() {
    let folder = Folder::new("histories");
    let [data, older, both] = ["data", "older", "both"].map(|name| folder.path().join(name));
    let [first, second] = ["nodes/1", "nodes/2"].map(|name| both.join(name));
    let server = start(&data);
    let client = server.connect().await;
    run(
        &client,
        &["CREATE TABLE t (id int)", "INSERT INTO t VALUES (1)"],
    )
    .await;
    back_up(&client, &second).await;
    let shared = back_up(&client, &first).await.to_string();
    run(&client, &["CHECKPOINT"]).await;
    copy(&server, &data, &older);
    run(&client, &["INSERT INTO t VALUES (10)"]).await;
    back_up(&client, &first).await;
    server.kill();

    // The copy passes the LSNs of the original in every shard.
    let server = start(&older);
    let client = server.connect().await;
    run(
        &client,
        &["INSERT INTO t SELECT 1 FROM generate_series(1, 50)"; 4],
    )
    .await;
    let said = refusal(&server, &format!("BACKUP TO '{}'", first.display())).await;
    assert!(
        said.starts_with("55000") && said.contains("another history"),
        "{said}"
    );
    back_up(&client, &second).await;
    server.kill();

    let (_, listed) = ndb(&["backups"], &both);
    let ids = listed
        .lines()
        .filter_map(|line| line.strip_prefix("history ")?.get(..16));
    let ids: Vec<&str> = ids.collect();
    assert_eq!(ids.len(), 2, "{listed}");
    let asked = restored(&both, &[]).await.expect_err("there are two");
    for (id, sum) in ids.into_iter().zip(["201", "11"]) {
        assert!(asked.contains(id) && asked.contains("--history"), "{asked}");
        assert_eq!(
            restored(&both, &["--history", id]).await.as_deref(),
            Ok(sum)
        );
    }
    assert_eq!(
        restored(&both, &["--to", &shared]).await.as_deref(),
        Ok("1")
    );
}

#[tokio::test]
async fn a_backup_that_succeeds_can_be_restored() {
    let folder = Folder::new("stored-files");
    let [data, backup] = ["data", "backup"].map(|name| folder.path().join(name));
    let server = start(&data);
    let client = server.connect().await;
    run(&client, &["CREATE TABLE t (id int)"]).await;
    back_up(&client, &backup).await;
    let all = [
        ("backup.list", "older"),
        ("-shard-001", "zero"),
        ("log-0", "cut"),
        ("backup.list", "remove"),
        ("backup.list", "zero"),
        ("backup.list.copy", "cut"),
        ("data-manifest", "remove"),
        ("-log-", "remove"),
    ];
    for (sum, (kind, event)) in (1..).zip(&all[..by_level(3, all.len())]) {
        let older = fs::read(backup.join("backup.list")).expect("the list");
        run(&client, &["INSERT INTO t VALUES (1)"]).await;
        back_up(&client, &backup).await;
        let is_of_kind = |name: &&String| {
            name.contains(kind) && name.ends_with("copy") == kind.ends_with("copy")
        };
        let name = files(&backup).iter().rfind(is_of_kind).expect(kind).clone();
        let path = backup.join(&name);
        let mut bytes = fs::read(&path).expect("a file");
        let half = bytes.len() / 2;
        match *event {
            "older" => bytes = older,
            "zero" => bytes[half..].fill(0),
            _ => bytes.truncate(half),
        }
        let changed = if *event == "remove" {
            fs::remove_file(&path)
        } else {
            fs::write(&path, bytes)
        };
        changed.expect("a file");
        match restored(&backup, &[]).await {
            Ok(found) => assert_eq!(found, sum.to_string(), "{event} {name}"),
            Err(said) => assert!(said.contains(&name), "{event} {name}: {said}"),
        }
        back_up(&client, &backup).await;
        assert_eq!(
            restored(&backup, &[]).await,
            Ok(sum.to_string()),
            "{event} {name}"
        );
    }
}

/// The segment that has this text, and the text's offset.
fn segment_with(data: &Path, text: &str) -> (PathBuf, usize) {
    let find = |name: String| {
        let path = data.join("wal").join(name);
        let bytes = fs::read(&path).ok()?;
        let at = bytes
            .windows(text.len())
            .position(|own| own == text.as_bytes());
        at.map(|at| (path, at))
    };
    files(&data.join("wal"))
        .into_iter()
        .find_map(find)
        .expect(text)
}

#[tokio::test]
async fn damage_in_retained_log_is_a_gap() {
    let folder = Folder::new("gaps");
    let [data, backup] = ["data", "backup"].map(|name| folder.path().join(name));
    let mut server = start(&data);
    run(
        &server.connect().await,
        &[
            "CREATE TABLE t (id int, note text)",
            "CREATE CHANGE STREAM s ON t",
        ],
    )
    .await;
    back_up(&server.connect().await, &backup).await;
    // The first is in the segment that is being written. The second is a file that is lost between two starts.
    for (sum, note) in [("2", "flipped"), ("4", "removed")] {
        let insert = format!("INSERT INTO t VALUES (1, '{note}')");
        run(&server.connect().await, &[&insert, "CHECKPOINT"]).await;
        let (path, at) = segment_with(&data, note);
        if note == "flipped" {
            let file = fs::OpenOptions::new().write(true).open(&path);
            std::os::unix::fs::FileExt::write_all_at(&file.expect("a segment"), b"?", at as u64)
                .expect("a write");
        } else {
            server.kill();
            server = start(&data);
            run(&server.connect().await, &["CHECKPOINT"]).await;
            server.kill();
            fs::remove_file(&path).expect("a segment");
            server = start(&data);
        }
        run(
            &server.connect().await,
            &["INSERT INTO t VALUES (1, 'next')"],
        )
        .await;
        back_up(&server.connect().await, &backup).await;
        assert_eq!(restored(&backup, &[]).await.as_deref(), Ok(sum), "{note}");
    }
    let listed = value(&server, "SELECT min(files) FROM ndb_log_gaps").await;
    assert!(listed.starts_with("wal/wal-00000001-"), "{listed}");
    let said = refusal(&server, "SELECT * FROM STREAM s").await;
    assert!(
        said.starts_with("55000") && said.contains("wal/wal-00000001-"),
        "{said}"
    );
    let oldest = said
        .trim_end_matches('.')
        .rsplit(' ')
        .next()
        .expect("a position");
    assert_eq!(
        value(
            &server,
            &format!("SELECT count(*) FROM STREAM s SINCE {oldest}")
        )
        .await,
        "1"
    );
}

/// Checks that the stream `s` refuses to begin before its gap, and has only the event "behind" from there on.
async fn assert_gap(server: &Server) {
    let said = refusal(server, "SELECT * FROM STREAM s").await;
    assert!(said.starts_with("55000 the stream has lost"), "{said}");
    let whole_from = said.trim_end_matches('.').rsplit(' ').next();
    let read = format!(
        "SELECT string_agg(after->>'note', ',') FROM STREAM s SINCE {}",
        whole_from.expect("a position")
    );
    assert_eq!(value(server, &read).await, "behind");
    let is_listed = "SELECT count(*) > 0 FROM ndb_log_gaps";
    assert_eq!(value(server, is_listed).await, "t");
}

#[tokio::test]
async fn copies_keep_a_gap_in_retained_log() {
    let folder = Folder::new("copied-gaps");
    let mut data = folder.path().join("data");
    // The first start leaves no log, so the gap is at the beginning of what is retained.
    let mut server = start(&data);
    run(&server.connect().await, &["CREATE TABLE t (note text)"]).await;
    server.kill();
    server = start(&data);
    let lose = [
        "CHECKPOINT",
        "CHECKPOINT",
        "CREATE CHANGE STREAM s ON t",
        "INSERT INTO t VALUES ('a lost event')",
    ];
    run(&server.connect().await, &lose).await;
    server.kill();
    server = start(&data);
    run(&server.connect().await, &["CHECKPOINT"]).await;
    server.kill();
    fs::remove_file(segment_with(&data, "a lost event").0).expect("a segment");
    server = start(&data);
    run(
        &server.connect().await,
        &["INSERT INTO t VALUES ('behind')"],
    )
    .await;
    assert_gap(&server).await;

    // A copy of a copy has the gap too. The files of each copy are whole.
    let original = data.clone();
    for number in 1..=2 {
        let backup = folder.path().join(format!("backup{number}"));
        back_up(&server.connect().await, &backup).await;
        server.kill();
        data = folder.path().join(format!("restored{number}"));
        let restore = ["restore", backup.to_str().expect("UTF-8"), "--data-dir"];
        for arguments in [&restore[..], &["check"]] {
            let (is_done, said) = ndb(arguments, &data);
            assert!(is_done, "{said}");
        }
        server = start(&data);
        assert_gap(&server).await;
    }
    server.kill();

    let (is_done, said) = ndb(&["accept-loss", "--yes"], &original);
    assert!(is_done, "{said}");
    assert_gap(&start(&original)).await;
}

#[tokio::test]
async fn a_stream_refuses_the_positions_of_undone_commits() {
    let folder = Folder::new("undone");
    let [data, backup, copy] = ["data", "backup", "copy"].map(|name| folder.path().join(name));
    let server = start(&data);
    let client = server.connect().await;
    let create = "CREATE TABLE t (note text)";
    run(&client, &[create, "CREATE CHANGE STREAM s ON t"]).await;
    let (last, mut positions) = ("SELECT max(commit_ts) FROM STREAM s", Vec::new());
    for note in ["kept", "the undone row"] {
        back_up(&client, &backup).await;
        run(&client, &[&format!("INSERT INTO t VALUES ('{note}')")]).await;
        positions.push(value(&server, last).await.parse::<u64>().expect("a number"));
    }
    let (kept, undone) = (positions[0], positions[1]);
    server.kill();

    let restore = ["restore", backup.to_str().expect("UTF-8"), "--data-dir"];
    let (path, at) = segment_with(&data, "the undone row");
    let mut bytes = fs::read(&path).expect("a segment");
    bytes[at..].fill(0);
    fs::write(&path, bytes).expect("a segment");
    let count = |since: u64| format!("SELECT count(*) FROM STREAM s SINCE {since}");
    for (arguments, data) in [(&restore[..], copy), (&["accept-loss", "--yes"][..], data)] {
        let (is_done, said) = ndb(arguments, &data);
        assert!(is_done, "{said}");
        for events in ["2", "3"] {
            let server = start(&data);
            let before: u64 = value(&server, last).await.parse().expect("a number");
            run(&server.connect().await, &["INSERT INTO t VALUES ('new')"]).await;
            if events == "3" {
                // No commit has this position, but an ordinary restart has undone nothing.
                assert_eq!(value(&server, &count(before + 2)).await, "1");
            }
            let said = refusal(&server, &count(undone)).await;
            assert!(
                said.starts_with("55000") && said.contains("undone"),
                "{said}"
            );
            assert_eq!(value(&server, &count(kept)).await, events);
            server.kill();
        }
    }
}

#[tokio::test]
async fn a_stream_refuses_the_positions_that_an_older_copy_lacks() {
    let folder = Folder::new("older-positions");
    let [data, older] = ["data", "older"].map(|name| folder.path().join(name));
    let server = start(&data);
    let client = server.connect().await;
    let (insert, last) = (
        "INSERT INTO t VALUES (1)",
        "SELECT max(commit_ts) FROM STREAM s",
    );
    let create = "CREATE TABLE t (n int)";
    run(&client, &[create, "CREATE CHANGE STREAM s ON t", insert]).await;
    let kept = value(&server, last).await;
    copy(&server, &data, &older);
    // The restart puts the next commit clearly after the end of the copy.
    server.kill();
    let server = start(&data);
    run(&server.connect().await, &[insert]).await;
    let lost = value(&server, last).await;
    server.kill();
    fs::remove_dir_all(&data).expect("it is removed");
    fs::rename(&older, &data).expect("it is renamed");
    let count = |since: &str| format!("SELECT count(*) FROM STREAM s SINCE {since}");
    for _ in 0..2 {
        let server = start(&data);
        let said = refusal(&server, &count(&lost)).await;
        assert!(
            said.starts_with("55000") && said.contains("undone"),
            "{said}"
        );
        assert_eq!(value(&server, &count(&kept)).await, "1");
        server.kill();
    }
}

#[tokio::test]
async fn a_view_that_a_gap_has_stopped_can_be_awaited_right_after_its_refresh() {
    let folder = Folder::new("repaired-view");
    let data = folder.path().join("data");
    let mut server = start(&data);
    let fall_behind = [
        "CREATE TABLE t (id int PRIMARY KEY, note text)",
        "CREATE MATERIALIZED VIEW v WITH (incremental) AS SELECT id % 3 k, count(*) n FROM t GROUP BY 1",
        "ALTER CONSUMER v PAUSE",
        "INSERT INTO t VALUES (1, 'a lost event')",
    ];
    run(&server.connect().await, &fall_behind).await;
    server.kill();
    server = start(&data);
    run(&server.connect().await, &["CHECKPOINT"]).await;
    server.kill();
    fs::remove_file(segment_with(&data, "a lost event").0).expect("a segment");
    server = start(&data);
    let client = server.connect().await;
    run(&client, &["ALTER CONSUMER v RESUME"]).await;
    let said = refusal(&server, "WAIT FOR CONSUMER v").await;
    assert!(said.contains("has stopped"), "{said}");
    run(
        &client,
        &["REFRESH MATERIALIZED VIEW v", "WAIT FOR CONSUMER v"],
    )
    .await;
    assert_eq!(value(&server, "SELECT sum(n) FROM v").await, "1");
}

#[tokio::test]
async fn a_start_leaves_only_its_frames() {
    let folder = Folder::new("starts");
    let data = folder.path().join("data");
    let allocated = || -> u64 {
        let wal = data.join("wal");
        let segments = files(&wal)
            .into_iter()
            .filter(|name| name.starts_with("wal-"));
        let blocks = |name| fs::metadata(wal.join(name)).map_or(0, |own| own.blocks());
        segments.map(blocks).sum::<u64>() * 512
    };
    let mut server = start(&data);
    run(
        &server.connect().await,
        &["CREATE TABLE t (id int)", "CREATE CHANGE STREAM s ON t"],
    )
    .await;
    for _ in 0..4 {
        server.kill();
        server = start(&data);
        run(
            &server.connect().await,
            &["INSERT INTO t VALUES (1)", "CHECKPOINT"],
        )
        .await;
    }
    assert!(allocated() < 2 << 20, "{} bytes", allocated());
    assert_eq!(value(&server, "SELECT count(*) FROM STREAM s").await, "4");
}

#[tokio::test]
async fn versions_from_a_clock_that_was_ahead_are_loaded() {
    let folder = Folder::new("ahead");
    let server = start(&folder.path().join("data"));
    let given = "CREATE TABLE given AS SELECT 1 AS id, at AS row_start, 'infinity'::timestamptz AS row_end, \
         (extract(epoch FROM at) * 1000)::bigint << 16 AS row_start_commit, 9223372036854775807 AS row_end_commit, \
         '' AS row_start_role, '' AS row_end_role FROM (SELECT date_trunc('second', now()) + interval '2 hours' AS at) v";
    let add = "ALTER TABLE t ADD SYSTEM VERSIONING USING given";
    let owner = "CREATE ROLE ada; ALTER TABLE t OWNER TO ada; ALTER TABLE given OWNER TO ada";
    let client = server.connect().await;
    run(
        &client,
        &[
            given,
            "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)",
            owner,
        ],
    )
    .await;
    let said = refusal(&server, &format!("SET ROLE ada; {add}")).await;
    assert!(said.starts_with("22023"), "{said}");
    run(&client, &[add, "UPDATE t SET id = 2"]).await;
    let ended = "SELECT count(*) FROM t FOR SYSTEM_TIME ALL WHERE row_end_commit > row_start_commit AND row_end >= row_start";
    assert_eq!(value(&server, ended).await, "2");
    let present = "SELECT sum(id) FROM t FOR SYSTEM_TIME AS OF now()";
    assert_eq!(value(&server, present).await, "2");
}
