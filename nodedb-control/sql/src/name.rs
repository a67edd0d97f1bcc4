//! Names as statements write them.

use nodedb_types::limits::NAME_BYTES_MAX;
use nodedb_types::quote::quoted;
use nodedb_types::{Failure, RelationName, Result, SqlState, budget};
use sqlparser::ast::{Ident, ObjectName, ObjectNamePart};

/// Returns an identifier's name. Its ASCII letters are in lower case unless it is quoted. As in PostgreSQL, other letters stay
/// as they are, and it is truncated to [`NAME_BYTES_MAX`].
pub fn lowered(ident: &Ident) -> String {
    let mut name = field(ident);
    name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
    name
}

/// Returns the name of a document field, in lower case unless it is quoted. Unlike other names, it is not truncated.
pub fn field(ident: &Ident) -> String {
    // So every loop over the names of a statement can be interrupted (P5).
    budget::scan(ident.value.len());
    match ident.quote_style {
        Some(_) => ident.value.clone(),
        None => ident.value.to_ascii_lowercase(),
    }
}

/// Builds the identifier for a name, with quotes only if they are needed.
pub fn ident(name: &str) -> Ident {
    if quoted(name) == name {
        Ident::new(name)
    } else {
        Ident::with_quote('"', name)
    }
}

/// Returns an identifier's name, in lower case unless it is quoted, and truncated to the maximum name length. Fails
/// with 42601 if the name is empty.
pub fn fold(ident: &Ident) -> Result<String> {
    let name = lowered(ident);
    if name.is_empty() {
        return Err(Failure::new(
            SqlState::SyntaxError,
            "zero-length delimited identifier",
        ));
    }
    Ok(name)
}

/// Fails with 0A000 if a name such as `shop.public.t` begins with another database than `own`.
pub fn check_database(name: &ObjectName, own: &str) -> Result<()> {
    match &name.0[..] {
        [ObjectNamePart::Identifier(database), _, _] if lowered(database) != own => {
            let message = format!("cross-database references are not implemented: {name}");
            Err(Failure::new(SqlState::FeatureNotSupported, message))
        }
        _ => Ok(()),
    }
}

/// Splits a relation's name into its optional schema and its unqualified name. A database is dropped, see
/// [`check_database`]. Fails with 42501 for a schema of the system.
pub fn relation(name: &ObjectName) -> Result<(Option<String>, String)> {
    let (schema, name) = qualified(name)?;
    match schema.as_deref() {
        Some(schema @ ("pg_catalog" | "information_schema" | "sys")) => Err(Failure::new(
            SqlState::InsufficientPrivilege,
            format!("schema \"{schema}\" belongs to the system"),
        )),
        _ => Ok((schema, name)),
    }
}

/// Works like [`relation`] for an object that may be built in, such as an operator class.
pub fn qualified(name: &ObjectName) -> Result<(Option<String>, String)> {
    let parts = name
        .0
        .iter()
        .map(|part| match part {
            ObjectNamePart::Identifier(ident) => fold(ident),
            ObjectNamePart::Function(_) => Err(Failure::unsupported("a function as a name")),
        })
        .collect::<Result<Vec<_>>>()?;
    let (schema, name) = match &parts[..] {
        [name] => return Ok((None, name.clone())),
        [schema, name] | [_, schema, name] => (schema, name),
        _ => {
            let message = format!("improper qualified name (too many dotted names): {name}");
            return Err(Failure::new(SqlState::SyntaxError, message));
        }
    };
    Ok((Some(schema.clone()), name.clone()))
}

/// Converts a relation's name to a quoted, schema-qualified name for a syntax tree.
pub fn written(name: &RelationName) -> ObjectName {
    let parts = [name.schema(), name].map(|part| Ident::with_quote('"', part));
    ObjectName::from(parts.to_vec())
}
