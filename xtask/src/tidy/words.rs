//! Banned words: paths of one machine, private hosts, promises of later work, and former names
//! that have a standard term in `docs/reference/glossary.md`.
//!
//! Paths, hosts and promises are put together from parts here, so that this file does not contain them.

use super::Problem;
use super::lexer::{find_word, is_word};
use super::ratchets::declared;
use super::tree::{Tree, is_test_file};

/// Absolute paths that exist on one machine only.
const PATHS: &[&str] = &[
    concat!("/wo", "rk/"),
    concat!("/tmp", "/t/"),
    concat!("/ro", "ot/"),
    concat!("/ho", "me/"),
    concat!("/Us", "ers/"),
];
/// Endings and parts of hosts that the public cannot reach.
const PRIVATE_HOST_ENDINGS: &[&str] = &[".internal", ".local", ".lan", ".corp", ".intra"];
const PRIVATE_HOST_PARTS: &[&str] = &["artifactory", "nexus", "mirror"];
/// What a comment says where work is missing.
const PROMISES: &[&str] = &[
    concat!("for", " now"),
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("XX", "X:"),
];

/// Phrases that make a sentence hard to read, and what to write instead.
const PHRASES: &[(&str, &str)] = &[
    (
        "whoever",
        "name the subject: the caller, a reader, a thread",
    ),
    ("gives way", "write yields, or is chosen as the victim"),
    ("give way", "write yield, or be chosen as the victim"),
    ("giving way", "write yielding"),
    ("gave way", "write yielded, or was chosen as the victim"),
];

/// Former names of types and modules, and the term for each. Ordinary uses of these words are
/// allowed: only declarations and file names are checked.
#[rustfmt::skip]
const FORMER_NAMES: &[(&[&str], &str)] = &[
    (&["Claim", "Claims", "claim"], "write intent"),
    (&["Leaves", "leaves", "leaf"], "page, or scan in a plan"),
    (&["Residency", "residency"], "buffer pool"),
    (&["Missing"], "page miss"),
    (&["Shelf"], "pending-free list"),
    (&["Cleaner", "cleaner", "clean"], "compaction"),
    (&["Packed", "packed", "pack"], "columnar, or compressed"),
    (&["Image", "image", "freeze", "thaw"], "index snapshot, save, load"),
    (&["Grave"], "tombstone"),
    (&["Upkeep", "upkeep"], "maintenance"),
    (&["Latch", "latch"], "read-only flag"),
    (&["Open", "Within", "coordinate"], "transaction"),
    (&["Caller"], "statement context"),
    (&["Decide", "Conclude", "conclude"], "commit decision, finish"),
    (&["Dependents", "dependents"], "constraints"),
    (&["Patience"], "lock timeouts"),
    (&["Mine"], "session locks"),
    (&["Facts"], "configuration"),
    (&["Program", "program"], "key operation"),
    (&["Lane", "Lanes", "lanes"], "per-core part, core channel"),
    (&["breath"], "yield point"),
    (&["Places", "place"], "spatial, or pushdown"),
    (&["alike"], "equivalence"),
    (&["held"], "expression index"),
    (&["Several", "several"], "composite, writable CTE, multi-key"),
    (&["Changer"], "DDL context"),
    (&["Wrong", "Understood", "Left", "Said"], "parse error, parse result, next step, clauses"),
];

/// Former names of fields and parameters: the name, a word of its type, and the name that it has now.
const FORMER_VARIABLES: &[(&str, &str, &str)] = &[
    ("caller", "StatementContext", "context"),
    ("limits", "Deadline", "deadline"),
    ("open", "Transaction", "transaction"),
    ("within", "TransactionRef", "transaction_ref"),
    ("patience", "LockTimeouts", "lock_timeouts"),
    ("facts", "NodeConfig", "config"),
    ("place", "Registered", "registered"),
];

/// Beginnings of doc comments that only make sense after the comment above them.
const DEPENDENT_STARTS: &[&str] = &["Nor ", "The same", "Those ", "Likewise", "Ditto"];

/// Finds fields and parameters with a former name, and doc comments that do not stand alone.
pub(crate) fn declarations(tree: &Tree) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (path, file) in tree.rust().filter(|(path, _)| !is_test_file(path)) {
        let mut is_in_doc = false;
        for ((number, line), text) in (1..).zip(&file.lines).zip(file.text.lines()) {
            let doc = text.trim_start().strip_prefix("/// ");
            let first = doc.filter(|_| !is_in_doc && !line.test).unwrap_or_default();
            is_in_doc = text.trim_start().starts_with("///");
            if let Some(start) = DEPENDENT_STARTS
                .iter()
                .find(|start| first.starts_with(**start))
            {
                let what = format!("a doc comment starts with \"{}\"", start.trim_end());
                let fix = "say what the item is: the comment is read alone, in a tooltip";
                problems.push(Problem::new(path, number, what, fix));
            }
            for (name, of, now) in FORMER_VARIABLES {
                if find_word(&line.code, name).any(|at| has_type(&line.code[at + name.len()..], of))
                {
                    let what = format!("`{name}` is a former name for a `{of}`");
                    problems.push(Problem::new(
                        path,
                        number,
                        what,
                        &format!("call it `{now}`"),
                    ));
                }
            }
        }
    }
    problems
}

/// Whether the code after a name declares it with a type, or with a pointer to one or an option of one.
fn has_type(code: &str, wanted: &str) -> bool {
    let declared = code.strip_prefix(": ").unwrap_or_default();
    let mut words = declared.split(|c| !is_word(c));
    let is_wrapper = |word: &&str| word.len() < 2 || ["mut", "Rc", "Arc", "Option"].contains(word);
    words.find(|word| !is_wrapper(word)) == Some(wanted)
}

/// Files in which a former name has its ordinary meaning: a compiled expression is a program.
const ORDINARY_USES: &[&str] = &[
    "nodedb-control/executor/src/run/join/program.rs",
    "nodedb-control/executor/src/run/window/program.rs",
];

/// Finds banned phrases in all text files, and former names in the product code.
pub(crate) fn terms(tree: &Tree) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (path, file) in tree.files().filter(|(path, _)| *path != file!()) {
        for (at, line) in file.text.to_lowercase().lines().enumerate() {
            for (phrase, fix) in PHRASES
                .iter()
                .filter(|(p, _)| find_word(line, p).next().is_some())
            {
                problems.push(Problem::new(
                    path,
                    at + 1,
                    format!("`{phrase}` is a banned phrase"),
                    fix,
                ));
            }
        }
        if !path.contains("/src/") || is_test_file(path) || ORDINARY_USES.contains(&path) {
            continue;
        }
        let modules = path
            .trim_end_matches(".rs")
            .split('/')
            .map(|name| (0, name));
        let types = (1..)
            .zip(&file.lines)
            .filter(|(_, line)| !line.test)
            .filter_map(|(number, line)| {
                let mut keywords = ["struct", "enum", "trait", "type"].into_iter();
                Some((
                    number,
                    keywords.find_map(|keyword| declared(&line.code, keyword))?,
                ))
            });
        for (line, name) in modules.chain(types) {
            if let Some((_, term)) = FORMER_NAMES.iter().find(|(names, _)| names.contains(&name)) {
                let fix = format!("name it with the standard term, such as: {term}");
                problems.push(Problem::new(
                    path,
                    line,
                    format!("`{name}` is a former name"),
                    &fix,
                ));
            }
        }
    }
    problems
}

/// Looks at every line of every text file; promises are looked for in code files only.
pub(crate) fn check(tree: &Tree) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (path, file) in tree.files() {
        let is_code = [".rs", ".py", ".sh"].iter().any(|e| path.ends_with(e)) || path == ".ci/run";
        for (at, line) in file.text.lines().enumerate() {
            for bad in PATHS.iter().filter(|p| has_path(line, p)) {
                problems.push(Problem::new(
                    path,
                    at + 1,
                    format!("`{bad}` is a path of one machine"),
                    "use a relative path or a variable such as NODEDB_TEST_DATA",
                ));
            }
            if let Some(host) = private_host(line) {
                problems.push(Problem::new(
                    path,
                    at + 1,
                    format!("`{host}` is a host that the public cannot reach"),
                    "use the public registry or example.org",
                ));
            }
            for bad in PROMISES.iter().filter(|p| is_code && has_promise(line, p)) {
                problems.push(Problem::new(
                    path,
                    at + 1,
                    format!("`{bad}` promises work to be done later"),
                    "do it, or refuse it with its SQLSTATE and say so plainly",
                ));
            }
        }
    }
    problems
}

/// The path stands at the start of an absolute path, not inside a longer one or a URL.
fn has_path(line: &str, path: &str) -> bool {
    let starts = |at: usize| {
        let before = line[..at].chars().next_back();
        !before.is_some_and(|c| is_word(c) || matches!(c, '.' | '-' | '/' | '}' | '~' | '*'))
    };
    line.match_indices(path).any(|(at, _)| starts(at)) || line.contains(&format!("file://{path}"))
}

fn has_promise(line: &str, promise: &str) -> bool {
    // A task marker is written in capitals; the phrase counts in any case.
    if promise.chars().any(char::is_uppercase) {
        find_word(line, promise).next().is_some()
    } else {
        find_word(&line.to_lowercase(), promise).next().is_some()
    }
}

/// The first URL host on the line that is private.
fn private_host(line: &str) -> Option<String> {
    for (at, _) in line.match_indices("://") {
        let rest = &line[at + 3..];
        let end = rest.find(|c: char| !(is_word(c) || matches!(c, '.' | '-' | '@')));
        let host = rest[..end.unwrap_or(rest.len())].to_lowercase();
        let host = host.rsplit('@').next().unwrap_or_default();
        let ends = PRIVATE_HOST_ENDINGS.iter().any(|e| host.ends_with(e));
        let contains = PRIVATE_HOST_PARTS.iter().any(|p| host.contains(p));
        let address = host.starts_with("10.") || host.starts_with("192.168.");
        if ends || contains || address {
            return Some(host.to_owned());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: [usize; 0] = [];

    fn found(path: &str, text: &str) -> Vec<usize> {
        check(&Tree::of(&[(path, text)]))
            .into_iter()
            .map(|p| p.line)
            .collect()
    }

    #[test]
    fn former_variables_and_dependent_comments_are_found() {
        let lines = |text: &str| -> Vec<usize> {
            let found = declarations(&Tree::of(&[("a/src/a.rs", text)]));
            found.iter().map(|problem| problem.line).collect()
        };
        assert_eq!(lines("fn f(limits: &'a Deadline) {}"), [1]);
        assert_eq!(
            lines("struct A {\n    open: Option<Rc<Transaction>>,\n}"),
            [2]
        );
        assert!(lines("fn f(limits: &Limits, open: Vec<Transaction>) {}").is_empty());
        assert_eq!(lines("/// The same for views.\nfn f() {}"), [1]);
        assert!(lines("/// Drops a view.\n/// The same lock is taken.\nfn f() {}").is_empty());
    }

    #[test]
    fn paths_of_a_machine_are_refused_in_every_file() {
        let bad = concat!("see /wo", "rk/shared");
        assert_eq!(found("docs/a.md", bad), [1]);
        assert_eq!(found("x.toml", concat!("a\ndir = \"/tmp", "/t/x\"")), [2]);
        assert_eq!(found("a.rs", concat!("\"file:///ho", "me/me\"")), [1]);
        assert_eq!(
            found("docs/a.md", concat!("docs/wo", "rk/x and ../wo", "rk/y")),
            NONE
        );
    }

    #[test]
    fn former_names_and_phrases_are_refused() {
        let tree = Tree::of(&[
            (
                "a/src/tree.rs",
                "// A B-tree has leaves.\nstruct Grave;\nenum Side { Left }",
            ),
            ("a/src/upkeep.rs", ""),
            (
                "docs/a.md",
                "Whoever waits\nGives way\nforgives wayward threads",
            ),
        ]);
        let lines: Vec<usize> = terms(&tree).iter().map(|p| p.line).collect();
        assert_eq!(lines, [2, 0, 1, 2]);
    }

    #[test]
    fn private_hosts_are_refused() {
        assert_eq!(
            found("a.toml", concat!("https://pypi.build", ".internal/simple")),
            [1]
        );
        assert_eq!(found("a.py", concat!("http://10", ".0.0.1/x")), [1]);
        assert_eq!(
            found("a.md", "https://crates.io and http://127.0.0.1:8080/v1"),
            NONE
        );
    }

    #[test]
    fn promises_are_refused_in_code_only() {
        let bad = concat!("// good enough for", " now");
        assert_eq!(found("a.rs", bad), [1]);
        assert_eq!(found("a.md", bad), NONE);
        assert_eq!(found("a.py", concat!("# TO", "DO: more")), [1]);
        assert_eq!(found("a.rs", "// before nowhere, for nowt"), NONE);
    }
}
