//! One build: `cargo test --workspace` reuses every package that `cargo run` compiled.
//!
//! Cargo compiles a package again, with all packages that depend on it, when a command selects
//! other features for it. A single dev-dependency can cause that. `cargo tree` shows the features
//! that each command selects; `cargo metadata` only shows their union.

use super::Problem;
use super::graph::cargo;
use anyhow::Result;
use std::collections::BTreeSet;
use std::path::Path;

/// Compares the features of the two commands.
pub(crate) fn check(root: &Path) -> Result<Vec<Problem>> {
    let packages = |selection: &[&str]| {
        let tree = ["tree", "--locked", "--prefix=none", "--format={p} [{f}]"];
        cargo(root, &[&tree, selection].concat())
    };
    let run = packages(&["--edges=normal,build"])?;
    let test = packages(&["--edges=normal,build,dev", "--workspace"])?;
    Ok(compare(&run, &test))
}

/// Both arguments have one line `name version [features]` for each package.
fn compare(run: &str, test: &str) -> Vec<Problem> {
    let (run, test) = (builds(run), builds(test));
    let problem = |(package, features): &(&str, &str)| {
        let others = test.iter().filter(|(other, _)| other == package);
        let others: Vec<&str> = others.map(|(_, features)| *features).collect();
        Problem::new(
            "Cargo.toml",
            0,
            format!(
                "{package} has the features [{features}] in `cargo run` and [{}] in `cargo test --workspace`",
                others.join("] or [")
            ),
            "find the cause with `cargo tree --workspace -e features -i NAME`; drop that feature, or enable it in nodedb-control/query/Cargo.toml too",
        )
    };
    run.difference(&test).map(problem).collect()
}

/// Pairs of package and features. A package has two if a build script or a macro uses it too.
fn builds(tree: &str) -> BTreeSet<(&str, &str)> {
    let lines = tree.lines().map(|line| line.trim_end_matches(" (*)"));
    lines
        .filter_map(|line| line.strip_suffix(']')?.rsplit_once(" ["))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_may_add_packages_but_not_features() {
        let run = "log v0.4 []\ntokio v1 [net] (*)\n";
        assert_eq!(
            compare(run, "tokio v1 [net]\nlog v0.4 []\nproptest v1 [std]\n"),
            []
        );
        let found = compare(run, "tokio v1 [net]\nlog v0.4 [std] (*)\n");
        assert_eq!(found.len(), 1);
        assert!(found[0].what.starts_with("log v0.4 has the features [] in"));
    }
}
