//! Calls of the functions of extensions.
//!
//! A name without a schema finds such a function whatever the search path is, because stored definitions are bound
//! without one. Among routines of the same name it has the place of its extension's schema in the search path.

use nodedb_expr::extension::Package;
use nodedb_expr::function::is_only_in_catalog;
use nodedb_expr::function::resolve::undefined;
use nodedb_expr::name::PG_CATALOG;
use nodedb_types::name::PUBLIC;
use nodedb_types::{CollectionId, DataType, Result};

use crate::context::BindContext;

/// Whether the built-in function `name` can be called as `schema.name`.
pub(super) fn is_in_schema(context: &BindContext<'_>, schema: &str, name: &str) -> bool {
    if name.starts_with("_pg_") {
        return schema == nodedb_expr::name::INFORMATION_SCHEMA;
    }
    if schema != PG_CATALOG && is_only_in_catalog(name) {
        return false;
    }
    let needed = Package::of_function(name);
    if needed.is_none() && [PG_CATALOG, PUBLIC].contains(&schema) {
        return true;
    }
    let has_it = |package: &Package| match needed {
        Some(needed) => package == needed,
        None if package.name == "pgcrypto" => name == "gen_random_uuid",
        // The functions of vectors and shapes are not told apart from the others.
        None => !package.types.is_empty(),
    };
    let mut installed = context.catalog.extensions().into_iter();
    installed.any(|extension| extension.name.schema() == schema && has_it(extension.package))
}

/// Returns the id of the extension that the function belongs to, if any. Fails with 42883 if that extension is not
/// installed.
pub(super) fn require(
    context: &BindContext<'_>,
    name: &str,
    types: &[Option<DataType>],
) -> Result<Option<CollectionId>> {
    let Some(package) = Package::of_function(name) else {
        return Ok(None);
    };
    let mut installed = context.catalog.extensions().into_iter();
    if !installed.any(|extension| extension.package == package) {
        let hint = format!("It needs the extension \"{}\".", package.name);
        return Err(undefined(name, types).with_hint(hint));
    }
    Ok(Some(package.id))
}
