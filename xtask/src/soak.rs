//! The long forms of the steps that CI runs short: kills, crash points, full disks, crowds, combinations.
//!
//! `.ci/steps.toml` has them, and `.ci/run` runs them, because it provides PostgreSQL and Python.

use std::path::Path;

use anyhow::Context;

/// Runs every long form, or only those of the steps that the arguments name. False when one of them fails.
pub fn run(workspace: &Path) -> anyhow::Result<bool> {
    let status = crate::child::command(workspace.join(".ci/run"))
        .arg("soak")
        .args(std::env::args().skip(2))
        .status()
        .context("cannot run .ci/run")?;
    Ok(status.success())
}
