//! Keeps a minimum density of assertions in the code that durability depends on.
//!
//! Each folder is measured by itself. Test code and compile-time assertions do not count.

use super::Problem;
use super::lexer::{Line, find_word};
use super::tree::Tree;

/// Each folder, and the assertions that it needs in 1,000 lines, blank lines and comments included. The number is lower
/// where much of the code handles input from clients or other nodes, which must not be asserted on.
const FOLDERS: &[(&str, usize)] = &[
    ("nodedb-cluster/src/", 5),
    ("nodedb-cluster/src/raft_log/", 8),
    ("nodedb-control/transaction/src/transaction/", 3),
    ("nodedb-data/src/backup/", 8),
    ("nodedb-data/src/core/replica/", 8),
    ("nodedb-data/src/shard/", 8),
    ("nodedb-data/src/store/", 8),
    ("nodedb-data/src/wal/", 8),
];
const MACROS: &[&str] = &[
    "assert!",
    "assert_eq!",
    "assert_ne!",
    "debug_assert!",
    "debug_assert_eq!",
    "debug_assert_ne!",
];

/// Reports each folder with too few assertions.
pub(crate) fn check(tree: &Tree) -> Vec<Problem> {
    FOLDERS
        .iter()
        .filter_map(|&(folder, density_min)| check_folder(tree, folder, density_min))
        .collect()
}

fn check_folder(tree: &Tree, folder: &str, density_min: usize) -> Option<Problem> {
    let lines: Vec<&Line> = tree
        .rust()
        .filter(|(path, _)| path.starts_with(folder) && !is_test_file(path))
        .flat_map(|(_, file)| file.lines.iter().take(file.text.lines().count()))
        .filter(|line| !line.test)
        .collect();
    let found = lines.iter().filter(|line| is_assertion(line)).count();
    let needed = (lines.len() * density_min).div_ceil(1000);
    (found < needed).then(|| {
        Problem::new(
            folder,
            0,
            format!(
                "{found} assertions in {} lines, {needed} are needed",
                lines.len()
            ),
            "assert the invariants of the new code; invalid input from a disk, a client or a peer must stay an error",
        )
    })
}

fn is_test_file(path: &str) -> bool {
    path.contains("/tests/") || path.ends_with("tests.rs")
}

fn is_assertion(line: &Line) -> bool {
    let has = |word| find_word(&line.code, word).next().is_some();
    MACROS.iter().copied().any(has) && !has("const")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The folders that fail when the log has a file of 250 lines that begins with `start`.
    fn failing(start: &str, others: &[(&str, &str)]) -> Vec<String> {
        let text = start.to_owned() + &"work();\n".repeat(250 - start.lines().count());
        let mut files = vec![("nodedb-data/src/wal/writer.rs", text.as_str())];
        files.extend(others);
        let problems = check(&Tree::of(&files));
        problems.into_iter().map(|problem| problem.path).collect()
    }

    #[test]
    fn each_folder_needs_its_own_assertions() {
        let two = "assert!(a);\ndebug_assert_eq!(a, b);\n";
        assert!(failing(two, &[]).is_empty());
        assert_eq!(
            failing("assert!(a);\n", &[("nodedb-data/src/store/a.rs", two)]),
            ["nodedb-data/src/wal/"]
        );
    }

    #[test]
    fn tests_comments_and_constants_do_not_count() {
        let start = "assert!(a);\n// assert!(b);\nconst _: () = assert!(C);\n\
                     #[cfg(test)]\nfn f() {\nassert!(d);\n}\n";
        let tests = [
            ("nodedb-data/src/wal/tests/plain.rs", "assert!(e);\n"),
            ("nodedb-data/src/wal/reader_tests.rs", "assert!(f);\n"),
        ];
        assert_eq!(failing(start, &tests), ["nodedb-data/src/wal/"]);
    }
}
