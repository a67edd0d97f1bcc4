//! `cargo xtask speed`: counts the work of a release build in short workloads, and compares it with stored figures.
//!
//! The guard is the Python package `benches/speed/`, because it shares its data and statements with the benchmarks. This
//! module installs what it imports into a virtual environment in the target folder, and passes all arguments on.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// Runs the guard. False when it fails.
pub fn run(workspace: &Path) -> Result<bool> {
    let mut guard = crate::child::command(python(workspace)?);
    guard.args(["-P", "-m", "speed"]);
    guard.args(std::env::args_os().skip(2));
    guard.env("PYTHONPATH", workspace.join("benches"));
    Ok(guard.status().context("cannot run Python")?.success())
}

/// Returns the Python of a virtual environment with the packages of `benches/requirements.txt`.
fn python(workspace: &Path) -> Result<PathBuf> {
    let target = std::env::var_os("CARGO_TARGET_DIR");
    let target = target.map_or_else(|| workspace.join("target"), PathBuf::from);
    let folder = std::path::absolute(target.join("benches-venv"))?;
    let python = folder.join("bin/python");
    let wanted = workspace.join("benches/requirements.txt");
    let installed = folder.join("requirements.txt");
    if fs::read(&installed).ok() != Some(fs::read(&wanted)?) {
        println!("installing Python packages into {}", folder.display());
        let mut create = Command::new("python3");
        create.args(["-m", "venv", "--clear"]).arg(&folder);
        let mut install = Command::new(&python);
        install.args(["-m", "pip", "install", "--quiet", "-r"]);
        install.arg(&wanted);
        for mut command in [create, install] {
            ensure!(
                command.status().is_ok_and(|status| status.success()),
                "cannot install the packages; this needs Python 3.11 or newer with venv (python3-venv on Debian)"
            );
        }
        fs::copy(&wanted, &installed)?;
    }
    Ok(python)
}
