//! The order of modules in each crate: a top-level module imports only those that come before it in [`ORDERS`]. So no
//! import cycle crosses a top-level module.
//!
//! The rule reads every path of product code that starts with `crate` or `super`, in `use` trees and inline. A name that
//! the crate's root re-exports counts as its module. Modules that define each other, such as values and their types, share
//! one top-level module.

use std::collections::BTreeMap;

use super::Problem;
use super::lexer::is_word;
use super::tree::{File, Tree, is_test_file};

/// The folder of each crate with its top-level modules, lowest first. `*` stands for all modules that are not named. They
/// are one layer: kinds of objects, or commands, that use each other.
const ORDERS: &[(&str, &str)] = &[
    (
        "nodedb-bridge",
        "clock cron examined expression ffi flag key_operation latency outbound peer reloadable report schedule set_aside space \
         upcall budget runtime op threads trace wake event leaf_set live offload plan port reply request wiring",
    ),
    (
        "nodedb-cli",
        "allocator ffi load render split words exit key backup guard login serve cluster config doctor dump \
         embedded salvage shell fork demo generate manual mcp script transfer backfill sql_file migrate schema",
    ),
    (
        "nodedb-client",
        "address verifier query target connection servers live channel cell copy fetch search topic \
         transaction typed url",
    ),
    (
        "nodedb-cluster",
        "lag version link watch types catch_up stall tenures identity keyring raft_log ancestry wire pool staging \
         departure tunnels keepalive raft check driver transport key_delivery rotation groups \
         monitor serve node split admin",
    ),
    ("nodedb-control", "session worker"),
    (
        "nodedb-control/ddl",
        "remote_files stop * access_token drop subscription statement",
    ),
    ("nodedb-control/redis", "memory request * collect"),
    (
        "nodedb-control/transaction",
        "random shutdown catalog node background persist transaction execute write",
    ),
    (
        "nodedb-data",
        "chunks fields simd row_set offload inventory store wal index rows large \
         shard verify backup salvage emit set core",
    ),
    ("nodedb-data/reactor", "pace executor io"),
    ("nodedb-encryption", "key xts file sealed stream"),
    ("nodedb-control/dispatch", "collect route disk_quota"),
    (
        "nodedb-event",
        "bus log retry schedule scheduler webhook watch shared feed live stream plane",
    ),
    ("nodedb-control/executor", "ledger run explain"),
    (
        "nodedb-control/expr",
        "size volatility name oid coercion type_name sketch collation case spatial text_search \
         algorithm array routine property_graph publication extension user_type statistics catalog batch function \
         aggregate expr",
    ),
    (
        "nodedb-control/files",
        "location bucket modes text format parquet remote output npy table file_set iceberg lake",
    ),
    (
        "bindings/ffi",
        "answer process search connection reader handles ffi",
    ),
    (
        "nodedb-inference",
        "simd folder weights tokenizer bert cross_encoder sentence",
    ),
    (
        "nodedb-control/planner",
        "failing plan access relational small live",
    ),
    (
        "nodedb-control/protocol",
        "arrow_stream buffers client_certificate client_schema foreign_key network tls listener outbound peer line \
         otlp pgwire http native relayed sql_ports",
    ),
    (
        "nodedb-control/pg_catalog",
        "restricted settings catalog_tables",
    ),
    ("nodedb-control/query", "context bind plans"),
    (
        "nodedb-server",
        "data_dir verify local_models planted time bucket backup log_report log processors config certificate jobs memory \
         lake unix_socket reserve sockets temporary traces postgres_settings reload forks process planes cluster salvage embedded node",
    ),
    (
        "nodedb-event/services",
        "analyze stream topic group live consumer trigger webhook embedding view supervisor schedule \
         retention listing end_users json_size json_text json_value sync subscriber publisher functions statements",
    ),
    (
        "nodedb-control/sql",
        "backtracking grammar limits name normalize data_type extension operator unsupported print query \
         word rewrite object select subquery special_call dialect unicode tokens literals statement plpgsql stored",
    ),
    (
        "nodedb-client/sync",
        "digest ledger peer merge message replica",
    ),
    (
        "nodedb-types",
        "comment id limits quote name secret simd sqlstate threshold untrusted_json yield_point access failure acl \
         budget heap database datetime wall_time lineage delimited notice scram access_token geo numeric \
         role_budget role value arrow_map audit schema index_limit replication sequence wire",
    ),
    ("xtask", "child copies dist header soak speed tidy"),
];

pub(crate) fn check(tree: &Tree) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut exports = BTreeMap::new();
    for (path, file) in tree.rust().filter(|(path, _)| !is_test_file(path)) {
        let Some((package, inside)) = path.split_once("/src/") else {
            continue;
        };
        if ROOTS.contains(&inside) {
            continue;
        }
        let order = ORDERS.iter().find(|(name, _)| *name == package);
        let order = order.map_or("", |(_, order)| order);
        let position = |name: &str| order.split_whitespace().position(|known| known == name);
        let is_module = |name: &str| {
            let path = format!("{package}/src/{name}");
            tree.exists(&path) || tree.exists(&format!("{path}.rs"))
        };
        let layer_of =
            |name: &str| position(name).or_else(|| position("*").filter(|_| is_module(name)));
        let inside = inside.trim_end_matches(".rs").trim_end_matches("/mod");
        let module: Vec<&str> = inside.split('/').collect();
        let Some(own) = layer_of(module[0]) else {
            let what = format!("`{}` has no place in the order of {package}", module[0]);
            let fix = "add it to `ORDERS` in xtask/src/tidy/layers.rs";
            problems.push(Problem::new(path, 0, what, fix));
            continue;
        };
        let exports = exports
            .entry(package)
            .or_insert_with(|| re_exports(tree, package));
        for (line, name) in top_level_names(file, module.len()) {
            let layer = layer_of(name).or_else(|| layer_of(exports.get(name)?));
            // A glob could hide a higher module. Any other name without a module is an item of the root.
            if name == "*" || layer.is_some_and(|layer| layer > own) {
                let what = format!("`{}` imports `{name}`, which is no lower module", module[0]);
                let fix = "move the item down, or declare a trait in the lower module";
                problems.push(Problem::new(path, line, what, fix));
            }
        }
    }
    problems
}

const ROOTS: [&str; 2] = ["lib.rs", "main.rs"];

/// The words in the `use` declarations of a crate's root, each with the first word of its path.
fn re_exports<'a>(tree: &'a Tree, package: &str) -> BTreeMap<&'a str, &'a str> {
    let root = ROOTS
        .iter()
        .find_map(|root| tree.get(&format!("{package}/src/{root}")));
    let tokens = root.map(tokens).unwrap_or_default();
    let mut all = BTreeMap::new();
    for declaration in tokens.split(|(_, token)| *token == ";") {
        let words = declaration.iter().map(|(_, token)| *token);
        let words = words.skip_while(|word| *word != "use").skip(1);
        let mut words =
            words.filter(|word| word.starts_with(is_word) && !["crate", "self"].contains(word));
        if let Some(module) = words.next() {
            all.extend(words.map(|name| (name, module)));
        }
    }
    all
}

/// The words and single punctuation marks of product code, each with its line number.
fn tokens(file: &File) -> Vec<(usize, &str)> {
    let mut tokens = Vec::new();
    for (at, line) in file.lines.iter().enumerate().filter(|(_, line)| !line.test) {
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

    /// The lines with problems in a file of a nested crate.
    fn found(path: &str, text: &str) -> Vec<usize> {
        let root = "pub use execute::{Session, copy::Copy as Load};\npub struct Own;";
        let tree = Tree::of(&[
            ("nodedb-control/transaction/src/lib.rs", root),
            (&format!("nodedb-control/transaction/src/{path}"), text),
        ]);
        check(&tree).iter().map(|problem| problem.line).collect()
    }

    #[test]
    fn a_higher_layer_is_found_in_every_form_of_path() {
        for text in [
            "use crate::execute::Session;",
            "use crate::{catalog::{a, b as c}, execute};",
            "use crate::*;",
            "use crate::Session;",
            "use crate::{Own, Load};",
            "use super::super::write;",
            "use super::{sibling, super::{write::change}};",
            "pub(crate) fn f() { crate::execute::word(); }",
            "fn f() { g::<super::super::write::X>(); }",
            "mod inner { use super::super::super::execute; }",
        ] {
            assert_eq!(found("persist/a.rs", text), [1], "{text}");
        }
        assert_eq!(found("persist/mod.rs", "\nuse super::execute;"), [2]);
        assert_eq!(
            found("persist/a.rs", "use crate::{\n  node,\n  write,\n};"),
            [3]
        );
    }

    #[test]
    fn lower_layers_and_names_inside_a_layer_are_allowed() {
        for text in [
            "use crate::{catalog::execute, persist::{self, write}};",
            "use super::execute;",
            "use crate::Own;",
            "#[cfg(test)]\nuse crate::execute;",
            "mod tests { use super::super::execute; }",
            "pub(super) fn execute() {} // crate::execute",
            "const A: &str = \"crate::execute\";",
        ] {
            assert!(found("persist/a.rs", text).is_empty(), "{text}");
        }
    }

    #[test]
    fn modules_that_are_not_named_can_share_a_layer() {
        let found = |path: &str, text: &str| {
            let own = format!("nodedb-control/ddl/src/{path}");
            let others = [
                "nodedb-control/ddl/src/table/",
                "nodedb-control/ddl/src/role.rs",
            ];
            check(&Tree::of(&[(others[0], ""), (others[1], ""), (&own, text)])).len()
        };
        assert_eq!(found("grant.rs", "use crate::{role, stop, table};"), 0);
        assert_eq!(found("grant.rs", "use crate::statement;"), 1);
        assert_eq!(found("stop.rs", "use crate::table;"), 1);
    }

    #[test]
    fn a_new_module_needs_a_layer() {
        assert_eq!(found("graph/mod.rs", ""), [0]);
        assert!(found("graph/tests.rs", "use crate::execute;").is_empty());
    }
}
