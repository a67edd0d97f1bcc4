//! The layers of the control plane: a module imports only those that come before it in [`ORDER`], so no import cycle
//! crosses a folder.
//!
//! The rule reads every path that starts with `crate` or `super`: in `use` trees and inline, in tests too.

use super::Problem;
use super::lexer::is_word;
use super::tree::{File, Tree};

const SOURCE: &str = "nodedb-control/src/";

/// The top-level modules, lowest first.
const ORDER: &[&str] = &[
    "random",
    "runtime",
    "shutdown",
    "dispatch",
    "catalog",
    "node",
    "background",
    "persist",
    "transaction",
    "execute",
    "write",
    "ddl",
    "session",
    "expiry",
    "worker",
];

pub(crate) fn check(tree: &Tree) -> Vec<Problem> {
    let layer_of = |name: &str| ORDER.iter().position(|known| *known == name);
    let mut problems = Vec::new();
    for (path, file) in tree.rust() {
        let Some(inside) = path.strip_prefix(SOURCE).filter(|p| *p != "lib.rs") else {
            continue;
        };
        let inside = inside.trim_end_matches(".rs").trim_end_matches("/mod");
        let module: Vec<&str> = inside.split('/').collect();
        let Some(own) = layer_of(module[0]) else {
            let what = format!("`{}` belongs to no layer", module[0]);
            let fix = "add it to `ORDER` in xtask/src/tidy/layers.rs and to the table in lib.rs";
            problems.push(Problem::new(path, 0, what, fix));
            continue;
        };
        for (line, name) in top_level_names(file, module.len()) {
            // A name that is no module is a glob, an alias or an item of lib.rs. Each could hide a higher layer.
            if layer_of(name).is_none_or(|layer| layer > own) {
                let what = format!("`{}` imports `{name}`, which is no lower layer", module[0]);
                let fix = "move the item down, or declare a trait in the lower layer";
                problems.push(Problem::new(path, line, what, fix));
            }
        }
    }
    problems
}

/// Words and single punctuation marks, each with its line number.
fn tokens(file: &File) -> Vec<(usize, &str)> {
    let mut tokens = Vec::new();
    for (at, line) in file.lines.iter().enumerate() {
        let mut rest = line.code.trim_start();
        while let Some(first) = rest.chars().next() {
            let word = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
            let (token, tail) = rest.split_at(word.max(first.len_utf8()));
            tokens.push((at + 1, token));
            rest = tail.trim_start();
        }
    }
    tokens
}

/// The names that the file's paths take from the crate's root. `depth`: of the file's module below the root.
fn top_level_names(file: &File, depth: usize) -> Vec<(usize, &str)> {
    let tokens = tokens(file);
    let mut names = Vec::new();
    // For each open brace, whether it opens an inline module.
    let mut braces = Vec::new();
    let mut at = 0;
    while let Some((_, token)) = tokens.get(at) {
        match *token {
            "{" => braces.push(at >= 2 && tokens[at - 2].1 == "mod"),
            "}" => drop(braces.pop()),
            "crate" | "super" => {
                let inline = braces.iter().filter(|is_module| **is_module).count();
                at = path(&tokens, at, depth + inline, &mut names);
                continue;
            }
            _ => {}
        }
        at += 1;
    }
    names
}

/// Reads a path or a `use` tree from `at` on, and returns where it ends. `depth`: of the module that it starts in.
fn path<'a>(
    tokens: &[(usize, &'a str)],
    mut at: usize,
    depth: usize,
    names: &mut Vec<(usize, &'a str)>,
) -> usize {
    let text = |at: usize| tokens.get(at).map(|(_, token)| *token);
    let next_depth = match text(at) {
        None => return at,
        Some("{") => {
            at += 1;
            while let Some(token) = text(at).filter(|token| *token != "}") {
                at = match token {
                    "," => at + 1,
                    "as" => at + 2,
                    _ => path(tokens, at, depth, names),
                };
            }
            return at + 1;
        }
        Some("crate") => 0,
        Some("super") => depth.saturating_sub(1),
        Some(_) => {
            if depth == 0 {
                names.push(tokens[at]);
            }
            depth + 1
        }
    };
    match (text(at + 1), text(at + 2)) {
        (Some(":"), Some(":")) => path(tokens, at + 3, next_depth, names),
        _ => at + 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines with problems in a file of the control plane.
    fn found(path: &str, text: &str) -> Vec<usize> {
        let tree = Tree::of(&[(&format!("{SOURCE}{path}"), text)]);
        check(&tree).iter().map(|problem| problem.line).collect()
    }

    #[test]
    fn a_higher_layer_is_found_in_every_form_of_path() {
        for text in [
            "use crate::session::Session;",
            "use crate::{catalog::{a, b as c}, session};",
            "use crate::*;",
            "use super::super::ddl;",
            "use super::{sibling, super::{ddl::change}};",
            "pub(crate) fn f() { crate::session::word(); }",
            "fn f() { g::<super::super::ddl::X>(); }",
            "mod tests { use super::super::super::session; }",
        ] {
            assert_eq!(found("write/a.rs", text), [1], "{text}");
        }
        assert_eq!(found("write/mod.rs", "\nuse super::session;"), [2]);
        assert_eq!(
            found("write/a.rs", "use crate::{\n  node,\n  ddl,\n};"),
            [3]
        );
    }

    #[test]
    fn lower_layers_and_names_inside_a_layer_are_allowed() {
        for text in [
            "use crate::{catalog::session, write::{self, ddl}};",
            "use super::session;",
            "mod tests { use super::super::session; }",
            "pub(super) fn session() {} // crate::session",
            "const A: &str = \"crate::session\";",
        ] {
            assert!(found("write/a.rs", text).is_empty(), "{text}");
        }
    }

    #[test]
    fn a_new_module_needs_a_layer() {
        assert_eq!(found("graph/mod.rs", ""), [0]);
        assert!(found("lib.rs", "pub use crate::session::Session;").is_empty());
    }
}
