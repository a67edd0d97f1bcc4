//! The names of objects as text: how they are read from a string and written in SQL.

use nodedb_sql::name::lowered as fold_case;
use nodedb_types::quote::quoted;
use nodedb_types::{Failure, RelationName, Result, SqlState};
use sqlparser::ast::{Ident, ObjectName, ObjectNamePart};
use sqlparser::tokenizer::Span;

pub use nodedb_types::name::PG_CATALOG;

pub const INFORMATION_SCHEMA: &str = "information_schema";

/// The predefined roles of PostgreSQL that NodeDB lacks.
const ABSENT_ROLES: [&str; 6] = [
    "pg_checkpoint",
    "pg_database_owner",
    "pg_execute_server_program",
    "pg_read_server_files",
    "pg_write_all_data",
    "pg_write_server_files",
];

/// Creates the error for an unknown role: 42704, or 0A000 if PostgreSQL predefines it.
pub fn no_role(name: &str) -> Failure {
    if ABSENT_ROLES.contains(&name) {
        return Failure::unsupported(format!("the predefined role \"{name}\""));
    }
    let message = format!("role \"{name}\" does not exist");
    Failure::new(SqlState::UndefinedObject, message)
}

/// The longest text that [`names_in`] reads. Listeners call it where nothing could interrupt it.
const NAMES_BYTES_MAX: usize = 256 << 10;

/// Splits a text such as `public."T"` into names at `separator`. Unquoted names are folded to lower case. Returns `None` if
/// the text is malformed, or longer than 256 KiB.
pub fn names_in(text: &str, separator: char) -> Option<Vec<String>> {
    if text.len() > NAMES_BYTES_MAX {
        return None;
    }
    let mut parts = Vec::new();
    let mut rest = text.trim();
    loop {
        let (part, behind) = match rest.strip_prefix('"') {
            None => {
                let end = rest.find(separator).unwrap_or(rest.len());
                let (word, behind) = rest.split_at(end);
                let word = word.trim_end();
                let is_word = !word.is_empty() && !word.contains(char::is_whitespace);
                (is_word.then(|| word.to_ascii_lowercase())?, behind)
            }
            Some(quoted) => {
                let mut name = String::new();
                let mut left = quoted;
                loop {
                    let (more, behind) = left.split_once('"')?;
                    name.push_str(more);
                    match behind.strip_prefix('"') {
                        Some(behind) => {
                            name.push('"');
                            left = behind;
                        }
                        None => break (name, behind.trim_start()),
                    }
                }
            }
        };
        parts.push(Some(part).filter(|part| !part.is_empty())?);
        if behind.is_empty() {
            return Some(parts);
        }
        rest = behind.strip_prefix(separator)?.trim_start();
    }
}

/// Creates the 42P01 error for a relation name that does not exist.
pub fn no_relation(text: &str) -> Failure {
    let name = names_in(text, '.').map_or_else(|| text.to_owned(), |parts| parts.join("."));
    Failure::new(
        SqlState::UndefinedTable,
        format!("relation \"{name}\" does not exist"),
    )
}

/// Parses a text such as `public."T"` into an optional schema and a name. A database qualifier is dropped, see
/// [`check_database`]. Fails if the text is not a valid name.
pub fn relation_name(text: &str) -> Result<(Option<String>, String)> {
    let mut parts = names_in(text, '.')
        .ok_or_else(|| Failure::new(SqlState::InvalidName, "invalid name syntax"))?;
    let name = parts.pop().unwrap_or_default();
    match parts.len() {
        0..=2 => Ok((parts.pop(), name)),
        _ => Err(Failure::new(
            SqlState::SyntaxError,
            format!("improper relation name (too many dotted names): {text}"),
        )),
    }
}

/// Fails with 0A000 if a text such as `shop.public.t` begins with the name of another database than `own`.
pub fn check_database(text: &str, own: &str) -> Result<()> {
    match names_in(text, '.').as_deref() {
        Some([database, _, _]) if database != own => Err(Failure::new(
            SqlState::FeatureNotSupported,
            format!("cross-database references are not implemented: \"{text}\""),
        )),
        _ => Ok(()),
    }
}

/// A relation's name with its schema, as it has to be written in SQL.
pub fn qualified(name: &RelationName) -> String {
    format!("{}.{}", quoted(name.schema()), quoted(name))
}

/// Returns the identifiers of a dotted name such as `schema.table`.
pub fn name_parts(name: &ObjectName) -> Result<Vec<&Ident>> {
    name.0
        .iter()
        .map(|part| match part {
            ObjectNamePart::Identifier(ident) => Ok(ident),
            ObjectNamePart::Function(_) => Err(Failure::unsupported("a computed name")),
        })
        .collect()
}

/// Splits a possibly qualified name into its schema (if given), its name and its source span. A database qualifier is
/// dropped.
pub fn schema_and_name(name: &ObjectName) -> Result<(Option<String>, String, Span)> {
    let parts = name_parts(name)?;
    match parts[..] {
        [name] => Ok((None, fold_case(name), name.span)),
        [schema, name] => Ok((Some(fold_case(schema)), fold_case(name), schema.span)),
        [_, schema, name] => Ok((Some(fold_case(schema)), fold_case(name), schema.span)),
        _ => Err(Failure::new(
            SqlState::SyntaxError,
            format!("improper qualified name (too many dotted names): {name}"),
        )),
    }
}

/// Creates the "permission denied" error (42501) for an object of the given kind and name.
pub fn denied(kind: &str, name: &str) -> Failure {
    let message = format!("permission denied for {kind} {name}");
    Failure::new(SqlState::InsufficientPrivilege, message)
}
