//! `.ci/run` works in a clone that has nothing beside it.
//!
//! One line of the script names the optional folder of test data. No other line leaves the repository, and only
//! data and other projects' suites are read from that folder: our own programs belong in `oracles/`.

use super::Problem;
use super::tree::Tree;

const SCRIPT: &str = ".ci/run";
/// The start of the one line that may name a folder beside the clone.
const DEFINITION: &str = "export NODEDB_TEST_DATA=";
/// Ways to name the folder above the clone.
const PARENTS: &[&str] = &["../", "$root/..", "dirname \"$root\"", "dirname $root"];
/// What may follow the folder of test data in a path. A variable is the argument of a function.
const CONTENTS: &[&str] = &["data/", "suites/", "$"];

/// Finds the lines of `.ci/run` that use something outside of the repository, other than test data.
pub(crate) fn check(tree: &Tree) -> Vec<Problem> {
    let text = tree.get(SCRIPT).map_or("", |file| file.text.as_str());
    let what = "a path outside of the repository, which a clone does not have";
    let fix = "put our own files in oracles/, and ask `has_data` for those of other projects";
    (1..)
        .zip(text.lines())
        .filter(|(_, line)| leaves_repository(line.trim_start()))
        .map(|(number, _)| Problem::new(SCRIPT, number, what, fix))
        .collect()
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
        let script = "export NODEDB_TEST_DATA=$(dirname \"$root\")/beside\n\
            # ../beside is optional\n\
            cat \"$NODEDB_TEST_DATA/suites/a\"\n\
            python \"$NODEDB_TEST_DATA/tools/a.py\"\n\
            python ../beside/a.py";
        let found = check(&Tree::of(&[(SCRIPT, script)]));
        let lines: Vec<usize> = found.iter().map(|problem| problem.line).collect();
        assert_eq!(lines, [4, 5]);
    }
}
