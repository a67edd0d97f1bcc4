//! Markdown: a relative link leads to a file of the repository, and its anchor to a heading of that
//! file. The architecture page and the guides stay short.

use super::Problem;
use super::tree::Tree;

const ARCHITECTURE: &str = "docs/ARCHITECTURE.md";
/// A newcomer reads this in about ten minutes. Counted as `wc -w` does.
const ARCHITECTURE_WORDS_MAX: usize = 2_500;
const GUIDES: &str = "docs/guides/";
/// A longer guide buries its first steps. Counted as `wc -w` does, so examples count too.
const GUIDE_WORDS_MAX: usize = 2_500;

/// Checks the length of the architecture page.
pub(crate) fn length(tree: &Tree) -> Vec<Problem> {
    let page = tree.get(ARCHITECTURE);
    let words = page.map_or(0, |file| file.text.split_whitespace().count());
    let what = format!("{words} words, at most {ARCHITECTURE_WORDS_MAX} are allowed");
    let problem = Problem::new(ARCHITECTURE, 0, what, "move details to docs/internals/");
    Vec::from_iter((words > ARCHITECTURE_WORDS_MAX).then_some(problem))
}

/// Checks the length of every guide.
pub(crate) fn guide_lengths(tree: &Tree) -> Vec<Problem> {
    let is_guide = |path: &str| path.starts_with(GUIDES) && path.ends_with(".md");
    let fix = "move rare cases to docs/reference/, or a second subject to another guide";
    let mut problems = Vec::new();
    for (path, file) in tree.files().filter(|(path, _)| is_guide(path)) {
        let words = file.text.split_whitespace().count();
        if words > GUIDE_WORDS_MAX {
            let what = format!("{words} words, at most {GUIDE_WORDS_MAX} are allowed");
            problems.push(Problem::new(path, 0, what, fix));
        }
    }
    problems
}

/// Checks every link of every Markdown file.
pub(crate) fn check(tree: &Tree) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (path, file) in tree.files().filter(|(p, _)| p.ends_with(".md")) {
        let mut fenced = false;
        for (at, line) in file.text.lines().enumerate() {
            fenced ^= line.trim_start().starts_with("```");
            if fenced {
                continue;
            }
            for target in targets(line) {
                if let Some(what) = broken(tree, path, &target) {
                    problems.push(Problem::new(path, at + 1, what, "correct the link"));
                }
            }
        }
    }
    problems
}

/// The targets of `[text](target)` on one line, inline code left out.
fn targets(line: &str) -> Vec<String> {
    // Every second part between backticks is code.
    let prose: String = line.split('`').step_by(2).collect::<Vec<_>>().join("`");
    let mut found = Vec::new();
    for (at, _) in prose.match_indices("](") {
        let rest = &prose[at + 2..];
        if let Some(end) = rest.find([')', ' ']) {
            found.push(rest[..end].trim_matches(['<', '>']).to_owned());
        }
    }
    found
}

fn broken(tree: &Tree, from: &str, target: &str) -> Option<String> {
    if target.contains("://") || target.starts_with("mailto:") {
        return None;
    }
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = match file {
        "" => from.to_owned(),
        _ => resolve(from, file)?,
    };
    if !tree.exists(&path) {
        return Some(format!("the link `{target}` leads nowhere ({path})"));
    }
    let headings = &tree.get(&path)?.text;
    let known = headings.lines().filter_map(anchor_of).any(|a| a == anchor);
    let checked = path.ends_with(".md") && !anchor.is_empty();
    (checked && !known).then(|| format!("`{path}` has no heading for `#{anchor}`"))
}

/// `../x/y` seen from the file `from`. A link above the repository stays as written, so that it
/// is reported.
fn resolve(from: &str, link: &str) -> Option<String> {
    let mut parts: Vec<&str> = if link.starts_with('/') {
        Vec::new()
    } else {
        from.split('/').collect()
    };
    if !link.starts_with('/') {
        parts.pop();
    }
    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." if parts.is_empty() => return Some(link.to_owned()),
            ".." => {
                parts.pop();
            }
            other => parts.push(other),
        }
    }
    Some(parts.join("/"))
}

/// The anchor that a heading gets: lower case, spaces as hyphens, punctuation dropped.
fn anchor_of(line: &str) -> Option<String> {
    let heading = line
        .strip_prefix('#')?
        .trim_start_matches('#')
        .strip_prefix(' ')?;
    let keep = |c: char| match c {
        ' ' => Some('-'),
        c if c.is_alphanumeric() || c == '-' || c == '_' => Some(c.to_ascii_lowercase()),
        _ => None,
    };
    Some(heading.trim().chars().filter_map(keep).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_architecture_page_is_short() {
        let problems = |words| length(&Tree::of(&[(ARCHITECTURE, &"word ".repeat(words))])).len();
        assert_eq!(
            [ARCHITECTURE_WORDS_MAX, ARCHITECTURE_WORDS_MAX + 1].map(problems),
            [0, 1]
        );
    }

    #[test]
    fn guides_are_short() {
        let longest = "word ".repeat(GUIDE_WORDS_MAX);
        let too_long = "word ".repeat(GUIDE_WORDS_MAX + 1);
        let tree = Tree::of(&[
            ("docs/guides/a.md", longest.as_str()),
            ("docs/guides/b.md", too_long.as_str()),
            ("docs/reference/c.md", too_long.as_str()),
        ]);
        let paths = Vec::from_iter(guide_lengths(&tree).into_iter().map(|problem| problem.path));
        assert_eq!(paths, ["docs/guides/b.md"]);
    }

    #[test]
    fn links_lead_to_files_and_headings() {
        let tree = Tree::of(&[
            (
                "README.md",
                "[a](docs/a.md) [b](docs/b.md)\n`[c](no.md)` [d](docs/a.md#two-words)\n",
            ),
            ("docs/", ""),
            (
                "docs/a.md",
                "# A\n## Two `words`\n[up](../README.md) [x](#nowhere) [y](https://example.org/z)\n```\n[z](gone)\n```\n",
            ),
        ]);
        let found: Vec<_> = check(&tree).into_iter().map(|p| (p.path, p.line)).collect();
        assert_eq!(
            found,
            [("README.md".to_owned(), 1), ("docs/a.md".to_owned(), 3)]
        );
    }
}
