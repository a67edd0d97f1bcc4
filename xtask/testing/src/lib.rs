//! The test level, the suites of other projects, and the record of skipped tests. Only a dev-dependency.
//!
//! `cargo test --workspace` runs the quick level: every kind of test, with fewer random cases,
//! crash points and kills. `NODEDB_TEST_LEVEL=full` runs everything, and `.ci/run all` sets it.

use std::io::Write;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

// The dependency only selects the features with which the relay program is built.
#[cfg(feature = "relay")]
use iroh_relay as _;

/// Whether the environment variable `NODEDB_TEST_LEVEL` asks for a full test run instead of a quick one. Panics on an
/// unknown value.
pub fn is_full() -> bool {
    match std::env::var("NODEDB_TEST_LEVEL").as_deref() {
        Ok("full") => true,
        Ok("quick") | Err(_) => false,
        Ok(other) => panic!("NODEDB_TEST_LEVEL must be quick or full, not \"{other}\""),
    }
}

/// Returns `full` in a full test run, and `quick` otherwise. The environment variable `NODEDB_TEST_LEVEL` decides.
pub fn by_level<T>(quick: T, full: T) -> T {
    if is_full() { full } else { quick }
}

/// Returns how many random test cases to run. A full test run uses `full` cases, and a quick run uses an eighth.
pub fn cases(full: u32) -> u32 {
    by_level(full.div_ceil(8), full)
}

/// Returns the cases that a slow test runs: all in a full test run, and every fourth in a quick one, from the first on.
pub fn sample<T>(cases: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    cases.into_iter().step_by(by_level(4, 1))
}

/// Returns the numbers of data plane cores to run a slow test with: 2 in a quick test run, and 1, 2 and 4 in a full
/// one.
pub fn core_counts() -> Vec<u16> {
    by_level(vec![2], vec![1, 2, 4])
}

/// Whether the simulations run on an encrypted disk, as `NODEDB_TEST_ENCRYPTED` asks.
pub fn is_encrypted() -> bool {
    std::env::var_os("NODEDB_TEST_ENCRYPTED").is_some()
}

/// Returns the folder of another project's test suite: `$NODEDB_TEST_DATA/suites/{name}`.
///
/// If the folder is missing, records the test as skipped and returns `None`. The skip message names `source` as the place
/// to get the files.
pub fn suite(name: &str, source: &str) -> Option<PathBuf> {
    let path = format!("suites/{name}");
    let folder = std::env::var_os("NODEDB_TEST_DATA")
        .map(|data| PathBuf::from(data).join(&path))
        .filter(|folder| folder.is_dir());
    if folder.is_none() {
        let reason = format!("get {source}; see oracles/README.md#test-data");
        skip(&path, &reason);
    }
    folder
}

/// Records that the test `name` was skipped because something is missing on this machine.
///
/// `.ci/run` collects the skipped names in the file `NODEDB_TEST_SKIPS`, and fails if one is not listed in `.ci/skips`. For
/// missing test data, use [`suite`].
pub fn skip(name: &str, reason: &str) {
    // The test harness would capture `eprintln!` and discard it.
    let _ = writeln!(std::io::stderr(), "skipped: {name}: {reason}");
    if let Some(path) = std::env::var_os("NODEDB_TEST_SKIPS") {
        let file = std::fs::File::options()
            .append(true)
            .create(true)
            .open(path);
        let line = format!("{name}\t{reason}\n");
        file.and_then(|mut file| file.write_all(line.as_bytes()))
            .expect("NODEDB_TEST_SKIPS can be written");
    }
}

/// A new directory, removed when the value is dropped.
pub struct TempDir(pub PathBuf);

impl TempDir {
    /// Creates a directory in the system's temporary folder, with `name` in its name.
    pub fn new(name: &str) -> TempDir {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("ndb-{name}-{}-{number}", std::process::id()));
        std::fs::create_dir(&path).unwrap();
        TempDir(path)
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
