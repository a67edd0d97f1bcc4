//! What the release before has written: a data directory of the previous format opens, and a backup
//! is restored.
//!
//! Both are kept in `tests/formats`, together with the answers that their server gave to
//! `questions.sql`; `tests/formats/make` makes them. The server was killed, so some of what it knew
//! is only in the log.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use nodedb_testing::by_level;

use crate::server::{Folder, Server};

/// The formats that this release converts. The oldest has no answers to the questions behind a mark.
const PREVIOUS: &str = "3";
const OLDEST: &str = "2";
const MARK: &str = "-- Since format 3.";
const CONVERTING: &str = "converting the data directory";
const CONVERTED: &str = "the data directory is converted";

fn kept(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats");
    folder.join(name)
}

/// The folders `data` and `backup` of a format.
fn written_in(format: &str) -> Folder {
    let folder = Folder::new("previous");
    let archive = fs::File::open(kept(&format!("{format}.tar.zst"))).expect("the archive");
    let mut unpacked = zstd::Decoder::new(archive).expect("an archive");
    let mut tar = Command::new("tar")
        .args(["-x", "-C"])
        .arg(folder.path())
        .stdin(Stdio::piped())
        .spawn()
        .expect("tar starts");
    let mut input = tar.stdin.take().expect("its input is a pipe");
    std::io::copy(&mut unpacked, &mut input).expect("tar reads it all");
    drop(input);
    assert!(tar.wait().expect("tar ends").success());
    folder
}

fn serve(data_dir: &Path, cores: u32) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    command
        .args(["serve", "--pg-port", "0", "--http-port", "0"])
        .args(["--native-port", "0", "--cores", &cores.to_string()])
        .arg("--data-dir")
        .arg(data_dir)
        .stdin(Stdio::null());
    command
}

/// Starts a server, whose log goes to a file.
fn start(data_dir: &Path, cores: u32, log: &Path) -> Server {
    let mut command = serve(data_dir, cores);
    command.arg("--log-file").arg(log);
    Server::launch(&mut command).unwrap_or_else(|problem| panic!("{cores} cores: {problem}"))
}

fn ndb(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    let output = command.args(arguments).output().expect("the binary starts");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {said}");
    output
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

/// What the server answers to the questions.
fn answers(server: &Server) -> String {
    answers_to(server, &kept("questions.sql"))
}

fn answers_to(server: &Server, questions: &Path) -> String {
    let url = format!("ndb://{}", server.native);
    let output = ndb(&[
        "sql",
        "--url",
        &url,
        "--format",
        "csv",
        "-f",
        text(questions),
    ]);
    String::from_utf8(output.stdout).expect("answers in UTF-8")
}

fn answers_then() -> String {
    fs::read_to_string(kept(&format!("{PREVIOUS}.answers"))).expect("the answers")
}

/// Writes through defaults, constraints and indexes that the release before has made.
async fn write(server: &Server) {
    let client = server.connect().await;
    for sql in [
        "INSERT INTO people (id, name, mail) VALUES (6001, 'new', 'new@example.com')",
        "INSERT INTO notes (id, part, owner, body) VALUES (9002, 1, 6001, 'a new glacier')",
        "INSERT INTO events (what) VALUES ('new')",
        "UPDATE people SET name = 'again ' || id WHERE id < 40",
        "DELETE FROM plain WHERE x > 150",
        "DELETE FROM people WHERE id = 5001",
        "UPDATE measured SET host = 'moved' WHERE at % 1000 = 0",
    ] {
        client.simple_query(sql).await.expect(sql);
    }
    for (sql, code) in [
        (
            "INSERT INTO people (id, name, mail) VALUES (7000, 'x', 'p1@example.com')",
            "23505",
        ),
        (
            "INSERT INTO notes (id, part, owner) VALUES (7000, 1, 7000)",
            "23503",
        ),
        ("INSERT INTO people (id, name) VALUES (-1, 'x')", "23514"),
        ("SELECT gone FROM people", "42703"),
    ] {
        let refused = client.simple_query(sql).await.expect_err(sql);
        assert_eq!(refused.code().map(|c| c.code()), Some(code), "{sql}");
    }
    // Two values were taken before the checkpoint and one after it.
    let next = client.query_one("SELECT nextval('tickets')", &[]).await;
    assert!(next.expect("a ticket").get::<_, i64>(0) >= 115);
    let notes = client.query_one("SELECT count(*) FROM notes WHERE owner = 5001", &[]);
    assert_eq!(
        notes.await.expect("a count").get::<_, i64>(0),
        0,
        "they went with their owner"
    );
}

#[tokio::test]
async fn a_data_directory_of_the_previous_format_is_converted() {
    let folder = written_in(PREVIOUS);
    let (data, log) = (folder.path().join("data"), folder.path().join("log"));
    let manifest = fs::read_to_string(data.join("manifest")).expect("the manifest");
    assert!(manifest.starts_with(&format!("format = {PREVIOUS}\n")));
    ndb(&["check", text(&data)]);
    let server = start(&data, 2, &log);
    assert_eq!(answers(&server), answers_then());
    write(&server).await;
    let written = answers(&server);
    assert_ne!(written, answers_then());
    server.kill();
    let said = fs::read_to_string(&log).expect("the log");
    assert!(
        said.contains(CONVERTING) && said.contains(CONVERTED),
        "{said}"
    );

    // All that is left of the conversion is done again where only the manifest was not written.
    fs::write(data.join("manifest"), manifest).expect("the old manifest");
    for cores in by_level(vec![4], vec![1, 4, 2]) {
        let server = start(&data, cores, &log);
        assert_eq!(answers(&server), written, "{cores} cores");
        assert!(server.terminate().success());
        ndb(&["check", text(&data)]);
    }
    let said = fs::read_to_string(&log).expect("the log");
    assert_eq!(said.matches(CONVERTED).count(), 2, "{said}");
}

#[test]
fn a_data_directory_of_the_oldest_format_is_converted() {
    let folder = written_in(OLDEST);
    let path = |name: &str| folder.path().join(name);
    let all = fs::read_to_string(kept("questions.sql")).expect("the questions");
    let (questions, _) = all.split_once(MARK).expect("the mark");
    fs::write(path("questions.sql"), questions).expect("a file");
    let then = fs::read_to_string(kept(&format!("{OLDEST}.answers"))).expect("the answers");
    let server = start(&path("data"), 2, &path("log"));
    assert_eq!(answers_to(&server, &path("questions.sql")), then);
}

#[tokio::test]
async fn a_conversion_that_was_killed_goes_on() {
    for kill in 0..by_level(1, 3) {
        let folder = written_in(PREVIOUS);
        let data = folder.path().join("data");
        // Behind them come that it is converted and that the server has started.
        let mut server = serve(&data, 2)
            .stderr(Stdio::piped())
            .spawn()
            .expect("a server");
        let lines = BufReader::new(server.stderr.take().expect("its log is a pipe")).lines();
        let mut lines = lines.map(|line| line.expect("a line of its log"));
        assert!(
            lines.any(|line| line.contains(CONVERTING)),
            "it is converted"
        );
        if kill > 0 {
            lines.nth(kill - 1);
        }
        server.kill().expect("the process can be killed");
        server.wait().expect("the process ends");

        let server = start(&data, 2, &folder.path().join("log"));
        assert_eq!(
            answers(&server),
            answers_then(),
            "killed {kill} lines later"
        );
    }
}

#[tokio::test]
async fn a_backup_of_the_previous_format_is_restored_and_continued() {
    let folder = written_in(PREVIOUS);
    let path = |name: &str| folder.path().join(name);
    let (backup, log) = (path("backup"), path("log"));
    ndb(&["check", text(&backup)]);
    ndb(&[
        "restore",
        text(&backup),
        "--data-dir",
        text(&path("restored")),
    ]);
    let server = start(&path("restored"), 1, &log);
    assert_eq!(answers(&server), answers_then());
    drop(server);

    let server = start(&path("data"), 2, &log);
    write(&server).await;
    let written = answers(&server);
    let url = format!("ndb://{}", server.native);
    ndb(&["backup", "--url", &url, text(&backup)]);
    drop(server);
    ndb(&["check", text(&backup)]);
    ndb(&["restore", text(&backup), "--data-dir", text(&path("later"))]);
    assert_eq!(answers(&start(&path("later"), 2, &log)), written);
}
