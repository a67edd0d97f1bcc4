//! Every statement of the SQL tests survives parse, print, parse.

use std::path::Path;

use nodedb_sql::parse::{Statement, parse};
use nodedb_sql::print;

use crate::script::Expected;
use crate::{files, risinglight, script};

/// What is wrong with the printed form of a statement, if anything.
fn fault(statement: &Statement) -> Option<String> {
    let text = print::text(statement);
    // The printer always quotes these names, and the tree records the quotes.
    let adds_quotes = ["\"begin\"", "\"case\"", "\"end\""].map(|name| text.contains(name));
    match parse(&text).as_deref() {
        Ok([again]) if again.statement == *statement => None,
        Ok([again]) if adds_quotes.contains(&true) && print::text(&again.statement) == text => None,
        Ok(_) => Some(format!("another tree from {text}")),
        Err(failure) => Some(format!("{failure} in {text}")),
    }
}

#[test]
fn every_statement_survives_parse_print_parse() {
    let own = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/slt");
    let folders = [own.join("sql"), own.join("session")].into_iter();
    let folders: Vec<_> = folders.chain(risinglight()).collect();
    let check = move || {
        let (mut count, mut faults) = (0, Vec::new());
        let all = folders.iter().flat_map(|folder| files(folder));
        // The binder finds some syntax errors. Their trees are never printed.
        let invalid = Expected::Error(Some("42601".to_owned()));
        let records = all.flat_map(|file| script::read(&file));
        for record in records.filter(|record| record.expected != invalid) {
            for parsed in parse(&record.sql).unwrap_or_default() {
                count += 1;
                let found = fault(&parsed.statement);
                faults
                    .extend(found.map(|fault| format!("{}:{}: {fault}", record.file, record.line)));
            }
        }
        assert!(
            faults.is_empty(),
            "{} of {count} statements:\n{}",
            faults.len(),
            faults.join("\n")
        );
    };
    // Some statements are nested as deeply as a session's stack allows.
    let thread = std::thread::Builder::new()
        .stack_size(256 << 20)
        .spawn(check);
    assert!(thread.expect("a thread").join().is_ok());
}
