//! Creates `EXCLUDE` constraints and deferrable `UNIQUE` constraints. Both are an ordered index with operators, and
//! [`crate::write::exclusion`] checks them.

use nodedb_sql::name::{fold, ident, written};
use nodedb_sql::statement::index::{CreateIndex, Element};
use nodedb_sql::statement::table::{Constraint, ConstraintKind, Exclude};
use nodedb_types::properties::Exclusion;
use nodedb_types::schema::ReferenceTiming;
use nodedb_types::{Failure, RelationName, Result, SqlState};
use sqlparser::ast::Expr;

use super::constraint;
use crate::ddl::change::DdlContext;
use crate::ddl::index::computed;
use crate::ddl::stop::Stop;

/// Operators for which the order of the two rows does not matter.
const COMMUTATIVE: [&str; 6] = ["=", "<>", "!=", "&&", "-|-", "~="];

/// Adds an `EXCLUDE` or a deferrable `UNIQUE` constraint to a table, and checks the existing rows. It does nothing for
/// other constraints.
pub async fn add(
    ddl: &DdlContext,
    table: &RelationName,
    constraint: &Constraint,
    stop: &mut Stop,
) -> Result<()> {
    let attributes = &constraint.attributes;
    let (exclude, is_unique) = match &constraint.kind {
        ConstraintKind::Exclude(exclude) => (exclude.clone(), false),
        ConstraintKind::Unique(columns) if attributes.timing != ReferenceTiming::Always => {
            let equal = |column: &sqlparser::ast::Ident| {
                (
                    Element::of(Expr::Identifier(column.clone())),
                    "=".to_owned(),
                )
            };
            (
                Exclude {
                    method: None,
                    elements: columns.iter().map(equal).collect(),
                    condition: None,
                },
                true,
            )
        }
        _ => return Ok(()),
    };
    let catalog = ddl.catalog();
    let of = catalog.require(table)?;
    if of.document().is_some() || attributes.nulls_are_equal {
        return Err(Failure::unsupported(
            "an exclusion or deferrable constraint with documents or NULLS NOT DISTINCT",
        ));
    }
    let (elements, operators): (Vec<_>, Vec<String>) = exclude.elements.into_iter().unzip();
    if let Some(operator) = operators
        .iter()
        .find(|operator| !COMMUTATIVE.contains(&&***operator))
    {
        return Err(Failure::new(
            SqlState::WrongObjectType,
            format!("operator {operator} is not commutative"),
        )
        .with_detail("Only commutative operators can be used in exclusion constraints."));
    }
    let name = match &constraint.name {
        Some(name) => fold(name)?,
        None => {
            let label = |element: &Element| match &element.value {
                Expr::Identifier(column) => fold(column),
                Expr::Function(call) => {
                    nodedb_sql::name::relation(&call.name).map(|(_, name)| name)
                }
                _ => Ok("expr".to_owned()),
            };
            let labels = elements.iter().map(label).collect::<Result<Vec<_>>>()?;
            let is_taken = |name: &str| catalog.has_relation(&table.beside(name));
            constraint::free_name(
                table,
                &labels.join("_"),
                if is_unique { "key" } else { "excl" },
                is_taken,
            )
        }
    };
    constraint::check_name_is_free(of, &catalog, &name)?;
    let index = CreateIndex {
        name: Some(ident(&name)),
        table: written(table),
        is_unique: false,
        nulls_are_equal: false,
        if_not_exists: false,
        is_only: false,
        method: exclude.method,
        elements,
        included: attributes.included.clone(),
        options: attributes.options.clone(),
        condition: exclude.condition,
    };
    let exclusion = Exclusion {
        operators,
        timing: attributes.timing,
        is_unique,
        guard: None,
    };
    computed::create(ddl, &index, Some(&exclusion), &Default::default(), stop).await?;
    let catalog = ddl.catalog();
    let index = catalog
        .index(&table.beside(name))
        .ok_or_else(|| Failure::internal("a new index is missing"))?;
    crate::write::exclusion::check_all(&ddl.reader(), catalog.require(table)?, index).await
}
