//! The table of CI's steps fits the repository: each of its paths matches a file, and a step runs each
//! program in `oracles/`.

use super::Problem;
use super::tree::Tree;

const TABLE: &str = ".ci/steps.toml";

/// The numbered lines of the table, without comments.
fn table_lines(tree: &Tree) -> impl Iterator<Item = (usize, &str)> {
    let text = tree.get(TABLE).map_or("", |file| file.text.as_str());
    let lines = (1..).zip(text.lines());
    lines.filter(|(_, line)| !line.trim_start().starts_with('#'))
}

/// Finds the entries of `paths` with which no path starts. After a move, such a step would miss its changes.
pub(crate) fn paths(tree: &Tree) -> Vec<Problem> {
    let fix = "name the place where that code is now";
    let (mut problems, mut is_in_list) = (Vec::new(), false);
    for (number, line) in table_lines(tree) {
        is_in_list |= line.starts_with("paths = [");
        if !is_in_list {
            continue;
        }
        for start in line.split(['"', '\'']).skip(1).step_by(2) {
            if !tree.paths().any(|path| path.starts_with(start)) {
                let what = format!("the path `{start}` matches no file");
                problems.push(Problem::new(TABLE, number, what, fix));
            }
        }
        is_in_list = !line.contains(']');
    }
    problems
}

/// Finds the Python files in `oracles/` that lie in no folder, and the programs there that no step runs.
pub(crate) fn oracles(tree: &Tree) -> Vec<Problem> {
    let lines = table_lines(tree).map(|(_, line)| line);
    let words = lines.flat_map(|line| line.split([' ', '\'']));
    let words = Vec::from_iter(words);
    let mut problems = Vec::new();
    for (path, file) in tree.files() {
        let name = path.strip_prefix("oracles/");
        let Some(name) = name.and_then(|name| name.strip_suffix(".py")) else {
            continue;
        };
        let module = name.trim_end_matches("/__main__").replace('/', ".");
        let is_program = name.ends_with("/__main__") || file.text.lines().any(starts_program);
        if !name.contains('/') {
            let fix = "move it into the folder of its subject, or into testbed/ if it is shared";
            problems.push(Problem::new(path, 0, "the file lies in no folder", fix));
        } else if is_program && !words.windows(2).any(|pair| pair == ["oracle", &module]) {
            let fix = "run it in .ci/steps.toml, move it to benches/, or delete it";
            problems.push(Problem::new(path, 0, "no step runs this program", fix));
        }
    }
    problems
}

/// Whether a line of Python shows that its file is run, and not only imported.
fn starts_program(line: &str) -> bool {
    line.starts_with("if __name__ ==") || !line.starts_with(' ') && line.contains(".parse_args(")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_matches_a_file() {
        let table = "paths = [\"wal/\", \"gone/\"]\n\
            needs = [\"python\"]\n\
            paths = [\n\
            \"wal/read\",\n\
            \"wal/write\",\n\
            ]\n\
            run = [\"true\"]";
        let found = paths(&Tree::of(&[(TABLE, table), ("wal/reader.rs", "")]));
        let lines = Vec::from_iter(found.iter().map(|problem| problem.line));
        assert_eq!(lines, [1, 5]);
    }

    #[test]
    fn a_step_runs_every_program() {
        let program = "if __name__ == \"__main__\":";
        let table = "run = ['oracle a.used --seed 1', 'oracle a']\n# oracle a.unused";
        let tree = Tree::of(&[
            (TABLE, table),
            ("oracles/a/__main__.py", ""),
            ("oracles/a/module.py", ""),
            ("oracles/a/unused.py", program),
            ("oracles/a/used.py", program),
            ("oracles/loose.py", ""),
        ]);
        let found = Vec::from_iter(oracles(&tree).into_iter().map(|problem| problem.path));
        assert_eq!(found, ["oracles/a/unused.py", "oracles/loose.py"]);
    }
}
