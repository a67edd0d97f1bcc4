//! SQL tests as text: statements and the rows or errors that they must give.
//!
//! Every file of `sql/` runs through pgwire and through HTTP, each at 1, 2 and 4 cores, and must
//! give the same answers in all of these ways. Those of `session/` set what only a session keeps, so they
//! run through pgwire alone. The public suite of risinglight, where it is at
//! hand, runs too, with a list of the statements that are known to be refused or to be answered as
//! PostgreSQL does and risinglight does not (`risinglight.known`); a listed statement that gives
//! the expected answer fails the test, so that the list can only shrink.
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
fn own_files_at_one_core() {
    own_files(1);
}

#[test]
fn own_files_at_two_cores() {
    own_files(2);
}

#[test]
fn own_files_at_four_cores() {
    own_files(4);
}

fn own_files(cores: u16) {
    for (folder, protocols) in [
        ("sql", &[Protocol::Pgwire, Protocol::Http][..]),
        ("session", &[Protocol::Pgwire]),
    ] {
        let own = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/slt");
        let files = files(&own.join(folder));
        for (at, protocol) in protocols.iter().enumerate() {
            let files = match (cores, protocol) {
                (2, Protocol::Pgwire) => files.clone(),
                _ => sample(&files, usize::from(cores) + 4 * at),
            };
            // These files leave roles, schemas and types behind, so each gets a new node.
            let per_node = if folder == "session" { 1 } else { usize::MAX };
            for files in files.chunks(per_node) {
                run_files(files, cores, *protocol, &Known::none()).assert_clean();
            }
        }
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
