//! The parts of `CREATE INDEX` that cannot change an answer (Q1). The catalog shows them, and no index method sees them.

use nodedb_sql::name::{fold, qualified};
use nodedb_sql::statement::index::CreateIndex;
use nodedb_types::properties::IndexProperties;
use nodedb_types::{Collection, Failure, Result, SqlState};

use crate::table::property;

/// PostgreSQL's access methods that an ordered index serves.
const AS_ORDERED: [&str; 2] = ["hash", "brin"];

/// Removes the clauses of a `CREATE INDEX` that cannot affect query results, such as storage parameters, and returns them
/// as index properties. With `is_exclusion`, the statement always ends up creating an ordered index.
pub(super) fn take(create: &mut CreateIndex, is_exclusion: bool) -> Result<IndexProperties> {
    let mut properties = IndexProperties::default();
    for (name, value) in create
        .options
        .extract_if(.., |(name, _)| property::is_of_indexes(name))
    {
        property::set(&mut properties.storage, &name, Some(&value))?;
    }
    let method = create
        .method
        .as_ref()
        .map(fold)
        .transpose()?
        .filter(|method| method != "btree");
    if let Some(method) = method {
        if !(AS_ORDERED.contains(&&*method)
            || is_exclusion && ["gist", "spgist"].contains(&&*method))
        {
            return if is_exclusion {
                Err(Failure::unsupported(format!(
                    "access method \"{method}\" for exclusion constraints"
                )))
            } else {
                Ok(properties)
            };
        }
        let is_sorted = create
            .elements
            .iter()
            .any(|element| element.is_descending.is_some() || element.are_nulls_first.is_some());
        if create.is_unique || is_sorted {
            return Err(Failure::unsupported(format!(
                "access method \"{method}\" for unique or sorted indexes"
            )));
        }
        (properties.method, create.method) = (Some(method), None);
    }
    // The classes of ordered indexes differ in the collation that they ignore. Text is ordered by code point anyway.
    for element in &mut create.elements {
        let class = element
            .operator_class
            .take()
            .map(|class| qualified(&class))
            .transpose()?
            .map(|(_, class)| class);
        if let Some(class) = class
            .as_ref()
            .filter(|class| !is_exclusion && !nodedb_expr::catalog::is_ordering_class(class))
        {
            let method = properties.method.as_deref().unwrap_or("btree");
            let message =
                format!("operator class \"{class}\" does not exist for access method \"{method}\"");
            return Err(Failure::new(SqlState::UndefinedObject, message));
        }
        properties.classes.push(class);
    }
    if properties.classes.iter().all(Option::is_none) {
        properties.classes.clear();
    }
    Ok(properties)
}

/// Whether an index is a hash index whose values can be too long for an ordered one.
pub(super) fn is_digested(
    properties: &IndexProperties,
    table: &Collection,
    columns: &[usize],
) -> bool {
    let may_be_long = |at: &usize| table.columns[*at].data_type.typlen() < 0;
    properties.method.as_deref() == Some("hash") && matches!(columns, [at] if may_be_long(at))
}
