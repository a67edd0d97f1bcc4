//! SQL tests as text: statements and the rows or errors that they must give.
//!
//! Every file of `sql/` runs through pgwire at 1 and 2 cores and through HTTP at 4, and must give the same
//! answers in all of these ways. With `NODEDB_TEST_ALL_CASES` it runs through both at each number of cores.
//! The files of `session/` set what only a session keeps, so they run through pgwire alone.
//!
//! The public suite of risinglight runs too, where it is at hand. `risinglight.known` lists the statements that are
//! refused, or answered as PostgreSQL does and risinglight does not. A listed statement that gives the expected answer
//! fails the test, so that the list can only shrink.
//!
//! The quick level runs every file through pgwire at two cores, and a sample of the files in the other
//! ways. `NODEDB_TEST_FILE` selects files by a part of their name, and runs them in all ways.
//!
//! `script` reads the files, `channel` runs one statement, `run` compares, `node` starts a node.
//! `printing` checks the SQL printer with the statements of all files.

mod channel;
mod node;
mod printing;
mod run;
mod script;

use std::path::{Path, PathBuf};

use nodedb_testing::{is_full, suite};

use channel::Protocol;
use run::{Known, Report};

/// All `.slt` files right below a folder, by name.
fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).unwrap_or_else(|e| panic!("{folder:?}: {e}"));
    let mut files: Vec<PathBuf> = entries
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|e| e == "slt"))
        .collect();
    files.sort();
    let only = std::env::var("NODEDB_TEST_FILE").unwrap_or_default();
    files.retain(|path| path.to_string_lossy().contains(&only));
    files
}

/// Runs files on one node over one protocol, each file from an empty database.
fn run_files(files: &[PathBuf], cores: u16, protocol: Protocol, known: &Known) -> Report {
    let node = node::Served::start(cores);
    let mut report = Report::default();
    for file in files {
        let mut channel = channel::open(protocol, node.pg, node.http);
        channel.drop_all();
        run::file(file, &mut channel, cores, known, &mut report);
        if node::is_follower() {
            let differences = channel::open(protocol, node.pg, node.http).run("CHECK CLUSTER");
            assert!(
                differences.is_ok_and(|rows| rows.is_empty()),
                "the replicas differ after {file:?}"
            );
        }
    }
    report
}

#[test]
fn sql_files_at_one_core() {
    sql_files(1, Protocol::Pgwire);
}

#[test]
fn sql_files_at_two_cores() {
    sql_files(2, Protocol::Pgwire);
}

#[test]
fn sql_files_at_four_cores() {
    sql_files(4, Protocol::Http);
}

#[test]
fn session_files_at_one_core() {
    session_files(1);
}

#[test]
fn session_files_at_two_cores() {
    session_files(2);
}

#[test]
fn session_files_at_four_cores() {
    session_files(4);
}

/// Runs the files of `sql/` on one node. Selected files and the long form use both protocols.
fn sql_files(cores: u16, protocol: Protocol) {
    let wants_all = ["NODEDB_TEST_FILE", "NODEDB_TEST_ALL_CASES"]
        .iter()
        .any(|name| std::env::var_os(name).is_some());
    let protocols = if wants_all {
        vec![Protocol::Pgwire, Protocol::Http]
    } else {
        vec![protocol]
    };
    let files = own_files("sql", cores);
    for protocol in protocols {
        if !files.is_empty() {
            run_files(&files, cores, protocol, &Known::none()).assert_clean();
        }
    }
}

/// The files of `session/` leave roles, schemas and types behind, so each gets a new node.
fn session_files(cores: u16) {
    for file in own_files("session", cores) {
        run_files(&[file], cores, Protocol::Pgwire, &Known::none()).assert_clean();
    }
}

/// The files of a folder that run with this number of cores.
fn own_files(folder: &str, cores: u16) -> Vec<PathBuf> {
    let own = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/slt");
    let files = files(&own.join(folder));
    if cores == 2 {
        files
    } else {
        sample(&files, usize::from(cores))
    }
}

/// At the quick level every sixteenth file from `first` on, otherwise all files.
fn sample(files: &[PathBuf], first: usize) -> Vec<PathBuf> {
    if is_full() || std::env::var_os("NODEDB_TEST_FILE").is_some() {
        return files.to_vec();
    }
    files.iter().skip(first).step_by(16).cloned().collect()
}

/// The folder of RisingLight's SQL tests. If it is missing, this records a skip.
fn risinglight() -> Option<PathBuf> {
    let source = "tests/sql of github.com/risinglightdb/risinglight";
    suite("risinglight/sql", source)
}

#[test]
fn risinglight_files() {
    let Some(folder) = risinglight() else {
        return;
    };
    let known =
        Known::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/slt/risinglight.known"));
    let files = files(&folder);
    let mut report = run_files(&files, 2, Protocol::Pgwire, &known);
    report.unused(&known, &files);
    report.assert_clean();
    run_files(&sample(&files, 0), 4, Protocol::Http, &known).assert_clean();
}
