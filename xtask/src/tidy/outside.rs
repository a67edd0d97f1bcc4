//! `.ci/run` works in a clone that has nothing beside it.
//!
//! One line of the runner names the optional folder of test data. No other line in `.ci/` leaves the repository,
//! and only data and other projects' suites are read from that folder: our own programs belong in `oracles/`.

use super::Problem;
use super::tree::Tree;

/// The start of the one line that may name a folder beside the clone.
const DEFINITION: &str = "self.test_data = ";
/// Ways to name the folder above the clone, in bash and in Python.
const PARENTS: &[&str] = &["../", "/..", "cd ..", "root.parent"];
/// What may follow the folder of test data in a path. A variable is the argument of a function.
const CONTENTS: &[&str] = &["data/", "suites/", "$"];

/// Finds the lines in `.ci/` that use something outside of the repository, other than test data.
pub(crate) fn check(tree: &Tree) -> Vec<Problem> {
    let what = "a path outside of the repository, which a clone does not have";
    let fix = "put our own files in oracles/, and ask `has_data` for those of other projects";
    let mut problems = Vec::new();
    for (path, file) in tree.files().filter(|(path, _)| path.starts_with(".ci/")) {
        for (number, line) in (1..).zip(file.text.lines()) {
            if leaves_repository(line.trim_start()) {
                problems.push(Problem::new(path, number, what, fix));
            }
        }
    }
    problems
}

fn leaves_repository(line: &str) -> bool {
    if line.starts_with('#') || line.starts_with(DEFINITION) {
        return false;
    }
    let is_data = |path: &str| CONTENTS.iter().any(|start| path.starts_with(start));
    PARENTS.iter().any(|parent| line.contains(parent))
        || !line.split("$NODEDB_TEST_DATA/").skip(1).all(is_data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_test_data_lies_outside() {
        let runner = "self.test_data = root.parent / \"beside\"\n\
            tools = root.parent / \"beside\"";
        let table = "# ../beside is optional\n\
            cat \"$NODEDB_TEST_DATA/suites/a\"\n\
            python \"$NODEDB_TEST_DATA/tools/a.py\"\n\
            python ../beside/a.py";
        let tree = Tree::of(&[(".ci/runner/a.py", runner), (".ci/steps.toml", table)]);
        let lines = Vec::from_iter(check(&tree).iter().map(|problem| problem.line));
        assert_eq!(lines, [2, 3, 4]);
    }
}
