//! Refuses a migration whose division into transactions, or into runs, would change what its statements do.
//!
//! With another search path, or without a temporary table, a statement finds another table of the same name.

use anyhow::{Result, bail};

use crate::split::{self, Kind};
use crate::sql_file::Statement;
use crate::words::{Words, bare};

const SET_CONFIG: &[&str] = &["SELECT set_config (", "SELECT pg_catalog . set_config ("];
/// The phrases with which a body changes a setting that decides what later statements mean.
const CHANGES: [&str; 7] = [
    "set_config",
    "set search_path",
    "set schema",
    "set role",
    "set session",
    "set time zone",
    "set timezone",
];
/// The name and the body of each routine that a user has created.
pub const ROUTINES: &str = "SELECT proname, prosrc FROM pg_catalog.pg_proc WHERE oid >= 1048576";
const CALLING: &[&str] = &[
    "CALL", "DO", "SELECT", "WITH", "INSERT", "UPDATE", "DELETE", "MERGE",
];

/// Whether a statement only changes a setting of the session to a constant, so that a later run can repeat it.
pub fn is_setting(statement: &Statement<'_>) -> bool {
    if statement.starts_with(SET_CONFIG) {
        let known = ["SELECT", "pg_catalog", "set_config", "true", "false"];
        return split::words(statement.sql)
            .filter(|token| !matches!(token.kind, Kind::Text | Kind::Symbol))
            .all(|token| known.iter().any(|word| token.is(word)));
    }
    statement.starts_with(&["SET", "RESET"])
        && !statement.starts_with(&["SET LOCAL", "SET TRANSACTION", "SET CONSTRAINTS"])
}

/// Whether a statement sets something only until its transaction ends.
fn is_local(statement: &Statement<'_>) -> bool {
    statement.starts_with(&["SET LOCAL"])
        || statement.starts_with(SET_CONFIG)
            && mentions(statement, "true")
            && !mentions(statement, "false")
}

/// Whether a statement has these words in a row, also within a string such as the body of `DO`.
fn mentions(statement: &Statement<'_>, phrase: &str) -> bool {
    has_phrase(statement.sql, phrase)
}

fn has_phrase(text: &str, phrase: &str) -> bool {
    let spaced = |text: &str| {
        let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
        let words = Vec::from_iter(words.filter(|word| !word.is_empty()));
        format!(" {} ", words.join(" ").to_ascii_lowercase())
    };
    spaced(text).contains(&spaced(phrase))
}

/// Returns the names of the routines that change a setting, also through others. `all` has the rows of [`ROUTINES`].
pub fn setters<'a>(mut all: Vec<(&'a str, &'a str)>) -> Vec<&'a str> {
    let (mut phrases, mut next) = (Vec::from(CHANGES), 0);
    while let Some(phrase) = phrases.get(next).copied() {
        let found = all.extract_if(.., |(_, body)| has_phrase(body, phrase));
        phrases.extend(found.map(|(name, _)| name));
        next += 1;
    }
    phrases.split_off(CHANGES.len())
}

/// The name of the temporary table, view or sequence that a statement creates.
fn temporary(statement: &Statement<'_>) -> Option<String> {
    let mut words = Words::written(statement.sql);
    if words.one_of(&["CREATE OR REPLACE", "CREATE"]).is_none() {
        words.one_of(&["SELECT"])?;
        words.through("INTO")?;
    }
    words.one_of(&["LOCAL", "GLOBAL"]);
    words.one_of(&["TEMP", "TEMPORARY"])?;
    words.one_of(&["TABLE", "VIEW", "SEQUENCE"]);
    words.eat("IF NOT EXISTS");
    words.name().map(|name| bare(&name))
}

/// Fails if the statements after the first `done` would not do what they do in one session and in the file's transactions.
/// `setters` are the routines that change a setting.
pub fn check(
    file: &str,
    statements: &[Statement<'_>],
    done: usize,
    setters: &[&str],
) -> Result<()> {
    let (applied, pending) = statements.split_at(done);
    let mut local = None;
    for own in pending {
        let line = own.line;
        if own.starts_with(&["COMMIT", "END"]) {
            // The runner does not send it, so the server cannot find its errors.
            let mut words = Words::written(own.sql);
            words.one_of(&["COMMIT", "END"]);
            words.one_of(&["WORK", "TRANSACTION"]);
            words.one_of(&["AND CHAIN", "AND NO CHAIN"]);
            if !words.is_over() {
                bail!("{file}:{line}: a semicolon must follow COMMIT");
            }
            local = None;
        } else if is_local(own) {
            local = Some(line);
        } else if let Some(set) = local
            && (own.starts_with(&["BEGIN", "START TRANSACTION"]) || !own.is_transactional())
        {
            bail!(
                "{file}:{line}: this statement would end the local setting of line {set}\n  use SET without LOCAL, or write COMMIT before it"
            );
        }
    }
    if let Some((next, line)) = pending.first().zip(lost_state(applied, pending, setters)) {
        bail!(
            "{file}:{line}: the setting or temporary table of this statement has ended with the last run\n  \
             move the statements from line {} on to a new file, with what they need",
            next.line
        );
    }
    Ok(())
}

/// The line of an applied statement whose effect on the session a new run cannot repeat, but may need.
fn lost_state(
    applied: &[Statement<'_>],
    pending: &[Statement<'_>],
    setters: &[&str],
) -> Option<usize> {
    let (mut has_savepoint, mut may_be_undone) = (false, None);
    for own in applied {
        has_savepoint |= own.starts_with(&["SAVEPOINT"]);
        if own.starts_with(&["ROLLBACK"]) && may_be_undone.is_some() {
            return may_be_undone;
        }
        if is_setting(own) || is_local(own) {
            may_be_undone = has_savepoint.then_some(own.line);
        } else if own.starts_with(&["DO", "SELECT"])
            && CHANGES.iter().any(|phrase| mentions(own, phrase))
            || own.starts_with(CALLING) && setters.iter().any(|name| mentions(own, name))
        {
            return Some(own.line);
        }
        if let Some(name) = temporary(own)
            && let Some(first) = pending.iter().find(|later| mentions(later, &name))
            && temporary(first).as_ref() != Some(&name)
        {
            return Some(own.line);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_division_changes_no_statement() {
        let setters = setters(vec![
            ("outer", "CALL s.enter()"),
            ("enter", "BEGIN SET search_path = s; END"),
            ("plain", "SELECT 1"),
        ]);
        for (text, done, is_accepted) in [
            ("CALL outer(); COMMIT; TABLE t", 0, true),
            ("CALL outer(); COMMIT; TABLE t", 2, false),
            ("CALL plain(); COMMIT; TABLE t", 2, true),
            ("BEGIN; COMMIT\nDELETE FROM t", 0, false),
            ("BEGIN; END WORK AND NO CHAIN", 0, true),
            ("SET LOCAL search_path = s; VACUUM; DELETE FROM t", 0, false),
            ("SET LOCAL search_path = s; COMMIT; VACUUM", 0, true),
            (
                "SELECT set_config('a.b', '1', false); COMMIT; TABLE t",
                2,
                true,
            ),
            (
                "SELECT set_config('a.b', f(), false); COMMIT; TABLE t",
                2,
                false,
            ),
            ("DO 'BEGIN SET ROLE r; END'; COMMIT; TABLE t", 0, true),
            ("DO 'BEGIN SET ROLE r; END'; COMMIT; TABLE t", 2, false),
            ("DO 'BEGIN SET ROLE r; END'; COMMIT", 2, true),
            (
                "SAVEPOINT a; SET ROLE r; ROLLBACK TO a; END; TABLE t",
                4,
                false,
            ),
            ("CREATE TEMP TABLE t (); COMMIT; DROP TABLE t", 2, false),
            ("CREATE TEMP TABLE t (); COMMIT; DROP TABLE u", 2, true),
            ("SELECT 1 INTO TEMP t; END; CREATE TEMP TABLE t ()", 2, true),
        ] {
            let (statements, _) = crate::sql_file::statements(text).unwrap();
            let checked = check("f", &statements, done, &setters);
            assert_eq!(checked.is_ok(), is_accepted, "{text}");
        }
    }
}
