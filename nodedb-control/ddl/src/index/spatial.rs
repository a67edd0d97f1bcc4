//! PostGIS's index methods and operator classes. The spatial index serves them all, and the catalog shows what was declared.

use nodedb_bridge::op::spatial::{self, OPERATOR_CLASSES};
use nodedb_sql::name::{fold, ident, qualified};
use nodedb_sql::statement::index::CreateIndex;
use nodedb_types::{DataType, Failure, Result, SqlState};

/// Turns a `CREATE INDEX` with `gist`, `spgist` or `brin` on one geometry or geography into one with the spatial index.
/// `type_of_element` gives the type of that element. Returns the declared method, and the operator class unless it is the
/// default. Returns `None`, and changes nothing, for any other index.
pub(super) fn take(
    create: &mut CreateIndex,
    type_of_element: impl FnOnce(&sqlparser::ast::Expr) -> Option<DataType>,
) -> Result<Option<(String, Option<String>)>> {
    let (Some(method), [element]) = (&create.method, &mut create.elements[..]) else {
        return Ok(None);
    };
    let method = fold(method)?;
    let classes = || {
        OPERATOR_CLASSES
            .iter()
            .filter(|class| class.method == method)
    };
    if classes().next().is_none() {
        return Ok(None);
    }
    let is_geodetic = match type_of_element(&element.value) {
        Some(DataType::Geometry(_)) => false,
        Some(DataType::Geography(_)) => true,
        _ => return Ok(None),
    };
    let mut declared = None;
    if let Some(written) = element.operator_class.take() {
        let (_, name) = qualified(&written)?;
        let Some(class) =
            classes().find(|class| class.name == name && class.is_geodetic == is_geodetic)
        else {
            let message =
                format!("operator class \"{name}\" does not exist for access method \"{method}\"");
            return Err(Failure::new(SqlState::UndefinedObject, message));
        };
        declared = (!class.is_default).then_some(name);
    }
    create.method = Some(ident(spatial::CONTRACT.method));
    Ok(Some((method, declared)))
}
