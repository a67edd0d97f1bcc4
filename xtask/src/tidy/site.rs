//! The documentation site: its table of contents has every page, and its guides name errors in words.

use super::Problem;
use super::lexer::find_word;
use super::tree::Tree;

const SUMMARY: &str = "docs/SUMMARY.md";
/// The generated page whose table begins each row with a code.
const SQLSTATES: &str = "docs/reference/sqlstates.md";
/// The codes that only client libraries report.
const CLIENT_CODES: [&str; 1] = ["08003"];
/// Words that do not name an error, so a code in parentheses cannot follow them.
const NOT_NAMES: [&str; 5] = ["with", "get", "gets", "SQLSTATE", "|"];

/// Finds the pages that the table of contents lacks. mdBook would leave them out of the site.
pub(crate) fn contents(tree: &Tree) -> Vec<Problem> {
    let summary = tree.get(SUMMARY).map_or("", |file| file.text.as_str());
    let is_missing = |page: &str| page.ends_with(".md") && !summary.contains(&format!("]({page})"));
    let what = "the page is not part of the site";
    tree.files()
        .filter(|(path, _)| *path != SUMMARY && path.strip_prefix("docs/").is_some_and(is_missing))
        .map(|(path, _)| Problem::new(path, 0, what, "add it to docs/SUMMARY.md"))
        .collect()
}

/// Finds SQLSTATEs that stand in place of words in the guides. Code and its output are not checked.
pub(crate) fn error_names(tree: &Tree) -> Vec<Problem> {
    let table = tree.get(SQLSTATES).map_or("", |file| file.text.as_str());
    let rows = table.lines();
    let codes = rows.filter_map(|row| row.strip_prefix("| `")?.get(..5));
    let codes = Vec::from_iter(codes.chain(CLIENT_CODES));
    let fix = "name the error and put the code after it, as in: a serialization failure (40001)";
    let mut problems = Vec::new();
    for (path, file) in tree.files().filter(|(p, _)| p.starts_with("docs/guides/")) {
        let used = Vec::from_iter(codes.iter().filter(|code| file.text.contains(**code)));
        let (mut is_fenced, mut is_comment) = (false, false);
        for (number, line) in (1..).zip(file.text.lines()) {
            is_fenced ^= line.trim_start().starts_with("```");
            is_comment |= line.starts_with("<!--");
            for code in &used {
                if !is_fenced && !is_comment && is_bare(line, code) {
                    let what = format!("the SQLSTATE {code} stands in place of words");
                    problems.push(Problem::new(path, number, what, fix));
                }
            }
            is_comment &= !line.ends_with("-->");
        }
    }
    problems
}

/// Whether a line has the code anywhere but in parentheses after some words, or within longer inline code.
fn is_bare(line: &str, code: &str) -> bool {
    let line = line.replace(&format!("`{code}`"), code);
    let prose = Vec::from_iter(line.split('`').step_by(2)).join("`");
    find_word(&prose, code).any(|at| {
        prose[..at].rsplit_once('(').is_none_or(|(before, inside)| {
            let last = before.split_whitespace().next_back();
            inside.contains(')') || last.is_none_or(|word| NOT_NAMES.contains(&word))
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_page_is_listed() {
        let tree = Tree::of(&[
            (SUMMARY, "- [A](guides/a.md)"),
            ("README.md", ""),
            ("docs/a.md", ""),
            ("docs/guides/a.md", ""),
        ]);
        let paths = Vec::from_iter(contents(&tree).into_iter().map(|problem| problem.path));
        assert_eq!(paths, ["docs/a.md"]);
    }

    #[test]
    fn a_code_follows_the_name_of_its_error() {
        let guide = "a serialization failure (40001), `code == 40001`, 140001\n\
            fails with 40001\n\
            (sometimes) fails with `40001`\n\
            fails with (40001)\n\
            ```text\nERROR: 40001\n```";
        let tree = Tree::of(&[(SQLSTATES, "| `40001` |"), ("docs/guides/a.md", guide)]);
        let lines = Vec::from_iter(error_names(&tree).iter().map(|problem| problem.line));
        assert_eq!(lines, [2, 3, 4]);
    }
}
