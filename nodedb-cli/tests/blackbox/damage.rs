//! Missing files stop a start (W4). A table that cannot be loaded or replayed does not (N1).

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tokio_postgres::Client;

use crate::import::text;
use crate::load::rows;
use crate::server::{Folder, Server, serving};

/// Runs `ndb` with a path as its last argument. Returns whether it has succeeded, and what it has printed.
pub fn ndb(arguments: &[&str], path: &Path) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    let done = command.args(arguments).arg(path).output().expect("it runs");
    (
        done.status.success(),
        text(&done.stdout) + &text(&done.stderr),
    )
}

/// Starts a server that logs to the file `log` beside its data directory.
fn start(data: &Path, cores: &str, fault: &str) -> Result<Server, String> {
    let log = data.with_file_name("log");
    let mut command = serving(data, &["--shards", "4", "--cores", cores]);
    command.env("NODEDB_TEST_FAULT", fault);
    command.stderr(fs::File::create(&log).expect("a log"));
    Server::launch(&mut command).map_err(|_| logged(data))
}

fn logged(data: &Path) -> String {
    fs::read_to_string(data.with_file_name("log")).expect("the log")
}

/// The files of a folder whose names begin so, in order.
fn files(folder: &Path, begin: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("a folder");
    let entries = entries.map(|entry| entry.expect("an entry"));
    let named = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(begin));
    let mut paths: Vec<_> = named.map(|entry| entry.path()).collect();
    paths.sort_unstable();
    paths
}

fn position(bytes: &[u8], wanted: &str) -> Option<usize> {
    bytes
        .windows(wanted.len())
        .position(|w| w == wanted.as_bytes())
}

async fn value(client: &Client, sql: &str) -> String {
    rows(client, sql)
        .await
        .remove(0)
        .remove(0)
        .expect("a value")
}

async fn assert_set_aside(client: &Client, sql: &str) {
    let error = client.simple_query(sql).await.expect_err(sql);
    let error = error.as_db_error().expect("an answer");
    assert_eq!(error.code().code(), "XX001", "{sql}: {error:?}");
    assert!(
        error.message().contains("table \"lost\""),
        "{sql}: {error:?}"
    );
}

/// The table `lost` is refused by every shard, and `kept` works.
async fn assert_only_lost_is_refused(server: &Server, data: &Path) {
    let client = &server.connect().await;
    for id in 1..=8 {
        assert_set_aside(client, &format!("SELECT * FROM lost WHERE id = {id}")).await;
        assert_set_aside(client, &format!("INSERT INTO lost VALUES (-{id}, '')")).await;
    }
    let backup = format!("BACKUP TO '{}'", data.with_file_name("backup").display());
    for sql in [
        "SELECT count(*) FROM lost",
        "DELETE FROM lost",
        "CREATE INDEX ON lost (body)",
        "CHECK COLLECTION lost",
        &backup,
    ] {
        assert_set_aside(client, sql).await;
    }
    rows(client, "INSERT INTO kept SELECT max(id) + 1 FROM kept").await;
    assert_eq!(
        value(client, "SELECT count(*) = max(id) FROM kept").await,
        "t"
    );
    rows(client, "SELECT n_live_tup FROM pg_stat_user_tables").await;

    // A dump saves the rest, and does not replace an earlier one.
    let file = data.with_file_name("dump");
    fs::write(&file, "earlier").expect("a file");
    let url = format!("postgres://test@{}/nodedb", server.pg);
    let (is_good, said) = ndb(&["dump", "--url", &url], &file);
    assert!(!is_good && said.contains("left out: the rows of"), "{said}");
    assert_eq!(fs::read(&file).expect("a file"), b"earlier");
    let dump = fs::read_to_string(file.with_extension("incomplete")).expect(&said);
    for part in ["TABLE public.lost", "COPY public.kept", "end of the dump"] {
        assert!(dump.contains(part), "{dump}");
    }

    // Nor does it replace what is no regular file.
    let socket = data.with_file_name("s");
    std::os::unix::net::UnixListener::bind(&socket).expect("a socket");
    let (is_good, said) = ndb(&["dump", "--url", &url], &socket);
    assert!(!is_good && said.contains("not a regular file"), "{said}");
    fs::remove_file(socket).expect("the socket");
}

fn assert_named(data: &Path) {
    let log = logged(data);
    let names = |line: &str| line.contains("set aside") && line.contains("lost");
    assert!(log.lines().any(names), "{log}");
    let (is_good, said) = ndb(&["check"], data);
    assert!(
        !is_good && said.contains("table \"lost\" is set aside"),
        "{said}"
    );
}

/// Changes one bit of a block of shard 2.
fn flip(data: &Path, block: usize) {
    let path = data.join("store/shard-002.data");
    let mut bytes = fs::read(&path).expect("a shard");
    bytes[block * 8192 + 5] ^= 1;
    fs::write(&path, bytes).expect("a shard");
}

/// Damages the first block of shard 2 of which `ndb check` then says this. A page comes before the table of its group.
fn damage(data: &Path, what: &str) -> usize {
    let is_wanted = |block: &usize| {
        flip(data, *block);
        let is_wanted = ndb(&["check"], data).1.contains(what);
        if !is_wanted {
            flip(data, *block);
        }
        is_wanted
    };
    let bytes = fs::metadata(data.join("store/shard-002.data"))
        .expect("a shard")
        .len();
    (2..bytes as usize / 8192).find(is_wanted).expect(what)
}

const TABLES: &str =
    "CREATE TABLE lost (id INT PRIMARY KEY, body TEXT); CREATE TABLE kept (id INT PRIMARY KEY)";

#[tokio::test]
async fn missing_files_stop_the_start_and_are_named() {
    let folder = Folder::new("missing");
    let data = folder.path().join("data");
    let server = start(&data, "2", "").expect("a start");
    rows(
        &server.connect().await,
        "CREATE TABLE t (id INT PRIMARY KEY, body TEXT)",
    )
    .await;
    rows(&server.connect().await, "CHECKPOINT").await;
    server.kill();
    let server = start(&data, "2", "").expect("a start");
    let fill = "INSERT INTO t SELECT n, repeat('x', 100000) FROM generate_series(1, 100) n";
    rows(&server.connect().await, fill).await;
    server.kill();

    let wal = data.join("wal");
    // The last one may have been in preparation.
    let mut chain = files(&wal, "wal-00000002-00001");
    chain.retain(|path| fs::read(path).expect("a segment").starts_with(b"NDBW"));
    assert!(chain.len() >= 3, "{chain:?}");
    let mut cases = vec![
        chain.clone(),
        files(&wal, "wal-00000002"),
        files(&wal, "wal-"),
    ];
    cases.extend(chain.iter().map(|segment| vec![segment.clone()]));
    cases.push(vec![data.join("store/shard-003.data")]);
    cases.push(
        [
            files(&wal, "wal-00000001"),
            files(&data.join("inventory"), ""),
        ]
        .concat(),
    );
    let away = |at: usize| folder.path().join(at.to_string());
    for missing in cases {
        for (at, path) in missing.iter().enumerate() {
            fs::rename(path, away(at)).expect("it exists");
        }
        let name = missing[0].display().to_string();
        let (is_good, said) = ndb(&["check"], &data);
        assert!(!is_good && said.contains(&name), "{missing:?}: {said}");
        let said = start(&data, "4", "").err().expect("no start");
        assert!(said.contains(&name), "{missing:?}: {said}");
        for (at, path) in missing.iter().enumerate() {
            fs::rename(away(at), path).expect("it exists");
        }
    }
    // The refused starts have changed nothing.
    let server = start(&data, "1", "").expect("a start");
    assert_eq!(
        value(&server.connect().await, "SELECT count(*) FROM t").await,
        "100"
    );
    assert!(server.terminate().success());
    let (is_good, said) = ndb(&["check"], &data);
    assert!(is_good, "{said}");
}

#[tokio::test]
async fn a_log_that_has_lost_its_end_starts_only_when_the_loss_is_accepted() {
    let folder = Folder::new("lost-end");
    let data = folder.path().join("data");
    let server = start(&data, "2", "").expect("a start");
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t (id INT PRIMARY KEY, body TEXT)").await;
    rows(&client, "CHECKPOINT").await;
    for (first, body) in [(0, "first"), (100, "second"), (200, "third")] {
        let fill = format!(
            "INSERT INTO t SELECT {first} + n, 'the {body} body' FROM generate_series(1, 40) n"
        );
        rows(&client, &fill).await;
    }
    server.kill();
    let segment = data.join("wal/wal-00000001-00001-00000000.log");
    let mut bytes = fs::read(&segment).expect("a segment");
    let at = position(&bytes, "the second body").expect("its rows");
    bytes[at..].fill(0);
    fs::write(&segment, bytes).expect("a segment");

    let refusal = start(&data, "1", "").err().expect("no start");
    let (check, plan) = (ndb(&["check"], &data), ndb(&["accept-loss"], &data));
    assert!(!check.0 && !plan.0 && plan.1.contains("lost: all commits after"));
    for said in [refusal, check.1, plan.1] {
        let is_named = said.contains(&segment.display().to_string());
        assert!(is_named && said.contains("lacks the records"), "{said}");
    }
    for arguments in [&["accept-loss", "--yes"][..], &["check"]] {
        let (is_good, said) = ndb(arguments, &data);
        assert!(is_good, "{said}");
    }
    let server = start(&data, "4", "").expect("a start");
    let client = server.connect().await;
    assert_eq!(value(&client, "SELECT count(*) FROM t").await, "40");

    // A backup notices an older file, although the cores still write to the one that they have opened.
    let (shard, older) = (data.join("store/shard-001.data"), data.join("older"));
    fs::copy(&shard, &older).expect("a copy");
    fs::rename(&older, &shard).expect("it is put back");
    let backup = format!("BACKUP TO '{}'", folder.path().join("backup").display());
    let error = client.simple_query(&backup).await.expect_err("no backup");
    let said = error.as_db_error().expect("an answer").message();
    assert!(
        said.contains("shard-001.data: the file is outdated"),
        "{said}"
    );
}

#[tokio::test]
async fn a_missing_segment_counts_as_a_loss_without_the_file_synced() {
    // A core loses its whole chain, or all but the first segment.
    for segments_kept in [0, 1] {
        let folder = Folder::new("lost-segment");
        let data = folder.path().join("data");
        let server = start(&data, "2", "").expect("a start");
        let create = "CREATE TABLE t (id INT PRIMARY KEY, body TEXT)";
        rows(&server.connect().await, create).await;
        assert!(server.terminate().success());
        let server = start(&data, "2", "").expect("a start");
        let client = server.connect().await;
        for id in 1..=80 {
            let insert = format!("INSERT INTO t VALUES ({id}, repeat('x', 100000))");
            rows(&client, &insert).await;
        }
        server.kill();
        let chain = files(&data.join("wal"), "wal-00000002-00001");
        for path in chain[segments_kept..].iter().chain([&data.join("synced")]) {
            fs::remove_file(path).expect("it exists");
        }

        let (is_good, said) = ndb(&["accept-loss", "--yes"], &data);
        assert!(
            is_good && said.contains("lost: all commits after"),
            "{said}"
        );
        let server = start(&data, "2", "").expect("a start");
        let is_prefix = "SELECT count(*) = coalesce(max(id), 0) AND count(*) < 80 FROM t";
        assert_eq!(value(&server.connect().await, is_prefix).await, "t");
    }
}

#[tokio::test]
async fn a_backup_with_commits_that_were_given_up_is_not_continued() {
    let folder = Folder::new("given-up");
    let data = folder.path().join("data");
    let server = start(&data, "2", "").expect("a start");
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t (id INT PRIMARY KEY, body TEXT)").await;
    let fill = "INSERT INTO t SELECT n, 'row ' || n || ';' FROM generate_series(1, 64) n";
    rows(&client, fill).await;
    let segment = |core: usize| data.join(format!("wal/wal-00000001-{core:05}-00000000.log"));
    let ids = [0, 1].map(|core| {
        let bytes = fs::read(segment(core)).expect("a segment");
        let id = (1..=64).find(|id| position(&bytes, &format!("row {id};")).is_some());
        id.expect("each core has rows")
    });
    let update =
        |core: usize, body: &str| format!("UPDATE t SET body = '{body}' WHERE id = {}", ids[core]);
    let back_up = |name: &str| format!("BACKUP TO '{}'", folder.path().join(name).display());
    // The newer backup has a commit that is given up, and no record that is lost.
    for sql in [
        back_up("older"),
        back_up("newer"),
        update(1, "kept"),
        update(0, "given up"),
        back_up("newer"),
        update(1, "the lost body"),
    ] {
        rows(&client, &sql).await;
    }
    server.kill();
    let mut bytes = fs::read(segment(1)).expect("a segment");
    let at = position(&bytes, "the lost body").expect("its row");
    bytes[at..].fill(0);
    fs::write(segment(1), bytes).expect("a segment");
    let (is_good, said) = ndb(&["accept-loss", "--yes"], &data);
    assert!(is_good, "{said}");

    for _ in 0..2 {
        let server = start(&data, "2", "").expect("a start");
        let client = server.connect().await;
        let changed = "SELECT string_agg(body, ',') FROM t WHERE body NOT LIKE 'row%'";
        assert_eq!(value(&client, changed).await, "kept");
        let refused = client.simple_query(&back_up("newer")).await;
        let error = refused.expect_err("no backup");
        let said = error.as_db_error().expect("an answer").message();
        assert!(said.contains("has another history"), "{said}");
        rows(&client, &back_up("older")).await;
        server.kill();
    }
}

#[tokio::test]
async fn a_table_that_cannot_apply_a_record_is_set_aside_until_it_is_dropped() {
    // The first is one record. The second has Prepare records, and one of its rows is large.
    for (update, is_replayed) in [
        (
            "UPDATE lost SET body = 'the skipped text' WHERE id = 1",
            false,
        ),
        (
            "UPDATE lost SET body = 'the skipped text' || repeat('x', CASE id WHEN 2 THEN 600000 ELSE 0 END)",
            true,
        ),
    ] {
        let folder = Folder::new("set-aside");
        let data = folder.path().join("data");
        let mut server =
            start(&data, "2", if is_replayed { "" } else { "fail_updates" }).expect("a start");
        let client = server.connect().await;
        rows(&client, TABLES).await;
        rows(
            &client,
            "INSERT INTO lost SELECT generate_series(1, 20), ''; INSERT INTO kept VALUES (1)",
        )
        .await;
        rows(&client, update).await;
        if is_replayed {
            server.kill();
            server = start(&data, "4", "fail_updates").expect("a start");
        }
        for cores in ["1", "2"] {
            assert_only_lost_is_refused(&server, &data).await;
            rows(&server.connect().await, "CHECKPOINT").await;
            assert!(server.terminate().success());
            assert_named(&data);
            server = start(&data, cores, "").expect("a start");
        }
        let copies = files(&data.join("set-aside"), "table-");
        let has_text = |path: &PathBuf| {
            position(&fs::read(path).expect("a copy"), "the skipped text").is_some()
        };
        assert!(copies.iter().any(has_text), "{copies:?}");
        let entries = files(&data.join("inventory"), "set-aside.table-");
        assert_eq!(entries.len(), copies.len(), "a salvage misses a lost copy");

        let client = server.connect().await;
        rows(
            &client,
            "DROP TABLE lost; CREATE TABLE lost (id INT); INSERT INTO lost VALUES (1)",
        )
        .await;
        rows(&client, "CHECKPOINT").await;
        server.kill();
        let server = start(&data, "4", "").expect("a start");
        let client = server.connect().await;
        assert_eq!(value(&client, "SELECT count(*) FROM lost").await, "1");
        rows(
            &client,
            &format!("BACKUP TO '{}'", folder.path().join("backup").display()),
        )
        .await;
        assert!(server.terminate().success());
        let (is_good, said) = ndb(&["check"], &data);
        assert!(is_good, "{said}");
    }
}

#[tokio::test]
async fn a_table_that_cannot_be_loaded_keeps_its_blocks() {
    for what in ["rows of table \"lost\"", "of the row locations of \"lost\""] {
        let folder = Folder::new("unloaded");
        let data = folder.path().join("data");
        let server = start(&data, "2", "").expect("a start");
        let client = server.connect().await;
        rows(&client, TABLES).await;
        rows(
            &client,
            "INSERT INTO lost SELECT n, md5(n::text) FROM generate_series(1, 100) n",
        )
        .await;
        let sum = value(
            &client,
            "SELECT md5(string_agg(body, '' ORDER BY id)) FROM lost",
        )
        .await;
        assert!(server.terminate().success());

        let block = damage(&data, what);
        for cores in ["1", "4"] {
            let server = start(&data, cores, "").expect("a start");
            let client = server.connect().await;
            rows(
                &client,
                "INSERT INTO kept SELECT generate_series(1, 50) ON CONFLICT DO NOTHING",
            )
            .await;
            assert_only_lost_is_refused(&server, &data).await;
            for _ in 0..3 {
                rows(&client, "UPDATE kept SET id = id").await;
                rows(&client, "CHECKPOINT").await;
            }
            assert!(server.terminate().success());
            assert_named(&data);
        }
        flip(&data, block);
        let server = start(&data, "2", "").expect("a start");
        let client = server.connect().await;
        assert_eq!(
            value(
                &client,
                "SELECT md5(string_agg(body, '' ORDER BY id)) FROM lost"
            )
            .await,
            sum
        );
        assert!(rows(&client, "CHECK COLLECTION lost").await.is_empty());
        assert!(server.terminate().success());
    }
}

#[test]
fn a_member_of_a_cluster_that_has_lost_its_identity_does_not_start_alone() {
    let folder = Folder::new("identity");
    let data = folder.path().join("data");
    assert!(ndb(&["cluster", "init", "--data-dir"], &data).0);
    let member = Server::launch(&mut serving(&data, &["--cluster-port", "0"]));
    member.expect("a start").kill();
    fs::remove_file(data.join("raft/identity")).expect("it exists");
    let mut alone = serving(&data, &[]);
    alone.stderr(fs::File::create(data.with_file_name("log")).expect("a log"));
    assert!(Server::launch(&mut alone).is_err());
    assert!(logged(&data).contains("raft/identity"));
    fs::remove_dir_all(data.join("raft")).expect("it exists");
    let said = start(&data, "1", "").err().expect("no start");
    assert!(said.contains("raft/identity"), "{said}");
}

#[tokio::test]
async fn a_damaged_index_is_built_again_and_its_table_works() {
    let folder = Folder::new("index-damage");
    let data = folder.path().join("data");
    let server = start(&data, "2", "").expect("a start");
    let client = server.connect().await;
    rows(
        &client,
        "CREATE TABLE t AS SELECT generate_series(1, 200) AS n",
    )
    .await;
    rows(&client, "CREATE INDEX by_n ON t (n)").await;
    assert!(server.terminate().success());
    damage(&data, "of the index \"by_n\"");
    damage(&data, "of the keys of \"t\"");
    for cores in ["1", "4"] {
        let server = start(&data, cores, "").expect("a start");
        let client = server.connect().await;
        assert_eq!(
            value(&client, "SELECT count(*) FROM t WHERE n > 50").await,
            "150"
        );
        for sql in ["CHECK COLLECTION t", "CHECKPOINT", "CHECKPOINT"] {
            assert!(rows(&client, sql).await.is_empty());
        }
        assert!(server.terminate().success());
        let (is_good, said) = ndb(&["check"], &data);
        assert!(is_good, "{said}");
    }
}
