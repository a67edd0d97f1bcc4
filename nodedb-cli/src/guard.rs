//! The settings that keep the session of a tool from running the code of other roles (S3).
//!
//! `login.rs` begins every session with [`STRICT`], unless the caller asks for one that runs the user's own
//! statements. So a new tool fails on the objects of other roles until it adds one of the wider settings below.

use nodedb_types::quote::quoted;

/// Names find only `pg_catalog`. A statement fails if it uses a table, a view or a routine of another role that is no
/// superuser. The native protocol takes one statement at a time.
pub const STRICT: [&str; 2] = ["SET search_path = ''", "SET trusted_owners = ''"];

/// Allows reading the tables of all roles. That runs no code, because views, row policies and writes fail.
pub const READING: &str = "SET default_transaction_read_only = on; SET row_security = off; \
    SET restrict_nonsystem_relation_kind = 'view'; SET trusted_owners = '*'";

/// Allows changing the definitions of all roles. A schema change runs the rules of a table as its owner, and with these
/// settings the default of a new column too. A query needs [`READING`] in addition.
pub const DEFINING: &str = "SET defaults_as_owner = on; SET trusted_owners = '*'";

/// Returns the statements of [`STRICT`], with which the objects of `roles` are allowed too.
pub fn trusting(roles: &[String]) -> String {
    let names = Vec::from_iter(roles.iter().map(|name| quoted(name))).join(", ");
    let names = names.replace('\'', "''");
    format!("{}; SET trusted_owners = '{names}'", STRICT[0])
}

/// Limits settings of this module to the open transaction.
pub fn local(settings: &str) -> String {
    let statements = crate::split::words(settings).filter(|word| word.is("SET"));
    let (mut text, mut done) = (String::new(), 0);
    for word in statements {
        text += &settings[done..word.end()];
        text += " LOCAL";
        done = word.end();
    }
    text + &settings[done..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_role_is_not_taken_for_a_statement() {
        assert_eq!(
            local(&trusting(&["eve".to_owned(), "a'; SET b".to_owned()])),
            "SET LOCAL search_path = ''; SET LOCAL trusted_owners = 'eve, \"a''; SET b\"'"
        );
    }
}
