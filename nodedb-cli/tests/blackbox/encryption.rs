//! An encrypted data directory through the commands of `ndb`: what its files show, rotations, backups and salvage.

mod privacy;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::import::text;
use crate::load::rows;
use crate::server::{Folder, HANG_MAX, Server, serving};

/// It has no repeated part, so compression does not hide it.
const MARK: &str = "q7Zk2Xw9Lp4Vb8Nc1Hs6";

/// Runs `ndb` in the folder. Returns whether it has succeeded, and all that it has printed.
fn ndb(folder: &Folder, arguments: &str) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    command.current_dir(folder.path()).stdin(Stdio::null());
    let done = command
        .args(arguments.split(' '))
        .output()
        .expect("it runs");
    (
        done.status.success(),
        text(&done.stdout) + &text(&done.stderr),
    )
}

fn succeeds(folder: &Folder, arguments: &str) -> String {
    let (is_good, said) = ndb(folder, arguments);
    assert!(is_good, "{arguments}: {said}");
    said
}

fn fails(folder: &Folder, arguments: &str, why: &str) {
    let (is_good, said) = ndb(folder, arguments);
    assert!(!is_good && said.contains(why), "{arguments}: {said}");
}

fn start(folder: &Folder, data: &str, options: &[&str]) -> Server {
    let mut command = serving(&folder.path().join(data), options);
    command.args(["--cores", "2", "--disk-reserve", "0"]);
    Server::launch(command.current_dir(folder.path())).expect("a server")
}

/// Writes a key file with one line for each digit.
fn write_keys(folder: &Folder, name: &str, digits: &str) {
    let lines = Vec::from_iter(digits.chars().map(|own| own.to_string().repeat(64)));
    fs::write(folder.path().join(name), lines.join("\n")).expect("a key file");
}

fn files(path: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let Ok(entries) = fs::read_dir(path) else {
        return vec![(path.to_owned(), fs::read(path).expect("a file"))];
    };
    let mut paths = Vec::from_iter(entries.map(|entry| entry.expect("an entry").path()));
    // The reserve is large, and nothing is written to it.
    paths.retain(|path| !path.ends_with("reserve"));
    paths.sort();
    paths.iter().flat_map(|path| files(path)).collect()
}

fn shows_mark(folder: &Folder, name: &str) -> bool {
    let all = files(&folder.path().join(name));
    all.iter()
        .any(|(_, bytes)| String::from_utf8_lossy(bytes).contains(MARK))
}

/// Leaves the mark in the store, in the log and in the catalog, and in a backup.
async fn fill(server: &Server, folder: &Folder) {
    let (client, backup) = (server.connect().await, folder.path().join("backup"));
    for sql in [
        format!("CREATE TABLE t (id INT PRIMARY KEY, \"{MARK}\" TEXT)"),
        format!("INSERT INTO t VALUES (1, '{MARK}')"),
        "CHECKPOINT".to_owned(),
        format!("INSERT INTO t VALUES (2, '{MARK}')"),
        format!("BACKUP TO '{}'", backup.display()),
    ] {
        rows(&client, &sql).await;
    }
}

async fn assert_filled(server: Server) {
    let found = rows(&server.connect().await, "SELECT * FROM t ORDER BY id").await;
    let row = |id: &str| vec![Some(id.to_owned()), Some(MARK.to_owned())];
    assert_eq!(found, [row("1"), row("2")]);
    server.kill();
}

#[tokio::test]
async fn only_its_key_opens_a_directory() {
    let folder = Folder::new("encrypted");
    write_keys(&folder, "key", "1");
    write_keys(&folder, "other", "2");
    let server = start(&folder, "data", &["--key-file", "key"]);
    fill(&server, &folder).await;
    server.kill();
    assert!(!shows_mark(&folder, "data") && !shows_mark(&folder, "backup"));

    let before = files(&folder.path().join("data"));
    for command in [
        "./data",
        "serve --data-dir data",
        "check data",
        "salvage data saved",
        "accept-loss data --yes",
        "cluster init --data-dir data",
        "key rotate data --new-key-file other",
    ] {
        fails(&folder, command, "is encrypted, and no key was specified");
        fails(
            &folder,
            &format!("{command} --key-file other"),
            "the key does not open",
        );
    }
    for (command, why) in [
        ("false", "the key command failed"),
        ("yes", "more than 64 kB"),
        ("true", "does not contain keys"),
    ] {
        fails(&folder, &format!("check data --key-command {command}"), why);
    }
    assert!(before == files(&folder.path().join("data")));

    succeeds(&folder, "check data --key-file key");
    succeeds(&folder, "salvage data saved --key-file key");
    assert!(shows_mark(&folder, "saved/nodedb.sql") && !shows_mark(&folder, "saved/data"));
    assert_filled(start(&folder, "data", &["--key-command", "cat key"])).await;
}

#[tokio::test]
async fn a_restore_encrypts_and_decrypts() {
    let folder = Folder::new("encrypting");
    write_keys(&folder, "key", "1");
    let server = start(&folder, "plain", &[]);
    fill(&server, &folder).await;
    server.kill();
    assert!(shows_mark(&folder, "plain"));
    fails(&folder, "check plain --key-file key", "is not encrypted");

    succeeds(&folder, "restore backup --data-dir data --key-file key");
    assert!(!shows_mark(&folder, "data"));
    let server = start(&folder, "data", &["--key-file", "key"]);
    let sql = format!("BACKUP TO '{}'", folder.path().join("second").display());
    rows(&server.connect().await, &sql).await;
    assert_filled(server).await;

    fails(&folder, "restore second --data-dir copy", "it is encrypted");
    let said = succeeds(
        &folder,
        "restore second --data-dir copy --backup-key-file key",
    );
    assert!(said.contains("the copy is not encrypted"), "{said}");
    assert_filled(start(&folder, "copy", &[])).await;
}

#[tokio::test]
async fn a_reload_and_a_command_rotate_the_key() {
    let folder = Folder::new("rotated");
    write_keys(&folder, "key", "1");
    let server = start(&folder, "data", &["--key-file", "key"]);
    fill(&server, &folder).await;
    let copy = || fs::read(folder.path().join("data/data-key.copy")).expect("the copy");
    let old = copy();
    write_keys(&folder, "key", "21");
    rows(&server.connect().await, "SELECT pg_reload_conf()").await;
    let began = Instant::now();
    while copy() == old {
        assert!(began.elapsed() < HANG_MAX, "the key is not rotated");
        // reason: the server reads its keys in the background.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    server.kill();
    succeeds(&folder, "check backup --key-file key");

    write_keys(&folder, "key", "1");
    fails(
        &folder,
        "check data --key-file key",
        "the key does not open",
    );
    write_keys(&folder, "key", "2");
    fs::write(folder.path().join("words"), "open sesame\n").expect("a passphrase");
    succeeds(
        &folder,
        "key rotate data --key-file key --new-passphrase-file words",
    );
    let server = start(&folder, "data", &["--passphrase-file", "words"]);
    let backup = folder.path().join("second");
    let sql = format!("BACKUP TO '{}'", backup.display());
    let refused = server.connect().await.simple_query(&sql).await;
    let refused = refused.expect_err("the backup would be plain");
    assert_eq!(refused.code().map(|code| code.code()), Some("55000"));
    assert!(!backup.exists());
    assert_filled(server).await;
}

#[tokio::test]
async fn an_archive_follows_a_rotation() {
    let folder = Folder::new("rotated-archive");
    write_keys(&folder, "key", "1");
    let archive = folder.path().join("archive");
    let place = archive.to_str().expect("UTF-8");
    let options = [
        "--key-file",
        "key",
        "--archive",
        place,
        "--archive-every",
        "1s",
    ];
    let server = start(&folder, "data", &options);
    fill(&server, &folder).await;
    let client = server.connect().await;
    rows(&client, &format!("BACKUP TO '{place}'")).await;
    let until = async |what: &str, is_done: &dyn Fn() -> bool| {
        let began = Instant::now();
        while !is_done() {
            assert!(began.elapsed() < HANG_MAX, "{what}");
            rows(&client, "UPDATE t SET id = id").await;
            // reason: the archive works in the background.
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    write_keys(&folder, "key", "21");
    rows(&client, "SELECT pg_reload_conf()").await;
    let has_base = || archive.join("base-000002.list").exists();
    until("no base has the new key", &has_base).await;
    write_keys(&folder, "key", "2");
    rows(&client, "SELECT pg_reload_conf()").await;
    let restores = || ndb(&folder, "restore archive --data-dir copy --key-file key").0;
    until("the new key does not restore the archive", &restores).await;
    server.kill();
    assert_filled(start(&folder, "copy", &["--key-file", "key"])).await;

    // A rotation while the server is stopped.
    let list = |number: u32| archive.join(format!("base-{number:06}.list"));
    let next = (2..10).rfind(|own| list(*own).exists()).expect("a base") + 1;
    write_keys(&folder, "key", "32");
    let (_server, began) = (start(&folder, "data", &options), Instant::now());
    while !list(next).exists() {
        assert!(began.elapsed() < HANG_MAX, "no base has the third key");
        // reason: the archive works in the background.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
