//! `cargo xtask copies` checks that a release build compiles each large future once.
//!
//! An optimised build compiles the body of an `async fn` again in every crate that awaits it, with all that it awaits.
//! `Box::pin(f())` does not prevent that. A plain function that returns a `LocalBoxFuture` does, unless it is generic.
//! This command builds the release binary, and lists the symbols of the crates above the session's with `nm`.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// The crates above `nodedb-control`.
const UPPER: &[&str] = &[
    "nodedb_services",
    "nodedb_protocol",
    "nodedb_redis",
    "nodedb_server",
];

/// Code of lower crates, each with the bytes of its async bodies and closures that one upper crate may have.
const OWNERS: &[(&str, u64)] = &[
    ("nodedb_ddl::", 0),
    ("nodedb_transaction::", 200_000),
    ("nodedb_control::", 200_000),
];

/// Builds the release binary, and returns whether no upper crate has more copied code than it may.
pub fn run(workspace: &Path) -> Result<bool> {
    let build =
        "build --release --locked --features jemalloc --message-format=json-render-diagnostics";
    let mut cargo = crate::child::command(env!("CARGO"));
    let messages = output(cargo.args(build.split(' ')).current_dir(workspace))?;
    let mut is_within = true;
    for name in UPPER {
        let library =
            library_of(&messages, name).with_context(|| format!("cargo has built no {name}"))?;
        let symbols = output(Command::new("nm").args([
            "--demangle",
            "--print-size",
            "--defined-only",
            "--quiet",
            &library,
        ]))?;
        ensure!(
            !closures(&symbols, &format!("{name}::")).is_empty(),
            "nm shows no closures of {name} itself"
        );
        for (owner, bytes_max) in OWNERS {
            let copied = closures(&symbols, owner);
            let bytes: u64 = copied.iter().map(|(bytes, _)| bytes).sum();
            println!("{name:<16} has {bytes:>7} bytes of {owner:<21} at most {bytes_max}");
            if bytes > *bytes_max {
                is_within = false;
                for (bytes, symbol) in copied.iter().take(8) {
                    println!("    {bytes:>7} {symbol}");
                }
                println!("    fix: let the function that {name} awaits return a LocalBoxFuture");
            }
        }
    }
    Ok(is_within)
}

fn output(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let done = command.stderr(Stdio::inherit()).output();
    let done = done.with_context(|| format!("cannot run {program}"))?;
    ensure!(done.status.success(), "{program} has failed");
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

/// Finds the path of a crate's library in the JSON messages of a build.
fn library_of(messages: &str, name: &str) -> Option<String> {
    let mut messages = messages
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let artifact = messages
        .find(|own| own["reason"] == "compiler-artifact" && own["target"]["name"] == name)?;
    let mut files = artifact["filenames"]
        .as_array()?
        .iter()
        .filter_map(Value::as_str);
    files
        .find(|file| file.ends_with(".rlib"))
        .map(str::to_owned)
}

/// Returns the sizes and names of the async bodies and closures whose path starts with `owner`, largest first.
fn closures<'a>(symbols: &'a str, owner: &str) -> Vec<(u64, &'a str)> {
    let closure = |line: &'a str| {
        let [_, size, kind, name] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let is_wanted = ["t", "T"].contains(&kind)
            && name.trim_start_matches('<').starts_with(owner)
            && name.contains("{closure");
        is_wanted.then_some((u64::from_str_radix(size, 16).ok()?, name))
    };
    let mut found: Vec<_> = symbols.lines().filter_map(closure).collect();
    found.sort_unstable_by(|a, b| b.cmp(a));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_closures_of_the_owner_count() {
        let symbols = "a.rcgu.o:\n\
                       0000 0010 t lower::run::{{closure}}\n\
                       0000 0020 T <lower::Job as lower::Run>::run::{closure#0}\n\
                       0000 0030 T lower::plain\n\
                       0000 0040 t core::ptr::drop_in_place<lower::run::{{closure}}>\n\
                       0000 0050 r lower::run::{{closure}}::NAME\n";
        let sizes = closures(symbols, "lower::")
            .into_iter()
            .map(|(bytes, _)| bytes);
        assert_eq!(Vec::from_iter(sizes), [32, 16]);
    }
}
