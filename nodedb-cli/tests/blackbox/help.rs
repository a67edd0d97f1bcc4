//! Every statement and keyword that PostgreSQL lacks is in `docs/reference/syntax.md`, and so in the shell's `\h`.

use std::collections::BTreeSet;
use std::path::Path;

use nodedb_server::STATEMENTS;

use crate::import::{ndb, text};
use crate::server::{Folder, Server, Start};

const PAGE: &str = include_str!("../../../docs/reference/syntax.md");

/// The kinds of objects whose `CREATE`, `ALTER` and `DROP` have PostgreSQL's syntax.
const POSTGRES_OBJECTS: &str = "aggregate, cast, collation, constraint trigger, database, default privileges, domain, \
    extension, function, group, index, materialized view, operator, owned, policy, procedure, recursive view, role, routine, \
    rule, schema, sequence, statistics, system, table, text search configuration, trigger, type, user, view";
/// The other statements that have PostgreSQL's syntax.
const POSTGRES_STATEMENTS: &str = "(, abort, analyse, analyze, begin, call, checkpoint, close, cluster, comment on, commit, \
    deallocate, declare, discard, do, end, execute, fetch, listen, lock, merge, move, notify, prepare, reassign owned, \
    refresh materialized view, reindex, release, reset, rollback, savepoint, set, set constraints, set local transaction, \
    set session characteristics, set transaction, show, start transaction, table, truncate, unlisten, vacuum, values, with";
/// Words of the parser that PostgreSQL reads as names, or that are recognised only to be refused.
const OTHER_WORDS: &str = "int2 int4 int8 internal match_condition percent permissive pg_catalog pg_settings \
    restrictive setting";

fn start(folder: &Folder) -> Server {
    let start = Start {
        cores: 1,
        io: "auto",
    };
    Server::start(&folder.path().join("data"), start)
}

/// Runs commands in one shell, and returns its output.
fn output(server: &Server, folder: &Folder, commands: &[&str]) -> String {
    let mut arguments = vec!["sql", "--format", "csv"];
    arguments.extend(commands.iter().flat_map(|command| ["-c", *command]));
    let done = ndb(server, folder.path(), &arguments).output();
    let done = done.expect("the shell runs");
    assert!(done.status.success(), "{}", text(&done.stderr));
    text(&done.stdout)
}

fn is_of_postgres(words: &str) -> bool {
    let (list, name) = match words.split_once(' ') {
        Some(("create" | "alter" | "drop", kind)) => (POSTGRES_OBJECTS, kind),
        _ => (POSTGRES_STATEMENTS, words),
    };
    list.split(", ").any(|known| known == name)
}

fn words(text: &str) -> impl Iterator<Item = String> {
    let parts = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    parts.filter(|word| !word.is_empty()).map(str::to_lowercase)
}

/// Adds the keywords that the parser's sources below `path` pass to the methods of `Grammar`. PL/pgSQL is left out.
fn collect_keywords(path: &Path, keywords: &mut BTreeSet<String>) {
    if path.is_file() {
        let source = std::fs::read_to_string(path).expect("a source file");
        for call in [".eat(\"", ".need(\"", ".after(\"", ".sees(\""] {
            let rests = source.split(call).skip(1);
            let phrases = rests.filter_map(|rest| rest.split('"').next());
            keywords.extend(phrases.flat_map(words));
        }
    } else if !path.ends_with("plpgsql") {
        for entry in std::fs::read_dir(path).expect("a folder") {
            collect_keywords(&entry.expect("an entry").path(), keywords);
        }
    }
}

#[test]
fn every_statement_of_our_own_has_its_syntax() {
    let folder = Folder::new("help");
    let server = start(&folder);
    let own = Vec::from_iter(STATEMENTS.iter().filter(|s| !is_of_postgres(s.words)));
    let commands = Vec::from_iter(own.iter().map(|s| format!("\\h {}", s.words)));
    let commands = Vec::from_iter(commands.iter().map(String::as_str));
    let help = output(&server, &folder, &commands);
    for statement in own {
        let name = statement.words.to_uppercase();
        let with_syntax = format!("{name}\n    {}\n\n    ", statement.summary);
        assert!(
            help.contains(&with_syntax),
            "add {name} to docs/reference/syntax.md"
        );
    }
    for (command, expected) in [
        ("\\h create model", "api_key = 'key'"),
        ("\\h embed", "DROP EMBED"),
        ("\\h asof", "ASOF [ LEFT ] JOIN"),
        ("\\h savepoint", "that of PostgreSQL"),
        ("\\h", "GRAPH_TABLE"),
    ] {
        let help = output(&server, &folder, &[command]);
        assert!(help.contains(expected), "{command}: {help}");
    }
}

#[test]
fn every_keyword_of_our_own_is_in_the_syntax() {
    let folder = Folder::new("keywords");
    let server = start(&folder);
    let of_postgres = output(&server, &folder, &["SELECT word FROM pg_get_keywords()"]);
    let blocks = PAGE.split("```").skip(1).step_by(2);
    let texts = blocks.chain([of_postgres.as_str(), OTHER_WORDS]);
    let known = BTreeSet::from_iter(texts.flat_map(words));
    let mut parsed = BTreeSet::new();
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("../nodedb-control/sql/src");
    collect_keywords(&sources, &mut parsed);
    assert!(parsed.contains("tile_extents"), "the keywords were found");
    let missing = Vec::from_iter(parsed.difference(&known));
    assert!(
        missing.is_empty(),
        "add the clauses with {missing:?} to docs/reference/syntax.md"
    );
}

#[test]
fn the_help_and_the_first_pages_begin_with_the_same_words() {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_ndb"));
    let help = text(&command.arg("--help").output().expect("ndb runs").stdout);
    let beginning = format!("# NodeDB\n\n{}.", help.lines().next().expect("a line"));
    for page in [
        include_str!("../../../README.md"),
        include_str!("../../../docs/README.md"),
    ] {
        assert!(page.starts_with(&beginning), "{beginning}");
    }
}
