//! Creates `EXCLUDE` constraints and deferrable `UNIQUE` and `PRIMARY KEY` constraints. All are an ordered index with
//! operators, and [`nodedb_transaction::write::exclusion`] checks them.

use nodedb_expr::collation::declared_columns;
use nodedb_sql::name::{fold, ident, written};
use nodedb_sql::statement::alter_table::ColumnChange;
use nodedb_sql::statement::index::{CreateIndex, Element};
use nodedb_sql::statement::table::{Constraint, ConstraintKind, Exclude};
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::properties::Exclusion;
use nodedb_types::schema::ReferenceTiming;
use nodedb_types::{Collection, Failure, RelationName, Result, SqlState};
use sqlparser::ast::{Expr, Ident};

use super::{columns, constraint};
use crate::change::DdlContext;
use crate::index::computed;
use crate::stop::Stop;

/// Operators for which the order of the two rows does not matter.
const COMMUTATIVE: [&str; 6] = ["=", "<>", "!=", "&&", "-|-", "~="];

/// Returns the columns of the primary key of `table`, if an index enforces it ([`nodedb_types::Index::is_primary`]).
pub fn indexed_key(catalog: &Snapshot, table: &Collection) -> Option<Vec<usize>> {
    let key = catalog.indexes_of(table.id).find(|own| own.is_primary())?;
    Some(declared_columns(table, &key.columns))
}

/// Creates the 42P16 error for a second primary key.
pub fn second_key(table: &str) -> Failure {
    let message = format!("multiple primary keys for table \"{table}\" are not allowed");
    Failure::new(SqlState::InvalidTableDefinition, message)
}

/// Checks that a table can get a primary key that an index enforces, and makes the key's columns `NOT NULL`.
pub(super) async fn prepare_primary(
    ddl: &DdlContext,
    name: &RelationName,
    key: &[Ident],
    stop: &mut Stop,
) -> Result<()> {
    for column in key {
        let catalog = ddl.catalog();
        let table = catalog.require(name)?;
        if table.has_primary_key() || indexed_key(&catalog, table).is_some() {
            return Err(second_key(name));
        }
        let at = columns::require(table, &fold(column)?)?;
        if !table.columns[at].not_null {
            Box::pin(columns::alter(
                ddl,
                table,
                at,
                ColumnChange::SetNotNull,
                stop,
            ))
            .await?;
        }
    }
    Ok(())
}

/// The part of a constraint's default name that stands for one of its elements.
fn label(element: &Element) -> Result<String> {
    Ok(match nodedb_query::output_name(&element.value) {
        label if label == "?column?" => "expr".to_owned(),
        label => label,
    })
}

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
            let equal = |column: &Ident| {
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
    if let (ConstraintKind::Unique(columns), true) = (&constraint.kind, attributes.is_primary) {
        prepare_primary(ddl, table, columns, stop).await?;
    }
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
        None if attributes.is_primary => {
            let is_taken = |name: &str| catalog.has_relation(&table.beside(name));
            constraint::free_name(table, "", "pkey", is_taken)
        }
        None => {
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
        is_primary: attributes.is_primary,
        guard: None,
    };
    computed::create(ddl, &index, Some(&exclusion), &Default::default(), stop).await?;
    let catalog = ddl.catalog();
    let index = catalog
        .index(&table.beside(name))
        .ok_or_else(|| Failure::internal("a new index is missing"))?;
    nodedb_transaction::write::exclusion::check_all(&ddl.reader(), catalog.require(table)?, index)
        .await
}
