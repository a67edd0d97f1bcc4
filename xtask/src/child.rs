//! Starts programs that build the workspace.

use std::ffi::OsStr;
use std::process::Command;

/// Returns a command without the variables that Cargo has set for this program. Build scripts watch some of them, so a build
/// would compile again what `cargo build` has compiled in a shell.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}
