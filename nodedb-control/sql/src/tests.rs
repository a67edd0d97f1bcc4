//! The grammar as a whole. The SQL tests of `nodedb-server` print and parse each of their statements too.

use sqlparser::ast::Expr;

use crate::build::Sql;
use crate::parse::{Parsed, Statement, expression, parse};
use crate::statement::cursor::{CursorStatement, Direction};
use crate::statement::{Class, STATEMENTS};
use crate::{print, sql};

fn one(text: &str) -> Parsed {
    let mut all = parse(text).unwrap_or_else(|failure| panic!("{text}: {failure}"));
    assert_eq!(all.len(), 1, "{text}");
    all.remove(0)
}

fn printed(text: &str) -> String {
    print::text(&one(text).statement)
}

fn assert_fails(code: &str, texts: &[&str]) {
    for text in texts {
        let failure = parse(text).expect_err(text);
        assert_eq!(failure.code().code(), code, "{text}: {failure}");
    }
}

#[test]
fn no_row_of_the_table_hides_a_later_one() {
    for (at, earlier) in STATEMENTS.iter().enumerate() {
        for later in &STATEMENTS[at + 1..] {
            let rest = later.words.strip_prefix(earlier.words);
            let is_hidden = rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '));
            assert!(!is_hidden, "{} hides {}", earlier.words, later.words);
        }
    }
}

#[test]
fn comments_and_modifiers_do_not_change_the_row() {
    for (text, tag, class) in [
        (
            "CREATE /* c */ TABLE z (a int)",
            "CREATE TABLE",
            Class::Schema,
        ),
        (
            "create/**/temp table z (a int)",
            "CREATE TABLE",
            Class::Schema,
        ),
        (
            "CREATE OR REPLACE VIEW v AS SELECT 1",
            "CREATE VIEW",
            Class::Schema,
        ),
        (
            "CREATE UNIQUE INDEX ON t (a)",
            "CREATE INDEX",
            Class::Schema,
        ),
        (
            "-- first\nSET TRANSACTION READ ONLY",
            "SET",
            Class::Transaction,
        ),
        ("SET a.b = 1", "SET", Class::Session),
    ] {
        let syntax = one(text).syntax;
        assert_eq!((syntax.tag, syntax.class), (tag, class), "{text}");
    }
}

#[test]
fn extensions_are_printed_as_they_were_written() {
    for text in [
        "SELECT 3 NOT BETWEEN SYMMETRIC 5 AND 1",
        "SELECT x.id FROM t JOIN u USING (id) AS x",
        "SELECT sum(a) OVER (ORDER BY a ROWS 1 PRECEDING EXCLUDE CURRENT ROW) FROM u",
        "SELECT a FROM t, u FOR NO KEY UPDATE OF t, u",
        "INSERT INTO t (a) OVERRIDING SYSTEM VALUE VALUES (1)",
        "CREATE FORK \"pr-42\" AS OF '2027-01-02 09:00+00' VALID FOR '1 day'",
        "ALTER FORK f RESET",
        "ALTER FORK f VALID FOR '1 week'",
        "DROP FORK IF EXISTS f",
    ] {
        assert_eq!(printed(text), text);
    }
}

#[test]
fn no_name_stands_for_an_extension() {
    let Ok(Expr::Between { low, .. }) = expression("3 BETWEEN \"SYMMETRIC\"(5) AND 1") else {
        panic!("BETWEEN was expected");
    };
    assert_eq!(print::text(&*low), "\"SYMMETRIC\"(5)");
    // A backtick is an operator, and quotes nothing.
    let operators = printed("SELECT 3 BETWEEN `SYMMETRIC`(5) AND 1");
    assert!(!operators.contains("BETWEEN SYMMETRIC"), "{operators}");
}

#[test]
fn equivalent_spellings_give_one_tree() {
    for spellings in [
        &["BEGIN", "begin work", "BEGIN TRANSACTION"][..],
        &["COMMIT", "END", "COMMIT WORK AND NO CHAIN"],
        &["ROLLBACK", "ABORT WORK AND NO CHAIN"],
        &["ROLLBACK TO SAVEPOINT A", "rollback work to a"],
        &[
            "BEGIN ISOLATION LEVEL SERIALIZABLE, READ ONLY, NOT DEFERRABLE",
            "begin isolation level serializable read only not deferrable",
        ],
        &["TABLE t", "SELECT * FROM t"],
        &["ALTER TABLE t ADD COLUMN a int", "ALTER TABLE t ADD a int"],
    ] {
        for other in &spellings[1..] {
            assert_eq!(printed(other), printed(spellings[0]));
        }
    }
}

#[test]
fn fetch_directions_are_those_of_postgresql() {
    use Direction::{Absolute, Backward, Forward, Relative};
    for (text, expected) in [
        ("FETCH c", Forward(Some(1))),
        ("FETCH next", Forward(Some(1))),
        ("FETCH NEXT FROM c", Forward(Some(1))),
        ("FETCH -2 IN c", Backward(Some(2))),
        ("FETCH ALL c", Forward(None)),
        ("FETCH FORWARD 5 FROM c", Forward(Some(5))),
        ("FETCH BACKWARD ALL c", Backward(None)),
        ("MOVE ABSOLUTE -3 c", Absolute(-3)),
        ("MOVE RELATIVE 0 FROM c", Relative(0)),
        ("MOVE LAST c", Absolute(-1)),
    ] {
        let Statement::Cursor(statement) = one(text).statement else {
            panic!("{text}");
        };
        let is_expected =
            matches!(*statement, CursorStatement::Fetch { direction, .. } if direction == expected);
        assert!(is_expected, "{text}");
    }
}

#[test]
fn a_table_can_be_called_stream() {
    assert!(matches!(
        one("select * from stream s since 12 limit 3").statement,
        Statement::ReadStream(_)
    ));
    for query in [
        "SELECT * FROM stream",
        "SELECT * FROM stream WHERE a = 1",
        "SELECT a FROM stream AS s WHERE a = 1",
        "SELECT a FROM \"stream\" s",
        "SELECT (SELECT 1 FROM stream) FROM t",
    ] {
        assert!(matches!(one(query).statement, Statement::Sql(_)), "{query}");
    }
}

#[test]
fn only_plain_calls_of_set_config_are_a_statement() {
    let is_statement = |text| matches!(one(text).statement, Statement::SetConfig(_));
    assert!(is_statement(
        "SELECT set_config('a.b', $1, true) AS x, pg_catalog.set_config('c', 'd', false)"
    ));
    for text in [
        "SELECT set_config('a.b', 'c')",
        "SELECT set_config('a.b', 'c', false) || 'd'",
        "SELECT set_config('a.b', 'c', false) FROM t",
        "SELECT set_config('a.b', 'c', false) LIMIT 1",
        "SELECT 1, set_config('a.b', 'c', false)",
    ] {
        assert!(!is_statement(text), "{text}");
    }
}

#[test]
fn valid_sql_that_is_not_supported_is_no_syntax_error() {
    assert_fails(
        "0A000",
        &[
            "CREATE RULE r AS ON INSERT TO t DO NOTHING",
            "CREATE TEXT SEARCH DICTIONARY d (TEMPLATE = simple)",
            "CREATE TABLE t (a int) INHERITS (u)",
            "GRANT USAGE ON LANGUAGE sql TO ada",
            "SELECT * FROM TOPIC t GROUP g ORDER BY key LIMIT 1",
            "CREATE SCHEDULE s EVERY '1 day' AS COMMIT",
        ],
    );
}

#[test]
fn invalid_sql_is_a_syntax_error() {
    assert_fails(
        "42601",
        &[
            "CREATE NOTHING x",
            "ALTER FORK f",
            "CREATE FORK f VALID FOR '1 day' AS OF 5",
            "CREATE TOKEN ci",
            "CREATE TOKEN ci VALID FOR 30",
            "CREATE TOKEN ci VALID FOR '30 days' FOR ada",
            "FETCH 5",
            "GRANT nothing_known ON t TO ada",
            "SELECT * FROM STREAM s SINS 3",
            "SET CONSTRAINTS a",
            "BEGIN ISOLATION LEVEL chaos",
            "SET TRANSACTION",
        ],
    );
}

#[test]
fn a_part_of_a_template_cannot_change_the_statement() {
    let hostile = "a\"'; DROP TABLE t; --\\";
    let query = sql!(
        "SELECT {} FROM {}",
        Sql::string(hostile),
        Sql::name(hostile)
    );
    let built = query.statement().expect("a statement").statement;
    assert_eq!(one(&print::text(&built)).statement, built);
}
