//! The long forms of the loops that CI runs short: kills, crash points, full disks, crowds, combinations.
//!
//! Each is the same test with its number raised through the environment; a variable that is already
//! set keeps its value.

use std::path::Path;
use std::process::Command;

use anyhow::Context;

/// Test, what is raised, and the number that a release is held to.
const LOOPS: &[(&str, &str, &str)] = &[
    ("sim", "NODEDB_TEST_CRASHES", "2000"),
    ("sim", "NODEDB_TEST_ROUNDS", "200"),
    ("sim", "NODEDB_TEST_SEEDS", "2000"),
    ("slt", "NODEDB_TEST_ALL_CASES", "1"),
    ("slt", "NODEDB_TEST_FOLLOWER", "1"),
    ("blackbox", "NODEDB_TEST_KILLS", "300"),
    ("blackbox", "NODEDB_TEST_FULL_DISKS", "50"),
    ("blackbox", "NODEDB_TEST_RESTORES", "200"),
    ("blackbox", "NODEDB_TEST_EVENTS", "1000000"),
    ("blackbox", "NODEDB_TEST_HOSTILE", "3"),
];

/// Step of `.ci/run`, what is raised, and the number. These need PostgreSQL or Python, which that script provides.
const STEPS: &[(&str, &str, &str)] = &[
    ("combinations", "NODEDB_TEST_COMBINATIONS", "1000"),
    ("migrations", "NODEDB_TEST_ALL_CASES", "1"),
    ("pgdiff", "NODEDB_TEST_ALL_CASES", "1"),
    ("buckets", "NODEDB_TEST_ALL_CASES", "1"),
    ("pairs", "NODEDB_TEST_ALL_CASES", "1"),
    ("edges", "NODEDB_TEST_ALL_CASES", "1"),
    ("damage", "NODEDB_TEST_ALL_CASES", "1"),
    ("monitoring", "NODEDB_TEST_ALL_CASES", "1"),
    ("deployment", "NODEDB_TEST_ALL_CASES", "1"),
    ("space", "NODEDB_TEST_ALL_CASES", "1"),
    ("access", "NODEDB_TEST_ALL_CASES", "1"),
    ("traps", "NODEDB_TEST_ALL_CASES", "1"),
    ("end_users", "NODEDB_TEST_ALL_CASES", "1"),
    ("literals", "NODEDB_TEST_ALL_CASES", "1"),
    ("cost", "NODEDB_TEST_ALL_CASES", "1"),
    ("floods", "NODEDB_TEST_ALL_CASES", "1"),
    ("long_run", "NODEDB_TEST_MINUTES", "45"),
];

/// Runs every loop in its long form, or only the test or step that the argument names. False when one of them fails.
pub fn run(workspace: &Path) -> anyhow::Result<bool> {
    let only = std::env::args().nth(2);
    let is_wanted =
        |(name, ..): &&(&str, &str, &str)| only.as_ref().is_none_or(|only| only == name);
    anyhow::ensure!(
        LOOPS.iter().chain(STEPS).any(|own| is_wanted(&own)),
        "there is no such test or step"
    );
    let mut all = true;
    for (test, name, number) in LOOPS.iter().filter(is_wanted) {
        let number = std::env::var(name).unwrap_or_else(|_| (*number).to_owned());
        println!("== {test}: {name}={number}");
        let status = Command::new(env!("CARGO"))
            .args(["test", "--workspace", "--test", test, "--", "--nocapture"])
            .env("NODEDB_TEST_LEVEL", "full")
            .env(name, number)
            .current_dir(workspace)
            .status()
            .context("cannot run cargo")?;
        all &= status.success();
    }
    for (step, name, number) in STEPS.iter().filter(is_wanted) {
        let number = std::env::var(name).unwrap_or_else(|_| (*number).to_owned());
        println!("== {step}: {name}={number}");
        let status = Command::new(workspace.join(".ci/run"))
            .arg(step)
            .env(name, number)
            .status()
            .context("cannot run .ci/run")?;
        all &= status.success();
    }
    Ok(all)
}
