//! What `CREATE INDEX … USING gin` and `USING gist` check beyond their contract.

use nodedb_bridge::op::inverted::{Class, GIST, is_its};
use nodedb_bridge::op::{Contract, spatial, vector};
use nodedb_sql::name::{fold, qualified};
use nodedb_sql::statement::index::CreateIndex;
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::datatype::table::geometric::{POINT, is_geometric};
use nodedb_types::{Collection, DataType, Failure, Index, Result, SqlState};

const POINT_CLASSES: [&str; 2] = ["quad_point_ops", "kd_point_ops"];

/// Chooses the index method for the given columns, and returns its contract. This is the method `named` in the statement,
/// except that `gist` on a geometry or geography column becomes an R-tree. The geometric types have no order, so `gist` also
/// serves their `spgist` and `brin` indexes and their exclusion constraints. `declared` is the method of such an index.
pub(super) fn contract_for(
    named: &'static Contract,
    declared: Option<&str>,
    table: &Collection,
    columns: &[usize],
) -> &'static Contract {
    let is_shape = |at: &usize| {
        matches!(
            table.columns[*at].data_type,
            DataType::Geometry(_) | DataType::Geography(_)
        )
    };
    if named.method == GIST.method && columns.iter().any(is_shape) {
        &spatial::CONTRACT
    } else if matches!(declared, Some("gist" | "spgist" | "brin"))
        && columns
            .iter()
            .any(|at| is_geometric(table.columns[*at].data_type))
    {
        &GIST
    } else {
        named
    }
}

/// Removes the operator class of an `spgist` index on a point, and returns it. It cannot change a result.
pub(super) fn take_point_class(create: &mut CreateIndex) -> Option<String> {
    let method = fold(create.method.as_ref()?).ok()?;
    let [element] = &mut create.elements[..] else {
        return None;
    };
    let (_, class) = qualified(element.operator_class.as_ref()?).ok()?;
    if method != "spgist" || !POINT_CLASSES.contains(&&*class) {
        return None;
    }
    element.operator_class = None;
    Some(class)
}

/// Fails with 42804 for a class of points on another type, and with 42809 for an exclusion constraint that compares
/// geometric values with `=` or `<>`. These compare areas, which the locks of a constraint do not know.
pub(super) fn check_geometric(table: &Collection, index: &Index) -> Result<()> {
    let operators = index
        .properties
        .exclusion
        .as_ref()
        .map(|own| &own.operators);
    for (at, column) in index.columns.iter().enumerate() {
        let of = table.columns[*column].data_type;
        let name = of.plain_name();
        if let Some(class) = index.declared_class(at)
            && POINT_CLASSES.contains(&class)
            && of != POINT
        {
            let message = format!("operator class \"{class}\" does not accept data type {name}");
            return Err(Failure::new(SqlState::DatatypeMismatch, message));
        }
        if let Some(operator) = operators.and_then(|all| all.get(at))
            && is_geometric(of)
            && !matches!(operator.as_str(), "&&" | "~=")
        {
            let message = format!(
                "operator {operator}({name},{name}) is not a member of the index's operator family"
            );
            return Err(Failure::new(SqlState::WrongObjectType, message));
        }
    }
    Ok(())
}

/// Fails with 22023 for a bad parameter of an operator class. The only parameter is `siglen`, which has no effect.
pub(super) fn check_class_options(create: &CreateIndex, index: &Index) -> Result<()> {
    for element in &create.elements {
        for (at, (name, value)) in element.class_options.iter().enumerate() {
            if name != "siglen" || at > 0 || index.method != GIST.method {
                let message = format!("unrecognized parameter \"{name}\"");
                return Err(Failure::new(SqlState::InvalidParameterValue, message));
            }
            vector::integer_option(name, value, 1..=2024)?;
        }
    }
    Ok(())
}

/// Fails with 42704 for an operator class whose extension is not installed.
pub(super) fn check_extensions(
    table: &Collection,
    index: &Index,
    catalog: &Snapshot,
) -> Result<()> {
    let method = &*index.method;
    if !is_its(index) {
        return Ok(());
    }
    let installed = catalog.extensions();
    for (at, class) in Class::of_columns(table, index)?.into_iter().enumerate() {
        let data_type = table.columns[index.columns[at]].data_type;
        if let Some(needed) = class.extension(method, data_type)
            && !installed.iter().any(|own| own.package.name == needed)
        {
            let missing = match index.operator_class_at(at) {
                Some(name) => format!("operator class \"{name}\" does not exist"),
                None => format!(
                    "data type {} has no default operator class",
                    data_type.plain_name()
                ),
            };
            let message = format!("{missing} for access method \"{method}\"");
            return Err(Failure::new(SqlState::UndefinedObject, message)
                .with_hint(format!("It needs the extension \"{needed}\".")));
        }
    }
    Ok(())
}
