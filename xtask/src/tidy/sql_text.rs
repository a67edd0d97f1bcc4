//! The server builds no SQL with `format!` (invariant Q2).
//!
//! The rule finds format strings that begin like a statement. Text that is shown and never parsed,
//! such as the result of `pg_get_indexdef`, says so in a `reason:` comment. The clients send SQL
//! as text, so they are exempt, and so are tests.

use super::Problem;
use super::calls::has_reason;
use super::tree::{Tree, is_test_file};

const EXEMPT: &[&str] = &["nodedb-cli/src/", "nodedb-client/src/", "xtask/src/"];

/// How statements begin. `WITH` and `COPY` also begin many messages, so they need more.
#[rustfmt::skip]
const BEGINNINGS: &[&str] = &[
    "SELECT ", "VALUES ", "WITH {", "WITH RECURSIVE ", "INSERT INTO ", "UPDATE ", "DELETE FROM ", "MERGE INTO ",
    "COPY (", "COPY {} FROM ", "COPY {} TO ", "CREATE ", "ALTER ", "DROP ", "TRUNCATE ", "GRANT ", "REVOKE ",
];

/// Checks every `format!` of the server's crates.
pub(crate) fn check(tree: &Tree) -> Vec<Problem> {
    let mut problems = Vec::new();
    let is_server = |path: &str| {
        path.contains("/src/") && !is_test_file(path) && !EXEMPT.iter().any(|e| path.starts_with(e))
    };
    for (path, file) in tree.rust().filter(|(path, _)| is_server(path)) {
        let raw: Vec<&str> = file.text.lines().collect();
        for (at, line) in file.lines.iter().enumerate() {
            if line.test || !line.code.contains("format!(") {
                continue;
            }
            let next = raw.get(at + 1).copied().unwrap_or_default();
            if builds_sql(raw[at], next) && !has_reason(file, at) {
                problems.push(Problem::new(
                    path,
                    at + 1,
                    "`format!` builds SQL (invariant Q2)",
                    "use nodedb_sql::sql!, or say in a `reason:` comment that the text is never parsed",
                ));
            }
        }
    }
    problems
}

/// Whether a `format!` on `line` has a statement as its format string, which may be on the next line.
fn builds_sql(line: &str, next: &str) -> bool {
    line.match_indices("format!(").any(|(at, call)| {
        let rest = &line[at + call.len()..];
        let literal = if rest.is_empty() {
            next.trim_start()
        } else {
            rest
        };
        let text = literal.trim_start_matches(['r', '#', '"', '(']);
        // A refusal names the construct, with `…` for the parts that it omits.
        let is_refusal = line[..at].ends_with("unsupported(") || text.contains('…');
        !is_refusal && BEGINNINGS.iter().any(|words| text.starts_with(words))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = r#"let a = format!("SELECT * FROM {t}");
let b = format!(
    "DELETE FROM {t}"
);
// reason: it is shown to the user and never parsed.
let c = format!("CREATE INDEX ON {t}");
let d = format!("INSERT 0 {rows}");
Err(Failure::unsupported(format!("DROP {kind}")));
// format!("SELECT 1")
#[test]
fn t() { format!("SELECT {x}"); }
"#;

    #[test]
    fn statements_are_found_in_the_server_only() {
        let tree = Tree::of(&[
            ("nodedb-control/src/a.rs", SOURCE),
            ("nodedb-control/src/tests.rs", SOURCE),
            ("nodedb-cli/src/a.rs", SOURCE),
        ]);
        let lines: Vec<usize> = check(&tree).iter().map(|p| p.line).collect();
        assert_eq!(lines, [1, 2]);
    }
}
